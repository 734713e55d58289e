//! Declares all commands and flags of `kontiki ctl` as a static tree. The tree is used to find the command that a
//! command line names, to generate help in etcdctl's layout, and for shell completion.

mod copies;
mod own;
mod snapshots;
mod top;
pub mod undo;
mod users;

use std::fmt::Write;

use crate::cli::{
    completion,
    gnu_flags::{Flag, Kind},
    tree::{self, API_VERSION, Program, VERSION, group, leaf},
};

/// Identifies the `ctl` command to execute. `run` in the parent module dispatches on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Action {
    Get,
    Put,
    Del,
    Undo,
    ArchiveSnapshot,
    QuotaSet,
    QuotaList,
    QuotaRemove,
    Top,
    Doctor,
    Trial,
    Txn,
    Compaction,
    Watch,
    LeaseGrant,
    LeaseRevoke,
    LeaseTimeToLive,
    LeaseList,
    LeaseKeepAlive,
    MemberAdd,
    MemberRemove,
    MemberUpdate,
    MemberPromote,
    MemberList,
    EndpointHealth,
    EndpointStatus,
    EndpointHashKv,
    AlarmList,
    AlarmDisarm,
    Defrag,
    MoveLeader,
    AuthEnable,
    AuthDisable,
    AuthStatus,
    UserAdd,
    UserDelete,
    UserGet,
    UserList,
    UserPasswd,
    UserGrantRole,
    UserRevokeRole,
    RoleAdd,
    RoleDelete,
    RoleGet,
    RoleList,
    RoleGrantPermission,
    RoleRevokePermission,
    Lock,
    MakeMirror,
    CopyV2,
    Export,
    Import,
    Elect,
    SnapshotSave,
    SnapshotRestore,
    SnapshotStatus,
    CheckPerf,
    CheckDatascale,
    DowngradeValidate,
    DowngradeEnable,
    DowngradeCancel,
    Version,
    Completion,
    Help,
    Options,
}

/// A node in the command tree of `ctl`: a command or a group of subcommands, with its flags and help text.
pub type Command = tree::Command<Action>;
/// The `ctl` command that a command line names, with its parent groups and the remaining arguments.
pub type Found = tree::Found<Action>;

/// The flags that every `ctl` command accepts. Each can also be set with the environment variable `ETCDCTL_<NAME>`.
pub const GLOBAL_FLAGS: &[Flag] = &[
    Flag::new(
        "auth-jwt-token",
        Kind::Text,
        "",
        "JWT to authenticate with, instead of a user name and password",
    ),
    Flag::new("cacert", Kind::Text, "", "CA bundle for verifying server certificates"),
    Flag::new("cert", Kind::Text, "", "TLS client certificate file"),
    Flag::new("command-timeout", Kind::Duration, "5s", "command timeout, not counting the time to connect"),
    Flag::switch("debug", "print the effective settings to standard error"),
    Flag::new("dial-timeout", Kind::Duration, "2s", "timeout for establishing a connection"),
    Flag::new("discovery-srv", Kind::Text, "", "domain to query for SRV records that list the endpoints")
        .short('d'),
    Flag::new("discovery-srv-name", Kind::Text, "", "service name suffix for the SRV query"),
    Flag::new("endpoints", Kind::List, "127.0.0.1:2379", "comma-separated gRPC endpoints"),
    Flag::switch("hex", "print keys and values hex-encoded, as \\xNN"),
    Flag::new("insecure-discovery", Kind::Bool, "true", "accept non-TLS endpoints from SRV records"),
    Flag::switch("insecure-skip-tls-verify", "skip server certificate verification (for tests only)"),
    Flag::new(
        "insecure-transport",
        Kind::Bool,
        "true",
        "connect without TLS, unless another option requires it",
    ),
    Flag::new("keepalive-time", Kind::Duration, "2s", "idle time before a keepalive ping is sent"),
    Flag::new("keepalive-timeout", Kind::Duration, "6s", "timeout for a keepalive ping"),
    Flag::new("key", Kind::Text, "", "private key file for --cert"),
    Flag::new("max-recv-bytes", Kind::Int, "0", "maximum response size in bytes; 0 for no limit"),
    Flag::new("max-request-bytes", Kind::Int, "0", "maximum request size in bytes; 0 for 2 MiB"),
    Flag::new("password", Kind::Text, "", "password for --user, which is then a name only"),
    Flag::new("user", Kind::Text, "", "user to authenticate as, in the form name[:password]"),
    Flag::new("write-out", Kind::Text, "simple", "output format: simple, json, fields, protobuf or table")
        .short('w'),
];

