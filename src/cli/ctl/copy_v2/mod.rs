//! Implements `ctl copy-v2`, which copies the keys of the v2 API into the v3 keyspace and turns their remaining TTLs
//! into leases.
//!
//! All keys are read before the first is written. Each write is a transaction conditional on the key's mod revision, so
//! it never replaces a value that it has not read, and is safe to repeat. Keys that were already copied are left alone,
//! so a second run continues an interrupted one.

mod source;

use std::{collections::BTreeMap, fmt::Write as _};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use serde::Serialize;
use tokio::time::Instant;

use self::source::{Expiry, Key, Source};
use super::{
    Context, Session,
    client::{CallError, Retry},
    globals,
};
use crate::{
    cli::{
        ctl2::{
            client::{Client, Options},
            http::{Endpoint, Transport},
        },
        emit,
        fail::{Exit, Failure, Outcome},
        gnu_flags::Flags,
        output::{Format, Unsupported},
        prompt, words,
    },
    error::Refusal,
    go,
    server::net::Security,
    types::KeyValue,
    wire::etcdserverpb::{
        self as pb,
        compare::{CompareResult, CompareTarget, TargetUnion},
        request_op::Request,
    },
};

/// The maximum number of keys that are copied concurrently.
const KEYS_IN_FLIGHT: usize = 32;
/// The maximum number of attempts to copy a key that another client keeps writing. After that, the key counts as
/// conflicting.
const ATTEMPTS_MAX: usize = 5;

/// The result of copying one v2 key or, in a dry run, the result that copying would have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fate {
    Created,
    Overwritten,
    Unchanged,
    Expired,
    Conflicting,
    /// The v3 API rejected the write, because it is too large or the user lacks permission.
    Refused,
}

impl Fate {
    const ALL: [Self; 6] =
        [Self::Created, Self::Overwritten, Self::Unchanged, Self::Expired, Self::Conflicting, Self::Refused];

    fn name(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Overwritten => "overwritten",
            Self::Unchanged => "unchanged",
            Self::Expired => "expired",
            Self::Conflicting => "conflicting",
            Self::Refused => "refused",
        }
    }
}

pub async fn copy_v2(mut context: Context) -> Outcome {
    let (settings, printer) = globals::resolve(&mut context.flags, &[]).await?;
    let flags = &context.flags;
    if !matches!(printer.format(), Format::Simple | Format::Json) {
        return Err(Failure::new(Exit::BadFeature, Unsupported::format(flags.text("write-out")).0));
    }
    let v2 = v2_client(flags, &settings)?;
    let session = Session::connect(settings, printer).await?;
    let paths = if flags.args.is_empty() { vec!["/".to_owned()] } else { flags.args.clone() };
    let source = Source::read(&v2, &paths).await.map_err(|text| Failure::new(Exit::Error, text))?;
    if source.lacks_hidden_keys {
        diag!(
            "Warning: hidden keys, whose names begin with _, were not listed: etcd never lists them, and Kontiki only \
             for root. To copy some, pass their paths."
        );
    }

    let copier = Copier {
        session,
        prefix: words::bytes(flags.text("dest-prefix")),
        overwrite: flags.is_on("overwrite"),
        dry_run: flags.is_on("dry-run"),
    };
    let mut counts = BTreeMap::from(Fate::ALL.map(|fate| (fate, 0)));
    let copied = copier.copy_all(&source, &mut counts).await;
    // The summary is printed after a failure too.
    emit(copier.summary(&source, &counts).into())?;
    copied?;
    match (counts[&Fate::Conflicting], counts[&Fate::Refused]) {
        (0, 0) => Ok(()),
        (_, 0) if !copier.overwrite => Err(Failure::new(
            Exit::Error,
            "some v3 keys exist and differ, and --overwrite would replace them: to keep both, use another --dest-prefix",
        )),
        _ => Err(Failure::new(Exit::Error, "some keys were not copied")),
    }
}

/// Creates the v2 API client that reads the source keys. Endpoints and TLS settings default to those of the v3
/// destination if their `--v2-*` flags are not given; the user does not.
fn v2_client(flags: &Flags, settings: &globals::Settings) -> Result<Client, Failure> {
    let security = match ["v2-cert", "v2-key", "v2-cacert"].map(|name| flags.text(name)) {
        ["", "", ""] => settings.security.clone(),
        files => {
            Security::new(files, flags.is_on("insecure-skip-tls-verify"), false).map_err(Failure::args)?
        }
    };
    let given = flags.list("v2-endpoints");
    let endpoints = if given.is_empty() { &settings.endpoints } else { &given };
    let endpoints = endpoints.iter().map(|endpoint| Endpoint::of_origin(security.origin(endpoint))).collect();
    let user = globals::user(flags.text("v2-user"), flags.text("v2-password"), || {
        prompt::password("V2 Password: ")
    })?;
    let transport = Transport { security, dial_timeout: settings.dial_timeout };
    Ok(Client::new(
        endpoints,
        Options { transport, user, header_timeout: settings.command_timeout, debug: flags.is_on("debug") },
    ))
}

struct Copier {
    session: Session,
    prefix: Bytes,
    overwrite: bool,
    dry_run: bool,
}

