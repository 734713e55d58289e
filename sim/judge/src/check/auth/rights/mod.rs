//! Works out which users, roles and permissions may have existed at any time, from the recorded calls that changed
//! them. The `authz` oracle checks responses against these possibilities.
//!
//! Each fact is modelled as a register. A successful call wrote it between its start and its end; a call with an
//! unknown outcome wrote it at some time after its start, or never. A value is possible in an interval if its write may
//! have happened before the interval's end, and was not certainly overwritten before the interval's start.

mod responses;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use bytes::Bytes;

use super::cover::{bounds, is_covered};
use crate::{
    check::{
        kv::{
            request::describe,
            types::{Span, show},
        },
        violation::{Violation, violation},
    },
    history::{Call, History, Micros, Op, Outcome, Reply},
};

/// The name of the user, and of the role, that has all permissions.
pub(crate) const ROOT: &str = "root";

const NEVER: Micros = Micros(u64::MAX);

/// A permission that the caller of a request must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// The caller must be authenticated as some user.
    User,
    /// The caller must have the role `root`.
    Root,
    /// The caller must be the named user, or have the role `root`.
    SameUser(String),
    /// The caller must have the named role, or the role `root`.
    OwnRole(String),
    Read(Span),
    Write(Span),
    /// The caller must be allowed to read all keys attached to the lease with this id. `ReadAllLeased` requires that
    /// for all leases, and `WriteLeased` requires write access instead.
    ReadLeased(i64),
    ReadAllLeased,
    WriteLeased(i64),
}

impl Need {
    /// Returns the lease id of a `WriteLeased` requirement, and `None` for any other.
    pub(crate) fn lease_to_write(&self) -> Option<i64> {
        match self {
            Self::WriteLeased(lease) => Some(*lease),
            Self::User
            | Self::Root
            | Self::SameUser(_)
            | Self::OwnRole(_)
            | Self::Read(_)
            | Self::Write(_)
            | Self::ReadLeased(_)
            | Self::ReadAllLeased => None,
        }
    }
}

impl fmt::Display for Need {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let show_range = |span: &Span| match span.end.as_ref() {
            [] => show(&span.key),
            [0] => format!("{} and all behind it", show(&span.key)),
            end => format!("{} to {}", show(&span.key), show(end)),
        };
        match self {
            Self::User => f.write_str("to be served at all"),
            Self::Root => f.write_str("to act as root"),
            Self::SameUser(user) => write!(f, "to know of user {user}"),
            Self::OwnRole(role) => write!(f, "to know of role {role}"),
            Self::Read(span) => write!(f, "to read {}", show_range(span)),
            Self::Write(span) => write!(f, "to write {}", show_range(span)),
            Self::ReadLeased(lease) => write!(f, "to read the keys of lease {lease:x}"),
            Self::ReadAllLeased => f.write_str("to read the keys of all leases"),
            Self::WriteLeased(lease) => write!(f, "to write the keys of lease {lease:x}"),
        }
    }
}

/// One item of the auth state, modelled as a register that auth calls write.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fact {
    /// Whether auth is enabled.
    On,
    User(String),
    /// The password of the named user.
    Password(String),
    /// Whether a user (first field) has a role (second field).
    Has(String, String),
    Role(String),
    /// The access that a role has to a key range, as (role, key, range end).
    May(String, Bytes, Bytes),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Value {
    Is(bool),
    Word(String),
    /// The type of a permission: 0 for read, 1 for write, 2 for both. `None` if the permission is not granted.
    Access(Option<i32>),
}

/// A call that changed the auth state, or may have, with the interval in which it took effect.
#[derive(Clone, Debug)]
struct Change {
    from: Micros,
    until: Micros,
    /// The minimum and maximum amount by which the change increases the auth revision, if it takes effect.
    revision_increase: (u64, u64),
    writes: Vec<(Fact, Value)>,
    revokes: Revokes,
}

/// The tokens that a change invalidates.
#[derive(Clone, Debug)]
enum Revokes {
    Nothing,
    AllTokens,
    TokensOf(String),
}

#[derive(Clone, Debug)]
struct Write {
    from: Micros,
    until: Micros,
    value: Value,
}

/// The possible values of the auth state (users, roles, passwords, permissions) over time, derived from a recorded
/// history.
pub(crate) struct Facts {
    registers: BTreeMap<Fact, Vec<Write>>,
    /// Every (key, range end) for which a permission was ever requested, by role name.
    ranges: BTreeMap<String, BTreeSet<(Bytes, Bytes)>>,
    users: BTreeSet<String>,
    roles: BTreeSet<String>,
    changes: Vec<Change>,
    found: Vec<Violation>,
}

