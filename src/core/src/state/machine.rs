//! Defines [`Machine`], which applies committed entries by dispatching them to the key-value store, leases, members,
//! alarms, users and the v2 store. It returns a backend write batch and the results, which the apply worker stores and
//! delivers.

#[cfg(feature = "internals")]
mod audit;
mod dispatch;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

use super::{
    Alarms, Applied, Check, Command, Request, STATE_HASH_EVERY, State, index_in,
    meta::Meta,
    quota::{self, QuotaChange},
    task::Task,
};
use crate::{
    auth::AuthStore,
    error::Fault,
    knob::Knob,
    lease::Book,
    membership::{Configuration, Roster},
    mvcc::{self, DeferredRead, Store, StoreOptions},
    raft::{Entry, StateHash},
    table::{Batch, Tables},
    types::{Index, LeaseId, Term},
    v2,
};

/// A running member ends an apply batch once its events exceed this many bytes. The size of the entries is no bound,
/// because a small entry can copy a large value.
const RUN_BYTES_MAX: Knob<usize> = Knob::new("machine.run_bytes_max", 4 << 20, 1..=4_096);

/// The settings of a state machine. All except the store's limits must be the same on every member.
#[derive(Clone, Copy, Debug)]
pub struct MachineOptions {
    /// How many learners the cluster may have.
    pub learners_max: usize,
    /// The cache and chunk limits of the key-value store.
    pub store: StoreOptions,
}

impl Default for MachineOptions {
    fn default() -> Self {
        Self { learners_max: 1, store: StoreOptions::default() }
    }
}

/// The replicated state machine, which applies committed entries on top of the backend `T`. Readers share its
/// [`State`]. Everything else belongs to the task that applies entries, which reports changes to the other components.
pub struct Machine<T: Tables> {
    tables: Arc<T>,
    store: Arc<Store<Arc<T>>>,
    core: Core,
}

/// The state machine's in-memory state, apart from the key-value store.
struct Core {
    options: MachineOptions,
    leases: Book,
    /// The log index at which each lease was granted. For a lease loaded from the backend, it is the applied index at
    /// the time of loading.
    grants: BTreeMap<LeaseId, Index>,
    roster: Roster,
    alarms: Alarms,
    auth: Arc<AuthStore>,
    meta: Meta,
    v2: v2::SharedStore,
    /// The effects of the current apply batch on the v2 store. Their rows are appended to the write batch last, so that
    /// the state hash excludes them.
    v2_effects: v2::Effects,
    /// Set if the last applied entry is a consistency check, until [`Machine::take_check`] removes it.
    check: Option<Check>,
    /// If set, replies omit their key-values, and this list collects the reads that fetch them, by request id.
    deferred: Option<Vec<(u64, Vec<DeferredRead>)>>,
}

impl Core {
    fn load<T: Tables>(
        tables: &Arc<T>,
        store: &Store<Arc<T>>,
        options: MachineOptions,
    ) -> Result<Self, Fault> {
        let mut leases = Book::load(tables)?;
        store.leased(&mut |lease, key| leases.bind(lease, key));
        let meta = Meta::load(tables)?;
        Ok(Self {
            options,
            grants: leases.iter().map(|(id, _)| (id, meta.applied)).collect(),
            leases,
            roster: Roster::load(tables)?,
            alarms: Alarms::load(tables)?,
            auth: Arc::new(AuthStore::load(tables)?),
            v2: v2::SharedStore::new(v2::Store::open(tables, meta.applied == Index(0))?),
            v2_effects: v2::Effects::default(),
            check: None,
            meta,
            deferred: None,
        })
    }
}

impl<T: Tables> Machine<T> {
    /// Opens a state machine, loading its state from the backend.
    pub fn open(tables: T, options: MachineOptions) -> Result<Self, Fault> {
        let (machine, _) = Self::open_from(tables, options, None)?;
        Ok(machine)
    }

    /// Opens a state machine like [`Machine::open`], but loads the key index from a `saved` index; see
    /// [`Store::open_from`]. The second result is the reason if the saved index was unusable.
    pub fn open_from(
        tables: T,
        options: MachineOptions,
        saved: Option<&mut dyn Iterator<Item = Result<Bytes, Fault>>>,
    ) -> Result<(Self, Option<mvcc::Unusable>), Fault> {
        let tables = Arc::new(tables);
        let (store, unusable) = Store::open_from(tables.clone(), options.store, saved)?;
        let store = Arc::new(store);
        quota::load(&tables, &store)?;
        let core = Core::load(&tables, &store, options)?;
        Ok((Self { tables, store, core }, unusable))
    }

