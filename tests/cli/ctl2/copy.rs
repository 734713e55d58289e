//! Tests `kontiki ctl copy-v2`, which copies v2 keys into the v3 store, against real members: TTLs, conflicts, hidden
//! keys, and a source with its own TLS and users.

use serde_json::Value;
use support::{
    certs::Authority,
    process::{Program, etcd},
    server::{Member, Server},
};

use super::ctl2;

async fn run_all(program: &Program, lines: &[&str]) {
    for line in lines {
        program.clone().line(line).succeed().await;
    }
}

/// Returns the value of a v3 key, the id of its lease, and the granted TTL of that lease.
async fn v3_key(server: &Server, key: &str) -> (String, i64, i64) {
    let json = async |line: String| -> Value {
        serde_json::from_str(&server.ctl().line(&line).arg("-wjson").succeed().await).expect("invalid JSON")
    };
    let lease = json(format!("get {key}")).await["kvs"][0]["lease"].as_i64().unwrap_or(0);
    let ttl = json(format!("lease timetolive {lease:x}")).await["granted-ttl"].as_i64().unwrap_or(0);
    (server.ctl().args(["get", key, "--print-value-only"]).succeed().await.trim().into(), lease, ttl)
}

fn summary([created, overwritten, unchanged, conflicting, refused]: [usize; 5]) -> String {
    let keys = created + overwritten + unchanged + conflicting + refused;
    format!(
        "v2 keys: {keys} ({created} created, {overwritten} overwritten, {unchanged} unchanged, 0 expired, \
         {conflicting} conflicting, {refused} refused)\n"
    )
}

#[tokio::test]
async fn copy_v2_keeps_ttls_and_overwrites_only_on_request() {
    let server = Server::start_with(&["--enable-v2"]).await;
    let (v2, copy) = (ctl2(server.url()), server.ctl().arg("copy-v2"));
    let keys = [
        "mkdir /d --ttl 5000",
        "set /d/e/a 1",
        "set /d/_b 2 --ttl 9000",
        "set /d/c 3 --ttl 1000",
        "set /k 4",
    ];
    run_all(&v2, &keys).await;

    let planned = copy.clone().line("--dry-run --dest-prefix /old /k").succeed().await;
    assert_eq!(
        planned,
        format!("created \"/old/k\"\n{}dry run: nothing was written\n", summary([1, 0, 0, 0, 0]))
    );
    let missing = copy.clone().line("/k /nosuch").run().await;
    assert!(missing.code == Some(1) && missing.err.contains("Key not found (/nosuch)"), "{missing:?}");
    assert_eq!(server.ctl().line("get / --prefix").succeed().await, "");

    // The TTL is that of a directory above the path.
    assert_eq!(copy.clone().arg("d/e/").succeed().await, summary([1, 0, 0, 0, 0]));
    let all = copy.run().await;
    assert_eq!((all.out, all.err.as_str()), (summary([3, 0, 1, 0, 0]), ""));
    for (key, value, ttls) in
        [("/d/e/a", "1", 4800..=5000), ("/d/_b", "2", 4800..=5000), ("/d/c", "3", 800..=1000)]
    {
        let (found, _, ttl) = v3_key(&server, key).await;
        assert!(found == value && ttls.contains(&ttl), "{key}: {found}, {ttl}");
    }

    run_all(&server.ctl(), &["put /k changed", "put /d/c 3", "del /d/e/a"]).await;
    let refused = copy.run().await;
    assert_eq!((refused.code, refused.out), (Some(1), summary([1, 0, 1, 2, 0])));
    assert!(refused.err.starts_with("conflicting \"/d/c\"\nconflicting \"/k\"\nError: "), "{}", refused.err);
    assert_eq!(v3_key(&server, "/k").await, ("changed".into(), 0, 0));

    assert_eq!(copy.clone().arg("--overwrite").succeed().await, summary([0, 4, 0, 0, 0]));
    assert_eq!(v3_key(&server, "/k").await, ("4".into(), 0, 0));
    assert_eq!(v3_key(&server, "/d/e/a").await.1, v3_key(&server, "/d/_b").await.1);
}

#[tokio::test]
async fn copy_v2_uses_separate_endpoints_tls_and_user_for_the_source() {
    let ca = Authority::new();
    ca.issue("source", &["127.0.0.1"]);
    let source = Member::new().client_scheme("https").flags(ca.server("", "source")).flag("--enable-v2");
    let destination = Member::new().line("--bcrypt-cost=4 --max-request-bytes=1000");
    let (source, destination) = tokio::join!(source.start(), destination.start());
    let files = [("ca-file", "ca.pem"), ("cert-file", "source.pem"), ("key-file", "source.key")];
    let v2 = ctl2(source.url()).args(files.map(|(flag, name)| ca.flag(flag, name)));
    let large = format!("set /large {}", "x".repeat(2000));
    let lines = [large.as_str(), "set /k v", "set /_h v", "mkdir /none", "user add root:old", "auth enable"];
    run_all(&v2, &lines).await;
    run_all(&destination.ctl(), &["user add root:new", "user grant-role root root", "auth enable"]).await;

    let copy = destination.ctl().line("--user root:new copy-v2");
    let without_v2 = copy.run().await;
    assert!(without_v2.err.contains("runs with --enable-v2"), "{without_v2:?}");
    let files = [("v2-cacert", "ca.pem"), ("v2-cert", "source.pem"), ("v2-key", "source.key")];
    let copy =
        copy.args(["--v2-endpoints", source.address()]).args(files.map(|(flag, name)| ca.flag(flag, name)));
    let denied = copy.clone().line("--v2-user root:wrong").run().await;
    assert!(denied.err.contains("permission denied; set --v2-user"), "{denied:?}");

    // A guest may read, but gets no list of hidden keys. A key that is too large does not stop the others.
    let guest = copy.run().await;
    let empty = "empty directories, not copied: 1\n";
    assert_eq!((guest.code, guest.out), (Some(1), summary([1, 0, 0, 0, 1]) + empty));
    assert!(guest.err.contains("Warning: hidden keys"), "{}", guest.err);
    assert!(guest.err.contains("refused \"/large\": etcdserver: request is too large"), "{}", guest.err);
    let root = copy.line("--v2-user root:old -w json").run().await;
    let json: Value = serde_json::from_str(&root.out).unwrap();
    assert!(json["created"] == 1 && json["unchanged"] == 1 && json["hidden_keys_listed"] == true, "{json}");
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn copy_v2_copies_hidden_keys_from_etcd_only_if_named() {
    let server = Member::new().binary(etcd("etcd-3.5.1")).flag("--enable-v2").start().await;
    run_all(&ctl2(server.url()), &["set /k v --ttl 1000", "set /_a/k v", "set /_b/k v"]).await;
    let copied = server.ctl().line("copy-v2 / /_a").run().await;
    assert_eq!((copied.code, copied.out), (Some(0), summary([2, 0, 0, 0, 0])));
    assert!(copied.err.starts_with("Warning: hidden keys"), "{}", copied.err);
}
