//! Tests routine operation of real members: restarts, checkpoint cleanup, compaction, the backend quota, token
//! invalidation and learners. The tests inspect the members' files, status, metrics and logs.

use std::fs;

use kontiki::wire::etcdserverpb::{
    self as pb, auth_client::AuthClient, kv_client::KvClient, maintenance_client::MaintenanceClient,
};
use support::{
    http,
    server::{Member, Server},
    wait::{eventually, until},
};
use tonic::{Request, transport::Channel};

use crate::ctl;

const CHECKPOINTS: &str = "etcd_debugging_snap_save_total_duration_seconds_count";

const INVALID_TOKEN: &str = "etcdserver: invalid auth token";

/// A test fixture for one member's configuration, with helpers to start the member and to send it an operator's
/// requests.
struct Fixture(Member);

impl Fixture {
    fn new() -> Self {
        Self(Member::new())
    }

    async fn start(&self, flags: &str) -> Server {
        self.0.clone().line(flags).start().await
    }

    async fn ctl(&self, words: &str) -> String {
        ctl(&self.0.client_url, Vec::new(), words).await.unwrap_or_else(|error| panic!("{words}: {error}"))
    }

    fn channel(&self) -> Channel {
        self.0.channel()
    }

    /// Puts `keys` keys named `0`, `1` and so on, with empty values.
    async fn fill(&self, keys: usize) {
        let mut kv = KvClient::new(self.channel());
        for key in 0..keys {
            kv.put(pb::PutRequest { key: key.to_string().into(), ..Default::default() })
                .await
                .expect("a put");
        }
    }

    /// Adds `learner` to this member's cluster, and returns the flags with which the learner must start.
    async fn add(&self, learner: &Self) -> String {
        self.ctl(&format!("member add new --learner --peer-urls={}", learner.0.peer_url)).await;
        let cluster = format!("default={},new={}", self.0.peer_url, learner.0.peer_url);
        format!("--name=new --initial-cluster={cluster} --initial-cluster-state=existing")
    }

    async fn log_in(&self) -> String {
        let root = pb::AuthenticateRequest { name: "root".into(), password: "secret".into() };
        AuthClient::new(self.channel()).authenticate(root).await.expect("root").into_inner().token
    }

    /// Sends this member a serializable read with `token`. Returns the gRPC error message if the read is rejected.
    async fn read(&self, token: &str) -> Result<(), String> {
        let range = pb::RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
        let mut request = Request::new(range);
        request.metadata_mut().insert("token", token.parse().expect("plain text"));
        KvClient::new(self.channel()).range(request).await.map(drop).map_err(|error| error.message().into())
    }

    async fn status(&self) -> pb::StatusResponse {
        let status = MaintenanceClient::new(self.channel()).status(pb::StatusRequest {}).await;
        status.expect("it answers").into_inner()
    }

    async fn metric(&self, name: &str) -> u64 {
        http::metric(&self.0.client_url, name).await.expect(name) as u64
    }
}

#[tokio::test]
async fn restart_restores_the_key_count_metric_and_starts_a_new_term() {
    let fixture = Fixture::new();
    let server = fixture.start("--snapshot-count=5").await;
    fixture.fill(30).await;
    let before = fixture.status().await;
    server.kill();
    let _server = fixture.start("").await;
    fixture.fill(1).await;
    let status = fixture.status().await;
    assert!(status.raft_term > before.raft_term && status.raft_index > before.raft_index, "{status:?}");
    assert_eq!(status.header.expect("a header").raft_term, status.raft_term);
    assert_eq!(fixture.metric("etcd_debugging_mvcc_keys_total").await, 30);
    assert_eq!(fixture.metric("etcd_server_leader_changes_seen_total").await, 1);
}

/// The member changes its client URL and then changes it back, at a time when the backend still has the original URL
/// and only the Raft log has the other one.
#[tokio::test]
async fn advertised_client_url_can_be_changed_and_changed_back() {
    let fixture = Fixture::new();
    let server = fixture.start("--snapshot-count=5").await;
    fixture.fill(30).await;
    server.kill();
    for url in ["http://other:1", &fixture.0.client_url] {
        let server = fixture.start(&format!("--advertise-client-urls={url}")).await;
        fixture.fill(1).await;
        until("the URL is listed", async || fixture.ctl("member list").await.contains(url)).await;
        server.kill();
    }
}

#[tokio::test]
async fn old_checkpoints_and_stale_received_snapshots_are_removed() {
    let fixture = Fixture::new();
    let _server = fixture.start("--snapshot-count=5 --max-snapshots=2").await;
    let dir = fixture.0.data_dir.join("member/snap");
    let [old, awaited] = [1, u64::MAX].map(|index| dir.join(format!("{index:016x}.snap.kontiki")));
    for body in [&old, &awaited] {
        fs::write(body, "a body that was received").expect("a file");
    }
    until("there were five checkpoints", async || {
        fixture.fill(5).await;
        fixture.metric(CHECKPOINTS).await >= 5
    })
    .await;
    until("two, a body and db are left", async || fs::read_dir(&dir).expect("a folder").count() == 4).await;
    assert!(awaited.exists() && !old.exists());
}