/// All user names, role names and permission ranges that the calls of a history try to create.
#[derive(Default)]
struct Names {
    users: BTreeSet<String>,
    roles: BTreeSet<String>,
    ranges: BTreeMap<String, BTreeSet<(Bytes, Bytes)>>,
}

impl Names {
    fn of(history: &History) -> Self {
        let mut names = Self::default();
        names.roles.insert(ROOT.to_owned());
        for op in &history.ops {
            match &op.call {
                Call::UserAdd(request) => drop(names.users.insert(request.name.clone())),
                Call::RoleAdd(request) => drop(names.roles.insert(request.name.clone())),
                Call::RoleGrantPermission(request) => {
                    if let Some(perm) = &request.perm {
                        let ranges = names.ranges.entry(request.name.clone()).or_default();
                        ranges.insert((perm.key.clone(), perm.range_end.clone()));
                    }
                }
                _ => {}
            }
        }
        names
    }

    /// Returns the register writes for creating `role` (`exists` is true) or deleting it. Both clear its permissions,
    /// and a deletion also revokes the role from all users.
    fn role_writes(&self, role: &str, exists: bool) -> Vec<(Fact, Value)> {
        let mut writes = vec![(Fact::Role(role.to_owned()), Value::Is(exists))];
        for (key, end) in self.ranges.get(role).into_iter().flatten() {
            let may = Fact::May(role.to_owned(), key.clone(), end.clone());
            writes.push((may, Value::Access(None)));
        }
        if !exists {
            for user in &self.users {
                writes.push((Fact::Has(user.clone(), role.to_owned()), Value::Is(false)));
            }
        }
        writes
    }

    /// Returns the register writes for creating `user` with `password`, or for deleting the user if `password` is
    /// `None`. Both clear the user's roles.
    fn user_writes(&self, user: &str, password: Option<&str>) -> Vec<(Fact, Value)> {
        let mut writes = vec![(Fact::User(user.to_owned()), Value::Is(password.is_some()))];
        let word = Value::Word(password.unwrap_or_default().to_owned());
        writes.push((Fact::Password(user.to_owned()), word));
        for role in &self.roles {
            writes.push((Fact::Has(user.to_owned(), role.clone()), Value::Is(false)));
        }
        writes
    }

    /// Returns the change that `op` makes to the auth state if it takes effect. `None` if it is not an auth change, or
    /// was rejected.
    fn change_by(&self, op: &Op) -> Option<Change> {
        let mut revokes = Revokes::Nothing;
        let (revision_increase, writes) = match &op.call {
            // etcd does not bump the auth revision if auth is already enabled nor, in most versions, when enabling it.
            Call::AuthEnable(_) => ((0, 1), vec![(Fact::On, Value::Is(true))]),
            Call::AuthDisable(_) => {
                revokes = Revokes::AllTokens;
                ((0, 1), vec![(Fact::On, Value::Is(false))])
            }
            Call::UserAdd(request) => ((1, 1), self.user_writes(&request.name, Some(&request.password))),
            Call::UserDelete(request) => {
                revokes = Revokes::TokensOf(request.name.clone());
                ((1, 1), self.user_writes(&request.name, None))
            }
            Call::UserChangePassword(request) => {
                revokes = Revokes::TokensOf(request.name.clone());
                let word = Value::Word(request.password.clone());
                ((1, 1), vec![(Fact::Password(request.name.clone()), word)])
            }
            Call::UserGrantRole(request) => {
                let has = Fact::Has(request.user.clone(), request.role.clone());
                ((0, 1), vec![(has, Value::Is(true))])
            }
            Call::UserRevokeRole(request) => {
                let has = Fact::Has(request.name.clone(), request.role.clone());
                ((1, 1), vec![(has, Value::Is(false))])
            }
            Call::RoleAdd(request) => ((1, 1), self.role_writes(&request.name, true)),
            Call::RoleDelete(request) => ((1, 1), self.role_writes(&request.role, false)),
            Call::RoleGrantPermission(request) => {
                let perm = request.perm.clone().unwrap_or_default();
                let may = Fact::May(request.name.clone(), perm.key, perm.range_end);
                ((1, 1), vec![(may, Value::Access(Some(perm.perm_type)))])
            }
            Call::RoleRevokePermission(request) => {
                let may = Fact::May(request.role.clone(), request.key.clone(), request.range_end.clone());
                ((1, 1), vec![(may, Value::Access(None))])
            }
            _ => return None,
        };
        let until = match &op.outcome {
            Outcome::Ok(_) => op.end.unwrap_or(NEVER),
            Outcome::Unknown(_) => NEVER,
            Outcome::Refused { .. } => return None,
        };
        Some(Change { from: op.start, until, revision_increase, writes, revokes })
    }
}

