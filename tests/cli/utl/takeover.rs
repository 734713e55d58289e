//! Tests the checks that precede the takeover of an etcd data directory, with real processes. `--take-over-etcd` runs
//! them before it converts anything, and `--check-takeover` runs only the checks.

use std::{
    collections::BTreeMap,
    fs,
    net::TcpListener,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

use kontiki::{
    raft::{Entry, Payload},
    storage::{
        OsDisk,
        wal::{Wal, WalOptions},
    },
};
use support::{
    http,
    process::{self, Output, Program, etcd, kontiki},
    server::Member,
    wait::block_on,
};

use super::{
    etcd::{RESTORED, contents, exported, fill, resume},
    server::{Server, saved, succeed, text, utl},
};

/// Returns `path` and everything below it, each with (length, ctime in seconds, nanoseconds of the ctime), to detect
/// any change.
fn listing(path: &Path) -> BTreeMap<PathBuf, (u64, i64, i64)> {
    let found = path.symlink_metadata().expect("it is there");
    let mut all = BTreeMap::from([(path.to_owned(), (found.len(), found.ctime(), found.ctime_nsec()))]);
    if found.is_dir() {
        for entry in fs::read_dir(path).expect("it is there") {
            all.extend(listing(&entry.expect("an entry").path()));
        }
    }
    all
}

/// Creates a data directory in etcd's format under `dir`, from the etcd 3.5.1 snapshot fixture, and returns its path.
fn etcds_directory(dir: &Path) -> PathBuf {
    let (ours, theirs) = (dir.join("ours"), dir.join("theirs"));
    utl(&["snapshot", "restore", text(&saved()), "--data-dir", text(&ours)]);
    utl(&["export", "--data-dir", text(&ours), "--output-dir", text(&theirs)]);
    theirs
}

fn check(data: &Path, flags: &[&str]) -> Output {
    Program::kontiki().args(["--check-takeover", "--data-dir", text(data)]).args(flags).run_blocking()
}

#[track_caller]
fn assert_problems(done: &Output, expected: &[&str]) {
    let problems: Vec<_> = done.out.lines().filter(|line| line.starts_with("problem: ")).collect();
    let missing: Vec<_> =
        expected.iter().filter(|part| !problems.iter().any(|line| line.contains(**part))).collect();
    assert!(missing.is_empty() && problems.len() == expected.len(), "{missing:?}:\n{}{}", done.out, done.err);
    assert_eq!(done.code, Some(i32::from(!expected.is_empty())), "{done:?}");
}

/// Asserts that a takeover of `data` with `flags` fails with the text `expected`, and leaves etcd's files unchanged.
#[track_caller]
fn assert_refused(data: &Path, flags: &[&str], expected: &str) {
    let before = listing(&data.join("member"));
    let member = Member::new().data_dir(data).flags(RESTORED).flag("--take-over-etcd");
    let done = member.flags(flags).program().run_blocking();
    assert!(done.code == Some(1) && done.err.contains(expected), "{flags:?}: {done:?}");
    assert_eq!(listing(&data.join("member")), before, "{flags:?}");
    assert!(!data.join("takeover.part").exists() && !data.join("etcd.old/member").exists(), "{flags:?}");
}

#[test]
fn check_takeover_reads_flags_env_and_config_file_and_changes_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = etcds_directory(dir.path());
    let (file, log) = (dir.path().join("etcd.yml"), dir.path().join("etcd.log"));
    fs::write(&file, format!("data-dir: {}\nlog-outputs: [{}]\n", text(&data), text(&log))).expect("a file");
    // The port is in use, as it is while etcd runs.
    let port = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("https://{}", port.local_addr().expect("it is bound"));
    let before = listing(dir.path());
    let flags =
        ["--listen-client-urls", &url, "--advertise-client-urls", &url, "--auto-tls", "--peer-auto-tls"];
    for done in [
        check(&data, &[&flags[..], &["--take-over-etcd"]].concat()),
        Program::kontiki().env("ETCD_DATA_DIR", &data).arg("--check-takeover").run_blocking(),
        Program::kontiki().args(["--config-file", text(&file), "--check-takeover"]).run_blocking(),
    ] {
        assert_problems(&done, &[]);
        assert!(done.out.contains(&format!("{} can be taken over: member ", text(&data))), "{done:?}");
    }
    assert_eq!(listing(dir.path()), before);

    assert_problems(&check(&dir.path().join("typo"), &[]), &["typo is not a data directory of etcd"]);
    let done = check(&dir.path().join("ours"), &[]);
    assert!(done.code == Some(0) && done.out.contains("is already a Kontiki data directory"), "{done:?}");
}

