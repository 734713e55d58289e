//! Tests `kontiki ctl` as a process: its exit codes and messages without a server, and its retries, failover and
//! timeouts against a mock gRPC server.

use std::{
    net::SocketAddr,
    process::Stdio,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering},
    },
};

use kontiki::wire::etcdserverpb::{
    self as pb,
    kv_server::{Kv, KvServer},
    watch_request::RequestUnion,
    watch_server::{Watch, WatchServer},
};
use support::{
    process::{Output, Program},
    wait::within,
};
use tokio::{io::AsyncReadExt, net::TcpListener, process::Command};
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Request, Response, Status, Streaming};

fn ctl(words: &[&str]) -> Command {
    let mut command = Command::from(Program::kontiki().arg("ctl").args(words).command());
    command.kill_on_drop(true);
    command
}

async fn run(words: &[&str]) -> (Option<i32>, String, String) {
    let Output { code, out, err } = Program::kontiki().arg("ctl").args(words).run().await;
    (code, out, err)
}

#[tokio::test]
async fn hidden_completion_commands_complete_words_as_in_etcdctl() {
    assert_eq!(run(&["__completeNoDesc", "member", "pro"]).await.1, "promote\n:4\n");
    assert_eq!(run(&["__completeNoDesc", "get", "a", "--keys"]).await.1, "--keys-only\n:4\n");
    assert_eq!(run(&["__complete", "snapshot", "save", ""]).await.1, ":0\n");
    assert!(run(&["__complete", "mem"]).await.1.starts_with("member\t"));
}

#[tokio::test]
async fn kontiki_only_commands_do_not_shadow_etcdctl_abbreviations() {
    for (short, whole) in [("u", "user"), ("un", "undo"), ("t", "txn"), ("to", "top")] {
        assert_eq!(run(&[short, "--help"]).await, run(&[whole, "--help"]).await);
    }
}

#[tokio::test]
async fn version_and_usage_errors_have_etcdctl_output_and_exit_codes() {
    assert_eq!(
        run(&["version"]).await,
        (Some(0), "etcdctl version: 3.5.1\nAPI version: 3.5\n".into(), "".into())
    );
    for (words, code, stderr) in [
        (
            &["nosuchcmd"][..],
            1,
            "Error: unknown command \"nosuchcmd\" for \"etcdctl\"\nRun 'etcdctl --help' for usage.\nError: unknown command \"nosuchcmd\" for \"etcdctl\"\n",
        ),
        (
            &["get"],
            128,
            "Error: get command needs one argument as key and an optional argument as range_end\n",
        ),
        (&["-w", "bogus", "get", "a"], 4, "Error: unsupported output format\n"),
        (&["--endpoints=", "get", "a"], 2, "Error: etcdclient: no available endpoints\n"),
        (&["txn"], 3, "Error: EOF\n"),
        (&["--cacert=/nosuch", "get", "a"], 128, "Error: open /nosuch: no such file or directory\n"),
    ] {
        assert_eq!(run(words).await, (Some(code), String::new(), stderr.into()), "{words:?}");
    }
    let (code, stdout, stderr) = run(&["put", "-k", "v"]).await;
    assert_eq!(
        (code, stderr.as_str()),
        (Some(1), "Error: unknown shorthand flag: 'k' in -k\n\nError: unknown shorthand flag: 'k' in -k\n")
    );
    assert!(stdout.starts_with("NAME:\n\tput - "));
    let (code, stdout, _) = run(&["lease", "nosuch"]).await;
    assert_eq!(code, Some(0));
    assert!(stdout.starts_with("NAME:\n\tlease - "));
}

#[tokio::test]
async fn setting_both_a_flag_and_its_environment_variable_is_an_error() {
    let output =
        ctl(&["--endpoints=127.0.0.1:1", "get", "a"]).env("ETCDCTL_ENDPOINTS", "127.0.0.1:2").output().await;
    let output = output.expect("the binary runs");
    assert_eq!(output.status.code(), Some(1));
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("\"environment-variable\":\"ETCDCTL_ENDPOINTS\"")
    );
}

/// The state of the mock gRPC server: how many requests it still rejects, and which requests it has received.
#[derive(Default)]
struct Script {
    /// The number of `Range` and `Put` requests that the mock server still rejects as unavailable.
    refuse: AtomicU32,
    ranges: AtomicU32,
    puts: AtomicU32,
    /// Start revisions of the watches that were created.
    watches: Mutex<Vec<i64>>,
}

impl Script {
    fn refused(&self) -> Result<(), Status> {
        let left = self.refuse.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1));
        if left.is_ok() { Err(Status::unavailable("etcdserver: no leader")) } else { Ok(()) }
    }
}

#[derive(Clone)]
struct Server(Arc<Script>);

#[tonic::async_trait]
impl Kv for Server {
    async fn range(&self, _: Request<pb::RangeRequest>) -> Result<Response<pb::RangeResponse>, Status> {
        self.0.ranges.fetch_add(1, Ordering::SeqCst);
        self.0.refused()?;
        Ok(Response::new(pb::RangeResponse::default()))
    }

    async fn put(&self, _: Request<pb::PutRequest>) -> Result<Response<pb::PutResponse>, Status> {
        self.0.puts.fetch_add(1, Ordering::SeqCst);
        self.0.refused()?;
        Ok(Response::new(pb::PutResponse::default()))
    }