const CONSISTENCY: Flag =
    Flag::new("consistency", Kind::Text, "l", "read consistency: linearizable (l) or serializable (s)");

const GET: &[Flag] = &[
    CONSISTENCY,
    Flag::switch("count-only", "return only the number of keys"),
    Flag::switch("from-key", "match keys greater than or equal to the given key, in byte order"),
    Flag::switch("keys-only", "return keys without values"),
    Flag::new("limit", Kind::Int, "0", "maximum number of keys to return; 0 for no limit"),
    Flag::new("max-create-rev", Kind::Int, "0", "only keys with a create revision at or below this one"),
    Flag::new("max-mod-rev", Kind::Int, "0", "only keys with a mod revision at or below this one"),
    Flag::new("min-create-rev", Kind::Int, "0", "only keys with a create revision at or above this one"),
    Flag::new("min-mod-rev", Kind::Int, "0", "only keys with a mod revision at or above this one"),
    Flag::new("order", Kind::Text, "", "sort order: ASCEND or DESCEND"),
    Flag::switch("prefix", "match keys with the given prefix"),
    Flag::switch("print-value-only", "print values without their keys (simple output only)"),
    Flag::new("rev", Kind::Int, "0", "revision to read at; 0 for the latest"),
    Flag::new("sort-by", Kind::Text, "", "sort target: CREATE, KEY, MODIFY, VALUE or VERSION"),
    Flag::switch(
        "stream",
        "stream the result in chunks (RangeStream, etcd 3.7); custom sorting and revision filters are \
         unsupported",
    ),
];

const PUT: &[Flag] = &[
    Flag::switch("ignore-lease", "keep the key's current lease"),
    Flag::switch("ignore-value", "keep the key's current value"),
    Flag::new("lease", Kind::Text, "0", "ID of the lease to attach, in hexadecimal"),
    Flag::switch("prev-kv", "also print the overwritten key and value"),
];

const DEL: &[Flag] = &[
    Flag::switch("from-key", "match keys greater than or equal to the given key, in byte order"),
    Flag::switch("prefix", "match keys with the given prefix"),
    Flag::switch("prev-kv", "return the deleted key-value pairs"),
    Flag::switch("range", "accepted for compatibility: makes etcdctl 3.7 delete a range without a delay"),
];

const WATCH: &[Flag] = &[
    Flag::switch("interactive", "read watch requests from standard input").short('i'),
    Flag::switch("prefix", "match keys with the given prefix"),
    Flag::switch("prev-kv", "include the previous key-value pair in each event"),
    Flag::switch("progress-notify", "request periodic progress notifications"),
    Flag::new("rev", Kind::Int, "0", "revision to start watching from; 0 for future changes only"),
];

const PEER_URLS: Flag = Flag::new("peer-urls", Kind::Text, "", "comma-separated peer URLs of the member");

const DEFRAG: &[Flag] = &[
    Flag::switch("cluster", "use all endpoints from the cluster's member list"),
    Flag::new("data-dir", Kind::Text, "", "data directory of a stopped member"),
];

