//! Tests `ctl undo`, which restores keys to an earlier revision from the cluster's history, a snapshot file or a backup
//! archive. It runs as a process against real Kontiki and etcd servers.

use std::{ffi::OsStr, io::Write as _, os::unix::ffi::OsStrExt as _, process::Stdio};

use kontiki::wire::etcdserverpb::{self as pb, kv_client::KvClient, request_op::Request};
use serde_json::{Value, json};
use support::{
    certs::Authority,
    process::{Output, Process, Program, etcd},
    server::{Member, Server},
    wait::eventually,
};

pub async fn run_all(ctl: &Program, lines: &[&str]) {
    for line in lines {
        ctl.clone().line(line).succeed().await;
    }
}

async fn run(server: &Server, line: &str) -> Output {
    server.ctl().line(line).run().await
}

async fn succeed(server: &Server, line: &str) -> String {
    server.ctl().line(line).succeed().await
}

#[track_caller]
pub fn assert_fails(output: &Output, code: i32, text: &str) {
    assert!(output.code == Some(code) && output.err.contains(text), "{text}: {output:?}");
}

/// Grants a lease, and returns its ID in hexadecimal.
async fn grant(server: &Server) -> String {
    succeed(server, "lease grant 10000").await.split(' ').nth(1).expect("no lease ID").into()
}

/// Puts the keys `k0000`, `k0001`, ... with values of the given `sizes`, `at_once` keys per transaction. Returns the
/// last revision.
async fn fill(server: &Server, sizes: &[usize], at_once: usize) -> i64 {
    let put = |(n, size): (usize, &usize)| {
        let (key, value) = (format!("k{n:04}").into(), vec![b'a' + (n % 26) as u8; *size].into());
        pb::RequestOp {
            request: Some(Request::RequestPut(pb::PutRequest { key, value, ..Default::default() })),
        }
    };
    let (mut client, mut revision) = (KvClient::new(server.channel()), 0);
    for ops in sizes.iter().enumerate().map(put).collect::<Vec<_>>().chunks(at_once) {
        let response = client.txn(pb::TxnRequest { success: ops.to_vec(), ..Default::default() }).await;
        revision = response.expect("txn failed").into_inner().header.expect("no header").revision;
    }
    revision
}

/// Returns the non-zero key counts from the last line of the output of `undo -w json`.
fn counts(output: &str) -> Value {
    let mut line: Value =
        serde_json::from_str(output.lines().last().expect("no output")).expect("invalid JSON");
    line["keys"].as_object_mut().expect("no counts").retain(|_, count| *count != 0);
    line["keys"].take()
}

