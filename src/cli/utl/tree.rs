//! The commands and flags of `kontiki utl`: those of etcdutl, and Kontiki's additions. The command-line parser, the
//! help and shell completion all use these tables.

use crate::cli::{
    backup_key, completion,
    gnu_flags::{Flag, Kind},
    tree::{self, Program, group, leaf},
};

/// Identifies the `utl` command to run. `run` in the parent module dispatches on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Action {
    SnapshotStatus,
    SnapshotRestore,
    SnapshotSave,
    ArchiveList,
    ArchiveVerify,
    ArchiveRestore,
    ArchiveNewKey,
    HashKv,
    Keys,
    Verify,
    Log,
    Import,
    Export,
    Defrag,
    Backup,
    Salvage,
    Survivors,
    ForceNewCluster,
    Migrate,
    Version,
    Completion,
    Help,
}

impl Action {
    /// Returns the names of the flags that this command requires, in alphabetical order.
    pub fn required(self) -> &'static [&'static str] {
        match self {
            Self::SnapshotRestore | Self::Import | Self::Defrag | Self::ForceNewCluster => &["data-dir"],
            Self::Backup => &["backup-dir", "data-dir"],
            Self::Salvage => &["data-dir", "output"],
            Self::Migrate => &["data-dir", "target-version"],
            Self::Export => &["data-dir", "output-dir"],
            Self::SnapshotStatus
            | Self::SnapshotSave
            | Self::ArchiveList
            | Self::ArchiveVerify
            | Self::ArchiveRestore
            | Self::ArchiveNewKey
            | Self::HashKv
            | Self::Keys
            | Self::Verify
            | Self::Log
            | Self::Survivors
            | Self::Version
            | Self::Completion
            | Self::Help => &[],
        }
    }
}

/// A command or group in the command tree of `kontiki utl`.
type Command = tree::Command<Action>;

/// The flags of `snapshot restore`, shared by `utl` and `ctl`.
pub const RESTORE: &[Flag] = &[
    backup_key::FLAG,
    Flag::new("bump-revision", Kind::Int, "0", "Amount to add to the snapshot's latest revision"),
    Flag::new("data-dir", Kind::Text, "", "Data directory to create; it must be empty or not exist"),
    Flag::new(
        "initial-advertise-peer-urls",
        Kind::Text,
        "http://localhost:2380",
        "Comma-separated peer URLs of this member",
    ),
    Flag::new(
        "initial-cluster",
        Kind::Text,
        "default=http://localhost:2380",
        "Initial members of the new cluster, as comma-separated name=URL pairs",
    ),
    Flag::new(
        "initial-cluster-token",
        Kind::Text,
        "etcd-cluster",
        "Unique token per cluster, so that clusters with the same URLs get different IDs",
    ),
    Flag::new("initial-memory-map-size", Kind::Int, "0", "Accepted for compatibility; has no effect"),
    Flag::switch(
        "mark-compacted",
        "Mark all revisions before the bumped one as compacted (required with --bump-revision)",
    ),
    Flag::new("name", Kind::Text, "default", "This member's name"),
    Flag::switch("skip-hash-check", "Accept a snapshot without a hash, such as a copied db file"),
    Flag::new(
        "wal-dir",
        Kind::Text,
        "",
        "WAL directory, if not inside --data-dir; it must be empty or not exist",
    ),
];

const SNAPSHOT: &[Command] = &[
    // etcdutl keeps this command only to point to `etcdctl snapshot save`, and hides it from the help.
    leaf("save", "<filename>", "", &[], Action::SnapshotSave),
    leaf(
        "restore",
        "<filename> --data-dir {output dir} [options]",
        "Restores a snapshot into the data directory of a new cluster's member",
        RESTORE,
        Action::SnapshotRestore,
    ),
    leaf(
        "status",
        "<filename>",
        "Shows a snapshot's hash, revision, key count and size",
        &[backup_key::FLAG],
        Action::SnapshotStatus,
    ),
];

const TIMELINE: Flag = Flag::new("timeline", Kind::Text, "", "Only this timeline, by name or number");

