//! Old public names of items that have moved or been renamed. `docs/reference/library.md` lists them.
//!
//! Each module here is re-exported with `*` by the module that originally defined the names, so that programs written
//! for earlier releases still compile. Nothing in the crate uses the old names.
//!
//! Rust reports no deprecation for a `pub use`, so structs are type aliases where that loses nothing. Enums, traits and
//! tuple structs are re-exported, because an alias supports neither `use Enum::*` nor a tuple constructor.

mod adapters;
mod methods;

use std::time::Duration;

use crate::{
    error::Fault,
    raft::{HardState, SnapshotMeta},
    runtime::Runtime,
    server::{
        Handle,
        settings::Config,
        transport::{Environment, Transport},
    },
    storage::{Disk, wal::Wal},
    types::NodeId,
};

pub mod api {
    pub use crate::server::api::MemberApi as Member;

    kontiki_core::aliases! {
        Answer = server::api::ResponseFuture;
        Asker = server::api::Requester;
        Charge = server::api::Reservation;
        ChargedChunks = server::api::ReservedChunks;
        KvHash = mvcc::Hash;
        Limits = server::settings::Limits;
    }
}

pub mod net {
    /// The old path of [`crate::server::net::responses`].
    #[deprecated = "use `server::net::responses`"]
    pub mod answers {
        pub use crate::server::net::responses::*;
    }
}

pub mod interchange {
    /// An old name of [`crate::interchange::BackupStream`].
    #[deprecated = "use `interchange::BackupStream`"]
    pub type Sweep<V> = crate::interchange::BackupStream<V>;

    /// An old name of [`crate::interchange::RestoreRows`].
    #[deprecated = "use `interchange::RestoreRows`"]
    pub type Reborn<'t, T> = crate::interchange::RestoreRows<'t, T>;
}

pub mod wal {
    kontiki_core::aliases! { Options = storage::wal::WalOptions; }
}

pub mod walpb {
    kontiki_core::aliases! { ConfState = wire::raftpb::ConfState; }
}

#[cfg(not(madsim))]
pub mod gateway {
    use std::sync::Arc;

    use crate::server::{
        api::{Grpc, MemberApi},
        metrics::Metrics,
    };

    /// Returns the routes of the JSON gateway, which passes its requests to `grpc`. `_member` is unused.
    pub fn router<M: MemberApi>(_member: M, grpc: Grpc<M>, metrics: Arc<Metrics>) -> axum::Router {
        crate::server::gateway::routes(grpc.router, metrics)
    }
}

#[cfg(not(madsim))]
mod axum_router {
    use tower::Service as _;

    use crate::server::api::{Connection, Grpc, MemberApi, PerConnection};

    impl<M: MemberApi> Grpc<M> {
        /// Wraps the gRPC services in an `axum::Router`. The services treat each request as if it came from a separate
        /// client connection.
        #[deprecated = "serve it with `ports::listen::serve`, which tells connections apart"]
        pub fn into_router(self) -> axum::Router {
            let serve = async move |request: axum::extract::Request| {
                self.over(&Connection::default()).call(request).await
            };
            axum::Router::new().fallback(serve)
        }
    }

    impl PerConnection for axum::Router {
        fn over(&self, _: &Connection) -> Self {
            self.clone()
        }
    }
}

pub mod member {
    pub use super::adapters::start;
    pub use crate::server::{Running, managed};
}

#[cfg(not(any(madsim, fuzzing)))]
pub mod ports {
    pub use crate::server::process::{Ended, Production, notify, serve, serve_extended, signals};

    /// The old path of [`crate::server::takeover`].
    pub mod takeover {
        use std::sync::Arc;

        pub use crate::server::takeover::{check_others, take_over};
        use crate::{
            error::Fault,
            server::{net::Tls, settings::Config, takeover::convert},
        };

        /// Converts etcd's data directory to Kontiki's format at startup. Does nothing unless `--take-over-etcd` is set
        /// and the directory was written by etcd.
        #[deprecated = "`server::process::serve` does this"]
        pub async fn at_start(config: &Config, tls: &Arc<Tls>) -> Result<(), Fault> {
            convert::if_requested(config, &Default::default(), tls, Default::default(), &Default::default())
                .await
        }
    }
}

pub mod server {
    pub use super::adapters::start;
    #[cfg(not(madsim))]
    #[doc(hidden)]
    pub use crate::server::net::repair_authority;
    #[cfg(not(any(madsim, fuzzing)))]
    pub use crate::server::process::Ended;
    pub use crate::server::settings::{Bcrypt, PasswordHasher, TokenSigner};

    kontiki_core::aliases! {
        Header = server::api::Header;
        LeaseInfo = server::api::LeaseInfo;
        Options = server::settings::MemberOptions;
        Paths = storage::Paths;
        Status = server::api::Status;
        Tuning = server::settings::Tuning;
    }

    /// Runs the server like [`crate::server::process::serve`], for a program that installs its own logger. The
    /// `/config/log` endpoint can't change the log level.
    #[cfg(not(any(madsim, fuzzing)))]
    #[deprecated = "use `server::process::serve`"]
    pub async fn serve(config: crate::server::settings::Config) -> Ended {
        crate::server::process::serve(config, std::sync::Arc::new(|_| false)).await
    }

    /// The old path of [`crate::server::settings::config`].
    #[deprecated = "use `server::settings::config`"]
    pub mod config {
        pub use crate::{
            node::Retention as AutoCompaction,
            server::settings::config::{COMPAT_VERSION, ConfigError, InitialState, VERSION},
        };

        kontiki_core::aliases! {
            Config = server::settings::Config;
            Keepalive = server::settings::config::Keepalive;
            Logging = server::settings::Logging;
        }