impl Copier {
    /// Copies all keys of `source`, and adds the result for each key to `counts`. Stops at the first error that is not
    /// specific to one key.
    async fn copy_all(&self, source: &Source, counts: &mut BTreeMap<Fate, usize>) -> Outcome {
        let lists_keys = self.dry_run && self.session.printer.format() == Format::Simple;
        let mut copies = stream::iter(&source.keys)
            .map(|(path, key)| async move {
                let name = Bytes::from([&self.prefix[..], path.as_bytes()].concat());
                (go::quote(&name), self.copy(name, key).await)
            })
            .buffered(KEYS_IN_FLIGHT);
        while let Some((name, copied)) = copies.next().await {
            let fate = match copied {
                Ok(fate) => fate,
                Err(error) if is_key_specific(&error) => {
                    diag!("refused {name}: {error}");
                    Fate::Refused
                }
                Err(error) => {
                    let text = format!(
                        "failed to copy {name}: {error}; once that is fixed, run the command again to continue"
                    );
                    return Err(Failure::new(Exit::Error, text));
                }
            };
            *counts.entry(fate).or_default() += 1;
            match fate {
                Fate::Conflicting => diag!("conflicting {name}"),
                Fate::Created | Fate::Overwritten if lists_keys => {
                    emit(format!("{} {name}\n", fate.name()).into())?
                }
                _ => {}
            }
        }
        Ok(())
    }

    async fn copy(&self, name: Bytes, key: &Key) -> Result<Fate, CallError> {
        for _ in 0..ATTEMPTS_MAX {
            let range = pb::RangeRequest { key: name.clone(), ..Default::default() };
            let response = self.session.call(Retry::Repeatable, range).await?;
            let found = match response.kvs.first() {
                Some(raw) => {
                    Some(raw.decode_kv().map_err(|error| tonic::Status::internal(error.to_string()))?)
                }
                None => None,
            };
            if key.expiry.as_ref().is_some_and(|expiry| expiry.at <= Instant::now()) {
                return Ok(Fate::Expired);
            }

            let fate = self.decide(key, found.as_ref());
            if !matches!(fate, Fate::Created | Fate::Overwritten) {
                return Ok(fate);
            }
            if self.dry_run {
                // No key has this revision, so nothing is written. The server still checks the size and the permission.
                return self.put(&name, key, -1).await.map(|_| fate);
            }

            let mod_revision = found.map_or(0, |found| found.modified.0);
            match self.put(&name, key, mod_revision).await {
                Ok(true) => return Ok(fate),
                Ok(false) => {}
                Err(error) if error.is_refusal(Refusal::LeaseNotFound) => return Ok(Fate::Expired),
                Err(error) => return Err(error),
            }
        }
        Ok(Fate::Conflicting)
    }

    /// Decides whether to create, overwrite or skip the v3 copy of `key`. `found` is the existing v3 key, if any.
    fn decide(&self, key: &Key, found: Option<&KeyValue>) -> Fate {
        let Some(found) = found else { return Fate::Created };
        let expires = key.expiry.is_some();
        let has_lease = found.lease.0 != 0;
        let is_same = found.value[..] == *key.value.as_bytes() && has_lease == expires;
        if !is_same {
            return if self.overwrite { Fate::Overwritten } else { Fate::Conflicting };
        }
        // The v2 key's TTL may have been refreshed since the last copy.
        if self.overwrite && expires { Fate::Overwritten } else { Fate::Unchanged }
    }

    /// Writes the v3 key `name` if its mod revision is still `revision` (0 for a key that does not exist). Returns
    /// whether the key was written.
    async fn put(&self, name: &Bytes, key: &Key, revision: i64) -> Result<bool, CallError> {
        let lease = match &key.expiry {
            Some(expiry) if !self.dry_run => *expiry.lease.get_or_try_init(|| self.grant(expiry)).await?,
            Some(_) | None => 0,
        };
        let unchanged = pb::Compare {
            key: name.clone(),
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..Default::default()
        };
        let put = pb::PutRequest {
            key: name.clone(),
            value: key.value.clone().into(),
            lease,
            ..Default::default()
        };
        let success = vec![pb::RequestOp { request: Some(Request::RequestPut(put)) }];
        let txn = pb::TxnRequest { compare: vec![unchanged], success, ..Default::default() };
        Ok(self.session.call(Retry::Repeatable, txn).await?.succeeded)
    }

    /// Grants a lease that expires no earlier than `expiry`. If the request is retried, the extra lease simply expires.
    async fn grant(&self, expiry: &Expiry) -> Result<i64, CallError> {
        let remaining = expiry.at.saturating_duration_since(Instant::now());
        let ttl = remaining.as_secs_f64().ceil() as i64;
        Ok(self.session.call(Retry::Repeatable, pb::LeaseGrantRequest { ttl, id: 0 }).await?.id)
    }

    fn summary(&self, source: &Source, counts: &BTreeMap<Fate, usize>) -> String {
        #[derive(Serialize)]
        struct Summary {
            keys: usize,
            #[serde(flatten)]
            counts: BTreeMap<&'static str, usize>,
            empty_directories: usize,
            hidden_keys_listed: bool,
            dry_run: bool,
        }
        let keys = source.keys.len();
        let empty_directories = source.empty_directories.len();
        let counts = counts.iter().map(|(fate, count)| (fate.name(), *count));
        if self.session.printer.format() == Format::Json {
            let counts = counts.collect();
            let hidden_keys_listed = !source.lacks_hidden_keys;
            return go::json(&Summary {
                keys,
                counts,
                empty_directories,
                hidden_keys_listed,
                dry_run: self.dry_run,
            }) + "\n";
        }
        let counts: Vec<_> = counts.map(|(name, count)| format!("{count} {name}")).collect();
        let mut text = format!("v2 keys: {keys} ({})\n", counts.join(", "));
        if empty_directories > 0 {
            let _ = writeln!(text, "empty directories, not copied: {empty_directories}");
        }
        if self.dry_run {
            text.push_str("dry run: nothing was written\n");
        }
        text
    }
}

/// Returns whether `error` affects only one key (too large, or permission denied), so that copying can continue.
fn is_key_specific(error: &CallError) -> bool {
    error.is_too_large() || error.is_refusal(Refusal::PermissionDenied)
}
