//! The v2 API's users and roles, with their permission rules and the JSON form used in requests, responses and the
//! store.
//!
//! Like etcd, these types distinguish an absent list (`null`) from an empty one.

use std::collections::BTreeSet;

use hyper::StatusCode;
use serde::Serialize;

use crate::server::v2::{
    failure::Failure,
    json::{Fields, Mismatch},
};

/// The name of the v2 user, and of the role, that have all permissions.
pub const ROOT: &str = "root";

/// The name of the v2 role that applies to requests without credentials.
pub const GUEST: &str = "guest";

type List = Option<Vec<String>>;

/// Builds an error response of the v2 auth API, with etcd's `auth: ` prefix on `message`.
pub fn refused(status: StatusCode, message: impl std::fmt::Display) -> Failure {
    Failure::Message(status, format!("auth: {message}"))
}

/// A v2 user or role, stored as JSON under its name in a directory of the v2 store.
pub trait Record: Serialize + PartialEq + Sized {
    /// The name of this kind of record in error messages: `User` or `Role`.
    const KIND: &'static str;
    /// The directory under `/2` in the v2 store that holds this kind of record: `users` or `roles`.
    const DIRECTORY: &'static str;

    fn read(fields: Fields<'_>) -> Result<Self, Mismatch>;

    fn name(&self) -> &str;

    /// Parses a user or role from the first JSON value in `text`, ignoring anything after it. Returns `None` if that
    /// value is invalid.
    fn parse(text: &[u8]) -> Option<Self> {
        let mut values = serde_json::Deserializer::from_slice(text).into_iter::<serde_json::Value>();
        let value = values.next()?.ok()?;
        let fields = Fields::of(&value).ok()?;
        Self::read(fields).ok()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct User {
    pub user: String,
    /// The user's password: plain text in a request, a hash in the store, and empty in a response.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub password: String,
    pub roles: List,
    /// In an update request, the roles to grant to the user.
    #[serde(skip)]
    pub grant: Vec<String>,
    /// In an update request, the roles to revoke from the user.
    #[serde(skip)]
    pub revoke: Vec<String>,
}

impl Record for User {
    const KIND: &'static str = "User";
    const DIRECTORY: &'static str = "users";

    fn read(fields: Fields<'_>) -> Result<Self, Mismatch> {
        Ok(Self {
            user: fields.text("user")?,
            password: fields.text("password")?,
            roles: fields.list("roles")?,
            grant: fields.list("grant")?.unwrap_or_default(),
            revoke: fields.list("revoke")?.unwrap_or_default(),
        })
    }

    fn name(&self) -> &str {
        &self.user
    }
}

impl User {
    pub fn roles(&self) -> &[String] {
        self.roles.as_deref().unwrap_or_default()
    }

    pub fn is_root(&self) -> bool {
        self.roles().iter().any(|role| role == ROOT)
    }

    /// Returns this user, with the role `root` added if the user is named `root`. That user always has the role,
    /// whatever is stored.
    pub fn with_implied_role(mut self) -> Self {
        if self.user == ROOT && !self.is_root() {
            self.roles.get_or_insert_default().push(ROOT.into());
        }
        self
    }

    /// Returns a copy of this user with the role grants and revocations in `change` applied. Fails on a duplicate
    /// grant, or on revoking a role that the user lacks.
    pub fn with_changes(&self, change: &Self) -> Result<Self, Failure> {
        let mut roles: BTreeSet<_> = self.roles().iter().collect();
        for role in &change.grant {
            if !roles.insert(role) {
                return Err(self.role_conflict("Granting duplicate", role));
            }
        }
        for role in &change.revoke {
            if !roles.remove(role) {
                return Err(self.role_conflict("Revoking ungranted", role));
            }
        }
        Ok(Self { roles: Some(roles.into_iter().cloned().collect()), ..self.clone() })
    }

    fn role_conflict(&self, what: &str, role: &str) -> Failure {
        refused(StatusCode::CONFLICT, format!("{what} role {role} for user {}", self.user))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Role {
    pub role: String,
    pub permissions: Permissions,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grant: Option<Permissions>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revoke: Option<Permissions>,
}

impl Record for Role {
    const KIND: &'static str = "Role";
    const DIRECTORY: &'static str = "roles";

    fn read(fields: Fields<'_>) -> Result<Self, Mismatch> {
        Ok(Self {
            role: fields.text("role")?,
            permissions: Permissions::read(fields.object("permissions")?)?.unwrap_or_default(),
            grant: Permissions::read(fields.object("grant")?)?,
            revoke: Permissions::read(fields.object("revoke")?)?,
        })
    }

    fn name(&self) -> &str {
        &self.role
    }
}

impl Role {
    /// Returns a role named `name` that may read and write all keys (`/*`). These are the permissions of `root`, and
    /// the initial ones of `guest`.
    pub fn unrestricted(name: &str) -> Self {
        let all = Some(vec!["/*".to_owned()]);
        let permissions = Permissions { kv: Patterns { read: all.clone(), write: all } };
        Self { role: name.into(), permissions, ..Self::default() }
    }

    /// Returns whether this role permits reading `key`, or writing it if `write` is set. A permission pattern is an
    /// exact key or a prefix followed by `*`, and only a prefix permits a `recursive` request.
    pub fn permits(&self, key: &str, write: bool, recursive: bool) -> bool {
        if self.role == ROOT {
            return true;
        }
        let patterns = if write { &self.permissions.kv.write } else { &self.permissions.kv.read };
        patterns.iter().flatten().any(|pattern| match pattern.strip_suffix('*') {
            Some(prefix) => key.starts_with(prefix),
            None => !recursive && key == pattern,
        })
    }

    /// Returns whether there is a key that this role may write.
    pub fn permits_any_write(&self) -> bool {
        self.permissions.kv.write.as_ref().is_some_and(|patterns| !patterns.is_empty())
    }

    /// Returns whether this role, parsed from a request, grants or revokes permissions. If so, the request updates an
    /// existing role rather than creating one.
    pub fn is_change(&self) -> bool {
        self.grant.iter().chain(&self.revoke).any(|permissions| !permissions.is_empty())
    }

    /// Returns a copy of this role with the permission grants and revocations in `change` applied. A duplicate grant is
    /// an error, but revoking a permission that the role lacks is not.
    pub fn with_changes(&self, change: &Self) -> Result<Self, Failure> {
        let grant = change.grant.clone().unwrap_or_default();
        let revoke = change.revoke.clone().unwrap_or_default();
        let kv = Patterns {
            read: changed_patterns("read", &self.permissions.kv.read, grant.kv.read, revoke.kv.read)?,
            write: changed_patterns("write", &self.permissions.kv.write, grant.kv.write, revoke.kv.write)?,
        };
        Ok(Self { role: self.role.clone(), permissions: Permissions { kv }, ..Self::default() })
    }
}

/// Returns the `held` patterns with `grant` added and `revoke` removed, sorted. `access` is `read` or `write`.
fn changed_patterns(access: &str, held: &List, grant: List, revoke: List) -> Result<List, Failure> {
    let mut patterns: BTreeSet<String> = held.iter().flatten().cloned().collect();
    for pattern in grant.unwrap_or_default() {
        if patterns.contains(&pattern) {
            let message = format!("Granting duplicate {access} permission {pattern}");
            return Err(refused(StatusCode::CONFLICT, message));
        }
        patterns.insert(pattern);
    }
    for pattern in revoke.unwrap_or_default() {
        patterns.remove(&pattern);
    }
    Ok(Some(patterns.into_iter().collect()))
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Permissions {
    kv: Patterns,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
struct Patterns {
    read: List,
    write: List,
}

impl Permissions {
    fn read(fields: Fields<'_>) -> Result<Option<Self>, Mismatch> {
        if fields.is_absent() {
            return Ok(None);
        }
        let kv = fields.object("kv")?;
        let kv = Patterns { read: kv.list("read")?, write: kv.list("write")? };
        Ok(Some(Self { kv }))
    }

    pub fn is_empty(&self) -> bool {
        self.kv.read.iter().chain(&self.kv.write).all(Vec::is_empty)
    }
}