const LEASES: &[Command] = &[
    leaf("grant", "<ttl>", "Grants a lease with a TTL in seconds", &[], Action::LeaseGrant),
    leaf("revoke", "<leaseID>", "Revokes a lease and deletes its keys", &[], Action::LeaseRevoke),
    leaf(
        "timetolive",
        "<leaseID> [options]",
        "Shows the remaining TTL of a lease",
        &[Flag::switch("keys", "also list the keys attached to the lease")],
        Action::LeaseTimeToLive,
    ),
    leaf("list", "", "Lists all leases", &[], Action::LeaseList),
    leaf(
        "keep-alive",
        "[options] <leaseID>",
        "Keeps a lease alive until interrupted",
        &[Flag::switch("once", "renew the lease once and exit")],
        Action::LeaseKeepAlive,
    ),
];

const MEMBERS: &[Command] = &[
    leaf(
        "add",
        "<memberName> [options]",
        "Adds a member to the cluster",
        &[Flag::switch("learner", "add the member as a non-voting learner"), PEER_URLS],
        Action::MemberAdd,
    ),
    leaf("remove", "<memberID>", "Removes a member from the cluster", &[], Action::MemberRemove),
    leaf(
        "update",
        "<memberID> [options]",
        "Updates a member's peer URLs",
        &[PEER_URLS],
        Action::MemberUpdate,
    ),
    leaf("list", "", "Lists all members", &[CONSISTENCY], Action::MemberList),
    leaf("promote", "<memberID>", "Promotes a learner to a voting member", &[], Action::MemberPromote),
];

const ENDPOINTS: &[Command] = &[
    leaf("health", "", "Checks the health of each endpoint, including alarms", &[], Action::EndpointHealth),
    Command {
        more: "The simple format has one line for each endpoint: endpoint, ID, version, DB size,\nis leader, \
             is learner, raft term, raft index, raft applied index, errors.",
        ..leaf("status", "", "Shows each endpoint's status", &[], Action::EndpointStatus)
    },
    leaf(
        "hashkv",
        "",
        "Prints the KV history hash of each endpoint",
        &[Flag::new("rev", Kind::Int, "0", "hash up to this revision; 0 for the latest")],
        Action::EndpointHashKv,
    ),
];

const ALARMS: &[Command] = &[
    leaf("disarm", "", "Disarms all alarms", &[], Action::AlarmDisarm),
    leaf("list", "", "Lists all alarms", &[], Action::AlarmList),
];

/// Returns the flags of `check perf` and `check datascale`, which differ only in `prefix`, the default for `--prefix`.
const fn check_flags(prefix: &'static str) -> [Flag; 4] {
    [
        Flag::new("load", Kind::Text, "s", "workload size: s (small), m (medium), l (large) or xl (xLarge)"),
        Flag::new("prefix", Kind::Text, prefix, "prefix for the test keys; it must be empty of keys"),
        Flag::switch("auto-compact", "compact the key history after the test"),
        Flag::switch("auto-defrag", "defragment the endpoints after the test"),
    ]
}

const CHECK_PERF: [Flag; 4] = check_flags("/etcdctl-check-perf/");
const CHECK_DATASCALE: [Flag; 4] = check_flags("/etcdctl-check-datascale/");

const CHECKS: &[Command] = &[
    Command {
        more: "Writes for a minute: 150, 1,000, 8,000 or 15,000 keys a second, from 50, 200, 500 or 1,000 clients.",
        ..leaf(
            "perf",
            "[options]",
            "Checks the cluster's write throughput and latency",
            &CHECK_PERF,
            Action::CheckPerf,
        )
    },
    Command {
        more: "Writes 10,000, 100,000, 1,000,000 or 3,000,000 keys of 1 KiB, and reads the first endpoint's \
             metrics.",
        ..leaf(
            "datascale",
            "[options]",
            "Measures a server's memory usage for a given number of keys",
            &CHECK_DATASCALE,
            Action::CheckDatascale,
        )
    },
];

