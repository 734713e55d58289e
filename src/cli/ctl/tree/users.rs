//! Declares the subcommands, flags and help text of `ctl auth`, `ctl user` and `ctl role`, for the command tree in the
//! parent module.

use super::{Action, Command, leaf};
use crate::cli::gnu_flags::{Flag, Kind};

pub(super) const AUTH: &[Command] = &[
    leaf("enable", "", "Enables authentication", &[], Action::AuthEnable),
    leaf("disable", "", "Disables authentication", &[], Action::AuthDisable),
    leaf("status", "", "Shows whether authentication is enabled", &[], Action::AuthStatus),
];

const INTERACTIVE: Flag = Flag::new(
    "interactive",
    Kind::Bool,
    "true",
    "prompt for the password; if false, read it from standard input",
);

pub(super) const USERS: &[Command] = &[
    leaf(
        "add",
        "<user name or user:password> [options]",
        "Adds a user",
        &[
            INTERACTIVE,
            Flag::new("new-user-password", Kind::Text, "", "the user's password"),
            Flag::switch(
                "no-password",
                "create a user without a password, who authenticates by certificate common name (CN)",
            ),
        ],
        Action::UserAdd,
    ),
    leaf("delete", "<user name>", "Deletes a user", &[], Action::UserDelete),
    leaf(
        "get",
        "<user name> [options]",
        "Shows a user's roles",
        &[Flag::switch("detail", "also show the permissions of each role")],
        Action::UserGet,
    ),
    leaf("list", "", "Lists all users", &[], Action::UserList),
    leaf("passwd", "<user name> [options]", "Changes a user's password", &[INTERACTIVE], Action::UserPasswd),
    leaf("grant-role", "<user name> <role name>", "Grants a role to a user", &[], Action::UserGrantRole),
    leaf("revoke-role", "<user name> <role name>", "Revokes a role from a user", &[], Action::UserRevokeRole),
];

const PERMISSION: &[Flag] = &[
    Flag::switch("from-key", "match keys greater than or equal to the given key, in byte order"),
    Flag::switch("prefix", "match keys with the given prefix"),
];

pub(super) const ROLES: &[Command] = &[
    leaf("add", "<role name>", "Adds a role", &[], Action::RoleAdd),
    leaf("delete", "<role name>", "Deletes a role", &[], Action::RoleDelete),
    leaf("get", "<role name>", "Shows a role's permissions", &[], Action::RoleGet),
    leaf("list", "", "Lists all roles", &[], Action::RoleList),
    leaf(
        "grant-permission",
        "[options] <role name> <permission type> <key> [endkey]",
        "Grants a role read, write or readwrite permission on keys",
        PERMISSION,
        Action::RoleGrantPermission,
    ),
    leaf(
        "revoke-permission",
        "<role name> <key> [endkey]",
        "Revokes a permission from a role",
        PERMISSION,
        Action::RoleRevokePermission,
    ),
];
