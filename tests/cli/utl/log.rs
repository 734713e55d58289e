//! Tests that the revisions that `utl log` shows for WAL entries equal those that a real server returned for the same
//! requests.

use std::path::Path;

use serde_json::Value;
use support::process::{self, etcd, kontiki};

use super::server::{Server, text, utl};

/// Runs each of `lines` as a `ctl` command, and returns the revision of each response.
fn request(server: &Server, lines: &[&str]) -> Vec<Value> {
    let revision = |line: &&str| {
        let response = server.0.ctl().line(line).arg("-wjson").succeed_blocking();
        serde_json::from_str::<Value>(&response).expect("invalid JSON")["header"]["revision"].take()
    };
    lines.iter().map(revision).collect()
}

fn logged(data: &Path) -> Vec<Value> {
    let log = process::utl(["log", text(data), "--type=put,delete", "-wjson"]).run_blocking();
    assert_eq!((log.code, log.err.as_str()), (Some(0), ""));
    log.out
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).expect("invalid JSON")["revision"].take())
        .collect()
}

fn shows_revisions(program: &Path) {
    let dir = tempfile::tempdir().expect("a directory");
    let [first, restored, backup] = ["first", "restored", "backup.db"].map(|name| dir.path().join(name));
    let server = Server::start(program, &first, &[]);
    let mut expected = request(&server, &["put a 1", "del nothing", "put a 1", "del a", "del a", "put b 1"]);
    server.ctl(&["compact", "5", "--physical"]);
    server.ctl(&["snapshot", "save", text(&backup)]);
    server.stop();
    assert_eq!(logged(&first), expected);
    assert!(utl(&["log", text(&first)]).contains(" delete \"a\" => revision 4\n"));

    // This log does not begin with an empty store.
    let tool =
        if program == kontiki() { process::utl([""; 0]) } else { process::Program::new(etcd("etcdutl")) };
    tool.args(["snapshot", "restore", text(&backup), "--data-dir", text(&restored)]).succeed_blocking();
    let server = Server::start(program, &restored, &[]);
    expected = request(&server, &["put a 1", "put a 1", "put c 1"]);
    server.ctl(&["compact", "8", "--physical"]);
    expected.extend(request(&server, &["del a --from-key", "del a --from-key", "put a 1"]));
    server.stop();
    let server = Server::start(program, &restored, &[]);
    expected.extend(request(&server, &["put d 1", "del nothing", "del d"]));
    // The WAL records that the last write is committed only when another entry follows it.
    server.ctl(&["alarm", "list"]);
    server.ctl(&["alarm", "list"]);
    drop(server);
    assert_eq!(logged(&restored), expected);

    for backend in ["member/kontiki", "member/snap"] {
        let _ = std::fs::remove_dir_all(restored.join(backend));
    }
    let alone = process::utl(["log", text(&restored)]).run_blocking();
    assert!(alone.out.contains("put \"d\"") && !alone.out.contains("=> revision"), "{alone:?}");
    assert!(alone.code == Some(0) && alone.err.contains("revisions are not known"), "{alone:?}");
}

#[test]
fn log_shows_the_revisions_that_kontiki_returned() {
    shows_revisions(&kontiki());
}

#[test]
#[ignore = "needs etcd"]
fn log_shows_the_revisions_that_etcd_returned() {
    shows_revisions(&etcd("etcd"));
}
