//! The commands and flags of etcdctl for the v2 API, as tables that the parser in `line` reads. This module also
//! formats the help texts from these tables.

use std::fmt::Write as _;

use crate::cli::{
    gnu_flags::{Flag, Kind},
    tree::{self, VERSION, group, leaf},
};

/// Identifies the v2 command to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Backup,
    ClusterHealth,
    Get,
    Ls,
    /// The commands `set` (`None`), `update` (`Some(true)`: the key must exist) and `mk` (`Some(false)`: the key must
    /// not exist).
    Set(Option<bool>),
    SetDir(Option<bool>),
    Remove {
        dir: bool,
    },
    Watch,
    ExecWatch,
    MemberList,
    MemberAdd,
    MemberRemove,
    MemberUpdate,
    UserAdd,
    UserGet,
    UserList,
    UserRemove,
    UserRoles(Change),
    UserPasswd,
    RoleAdd,
    RoleGet,
    RoleList,
    RoleRemove,
    RolePaths(Change),
    Auth {
        enable: bool,
    },
}

/// Whether a command grants or revokes a user's roles or a role's permissions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Grant,
    Revoke,
}

pub type Command = tree::Command<Action>;

/// The chain of commands from the root down to a subcommand, such as `etcdctl`, `member`, `add`.
pub type Path = Vec<&'static Command>;

/// Returns the short alias of a flag, such as `r` for `recursive`. A flag has the same alias in all commands.
pub fn alias(flag: &Flag) -> Option<&'static str> {
    Some(match flag.name {
        "discovery-srv" => "D",
        "forever" => "f",
        "help" => "h",
        "output" => "o",
        "peers" => "C",
        "quorum" => "q",
        "readwrite" => "rw",
        "recursive" => "r",
        "username" => "u",
        "version" => "v",
        _ => return None,
    })
}

const fn text(name: &'static str, about: &'static str) -> Flag {
    Flag::new(name, Kind::Text, "", about)
}

const fn number(name: &'static str, about: &'static str) -> Flag {
    Flag::new(name, Kind::Int, "0", about)
}

/// The `--help` flag, which every v2 command accepts.
pub const HELP: Flag = Flag::switch("help", "show this help");

pub const DEFAULT_ENDPOINTS: &str = "http://127.0.0.1:2379,http://127.0.0.1:4001";

const GLOBAL: &[Flag] = &[
    Flag::switch("debug", "print each request as a curl command to standard error"),
    Flag::switch("no-sync", "use the given endpoints, not the client URLs that the members advertise"),
    Flag::new("output", Kind::Text, "simple", "output format for keys: simple, extended or json"),
    text("discovery-srv", "domain to query for SRV records that list the endpoints"),
    Flag::switch("insecure-discovery", "accept non-TLS endpoints from SRV records"),
    text("peers", "older name of --endpoints"),
    text("endpoint", "older name of --endpoints"),
    Flag::new("endpoints", Kind::Text, DEFAULT_ENDPOINTS, "comma-separated client URLs"),
    text("cert-file", "TLS client certificate file"),
    text("key-file", "private key file for --cert-file"),
    text("ca-file", "CA bundle for verifying server certificates"),
    text("username", "user to authenticate as, in the form name[:password]"),
    Flag::new("timeout", Kind::Duration, "2s", "time to wait for one endpoint before the next is tried"),
    Flag::new("total-timeout", Kind::Duration, "5s", "timeout of a command, except for watches"),
    Flag::switch("version", "print the version"),
];

pub const BACKUP: &[Flag] = &[
    text("data-dir", "data directory to copy"),
    text("wal-dir", "its WAL directory, if not inside --data-dir"),
    text("backup-dir", "data directory to create"),
    text("backup-wal-dir", "WAL directory to create, if not inside --backup-dir"),
    Flag::switch("with-v3", "copy the v3 data, too"),
];

const TTL: Flag = number("ttl", "seconds until it expires; 0 for never");
const SORT: Flag = Flag::switch("sort", "sort a directory's keys");
const QUORUM: Flag = Flag::switch("quorum", "make the read linearizable");
const AFTER_INDEX: Flag = number("after-index", "begin with the first change after this index");
const BELOW: Flag = Flag::switch("recursive", "also watch all keys below the key");

