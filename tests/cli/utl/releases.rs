//! Tests that this build reads what each earlier release wrote. `tests/fixtures/releases` has a tarball for each
//! release, with a data directory as `kill -9` left it, a backup, and that release's responses to a set of reads.
//!
//! From `format-3` on, a tarball also has a continuous backup. `format-3-v2`, also written by commit `6af470c`, adds v2
//! data and the responses at an earlier revision. `format-4` has a quota, and a saved key index with a key whose
//! tombstone a compaction has since removed. The continuous backup of its release is in `0.4.0`. From `format-5` on, the
//! backups are encrypted, and the tarball has their keys, which protect nothing else.
//!
//! To record the tarball of a new version, run `KONTIKI_RECORD=1 cargo test --test cli utl::releases`.
//! `KONTIKI_RECORD_AS=format-6` sets its name, and `KONTIKI_BIN` selects the release that writes it. A recorded tarball
//! never changes.

use std::{
    env, fs,
    path::{Path, PathBuf},
    thread,
};

use serde_json::Value;
use support::{
    http,
    process::{self, kontiki},
    wait::{block_on, eventually_blocking},
};

use super::server::{Server, succeed, text, utl};

const ROOT: &str = "--user=root:secret";

/// The flag that restores the revision at which `earlier-answers.txt` was recorded: after the continuous backup's
/// snapshot, and before its last delta.
const EARLIER: &str = "--revision=7";

fn archives() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/releases")
}

fn ctl(server: &Server, line: &str) -> String {
    server.ctl(&line.split(' ').collect::<Vec<_>>())
}

/// Returns the keys, leases, user, role and hash that `server` serves, as text. It omits what a restore changes, such
/// as member ids.
fn answers(server: &Server) -> String {
    let questions =
        ["get --from-key a", "get --from-key a --rev=4", "lease list", "user get reader", "role get reader"];
    let answers = questions.map(|question| ctl(server, &format!("{ROOT} {question}"))).concat();
    let hash = ctl(server, &format!("{ROOT} endpoint hashkv"));
    answers + hash.split_once(", ").expect("endpoint and hash").1
}

/// The keys and roles of the v2 store, without the remaining TTLs.
fn v2_answers(server: &Server) -> String {
    let paths = ["/v2/keys/?recursive=true&sorted=true", "/v2/keys/_hidden", "/v2/auth/roles"];
    let answers = paths.map(|path| block_on(http::get(server.url(), path))).concat();
    let ttl = regex::Regex::new(r#""ttl":[0-9]+,"#).expect("a valid expression");
    ttl.replace_all(&answers, "").into_owned()
}

fn v2_write(server: &Server, line: &str, body: &str) {
    let response = block_on(http::request(server.url(), line, body.as_bytes())).expect(line);
    assert!(response.starts_with("HTTP/1.0 20"), "{line}: {response}");
}

/// Waits until the continuous backup ends at `revision`.
fn await_backup(continuous: &Path, revision: i64) {
    eventually_blocking("the continuous backup", || {
        let listed =
            process::utl(["archive", "list", "-w", "json", text(continuous)]).run_blocking().result()?;
        let spans: Vec<Value> = serde_json::from_str(&listed).expect("JSON");
        if spans.iter().any(|span| span["toRevision"] == revision) { Ok(()) } else { Err(listed) }
    });
}

/// Writes v2 keys, v3 keys up to revision 6, a lease, a compaction, users and roles, enables auth, and adds a learner.
fn fill(server: &Server) {
    for line in [
        "PUT /v2/keys/dir/key?value=1",
        "PUT /v2/keys/empty?dir=true",
        "PUT /v2/keys/_hidden?value=1",
        "PUT /v2/keys/expiring?value=1&ttl=3000000000",
        "PUT /v2/keys/gone?value=1",
        "POST /v2/keys/queue?value=1",
    ] {
        v2_write(server, line, "");
    }
    let role = r#"{"role":"reader","permissions":{"kv":{"read":["/dir/*"]}}}"#;
    v2_write(server, "PUT /v2/auth/roles/reader", role);
    let granted = ctl(server, "lease grant 1000000");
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
        ctl(server, line);
    }
}

/// Records the fixture tarball `archive` for a release. A clean stop flushes the first writes and saves the key index,
/// and those writes are in the continuous backup's snapshot. The later writes are only in the WAL and the deltas.
fn record(archive: &Path) {
    let dir = tempfile::tempdir().expect("a directory");
    let [data, continuous, backup] = ["data", "archive", "backup.db"].map(|name| dir.path().join(name));
    let save =
        |name: &str, answered: String| fs::write(dir.path().join(name), answered).expect("there is room");
    let server = Server::start(&kontiki(), &data, &["--enable-v2", "--snapshot-count=10"]);
    fill(&server);
    server.stop();
    let [keys, new_key] = ["backup.key", "new.key"].map(|name| dir.path().join(name));
    utl(&["archive", "new-key", text(&keys)]);
    let key_flag = format!("--backup-key-file={}", text(&keys));
    let flags = ["--enable-v2", "--backup-max-lag=250ms", "--backup-url", text(&continuous), &key_flag];
    let server = Server::start(&kontiki(), &data, &flags);
    await_backup(&continuous, 6);
    v2_write(&server, "PUT /v2/keys/dir/key?value=2", "");
    ctl(&server, &format!("{ROOT} put b 1"));
    save("earlier-answers.txt", answers(&server));
    server.stop();
    utl(&["archive", "new-key", text(&new_key)]);
    let both = [&new_key, &keys].map(|path| fs::read_to_string(path).expect("a key file"));
    save("backup.key", both.concat());
    let server = Server::start(&kontiki(), &data, &flags);
    ctl(&server, &format!("{ROOT} archive snapshot"));
    ctl(&server, &format!("{ROOT} del b"));
    v2_write(&server, "DELETE /v2/keys/gone", "");
    v2_write(&server, "POST /v2/keys/queue?value=2", "");
    ctl(&server, &format!("{ROOT} put a 3"));
    await_backup(&continuous, 9);
    server.ctl(&[ROOT, "snapshot", "save", text(&backup), &key_flag]);
    save("answers.txt", answers(&server));
    save("v2.txt", v2_answers(&server));
    drop(server);
    // Exclude RocksDB's `LOG` files, which contain local paths.
    succeed("tar", ["-czSf", text(archive), "--exclude=LOG*", "-C", text(dir.path()), "."]);
}

