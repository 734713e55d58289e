//! Implements `ctl make-mirror`, which copies a range of keys to another cluster, and then watches the range and copies
//! every change until it is stopped.
//!
//! All changes of one revision are written in one transaction, unless there are too many for the destination.
//! Leases are not copied.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use tokio::time::sleep;
use tonic::metadata::AsciiMetadataValue;

use super::{
    Context, Session,
    client::{Client, Retry},
    fail::{Exit, Failure, Outcome},
    globals,
    log::Logger,
    prompt,
};
use crate::{
    cli::{emit, words},
    error::Refusal,
    server::net::Security,
    server::net::requests::held_open,
    types::prefix_end,
    wire::{
        etcdserverpb::{
            self as pb, RequestOp, WatchCreateRequest, WatchRequest, request_op::Request,
            watch_client::WatchClient, watch_request::RequestUnion,
        },
        mvccpb::event::EventType,
    },
};

/// How often the number of mirrored keys is printed.
const REPORT_PERIOD: Duration = Duration::from_secs(30);
/// The number of keys that one Range request reads during the initial copy.
const PAGE_KEYS: i64 = 1_000;
/// Pause before a broken watch is opened again.
const REOPEN_PAUSE: Duration = Duration::from_millis(500);

/// The state of `make-mirror`: clients of the source and destination clusters, the key prefixes, and the progress so
/// far.
struct Mirror {
    source: Session,
    destination: Client,
    prefix: Bytes,
    destination_prefix: Bytes,
    ops_max: usize,
    /// The last revision of the source cluster that has been copied to the destination.
    revision: i64,
    mirrored: Arc<AtomicU64>,
}

pub async fn make_mirror(context: Context) -> Outcome {
    let [destination] = context.flags.args.as_slice() else {
        return Err(Failure::args("make-mirror takes one destination argument"));
    };
    let flags = &context.flags;
    if flags.is_on("no-dest-prefix") && !flags.text("dest-prefix").is_empty() {
        let text = "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one";
        return Err(Failure::args(text));
    }

    let prefix = words::bytes(flags.text("prefix"));
    let mut destination_prefix = words::bytes(flags.text("dest-prefix"));
    if destination_prefix.is_empty() && !flags.is_on("no-dest-prefix") {
        destination_prefix = prefix.clone();
    }
    let files = ["dest-cert", "dest-key", "dest-cacert"].map(|name| flags.text(name));
    let security =
        Security::new(files, false, !flags.is_on("dest-insecure-transport")).map_err(Failure::args)?;
    let user = globals::user(flags.text("dest-user"), flags.text("dest-password"), || {
        prompt::password("Destination Password: ")
    })?;
    let endpoints = vec![destination.clone()];
    let ops_max = usize::try_from(flags.int("max-txn-ops").max(1)).unwrap_or(usize::MAX);
    let start_revision = flags.int("rev");

    let source = context.connect().await?;
    // `--auth-jwt-token` is a credential for the source, which the destination must not see.
    let settings = super::Settings { endpoints, security, user, token: None, ..source.settings.clone() };
    let destination = Client::connect(&settings, Logger::Command).await?;

    let revision = (start_revision - 1).max(0);
    let mirrored = Arc::<AtomicU64>::default();
    let count = Arc::clone(&mirrored);
    let mirror = Mirror { source, destination, prefix, destination_prefix, ops_max, revision, mirrored };
    tokio::select! {
        biased;
        outcome = mirror.run() => outcome,
        outcome = report(&count) => outcome,
    }
}

/// Prints the number of mirrored puts and deletes every `REPORT_PERIOD`.
async fn report(mirrored: &AtomicU64) -> Outcome {
    loop {
        sleep(REPORT_PERIOD).await;
        emit(format!("{}\n", mirrored.load(Relaxed)).into())?;
    }
}

impl Mirror {
    async fn run(mut self) -> Outcome {
        // If the user gave a revision, the destination has everything before it already.
        if self.revision == 0 {
            self.copy().await?;
        }
        loop {
            self.follow().await?;
            sleep(REOPEN_PAUSE).await;
        }
    }

