//! Defines [`MemberOptions`], the released options with which a member is started. The server derives them from flags,
//! and the simulator from its test plan.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use super::{Bcrypt, Limits, PasswordHasher, TokenSigner, Tuning};
use crate::{auth::password::COST_DEFAULT, node::Retention, storage::wal::WalOptions, watch::HubOptions};

/// The options with which a member is started: its identity, initial cluster, timeouts and limits.
#[derive(Clone, Debug)]
pub struct MemberOptions {
    /// The name of this member, which must be a key of `cluster`.
    pub name: String,
    /// The directory in which the member stores its data (`--data-dir`).
    pub data_dir: PathBuf,
    /// The directory of the WAL (`--wal-dir`), or `None` to keep the WAL in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// The URLs advertised to peers.
    pub peer_urls: Vec<String>,
    /// The URLs advertised to clients.
    pub client_urls: Vec<String>,
    /// The peer URLs of the initial members, by member name (`--initial-cluster`). They determine the membership only
    /// at the member's first start.
    pub cluster: BTreeMap<String, Vec<String>>,
    /// Whether the operator set `--initial-cluster` or `--initial-cluster-token` explicitly. If so, the member logs a
    /// warning when they contradict its data directory.
    pub cluster_given: bool,
    /// Whether this member made up the names in `cluster`, because DNS SRV discovery provides none. The first Raft
    /// entries then omit the names, because those entries must be identical on all members.
    pub own_names: bool,
    /// A string that is hashed into the cluster and member ids, so that two clusters with the same URLs have different
    /// ids (`--initial-cluster-token`).
    pub token: String,
    /// Whether this member joins an existing cluster to which it has already been added
    /// (`--initial-cluster-state=existing`).
    pub existing: bool,
    /// Whether this member forms a new single-member cluster from its existing data (`--force-new-cluster`).
    pub force_new_cluster: bool,
    /// The length of a tick in milliseconds. A leader sends heartbeats this often (`--heartbeat-interval`).
    pub tick_ms: u64,
    /// The number of ticks without contact with a leader after which a member starts an election
    /// (`--election-timeout`).
    pub election_ticks: u64,
    /// Whether Raft's pre-vote is enabled: a member checks that it could win before it starts an election.
    pub pre_vote: bool,
    /// The number of entries applied between two checkpoints (`--snapshot-count`). A checkpoint flushes the backend so
    /// that older WAL segments can be removed.
    pub snapshot_entries: u64,
    /// How many applied entries stay in memory, for followers that are behind.
    pub catchup_entries: u64,
    /// The limits on client requests, such as their size and the backend quota.
    pub limits: Limits,
    /// Whether the leader rejects membership changes that could cause a loss of quorum (`--strict-reconfig-check`).
    pub strict_reconfig_check: bool,
    /// How many learners the cluster may have.
    pub learners_max: usize,
    /// The interval between progress notifications to idle watchers that have requested them.
    pub watch_progress: Duration,
    /// The interval at which the leader records the remaining TTLs of leases in the Raft log, so that the next leader
    /// continues from those TTLs.
    pub lease_checkpoint: Duration,
    /// The maximum number of responses that may be queued for one watch stream. Beyond that, the stream's watchers fall
    /// behind, and read the missed events from the backend later.
    pub watch_queue_max: usize,
    /// The policy of automatic compaction, which says how much of the revision history is retained.
    pub retention: Retention,
    /// The maximum number of revisions that a compaction removes in one batch.
    pub compaction_batch: usize,
    /// The pause between two batches of a compaction.
    pub compaction_pause: Duration,
    /// The size of a WAL segment in bytes. This much disk space is preallocated when a segment is created.
    pub segment_bytes: u64,
    /// The number of WAL segments to keep (`--max-wals`), or 0 to keep all.
    pub wals_max: usize,
    /// How many snapshot files are kept (`--max-snapshots`); 0 for all.
    pub snapshots_max: usize,
    /// How long a simple auth token remains valid after its last use (`--auth-token-ttl`).
    pub token_ttl: Duration,
    /// The signer of JWT auth tokens (`--auth-token jwt`), or `None` to issue simple tokens.
    pub token_signer: Option<Arc<dyn TokenSigner>>,
    /// The hasher of users' passwords. The server uses bcrypt with the cost from `--bcrypt-cost`.
    pub password_hasher: Arc<dyn PasswordHasher>,
    /// Entries are logged if they take longer to apply than this (`--warning-apply-duration`).
    pub slow_apply: Duration,
    /// The number of threads that run long reads. It should be less than the number of CPUs, so that one is left for
    /// the member's other work.
    pub readers: usize,
    /// Internal batch sizes and buffer limits that no flag sets.
    pub tuning: Tuning,
}

impl MemberOptions {
    /// Returns the options of a single-member cluster, with etcd's defaults.
    pub fn new(name: &str, data_dir: PathBuf) -> Self {
        let peer_urls = vec!["http://localhost:2380".to_owned()];
        Self {
            name: name.to_owned(),
            data_dir,
            wal_dir: None,
            cluster: BTreeMap::from([(name.to_owned(), peer_urls.clone())]),
            cluster_given: true,
            own_names: false,
            peer_urls,
            client_urls: vec!["http://localhost:2379".to_owned()],
            token: "etcd-cluster".to_owned(),
            existing: false,
            force_new_cluster: false,
            tick_ms: 100,
            election_ticks: 10,
            pre_vote: true,
            snapshot_entries: 100_000,
            catchup_entries: 5_000,
            limits: Limits::default(),
            strict_reconfig_check: true,
            learners_max: 1,
            watch_progress: Duration::from_secs(600),
            lease_checkpoint: Duration::from_secs(300),
            watch_queue_max: HubOptions::default().stream_queue_max,
            retention: Retention::All,
            compaction_batch: 1_000,
            compaction_pause: Duration::from_millis(10),
            segment_bytes: WalOptions::default().segment_bytes,
            wals_max: 5,
            snapshots_max: 5,
            token_ttl: Duration::from_secs(300),
            token_signer: None,
            password_hasher: Arc::new(Bcrypt(COST_DEFAULT)),
            slow_apply: Duration::from_millis(100),
            readers: 1,
            tuning: Tuning::default(),
        }
    }

    /// Returns the timeout for a client request in milliseconds. As in etcd, it is 5 s plus two election timeouts.
    pub fn request_timeout_ms(&self) -> u64 {
        5_000 + 2 * self.tick_ms * self.election_ticks
    }
}
