//! Applies v2 writes, expirations and cluster changes to the v2 store, for the state machine. Every rule matches etcd
//! 3.5.1, because Kontiki and etcd members in one cluster apply the same log.

use super::{
    Action, Entry, Error, ErrorCode, Event, IndexState, Method, Node, ProposerIndex, Request, Store,
    Timestamp,
    path::{CLUSTER, clean, is_within},
    rows,
    tree::{Stored, is_root},
};
use crate::{
    membership::{Change, ChangeKind},
    table::Batch,
};

/// A new node never expires if its expiration is before this time, the year 2000.
const EXPIRATION_MIN: Timestamp = Timestamp(946_684_800_000_000_000);

/// The result of one v2 write or expiration, for the waiting client, the watchers and the statistics.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct Outcome {
    /// The id of the request; 0 if nobody waits for it.
    pub id: u64,
    /// The operation that was attempted, whether or not it succeeded.
    pub action: Action,
    pub result: Result<Event, Error>,
    /// The paths of all nodes that the operation deleted, including those below a deleted directory.
    pub removed: Vec<String>,
}

impl Outcome {
    /// Returns the size in bytes of the keys and values in the outcome's event, or of its error's cause.
    pub fn bytes(&self) -> usize {
        match &self.result {
            Ok(event) => event.bytes(),
            Err(error) => error.cause.len(),
        }
    }
}

/// The accumulated effects of applying entries to the v2 store: the backend writes, and the outcomes for waiting
/// clients and watchers.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct Effects {
    pub batch: Batch,
    pub outcomes: Vec<Outcome>,
}

/// The context of one v2 write or expiration while it is applied to the store.
struct Write<'a> {
    store: &'a mut Store,
    request: &'a Request,
    action: Action,
    path: String,
    /// The v2 store index that the write gets if it succeeds.
    index: u64,
    batch: &'a mut Batch,
    removed: Vec<String>,
}

impl Store {
    /// Applies the v2 request `entry` at `log_index`, and adds its backend writes and outcomes to `effects`.
    pub fn apply(&mut self, log_index: u64, entry: &Entry, effects: &mut Effects) {
        let Entry { id, request, base } = entry;
        let compares = request.prev_index > 0 || !request.prev_value.is_empty();
        let action = match (request.method, request.prev_exist) {
            (Method::Get, _) => return,
            (Method::Sync, _) => {
                self.expire(request, effects);
                return;
            }
            (Method::Post, _) | (Method::Put, Some(false)) => Action::Create,
            (Method::Put, _) if compares => Action::CompareAndSwap,
            (Method::Put, Some(true)) => Action::Update,
            (Method::Put, None) => Action::Set,
            (Method::Delete, _) if compares => Action::CompareAndDelete,
            (Method::Delete, _) => Action::Delete,
        };

        // A post names its key after the store's index, so reconcile the index first.
        self.reconcile_index(log_index, *base);
        let path = match request.method {
            Method::Post => format!("{}/{:020}", request.path, self.index.saturating_add(1)),
            _ => request.path.clone(),
        };
        self.write(*id, action, clean(&path), request, effects);
    }

    /// Advances the v2 index for an accepted membership change, by as many writes as etcd makes to its v2 store for
    /// that change.
    pub fn count_change(&mut self, change: &Change, effects: &mut Effects) {
        let Change::Single { step, .. } = change else { return };
        let actions: &[Action] = match step.kind {
            // A promotion is an update in etcd; that makes a difference to the statistics alone.
            ChangeKind::AddVoter | ChangeKind::AddLearner => &[Action::Create],
            ChangeKind::Update => &[Action::Update],
            ChangeKind::Remove => &[Action::Delete, Action::Create],
        };
        for action in actions {
            self.count(*action, effects);
        }
    }

