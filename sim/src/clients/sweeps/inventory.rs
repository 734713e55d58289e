//! Lists all that the clients of the plan and the prologue have used so far: keys, credentials, leases, watches, lock
//! keys and revisions. The other workloads are left out, because they assume exclusive use of their keys and leases.

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki::wire::{etcdserverpb as pb, v3electionpb::LeaderKey};

use crate::{
    check::kv::request::Writes,
    clients::planned::is_planned,
    history::{Call, History, Op, Reply},
};

/// What a client has shown to identify itself.
#[derive(Clone)]
pub(super) enum Credentials {
    /// The token that this successful `Authenticate` call returned.
    Token(Box<Op>),
    /// A certificate with this user's name.
    Certificate(String),
}

#[derive(Default)]
pub(super) struct Inventory {
    pub keys: Vec<Bytes>,
    pub credentials: Vec<Credentials>,
    /// Each password that a user has ever been given.
    pub passwords: Vec<pb::AuthenticateRequest>,
    pub leases: Vec<i64>,
    pub watches: Vec<pb::WatchCreateRequest>,
    /// The keys with which locks and elections were won. A lock's has no revision.
    pub queue_keys: Vec<LeaderKey>,
    /// The newest revision that a client has seen.
    pub revision: i64,
}

impl Inventory {
    pub fn of(history: &History) -> Self {
        let mut inventory = Self { revision: history.settings.first_revision, ..Self::default() };
        let mut keys = BTreeSet::new();
        let mut leases = BTreeSet::new();
        let mut users = BTreeSet::new();
        for op in history.ops.iter().filter(|op| is_planned(op.client)) {
            let Some(reply) = op.outcome.reply() else { continue };
            let revision = reply.header().map_or(0, |header| header.revision);
            inventory.revision = inventory.revision.max(revision);
            keys.extend(Writes::of(&op.call).puts.into_iter().map(|(key, _)| key));
            users.extend(&op.user);
            if let Reply::LeaseGrant(granted) = reply {
                leases.insert(granted.id);
            }
            inventory.add_secrets(op, reply);
        }
        // The keys of locks have their own list, and only a call of the lock service may change them.
        inventory.keys = keys.into_iter().filter(|key| !key.contains(&b'/')).collect();
        inventory.leases = leases.into_iter().collect();
        inventory.credentials.extend(users.into_iter().cloned().map(Credentials::Certificate));
        for log in history.watches.iter().filter(|log| is_planned(log.client) && log.resumes.is_none()) {
            inventory.watches.push(pb::WatchCreateRequest { watch_id: 0, ..log.create.clone() });
        }
        inventory
    }

    /// Adds the token, password or queue key that the successful call `op` has issued, if any.
    fn add_secrets(&mut self, op: &Op, reply: &Reply) {
        match (&op.call, reply) {
            (Call::Authenticate(_), _) => self.credentials.push(Credentials::Token(Box::new(op.clone()))),
            (
                Call::UserAdd(pb::AuthUserAddRequest { name, password, .. })
                | Call::UserChangePassword(pb::AuthUserChangePasswordRequest { name, password, .. }),
                _,
            ) => {
                let login = pb::AuthenticateRequest { name: name.clone(), password: password.clone() };
                self.passwords.push(login);
            }
            (Call::Lock(lock), Reply::Lock(locked)) => {
                let key =
                    LeaderKey { name: lock.name.clone(), key: locked.key.clone(), rev: 0, lease: lock.lease };
                self.queue_keys.push(key);
            }
            (_, Reply::Campaign(elected)) => self.queue_keys.extend(elected.leader.clone()),
            _ => {}
        }
    }
}