const TEMP_DIR: Flag =
    Flag::new("temp-dir", Kind::Text, "", "Directory for a copy of the store, if not TMPDIR");

const ARCHIVE: &[Command] = &[
    leaf(
        "list",
        "<backup URL>",
        "Shows the spans of revisions and times that can be restored",
        &[backup_key::FLAG, Flag::switch("objects", "List each snapshot and delta instead"), TIMELINE],
        Action::ArchiveList,
    ),
    leaf(
        "new-key",
        "<key file>",
        "Creates a file with a new secret key for --backup-key-file, and prints the public key",
        &[],
        Action::ArchiveNewKey,
    ),
    Command {
        // `archive restore` also accepts the flags of `snapshot restore`.
        shared: RESTORE,
        ..leaf(
            "restore",
            "<backup URL>",
            "Restores a moment into the --data-dir of a new cluster's member, or into the snapshot file --output",
            &[
                Flag::switch(
                    "auto-bump",
                    "Bump the revision far above all that the archive has seen, and mark the earlier ones as compacted",
                ),
                Flag::switch(
                    "dry-run",
                    "Replay in a temporary directory, show the moment, and create nothing",
                ),
                Flag::new("index", Kind::Int, "0", "Restore the moment after this Raft entry"),
                Flag::new("output", Kind::Text, "", "Snapshot file to create, in place of a data directory"),
                Flag::new(
                    "revision",
                    Kind::Int,
                    "0",
                    "Restore this revision, and not the end of the archive",
                ),
                Flag::new(
                    "temp-dir",
                    Kind::Text,
                    "",
                    "Directory for temporary files; by default they are beside --data-dir",
                ),
                Flag::new("time", Kind::Text, "", "Restore this time, such as 2026-03-01T14:30:00Z"),
                Flag::new(
                    "timeline",
                    Kind::Text,
                    "",
                    "Timeline, by name or number; required if more than one could be meant",
                ),
            ],
            Action::ArchiveRestore,
        )
    },
    leaf(
        "verify",
        "<backup URL>",
        "Reads all objects, and reports those that are damaged or missing",
        &[
            backup_key::FLAG,
            Flag::new(
                "max-age",
                Kind::Duration,
                "0s",
                "Fail if the cluster was last seen longer ago than this",
            ),
            Flag::switch(
                "replay",
                "Also apply all entries, and compare the result with that of the newest snapshot",
            ),
            TEMP_DIR,
            TIMELINE,
        ],
        Action::ArchiveVerify,
    ),
];

const DATA_DIR: Flag = Flag::new("data-dir", Kind::Text, "", "Data directory of a stopped member");

const WAL_DIR: Flag = Flag::new("wal-dir", Kind::Text, "", "WAL directory, if not inside the data directory");