    /// Advances the v2 index by one for a write that etcd makes to the cluster data in its v2 store, such as a member's
    /// attributes or the cluster version.
    pub fn count(&mut self, action: Action, effects: &mut Effects) {
        self.index = self.index.saturating_add(1);
        let event = Event::new(action, Node::new(CLUSTER, self.index, self.index), self.index);
        effects.outcomes.push(Outcome { id: 0, action, result: Ok(event), removed: Vec::new() });
        self.finish(&mut effects.batch);
    }

    /// Reconciles the store's index with the proposer's, given in the entry at `log_index`. At the first client
    /// write, all members adopt the same index. Later, a store that is behind the proposer's is marked as diverged.
    fn reconcile_index(&mut self, log_index: u64, base: ProposerIndex) {
        self.index_state = match (self.index_state, base) {
            (IndexState::Counted | IndexState::Uncounted, ProposerIndex::First { index, applied }) => {
                // Each entry that the proposer had not applied may have consumed two indexes, and no member's index may
                // decrease.
                let unseen = log_index.saturating_sub(applied).saturating_sub(1);
                self.index = index.saturating_add(unseen.saturating_mul(2));
                self.history.cleared_through = 0;
                IndexState::Written
            }
            (IndexState::Uncounted | IndexState::Diverged, _) => IndexState::Diverged,
            (_, ProposerIndex::Seen(index)) if self.index < index => IndexState::Diverged,
            (IndexState::Counted | IndexState::Written, _) => IndexState::Written,
        };
    }

    fn expire(&mut self, request: &Request, effects: &mut Effects) {
        while let Some((expiration, path)) = self.tree.next_expiration()
            && *expiration <= request.time
        {
            let path = path.clone();
            self.write(0, Action::Expire, path, request, effects);
        }
    }

    fn write(&mut self, id: u64, action: Action, path: String, request: &Request, effects: &mut Effects) {
        let index = self.index.saturating_add(1);
        let batch = &mut effects.batch;
        let mut write = Write { store: self, request, action, path, index, batch, removed: Vec::new() };
        let mut result = write.run();
        let removed = write.removed;

        if let Ok(event) = &mut result {
            // etcd's proposals have no time. Their TTLs are computed when they are delivered.
            if request.time != Timestamp::default() {
                for node in event.nodes_mut() {
                    node.set_ttl(request.time);
                }
            }
            self.index = index;
            rows::put_event(event, &mut effects.batch);
            self.history.push(event.clone());
        }
        self.finish(&mut effects.batch);
        effects.outcomes.push(Outcome { id, action, result, removed });
    }

    fn finish(&mut self, batch: &mut Batch) {
        for index in self.history.trim(self.index) {
            rows::delete_event(index, batch);
        }
        self.put_head(batch);
    }
}