impl Facts {
    /// Derives the possible auth states over time from the calls in `history`.
    pub fn of(history: &History) -> Self {
        let names = Names::of(history);
        let changes = history.ops.iter().filter_map(|op| names.change_by(op)).collect();
        let Names { users, roles, ranges } = names;
        let registers = BTreeMap::new();
        let found = Vec::new();
        let mut facts = Self { registers, ranges, users, roles, changes, found };
        if history.settings.first_revision == 1 {
            facts.check_auth_revisions(history);
        }
        for change in facts.changes.clone() {
            for (fact, value) in change.writes {
                let first = match value {
                    Value::Is(_) => Value::Is(false),
                    Value::Word(_) => Value::Word(String::new()),
                    Value::Access(_) => Value::Access(None),
                };
                let initial = Write { from: Micros(0), until: Micros(0), value: first };
                let writes = facts.registers.entry(fact).or_insert_with(|| vec![initial]);
                writes.push(Write { from: change.from, until: change.until, value });
            }
        }
        facts
    }

    /// Checks the auth revision in each `AuthStatus` response against the changes that may have been applied, and uses
    /// it to narrow down when those changes took effect.
    fn check_auth_revisions(&mut self, history: &History) {
        let mut reported: Vec<(&Op, u64)> = Vec::new();
        for op in &history.ops {
            if let Some(Reply::AuthStatus(reply)) = op.outcome.reply() {
                reported.push((op, reply.auth_revision));
            }
        }
        reported.sort_by_key(|(op, _)| op.end);
        for (op, revision) in reported {
            let start = op.start;
            let end = op.end.unwrap_or(op.start);
            let mut least = 1;
            let mut most = 1;
            for change in &self.changes {
                let (min_increase, max_increase) = change.revision_increase;
                if change.until < start {
                    least += min_increase;
                }
                if change.from <= end {
                    most += max_increase;
                }
            }
            crate::judged!("authz/revision");
            if !(least..=most).contains(&revision) {
                let text = format!(
                    "{} returned auth revision {revision}, and the changes that were made make it {least} to {most}",
                    describe(op)
                );
                self.found.push(violation("authz/revision", text, &[op]));
            }
            for change in &mut self.changes {
                // The auth revision does not show whether auth was enabled or disabled.
                if change.writes.iter().any(|(fact, _)| *fact == Fact::On) {
                    continue;
                }
                if revision == least && change.until >= start {
                    change.from = change.from.max(start);
                }
                if revision == most && change.from <= end {
                    change.until = change.until.min(end);
                }
            }
        }
    }

    /// Returns all values that `fact` may have had at some moment between `from` and `to`.
    fn possible_values(&self, fact: &Fact, from: Micros, to: Micros) -> BTreeSet<Value> {
        let none = match fact {
            Fact::Password(_) => Value::Word(String::new()),
            Fact::May(..) => Value::Access(None),
            Fact::On | Fact::User(_) | Fact::Has(..) | Fact::Role(_) => Value::Is(false),
        };
        let Some(writes) = self.registers.get(fact) else { return BTreeSet::from([none]) };
        // If two of a role's ranges start at the same key, etcd may keep a permission beside the one meant to replace
        // it.
        let beside = match fact {
            Fact::May(role, key, _) => self
                .ranges
                .get(role)
                .is_some_and(|ranges| ranges.iter().filter(|(other, _)| other == key).count() > 1),
            _ => false,
        };

        // Any write that certainly completed before this time has been overwritten.
        let replaced = writes
            .iter()
            .filter(|write| write.until < from && (!beside || write.value == none))
            .map(|write| write.from)
            .max();
        writes
            .iter()
            .filter(|write| write.from <= to && replaced.is_none_or(|replaced| write.until >= replaced))
            .map(|write| write.value.clone())
            .collect()
    }

    fn may_be(&self, fact: &Fact, is: bool, from: Micros, to: Micros) -> bool {
        self.possible_values(fact, from, to).contains(&Value::Is(is))
    }

    /// Returns true if auth may have been enabled at some moment between `from` and `to`.
    pub fn may_be_on(&self, from: Micros, to: Micros) -> bool {
        self.may_be(&Fact::On, true, from, to)
    }

    /// Returns true if auth may have been disabled at some moment between `from` and `to`.
    pub fn may_be_off(&self, from: Micros, to: Micros) -> bool {
        self.may_be(&Fact::On, false, from, to)
    }

    /// Returns true if `user` may have existed with the password `word` at some moment between `from` and `to`.
    pub fn may_be_password(&self, user: &str, word: &str, from: Micros, to: Micros) -> bool {
        self.may_be(&Fact::User(user.to_owned()), true, from, to)
            && self
                .possible_values(&Fact::Password(user.to_owned()), from, to)
                .contains(&Value::Word(word.to_owned()))
    }

