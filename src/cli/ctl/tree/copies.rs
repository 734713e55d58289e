//! Declares the flags and help text of the commands that copy keys, such as `ctl make-mirror` and `ctl export`, for
//! the command tree in the parent module.

use super::{Action, Command, leaf};
use crate::cli::gnu_flags::{Flag, Kind};

pub(super) const MIRROR: &[Flag] = &[
    Flag::new("prefix", Kind::Text, "", "mirror only keys with this prefix"),
    Flag::new("rev", Kind::Int, "0", "revision to start mirroring from; 0 copies all keys first"),
    Flag::new(
        "max-txn-ops",
        Kind::Int,
        "128",
        "maximum number of operations per transaction at the destination",
    ),
    Flag::new("dest-prefix", Kind::Text, "", "prefix that replaces --prefix at the destination"),
    Flag::switch("no-dest-prefix", "remove --prefix from the keys at the destination"),
    Flag::new("dest-cert", Kind::Text, "", "TLS client certificate file for the destination"),
    Flag::new("dest-key", Kind::Text, "", "private key file for --dest-cert"),
    Flag::new("dest-cacert", Kind::Text, "", "CA bundle for verifying the destination's certificate"),
    Flag::new(
        "dest-insecure-transport",
        Kind::Bool,
        "true",
        "connect without TLS, unless another option requires it",
    ),
    Flag::new("dest-user", Kind::Text, "", "user for the destination, in the form name[:password]"),
    Flag::new("dest-password", Kind::Text, "", "password for --dest-user, which is then a name only"),
];

const FROM_V2: &[Flag] = &[
    Flag::new("dest-prefix", Kind::Text, "", "prefix to put before each v2 path"),
    Flag::switch("dry-run", "list the keys that would be written, and write nothing"),
    Flag::switch("overwrite", "replace v3 keys that differ, and give keys with a TTL new leases"),
    Flag::new("v2-endpoints", Kind::List, "", "endpoints of the source, if not those of --endpoints"),
    Flag::new("v2-cacert", Kind::Text, "", "CA bundle for verifying the source's certificate"),
    Flag::new("v2-cert", Kind::Text, "", "TLS client certificate file for the source"),
    Flag::new("v2-key", Kind::Text, "", "private key file for --v2-cert"),
    Flag::new("v2-user", Kind::Text, "", "user of the v2 API, in the form name[:password]"),
    Flag::new("v2-password", Kind::Text, "", "password for --v2-user, which is then a name only"),
];

pub(super) const COPY_V2: Command = Command {
    more: "Copies all v2 keys, or those at and below each path. A v3 key is the v2 path after --dest-prefix.\n\
           A key gets a lease for the first TTL to end, its own or that of a directory above it.\n\
           The v2 keys stay. An interrupted copy continues when it is run again.\n\n\
           Without --v2-cacert, --v2-cert and --v2-key, the source is reached with the destination's TLS settings.",
    ..leaf(
        "copy-v2",
        "[options] [path...]",
        "Copies v2 keys into v3, with TTLs as leases",
        FROM_V2,
        Action::CopyV2,
    )
};

pub(super) const EXPORT: Command = Command {
    more: "The file has the format of get --prefix -w json, and only its owner may read it.\n\
           The prefix '' stands for all keys, and the file - for standard output.",
    ..leaf(
        "export",
        "[options] <prefix> <file>",
        "Writes the keys with a prefix to a file, all at one revision",
        &[Flag::new("rev", Kind::Int, "0", "revision to export, if not the latest")],
        Action::Export,
    )
};

const IMPORT_FLAGS: &[Flag] = &[
    Flag::new("prefix", Kind::Text, "", "refuse a file that has keys without this prefix"),
    Flag::switch("with-leased", "also create keys that had a lease, although they then never expire"),
    Flag::switch("base64", "confirm that fields which look like plain text are base64"),
    Flag::switch("dry-run", "show the plan, and change nothing"),
    Flag::switch("yes", "carry out the plan without asking").short('y'),
    Flag::switch("list-all", "list all keys that differ, not only the first 20 of each kind"),
];

pub(super) const IMPORT: Command = Command {
    more: "Shows which keys are new or changed, and asks before it writes them. It deletes nothing, and is not atomic.\n\
           New keys get no lease, and changed ones keep theirs. A key that changes after the plan is left alone.\n\
           The file - stands for standard input.",
    ..leaf(
        "import",
        "[options] <file>",
        "Writes the keys of an export to the cluster",
        IMPORT_FLAGS,
        Action::Import,
    )
};
