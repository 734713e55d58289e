//! The table of etcdutl's commands.

use crate::cli::{
    completion,
    gnu_flags::{Flag, Kind},
    tree::{self, Program, group, leaf},
};

/// What a command does; `run` in the parent module matches on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Action {
    SnapshotStatus,
    SnapshotRestore,
    SnapshotSave,
    HashKv,
    Keys,
    Verify,
    Log,
    Import,
    Export,
    Defrag,
    Backup,
    Salvage,
    Migrate,
    Version,
    Completion,
    Help,
}

impl Action {
    /// The flags that the command requires, sorted.
    pub fn required(self) -> &'static [&'static str] {
        match self {
            Self::SnapshotRestore | Self::Import | Self::Defrag => &["data-dir"],
            Self::Backup => &["backup-dir", "data-dir"],
            Self::Salvage => &["data-dir", "output"],
            Self::Migrate => &["data-dir", "target-version"],
            Self::Export => &["data-dir", "output-dir"],
            Self::SnapshotStatus
            | Self::SnapshotSave
            | Self::HashKv
            | Self::Keys
            | Self::Verify
            | Self::Log
            | Self::Version
            | Self::Completion
            | Self::Help => &[],
        }
    }
}

/// A command of etcdutl.
type Command = tree::Command<Action>;

/// Flags of `snapshot restore`, which etcdctl has, too.
pub const RESTORE: &[Flag] = &[
    Flag::new("bump-revision", Kind::Int, "0", "How much to add to the newest revision of the snapshot"),
    Flag::new("data-dir", Kind::Text, "", "Directory to create; it must be empty or missing"),
    Flag::new(
        "initial-advertise-peer-urls",
        Kind::Text,
        "http://localhost:2380",
        "This member's peer URLs, separated by commas",
    ),
    Flag::new(
        "initial-cluster",
        Kind::Text,
        "default=http://localhost:2380",
        "All members of the new cluster as name=URL, separated by commas",
    ),
    Flag::new(
        "initial-cluster-token",
        Kind::Text,
        "etcd-cluster",
        "Another token for each cluster; clusters with the same URLs then differ",
    ),
    Flag::new("initial-memory-map-size", Kind::Int, "0", "Accepted as etcdutl does; it has no effect"),
    Flag::switch(
        "mark-compacted",
        "Compact all revisions before the raised one (required with --bump-revision)",
    ),
    Flag::new("name", Kind::Text, "default", "This member's name"),
    Flag::switch("skip-hash-check", "Accept a snapshot without a hash, such as a copied db file"),
    Flag::new("wal-dir", Kind::Text, "", "Directory for the log, if not in --data-dir"),
];

const SNAPSHOT: &[Command] = &[
    // etcdutl has this command only to say where it has moved, and does not list it.
    leaf("save", "<filename>", "", &[], Action::SnapshotSave),
    leaf(
        "restore",
        "<filename> --data-dir {output dir} [options]",
        "Makes a member of a new cluster from a snapshot",
        RESTORE,
        Action::SnapshotRestore,
    ),
    leaf("status", "<filename>", "Shows what a snapshot holds", &[], Action::SnapshotStatus),
];

const DATA_DIR: Flag = Flag::new("data-dir", Kind::Text, "", "Data directory of a stopped member");

const WAL_DIR: Flag =
    Flag::new("wal-dir", Kind::Text, "", "Directory of its log, if it is not in --data-dir");

const COMMANDS: &[Command] = &[
    leaf(
        "backup",
        "",
        "Copies a stopped member's data into a cluster of its own",
        &[
            Flag::new("backup-dir", Kind::Text, "", "Data directory to make"),
            Flag::new("backup-wal-dir", Kind::Text, "", "Directory for its log, if not in --backup-dir"),
            DATA_DIR,
            WAL_DIR,
            Flag::new(
                "with-v3",
                Kind::Bool,
                "true",
                "Accepted for etcd's sake; there is nothing else to copy",
            ),
        ],
        Action::Backup,
    ),
    leaf("defrag", "", "Frees unused disk space of a stopped member", &[DATA_DIR, WAL_DIR], Action::Defrag),
    leaf(
        "migrate",
        "",
        "Says that a data directory suits a version of etcd",
        &[
            DATA_DIR,
            Flag::switch("force", "Accepted for etcd's sake"),
            Flag::new("target-version", Kind::Text, "", "The version, as X.Y"),
        ],
        Action::Migrate,
    ),
    leaf(
        "import",
        "",
        "Takes over the data directory of a stopped etcd",
        &[DATA_DIR, WAL_DIR],
        Action::Import,
    ),
    leaf(
        "export",
        "",
        "Makes a data directory for etcd",
        &[DATA_DIR, Flag::new("output-dir", Kind::Text, "", "Where to make it"), WAL_DIR],
        Action::Export,
    ),
    leaf(
        "salvage",
        "",
        "Makes a backup of what is sound in a damaged data directory, and says what is lost",
        &[DATA_DIR, Flag::new("output", Kind::Text, "", "Backup file to make"), WAL_DIR],
        Action::Salvage,
    ),
    leaf(
        "verify",
        "<snapshot or data directory>",
        "Checks all data, and names what is damaged, down to the key",
        &[WAL_DIR],
        Action::Verify,
    ),
    leaf(
        "log",
        "<data directory>",
        "Prints the entries of a member's log",
        &[
            Flag::new("from", Kind::Int, "0", "First index"),
            Flag::new("prefix", Kind::Text, "", "Only entries that may change keys with this prefix"),
            Flag::new("to", Kind::Int, "0", "Last index; 0 for all"),
            Flag::new("type", Kind::List, "", "Only these types, such as put or member"),
        ],
        Action::Log,
    ),
    leaf(
        "hashkv",
        "<snapshot or data directory>",
        "Shows the hash of the key history",
        &[Flag::new("rev", Kind::Int, "0", "Hash up to this revision; 0 for the newest"), WAL_DIR],
        Action::HashKv,
    ),
    leaf(
        "keys",
        "<snapshot or data directory>",
        "Counts keys and their sizes by prefix",
        &[
            Flag::new("depth", Kind::Int, "1", "How many parts of a key make a prefix"),
            Flag::new("separator", Kind::Text, "/", "The text that ends each part of a key"),
            WAL_DIR,
        ],
        Action::Keys,
    ),
    group("snapshot", "Commands about snapshots", &[], SNAPSHOT),
    leaf("version", "", "Prints the version", &[], Action::Version),
    leaf("completion", completion::FORM, completion::ABOUT, &[], Action::Completion),
    leaf("help", "[command]", "Shows how a command is used", &[], Action::Help),
];

static ROOT: Command = Command {
    name: "etcdutl",
    form: "",
    about: "Works on snapshots and data directories, without a server",
    more: "",
    flags: &[],
    shared: &[Flag::new(
        "write-out",
        Kind::Text,
        "simple",
        "Output format: fields, json, protobuf, simple or table",
    )
    .short('w')],
    children: COMMANDS,
    action: None,
};

/// The program.
pub const PROGRAM: Program<Action> = Program { root: &ROOT };