#[test]
fn check_takeover_lists_all_problems_at_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = etcds_directory(dir.path());
    fs::create_dir(data.join("proxy")).expect("a directory");
    for name in ["one", "other"] {
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).expect("a certificate");
        fs::write(dir.path().join(format!("{name}.pem")), made.cert.pem()).expect("a file");
        fs::write(dir.path().join(format!("{name}.key")), made.signing_key.serialize_pem()).expect("a file");
    }
    let flags = "--no-such-flag value --snapshot-count=many --enable-v2 --v2-deprecation=gone --election-timeout=1 \
                 --quota-backend-bytes=1000 --listen-client-urls=https://127.0.0.1:1 --advertise-client-urls=https://127.0.0.1:1 \
                 --cert-file=one.pem --key-file=other.key --trusted-ca-file=no-ca.pem --peer-cert-file=no-peer.pem \
                 --peer-key-file=one.key --auth-token=jwt,priv-key=no-jwt.key,sign-method=RS256 \
                 --log-outputs=no-dir/etcd.log";
    let check =
        Program::kontiki().env("ETCD_MAX_WALS", "some").args(["--check-takeover", "--data-dir", text(&data)]);
    let done = check.line(flags).current_dir(dir.path()).run_blocking();
    let expected = [
        "not defined: -no-such-flag",
        "-snapshot-count",
        "--enable-v2",
        "ETCD_MAX_WALS",
        "--election-timeout",
        "--quota-backend-bytes",
        "other.key",
        "no-ca.pem",
        "no-peer.pem",
        "no-jwt.key",
        "no-dir",
        "both member and proxy directories exist",
    ];
    assert_problems(&done, &expected);
    assert!(done.out.ends_with("can't be taken over: 12 problems\n"), "{done:?}");
}

#[test]
fn takeover_converts_nothing_if_the_server_could_not_start_afterwards() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = etcds_directory(dir.path());
    let port = TcpListener::bind("127.0.0.1:0").expect("a port");
    let used = format!("--listen-metrics-urls=http://{}", port.local_addr().expect("it is bound"));
    for (flags, expected) in [
        (&[used.as_str()][..], "address already in use"),
        (&["--peer-cert-file=/no/peer.pem", "--peer-key-file=/no/peer.key"], "/no/peer."),
        (&["--auth-token=jwt,priv-key=/no/jwt.key,sign-method=RS256"], "/no/jwt.key"),
        (&["--quota-backend-bytes=1000"], "raise --quota-backend-bytes"),
        (
            &["--enable-distributed-tracing", "--distributed-tracing-address=a b:1"],
            "distributed-tracing-address",
        ),
    ] {
        assert_refused(&data, flags, expected);
    }
}

#[test]
fn takeover_accepts_a_wal_dir_that_is_an_alias_of_the_default() {
    let dir = tempfile::tempdir().expect("a directory");
    let (data, before) = exported(dir.path());
    let wal = data.join("../theirs/member/wal");
    let flags = ["--take-over-etcd", "--wal-dir", text(&wal)];
    assert_eq!(contents(&resume(&kontiki(), &data, &flags)), before);
}

#[test]
fn unknown_entries_and_corrupt_rows_are_found_before_the_conversion() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = etcds_directory(dir.path());
    let (mut wal, log) = Wal::open(OsDisk, &data.join("member/wal"), WalOptions::default()).expect("a log");
    // An operation in field 999, as a later etcd might write one.
    let payload = Payload::Command(b"\xba\x3e\x00"[..].into());
    let entry = Entry { term: log.start.last.term, index: log.start.last.index.next(), payload };
    wal.append(&[entry], Some(log.hard_state), true).expect("no fault");
    drop(wal);
    // Corrupt a revision's row: make the length of its key exceed the size of the row.
    let database = data.join("member/snap/db");
    let mut bytes = fs::read(&database).expect("it is there");
    let at = bytes.windows(4).position(|part| part == b"\x0a\x02k4").expect("the key is there");
    bytes[at + 1] = 0x7f;
    fs::write(&database, bytes).expect("it can be written");

    let expected = ["(field 999) unknown to this version", "of etcd's database: revision"];
    assert_problems(&check(&data, &[]), &expected);
    let import = process::utl(["import", "--data-dir", text(&data)]).run_blocking();
    for text in expected {
        assert!(import.code != Some(0) && import.err.contains(text), "{import:?}");
        assert_refused(&data, &[], text);
    }
}

