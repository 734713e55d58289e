//! Defines [`AuthStore`], the replicated users and roles, and loads it from the backend. All permission checks, by the
//! state machine and by the API, are decided here.

use std::collections::BTreeMap;

use super::{
    ROOT,
    action::{Access, Role, User},
    codec,
    needs::Need,
    spans::Spans,
};
use crate::{
    error::{Fault, Refusal},
    lease::{Book, Lease},
    table::{Batch, Scan, Table, Tables},
    types::KeyRange,
};

const ENABLED_KEY: &[u8] = b"authEnabled";
const REVISION_KEY: &[u8] = b"authRevision";

/// The authorization revision of a store that was never changed.
const FRESH_REVISION: u64 = 1;

/// The identity under which a request runs: its user, and the authorization revision at which that user was
/// authenticated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Who {
    /// The user's name; empty if there is no user.
    pub user: String,
    /// The authorization revision at which the user was authenticated; 0 if the request has no user. Access to keys is
    /// rejected if the auth store's revision is newer.
    pub revision: u64,
}

impl Who {
    /// Returns the identity for requests that a member proposes itself, such as lease expiries. It is the root user
    /// with a revision that is never outdated, so etcd members accept it too.
    pub fn member() -> Self {
        Self { user: ROOT.into(), revision: u64::MAX }
    }
}

/// The replicated users, roles and authorization settings. Every change is also added to a backend write batch, so that
/// [`AuthStore::load`] restores the same state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthStore {
    pub(super) enabled: bool,
    pub(super) revision: u64,
    pub(super) users: BTreeMap<String, User>,
    pub(super) roles: BTreeMap<String, Role>,
    /// The keys that each user may read and write, by user name: the union of the permissions of the user's roles.
    permitted: BTreeMap<String, Permitted>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Permitted {
    read: Spans,
    write: Spans,
}

impl Default for AuthStore {
    fn default() -> Self {
        Self {
            enabled: false,
            revision: FRESH_REVISION,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            permitted: BTreeMap::new(),
        }
    }
}

impl AuthStore {
    /// Loads the users, roles and authorization settings from the backend.
    pub fn load(tables: &impl Tables) -> Result<Self, Fault> {
        let enabled = tables.get(Table::Auth, ENABLED_KEY)?.is_some_and(|value| value.as_ref() == [1]);
        let revision = match tables.get(Table::Auth, REVISION_KEY)? {
            None => 0,
            Some(row) => {
                let bytes = row
                    .as_ref()
                    .try_into()
                    .map_err(|_| Table::Auth.unreadable(REVISION_KEY, "invalid number"))?;
                u64::from_be_bytes(bytes)
            }
        };
        let mut store = Self {
            enabled,
            // As in etcd, a store without a revision starts at the first one.
            revision: revision.max(FRESH_REVISION),
            users: load(tables, Table::AuthUsers, codec::decode_user)?,
            roles: load(tables, Table::AuthRoles, codec::decode_role)?,
            permitted: BTreeMap::new(),
        };
        let names: Vec<String> = store.users.keys().cloned().collect();
        for name in &names {
            store.refresh_permitted_keys(name);
        }
        Ok(store)
    }

    /// Returns whether authorization is enabled.
    pub fn enabled(&self) -> bool {
        self.enabled
    }

    /// Returns the authorization revision, which starts at 1 and increases with each change to users or roles.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Looks up a user by name.
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    /// Returns the permissions of all roles of the named user.
    #[doc(hidden)]
    pub fn permissions_of(&self, name: &str) -> impl Iterator<Item = &super::Permission> {
        let roles = self.users.get(name).into_iter().flat_map(|user| &user.roles);
        roles.filter_map(|role| self.roles.get(role)).flat_map(|role| &role.permissions)
    }

    /// Checks that `who` has every permission in `needs`, and returns the error for the first one missing. `leases`
    /// supplies the keys that are currently attached to each lease. Always succeeds if authorization is disabled.
    pub fn permits(&self, who: &Who, needs: &[Need], leases: &Book) -> Result<(), Refusal> {
        if !self.enabled {
            return Ok(());
        }
        for need in needs {
            self.permits_one(who, need, leases)?;
        }
        Ok(())
    }

    /// Returns whether `user` may still read `range`, so that an open watch can continue. Only the current permissions
    /// count, because the user's token may have expired since the watch was created.
    #[doc(hidden)]
    pub fn permits_watch(&self, user: Option<&str>, range: &KeyRange) -> bool {
        let who = match user {
            Some(user) => Who { user: user.into(), revision: self.revision },
            None => Who::default(),
        };
        self.permits(&who, &[Need::of_watch(range)], &Book::default()).is_ok()
    }

    fn permits_one(&self, who: &Who, need: &Need, leases: &Book) -> Result<(), Refusal> {
        match need {
            // A client certificate without a name also counts as authenticated, although it may read no key.
            Need::User if who.revision == 0 => Err(Refusal::UserEmpty),
            Need::User => Ok(()),
            Need::Root => self.check_root(who),
            Need::SameUser(user) if *user == who.user => Ok(()),
            Need::SameUser(_) => self.check_root(who),
            Need::OwnRole(role) if self.has_role(&who.user, role) => Ok(()),
            Need::OwnRole(_) => self.check_root(who),
            Need::Read(range) => self.check_access(who, range, Access::Read),
            Need::Write(range) => self.check_access(who, range, Access::Write),
            Need::ReadLeased(id) => self.check_leased_keys(who, leases.get(*id), Access::Read),
            Need::WriteLeased(id) => self.check_leased_keys(who, leases.get(*id), Access::Write),
            Need::ReadAllLeased => {
                self.check_leased_keys(who, leases.iter().map(|(_, lease)| lease), Access::Read)
            }
        }
    }

