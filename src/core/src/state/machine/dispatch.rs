//! Applies a single entry: checks alarms and permissions, passes the command to the component that it concerns, and
//! records the reply.

use super::Core;
use crate::{
    auth::{Action, AuthStore, Who},
    error::{Fault, Refusal},
    lease::LeaseChange,
    membership::{Change, ChangeKind, ChangeStep},
    mvcc::{self, Writer},
    state::{
        Applied, Command, ConfChange, Replied, Reply, Request,
        permits::{check_alarms, needs_of},
        task::{Task, at_entry},
    },
    table::{Batch, Tables},
    types::{Index, LeaseId},
    v2,
};

impl Core {
    /// Applies one entry, checks its effects against its reply, and adds the reply to `applied`.
    pub(super) fn apply_entry<T: Tables>(
        &mut self,
        index: Index,
        task: Task<'_>,
        writer: &mut Writer<'_, T>,
        batch: &mut Batch,
        applied: &mut Applied,
    ) -> Result<(), Fault> {
        let revision_before = writer.revision();
        let first_write = batch.writes.len();
        let first_event = applied.events.len();
        let (id, command, reply) = match task {
            Task::Nothing => return Ok(()),
            Task::Change(change) => {
                let id = match change {
                    Change::Single { id, .. } => *id,
                    Change::Joint { .. } => 0,
                };
                (id, "ConfChange", self.apply_change(index, change, batch, applied))
            }
            Task::V2(entry) => {
                self.v2.write().apply(index.0, &entry, &mut self.v2_effects);
                (entry.id, Command::Nothing.name(), Ok(Reply::Done))
            }
            Task::Request(Request { id, user, auth_revision, command }) => {
                let who = Who { user, revision: auth_revision };
                let reply = match self.check(&who, &command) {
                    Ok(()) => self
                        .apply_command(index, &command, writer, batch, applied)
                        .map_err(|fault| at_entry(index, fault))?,
                    Err(refusal) => Err(refusal),
                };
                (id, command.name(), reply)
            }
        };

        let revision = writer.revision();
        let writes = &batch.writes[first_write..];
        let events = &applied.events[first_event..];
        let expected = if events.is_empty() { revision_before } else { revision_before.next() };
        assert!(revision == expected, "{command} at {index} produced the wrong revision");
        assert!(writes.len() >= events.len(), "fewer writes than events");
        match &reply {
            Ok(reply) => reply.check(revision, events),
            Err(_) => {
                assert!(writes.is_empty(), "{command} at {index} was rejected but changed state")
            }
        }

        if let Some(deferred) = &mut self.deferred {
            let reads = writer.take_deferred();
            if !reads.is_empty() {
                deferred.push((id, reads));
            }
        }
        // Nobody waits for the reply to an entry without a request id.
        if id != 0 {
            applied.replies.push(Replied { id, command, revision, reply });
        }
        Ok(())
    }

    fn apply_change(
        &mut self,
        index: Index,
        change: &Change,
        batch: &mut Batch,
        applied: &mut Applied,
    ) -> Result<Reply, Refusal> {
        let (members, change) = self.roster.apply_change(change, self.options.learners_max, batch);
        // Raft ignores a change that is illegal in its present configuration. This copy of the configuration does the
        // same.
        if let Ok(config) = self.meta.config.apply(&change) {
            self.meta.config = config;
            if members.is_ok() {
                self.check_changed(&change);
            }
        }
        if members.is_ok() {
            applied.members_changed = true;
            self.v2.write().count_change(&change, &mut self.v2_effects);
        }
        applied.changes.push(ConfChange { index, change });
        members.map(Reply::Members)
    }

    /// Asserts that after a configuration change, the member list and Raft's configuration agree on whether the changed
    /// member is a voter, a learner or absent. An update is skipped, since it changes only the list.
    fn check_changed(&self, change: &Change) {
        let Change::Single { step: ChangeStep { kind, node }, .. } = change else { return };
        if *kind == ChangeKind::Update {
            return;
        }
        assert!(
            *kind != ChangeKind::Remove || self.roster.is_removed(*node),
            "removed member ID is not marked as removed"
        );
        let listed = self.roster.member(*node).map(|member| member.learner);
        let config = &self.meta.config;
        let configured = if config.contains(*node) { Some(config.is_learner(*node)) } else { None };
        assert!(
            listed == configured,
            "learner status of {node} differs: {listed:?} in the member list, {configured:?} in the \
             configuration"
        );
    }