const SET: &[Flag] = &[
    TTL,
    text("swap-with-value", "only if the key has this value"),
    number("swap-with-index", "only if the key has this modified index"),
];

const LS: &[Flag] = &[
    SORT,
    Flag::switch("recursive", "also list the subdirectories"),
    Flag::switch("p", "print directories with a slash at the end"),
    QUORUM,
];

const RM: &[Flag] = &[
    Flag::switch("dir", "also delete an empty directory"),
    Flag::switch("recursive", "also delete a directory with all that is in it"),
    text("with-value", "only if the key has this value"),
    number("with-index", "only if the key has this modified index"),
];

const MEMBER: &[Command] = &[
    leaf("list", "", "Lists the members", &[], Action::MemberList),
    leaf("add", "<name> <peerURL>", "Adds a voting member", &[], Action::MemberAdd),
    leaf("remove", "<memberID>", "Removes a member", &[], Action::MemberRemove),
    leaf("update", "<memberID> <peerURLs>", "Changes a member's peer URLs", &[], Action::MemberUpdate),
];

const ROLES: &[Flag] = &[Flag::new("roles", Kind::List, "", "a role; repeat the flag for several")];

const USER: &[Command] = &[
    leaf("add", "<user>[:<password>]", "Adds a user", &[], Action::UserAdd),
    leaf("get", "<user>", "Shows a user's roles", &[], Action::UserGet),
    leaf("list", "", "Lists the users", &[], Action::UserList),
    leaf("remove", "<user>", "Deletes a user", &[], Action::UserRemove),
    leaf("grant", "<user>", "Grants roles to a user", ROLES, Action::UserRoles(Change::Grant)),
    leaf("revoke", "<user>", "Revokes roles from a user", ROLES, Action::UserRoles(Change::Revoke)),
    leaf("passwd", "<user>", "Changes a user's password", &[], Action::UserPasswd),
];

const PERMISSION: &[Flag] = &[
    text("path", "a key, or a prefix with * at its end"),
    Flag::switch("read", "the permission to read"),
    Flag::switch("write", "the permission to write"),
    Flag::switch("readwrite", "both permissions"),
];

const ROLE: &[Command] = &[
    leaf("add", "<role>", "Adds a role", &[], Action::RoleAdd),
    leaf("get", "<role>", "Shows a role's permissions", &[], Action::RoleGet),
    leaf("list", "", "Lists the roles", &[], Action::RoleList),
    leaf("remove", "<role>", "Deletes a role", &[], Action::RoleRemove),
    leaf("grant", "<role>", "Grants a permission to a role", PERMISSION, Action::RolePaths(Change::Grant)),
    leaf("revoke", "<role>", "Revokes a role's permission", PERMISSION, Action::RolePaths(Change::Revoke)),
];

const AUTH: &[Command] = &[
    leaf("enable", "", "Enables authentication for the v2 API", &[], Action::Auth { enable: true }),
    leaf("disable", "", "Disables authentication for the v2 API", &[], Action::Auth { enable: false }),
];

