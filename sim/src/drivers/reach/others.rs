//! API coverage for what the descriptors of `proto/` don't describe: v2 options, gRPC metadata, quota changes, and
//! requests through the proxy. It lists all such options, and finds those that a given request uses.

use kontiki::{
    server::api::CommonName,
    v2::{Method, Request},
};

use super::schema::{Item, Kind};

/// The gRPC metadata keys that the server's handlers read, listed here because no type enumerates them. The proxy
/// forwards the first three.
const METADATA: [&str; 5] =
    ["token", "authorization", "hasleader", "client-api-version", "grpcgateway-accept"];

/// The name prefixes of the services that the gRPC proxy implements itself instead of just forwarding. Its KV service
/// lacks `RangeStream`.
const PROXIED: [&str; 3] = ["KV.", "Lease.", "Watch."];

/// The options that a request can have, for API coverage.
pub(crate) struct Options {
    kind: Kind,
    /// Each option's name, with whether the request sets it.
    options: Vec<(String, bool)>,
}

impl Options {
    /// Lists the options of a v2 request. `Request` is non-exhaustive, so the fields are read from its derived `Debug`
    /// output, and an added field automatically needs coverage.
    pub fn of_v2(request: &Request) -> Self {
        let method = if request.wait { "v2 Watch".into() } else { format!("v2 {:?}", request.method) };
        let sent = format!("{request:?}");
        let unset = format!("{:?}", Request::default());
        let fields = unset.trim_start_matches("Request { ").trim_end_matches(" }").split(", ");

        let mut options = Vec::new();
        for field in fields {
            let Some((name, _)) = field.split_once(':') else { continue };
            if request.method == Method::Sync || matches!(name, "method" | "wait") {
                continue;
            }
            let has_default_value = sent.contains(&format!(" {field}"));
            options.push((format!("{method} {name}"), !has_default_value));
        }
        options.push((method, true));
        Self { kind: Kind::V2, options }
    }

    pub fn of_envelope(envelope: &tonic::Request<()>) -> Self {
        let metadata = envelope.metadata();
        let keys = METADATA.map(|key| (key, metadata.get(key).is_some()));
        let has_bearer =
            metadata.get("authorization").is_some_and(|token| token.as_bytes().starts_with(b"Bearer "));
        let has_certificate = envelope.extensions().get::<CommonName>().is_some();
        let forms = [("Bearer", has_bearer), ("certificate", has_certificate)];
        Self::named(Kind::Metadata, "metadata", keys.into_iter().chain(forms))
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
        let options = options.into_iter().map(|(name, is_set)| (format!("{scope} {name}"), is_set)).collect();
        Self { kind, options }
    }

    pub(super) fn sent(mut self) -> impl Iterator<Item = Item> {
        self.options.retain(|(_, is_set)| *is_set);
        self.possible()
    }

    fn possible(self) -> impl Iterator<Item = Item> {
        self.options.into_iter().map(move |(name, _)| Item { name, kind: self.kind })
    }
}

/// Converts a method, field or value of the gRPC API into its coverage item for the proxy. Returns `None` if the proxy
/// does not implement the method itself.
pub(super) fn proxied(Item { name, .. }: Item) -> Option<Item> {
    let is_served =
        PROXIED.iter().any(|service| name.starts_with(service)) && !name.starts_with("KV.RangeStream");
    if !is_served {
        return None;
    }
    Some(Item { name: format!("proxy {name}"), kind: Kind::Proxy })
}

/// Returns the coverage items for all v2 options, metadata keys and quota options that clients can send.
pub(super) fn items() -> impl Iterator<Item = Item> {
    let mut watch = Request::default();
    watch.wait = true;
    let envelope = tonic::Request::new(());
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