const DOWNGRADES: &[Command] = &[
    leaf(
        "validate",
        "<TARGET_VERSION>",
        "Checks whether the cluster can be downgraded to the target version",
        &[],
        Action::DowngradeValidate,
    ),
    leaf(
        "enable",
        "<TARGET_VERSION>",
        "Starts a downgrade to the target version",
        &[],
        Action::DowngradeEnable,
    ),
    leaf("cancel", "", "Cancels the downgrade in progress", &[], Action::DowngradeCancel),
];

const COMMANDS: &[Command] = &[
    leaf("get", "[options] <key> [range_end]", "Reads a key or a range of keys", GET, Action::Get),
    Command {
        more: "Without <value> and without --ignore-value, the value is read from standard input.\n\
               A key or value that begins with '-' needs '--' before it:\n\n\
               $ put -- <key> <value>",
        ..leaf("put", "[options] <key> <value>", "Writes a key", PUT, Action::Put)
    },
    leaf("del", "[options] <key> [range_end]", "Deletes a key or a range of keys", DEL, Action::Del),
    undo::UNDO,
    own::ARCHIVE,
    own::QUOTA,
    leaf(
        "txn",
        "[options]",
        "Runs one transaction, read from standard input",
        &[Flag::switch("interactive", "prompt for the compares and the success and failure requests")
            .short('i')],
        Action::Txn,
    ),
    leaf(
        "compaction",
        "[options] <revision>",
        "Compacts the key history up to a revision",
        &[Flag::switch(
            "physical",
            "wait until the compacted revisions are physically removed from the backend",
        )],
        Action::Compaction,
    ),
    group("alarm", "Manages alarms", &[], ALARMS),
    leaf("defrag", "", "Defragments the backend of each endpoint to free disk space", DEFRAG, Action::Defrag),
    group(
        "endpoint",
        "Queries individual endpoints",
        &[Flag::switch("cluster", "use all endpoints from the cluster's member list")],
        ENDPOINTS,
    ),
    leaf("move-leader", "<memberID>", "Transfers leadership to another member", &[], Action::MoveLeader),
    leaf(
        "watch",
        "[options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
        "Watches keys or prefixes for events",
        WATCH,
        Action::Watch,
    ),
    leaf("version", "", "Prints the version", &[], Action::Version),
    group("lease", "Manages leases", &[], LEASES),
    Command {
        more: "Without a command, the lock is held until the process is interrupted. A command gets the \
             lock's key in\nETCD_LOCK_KEY and its revision in ETCD_LOCK_REV, and its exit code is passed \
             through.",
        ..leaf(
            "lock",
            "<lockname> [exec-command arg1 arg2 ...]",
            "Acquires a named lock",
            &[Flag::new(
                "ttl",
                Kind::Int,
                "10",
                "session TTL in seconds: the lock is released this long after the process dies",
            )],
            Action::Lock,
        )
    },
    leaf(
        "elect",
        "<election-name> [proposal]",
        "Campaigns in or observes a leader election",
        &[Flag::switch("listen", "observe the election without campaigning").short('l')],
        Action::Elect,
    ),
    leaf(
        "make-mirror",
        "[options] <destination>",
        "Mirrors keys and their updates to another cluster",
        copies::MIRROR,
        Action::MakeMirror,
    ),
    copies::COPY_V2,
    top::TOP,
    own::DOCTOR,
    copies::EXPORT,
    copies::IMPORT,
    own::TRIAL,
    group("check", "Runs performance checks against a cluster", &[], CHECKS),
    group("member", "Manages cluster membership", &[], MEMBERS),
    group("snapshot", "Manages snapshots", &[], snapshots::SNAPSHOT),
    Command {
        form: "<enable or disable>",
        ..group("auth", "Enables or disables authentication", &[], users::AUTH)
    },
    group("user", "Manages users", &[], users::USERS),
    group("role", "Manages roles", &[], users::ROLES),
    group("downgrade", "Manages cluster version downgrades", &[], DOWNGRADES),
    leaf("completion", completion::FORM, completion::ABOUT, &[], Action::Completion),
    leaf("help", "[command]", "Shows help for a command", &[], Action::Help),
    leaf("options", "", "Lists the global flags", &[], Action::Options),
];

