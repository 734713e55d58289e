//! Damages each file of a real data directory (missing, empty, truncated or with a flipped bit), and runs the `utl`
//! commands and a server on it. Each must either return the right data or fail, and must destroy nothing.
//!
//! `KONTIKI_DAMAGE_PLACES=N` truncates and flips each file at N offsets instead of one.

use std::{
    collections::BTreeMap,
    env, fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use kontiki::{
    interchange::bbolt::Database,
    storage::{Disk as _, OpenMode, OsDisk, RocksBackend},
    table::{Scan, Table, Tables},
};
use support::process::{self, Output, kontiki};
use tempfile::tempdir;

use super::server::{Server, files, noise, succeed, text, utl};

fn try_utl(args: &[&str]) -> Output {
    let done = process::utl(args).run_blocking();
    assert!(matches!(done.code, Some(0 | 1)) && !done.err.contains("panicked"), "{args:?}: {done:?}");
    done
}

fn ctl(server: &Server, lines: &[&str]) {
    for line in lines {
        server.ctl(&line.split(' ').collect::<Vec<_>>());
    }
}

/// Returns the keys, leases, users, roles and hash that `server` serves, as text. Returns `None` if a request fails, as
/// when the server exits on reading damaged data.
fn served(server: &Server) -> Option<String> {
    let questions = ["get --from-key a -w fields", "lease list", "user list", "role list", "endpoint hashkv"];
    let mut all = String::new();
    for question in questions {
        let done = server.try_ctl(&question.split(' ').chain(["--command-timeout=20s"]).collect::<Vec<_>>());
        (done.code == Some(0)).then_some(())?;
        all.extend(done.out.replace(server.address(), "").lines().filter(|line| !line.contains("RaftTerm")));
    }
    Some(all)
}

/// Returns the backend rows that a backup must preserve, as (table, key, value).
fn rows(tables: &impl Tables) -> Vec<(Table, Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    for table in [Table::Rev, Table::Lease, Table::Auth, Table::AuthUsers, Table::AuthRoles] {
        let scanned = tables.scan(table, b"", None, &mut |key, value| {
            rows.push((table, key.to_vec(), value.to_vec()));
            Ok(Scan::Continue)
        });
        scanned.expect("it can be read");
    }
    rows
}

fn rows_of_backup(file: &Path) -> Vec<(Table, Vec<u8>, Vec<u8>)> {
    rows(&Database::open(OsDisk.open(file, OpenMode::Read).expect("a file"), "backup").expect("a database"))
}

/// Returns each file under `dir` with (inode, nanoseconds of the modification time, contents), to detect any change.
fn contents(dir: &Path) -> BTreeMap<PathBuf, (u64, i64, Vec<u8>)> {
    let of = |file: PathBuf| {
        let found = file.metadata().expect("a file");
        (file.clone(), (found.ino(), found.mtime_nsec(), fs::read(file).expect("a file")))
    };
    files(dir).into_iter().map(of).collect()
}

fn used(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// An undamaged data directory, with the results that the server and the `utl` commands give for it.
struct Intact {
    data: PathBuf,
    served: String,
    rows: Vec<(Table, Vec<u8>, Vec<u8>)>,
    hash: String,
    keys: String,
    log: String,
}

impl Intact {
    /// Creates the data directory of a member that was killed, with some data in its backend and more only in its WAL.
    /// If `restored` is true, the member came from a backup, so its WAL alone can't rebuild the backend.
    fn new(dir: &Path, restored: bool) -> Self {
        let (mut data, backup) = (dir.join("first"), dir.join("backup.db"));
        let mut server = Server::start(&kontiki(), &data, &["--bcrypt-cost=4"]);
        let lease = server.ctl(&["lease", "grant", "1000000"]);
        let leased = format!("put leased 1 --lease={}", lease.split(' ').nth(1).expect("its id"));
        ctl(
            &server,
            &["put a 1", "put a 2", "put gone 1", &leased, "user add reader:secret", "role add reader"],
        );
        (0..4).for_each(|n| assert!(server.put(&format!("large{n}"), &noise(20_000))));
        if restored {
            server.ctl(&["snapshot", "save", text(&backup)]);
            data = dir.join("restored");
            utl(&["snapshot", "restore", text(&backup), "--data-dir", text(&data)]);
        } else {
            server.stop();
        }
        server = Server::start(&kontiki(), &data, &[]);
        ctl(&server, &["put a 3", "del gone", "put b 1"]);
        // The WAL records that the last write is committed only when another entry follows it.
        ctl(&server, &["alarm list", "alarm list"]);
        server.ctl(&["snapshot", "save", text(&backup)]);
        let served = served(&server).expect("it serves");
        drop(server);
        // The kill may have interrupted a refresh of member/snap/db. Every start deletes such a leftover, even a start
        // that fails.
        for leftover in
            files(&data.join("member/snap")).iter().filter(|file| text(file).contains("/snap/tmp"))
        {
            fs::remove_file(leftover).expect("it is ours");
        }
        // Cutting off most of the preallocated zeros makes the WAL much faster to read.
        for segment in files(&data.join("member/wal")) {
            let file = fs::File::options().write(true).open(segment).expect("a segment");
            file.set_len(256 << 10).expect("it gets shorter");
        }
        let [hash, keys] = ["hashkv", "keys"].map(|command| utl(&[command, text(&backup)]));
        Self { log: utl(&["log", text(&data)]), data, served, rows: rows_of_backup(&backup), hash, keys }
    }

    /// Runs the `utl` commands and a server on the damaged directory `data`, and asserts that each returns the right
    /// data or fails without destroying any. Returns whether `salvage` recovered all rows.
    fn check_commands(&self, data: &Path, what: &str) -> bool {
        let (out, before) = (tempdir().expect("a directory"), contents(data));
        let [copy, exported, saved] = ["copy", "exported", "saved.db"].map(|name| out.path().join(name));
        let (dir, mut refused) = (text(data), false);
        let mut check = |args: &[&str], right: &dyn Fn(&str) -> bool| {
            let done = try_utl(args);
            assert!(done.code != Some(0) || right(&done.out), "{what}: {args:?} is wrong: {done:?}");
            assert!(contents(data) == before, "{what}: {args:?} has changed the directory");
            refused |= done.code != Some(0);
        };
        check(&["hashkv", dir], &|out| out == self.hash);
        check(&["keys", dir], &|out| out == self.keys);
        // Damage to the backend may hide revisions, but changes none.
        check(&["log", dir], &|out| {
            let fits =
                |(line, intact): (&str, &str)| line == intact || intact.split(" => ").next() == Some(line);
            out.lines().count() == self.log.lines().count() && out.lines().zip(self.log.lines()).all(fits)
        });
        check(&["backup", "--data-dir", dir, "--backup-dir", text(&copy)], &|_| {
            rows(&RocksBackend::open(&copy.join("member/kontiki"), &Default::default()).expect("tables"))
                == self.rows
        });
        check(&["export", "--data-dir", dir, "--output-dir", text(&exported)], &|_| {
            utl(&["import", "--data-dir", text(&exported)]);
            utl(&["hashkv", text(&exported)]) == self.hash
        });
        let good = try_utl(&["verify", dir]).code == Some(0);
        assert!(!(good && refused), "{what}: verify finds nothing, but another command refuses");
        let salvage = try_utl(&["salvage", "--data-dir", dir, "--output", text(&saved)]);
        assert_eq!(salvage.code, Some(0), "{what}: {salvage:?}");
        let whole = rows_of_backup(&saved) == self.rows;
        let admits = salvage.out.contains("Lost: ");
        assert!(admits != salvage.out.contains("Nothing is lost"), "{what}: {salvage:?}");
        assert!(whole || admits && !good, "{what}: {salvage:?}");
        assert!(contents(data) == before, "{what}: verify or salvage has changed the directory");

        let defragmented = out.path().join("defragmented");
        succeed("cp", ["-a", dir, text(&defragmented)]);
        let untouched = contents(&defragmented);
        if try_utl(&["defrag", "--data-dir", text(&defragmented)]).code == Some(0) {
            assert_eq!(utl(&["hashkv", text(&defragmented)]), self.hash, "{what}: after defrag");
        } else {
            assert!(
                contents(&defragmented) == untouched,
                "{what}: defrag refuses, and has changed the directory"
            );
        }

        let server = Server::begin(&kontiki(), data, &[]);
        match server.try_wait().map(|_| served(&server)) {
            Ok(Some(served)) => assert_eq!(served, self.served, "{what}"),
            // The server started, and found the damage in a later read.
            Ok(None) => {
                assert!(!good && server.await_exit() == Some(1), "{what}: it does not answer");
                let tables =
                    before.keys().filter(|file| file.extension().is_some_and(|ending| ending == "sst"));
                assert!(tables.clone().all(|file| file.exists()), "{what}: a table file is gone");
            }
            Err(log) => {
                assert!(!good && server.await_exit() == Some(1), "{what}: verify finds nothing, but: {log}");
                assert!(
                    contents(data) == before,
                    "{what}: the start refuses, and has changed the directory: {log}"
                );
            }
        }
        whole
    }

    /// Applies the kind of damage named `only` to each file in turn, in a copy of the directory, and checks all
    /// commands on it. Returns the cases in which `salvage` could not recover all rows.
    fn try_all(&self, only: &str) -> Vec<String> {
        let places: usize = env::var("KONTIKI_DAMAGE_PLACES").map_or(1, |n| n.parse().expect("a number"));
        let (mut losses, mut cases) = (Vec::new(), 0);
        for file in files(&self.data) {
            let (name, bytes) =
                (file.strip_prefix(&self.data).expect("it is there"), fs::read(&file).expect("a file"));
            let mut kinds = vec![("missing", None)];
            if !bytes.is_empty() {
                kinds.push(("empty", Some(Vec::new())));
                // Spare the very end of the WAL: a crash may lose that too, so damage there can't be detected.
                let end = used(&bytes).saturating_sub(if text(name).ends_with(".wal") { 200 } else { 0 });
                kinds.push(("cut", Some(bytes[..end.saturating_sub(20)].to_vec())));
                for place in 1..=places {
                    let (at, mut flipped) = (end * place / (places + 1), bytes.clone());
                    flipped[at] ^= 0x10;
                    kinds.push(("flipped", Some(flipped)));
                    kinds.extend((places > 1).then(|| ("cut", Some(bytes[..at].to_vec()))));
                }
            }
            for (n, (kind, damaged)) in kinds.into_iter().enumerate().filter(|(_, (kind, _))| *kind == only) {
                let dir = tempdir().expect("a directory");
                let data = dir.path().join("data");
                succeed("cp", ["-a", text(&self.data), text(&data)]);
                let file = data.join(name);
                damaged
                    .map_or_else(|| fs::remove_file(&file), |bytes| fs::write(&file, bytes))
                    .expect("it is ours");
                let what = format!("{} {kind} ({n})", name.display());
                losses.extend((!self.check_commands(&data, &what)).then_some(what));
                cases += 1;
            }
        }
        assert!(cases > 0, "no damage is called {only}");
        losses
    }
}

fn damage_a_member_with_its_whole_wal(kind: &str) {
    let dir = tempdir().expect("a directory");
    let losses = Intact::new(dir.path(), false).try_all(kind);
    assert!(losses.iter().all(|what| what.contains(".wal")), "the log had all: {losses:?}");
    let flipped = losses.iter().filter(|what| what.contains("flipped"));
    assert!(
        flipped.count() == 0 || env::var_os("KONTIKI_DAMAGE_PLACES").is_some(),
        "the tables had that: {losses:?}"
    );
}

fn damage_a_restored_member(kind: &str) {
    let dir = tempdir().expect("a directory");
    let losses = Intact::new(dir.path(), true).try_all(kind);
    assert!(losses.iter().all(|what| what.contains(".wal") || what.contains(".sst")), "{losses:?}");
}

macro_rules! kinds {
    ($($kind:ident)*) => {
        $(mod $kind {
            #[test]
            fn damaged_file_never_yields_wrong_data_in_a_member_with_its_whole_wal() {
                super::damage_a_member_with_its_whole_wal(stringify!($kind));
            }

            #[test]
            fn damaged_file_never_yields_wrong_data_in_a_restored_member() {
                super::damage_a_restored_member(stringify!($kind));
            }
        })*
    };
}

kinds! { missing empty cut flipped }

/// Flips one bit at the first occurrence of `needle` in `file`.
fn flip(file: &Path, needle: &[u8]) {
    let mut bytes = fs::read(file).expect("a file");
    let at = bytes.windows(needle.len()).position(|part| part == needle).expect("the file has it");
    bytes[at] ^= 1;
    fs::write(file, bytes).expect("it is ours");
}

/// Runs `utl salvage` on `data`, restores the resulting backup, and starts a member on it. Returns the member and the
/// salvage report.
fn salvaged(data: &Path) -> (Server, String) {
    let (saved, restored) = (data.with_extension("db"), data.with_extension("restored"));
    let report = utl(&["salvage", "--data-dir", text(data), "--output", text(&saved)]);
    assert!(
        try_utl(&["salvage", "--data-dir", text(data), "--output", text(&saved)])
            .err
            .contains("already exists")
    );
    utl(&["snapshot", "restore", text(&saved), "--data-dir", text(&restored)]);
    (Server::start(&kontiki(), &restored, &[]), report)
}

#[test]
fn salvage_stops_at_a_gap_in_the_log_and_lists_what_follows() {
    let dir = tempdir().expect("a directory");
    let data = dir.path().join("data");
    ctl(
        &Server::start(&kontiki(), &data, &[]),
        &["put a kept", "put b damaged", "put c after", "alarm list"],
    );
    flip(&files(&data.join("member/wal"))[0], b"damaged");
    let refusal = Server::begin(&kontiki(), &data, &[]).try_wait().expect_err("the WAL is corrupt");
    assert!(refusal.contains("kontiki utl salvage"), "{refusal}");
    let (server, report) = salvaged(&data);
    assert_eq!(server.ctl(&["get", "--from-key", "a"]), "a\nkept\n");
    for part in
        ["Damaged: record checksum mismatch", "revision 2,", "Lost: WAL entries ", "put \"c\" (5 bytes)"]
    {
        assert!(report.contains(part), "{report}");
    }
}

#[test]
fn salvage_skips_a_damaged_backend_block_and_reports_the_loss() {
    let dir = tempdir().expect("a directory");
    let intact = Intact::new(dir.path(), true);
    let value = intact
        .rows
        .iter()
        .map(|(.., value)| value)
        .filter(|value| value.len() > 20_000)
        .nth(1)
        .expect("large1");
    let largest =
        files(&intact.data.join("member/kontiki")).into_iter().filter(|file| text(file).ends_with(".sst"));
    flip(
        &largest.max_by_key(|file| file.metadata().expect("a file").len()).expect("a file"),
        &value[9_000..9_016],
    );
    let (server, report) = salvaged(&intact.data);
    assert!(report.contains("Lost: changes of keys after revision 6 and before revision 8\n"), "{report}");
    let keys = server.ctl(&["get", "--from-key", "a", "--keys-only"]);
    assert_eq!(
        keys.split_whitespace().collect::<Vec<_>>(),
        ["a", "b", "large0", "large2", "large3", "leased"]
    );
}

#[test]
fn server_does_not_start_if_the_newest_wal_segment_is_missing() {
    let dir = tempdir().expect("a directory");
    let data = dir.path().join("data");
    let server = Server::start(&kontiki(), &data, &[]);
    while files(&data.join("member/wal")).len() < 2 {
        assert!(server.put("key", &vec![1; 1_500_000]));
    }
    ctl(&server, &["put key last", "put key later"]);
    drop(server);
    fs::remove_file(&files(&data.join("member/wal"))[1]).expect("it is ours");
    let refusal = Server::begin(&kontiki(), &data, &[]).try_wait().expect_err("a write would be lost");
    assert!(
        refusal.contains("segment 0000000000000001-*.wal") && refusal.contains("is missing"),
        "{refusal}"
    );
}

#[test]
fn commands_refuse_the_directory_of_a_running_member() {
    let dir = tempdir().expect("a directory");
    let (data, out) = (dir.path().join("data"), dir.path().join("out"));
    let _server = Server::start(&kontiki(), &data, &[]);
    let (data, out) = (text(&data), text(&out));
    for args in [
        &["verify", data][..],
        &["hashkv", data],
        &["keys", data],
        &["export", "--data-dir", data, "--output-dir", out],
        &["salvage", "--data-dir", data, "--output", out],
    ] {
        let done = try_utl(args);
        assert!(done.code == Some(1) && done.err.contains("in use by another process"), "{args:?}: {done:?}");
    }
}

#[test]
#[ignore = "needs root, to mount"]
fn commands_that_read_work_on_a_read_only_mount() {
    let dir = tempdir().expect("a directory");
    let intact = Intact::new(dir.path(), false);
    let script = r#"
        mount --bind -o ro "$1" "$1"; if touch "$1/file" 2>/dev/null; then exit 1; fi
        { "$0" utl verify "$1"; "$0" utl keys "$1"; "$0" utl log "$1"
          "$0" utl export --data-dir "$1" --output-dir "$2/exported"
          "$0" utl backup --data-dir "$1" --backup-dir "$2/copy"
          "$0" utl salvage --data-dir "$1" --output "$2/saved.db"; } >&2
        for source in "$1" "$2/copy" "$2/saved.db"; do "$0" utl hashkv "$source"; done"#;
    let hashes = succeed(
        "unshare",
        ["-m", "sh", "-ec", script, text(&kontiki()), text(&intact.data), text(dir.path())],
    );
    assert_eq!(hashes, intact.hash.repeat(3));
}