    async fn delete_range(
        &self,
        _: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    async fn txn(&self, _: Request<pb::TxnRequest>) -> Result<Response<pb::TxnResponse>, Status> {
        Err(Status::unimplemented("not in the script"))
    }

    async fn compact(
        &self,
        _: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        // Never answers.
        std::future::pending().await
    }

    type RangeStreamStream = ReceiverStream<Result<pb::RangeStreamResponse, Status>>;

    async fn range_stream(
        &self,
        _: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        Err(Status::unimplemented("not in the script"))
    }
}

#[tonic::async_trait]
impl Watch for Server {
    type WatchStream = ReceiverStream<Result<pb::WatchResponse, Status>>;

    /// Creates the watch, sends one progress notification, and then fails the stream. The notified revision is 10
    /// higher on each stream.
    async fn watch(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        assert_eq!(request.metadata().get("hasleader").map(|value| value.as_bytes()), Some(&b"true"[..]));
        let first = request.into_inner().message().await?.and_then(|request| request.request_union);
        let Some(RequestUnion::CreateRequest(create)) = first else {
            return Err(Status::invalid_argument("no watch"));
        };
        let count = {
            let mut watches = self.0.watches.lock().expect("no test panics with it");
            watches.push(create.start_revision);
            watches.len() as i64
        };
        let header = |revision| Some(pb::ResponseHeader { revision, ..Default::default() });
        let created = pb::WatchResponse { header: header(5), created: true, ..Default::default() };
        let progress = pb::WatchResponse { header: header(10 * count), ..Default::default() };
        let (sender, receiver) = tokio::sync::mpsc::channel(3);
        for answer in [Ok(created), Ok(progress), Err(Status::unavailable("etcdserver: server stopped"))] {
            sender.send(answer).await.expect("there is room");
        }
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}

/// Starts a mock gRPC server that rejects its first `refuse` reads or puts. It runs until the test ends.
async fn serve(refuse: u32) -> (Arc<Script>, SocketAddr) {
    let script = Arc::new(Script { refuse: refuse.into(), ..Script::default() });
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    let server = Server(script.clone());
    tokio::spawn(
        tonic::transport::Server::builder()
            .add_service(KvServer::new(server.clone()))
            .add_service(WatchServer::new(server))
            .serve_with_incoming(TcpListenerStream::new(listener)),
    );
    (script, address)
}

#[tokio::test]
async fn unavailable_server_makes_ctl_retry_reads_but_not_writes() {
    let (script, address) = serve(3).await;
    let endpoints = format!("--endpoints={address}");
    let (code, _, stderr) = run(&[&endpoints, "get", "a"]).await;
    assert_eq!((code, script.ranges.load(Ordering::SeqCst)), (Some(0), 4));
    assert_eq!(stderr.lines().filter(|line| line.contains("retrying of unary invoker failed")).count(), 3);

    let (script, address) = serve(1).await;
    let endpoints = format!("--endpoints={address}");
    let (code, _, stderr) = run(&[&endpoints, "put", "a", "b"]).await;
    assert_eq!((code, script.puts.load(Ordering::SeqCst)), (Some(1), 1));
    assert!(stderr.ends_with("Error: etcdserver: no leader\n"), "{stderr}");
}

#[tokio::test]
async fn closed_or_silent_endpoint_is_skipped() {
    // The kernel accepts connections on this listener, but nothing responds, as with a server that is still starting.
    let mute = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let starting = mute.local_addr().expect("it is bound").to_string();
    for other in ["127.0.0.1:1", &starting] {
        let (script, address) = serve(0).await;
        let (code, stdout, _) = run(&[&format!("--endpoints={other},{address}"), "put", "a", "b"]).await;
        assert_eq!(
            (code, stdout.as_str(), script.puts.load(Ordering::SeqCst)),
            (Some(0), "OK\n", 1),
            "{other}"
        );
    }
}

/// Health checks parse this JSON output, so it must be printed even when the login gets no response.
#[tokio::test]
async fn endpoint_health_reports_unhealthy_when_the_login_times_out() {
    let flags =
        ["--endpoints=127.0.0.1:1", "--user=root:x", "--dial-timeout=300ms", "--command-timeout=300ms"];
    let (code, stdout, stderr) = run(&[&flags[..], &["endpoint", "health", "-w", "json"]].concat()).await;
    let unhealthy =
        r#"[{"endpoint":"127.0.0.1:1","health":false,"took":"","error":"context deadline exceeded"}]"#;
    assert_eq!((code, stdout), (Some(1), format!("{unhealthy}\n")));
    assert!(stderr.ends_with("Error: unhealthy cluster\n"), "{stderr}");
}

#[tokio::test]
async fn request_without_a_response_fails_at_the_command_timeout() {
    let (_, address) = serve(0).await;
    let (code, _, stderr) =
        run(&[&format!("--endpoints={address}"), "--command-timeout=300ms", "compaction", "5"]).await;
    assert_eq!(code, Some(1));
    assert!(stderr.ends_with("Error: context deadline exceeded\n"), "{stderr}");
}

#[tokio::test]
async fn broken_watch_resumes_after_its_last_progress_notification() {
    let (script, address) = serve(0).await;
    let mut child = ctl(&[&format!("--endpoints={address}"), "watch", "a"])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("the binary runs");
    let mut stdout = child.stdout.take().expect("it is piped");
    let expect = "progress notify: 10\nprogress notify: 20\nprogress notify: 30\n";
    let mut seen = vec![0; expect.len()];
    within("three notices", stdout.read_exact(&mut seen)).await.expect("three notices");
    assert_eq!(String::from_utf8_lossy(&seen), expect);
    child.kill().await.expect("it runs");
    // The first watch has no start revision. Each later one starts after the last progress notification.
    assert_eq!(script.watches.lock().expect("no test panics with it")[..3], [0, 11, 21]);
}