    /// Replaces the backend handle with `tables`, which must contain the same rows. Panics if the state has already
    /// been shared with readers.
    #[doc(hidden)]
    pub fn rebind(&mut self, tables: T) {
        self.tables = Arc::new(tables);
        Arc::get_mut(&mut self.store)
            .expect("store is already shared with readers")
            .rebind(self.tables.clone());
    }

    /// Returns a handle to the state for readers. It contains a copy of the current users and roles, so readers need a
    /// fresh handle after those change.
    pub fn state(&self) -> State<T> {
        State::new(self.tables.clone(), self.store.clone(), self.core.auth.clone(), self.core.v2.clone())
    }

    /// Frees the leases, which hold copies of their keys. The machine must be replaced before it is used again.
    #[doc(hidden)]
    pub fn free_leases(&mut self) {
        self.core.leases = Book::default();
        self.core.grants.clear();
    }

    /// Returns the options that the machine was opened with.
    pub fn options(&self) -> MachineOptions {
        self.core.options
    }

    /// Applies committed entries, and returns their backend writes and other results. Entries that are already applied
    /// are skipped; the rest must follow the last applied entry without a gap.
    ///
    /// The caller must write the batch and call [`Machine::publish`] before the next call. After a fatal error the
    /// machine is unusable, and the member stops.
    pub fn apply(
        &mut self,
        entries: &[Entry],
        decode: &dyn Fn(&Bytes) -> Result<Request, Fault>,
    ) -> Result<(Batch, Applied), Fault> {
        self.apply_batch(entries, decode, &|_, _| false)
    }

    /// Applies entries like [`Machine::apply`], but gives each entry that changes users or roles an apply batch of its
    /// own. It stops before such an entry, or after it if it comes first, and the next call continues from there.
    /// Readers that check the users and roles before and after reading keys thus know which were in force.
    ///
    /// A consistency check entry also gets an apply batch of its own.
    pub fn apply_until_auth(
        &mut self,
        entries: &[Entry],
        decode: &dyn Fn(&Bytes) -> Result<Request, Fault>,
    ) -> Result<(Batch, Applied), Fault> {
        self.apply_batch(entries, decode, &|command, check| match command {
            Command::Auth(action) => action.changes(),
            Command::SetMemberAttributes { .. } => check.is_some(),
            Command::Range(_)
            | Command::Put(_)
            | Command::Delete(_)
            | Command::Txn(_)
            | Command::Compact { .. }
            | Command::LeaseGrant { .. }
            | Command::LeaseRevoke { .. }
            | Command::LeaseCheckpoint(_)
            | Command::Alarm { .. }
            | Command::SetClusterVersion(_)
            | Command::SetDowngrade { .. }
            | Command::Nothing => false,
        })
    }

    /// Applies `entries` as one apply batch. An entry for which `needs_own_batch` returns true shares it with no other.
    fn apply_batch(
        &mut self,
        entries: &[Entry],
        decode: &dyn Fn(&Bytes) -> Result<Request, Fault>,
        needs_own_batch: &dyn Fn(&Command, Option<Check>) -> bool,
    ) -> Result<(Batch, Applied), Fault> {
        let mut batch = Batch::default();
        let mut applied = Applied::default();
        let mut writer = self.store.writer();
        if self.core.deferred.is_some() {
            writer.defer_reads();
        }
        let before = self.core.meta.applied;
        self.core.v2_effects.outcomes.clear();
        self.core.meta.check_written(&self.tables)?;
        assert!(writer.revision() == self.store.revision(), "previous batch is not published");

        let mut event_bytes = 0;
        for entry in entries {
            if entry.index <= self.core.meta.applied {
                continue;
            }
            let due = self.core.meta.applied.next();
            assert!(entry.index == due, "applying entry {}, expected {due}", entry.index);
            self.core.meta.check_term(entry)?;

            let task = Task::of(entry, decode)?;
            let attributes_request = task.attributes_request(entry);
            let check = attributes_request.and_then(Check::of);
            let is_alone =
                matches!(&task, Task::Request(request) if needs_own_batch(&request.command, check));
            if is_alone && self.core.meta.applied > before {
                break;
            }

            let first_write = batch.writes.len();
            let first_event = applied.events.len();
            let first_outcome = self.core.v2_effects.outcomes.len();
            self.core.apply_entry(entry.index, task, &mut writer, &mut batch, &mut applied)?;
            self.core.meta.extend(entry.index, entry.term, &batch.writes[first_write..]);
            self.core.check = check;
            if check.is_some_and(|check| check.restarts_hash) {
                self.core.meta.restart_hash(&mut batch);
            }
            // A quota's row is written after the state hash is extended, because the hash must not cover it.
            if let Some(change) = attributes_request.and_then(QuotaChange::of) {
                change.apply(&self.store, &mut batch);
            }
            if entry.index.0.is_multiple_of(STATE_HASH_EVERY) {
                applied.state_hashes.extend(self.state_hash());
            }
            if is_alone {
                break;
            }

            let events = &applied.events[first_event..];
            let outcomes = &self.core.v2_effects.outcomes[first_outcome..];
            event_bytes += events.iter().map(|event| event.kv.0.len()).sum::<usize>();
            event_bytes += outcomes.iter().map(v2::Outcome::bytes).sum::<usize>();
            if event_bytes > RUN_BYTES_MAX.get() && self.core.deferred.is_some() {
                break;
            }
        }

        self.finish_batch(before, &mut batch, &mut applied);
        Ok((batch, applied))
    }