async fn undoes_a_deletion(member: Member) {
    let server = member.start().await;
    let (live, lost) = (grant(&server).await, grant(&server).await);
    let (with_live, with_lost) =
        (format!("put /a/live 1 --lease={live}"), format!("put /a/lost 1 --lease={lost}"));
    let before = ["put /a/again old", "put /a/plain 1", "put /a/same 1", &with_live, &with_lost, "put /b 1"];
    let after = ["del /a/ --prefix", "put /a/again new", "put /a/new 1", "put /a/same 1", "del /b"];
    run_all(&server.ctl(), &[&before[..], &after, &[&format!("lease revoke {lost}")]].concat()).await;
    let contents = async || run(&server, "get / --prefix").await.one_line().expect("get failed");
    let damaged = contents().await;

    let listed = succeed(&server, "undo /a/ --prefix").await;
    let row: Vec<_> = listed.lines().nth(3).expect("no deletion is listed").split_whitespace().collect();
    assert_eq!(row, ["8", "5", "--rev=7", "\"/a/again\"", "to", "\"/a/same\""], "{listed}");
    assert!(listed.ends_with(&format!("--endpoints={} --rev=7\n", server.url())), "{listed}");
    let too_late = succeed(&server, "undo /a/ --prefix --rev 8").await;
    assert!(too_late.contains("Revision 8 itself deleted 5 keys. To undo that, use --rev=7."), "{too_late}");

    let plan = format!(
        r#"Comparing the prefix "/a/" at revision 7, from the cluster's history, with the cluster now, at revision 12.

  keep     "/a/again"  deleted, and written anew at revision 9
  restore  "/a/live"  deleted; had 1 B; lease {live} is alive
  skip     "/a/lost"  deleted; had 1 B; lease {lost} is gone
  keep     "/a/new"  created at revision 10
  restore  "/a/plain"  deleted; had 1 B

Plan:
  restore 2 deleted keys
  keep 1 key written since revision 7 (--overwrite reverts such keys)
  keep 1 key created since revision 7 (--delete-new deletes such keys)
  skip 1 key whose lease is gone (--lost-lease=detach or --lost-lease=ID writes such keys)
  leave 1 key with the same value as at revision 7
  attach 1 key to the same lease as then, which is alive
"#
    );
    let undo = async |flags: &str| run(&server, &format!("undo /a/ --prefix --rev 7 {flags}")).await;
    assert_eq!(undo("--dry-run").await.result(), Ok(format!("{plan}Dry run: nothing was changed.\n")));
    assert_fails(&undo("").await, 1, "add --yes or --dry-run");
    assert_fails(&undo(&format!("--yes --lost-lease={lost}")).await, 1, "does not exist");
    assert_eq!(contents().await, damaged);

    let done = undo("--yes").await;
    let expected = format!("{plan}Done: restored 2 keys. The last write has revision 13.\n");
    assert_eq!((done.code, done.out, done.err), (Some(0), expected, String::new()));
    assert_eq!(contents().await, "/a/again new /a/live 1 /a/new 1 /a/plain 1 /a/same 1");
    assert!(undo("--yes").await.out.ends_with("\nNothing to write.\n"));

    let all = format!("--yes --overwrite --delete-new --lost-lease={live} -w json");
    assert_eq!(counts(&undo(&all).await.out), json!({"restored": 1, "reverted": 1, "deleted": 1}));
    assert_eq!(counts(&undo(&all).await.out), json!({"same": 5}));
    assert_eq!(contents().await, "/a/again old /a/live 1 /a/lost 1 /a/plain 1 /a/same 1");
    succeed(&server, &format!("lease revoke {live}")).await;
    assert_eq!(contents().await, "/a/again old /a/plain 1 /a/same 1");
    assert_eq!(counts(&undo("--yes --lost-lease=detach -w json").await.out), json!({"restored": 2}));
}

/// Checks that `undo` splits its writes for a server that accepts 7 operations and 20 kB per transaction. One value
/// fits only in a request without a comparison, so it is reported as not written.
async fn splits_writes_to_fit_the_server_limits(member: Member) {
    let server = member.line("--max-txn-ops=7 --max-request-bytes=20000").start().await;
    let mut sizes = vec![10; 60];
    sizes[20..30].fill(9_000);
    sizes[40] = 19_900;
    fill(&server, &sizes, 1).await;
    let expected = succeed(&server, "get k --prefix").await;
    let mut large = 20_000;
    while server.ctl().args(["put", "k0050x", &"x".repeat(large)]).run().await.code != Some(0) {
        large -= 10;
    }
    succeed(&server, "del k --prefix").await;
    let done = run(&server, "undo k --prefix --rev 62 --yes").await;
    assert!(done.out.contains("  and 41 more keys; --list-all lists them\n"), "{done:?}");
    assert!(done.out.contains("not written  \"k0050x\"  it is too large"), "{done:?}");
    assert!(done.out.contains("Done: restored 60 keys.") && done.err.lines().count() == 1, "{done:?}");
    assert_fails(&done, 1, "1 of 61 planned keys not written");
    assert_eq!(succeed(&server, "get k --prefix").await, expected);
}

