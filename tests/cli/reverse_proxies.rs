//! Tests that `ctl`, etcdctl and curl work with a member behind real nginx and HAProxy processes. The proxies use their
//! default settings unless a test lowers a limit.

use std::{env, fs};

use futures_util::future::join_all;
use support::{
    http,
    ports::free_address,
    process::{Process, Program, ctl, etcd},
    server::Server,
    wait::until,
};
use tempfile::TempDir;
use tokio::net::TcpStream;

use self::Mode::{HaproxyH2, HaproxyHttp, HaproxyTcp, NginxGrpc, NginxHttp, NginxStream};

#[derive(Clone, Copy, Debug)]
enum Mode {
    NginxGrpc,
    NginxHttp,
    NginxStream,
    HaproxyH2,
    HaproxyHttp,
    HaproxyTcp,
}

struct Proxy {
    address: String,
    _process: Process,
    dir: TempDir,
}

impl Proxy {
    /// Starts a proxy in front of `upstream`, and waits until it listens. `settings` are added to nginx's `server`
    /// block, or to HAProxy's `listen` section.
    async fn start(mode: Mode, upstream: &str, settings: &str) -> Self {
        let (address, dir) = (free_address(), tempfile::tempdir().expect("create a directory"));
        let (program, config) = match mode {
            NginxGrpc => nginx_http(&format!(
                "listen {address} http2; {settings} location / {{ grpc_pass {upstream}; }}"
            )),
            NginxHttp => nginx_http(&format!(
                "listen {address}; {settings} location / {{ proxy_pass http://{upstream}; }}"
            )),
            NginxStream => nginx(&format!(
                "stream {{ server {{ listen {address}; {settings} proxy_pass {upstream}; }} }}"
            )),
            HaproxyH2 => haproxy("http", &address, &format!("{upstream} proto h2"), settings),
            HaproxyHttp => haproxy("http", &address, upstream, settings),
            HaproxyTcp => haproxy("tcp", &address, upstream, settings),
        };
        fs::write(dir.path().join("config"), config).expect("write the configuration");
        let process = program.current_dir(dir.path()).spawn();
        until("the proxy listens", async || {
            assert!(process.status().is_none(), "{mode:?}: {}", process.log());
            TcpStream::connect(&address).await.is_ok()
        })
        .await;
        Self { address, _process: process, dir }
    }

    fn ctl(&self) -> Program {
        ctl(&self.address).line(TIMEOUTS).current_dir(self.dir.path())
    }

    fn etcdctl(&self) -> Program {
        let etcdctl = Program::new(etcd("etcdctl")).args(["--endpoints", &self.address]);
        etcdctl.line(TIMEOUTS).current_dir(self.dir.path())
    }

    fn curl(&self, path: &str) -> Program {
        Program::new("curl")
            .line("--silent --show-error --fail --no-buffer")
            .arg(format!("http://{}{path}", self.address))
    }
}

/// Client timeout flags that are long enough for a busy machine.
const TIMEOUTS: &str = "--dial-timeout=60s --command-timeout=60s";

/// Returns the command and the configuration to run nginx as one foreground process with the configuration `block`.
/// Loads the `stream` module if it is a separate file, as on Debian.
fn nginx(block: &str) -> (Program, String) {
    let path = env::var_os("PATH").unwrap_or_default();
    let dir = env::split_paths(&path).find(|dir| dir.join("nginx").exists());
    let module = dir.expect("nginx is missing").join("../lib/nginx/modules/ngx_stream_module.so");
    let load = if module.exists() { format!("load_module {module:?};") } else { String::new() };
    let config =
        format!("{load} daemon off; master_process off; pid pid; error_log stderr; events {{}} {block}");
    (Program::new("nginx").line("-e stderr -p . -c config"), config)
}

fn nginx_http(server: &str) -> (Program, String) {
    let paths =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path temp;"));
    nginx(&format!("http {{ access_log off; {} server {{ {server} }} }}", paths.join(" ")))
}

fn haproxy(mode: &str, address: &str, server: &str, settings: &str) -> (Program, String) {
    // Without `maxconn`, it sizes its tables by the limit of open files.
    let config = format!(
        "global\nmaxconn 100\nlisten etcd\nmode {mode}\nbind {address}\n{settings}\nserver member {server}\n"
    );
    (Program::new("haproxy").line("-db -f config"), config)
}

/// Waits until the stdout of `process` has a complete line that contains `text`. Panics if the process exits first.
async fn printed(mode: Mode, process: &Process, text: &str) {
    until(&format!("{mode:?} passes {text:?} on"), async || {
        assert!(process.status().is_none(), "{mode:?}: {}", process.log());
        process.stdout().contains(text)
    })
    .await;
}