    fn has_role(&self, user: &str, role: &str) -> bool {
        self.users.get(user).is_some_and(|user| user.roles.iter().any(|granted| granted == role))
    }

    fn check_root(&self, who: &Who) -> Result<(), Refusal> {
        match who.user.as_str() {
            "" => Err(Refusal::UserEmpty),
            user if self.has_role(user, ROOT) => Ok(()),
            _ => Err(Refusal::PermissionDenied),
        }
    }

    fn check_leased_keys<'a>(
        &self,
        who: &Who,
        leases: impl IntoIterator<Item = &'a Lease>,
        access: Access,
    ) -> Result<(), Refusal> {
        // The authorization revision does not matter here: a user who currently has the root role may revoke any lease.
        if self.check_root(who).is_ok() {
            return Ok(());
        }

        let spans = match self.permitted.get(&who.user) {
            Some(permitted) if access == Access::Read => Some(&permitted.read),
            Some(permitted) => Some(&permitted.write),
            None => None,
        };
        for lease in leases {
            // Every put with a lease is checked here, so test only the lease's first key in each permitted span.
            let mut next = lease.keys().next();
            while let Some(key) = next {
                self.check_access(who, &KeyRange::single(key.clone()), access)?;
                // A span without an end covers all remaining keys.
                let Some(span_end) = spans.and_then(|spans| spans.end_around(key)) else { break };
                next = lease.key_from(span_end);
            }
        }
        Ok(())
    }

    fn check_access(&self, who: &Who, range: &KeyRange, access: Access) -> Result<(), Refusal> {
        if who.revision == 0 {
            return Err(Refusal::UserEmpty);
        }
        if who.revision < self.revision {
            return Err(Refusal::AuthOldRevision);
        }
        if self.has_role(&who.user, ROOT) {
            return Ok(());
        }
        let covered = self.permitted.get(&who.user).is_some_and(|permitted| match access {
            Access::Read => permitted.read.cover(range),
            Access::Write => permitted.write.cover(range),
            Access::ReadWrite => permitted.read.cover(range) && permitted.write.cover(range),
            Access::Other(_) => false,
        });
        if covered { Ok(()) } else { Err(Refusal::PermissionDenied) }
    }

    /// Recomputes the cached key ranges that the named user may read and write, or drops them if the user was deleted.
    pub(super) fn refresh_permitted_keys(&mut self, name: &str) {
        if !self.users.contains_key(name) {
            self.permitted.remove(name);
            return;
        }
        let read = self.granted_keys(name, Access::Read);
        let write = self.granted_keys(name, Access::Write);
        self.permitted.insert(name.into(), Permitted { read, write });
    }

    /// Returns the keys for which the roles of the named user grant `access`, either alone or as `ReadWrite`.
    fn granted_keys(&self, name: &str, access: Access) -> Spans {
        let ranges = self
            .permissions_of(name)
            .filter(|permission| permission.access == access || permission.access == Access::ReadWrite)
            .filter_map(|permission| permission.keys());
        Spans::union(ranges)
    }

    pub(super) fn set_enabled(&mut self, enabled: bool, batch: &mut Batch) {
        self.enabled = enabled;
        batch.put(Table::Auth, ENABLED_KEY, vec![u8::from(enabled)]);
    }

    /// Increments the authorization revision, and adds its new value to `batch`.
    pub(super) fn advance_revision(&mut self, batch: &mut Batch) {
        self.revision += 1;
        batch.put(Table::Auth, REVISION_KEY, self.revision.to_be_bytes().to_vec());
    }

    pub(super) fn put_user(&mut self, name: &str, user: User, batch: &mut Batch) {
        batch.put(Table::AuthUsers, name.as_bytes().to_vec(), codec::encode_user(name, &user));
        self.users.insert(name.into(), user);
        self.refresh_permitted_keys(name);
    }

    pub(super) fn put_role(&mut self, name: &str, role: Role, batch: &mut Batch) {
        batch.put(Table::AuthRoles, name.as_bytes().to_vec(), codec::encode_role(name, &role));
        self.roles.insert(name.into(), role);
        for user in self.users_with(name) {
            self.refresh_permitted_keys(&user);
        }
    }

    /// Returns the names of the users who have `role`.
    pub(super) fn users_with(&self, role: &str) -> Vec<String> {
        self.users.keys().filter(|user| self.has_role(user, role)).cloned().collect()
    }
}

fn load<V>(
    tables: &impl Tables,
    table: Table,
    decode: impl Fn(&[u8]) -> Option<(String, V)>,
) -> Result<BTreeMap<String, V>, Fault> {
    let mut rows = BTreeMap::new();
    tables.scan(table, b"", None, &mut |key, value| match decode(value) {
        Some((name, row)) if name.as_bytes() == key => {
            rows.insert(name, row);
            Ok(Scan::Continue)
        }
        Some(_) | None => Err(table.unreadable(key, "invalid user or role")),
    })?;
    Ok(rows)
}