#[tokio::test]
async fn physical_compaction_is_complete_when_it_returns() {
    let fixture = Fixture::new();
    let _server = fixture.start("--compaction-batch-limit=1 --compaction-sleep-interval=20ms").await;
    let hash = async || {
        let answer = MaintenanceClient::new(fixture.channel()).hash(pb::HashRequest {}).await;
        answer.expect("it answers").into_inner().hash
    };
    fixture.fill(20).await;
    fixture.fill(20).await;
    let before = hash().await;
    fixture.ctl("--command-timeout=60s compaction --physical 41").await;
    assert_eq!(fixture.metric("etcd_debugging_mvcc_db_compaction_keys_total").await, 20);
    assert_ne!(hash().await, before);
}

#[tokio::test]
async fn puts_are_rejected_once_the_backend_quota_is_reached() {
    let fixture = Fixture::new();
    let _server = fixture.start("--quota-backend-bytes=3000000").await;
    let mut kv = KvClient::new(fixture.channel());
    let put = pb::PutRequest { key: "k".into(), value: vec![7; 500_000].into(), ..Default::default() };
    kv.put(put.clone()).await.expect("there is room");
    for _ in 0..10 {
        if let Err(refused) = kv.put(put.clone()).await {
            return assert_eq!(refused.message(), "etcdserver: mvcc: database space exceeded");
        }
    }
    panic!("it takes five million bytes");
}

#[tokio::test]
async fn tokens_are_unique_and_invalidated_when_auth_is_disabled() {
    let fixture = Fixture::new();
    let _server = fixture.start("--bcrypt-cost=4").await;
    fixture.ctl("user add root:secret").await;
    fixture.ctl("auth enable").await;
    let (token, other) = (fixture.log_in().await, fixture.log_in().await);
    // The part after the dot is predictable, so compare the part before it.
    assert_ne!(token.split('.').next(), other.split('.').next());
    assert_eq!(fixture.read(&token).await, Ok(()));
    fixture.ctl("--user=root:secret auth disable").await;
    fixture.ctl("auth enable").await;
    assert_eq!(fixture.read(&token).await, Err(INVALID_TOKEN.into()));
}

/// The learner learns the token from the Raft log, but receives the password change only through a snapshot.
#[tokio::test]
async fn password_change_received_by_snapshot_invalidates_old_tokens() {
    let (voter, learner) = (Fixture::new(), Fixture::new());
    let leader = voter.start("--bcrypt-cost=4 --snapshot-count=20").await;
    let flags = voter.add(&learner).await;
    let behind = learner.start(&flags).await;
    voter.ctl("user add root:secret").await;
    voter.ctl("auth enable").await;
    let token = voter.log_in().await;
    // A later entry makes the learner's log record that the token's entry is committed.
    let later = voter.log_in().await;
    until("it knows the tokens", async || learner.read(&later).await.is_ok()).await;
    behind.kill();

    let (name, password) = ("root".into(), "secret".into());
    let mut change = Request::new(pb::AuthUserChangePasswordRequest { name, password, ..Default::default() });
    change.metadata_mut().insert("token", token.parse().expect("plain text"));
    AuthClient::new(voter.channel()).user_change_password(change).await.expect("root may");
    until("the log has a checkpoint", async || {
        voter.log_in().await;
        voter.metric(CHECKPOINTS).await >= 2
    })
    .await;
    // After a restart, the leader can't send entries from before its checkpoint.
    leader.kill();
    let _voter = voter.start("").await;
    let _learner = learner.start(&flags).await;
    until("the token has ended", async || learner.read(&token).await == Err(INVALID_TOKEN.into())).await;
}

#[tokio::test]
async fn learner_reports_its_role_and_rejects_writes() {
    let (voter, learner) = (Fixture::new(), Fixture::new());
    let _voter = voter.start("").await;
    let _learner = learner.start(&voter.add(&learner).await).await;
    assert!(learner.status().await.is_learner && !voter.status().await.is_learner);
    let put = pb::PutRequest { key: "k".into(), ..Default::default() };
    let refused = KvClient::new(learner.channel()).put(put).await.expect_err("it only follows");
    assert_eq!(refused.message(), "etcdserver: rpc not supported for learner");
}

#[tokio::test]
async fn waiting_initial_member_logs_which_peers_are_missing() {
    let (founder, stranger, silent) = (Fixture::new(), Fixture::new(), Fixture::new());
    let _stranger = stranger.start("").await;
    let cluster = format!(
        "default={},stranger={},silent={}",
        founder.0.peer_url, stranger.0.peer_url, silent.0.peer_url
    );
    let founder = founder.0.initial_cluster(cluster).spawn();
    let mismatch = founder.logged("the member at this URL belongs to another cluster").await;
    assert!(mismatch.contains(&stranger.0.peer_url), "{mismatch}");
    let waits = eventually("a later line that names the missing members", async || {
        let log = founder.log();
        let mut later = log.lines().skip_while(|line| *line != mismatch);
        later.find(|line| line.contains("waiting for other members")).map(str::to_owned).ok_or(log.clone())
    })
    .await;
    assert!(waits.contains(&format!(r#""silent":"{}""#, silent.0.peer_url)), "{waits}");
}

#[tokio::test]
async fn shutdown_does_not_recreate_a_deleted_data_directory() {
    let member = Member::new();
    let server = member.start().await;
    // This fails if the member creates a file at the same moment.
    until("the directory is deleted", async || fs::remove_dir_all(member.dir()).is_ok()).await;
    server.stop().await;
    assert!(!member.dir().exists());
}
