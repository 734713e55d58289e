//! Implements `V2Api` for a running member: it serves the reads, writes and watches of etcd's v2 API for the HTTP
//! handlers in `server::v2`. It also has the background task that expires v2 keys.

use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture};

use super::{context::Handle, v2::DIVERGED};
use crate::{
    error::Refusal,
    knob::Knob,
    runtime::{Clock as _, Part, PeerNet as _, Runtime},
    server::api::{
        Connection, LocalMember, Requester, V2Api, V2Error, V2Header, V2Watch, quota, version::Version,
    },
    state::AlarmKind,
    v2::{self, Entry, ErrorCode, Event, IndexState, Method, Request, Timestamp},
};

/// How often the leader checks for expired v2 keys while any key has a TTL. etcd uses the same value.
const EXPIRE_EVERY: Duration = Duration::from_millis(500);

/// The maximum number of v2 keys and directories that a read lists on the request's own task. Larger reads run on the
/// reader threads.
const INLINE_NODES_MAX: Knob<usize> = Knob::new("v2_api.inline_nodes_max", 1_000, 1..=4);

/// The user name under which all v2 writes queue for the write window, so that together they get one user's share.
const V2_USER: &str = "/v2";

/// Returns etcd's "Raft Internal Error" for a v2 request that this member can't serve.
fn unavailable(cause: impl Into<String>) -> V2Error {
    v2::Error::new(ErrorCode::RAFT_INTERNAL, cause, 0).into()
}

impl<R: Runtime> Handle<R> {
    /// Returns whether the v2 store has any keys, users or roles.
    pub(crate) fn has_v2_content(&self) -> bool {
        self.shared.state().v2().read().content().next().is_some()
    }

    /// Whether clients have stored a key or a directory in the v2 store.
    pub(crate) fn has_v2_keys(&self) -> bool {
        self.shared.state().v2().read().has_keys()
    }

    /// Logs a warning that the backup described by `backup` omits the v2 keys, if there are any. Returns whether it
    /// warned.
    pub(crate) fn warn_of_v2_keys(&self, backup: &str) -> bool {
        let has_keys = self.has_v2_keys();
        if has_keys {
            tracing::warn!(
                "{backup} leaves out the keys of the v2 API: back them up with `kontiki utl backup`"
            );
        }
        has_keys
    }

    /// Deletes all keys, users and roles of the v2 store, by proposing log entries.
    pub(crate) async fn drop_v2_content(&self) -> Result<(), V2Error> {
        let paths: Vec<String> = self.shared.state().v2().read().content().map(Into::into).collect();
        for path in paths {
            let mut request = Request::new(Method::Delete, path);
            request.recursive = true;
            self.propose_v2(request).await?;
        }
        Ok(())
    }

    async fn serve_v2(&self, request: Request) -> Result<Event, V2Error> {
        let request = request.validate()?;
        self.check_not_diverged()?;
        if request.method == Method::Get {
            return self.read_v2(request).await;
        }
        if request.method != Method::Delete {
            if self.shared.facts.view().alarms.iter().any(|alarm| alarm.kind == AlarmKind::NoSpace) {
                return Err(Refusal::NoSpace.into());
            }
            self.check_disk_space()?;
            quota::check(self, quota::put(request.path.as_bytes(), request.value.as_bytes())).await?;
        }
        if !self.shared.state().v2().read().is_written() {
            // The first v2 write carries this member's v2 index to the other members, so that index must be up to date.
            self.read_barrier().await?;
        }
        let result = self.propose_v2(request).await?;
        // This entry may have revealed that the store has diverged.
        self.check_not_diverged()?;
        let Some(result) = result else { return Err(Refusal::Stopped.into()) };
        Ok(result?)
    }

    async fn read_v2(&self, request: Request) -> Result<Event, V2Error> {
        if request.quorum {
            self.read_barrier().await?;
            self.check_not_diverged()?;
        }
        let store = self.shared.state().v2().clone();
        let now = self.now();
        let is_long = store.read().may_list_more_than(&request.path, INLINE_NODES_MAX.get());
        let read = move || store.read().get(&request, now);
        let result = if is_long {
            self.shared.readers.chunked.run(Requester::default(), move || Some(read())).await?
        } else {
            read()
        };
        self.shared.v2.count_read(result.is_ok());
        Ok(result?)
    }

