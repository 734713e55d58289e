//! What a member is started with. The server makes it from flags, the simulator from a plan.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use super::{Bcrypt, Limits, PasswordHasher, TokenSigner, Tuning};
use crate::{auth::password::COST_DEFAULT, node::Retention, storage::wal::WalOptions, watch::HubOptions};

/// How a member starts and behaves.
#[derive(Clone, Debug)]
pub struct MemberOptions {
    /// The name of this member. It is one of those in `cluster`.
    pub name: String,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The directory of the log, if it is not in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// The URLs advertised to peers.
    pub peer_urls: Vec<String>,
    /// The URLs advertised to clients.
    pub client_urls: Vec<String>,
    /// The initial members: their peer URLs by name. Only the first start of a member looks at it.
    pub cluster: BTreeMap<String, Vec<String>>,
    /// Whether the operator gave `cluster` or `token`, and is to hear of it if they contradict the data directory.
    pub cluster_given: bool,
    /// Whether the names in `cluster` are known to this member alone, as DNS tells none. The log then begins without
    /// names: it has to begin alike on all members.
    pub own_names: bool,
    /// Part of what ids are computed from, so that two clusters with the same URLs have different ids.
    pub token: String,
    /// Whether this member joins a cluster that exists and already lists it.
    pub existing: bool,
    /// Whether this member makes a new cluster of itself alone, with the data that it has.
    pub force_new_cluster: bool,
    /// The length of a tick in milliseconds. A leader sends heartbeats this often (`--heartbeat-interval`).
    pub tick_ms: u64,
    /// After how many ticks without a leader a member starts an election (`--election-timeout`).
    pub election_ticks: u64,
    /// Whether a member first asks if it would win, and only then starts an election.
    pub pre_vote: bool,
    /// How many entries are applied between two checkpoints.
    pub snapshot_entries: u64,
    /// How many applied entries stay in memory, for followers that are behind.
    pub catchup_entries: u64,
    /// The limits of the API.
    pub limits: Limits,
    /// Whether the leader refuses changes of the members that could cost the quorum.
    pub strict_reconfig_check: bool,
    /// How many learners the cluster may have.
    pub learners_max: usize,
    /// How often the server sends the revision to a watch without events, if the watch asked for it.
    pub watch_progress: Duration,
    /// How often the leader writes to the log how long each lease still lasts. The next leader goes on from there.
    pub lease_checkpoint: Duration,
    /// How many responses may wait for one watch stream. If there are more, its watches read them from the backend
    /// later.
    pub watch_queue_max: usize,
    /// How the server compacts by itself.
    pub retention: Retention,
    /// How many revisions a compaction removes in one step.
    pub compaction_batch: usize,
    /// How long it pauses after each step.
    pub compaction_pause: Duration,
    /// The size of a segment of the log in bytes. So much is reserved on the disk when a segment begins.
    pub segment_bytes: u64,
    /// How many segments of the log are kept (`--max-wals`); 0 for all.
    pub wals_max: usize,
    /// How many snapshot files are kept (`--max-snapshots`); 0 for all.
    pub snapshots_max: usize,
    /// How long a simple token lives after its last use (`--auth-token-ttl`).
    pub token_ttl: Duration,
    /// What signs tokens (`--auth-token jwt`). None for simple tokens.
    pub token_signer: Option<Arc<dyn TokenSigner>>,
    /// What hashes passwords (`--bcrypt-cost`).
    pub password_hasher: Arc<dyn PasswordHasher>,
    /// Entries are logged if they take longer to apply than this (`--warning-apply-duration`).
    pub slow_apply: Duration,
    /// How many threads do long reads. It is less than the number of processors, so that one is left for the rest.
    pub readers: usize,
    /// The limits that no flag sets.
    pub tuning: Tuning,
}

impl MemberOptions {
    /// etcd's defaults, for a cluster of one member.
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

    /// How long a request may wait. As in etcd, that is 5 s and two election timeouts.
    pub fn request_timeout_ms(&self) -> u64 {
        5_000 + 2 * self.tick_ms * self.election_ticks
    }
}