async fn restores_keys_from_a_snapshot_file(member: Member) {
    let server = member.start().await;
    let file = member.dir().join("backup.db");
    let save = format!("snapshot save {}", file.display());
    let lines =
        ["put a 1", "put a 2", "compact 3", "put b 1", "put c 1", "del c", "put a 3", &save, "put b 2"];
    run_all(&server.ctl(), &[&lines[..], &["del a --from-key"]].concat()).await;
    let undo =
        async |flags: &str| run(&server, &format!("undo a z --snapshot {} {flags}", file.display())).await;

    let newer = undo("--rev 8 --dry-run").await;
    assert!(
        newer.err.contains("ends at revision 7, before 8. The cluster's history is used instead"),
        "{newer:?}"
    );
    run_all(&server.ctl(), &["put z 1", "compact 10"]).await;
    assert_fails(&run(&server, "undo a z --rev 8").await, 1, "is compacted: name a backup");
    assert_fails(&run(&server, "undo a z --rev 99").await, 1, "only at revision 10");
    let listed = succeed(&server, "undo a z").await;
    assert!(
        listed.starts_with("No deletions") && listed.contains("before revision 10 is compacted"),
        "{listed}"
    );
    assert_fails(&undo("--rev 8 --yes").await, 1, "use a newer backup, or --rev=7");
    assert_fails(&undo("--rev 2 --yes").await, 1, "has only revisions 3 to 7, not 2");
    let listed = undo("").await.out;
    assert!(listed.contains("--rev=5            \"c\"") && listed.ends_with("--rev=7\n"), "{listed}");

    let done = undo("--rev 5 --yes").await;
    assert_eq!((done.code, done.err.as_str()), (Some(0), ""));
    assert_eq!(run(&server, "get a z").await.one_line().expect("get failed"), "a 2 b 1 c 1");
}

macro_rules! with_both_servers {
    ($($test:ident)*) => {$(
        mod $test {
            use super::*;

            #[tokio::test]
            async fn against_kontiki() {
                $test(Member::new()).await;
            }

            #[tokio::test]
            #[ignore = "needs etcd"]
            async fn against_etcd() {
                $test(Member::new().binary(etcd("etcd"))).await;
            }
        }
    )*};
}

with_both_servers! { undoes_a_deletion splits_writes_to_fit_the_server_limits restores_keys_from_a_snapshot_file }

#[tokio::test]
async fn undo_rejects_corrupt_snapshot_and_warns_if_from_another_cluster() {
    let server = Server::start().await;
    let (file, other) = (server.member.dir().join("backup.db"), Server::start().await);
    run_all(&other.ctl(), &["put k precious", &format!("snapshot save {}", file.display())]).await;
    let undo = server.ctl().line("undo k --rev 2 --dry-run --snapshot").arg(&file);
    let foreign = undo.run().await;
    assert!(
        foreign.out.contains("restore 1 deleted key") && foreign.err.contains("another cluster"),
        "{foreign:?}"
    );

    let mut bytes = std::fs::read(&file).unwrap();
    let at = bytes.windows(8).position(|part| part == b"precious").unwrap();
    bytes[at] ^= 1;
    for (bytes, text) in
        [(&bytes[..], "does not match its checksum"), (&bytes[..9000], "truncated"), (b"", "can't be read")]
    {
        std::fs::write(&file, bytes).unwrap();
        assert_fails(&undo.run().await, 1, text);
    }
    std::fs::remove_file(&file).unwrap();
    assert_fails(&undo.run().await, 1, "no such file");
}