/// The root of the command tree. It is named `etcdctl`, and carries the global flags.
pub static ROOT: Command = Command {
    name: "etcdctl",
    form: "",
    about: "A command-line client for the etcd v3 API",
    more: "",
    flags: &[],
    shared: GLOBAL_FLAGS,
    children: COMMANDS,
    action: None,
};

/// The command tree of `ctl`, wrapped for command lookup and shell completion.
pub const PROGRAM: Program<Action> = Program { root: &ROOT };

/// Finds the command that the arguments in `line` name. For an unknown command, the error is the complete message,
/// including suggestions.
pub fn find(line: &[String]) -> Result<Found, String> {
    PROGRAM.find(line)
}

/// Returns the help text of the command `found` in etcdctl's layout: tab-aligned sections such as NAME, USAGE and
/// OPTIONS.
pub fn usage(found: &Found) -> String {
    let command = found.command();
    let root = found.path.len() == 1;
    let mut out = String::new();
    let mut write_section = |header: &str, lines: &[String]| {
        let _ = writeln!(out, "{header}:");
        for line in lines {
            let _ = writeln!(out, "\t{line}");
        }
        out.push('\n');
    };

    let name = if root { ROOT.name.to_string() } else { found.name() };
    write_section("NAME", &[format!("{name} - {}", command.about)]);
    let full_name = found.name();
    let mut words = vec!["etcdctl", &full_name, command.form, "[flags]"];
    words.retain(|word| !word.is_empty());
    write_section("USAGE", &[words.join(" ")]);
    if root {
        write_section("VERSION", &[VERSION.into()]);
    }
    if command.action.is_none() {
        write_section("API VERSION", &[API_VERSION.into()]);
        let rows = if root {
            leaves()
        } else {
            rows(command.children.iter().map(|child| (child.name, child.about)))
        };
        write_section("COMMANDS", &columns(&rows));
    }
    if !command.more.is_empty() {
        write_section("DESCRIPTION", &command.more.lines().map(String::from).collect::<Vec<_>>());
    }

    let help = Flag::switch("help", "show this help").short('h');
    let own = command.flags.iter().chain(command.shared).copied().chain([help]);
    let _ = writeln!(out, "OPTIONS:\n{}", flag_lines(own));
    if !root {
        let inherited = found.path[..found.path.len() - 1].iter().flat_map(|command| command.shared).copied();
        let _ = writeln!(out, "GLOBAL OPTIONS:\n{}", flag_lines(inherited));
    }
    out
}

/// Returns the output of the `options` command: a list of the global flags.
pub fn options() -> String {
    format!(
        "The following options can be passed to any command:\n\n{}",
        flag_lines(GLOBAL_FLAGS.iter().copied())
    )
}

/// Formats one help line for each of `flags`, sorted by name.
fn flag_lines(flags: impl Iterator<Item = Flag>) -> String {
    let mut flags: Vec<Flag> = flags.collect();
    flags.sort_by_key(|flag| flag.name);
    let rows: Vec<_> = flags.iter().map(|flag| (flag_form(flag), flag.about.to_string())).collect();
    columns(&rows).into_iter().map(|line| line + "\n").collect()
}

/// Returns the full name (such as `lease grant`) and the description of every command that is not a group, sorted by
/// name.
fn leaves() -> Vec<(String, String)> {
    let mut rows = Vec::new();
    for command in COMMANDS {
        match command.children {
            [] => rows.push((command.name.to_string(), command.about.to_string())),
            children => rows.extend(
                children
                    .iter()
                    .map(|child| (format!("{} {}", command.name, child.name), child.about.to_string())),
            ),
        }
    }
    rows.sort();
    rows
}

fn rows(pairs: impl Iterator<Item = (&'static str, &'static str)>) -> Vec<(String, String)> {
    let mut rows: Vec<_> = pairs.map(|(name, about)| (name.to_string(), about.to_string())).collect();
    rows.sort();
    rows
}

