//! What clients can send beside the messages of `proto/` to a member, and what one request does send.

use kontiki::{
    server::api::CommonName,
    v2::{Method, Request},
};

use super::schema::{Item, Kind};

/// The metadata that handlers read. No type lists these keys. The proxy passes the first three on.
const METADATA: [&str; 5] =
    ["token", "authorization", "hasleader", "client-api-version", "grpcgateway-accept"];

/// The services that the proxy does not only forward. It lacks `RangeStream`.
const PROXIED: [&str; 3] = ["KV.", "Lease.", "Watch."];

/// The options of a request by name, and whether each is set.
pub(crate) struct Options(Kind, Vec<(String, bool)>);

impl Options {
    /// The type is non-exhaustive, so its fields come from its derived `Debug`. A new field is demanded at once.
    pub fn of_v2(request: &Request) -> Self {
        let method = if request.wait { "v2 Watch".into() } else { format!("v2 {:?}", request.method) };
        let (sent, unset) = (format!("{request:?}"), format!("{:?}", Request::default()));
        let fields = unset.trim_start_matches("Request { ").trim_end_matches(" }").split(", ");
        let options = fields.filter_map(|field| {
            let (name, _) = field.split_once(':')?;
            let counts = request.method != Method::Sync && !matches!(name, "method" | "wait");
            counts.then(|| (format!("{method} {name}"), !sent.contains(&format!(" {field}"))))
        });
        Self(Kind::V2, options.chain([(method.clone(), true)]).collect())
    }

    pub fn of_envelope(envelope: &tonic::Request<()>) -> Self {
        let value = |key| envelope.metadata().get(key);
        let forms = [
            ("Bearer", value("authorization").is_some_and(|token| token.as_bytes().starts_with(b"Bearer "))),
            ("certificate", envelope.extensions().get::<CommonName>().is_some()),
        ];
        Self::named(
            Kind::Metadata,
            "metadata",
            METADATA.map(|key| (key, value(key).is_some())).into_iter().chain(forms),
        )
    }

    pub fn of_proxied(metadata: &tonic::metadata::MetadataMap) -> Self {
        Self::named(
            Kind::Proxy,
            "proxy metadata",
            METADATA[..3].iter().map(|key| (*key, metadata.contains_key(*key))),
        )
    }

    pub fn of_quota(prefix: &str, [keys, bytes]: [Option<u64>; 2]) -> Self {
        let options = [
            ("prefix", !prefix.is_empty()),
            ("of all keys", prefix.is_empty()),
            ("keys", keys.is_some()),
            ("bytes", bytes.is_some()),
            ("removal", keys.or(bytes).is_none()),
        ];
        Self::named(Kind::Quota, "quota", options)
    }

    fn named(kind: Kind, scope: &str, options: impl IntoIterator<Item = (&'static str, bool)>) -> Self {
        Self(kind, options.into_iter().map(|(name, is_set)| (format!("{scope} {name}"), is_set)).collect())
    }

    pub(super) fn sent(mut self) -> impl Iterator<Item = Item> {
        self.1.retain(|(_, is_set)| *is_set);
        self.possible()
    }

    fn possible(self) -> impl Iterator<Item = Item> {
        self.1.into_iter().map(move |(name, _)| Item { name, kind: self.0 })
    }
}

/// An item of `proto/` in a request to the proxy. None if the proxy does not serve its method.
pub(super) fn proxied(Item { name, .. }: Item) -> Option<Item> {
    let is_served =
        PROXIED.iter().any(|service| name.starts_with(service)) && !name.starts_with("KV.RangeStream");
    is_served.then(|| Item { name: format!("proxy {name}"), kind: Kind::Proxy })
}

/// All options.
pub(super) fn items() -> impl Iterator<Item = Item> {
    let (mut watch, envelope) = (Request::default(), tonic::Request::new(()));
    watch.wait = true;
    let methods = [Method::Get, Method::Put, Method::Post, Method::Delete, Method::Sync];
    let rest = [
        Options::of_v2(&watch),
        Options::of_envelope(&envelope),
        Options::of_proxied(envelope.metadata()),
        Options::of_quota("", [None; 2]),
    ];
    let v2 = methods.map(|method| Options::of_v2(&Request::new(method, "")));
    v2.into_iter().chain(rest).flat_map(Options::possible)
}