/// The first revisions are only in the history of the archive's first snapshot.
#[tokio::test]
async fn undo_restores_compacted_revisions_from_the_backup_archive() {
    let member = Member::new();
    let (archive, temp) = (member.dir().join("archive"), tempfile::tempdir().unwrap());
    let server = member.start().await;
    run_all(&server.ctl(), &["put a 1", "put early 1", "del early", "put b 1"]).await;
    server.stop().await;
    let server =
        member.flag("--backup-max-lag=1s").flag(format!("--backup-url={}", archive.display())).start().await;
    let undo = async |server: &Server, flags: &str| {
        let undo = server.ctl().line("undo a z --archive").arg(&archive).line(flags);
        undo.env("TMPDIR", temp.path()).run().await
    };
    let reaches = async |text: &str| {
        eventually("the archive lags", async || {
            let listed = undo(&server, "").await;
            if listed.out.contains(text) { Ok(listed.out) } else { Err(format!("{listed:?}")) }
        })
        .await
    };
    reaches("revisions 1 to 5 of the archive").await;
    run_all(&server.ctl(), &["put a 2", "del a c", "put z 1"]).await;
    assert!(undo(&server, "--rev 6 --dry-run").await.out.contains("from the cluster's history"));
    run_all(&server.ctl(), &["compact 8", "put z 2"]).await;
    let listed = reaches("revisions 1 to 9 of the archive").await;
    for part in ["2  --rev=6 ", "1  --rev=3 ", "undo revision 7,"] {
        assert!(listed.contains(part), "{part}: {listed}");
    }
    assert!(!undo(&server, "--since 5").await.out.contains("--rev=3"));
    assert_fails(&undo(&server, "--rev 10").await, 1, "the last moment that can be restored is revision 9");
    assert_fails(&undo(&server, "--rev 6 --timeline 9").await, 128, "does not name one timeline");

    let done = undo(&server, "--rev 6 --yes").await;
    assert!(done.out.contains("from the archive") && done.err.is_empty(), "{done:?}");
    assert_eq!(counts(&undo(&server, "--rev 3 --yes -w json").await.out), json!({"restored": 1}));
    assert_eq!(run(&server, "get a z").await.one_line().unwrap(), "a 2 b 1 early 1");

    // This other cluster has its own, unrelated revision 2.
    let other = Server::start().await;
    succeed(&other, "put z 1").await;
    assert_fails(&undo(&other, "--rev 2 --yes").await, 1, "--timeline 0001-");
    let foreign = undo(&other, "--rev 2 --yes --timeline 1").await;
    assert!(
        foreign.err.contains("from another cluster") && foreign.out.contains("restored 1 key"),
        "{foreign:?}"
    );
    assert_eq!(std::fs::read_dir(temp.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn invalid_arguments_are_rejected_without_contacting_a_server() {
    let ctl = Member::new().ctl().arg("undo");
    for (line, text) in [
        ("", "needs one argument"),
        ("a b c", "needs one argument"),
        ("b a", "range_end must be greater"),
        ("a --rev 0", "--rev must be a revision"),
        ("a --yes", "--yes needs --rev"),
        ("a --rev 2 --yes --dry-run", "exclude each other"),
        ("a --rev 2 --lost-lease keep", "expected skip, detach"),
        ("a --snapshot=", "must not be empty"),
        ("a --snapshot=a --archive=b", "exclude each other"),
        ("a --time=2026-03-01T14:30:00Z", "--time needs --archive"),
        ("a --timeline=1", "needs --archive"),
    ] {
        assert_fails(&ctl.clone().line(line).run().await, 128, text);
    }
}

#[tokio::test]
async fn undo_that_would_exceed_the_quota_writes_nothing() {
    let member = Member::new();
    let server = member.start().await;
    let revision = fill(&server, &[1_000; 3_000], 100).await;
    let expected = succeed(&server, "get k --prefix").await;
    succeed(&server, "del k --prefix").await;
    server.stop().await;

    let undo = format!("undo k --prefix --rev {revision} --yes -w json");
    let server = member.clone().flag("--quota-backend-bytes=4500000").start().await;
    assert_fails(&run(&server, &undo).await, 1, "Raise quota-backend-bytes");
    server.stop().await;

    let server = member.start().await;
    assert_eq!(counts(&succeed(&server, &undo).await), json!({"restored": 3_000}));
    assert!(succeed(&server, "get k --prefix").await == expected);
}

/// After many small values, the next page of large values would exceed the response size limit. The plan is also too
/// large for memory, so it needs a temporary file.
#[tokio::test]
async fn large_values_are_read_in_smaller_pages() {
    let server = Server::start().await;
    fill(&server, &[[1; 16].as_slice(), &[1_500_000; 24]].concat(), 1).await;
    succeed(&server, "del k --prefix").await;
    let undo = server.ctl().line("undo k --prefix --rev 41 --yes -w json");
    let refused = undo.clone().env("TMPDIR", server.member.dir().join("none")).run().await;
    assert_eq!(refused.code, Some(6));
    support::advised(&refused.err, "Nothing was changed: set TMPDIR to a directory with room");
    assert_eq!(counts(&undo.succeed().await), json!({"restored": 40}));
    assert_eq!(counts(&undo.succeed().await), json!({"same": 40}));
}

#[tokio::test]
async fn undo_escapes_keys_in_output_and_honours_per_key_permissions() {
    let ca = Authority::new();
    ca.issue("server", &["127.0.0.1"]);
    let member = Member::new().client_scheme("https").flags(ca.server("", "server")).flag("--bcrypt-cost=4");
    let server = member.start().await;
    let files = [("cacert", "ca.pem"), ("cert", "server.pem"), ("key", "server.key")];
    let ctl = server.ctl().args(files.map(|(flag, name)| ca.flag(flag, name)));
    ctl.clone().arg("put").args([&b"a\x1b[2J\xff\n"[..], b"\x07"].map(OsStr::from_bytes)).succeed().await;
    let lines = [
        "put b 1",
        "put c 1",
        "del a --from-key",
        "user add root:secret",
        "user add app:secret",
        "role add app",
        "role grant-permission app read a z",
        "role grant-permission app readwrite a b",
        "role grant-permission app readwrite c",
        "user grant-role app app",
        "auth enable",
    ];
    run_all(&ctl, &lines).await;
    let app = ctl.line("--user app:secret undo a");
    let listed = app.clone().arg("z").succeed().await;
    assert!(listed.contains(r#""a\x1b[2J\xff\n" to "c""#) && !listed.contains("secret"), "{listed}");
    assert_fails(&app.clone().line("--from-key --rev 4").run().await, 1, "permission denied");
    let done = app.line("z --rev 4 --yes --show-values").run().await;
    for part in
        [r#"then: "\a""#, r#"not written  "b"  etcdserver: permission denied"#, "Done: restored 2 keys."]
    {
        assert!(done.out.contains(part) && !done.out.contains('\x1b'), "{part}: {done:?}");
    }
}

#[tokio::test]
#[ignore = "needs script, from util-linux"]
async fn keys_changed_during_the_confirmation_prompt_are_not_overwritten() {
    let server = Server::start().await;
    let lease = grant(&server).await;
    fill(&server, &[1; 200], 100).await;
    let leased = format!("put k0007 1 --lease={lease}");
    run_all(&server.ctl(), &[&leased, "del k --prefix", "put k0001 later", "put knew 1"]).await;
    let at_the_prompt = async |flags: &str| {
        let line = format!(
            "\"$KONTIKI\" ctl --endpoints {} --command-timeout 30s undo k --prefix {flags}",
            server.url()
        );
        let script = Program::new("script").args(["-qefc", &line, "/dev/null"]);
        let (answers, keyboard) = std::io::pipe().unwrap();
        let mut command = script.env("KONTIKI", support::process::kontiki()).command();
        command.stdin(Stdio::from(answers));
        let process = Process::spawn(command);
        let shown = || Some(process.stdout()).filter(|out| out.contains("to the same lease"));
        eventually("no plan is shown", async || shown().ok_or_else(|| process.stdout())).await;
        (process, keyboard)
    };
    let (declined, mut keyboard) = at_the_prompt("--rev 4").await;
    keyboard.write_all(b"\n").unwrap();
    assert!(declined.exited().await.code() == Some(1) && declined.stdout().contains("Change 199 keys at"));
    assert_eq!(run(&server, "get k --prefix").await.one_line().unwrap(), "k0001 later knew 1");

    let (confirmed, mut keyboard) = at_the_prompt("--rev 4 --overwrite --delete-new").await;
    let revoke = format!("lease revoke {lease}");
    let meanwhile =
        ["put k0001 latest", "put k0002 mine", "put k0003 d", "put knew 2", &revoke, "compact 11"];
    run_all(&server.ctl(), &meanwhile).await;
    keyboard.write_all(b"y\n").unwrap();
    assert_eq!(confirmed.exited().await.code(), Some(1));
    let out = confirmed.stdout();
    for part in ["Done: restored 197 keys.", "3 keys changed since the plan", "1 key whose lease has ended"] {
        assert!(out.contains(part), "{part}: {out}");
    }
    let values = run(&server, "get k k0009 --print-value-only").await.one_line().unwrap();
    assert_eq!(values, "a latest mine d e f g i");
    assert_eq!(succeed(&server, "get knew").await, "knew\n2\n");
}