    /// Proposes a v2 request, and waits until this member has applied it. Returns `None` for a `Sync`, which has no
    /// result.
    async fn propose_v2(&self, mut request: Request) -> Result<Option<Result<Event, v2::Error>>, V2Error> {
        self.check_members()?;
        let shared = &self.shared;
        // Read the applied index first, so that the store is at least that far.
        let applied = shared.facts.applied();
        let base = shared.state().v2().read().base(applied.0, self.is_beside_etcd());
        let id = shared.facts.new_request_id();
        let cost = self.result_bytes(&request);
        request.time = self.now();
        let payload = Entry { id, request, base }.encode();

        // Register before proposing: the apply worker delivers the result before the proposal completes.
        let (mut result, _registration) = shared.v2.register_proposal(id);
        let admitted = self.admit(V2_USER, &Connection::default(), || cost.max(payload.len())).await?;
        self.submit_admitted(id, payload, admitted, None).await?;
        Ok(result.try_recv().ok())
    }

    fn watch_v2(&self, mut request: Request) -> Result<V2Watch, V2Error> {
        request.method = Method::Get;
        request.wait = true;
        let request = request.validate()?;
        self.check_not_diverged()?;
        let (start_index, events) = self.shared.v2.watch(
            &|| self.shared.state(),
            request,
            self.shared.settings.memory.share(Part::Watches),
        )?;
        let clock = self.shared.runtime.clock();
        let events = events.map(move |mut event| {
            event.fill_ttls(Timestamp::from_millis(clock.unix_millis()));
            event
        });
        Ok(V2Watch { start_index, events: events.boxed() })
    }

    /// Returns whether any member of the cluster is known to run etcd.
    fn is_beside_etcd(&self) -> bool {
        let view = self.shared.facts.view();
        view.roster.members().any(|member| self.shared.peers.capabilities(member.id).etcd_version.is_some())
    }

    /// Returns an error if this member's v2 store differs from the other members', and so must not be served.
    fn check_not_diverged(&self) -> Result<(), V2Error> {
        let index_state = self.shared.state().v2().read().index_state();
        match index_state {
            IndexState::Diverged => Err(unavailable(DIVERGED)),
            IndexState::Uncounted if self.is_beside_etcd() => Err(unavailable(DIVERGED)),
            IndexState::Counted | IndexState::Uncounted | IndexState::Written => Ok(()),
        }
    }

    /// Returns an error if any member may ignore a v2 log entry or crash on it, so that no v2 write is proposed.
    fn check_members(&self) -> Result<(), V2Error> {
        let peers = &self.shared.peers;
        let view = self.shared.facts.view();
        let cluster = view.roster.version().and_then(Version::of_target);
        let past_3_5 = cluster > Version::of_target("3.5.0");
        for id in view.roster.members().map(|member| member.id).filter(|id| *id != self.shared.me) {
            let peer = peers.capabilities(id);
            let why = match peer.etcd_version {
                Some(version) if version >= [3, 6, 0] => {
                    "runs etcd 3.6 or later, which crashes on them: restart it as Kontiki, with --take-over-etcd"
                }
                None if peer.lacks_v2_store => "runs a release of Kontiki without the v2 store: upgrade it",
                None if past_3_5 && !peer.runs_kontiki => {
                    "has not connected, and may run etcd 3.6 or later, which crashes on them: start it"
                }
                Some(_) | None => continue,
            };
            return Err(unavailable(format!("v2 writes are refused, because member {id} {why}")));
        }
        Ok(())
    }
}

impl<R: Runtime> V2Api for Handle<R> {
    fn request(&self, request: Request) -> BoxFuture<'_, Result<Event, V2Error>> {
        self.serve_v2(request).boxed()
    }

    fn watch(&self, request: Request) -> BoxFuture<'_, Result<V2Watch, V2Error>> {
        std::future::ready(self.watch_v2(request)).boxed()
    }

    fn result_bytes(&self, request: &Request) -> usize {
        self.shared.state().v2().read().result_bytes(request, INLINE_NODES_MAX.get())
    }

    fn v2_header(&self) -> V2Header {
        let facts = &self.shared.facts;
        let etcd_index = self.shared.state().v2().read().index();
        V2Header { etcd_index, raft_index: facts.committed().0, raft_term: facts.term().0 }
    }

    fn store_stats(&self) -> v2::Stats {
        self.shared.v2.stats()
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_millis(self.shared.runtime.clock().unix_millis())
    }
}

/// Runs the task that expires v2 keys: it proposes a `Sync` whenever this member leads and a TTL has run out. While no
/// key has a TTL, it sets no timer.
pub(super) async fn expire<R: Runtime>(handle: Handle<R>) {
    let shared = &handle.shared;
    let mut expiring = shared.v2.expiring();
    while expiring.wait_for(|expiring| *expiring).await.is_ok() {
        handle.sleep(EXPIRE_EVERY).await;
        let due = shared.state().v2().read().next_expiration().is_some_and(|at| at <= handle.now());
        if due && *shared.facts.leader.borrow() == Some(shared.me) {
            // If this fails, the next `Sync` covers it.
            let _ = handle.propose_v2(Request::new(Method::Sync, "")).await;
        }
    }
}