        /// The cluster version that Kontiki's members agree on.
        #[deprecated = "read the cluster's version with `membership::Roster::version`"]
        pub const COMPAT_CLUSTER_VERSION: &str = "3.5.0";
    }

    /// The old path of the parser for Go's duration syntax, which is in [`crate::go`].
    #[deprecated = "use `go`"]
    pub mod go_duration {
        /// Parses a duration in Go's syntax, such as `1h30m`, into nanoseconds. Returns `None` if it is invalid or
        /// overflows.
        #[deprecated = "use `go::parse_nanoseconds`"]
        pub fn parse_go_duration(text: &str) -> Option<i64> {
            crate::go::parse_nanoseconds(text).ok()
        }
    }

    /// The old path of [`crate::server::ports::http`].
    #[cfg(not(madsim))]
    #[deprecated = "use `server::ports::http`"]
    pub mod http {
        pub use crate::server::ports::http::{HttpService, PortService, client_router, http_router};

        kontiki_core::aliases! {
            Access = server::ports::http::Access;
            Endpoints = server::ports::http::Endpoints;
            RaftVars = server::ports::http::RaftVars;
            Versions = server::net::responses::Versions;
        }
    }

    /// The old path of [`crate::server::ports::listen`].
    #[cfg(not(madsim))]
    #[deprecated = "use `server::ports::listen`"]
    pub mod listen {
        pub use crate::server::ports::listen::serve;

        kontiki_core::aliases! { ServeOptions = server::ports::listen::ServeOptions; }
    }
}

pub mod runtime {
    #[cfg(not(any(madsim, fuzzing)))]
    #[allow(deprecated)]
    pub use super::production::Production;
    pub use crate::runtime::{LeaderRequest as Question, LeaderResponse as PeerAnswer};
}

#[cfg(not(any(madsim, fuzzing)))]
mod production {
    use std::{sync::Arc, time::Duration};

    use crate::{
        server::{
            net::Tls,
            process,
            settings::{TlsFiles, TlsRules},
        },
        storage::{OsDisk, SyncOption},
    };

    /// Exists only to keep the old two-argument constructor of [`process::Production`]. Use that type in signatures.
    #[deprecated = "use `server::process::Production`"]
    #[derive(Debug)]
    pub enum Production {}

    #[allow(deprecated)]
    impl Production {
        /// Creates a production runtime with `fsync` enabled and without a client certificate for peer connections.
        #[allow(clippy::new_ret_no_self, reason = "`Handle` serves peers and HTTP with that type only")]
        #[must_use]
        pub fn new(election: Duration, extensive_metrics: bool) -> process::Production {
            let tls = Arc::new(Tls::new(TlsFiles::default(), TlsRules::default()));
            process::Production::new(election, extensive_metrics, tls, SyncOption::new(OsDisk, true))
        }
    }
}

#[cfg(not(madsim))]
mod peer {
    use crate::{runtime::PeerNet, server::peer::HttpPeers, types::NodeId};

    impl HttpPeers {
        /// Removes each peer in `ids`, so that connections from it are rejected.
        #[deprecated = "use `PeerNet::remove_peer`"]
        pub fn set_removed(&self, ids: impl IntoIterator<Item = NodeId>) {
            ids.into_iter().for_each(|id| self.remove_peer(id));
        }

        /// Returns whether the peer `id` runs Kontiki. This is [`PeerNet::takes_kontiki_snapshots`] for callers that
        /// don't import the trait.
        // Not deprecated: it shadows the trait's method, whose callers would get the warning.
        pub fn takes_kontiki_snapshots(&self, id: NodeId) -> bool {
            self.capabilities(id).runs_kontiki
        }
    }
}

impl<E: Environment> Transport<E> {
    /// Returns whether the peer `id` runs Kontiki, and so accepts snapshots in Kontiki's format.
    #[deprecated = "use `capabilities`"]
    pub fn takes_kontiki_snapshots(&self, id: NodeId) -> bool {
        self.capabilities(id).runs_kontiki
    }

    /// Returns whether the peer `id` serves Kontiki's own peer requests for consistency checks and self-repair.
    #[deprecated = "use `capabilities`"]
    pub fn answers_calls(&self, id: NodeId) -> bool {
        self.capabilities(id).answers_calls
    }

    /// Returns the version of the peer `id` as `[major, minor, patch]`, or `None` if the peer is not known to run etcd.
    #[deprecated = "use `capabilities`"]
    pub fn etcd_version(&self, id: NodeId) -> Option<[u32; 3]> {
        self.capabilities(id).etcd_version
    }

    /// Returns whether the peer `id` runs a Kontiki release without the v2 store, which skips log entries of the v2
    /// API.
    #[deprecated = "use `capabilities`"]
    pub fn lacks_v2_store(&self, id: NodeId) -> bool {
        self.capabilities(id).lacks_v2_store
    }
}

impl Config {
    /// Returns the timeout for a client request: 5 s plus two election timeouts.
    #[deprecated = "use `MemberOptions::request_timeout_ms`"]
    pub fn request_timeout(&self) -> Duration {
        Duration::from_millis(5_000 + 2 * self.election_ms)
    }
}

impl<R: Runtime> Handle<R> {
    /// Whether this member has applied the removal of the member `id`.
    #[deprecated = "use `MemberApi::members`, which lists the members that remain"]
    pub fn is_removed(&self, id: NodeId) -> bool {
        self.view().roster.is_removed(id)
    }
}

impl<D: Disk> Wal<D> {
    /// An old name of [`Wal::save_snapshot_record`].
    #[deprecated = "use `save_snapshot_record`"]
    pub fn save_snapshot_mark(&mut self, meta: &SnapshotMeta, hard: Option<HardState>) -> Result<(), Fault> {
        self.save_snapshot_record(meta, hard)
    }
}