    /// Ends an apply batch that began after entry `before`: adds the v2 store's rows and the meta rows to `batch`, and
    /// the machine's new position to `applied`.
    fn finish_batch(&mut self, before: Index, batch: &mut Batch, applied: &mut Applied) {
        let meta = &self.core.meta;
        if meta.applied > before {
            batch.writes.append(&mut self.core.v2_effects.batch.writes);
            if before == Index(0) {
                // Tables without this row count as those of a release without the v2 store.
                self.core.v2.read().put_head(batch);
            }
            meta.store(!applied.changes.is_empty(), batch);
        }
        assert!(
            batch.is_empty() || index_in(batch) == Some(meta.applied),
            "write batch lacks the applied index"
        );

        applied.index = meta.applied;
        applied.term = meta.term;
        applied.revision = self.store.writer().revision();
        applied.state_hash = self.state_hash();
        applied.check(self.store.revision());
    }

    /// Makes the applied entries visible to readers of the store. The caller must first have written their batch to the
    /// backend.
    pub fn publish(&self) {
        self.store.publish();
    }

    /// Makes replies to writes omit their key-values until [`Self::take_deferred`] is called. The reads that fetch them
    /// are collected instead.
    #[doc(hidden)]
    pub fn defer_reads(&mut self) {
        self.core.deferred = Some(Vec::new());
    }

    /// Returns the reads that fetch the key-values omitted from the last apply batch's replies, by request id, and
    /// stops deferring reads.
    #[doc(hidden)]
    pub fn take_deferred(&mut self) -> Vec<(u64, Vec<DeferredRead>)> {
        self.core.deferred.take().unwrap_or_default()
    }

    /// Removes and returns the results of the last apply batch's v2 writes and expirations.
    #[doc(hidden)]
    pub fn take_v2_outcomes(&mut self) -> Vec<v2::Outcome> {
        std::mem::take(&mut self.core.v2_effects.outcomes)
    }

    /// Removes and returns the consistency check, if the last applied entry was one.
    #[doc(hidden)]
    pub fn take_check(&mut self) -> Option<Check> {
        self.core.check.take()
    }

    /// Returns whether a consistency check has restarted the state hash, so that it does not cover the log from its
    /// first entry.
    #[doc(hidden)]
    pub fn is_hash_restarted(&self) -> bool {
        self.core.meta.restarted
    }

    /// Returns the backend, to which the caller writes the batches that the machine returns.
    pub fn tables(&self) -> &T {
        &self.tables
    }

    /// Returns the multi-version key-value store, which readers may share.
    pub fn store(&self) -> &Arc<Store<Arc<T>>> {
        &self.store
    }

    /// Returns the granted leases and their attached keys, as of the last applied entry.
    pub fn leases(&self) -> &Book {
        &self.core.leases
    }

    /// Returns whether the current lease with this id may have been granted after log index `index`. A lease loaded
    /// from the backend counts as granted at the applied index of that time.
    #[doc(hidden)]
    pub fn is_granted_after(&self, id: LeaseId, index: Index) -> bool {
        self.core.grants.get(&id).is_some_and(|granted| *granted > index)
    }

    /// Returns the cluster's member list, as of the last applied entry.
    pub fn roster(&self) -> &Roster {
        &self.core.roster
    }

    /// Returns the active alarms, as of the last applied entry.
    pub fn alarms(&self) -> &Alarms {
        &self.core.alarms
    }

    /// Returns the users and roles, as of the last applied entry.
    pub fn auth(&self) -> &Arc<AuthStore> {
        &self.core.auth
    }

    /// Returns Raft's configuration of voters and learners at the applied index.
    pub fn configuration(&self) -> &Configuration {
        &self.core.meta.config
    }

    /// The index of the last applied entry.
    pub fn applied(&self) -> Index {
        self.core.meta.applied
    }

    /// The term of the last applied entry.
    pub fn term(&self) -> Term {
        self.core.meta.term
    }

    /// Returns the state hash at the last applied entry. It is `None` after taking over another program's data, until a
    /// consistency check restarts the hash.
    pub fn state_hash(&self) -> Option<StateHash> {
        let meta = &self.core.meta;
        meta.hash.map(|hash| StateHash { index: meta.applied, hash })
    }
}