fn flag_form(flag: &Flag) -> String {
    let short = match flag.short {
        Some(short) => format!(" -{short},"),
        None => "     ".into(),
    };
    let value = match flag.kind {
        Kind::Bool => format!("[={}]", flag.default),
        Kind::Text => format!("=\"{}\"", flag.default),
        Kind::Int | Kind::Duration => format!("={}", flag.default),
        Kind::List => format!("=[{}]", flag.default),
    };
    format!(" {short} --{}{value}", flag.name)
}

/// Formats each pair in `rows` as a line of two columns, with tabs to align the second column.
fn columns(rows: &[(String, String)]) -> Vec<String> {
    const TAB: usize = 8;
    let widest = rows.iter().map(|(first, _)| first.len() + 1).max().unwrap_or(0);
    let width = widest.next_multiple_of(TAB);
    let mut lines = Vec::with_capacity(rows.len());
    for (first, second) in rows {
        let tabs = "\t".repeat((width - first.len()).div_ceil(TAB));
        lines.push(format!("{first}{tabs}{second}"));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(text: &str) -> Vec<String> {
        text.split_whitespace().map(String::from).collect()
    }

    #[test]
    fn commands_are_found_by_unique_prefix_among_flags() {
        for (text, name, rest) in [
            ("put a b", "put", "a b"),
            ("vers", "version", ""),
            ("-w json --endpoints x --hex lease gr 10", "lease grant", "-w json --endpoints x --hex 10"),
            ("lease --hex list", "lease list", "--hex"),
            ("endpoint --cluster status", "endpoint status", "--cluster"),
            ("endpoint h", "endpoint", "h"),
            ("lease nosuch", "lease", "nosuch"),
            ("compact 5", "compaction", "5"),
            ("-- get", "", "-- get"),
            ("", "", ""),
        ] {
            let found = find(&line(text)).expect(text);
            assert_eq!((found.name().as_str(), found.line), (name, line(rest)), "{text}");
        }
    }

    #[test]
    fn unknown_commands_get_suggestions() {
        let refused = |text: &str| find(&line(text)).expect_err(text);
        assert_eq!(
            refused("versoin"),
            "unknown command \"versoin\" for \"etcdctl\"\n\nDid you mean this?\n\tversion\n"
        );
        assert_eq!(refused("nosuchcmd"), "unknown command \"nosuchcmd\" for \"etcdctl\"");
        // An unknown flag takes the next word as its value.
        assert_eq!(refused("--nosuchflag get foo"), "unknown command \"foo\" for \"etcdctl\"");
        assert!(refused("e").ends_with("Did you mean this?\n\tget\n\tdel\n\tendpoint\n\telect\n"));
    }

    #[test]
    fn help_sections_are_in_order() {
        let headers = |text: &str| -> Vec<String> {
            let found = find(&line(text)).expect("a command");
            let usage = usage(&found);
            usage.lines().filter(|l| !l.starts_with(['\t', ' ']) && !l.is_empty()).map(String::from).collect()
        };
        assert_eq!(headers(""), ["NAME:", "USAGE:", "VERSION:", "API VERSION:", "COMMANDS:", "OPTIONS:"]);
        assert_eq!(
            headers("lease"),
            ["NAME:", "USAGE:", "API VERSION:", "COMMANDS:", "OPTIONS:", "GLOBAL OPTIONS:"]
        );
        assert_eq!(headers("put"), ["NAME:", "USAGE:", "DESCRIPTION:", "OPTIONS:", "GLOBAL OPTIONS:"]);
        let put = usage(&find(&line("put")).expect("a command"));
        let (_, global) = put.split_once("GLOBAL OPTIONS:\n").expect("a block");
        assert_eq!(
            options().split_once("\n\n").expect("a head").1,
            global.trim_end_matches('\n').to_string() + "\n"
        );
    }
}
