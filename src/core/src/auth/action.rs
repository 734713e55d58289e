//! The data types of etcd's Auth service: users, roles, permissions, and the requests and responses that manage them.
//! The wire layer converts them from and to protobuf, and `AuthStore::act` applies the requests.

use std::fmt;

use bytes::Bytes;

use crate::types::KeyRange;

/// The type of a permission: whether it allows reading keys, writing them, or both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Access {
    Read,
    Write,
    ReadWrite,
    /// A permission type number that etcd does not define. Such a permission is stored, but allows nothing.
    Other(i32),
}

impl Access {
    /// Converts the protobuf number of a permission type (`authpb.Permission.Type`).
    pub const fn from_number(number: i32) -> Self {
        match number {
            0 => Self::Read,
            1 => Self::Write,
            2 => Self::ReadWrite,
            other => Self::Other(other),
        }
    }

    /// Returns the protobuf number of this permission type (`authpb.Permission.Type`).
    pub const fn number(self) -> i32 {
        match self {
            Self::Read => 0,
            Self::Write => 1,
            Self::ReadWrite => 2,
            Self::Other(number) => number,
        }
    }
}

/// A role's permission on a key range, exactly as it was granted. `key` and `range_end` follow the rules of
/// [`KeyRange::from_wire`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Permission {
    pub access: Access,
    pub key: Bytes,
    pub range_end: Bytes,
}

impl Permission {
    /// Returns the key range that the permission covers, or `None` if `key` is empty or the range can contain no key.
    pub fn keys(&self) -> Option<KeyRange> {
        let range = KeyRange::from_wire(self.key.clone(), self.range_end.clone());
        if self.key.is_empty() || range.is_empty() { None } else { Some(range) }
    }
}

/// A user account as the auth store keeps it. The user's name is stored separately, as the map key.
#[derive(Clone, PartialEq, Eq)]
pub struct User {
    /// The bcrypt hash of the password; empty if there is none.
    pub password: Bytes,
    /// The names of the user's roles, sorted.
    pub roles: Vec<String>,
    /// Whether the user was created without a password. `None` if the option is absent, in which case etcd's encoding
    /// of the user omits it too.
    pub no_password: Option<bool>,
}

impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { password: _, roles, no_password } = self;
        f.debug_struct("User").field("roles", roles).field("no_password", no_password).finish_non_exhaustive()
    }
}

/// A set of permissions that can be granted to users. The role's name is stored separately, as the map key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// The role's permissions, sorted by key.
    pub permissions: Vec<Permission>,
}

/// The password in a log entry that adds a user or changes a user's password.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Password {
    /// The password in plain text. Only etcd before 3.5 writes this field to the log.
    pub plain: String,
    /// The bcrypt hash of the password, in base64.
    pub hashed: String,
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match (self.plain.is_empty(), self.hashed.is_empty()) {
            (_, false) => "hashed",
            (true, true) => "none",
            (false, true) => "plain",
        })
    }
}

/// A request of etcd's Auth service. Each one goes through the Raft log, even if it only reads.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Action {
    Enable,
    Disable,
    Status,
    /// Logs in a user whose password was verified before the proposal. Issues a simple token that begins with `nonce`,
    /// or no token if `nonce` is empty.
    Authenticate {
        user: String,
        nonce: String,
    },
    UserAdd {
        user: String,
        password: Password,
        no_password: Option<bool>,
    },
    UserGet {
        user: String,
    },
    UserDelete {
        user: String,
    },
    UserChangePassword {
        user: String,
        password: Password,
    },
    UserGrantRole {
        user: String,
        role: String,
    },
    UserRevokeRole {
        user: String,
        role: String,
    },
    UserList,
    RoleAdd {
        role: String,
    },
    RoleGet {
        role: String,
    },
    RoleDelete {
        role: String,
    },
    RoleGrant {
        role: String,
        permission: Option<Permission>,
    },
    RoleRevoke {
        role: String,
        key: Bytes,
        range_end: Bytes,
    },
    RoleList,
}

impl Action {
    /// Returns the label that etcd's metrics use for this type of request.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Enable => "AuthEnable",
            Self::Disable => "AuthDisable",
            Self::Status => "unknown",
            Self::Authenticate { .. } => "Authenticate",
            Self::UserAdd { .. } => "AuthUserAdd",
            Self::UserGet { .. } => "AuthUserGet",
            Self::UserDelete { .. } => "AuthUserDelete",
            Self::UserChangePassword { .. } => "AuthUserChangePassword",
            Self::UserGrantRole { .. } => "AuthUserGrantRole",
            Self::UserRevokeRole { .. } => "AuthUserRevokeRole",
            Self::UserList => "AuthUserList",
            Self::RoleAdd { .. } => "AuthRoleAdd",
            Self::RoleGet { .. } => "AuthRoleGet",
            Self::RoleDelete { .. } => "AuthRoleDelete",
            Self::RoleGrant { .. } => "AuthRoleGrantPermission",
            Self::RoleRevoke { .. } => "AuthRoleRevokePermission",
            Self::RoleList => "AuthRoleList",
        }
    }

    /// Returns whether the action can modify users or roles, or enable or disable authorization.
    pub const fn changes(&self) -> bool {
        match self {
            Self::Status
            | Self::Authenticate { .. }
            | Self::UserGet { .. }
            | Self::UserList
            | Self::RoleGet { .. }
            | Self::RoleList => false,
            Self::Enable
            | Self::Disable
            | Self::UserAdd { .. }
            | Self::UserDelete { .. }
            | Self::UserChangePassword { .. }
            | Self::UserGrantRole { .. }
            | Self::UserRevokeRole { .. }
            | Self::RoleAdd { .. }
            | Self::RoleDelete { .. }
            | Self::RoleGrant { .. }
            | Self::RoleRevoke { .. } => true,
        }
    }
}

/// The result of successfully applying an [`Action`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Outcome {
    Done,
    Status {
        enabled: bool,
        revision: u64,
    },
    /// The result of a login: the user's simple token (empty if none was requested), and the authorization revision at
    /// which it was issued.
    Authenticated {
        token: String,
        revision: u64,
    },
    /// The result of `UserGet`: the names of the user's roles.
    User(Vec<String>),
    Users(Vec<String>),
    /// The result of `RoleGet`: the role's permissions.
    Role(Vec<Permission>),
    Roles(Vec<String>),
}