#[test]
#[ignore = "needs a real etcd"]
fn check_takeover_passes_while_etcd_writes_and_compacts() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let server = Server::start(&etcd("etcd"), &data, &["--snapshot-count=20", "--backend-batch-limit=1"]);
    fill(&server);
    // The same flags as the running etcd has.
    let check = server.member.clone().binary(kontiki()).flag("--check-takeover").program();
    let stop = AtomicBool::new(false);
    let checks: Vec<_> = std::thread::scope(|scope| {
        scope.spawn(|| {
            let value = "x".repeat(100_000);
            // `fill` has compacted at 40, and has written more than 60 revisions.
            for n in (41..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                server.ctl(&["put", &format!("load/{}", n % 20), &value]);
                server.ctl(&["compaction", &n.to_string()]);
            }
        });
        let checks = (0..4).map(|_| check.run_blocking()).collect();
        stop.store(true, Ordering::Relaxed);
        checks
    });
    checks.iter().for_each(|done| assert_problems(done, &[]));
    let import = process::utl(["import", "--data-dir", text(&data)]).run_blocking();
    assert!(import.err.contains("is in use: stop etcd first"), "{import:?}");
}

#[test]
#[ignore = "needs a real etcd, with etcd-3.5.1 beside it"]
fn takeover_keeps_v2_keys_or_fails_if_v2_deprecation_forbids_them() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("data");
    let flags = ["--enable-v2", "--snapshot-count=30"];
    let server = Server::start(&etcd("etcd-3.5.1"), &data, &flags);
    let v2 = |request: &str| {
        let answer = block_on(http::request(server.url(), request, &[])).expect("a response");
        assert!(answer.starts_with("HTTP/1.0 20"), "{answer}");
    };
    v2("PUT /v2/keys/in/snapshot?value=1");
    v2("PUT /v2/keys/deleted/later?value=1");
    fill(&server);
    v2("PUT /v2/keys/log?value=1");
    v2("DELETE /v2/keys/deleted?recursive=true");
    let before = contents(&server);
    server.stop();
    let forbid = ["--v2-deprecation=write-only"];
    assert_problems(&check(&data, &forbid), &["v2 API (2 keys, such as \"/in/snapshot\")"]);
    assert_refused(&data, &forbid, "disallowed custom content");
    assert_problems(&check(&data, &[]), &[]);
    let server = resume(&kontiki(), &data, &["--take-over-etcd", "--enable-v2"]);
    let keys = block_on(http::get(server.url(), "/v2/keys?recursive=true"));
    assert!(keys.contains("/in/snapshot") && keys.contains("/log") && !keys.contains("deleted"), "{keys}");
    assert_eq!(contents(&server), before);
}

#[test]
#[ignore = "needs root"]
fn check_takeover_and_import_report_a_small_or_read_only_disk() {
    let dir = tempfile::tempdir().expect("a directory");
    etcds_directory(dir.path());
    for (mounts, expected) in [
        (
            "mkdir small; mount -t tmpfs -o size=80m none small; cp -a theirs small; cd small",
            "free disk space",
        ),
        ("mount --bind theirs theirs; mount -o remount,bind,ro theirs", "can't write to theirs"),
    ] {
        let script = format!(
            "set -e; {mounts}; ! \"$0\" --check-takeover --data-dir theirs; ! \"$0\" utl import --data-dir theirs; ls theirs"
        );
        let shell = Program::new("unshare").args(["--mount", "sh", "-c", &script]).arg(kontiki());
        let done = shell.current_dir(dir.path()).run_blocking();
        assert!(done.out.contains(expected) && done.err.contains(expected), "{mounts}: {done:?}");
        assert!(done.out.ends_with("\nmember\n"), "{mounts}: {done:?}");
    }
}

#[test]
#[ignore = "needs root"]
fn import_run_as_root_keeps_the_owner_of_etcds_files() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = etcds_directory(dir.path());
    succeed("chown", ["-R", "4321:4322", text(&data)]);
    assert!(check(&data, &[]).out.contains("warning: etcd's files belong to user 4321"));
    utl(&["import", "--data-dir", text(&data)]);
    for path in listing(&data).keys() {
        let found = path.metadata().expect("it is there");
        assert_eq!((found.uid(), found.gid()), (4321, 4322), "{}", path.display());
    }
}