    /// Returns true if, at some moment between `from` and `to`, `user` may have been absent or had a password other
    /// than `word`.
    pub fn may_not_be_password(&self, user: &str, word: &str, from: Micros, to: Micros) -> bool {
        let words = self.possible_values(&Fact::Password(user.to_owned()), from, to);
        self.may_be(&Fact::User(user.to_owned()), false, from, to)
            || words.iter().any(|value| *value != Value::Word(word.to_owned()))
    }

    /// Returns true if a change between `from` and `to` may have invalidated the tokens of `user`: disabling auth,
    /// deleting the user, or changing its password.
    pub fn may_end_tokens(&self, user: &str, from: Micros, to: Micros) -> bool {
        let mut within = self.changes.iter().filter(|change| change.from <= to && change.until >= from);
        within.any(|change| match &change.revokes {
            Revokes::Nothing => false,
            Revokes::AllTokens => true,
            Revokes::TokensOf(owner) => owner == user,
        })
    }

    /// Returns true if the auth state may have changed between `from` and `to`.
    pub(super) fn may_change(&self, from: Micros, to: Micros) -> bool {
        self.changes.iter().any(|change| change.from <= to && change.until >= from)
    }

    /// Returns true if the auth state may have changed at or before the time `to`.
    pub fn may_have_changed(&self, to: Micros) -> bool {
        self.changes.iter().any(|change| change.from <= to)
    }

    fn may_have_role(&self, user: &str, role: &str, is: bool, from: Micros, to: Micros) -> bool {
        self.may_be(&Fact::Has(user.to_owned(), role.to_owned()), is, from, to)
    }

    /// Returns true if the roles of `user` may have granted one of the `wanted` permission types on all of `span`
    /// within the (from, to) interval `moments`. With `surely`, they must certainly have done so throughout the
    /// interval.
    fn may_cover(
        &self,
        user: &str,
        wanted: [i32; 2],
        span: &Span,
        surely: bool,
        moments: (Micros, Micros),
    ) -> bool {
        let (from, to) = moments;
        let mut ranges = Vec::new();
        for role in &self.roles {
            let has = self.may_have_role(user, role, true, from, to)
                && !(surely && self.may_have_role(user, role, false, from, to));
            if !has {
                continue;
            }
            for (key, end) in self.ranges.get(role).into_iter().flatten() {
                let values =
                    self.possible_values(&Fact::May(role.clone(), key.clone(), end.clone()), from, to);
                let is_wanted =
                    |value: &Value| matches!(value, Value::Access(Some(access)) if wanted.contains(access));
                let grants = if surely { values.iter().all(is_wanted) } else { values.iter().any(is_wanted) };
                if grants {
                    ranges.push(bounds(&Span::new(key, end)));
                }
            }
        }
        is_covered(ranges, bounds(span))
    }

    /// Returns true if `user` may have had the permission `need` at some moment between `from` and `to`. An
    /// unauthenticated caller (`None`) never has.
    pub fn may_permit(&self, user: Option<&str>, need: &Need, from: Micros, to: Micros) -> bool {
        let Some(user) = user else { return false };
        let may_be_root = || self.may_have_role(user, ROOT, true, from, to);
        match need {
            Need::User | Need::ReadLeased(_) | Need::ReadAllLeased | Need::WriteLeased(_) => true,
            Need::Root => may_be_root(),
            Need::SameUser(name) => name == user || may_be_root(),
            Need::OwnRole(role) => self.may_have_role(user, role, true, from, to) || may_be_root(),
            Need::Read(span) => may_be_root() || self.may_cover(user, [0, 2], span, false, (from, to)),
            Need::Write(span) => may_be_root() || self.may_cover(user, [1, 2], span, false, (from, to)),
        }
    }

    /// Returns true if `user` may have lacked the permission `need` at some moment between `from` and `to`. An
    /// unauthenticated caller (`None`) always does.
    pub fn may_deny(&self, user: Option<&str>, need: &Need, from: Micros, to: Micros) -> bool {
        let Some(user) = user else { return true };
        let may_lack_root = || self.may_have_role(user, ROOT, false, from, to);
        match need {
            Need::User => false,
            Need::ReadLeased(_) | Need::ReadAllLeased | Need::WriteLeased(_) => true,
            Need::Root => may_lack_root(),
            Need::SameUser(name) => name != user && may_lack_root(),
            Need::OwnRole(role) => self.may_have_role(user, role, false, from, to) && may_lack_root(),
            Need::Read(span) => may_lack_root() && !self.may_cover(user, [0, 2], span, true, (from, to)),
            Need::Write(span) => may_lack_root() && !self.may_cover(user, [1, 2], span, true, (from, to)),
        }
    }
}