    /// Applies a command that has passed the alarm and permission checks. The outer error is fatal and stops the
    /// member; the inner one is the client's error response.
    fn apply_command<T: Tables>(
        &mut self,
        index: Index,
        command: &Command,
        writer: &mut Writer<'_, T>,
        batch: &mut Batch,
        applied: &mut Applied,
    ) -> Result<Result<Reply, Refusal>, Fault> {
        let leases = &mut self.leases;
        let events = &mut applied.events;
        let reply = match command {
            Command::Range(request) => writer.range(request).map(Reply::Range),
            Command::Put(request) => writer.put(request, leases, batch, events).map(Reply::Put),
            Command::Delete(request) => writer.delete(request, leases, batch, events).map(Reply::Delete),
            Command::Txn(request) => writer.txn(request, leases, batch, events).map(Reply::Txn),
            Command::Compact { revision } => match writer.compact(*revision, batch) {
                Ok(()) => {
                    applied.compacted = Some(*revision);
                    Ok(Reply::Compact)
                }
                Err(refusal) => Err(refusal.into()),
            },
            Command::LeaseGrant { id, ttl } => match leases.grant(*id, *ttl, batch) {
                Ok(ttl) => {
                    self.grants.insert(*id, index);
                    applied.leases.push(LeaseChange::Granted(*id, ttl));
                    Ok(Reply::LeaseGrant { id: *id, ttl })
                }
                Err(refusal) => Err(refusal.into()),
            },
            Command::LeaseRevoke { id } => self.revoke(*id, writer, batch, applied),
            Command::LeaseCheckpoint(checkpoints) => {
                for (id, remaining) in checkpoints {
                    if leases.checkpoint(*id, *remaining, batch) {
                        applied.leases.push(LeaseChange::Checkpointed(*id, *remaining));
                    }
                }
                Ok(Reply::LeaseCheckpoint)
            }
            Command::Alarm { action, alarm } => {
                let (alarms, changed) = self.alarms.act(*action, *alarm, batch);
                applied.alarms_changed |= changed;
                Ok(Reply::Alarms(alarms))
            }
            Command::SetClusterVersion(version) => {
                self.roster.set_version(version, batch);
                Ok(self.note_cluster_change(true, applied))
            }
            Command::SetMemberAttributes { id, name, client_urls } => {
                let listed = self.roster.set_attributes(*id, name, client_urls, batch);
                Ok(self.note_cluster_change(listed, applied))
            }
            Command::SetDowngrade { enabled, version } => {
                self.roster.set_downgrade(version, *enabled, batch);
                applied.members_changed = true;
                Ok(Reply::Done)
            }
            Command::Auth(action) => {
                self.apply_auth(index, action, batch, applied).map_err(mvcc::Error::Refused)
            }
            Command::Nothing => Ok(Reply::Done),
        };
        mvcc::Error::split(reply)
    }

    fn apply_auth(
        &mut self,
        index: Index,
        action: &Action,
        batch: &mut Batch,
        applied: &mut Applied,
    ) -> Result<Reply, Refusal> {
        let writes_before = batch.writes.len();
        let result = AuthStore::act(&mut self.auth, action, index, batch);
        assert!(
            action.changes() || batch.writes.len() == writes_before,
            "read-only auth request changed state"
        );

        let (outcome, session) = result?;
        applied.auth_changed |= action.changes();
        applied.sessions.extend(session);
        Ok(Reply::Auth(outcome))
    }

    /// Records that the cluster version or a member's attributes changed, if `set` is true. As in etcd, such a change
    /// consumes an index of the v2 store.
    fn note_cluster_change(&mut self, set: bool, applied: &mut Applied) -> Reply {
        if set {
            applied.members_changed = true;
            self.v2.write().count(v2::Action::Set, &mut self.v2_effects);
        }
        Reply::Done
    }

    fn revoke<T: Tables>(
        &mut self,
        id: LeaseId,
        writer: &mut Writer<'_, T>,
        batch: &mut Batch,
        applied: &mut Applied,
    ) -> Result<Reply, mvcc::Error> {
        let keys = self.leases.revoke(id, batch)?;
        let deleted = writer.delete_keys(&keys, &mut self.leases, batch, &mut applied.events)?;
        assert!(
            deleted == keys.len() as i64,
            "lease {id} had {} keys, but {deleted} were deleted",
            keys.len()
        );
        assert!(self.leases.get(id).is_none(), "lease {id} still exists after revocation");
        self.grants.remove(&id);
        applied.leases.push(LeaseChange::Revoked(id));
        Ok(Reply::LeaseRevoke)
    }

    /// Checks that the active alarms and the user's permissions allow a command. As in etcd, the alarms are checked
    /// first.
    fn check(&self, who: &Who, command: &Command) -> Result<(), Refusal> {
        check_alarms(&self.alarms, command)?;
        if !self.auth.enabled() {
            return Ok(());
        }
        self.auth.permits(who, &needs_of(command), &self.leases)
    }
}
