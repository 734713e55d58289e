//! This build reads what each release has written. `tests/fixtures/releases` has an archive for each: a data directory
//! as `kill -9` left it, a backup, and what that release answered.
//!
//! A new version gets its archive from `KONTIKI_RECORD=1 cargo test --test cli utl::releases`. An archive never changes.

use std::{
    env, fs,
    path::{Path, PathBuf},
    thread,
};

use support::process::kontiki;

use super::server::{Server, succeed, text, utl};

const ROOT: &str = "--user=root:secret";

fn archives() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/releases")
}

fn ctl(server: &Server, line: &str) -> String {
    server.ctl(&line.split(' ').collect::<Vec<_>>())
}

/// What a server holds, but for what a restore changes.
fn answers(server: &Server) -> String {
    let questions =
        ["get --from-key a", "get --from-key a --rev=4", "lease list", "user get reader", "role get reader"];
    let answers = questions.map(|question| ctl(server, &format!("{ROOT} {question}"))).concat();
    let hash = ctl(server, &format!("{ROOT} endpoint hashkv"));
    answers + hash.split_once(", ").expect("endpoint and hash").1
}

/// Writes one of each kind of thing. A stop flushes the first ones; the last ones are in the log alone.
fn record(archive: &Path) {
    let dir = tempfile::tempdir().expect("a directory");
    let flags = ["--snapshot-count=10"];
    let server = Server::start(&kontiki(), &dir.path().join("data"), &flags);
    let granted = ctl(&server, "lease grant 1000000");
    let leased = format!("put leased 1 --lease={}", granted.split(' ').nth(1).expect("its id"));
    for line in [
        "put a 1",
        "put a 2",
        "put gone 1",
        "del gone",
        &leased,
        "compact 3 --physical",
        "user add root:secret",
        "user add reader:secret",
        "role add reader",
        "role grant-permission reader read a b",
        "user grant-role reader reader",
        "auth enable",
        &format!("{ROOT} member add far --learner --peer-urls=http://127.0.0.1:1"),
    ] {
        ctl(&server, line);
    }
    server.stop();
    let server = Server::start(&kontiki(), &dir.path().join("data"), &[]);
    ctl(&server, &format!("{ROOT} put a 3"));
    server.ctl(&[ROOT, "snapshot", "save", text(&dir.path().join("backup.db"))]);
    fs::write(dir.path().join("answers.txt"), answers(&server)).expect("there is room");
    drop(server);
    // RocksDB's notes for people name this machine's paths.
    succeed("tar", ["-czSf", text(archive), "--exclude=LOG*", "-C", text(dir.path()), "."]);
}

#[test]
fn directories_and_backups_of_all_releases_are_read() {
    let own = archives().join(concat!(env!("CARGO_PKG_VERSION"), ".tar.gz"));
    if !own.exists() {
        assert!(
            env::var_os("KONTIKI_RECORD").is_some(),
            "{} is missing: KONTIKI_RECORD=1 writes it",
            own.display()
        );
        record(&own);
    }
    thread::scope(|scope| {
        for archive in fs::read_dir(archives()).expect("the archives") {
            scope.spawn(|| assert_is_read(&archive.expect("an archive").path()));
        }
    });
}

fn assert_is_read(archive: &Path) {
    let dir = tempfile::tempdir().expect("a directory");
    succeed("tar", ["-xzf", text(archive), "--no-same-owner", "-C", text(dir.path())]);
    let [data, backup, restored, answered] =
        ["data", "backup.db", "restored", "answers.txt"].map(|name| dir.path().join(name));
    let answered = fs::read_to_string(answered).expect("what it answered");
    utl(&["snapshot", "restore", text(&backup), "--data-dir", text(&restored)]);
    let mut directories = vec![data, restored];
    // From format 3 on there is a continuous backup, too.
    let [continuous, replayed] = ["archive", "replayed"].map(|name| dir.path().join(name));
    if continuous.exists() {
        utl(&["archive", "restore", text(&continuous), "--data-dir", text(&replayed)]);
        directories.push(replayed);
    }
    for data in directories {
        utl(&["verify", text(&data)]);
        let server = Server::start(&kontiki(), &data, &[]);
        // Each login takes a hash of the default cost. Root may read everything anyway.
        assert_ne!(server.try_ctl(&["get", "a"]).code, Some(0), "authentication is enabled");
        ctl(&server, &format!("{ROOT} auth disable"));
        assert_eq!(answers(&server), answered, "{} of {}", data.display(), archive.display());
        ctl(&server, "auth enable");
        assert_eq!(ctl(&server, &format!("{ROOT} put a 4")), "OK\n");
    }
}
