//! Tests that a running member which installs a snapshot does not hold two key indexes, and that its clients get right
//! results meanwhile.

use std::{pin::pin, time::Duration};

use futures_util::{StreamExt as _, stream};
use kontiki::wire::etcdserverpb::{
    self as pb, kv_client::KvClient, maintenance_client::MaintenanceClient, watch_client::WatchClient,
    watch_request::RequestUnion,
};
use rustix::process::Signal;
use support::{
    cluster::Cluster,
    server::Server,
    wait::{eventually, within},
};
use tonic::Streaming;

use super::{
    clients::{MB, fill, small},
    resident::anonymous,
};

/// The keys are long, so that few of them make a large index.
const KEYS: usize = 4_000;
const KEY_BYTES: usize = 16_000;
const INDEX_BYTES: usize = KEYS * KEY_BYTES;

fn prefix(letter: &str) -> String {
    letter.repeat(KEY_BYTES)
}

fn all_keys() -> pb::RangeRequest {
    pb::RangeRequest { key: "a".into(), range_end: "c".into(), serializable: true, ..Default::default() }
}

/// A cluster with [`KEYS`] keys and the key `watched`, and a follower that can be made to need a snapshot.
struct Lagging {
    cluster: Cluster,
    leader: usize,
    follower: usize,
}

impl Lagging {
    async fn new() -> Self {
        let flags = "--snapshot-catchup-entries=1 --election-timeout=3000";
        let cluster = Cluster::new(3, |_, member| small(member).line(flags)).start().await;
        let leader = cluster.leader().await;
        let follower = (leader + 1) % 3;
        cluster[follower].ctl().line("put watched first").succeed().await;
        fill(&cluster[follower], &prefix("a"), KEYS, 0, 0).await;
        Self { cluster, leader, follower }
    }

    fn leader(&self) -> &Server {
        &self.cluster[self.leader]
    }

    fn follower(&self) -> &Server {
        &self.cluster[self.follower]
    }

    /// Writes more than the leader keeps of its log. The values compress well, and all have one key.
    async fn outrun_log(&self) {
        for _ in 0..40 {
            fill(self.leader(), "filler", 1, MB, 0).await;
        }
    }

    /// Lets the frozen follower continue, and reads from it until it has `revision`. Each read must find [`KEYS`] keys.
    /// Returns the follower's peak of anonymous memory.
    async fn catch_up(&self, revision: i64) -> usize {
        let mut kv = KvClient::new(self.follower().channel());
        self.follower().signal(Signal::CONT);
        let mut reading = pin!(within("the follower catches up", async {
            loop {
                let count = pb::RangeRequest { count_only: true, ..all_keys() };
                let counted = kv.range(count).await.expect("a count").into_inner();
                // The revisions that replace the keys have fewer, but the follower skips them.
                assert_eq!(counted.count as usize, KEYS);
                let one =
                    pb::RangeRequest { key: "watched".into(), serializable: true, ..Default::default() };
                assert_eq!(kv.range(one).await.expect("a key").into_inner().kvs.len(), 1);
                if counted.header.expect("a header").revision >= revision {
                    return;
                }
            }
        }));
        let mut peak = 0;
        while tokio::time::timeout(Duration::from_millis(5), &mut reading).await.is_err() {
            peak = peak.max(anonymous(self.follower()));
        }
        self.follower().logged("applied snapshot").await;
        peak
    }
}

async fn put_watched(server: &Server, value: &'static str) -> i64 {
    let put = pb::PutRequest { key: "watched".into(), value: value.into(), ..Default::default() };
    let response = KvClient::new(server.channel()).put(put).await.expect("a put");
    response.into_inner().header.expect("a header").revision
}

async fn watch(server: &Server) -> Streaming<pb::WatchResponse> {
    let create = pb::WatchCreateRequest { key: "watched".into(), prev_kv: true, ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = stream::iter([request]).chain(stream::pending());
    let mut responses =
        WatchClient::new(server.channel()).watch(requests).await.expect("a stream").into_inner();
    assert!(responses.message().await.expect("no error").expect("a response").created);
    responses
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_stream_and_watch_continue_across_an_install() {
    let lagging = Lagging::new().await;
    let mut events = watch(lagging.follower()).await;
    let mut kv = KvClient::new(lagging.follower().channel()).max_decoding_message_size(usize::MAX);
    let mut chunks = kv.range_stream(all_keys()).await.expect("a stream").into_inner();

    lagging.follower().signal(Signal::STOP);
    lagging.outrun_log().await;
    lagging.outrun_log().await;
    let revision = put_watched(lagging.leader(), "second").await;
    lagging.catch_up(revision).await;

    let mut listed = 0;
    while let Some(chunk) = chunks.message().await.expect("no error") {
        for stored in chunk.range_response.expect("a range").kvs {
            assert!(stored.decode_kv().expect("a key-value").key == format!("{}{listed:05}", prefix("a")));
            listed += 1;
        }
    }
    assert_eq!(listed, KEYS);
    let event =
        within("an event", events.message()).await.expect("no error").expect("a response").events.remove(0);
    assert_eq!(event.kv.expect("a value").decode_kv().expect("a key-value").value, "second");
    assert_eq!(event.prev_kv.expect("a previous value").decode_kv().expect("a key-value").value, "first");
}

#[tokio::test(flavor = "multi_thread")]
async fn install_that_replaces_all_keys_needs_one_index_despite_slow_clients() {
    let lagging = Lagging::new().await;
    let (leader, follower) = (lagging.leader(), lagging.follower());
    let _events = watch(follower).await;
    let _chunks = KvClient::new(follower.channel()).range_stream(all_keys()).await.expect("a stream");
    let _backup =
        MaintenanceClient::new(follower.channel()).snapshot(pb::SnapshotRequest {}).await.expect("a backup");
    let before = anonymous(follower);

    follower.signal(Signal::STOP);
    lagging.outrun_log().await;
    // On a busy machine, this deletion can outlast the server's request timeout. It is safe to repeat.
    let delete = "del a --prefix --command-timeout=60s";
    eventually("the keys are deleted", async || leader.ctl().line(delete).run().await.result()).await;
    fill(leader, &prefix("b"), KEYS, 0, 0).await;
    let revision = put_watched(leader, "second").await;
    leader.ctl().line(&format!("compact {revision} --physical --command-timeout=60s")).succeed().await;
    let peak = lagging.catch_up(revision).await;

    println!("{} MiB before, {} MiB at the peak", before >> 20, peak >> 20);
    assert!(peak < before + INDEX_BYTES / 2, "{before} bytes before, and {peak} during the install");
}
