//! What a peer can do, by the program and the release that it runs.

/// What a peer said of itself when it last connected. The default is a peer that has not connected, and may run etcd.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerCapabilities {
    /// Whether the peer runs Kontiki.
    pub runs_kontiki: bool,
    /// The version (major, minor, patch) of a peer that runs etcd.
    pub etcd_version: Option<[u32; 3]>,
    /// The best form of a snapshot that the peer takes.
    pub snapshots: SnapshotForm,
    /// Whether the peer takes part in checks and repairs, through [`Runtime::call_member`](super::Runtime::call_member).
    pub answers_calls: bool,
    /// Whether the peer runs a release of Kontiki that skips the entries of the v2 API.
    pub lacks_v2_store: bool,
    /// Whether the peer runs a release of Kontiki that forwards a promotion without the client's token.
    pub forwards_no_token: bool,
    /// Whether the peer runs a release of Kontiki that skips the entries of quotas by prefix.
    pub lacks_quotas: bool,
    /// Whether the peer takes proposals that are bound to a term.
    pub takes_bound_proposals: bool,
    /// The peer's `--leader-priority`.
    pub leader_priority: i64,
}

impl PeerCapabilities {
    /// A peer of this version of Kontiki, on links that carry no table files.
    pub const KONTIKI: Self = Self {
        runs_kontiki: true,
        etcd_version: None,
        snapshots: SnapshotForm::Rows,
        answers_calls: true,
        lacks_v2_store: false,
        forwards_no_token: false,
        lacks_quotas: false,
        takes_bound_proposals: true,
        leader_priority: 0,
    };
}

/// The form of a snapshot's body. A peer that takes one form also takes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum SnapshotForm {
    /// A database of etcd.
    #[default]
    EtcdDatabase,
    /// Kontiki's rows.
    Rows,
    /// The files of [`Backend::link_files`](crate::storage::Backend::link_files). The links find that directory themselves.
    TableFiles,
}