#[tokio::test]
#[ignore = "needs nginx, HAProxy and etcdctl"]
async fn unary_and_streaming_commands_work_through_each_proxy() {
    let server = Server::start_with(&["--bcrypt-cost=4"]).await;
    for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
        server.ctl().line(line).succeed().await;
    }
    for mode in [NginxGrpc, NginxStream, HaproxyH2, HaproxyTcp] {
        let proxy = Proxy::start(mode, server.address(), "").await;
        for client in [proxy.ctl(), proxy.etcdctl()] {
            let command = |line: &str| client.clone().arg("--user=root:secret").line(line);
            for line in ["put a value", "member list", "endpoint status", "lock l true", "snapshot save db"] {
                command(line).succeed().await;
            }
            assert_eq!(command("get a").succeed().await, "a\nvalue\n", "{mode:?}");
            printed(mode, &command("watch a --rev=1").spawn(), "value").await;
            let granted = command("lease grant 600").succeed().await;
            let lease = granted.split(' ').nth(1).expect("a lease id");
            printed(mode, &command("lease keep-alive").arg(lease).spawn(), "TTL(600)").await;
        }
        proxy.ctl().line("--user=root:secret top --once").succeed().await;
    }
}

#[tokio::test]
#[ignore = "needs nginx, HAProxy and curl"]
async fn json_watch_events_of_any_size_pass_through_each_proxy() {
    let server = Server::start_with(&["--enable-v2"]).await;
    let defaults = [NginxHttp, NginxStream, HaproxyH2, HaproxyHttp, HaproxyTcp].map(|mode| (mode, ""));
    for (mode, settings) in defaults.into_iter().chain([(NginxHttp, "proxy_http_version 1.1;")]) {
        let proxy = Proxy::start(mode, server.address(), settings).await;
        for bytes in [3, 6_000, 90_000] {
            let v3 = proxy.curl("/v3/watch").args(["-d", r#"{"create_request":{"key":"YQ=="}}"#]).spawn();
            let v2 = proxy.curl("/v2/keys/a?wait=true&stream=true").line("--dump-header -").spawn();
            printed(mode, &v3, "created").await;
            printed(mode, &v2, " 200").await;
            let put = format!(r#"{{"key":"YQ==","value":"{}"}}"#, "eHh4".repeat(bytes / 3));
            proxy.curl("/v3/kv/put").args(["-d", &put]).succeed().await;
            proxy
                .curl("/v2/keys/a")
                .line("-X PUT -d")
                .arg(format!("value={}", "x".repeat(bytes)))
                .succeed()
                .await;
            printed(mode, &v3, "eHh4").await;
            printed(mode, &v2, "xxx").await;
        }
    }
}

#[tokio::test]
#[ignore = "needs nginx and HAProxy"]
async fn watch_resumes_after_the_idle_timeout_of_the_proxy() {
    const STREAMS: &str = r#"grpc_server_started_total{grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}"#;
    let timeouts = [
        (NginxGrpc, "grpc_read_timeout 1s;"),
        (NginxStream, "proxy_timeout 1s;"),
        (HaproxyH2, "timeout client 1s\ntimeout server 1s"),
        (HaproxyTcp, "timeout client 1s\ntimeout server 1s"),
    ];
    join_all(timeouts.map(async |(mode, settings)| {
        let server = Server::start().await;
        let proxy = Proxy::start(mode, server.address(), settings).await;
        server.ctl().line("put a early").succeed().await;
        let watch = proxy.ctl().line("watch a --rev=1").spawn();
        until("the watch resumes", async || {
            watch.status().is_some() || http::metric(server.url(), STREAMS).await >= Some(2.0)
        })
        .await;
        server.ctl().line("put a late").succeed().await;
        printed(mode, &watch, "late").await;
        assert_eq!(watch.stdout(), "PUT\na\nearly\nPUT\na\nlate\n", "{mode:?}");
    }))
    .await;
}

#[tokio::test]
#[ignore = "needs nginx"]
async fn requests_succeed_when_nginx_closes_connections_after_one_use() {
    let server = Server::start().await;
    let proxy = Proxy::start(NginxGrpc, server.address(), "keepalive_requests 1;").await;
    for _ in 0..10 {
        // The login is the last request of its connection.
        proxy.ctl().line("--user=any:one put a b").succeed().await;
    }
    let fields = proxy.ctl().line("get a -w fields").succeed().await;
    assert!(fields.contains("\"Version\" : 10\n"), "{fields}");
    proxy.ctl().line("lock l true").succeed().await;
}

#[tokio::test]
#[ignore = "needs nginx and HAProxy"]
async fn proxy_http_errors_are_reported_and_only_reads_are_retried() {
    for (mode, settings, page) in
        [(NginxGrpc, "", "502 (Bad Gateway)"), (HaproxyH2, "retries 0", "503 (Service Unavailable)")]
    {
        let proxy = Proxy::start(mode, &free_address(), settings).await;
        let error = proxy.ctl().line("put a b").run().await.err;
        assert!(error.contains("code = Unavailable") && error.contains(page), "{error}");
        assert!(!error.contains("\"attempt\":1"), "the write may have been applied: {error}");
        proxy.ctl().line("get a").spawn().logged_all(&["\"attempt\":1", page]).await;
    }
}