#[test]
fn directories_and_backups_of_all_releases_are_read() {
    let name = env::var("KONTIKI_RECORD_AS").unwrap_or_else(|_| env!("CARGO_PKG_VERSION").into());
    let own = archives().join(format!("{name}.tar.gz"));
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

#[test]
fn the_v2_data_and_the_saved_index_of_format_3_are_read() {
    let dir = unpack(&archives().join("format-3-v2.tar.gz"));
    let server = Server::start(&kontiki(), &dir.path().join("data"), &["--enable-v2"]);
    assert_eq!(v2_answers(&server), fs::read_to_string(dir.path().join("v2.txt")).expect("what it answered"));
    v2_write(&server, "PUT /v2/keys/dir/key?value=3&prevValue=2", "");
    assert!(!server.log().contains("failed to load the saved key index"), "{}", server.log());
}

#[test]
fn member_upgraded_from_format_3_continues_its_backup_archive() {
    let dir = unpack(&archives().join("format-3-v2.tar.gz"));
    let continuous = dir.path().join("archive");
    let flags = ["--enable-v2", "--backup-max-lag=250ms", "--backup-url", text(&continuous)];
    let server = Server::start(&kontiki(), &dir.path().join("data"), &flags);
    ctl(&server, &format!("{ROOT} put a 4"));
    await_backup(&continuous, 10);
    server.stop();
    let done = process::utl(["archive", "verify", text(&continuous)]).run_blocking();
    assert!(done.out.lines().count() == 1 && done.out.contains("from revision 6 "), "{done:?}");
    assert!(done.err.contains("keys of the v2 API"), "{done:?}");
}

#[test]
fn the_quota_and_the_saved_index_of_format_4_are_read() {
    let dir = unpack(&archives().join("format-4.tar.gz"));
    let [data, backup, restored] = ["data", "backup.db", "restored"].map(|name| dir.path().join(name));
    utl(&["snapshot", "restore", text(&backup), "--data-dir", text(&restored)]);
    for data in [data, restored] {
        let server = Server::start(&kontiki(), &data, &[]);
        ctl(&server, &format!("{ROOT} auth disable"));
        assert_eq!(ctl(&server, "get gone --keys-only"), "");
        assert!(!server.log().contains("failed to load the saved key index"), "{}", server.log());
        let refused = server.try_ctl(&["put", "another", "1"]);
        assert!(refused.err.contains("quota of prefix"), "{refused:?}");
    }
}

fn unpack(archive: &Path) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    succeed("tar", ["-xzf", text(archive), "--no-same-owner", "-C", text(dir.path())]);
    dir
}

fn assert_is_read(archive: &Path) {
    let dir = unpack(archive);
    let [data, backup, restored, last] =
        ["data", "backup.db", "restored", "answers.txt"].map(|name| dir.path().join(name));
    let keys = dir.path().join("backup.key");
    let key_flag = format!("--backup-key-file={}", if keys.exists() { text(&keys) } else { "" });
    utl(&["snapshot", "restore", text(&backup), "--data-dir", text(&restored), &key_flag]);
    let mut directories = vec![(data, &last), (restored, &last)];
    let [continuous, replayed, rewound, earlier] =
        ["archive", "replayed", "rewound", "earlier-answers.txt"].map(|name| dir.path().join(name));
    if continuous.exists() {
        utl(&["archive", "verify", text(&continuous), &key_flag]);
        utl(&["archive", "restore", text(&continuous), "--data-dir", text(&replayed), &key_flag]);
        directories.push((replayed, &last));
    }
    if earlier.exists() {
        utl(&["archive", "restore", text(&continuous), EARLIER, "--data-dir", text(&rewound), &key_flag]);
        directories.push((rewound, &earlier));
    }
    for (data, answered) in directories {
        let answered = fs::read_to_string(answered).expect("what it answered");
        utl(&["verify", text(&data)]);
        let server = Server::start(&kontiki(), &data, &[]);
        // Read with auth disabled, because each login costs a bcrypt hash at the default cost. Root may read everything
        // anyway.
        assert_ne!(server.try_ctl(&["get", "a"]).code, Some(0), "authentication is enabled");
        ctl(&server, &format!("{ROOT} auth disable"));
        assert_eq!(answers(&server), answered, "{} of {}", data.display(), archive.display());
        ctl(&server, "auth enable");
        assert_eq!(ctl(&server, &format!("{ROOT} put a 4")), "OK\n");
    }
}