impl Write<'_> {
    /// Executes the write, and returns its event. On an error, the store is unchanged.
    fn run(&mut self) -> Result<Event, Error> {
        // For a compare-and-delete, etcd reports that a root is not a file.
        let is_read_only_root = is_root(&self.path) && self.action != Action::CompareAndDelete;
        if is_read_only_root || is_within(&self.path, CLUSTER) {
            return Err(self.store.error(ErrorCode::ROOT_READ_ONLY, "/"));
        }
        match self.action {
            Action::Create | Action::Set => self.create(),
            Action::Update | Action::CompareAndSwap => self.update(),
            Action::Delete | Action::CompareAndDelete | Action::Expire => self.delete(),
            Action::Get => unreachable!("a read is applied as a write"),
        }
    }

    fn create(&mut self) -> Result<Event, Error> {
        let refresh = self.action == Action::Set && self.request.refresh;
        let before =
            if refresh { Some(self.store.find(&self.path)?) } else { self.store.tree.get(&self.path) };
        let parents: Vec<String> =
            self.store.missing_parents(&self.path)?.into_iter().map(Into::into).collect();
        match before {
            Some(_) if self.action == Action::Create => return Err(self.error(ErrorCode::NODE_EXIST)),
            Some(node) if node.is_dir() => return Err(self.error(ErrorCode::NOT_FILE)),
            Some(_) | None => {}
        }
        let before = before.map(|node| node.to_node(&self.path));

        let dir = Stored { created: self.index, modified: self.index, ..Stored::default() };
        for parent in &parents {
            self.put(parent, dir.clone());
        }

        let value = if self.request.dir {
            None
        } else if refresh && let Some(before) = &before {
            before.value.clone()
        } else {
            Some(self.request.value.clone())
        };
        let expiration = self.request.expiration.filter(|time| *time >= EXPIRATION_MIN);
        Ok(self.replace(before, Stored { value, expiration, ..dir }, refresh))
    }

    fn update(&mut self) -> Result<Event, Error> {
        let before = self.store.find(&self.path)?;
        if before.is_dir() && self.action == Action::Update && self.request.value.is_empty() {
            // etcd 3.5 fails to change the TTL of a directory, with this text.
            let cause = format!("nodePath {} : Not a file ()", self.path);
            return Err(Error::new(ErrorCode::RAFT_INTERNAL, cause, 0));
        }
        self.compare(before)?;
        let Request { refresh, expiration, .. } = *self.request;
        let value = if refresh { before.value.clone() } else { Some(self.request.value.clone()) };
        let node = Stored { created: before.created, modified: self.index, expiration, value };
        let before = before.to_node(&self.path);
        Ok(self.replace(Some(before), node, refresh))
    }

    fn delete(&mut self) -> Result<Event, Error> {
        let Request { dir, recursive, .. } = self.request;
        let before = self.store.find(&self.path)?;
        let mut below = self.store.tree.below(&self.path).map(|(path, _)| path.clone()).peekable();
        match self.action {
            Action::CompareAndDelete => self.compare(before)?,
            Action::Delete if before.is_dir() && !recursive && !dir => {
                return Err(self.error(ErrorCode::NOT_FILE));
            }
            Action::Delete if !recursive && below.peek().is_some() => {
                return Err(self.error(ErrorCode::DIR_NOT_EMPTY));
            }
            _ => {}
        }

        let node = Node { dir: before.is_dir(), ..Node::new(&self.path, before.created, self.index) };
        let prev_node = Some(before.to_node(&self.path));
        self.removed = below.chain([self.path.clone()]).collect();
        for path in &self.removed {
            self.store.tree.remove(path);
            rows::delete_node(path, self.batch);
        }
        Ok(Event { prev_node, ..Event::new(self.action, node, self.index) })
    }

    /// Checks that `node` is a key that meets the request's conditions.
    fn compare(&self, node: &Stored) -> Result<(), Error> {
        let Some(value) = &node.value else { return Err(self.error(ErrorCode::NOT_FILE)) };
        let Request { prev_value, prev_index, .. } = self.request;
        let mut failed = Vec::new();
        if !prev_value.is_empty() && prev_value != value {
            failed.push(format!("[{prev_value} != {value}]"));
        }
        if *prev_index != 0 && *prev_index != node.modified {
            failed.push(format!("[{prev_index} != {}]", node.modified));
        }
        if failed.is_empty() {
            Ok(())
        } else {
            Err(self.store.error(ErrorCode::TEST_FAILED, failed.join(" ")))
        }
    }

    fn replace(&mut self, prev_node: Option<Node>, node: Stored, refresh: bool) -> Event {
        let event =
            Event { prev_node, refresh, ..Event::new(self.action, node.to_node(&self.path), self.index) };
        self.put(&self.path.clone(), node);
        event
    }

    fn put(&mut self, path: &str, node: Stored) {
        rows::put_node(path, &node, self.batch);
        self.store.tree.insert(path, node);
    }

    fn error(&self, code: ErrorCode) -> Error {
        self.store.error(code, &self.path)
    }
}