    /// Returns the key and range end of the mirrored range in the source cluster.
    fn range(&self) -> (Bytes, Bytes) {
        let first = if self.prefix.is_empty() { Bytes::from_static(b"\0") } else { self.prefix.clone() };
        (first, prefix_end(&self.prefix))
    }

    fn destination_key(&self, key: &[u8]) -> Bytes {
        let rest = key.strip_prefix(&self.prefix[..]).unwrap_or(key);
        [&self.destination_prefix[..], rest].concat().into()
    }

    /// Makes the initial copy: reads the whole source range at a single revision, and writes each key to the
    /// destination.
    async fn copy(&mut self) -> Outcome {
        let (mut key, range_end) = self.range();
        loop {
            let request = pb::RangeRequest {
                key,
                range_end: range_end.clone(),
                limit: PAGE_KEYS,
                revision: self.revision,
                ..Default::default()
            };
            let page = self.source.client.call(None, Retry::Repeatable, request).await?;
            if self.revision == 0 {
                self.revision = page.header.as_ref().map_or(0, |header| header.revision);
            }
            let mut last = Bytes::new();
            for raw in &page.kvs {
                let found = raw.decode_kv().map_err(|error| Failure::new(Exit::Error, error.to_string()))?;
                self.send(vec![self.put(&found.key, found.value)]).await?;
                last = found.key;
            }
            if !page.more {
                return Ok(());
            }
            // The next page starts at the lowest key after `last`.
            key = [&last[..], b"\0"].concat().into();
        }
    }

    fn put(&self, key: &[u8], value: Bytes) -> Request {
        Request::RequestPut(pb::PutRequest { key: self.destination_key(key), value, ..Default::default() })
    }

    /// Watches the source range and writes each change to the destination. Returns `Ok` if the watch stream breaks and
    /// should be reopened.
    async fn follow(&mut self) -> Outcome {
        let (key, range_end) = self.range();
        let start_revision = self.revision + 1;
        let create = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let first_request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let picked = self.source.client.pick().await;
        let (requests, _guard) = held_open(first_request);
        let mut request = self.source.client.stream_request(&picked, requests).await;
        request.metadata_mut().insert("hasleader", AsciiMetadataValue::from_static("true"));
        let mut client = WatchClient::new(picked.channel.clone()).max_decoding_message_size(usize::MAX);
        let Ok(stream) = client.watch(request).await else {
            self.source.client.mark_broken(&picked);
            return Ok(());
        };

        let mut stream = stream.into_inner();
        while let Ok(Some(response)) = stream.message().await {
            if response.canceled {
                let compacted = response.compact_revision != 0;
                let why = if compacted { Refusal::Compacted.to_string() } else { response.cancel_reason };
                return Err(Failure::new(Exit::Error, why));
            }
            self.copy_events(response).await?;
        }
        self.source.client.mark_broken(&picked);
        Ok(())
    }

    /// Writes the events of `response` to the destination, in one transaction for each revision. A revision with more
    /// than `ops_max` events takes several.
    async fn copy_events(&mut self, response: pb::WatchResponse) -> Outcome {
        let mut ops = Vec::new();
        for event in &response.events {
            let Some(found) = event.kv.as_ref().and_then(|raw| raw.decode_kv().ok()) else { continue };
            let begins_revision = found.modified.0 != self.revision;
            if (begins_revision && !ops.is_empty()) || ops.len() == self.ops_max {
                self.send(std::mem::take(&mut ops)).await?;
            }
            self.revision = found.modified.0;
            ops.push(if event.r#type == EventType::Delete as i32 {
                Request::RequestDeleteRange(pb::DeleteRangeRequest {
                    key: self.destination_key(&found.key),
                    ..Default::default()
                })
            } else {
                self.put(&found.key, found.value)
            });
        }
        if ops.is_empty() { Ok(()) } else { self.send(ops).await }
    }

    /// Writes `ops` to the destination in one transaction, retrying while it is unavailable. Repeating these writes is
    /// harmless.
    async fn send(&mut self, ops: Vec<Request>) -> Outcome {
        let count = ops.len() as u64;
        let success = ops.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
        let request = pb::TxnRequest { success, ..Default::default() };
        self.destination.call(None, Retry::Repeatable, request).await?;
        self.mirrored.fetch_add(count, Relaxed);
        Ok(())
    }
}
