//! Tests the parts of the v2 `ctl` that the recorded scripts can't cover, with mock endpoints and real members:
//! failover, timeouts, redirects, TLS, SRV records and backups.

use std::sync::{Arc, Mutex};

use support::{certs::Authority, dns, ports::port_of, server::Member};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpListener,
};

use super::ctl2;

/// The request lines that mock endpoints have received.
type Requests = Arc<Mutex<Vec<String>>>;

const EVENT: &str = "200 OK\r\n\r\n{\"action\":\"set\",\"node\":{\"key\":\"/k\",\"value\":\"v\"}}";

/// Starts a mock HTTP endpoint that sends `responses`, one per connection, and then stays silent. Returns its URL.
async fn mock(responses: Vec<String>, requests: &Requests) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("listen");
    let url = format!("http://{}", listener.local_addr().expect("get the address"));
    let requests = Arc::clone(requests);
    tokio::spawn(async move {
        for response in responses {
            let mut lines = BufReader::new(listener.accept().await.expect("accept").0).lines();
            let first = lines.next_line().await.expect("read").unwrap_or_default();
            while lines.next_line().await.expect("read").is_some_and(|line| !line.is_empty()) {}
            requests.lock().expect("lock").push(first);
            let sent = lines.get_mut().write_all(format!("HTTP/1.1 {response}").as_bytes()).await;
            sent.expect("write");
        }
        std::future::pending::<()>().await;
    });
    url
}

#[tokio::test]
async fn server_error_retries_a_read_at_the_next_endpoint_but_not_a_delete() {
    let requests = Requests::default();
    let no_leader = mock(vec!["503 Unavailable\r\n\r\n".into(); 2], &requests).await;
    let gateway = mock(vec!["502 Bad Gateway\r\n\r\n".into(); 2], &requests).await;
    let ctl = ctl2(&format!("{no_leader},{gateway}")).arg("--no-sync");

    let read = ctl.clone().line("get /k").run().await;
    assert_eq!(read.code, Some(4));
    assert!(read.err.contains(&format!("etcd member {no_leader} has no leader")), "{read:?}");
    assert!(read.err.contains(&format!("{gateway} returns server error [Bad Gateway]")), "{read:?}");
    assert_eq!(ctl.line("rm /k").run().await.code, Some(4));
    let methods: Vec<_> = requests.lock().unwrap().iter().map(|line| line[..3].to_owned()).collect();
    assert_eq!(methods, ["GET", "GET", "DEL"]);
}

#[tokio::test]
async fn silent_endpoint_hits_the_header_timeout_or_the_total_timeout() {
    let silent = mock(Vec::new(), &Requests::default()).await;
    let late = ctl2(&silent).line("--no-sync --timeout=10ms ls").run().await;
    assert!(late.err.contains(&format!("client: endpoint {silent} exceeded header timeout")), "{late:?}");
    let late = ctl2(&silent).line("--total-timeout=50ms ls").run().await;
    assert_eq!((late.code, late.err.as_str()), (Some(2), "Error:  context deadline exceeded\n"));
}

#[tokio::test]
async fn a_watch_follows_a_redirect_and_waits_again_after_an_empty_response() {
    let requests = Requests::default();
    let target = mock(vec!["200 OK\r\n\r\n".into(), EVENT.into()], &requests).await;
    let redirect = format!("307 Temporary Redirect\r\nLocation: {target}/moved?wait=true\r\n\r\n");
    let first = mock(vec![redirect; 2], &requests).await;
    assert_eq!(ctl2(&first).line("--no-sync watch /k").succeed().await, "v\n");
    assert_eq!(requests.lock().unwrap()[3], "GET /moved?wait=true HTTP/1.1");
}

#[tokio::test]
async fn tls_files_come_from_flags_and_variables() {
    let ca = Authority::new();
    ca.issue("member", &["127.0.0.1"]);
    let member = Member::new().client_scheme("https").flags(ca.server("", "member"));
    let server = member.line("--client-cert-auth --enable-v2").start().await;

    let untrusted = ctl2(server.url()).arg("ls").run().await;
    assert_eq!(untrusted.code, Some(4));
    assert!(
        untrusted.err.contains("error #0: x509: certificate signed by unknown authority"),
        "{untrusted:?}"
    );
    let trusting = ctl2(server.url()).env("ETCDCTL_CA_FILE", ca.file("ca.pem"));
    assert_eq!(trusting.clone().arg("ls").run().await.code, Some(4));
    let known = trusting.args([ca.flag("cert-file", "member.pem"), ca.flag("key-file", "member.key")]);
    assert!(known.arg("cluster-health").succeed().await.ends_with("cluster is healthy\n"));
}

#[tokio::test]
async fn endpoints_from_srv_records_need_tls_unless_allowed() {
    let requests = Requests::default();
    let (listed, given) =
        (mock(vec![EVENT.into()], &requests).await, mock(vec![EVENT.into()], &requests).await);
    let dns = dns::serve(vec![("_etcd-client._tcp.members.test", "localhost", port_of(&listed))]).await;
    let ctl = ctl2(&given).env("KONTIKI_DNS", dns).line("--no-sync --debug -D members.test");

    let ignored = ctl.clone().line("get /k").run().await;
    assert!(ignored.err.starts_with("ignoring discovered insecure endpoint"), "{ignored:?}");
    assert!(ignored.code == Some(0) && ignored.err.contains(&given), "{ignored:?}");
    let used = ctl.line("--insecure-discovery get /k").run().await;
    assert!(used.code == Some(0) && !used.err.contains(&given), "{used:?}");
}

#[tokio::test]
async fn a_backup_has_the_v2_keys_and_by_default_no_v3_keys() {
    let server = Member::new().flag("--enable-v2").start().await;
    ctl2(server.url()).line("set /k v").succeed().await;
    server.ctl().line("put k v").succeed().await;
    let copy = Member::new().line("--enable-v2 --force-new-cluster");
    let backup = ctl2(server.url()).line("backup --data-dir").arg(&server.member.data_dir);
    backup.arg("--backup-dir").arg(&copy.data_dir).succeed().await;
    let copy = copy.start().await;
    assert_eq!(ctl2(copy.url()).line("get /k").succeed().await, "v\n");
    assert_eq!(copy.ctl().line("get k").succeed().await, "");
}