const COMMANDS: &[Command] = &[
    group("archive", "Reads the archive of a continuous backup (--backup-url)", &[], ARCHIVE),
    leaf(
        "backup",
        "",
        "Copies a member's data, v2 keys included, into a new single-member data directory",
        &[
            Flag::new("backup-dir", Kind::Text, "", "Data directory to create"),
            Flag::new(
                "backup-wal-dir",
                Kind::Text,
                "",
                "WAL directory to create, if not inside --backup-dir",
            ),
            DATA_DIR,
            WAL_DIR,
            Flag::new("with-v3", Kind::Bool, "true", "Copy the v3 data, too"),
        ],
        Action::Backup,
    ),
    leaf(
        "defrag",
        "",
        "Defragments a stopped member's backend to free disk space",
        &[DATA_DIR, WAL_DIR],
        Action::Defrag,
    ),
    leaf(
        "migrate",
        "",
        "Checks that a data directory is compatible with an etcd version",
        &[
            DATA_DIR,
            Flag::switch("force", "Accepted for compatibility; has no effect"),
            Flag::new("target-version", Kind::Text, "", "Target etcd version, as X.Y"),
        ],
        Action::Migrate,
    ),
    leaf(
        "import",
        "",
        "Converts a stopped etcd member's data directory to Kontiki's format",
        &[DATA_DIR, WAL_DIR],
        Action::Import,
    ),
    leaf(
        "export",
        "",
        "Exports a stopped member's data as an etcd data directory",
        &[DATA_DIR, Flag::new("output-dir", Kind::Text, "", "Data directory to create for etcd"), WAL_DIR],
        Action::Export,
    ),
    leaf(
        "salvage",
        "",
        "Saves the intact data of a corrupt data directory as a backup, and reports what is lost",
        &[DATA_DIR, Flag::new("output", Kind::Text, "", "Backup file to create"), WAL_DIR],
        Action::Salvage,
    ),
    leaf(
        "survivors",
        "<data directory, or a file with this command's JSON>...",
        "Compares the members that are left of a cluster, and names the one to force",
        &[WAL_DIR],
        Action::Survivors,
    ),
    leaf(
        "force-new-cluster",
        "",
        "Makes a running managed member without a quorum a cluster of one, unless a running peer has a newer log",
        &[
            Flag::switch("cancel", "Instead, let a member that waits after a refused request start as usual"),
            Flag::new("data-dir", Kind::Text, "", "Data directory of a running `kontiki managed`"),
            Flag::new(
                "timeout",
                Kind::Duration,
                "1m0s",
                "How long to wait for the member's decision, and then for its start",
            ),
        ],
        Action::ForceNewCluster,
    ),
    leaf(
        "verify",
        "<snapshot or data directory>",
        "Checks all data for corruption, and reports it down to the key",
        &[backup_key::FLAG, WAL_DIR],
        Action::Verify,
    ),
    leaf(
        "log",
        "<data directory or backup URL>",
        "Prints the Raft entries in a member's WAL or an archive, with the revision after each",
        &[
            backup_key::FLAG,
            Flag::new("from", Kind::Int, "0", "First index to print"),
            Flag::new("prefix", Kind::Text, "", "Only entries that may change keys with this prefix"),
            Flag::new("since", Kind::Text, "", "For an archive: only entries from this time on"),
            TEMP_DIR,
            TIMELINE,
            Flag::new("to", Kind::Int, "0", "Last index to print; 0 for no limit"),
            Flag::new("type", Kind::List, "", "Only entries of these types, such as put or member"),
            WAL_DIR,
        ],
        Action::Log,
    ),
    leaf(
        "hashkv",
        "<snapshot or data directory>",
        "Prints the KV history hash",
        &[
            backup_key::FLAG,
            Flag::new("rev", Kind::Int, "0", "Hash up to this revision; 0 for the latest"),
            WAL_DIR,
        ],
        Action::HashKv,
    ),
    leaf(
        "keys",
        "<snapshot or data directory>",
        "Counts keys and their sizes by prefix",
        &[
            backup_key::FLAG,
            Flag::new("depth", Kind::Int, "1", "Number of key segments that form a prefix"),
            Flag::new("separator", Kind::Text, "/", "Separator between key segments"),
            WAL_DIR,
        ],
        Action::Keys,
    ),
    group("snapshot", "Manages snapshots", &[], SNAPSHOT),
    leaf("version", "", "Prints the version", &[], Action::Version),
    leaf("completion", completion::FORM, completion::ABOUT, &[], Action::Completion),
    leaf("help", "[command]", "Shows help for a command", &[], Action::Help),
];

static ROOT: Command = Command {
    name: "etcdutl",
    form: "",
    about: "Offline tools for snapshots and data directories",
    more: "",
    flags: &[],
    shared: &[
        Flag::new(
            "timeout",
            Kind::Duration,
            "0s",
            "How long defrag waits for the member to stop; 0 for no limit",
        ),
        Flag::new(
            "write-out",
            Kind::Text,
            "simple",
            "Output format: fields, json, protobuf, simple or table",
        )
        .short('w'),
    ],
    children: COMMANDS,
    action: None,
};

/// The complete command tree of `kontiki utl`.
pub const PROGRAM: Program<Action> = Program { root: &ROOT };
