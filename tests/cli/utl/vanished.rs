//! Tests that a running member exits and logs the reason when its files are deleted, moved, unmounted or corrupted from
//! outside.

use std::{fs, path::Path};

use support::process::{Program, kontiki};
use tempfile::tempdir;

use super::server::{Server, files, noise, succeed, text};

#[test]
fn member_exits_when_its_files_are_deleted_or_moved() {
    let scripts = [
        "rm -r data",
        "mv data moved",
        "mv data moved && cp -a moved data",
        "rm -r data/*",
        "rm -r log",
        "rm log/*.wal",
        "rm -r data/member/snap",
        "rm data/member/kontiki/*",
    ];
    let start = |script| {
        let dir = tempdir().expect("a directory");
        let wal = format!("--wal-dir={}/log", dir.path().display());
        let server = Server::start(&kontiki(), &dir.path().join("data"), &[&wal]);
        server.ctl(&["put", "key", "value"]);
        // `rm -r` fails if the member creates a file at the same moment.
        succeed("sh", ["-ec", &format!("cd \"$0\"; {script} || {{ {script}; }}"), text(dir.path())]);
        (dir, server, script)
    };
    for (dir, server, script) in scripts.map(start) {
        assert_eq!(server.await_exit(), Some(1), "{script}");
        let why =
            if script.contains("kontiki") { "CURRENT is missing" } else { "was deleted, moved or unmounted" };
        server.logs(&[text(dir.path()), why]);
    }
}

#[test]
#[ignore = "needs root, to mount"]
fn a_member_stops_when_its_disk_is_unmounted() {
    let dir = tempdir().expect("a directory");
    let script = r#"
        ip link set lo up; mount -t tmpfs disk "$1"
        "$0" --data-dir "$1" &
        until "$0" ctl put key value; do kill -0 $!; done
        umount --lazy "$1"; wait $!"#;
    let shell = Program::new("timeout").line("60 unshare -mn sh -ec").arg(script);
    let done = shell.arg(kontiki()).arg(dir.path()).run_blocking();
    assert!(done.code == Some(1) && done.err.contains("was deleted, moved or unmounted"), "{done:?}");
}

fn largest_table(data: &Path) -> std::path::PathBuf {
    let tables = files(&data.join("member/kontiki")).into_iter().filter(|file| text(file).ends_with(".sst"));
    tables.max_by_key(|file| file.metadata().expect("a file").len()).expect("a table file")
}

#[test]
fn defrag_of_a_corrupt_backend_fails_and_the_member_exits() {
    let dir = tempdir().expect("a directory");
    let server = Server::start(&kontiki(), dir.path(), &[]);
    (0..4).for_each(|n| assert!(server.put(&format!("key{n}"), &noise(200_000))));
    server.ctl(&["defrag", "--command-timeout=30s"]);
    let table = largest_table(dir.path());
    let file = fs::File::options().write(true).open(&table).expect("it is ours");
    std::os::unix::fs::FileExt::write_all_at(&file, b"damage", 300_000).expect("it is so long");
    assert_ne!(server.try_ctl(&["defrag"]).code, Some(0));
    assert_eq!(server.await_exit(), Some(1));
    server.logs(&["the backend is corrupt", text(&table)]);
}