const COMMANDS: &[Command] = &[
    leaf("backup", "", "Copies a member's data into a new data directory", BACKUP, Action::Backup),
    leaf(
        "cluster-health",
        "",
        "Checks the health of each member",
        &[Flag::switch("forever", "check every 10 seconds, until interrupted")],
        Action::ClusterHealth,
    ),
    leaf(
        "mk",
        "<key> [value]",
        "Creates a key that does not exist",
        &[Flag::switch("in-order", "create an in-order key in the directory <key>"), TTL],
        Action::Set(Some(false)),
    ),
    leaf("mkdir", "<key>", "Creates a directory that does not exist", &[TTL], Action::SetDir(Some(false))),
    leaf("rm", "<key>", "Deletes a key or a directory", RM, Action::Remove { dir: false }),
    leaf("rmdir", "<key>", "Deletes an empty directory, or a key", &[], Action::Remove { dir: true }),
    leaf("get", "<key>", "Prints a key's value", &[SORT, QUORUM], Action::Get),
    leaf("ls", "[key]", "Lists a directory", LS, Action::Ls),
    Command {
        more: "Without a value, it is read from standard input.\n\
               For a value that begins with a dash, put -- before the key.",
        ..leaf("set", "<key> [value]", "Sets a key's value", SET, Action::Set(None))
    },
    leaf("setdir", "<key>", "Creates a directory, also in place of a key", &[TTL], Action::SetDir(None)),
    leaf("update", "<key> [value]", "Sets the value of a key that exists", &[TTL], Action::Set(Some(true))),
    leaf("updatedir", "<key>", "Sets the TTL of a directory that exists", &[TTL], Action::SetDir(Some(true))),
    leaf(
        "watch",
        "<key>",
        "Waits for a key to change, and prints it",
        &[Flag::switch("forever", "print all changes, until interrupted"), AFTER_INDEX, BELOW],
        Action::Watch,
    ),
    leaf(
        "exec-watch",
        "<key> -- <command> [args...]",
        "Runs a command for each change of a key",
        &[AFTER_INDEX, BELOW],
        Action::ExecWatch,
    ),
    group("member", "Manages cluster membership", &[], MEMBER),
    group("user", "Manages users of the v2 API", &[], USER),
    group("role", "Manages roles of the v2 API", &[], ROLE),
    group("auth", "Enables or disables authentication", &[], AUTH),
];

/// The root of the v2 command tree. Its flags are the global ones, which come before the command.
pub static ROOT: Command =
    Command { flags: GLOBAL, ..group("etcdctl", "A command-line client for the etcd v2 API", &[], COMMANDS) };

/// Returns the help text of the last command in `path`, in etcdctl's layout.
pub fn usage(path: &[&'static Command]) -> String {
    let Some(command) = path.last() else { return String::new() };
    let name = path.iter().map(|command| command.name).collect::<Vec<_>>().join(" ");
    let is_root = path.len() == 1;
    let form = match command.action {
        None if is_root => "[global options] command [command options] [arguments...]".into(),
        None => "command [command options] [arguments...]".into(),
        Some(_) => format!("[command options] {}", command.form),
    };
    let mut children: Vec<_> =
        command.children.iter().map(|child| (child.name.to_owned(), child.about.to_owned())).collect();
    if is_root {
        children.push(("help, h".into(), "Shows help for a command".into()));
    }
    let flags: Vec<_> = command.flags.iter().chain([&HELP]).map(flag_row).collect();

    let blocks = [
        ("NAME", format!("{name} - {}", command.about)),
        ("USAGE", format!("{name} {form}").trim_end().into()),
        ("VERSION", if is_root { VERSION.into() } else { String::new() }),
        ("DESCRIPTION", command.more.into()),
        ("COMMANDS", columns(&children)),
        (if is_root { "GLOBAL OPTIONS" } else { "OPTIONS" }, columns(&flags)),
    ];
    let mut paragraphs = Vec::new();
    for (title, text) in blocks {
        if !text.is_empty() {
            paragraphs.push(format!("{title}:\n   {}\n", text.replace('\n', "\n   ")));
        }
    }
    paragraphs.join("\n")
}

fn flag_row(flag: &Flag) -> (String, String) {
    let value = if flag.kind == Kind::Bool { "" } else { " value" };
    let mut names = Vec::new();
    for name in [flag.name].into_iter().chain(alias(flag)) {
        let dashes = if name.len() == 1 { "-" } else { "--" };
        names.push(format!("{dashes}{name}{value}"));
    }
    let mut about = flag.about.to_owned();
    if flag.kind != Kind::Bool && !flag.default.is_empty() {
        let _ = write!(about, " (default: {})", flag.default);
    }
    (names.join(", "), about)
}

fn columns(rows: &[(String, String)]) -> String {
    let width = rows.iter().map(|(first, _)| first.len()).max().unwrap_or(0);
    rows.iter().map(|(first, second)| format!("{first:width$}  {second}")).collect::<Vec<_>>().join("\n")
}
