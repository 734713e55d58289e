//! Tests the `gateway` and `grpc-proxy` commands as real processes between clients and a real member.

mod leasing;
mod watches;

use futures_util::future::join_all;
use kontiki::{
    server::net::Security,
    wire::etcdserverpb::{
        LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest, WatchCancelRequest,
        WatchCreateRequest, WatchRequest, WatchResponse, kv_client::KvClient, lease_client::LeaseClient,
        watch_client::WatchClient, watch_request::RequestUnion,
    },
    wire::v3electionpb::{
        CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest, election_client::ElectionClient,
    },
    wire::v3lockpb::{LockRequest, UnlockRequest, lock_client::LockClient},
};
use rcgen::{CertificateParams, DistinguishedName};
use support::{
    certs::Authority,
    http::get as page,
    ports::free_address,
    process::{Process, Program},
    server::{Member, Server},
    wait::{HANG_TIMEOUT, eventually, until},
};
use tokio::time::timeout;
use tokio_stream::{StreamExt, wrappers::UnboundedReceiverStream};
use tonic::{Streaming, transport::Channel};

use crate::{ctl, handshake_error};

/// A running `gateway` or `grpc-proxy` process, with the address on which it listens.
pub struct Proxy {
    process: Process,
    pub url: String,
}

/// Starts a proxy in front of `endpoints`, in `member`'s temporary directory, and waits until it is ready. `line` is
/// the command, such as `grpc-proxy start`, and any extra flags.
pub async fn proxy(member: &Server, line: &str, endpoints: &str) -> Proxy {
    proxy_of(Program::kontiki(), member, line, endpoints).await
}

async fn proxy_of(program: Program, member: &Server, line: &str, endpoints: &str) -> Proxy {
    let url = free_address();
    let flags = [format!("--listen-addr={url}"), format!("--endpoints={endpoints}")];
    let process = program.line(line).args(flags).current_dir(member.member.dir()).spawn();
    process.logged(if line.starts_with("gateway") { "ready to proxy" } else { "started gRPC proxy" }).await;
    Proxy { process, url }
}

/// Runs a proxy command that must fail to start, and returns its error message. Missing address flags get free ports,
/// so that a proxy that does start never uses the default addresses.
async fn startup_error(line: &str) -> String {
    let (command, flags) = line.split_once(" start ").expect("a command and flags");
    let own = ["--listen-addr", "--endpoints"].into_iter().filter(|flag| !flags.contains(flag));
    let own = own.map(|flag| format!("{flag}={}", free_address()));
    Program::kontiki().args([command, "start"]).args(own).line(flags).run().await.one_line().expect_err(line)
}

async fn run_ctl(address: &str, words: &str) -> Result<String, String> {
    ctl(address, Vec::new(), words).await
}

/// Waits until the HTTP page at `path` on `address` contains `line` as a whole line.
async fn wait_for_line(address: &str, path: &str, line: &str) {
    eventually(line, async || {
        let page = page(address, path).await;
        if page.lines().any(|shown| shown == line) { Ok(()) } else { Err(page) }
    })
    .await;
}

pub async fn channel(address: &str) -> Channel {
    Security::default().connect(address, |target| target).await.expect("it listens").0
}

#[tokio::test]
async fn gateway_forwards_connections_to_a_reachable_endpoint() {
    let member = Server::start().await;
    let endpoints = format!("{},{}", free_address(), member.url());
    let gateway = proxy(&member, "gateway start --retry-delay=100ms", &endpoints).await;
    assert_eq!(run_ctl(&gateway.url, "put a 1").await, Ok("OK".into()));
    assert_eq!(run_ctl(&gateway.url, "get a").await, Ok("a 1".into()));
    gateway.process.logged("deactivated endpoint").await;
    gateway.process.logged("failed to activate endpoint").await;
}

#[tokio::test]
async fn proxies_support_tls_on_the_client_and_member_sides() {
    let ca = Authority::new();
    ca.issue("server", &["127.0.0.1"]);
    ca.issue("client", &[]);
    let mut nameless = CertificateParams::default();
    nameless.distinguished_name = DistinguishedName::new();
    ca.issue_as("proxy", nameless);
    let serves = ca.server("", "server");
    let member = Member::new().client_scheme("https").flags(&serves).start().await;

    let gateway = proxy(&member, "gateway start", member.address()).await;
    let url = format!("https://{}", gateway.url);
    assert_eq!(ctl(&url, ca.client("client"), "put a 1").await, Ok("OK".into()));

    let line = format!("grpc-proxy start {} {}", ca.client("proxy").join(" "), serves.join(" "));
    let shared = proxy(&member, &line, member.url()).await;
    let url = format!("https://{}", shared.url);
    assert_eq!(ctl(&url, ca.client("client"), "get a").await, Ok("a 1".into()));
    // The proxy requires a client certificate.
    handshake_error(&url, ca.client("")).await;

    // If the proxy's certificate had a common name, all its clients would act as that one user.
    let refused = startup_error(&format!("grpc-proxy start {}", ca.client("client").join(" "))).await;
    assert!(refused.starts_with("cert has non empty Common Name (client): "), "{refused}");
}

#[tokio::test]
async fn gateway_and_grpc_proxy_reject_invalid_flags() {
    let itself = format!("gateway start --listen-addr={0} --endpoints={0}", free_address());
    for (line, text) in [
        ("gateway start --endpoints=127.0.0.1", ""),
        ("gateway start --nosuch", "Error: unknown flag: --nosuch"),
        (&itself, ""),
        ("grpc-proxy start --resolver-prefix=x", "invalid resolver-ttl 0"),
        ("grpc-proxy start --resolver-ttl=5", "invalid resolver-prefix \"\""),
        ("grpc-proxy start --cert-file=x", "KeyFile and CertFile must both be present[key: , cert: x]"),
    ] {
        let error = startup_error(line).await;
        assert!(error.starts_with(text), "{line}: {error}");
    }
}

#[tokio::test]
async fn grpc_proxy_serves_the_api_health_and_metrics_like_a_member() {
    let member = Server::start().await;
    let proxy = proxy(&member, "grpc-proxy start --advertise-client-url=here:1", member.url()).await;
    let url = &proxy.url;
    assert_eq!(run_ctl(url, "put a 1").await, Ok("OK".into()));
    assert_eq!(run_ctl(url, "get a").await, Ok("a 1".into()));
    assert_eq!(run_ctl(url, "get a --consistency=s").await, Ok("a 1".into()));
    assert_eq!(run_ctl(url, "put a 2").await, Ok("OK".into()));
    // The put has removed the old response from the cache.
    assert_eq!(run_ctl(url, "get a --consistency=s").await, Ok("a 2".into()));
    assert_eq!(run_ctl(url, "del a").await, Ok("1".into()));
    assert!(run_ctl(url, "member list").await.expect("it answers").ends_with("here:1, false"));
    // Requests that the proxy only forwards.
    assert!(run_ctl(url, "endpoint status").await.expect("it answers").starts_with(url));
    assert_eq!(run_ctl(url, "role add reader").await, Ok("Role reader created".into()));
    let error = run_ctl(url, "role add reader").await.expect_err("it is there");
    assert!(error.ends_with("etcdserver: role name already exists"), "{error}");

    let healthy = "{\"health\":\"true\",\"reason\":\"\"}";
    assert_eq!(page(url, "/health").await, healthy);
    assert_eq!(page(url, "/proxy/health").await, healthy);
    assert!(page(url, "/metrics").await.contains("etcd_server_has_leader 1"));
    let own = page(url, "/proxy/metrics").await;
    assert!(own.contains("etcd_grpc_proxy_cache_hits_total 1\n"), "{own}");
    assert!(own.contains(r#"grpc_server_handled_total{grpc_code="OK",grpc_method="Put""#), "{own}");
    assert_eq!(page(url, "/nosuch").await, "404 page not found\n");
}

#[tokio::test]
async fn namespace_prefixes_client_keys_and_hides_all_others() {
    let member = Server::start().await;
    let line = "grpc-proxy start --namespace=app/ --resolver-prefix=proxies --resolver-ttl=5 --advertise-client-url=here:1";
    let proxy = proxy(&member, line, member.url()).await;
    proxy.process.logged("registered session with lease").await;
    assert_eq!(run_ctl(member.url(), "put b outside").await, Ok("OK".into()));
    assert_eq!(run_ctl(&proxy.url, "put a inside").await, Ok("OK".into()));
    assert_eq!(run_ctl(&proxy.url, "get a --from-key --keys-only").await, Ok("a  proxies/here:1".into()));
    assert_eq!(run_ctl(member.url(), "get app/a").await, Ok("app/a inside".into()));
    assert!(run_ctl(&proxy.url, "member list").await.expect("it answers").contains("here:1"));
}

#[tokio::test]
async fn locks_and_elections_stay_in_the_namespace() {
    let member = Server::start().await;
    let proxy = proxy(&member, "grpc-proxy start --namespace=app/", member.url()).await;
    let through = channel(&proxy.url).await;
    let all = async || run_ctl(member.url(), "get a --from-key").await.unwrap();
    LeaseClient::new(through.clone()).lease_grant(LeaseGrantRequest { ttl: 60, id: 7 }).await.unwrap();
    run_ctl(member.url(), "put b outside").await.unwrap();

    let mut locks = LockClient::new(through.clone());
    let key = locks.lock(LockRequest { name: "l".into(), lease: 7 }).await.unwrap().into_inner().key;
    assert_eq!((&key[..], all().await.as_str()), (&b"l/7"[..], "app/l/7  b outside"));
    for key in [key, "b".into()] {
        locks.unlock(UnlockRequest { key }).await.unwrap();
    }

    let mut elections = ElectionClient::new(through);
    let campaign = CampaignRequest { name: "e".into(), lease: 7, value: "1".into() };
    let leader = elections.campaign(campaign).await.unwrap().into_inner().leader.unwrap();
    assert_eq!((&leader.name[..], &leader.key[..]), (&b"e"[..], &b"e/7"[..]));
    elections.proclaim(ProclaimRequest { leader: Some(leader.clone()), value: "2".into() }).await.unwrap();
    assert_eq!(all().await, "app/e/7 2 b outside");
    let request = LeaderRequest { name: "e".into() };
    let current = elections.leader(request.clone()).await.unwrap().into_inner().kv.unwrap();
    let observed = elections.observe(request).await.unwrap().into_inner().message().await.unwrap().unwrap();
    assert_eq!(current.decode_kv().unwrap().key, "e/7");
    assert_eq!(observed.kv, Some(current));
    elections.resign(ResignRequest { leader: Some(leader) }).await.unwrap();
    assert_eq!(all().await, "b outside");
}

/// Two separate clusters simulate an up-to-date member and a lagging one.
#[tokio::test]
async fn serializable_ordering_skips_lagging_members_and_stale_cache_entries() {
    let (ahead, behind) = tokio::join!(Server::start(), Server::start());
    run_ctl(ahead.url(), "put a 1").await.unwrap();
    let endpoints = format!("{},{}", ahead.url(), behind.url());
    let proxy = proxy(&ahead, "grpc-proxy start --experimental-serializable-ordering", &endpoints).await;
    let through = KvClient::new(channel(&proxy.url).await);
    let revision = async |key: String| {
        let range = RangeRequest { key: key.into(), serializable: true, ..RangeRequest::default() };
        let response = through.clone().range(range).await.map_err(|status| status.message().to_owned())?;
        Ok::<_, String>(response.into_inner().header.unwrap().revision)
    };
    let mut keys = (0..).map(|number| number.to_string());
    until("the newer revision", async || revision(keys.next().unwrap()).await == Ok(2)).await;
    for key in keys.by_ref().take(4).chain(["a".into()]) {
        assert_eq!(revision(key).await, Ok(2));
    }
    run_ctl(ahead.url(), "put a 2").await.unwrap();
    until("the newest revision", async || revision(keys.next().unwrap()).await == Ok(3)).await;
    assert_eq!(revision("a".into()).await, Ok(3));
    ahead.kill();
    let all_behind =
        |error: String| error.starts_with("etcdclient: no cluster members have a revision higher");
    until("the refusal", async || revision("b".into()).await.is_err_and(all_behind)).await;
}

#[tokio::test]
async fn grpc_logging_flag_logs_each_request_and_response() {
    let member = Server::start().await;
    let proxy = proxy(&member, "grpc-proxy start --experimental-enable-grpc-logging", member.url()).await;
    run_ctl(&proxy.url, "put a 1 --prev-kv").await.unwrap();
    run_ctl(&proxy.url, "role get nobody").await.unwrap_err();
    let _watch = watch(channel(&proxy.url).await, 0).await;
    let put = r#""grpc.service":"etcdserverpb.KV","grpc.method":"Put","peer.address":"127.0.0.1:"#;
    for parts in [
        [
            "received payload",
            r#""grpc.request.content":"{\"key\":\"YQ==\",\"value\":\"MQ==\",\"prevKv\":true}""#,
            put,
        ],
        ["returned response payload", r#"\"revision\":\"2\""#, put],
        [
            "grpc.response.error",
            "code = FailedPrecondition desc = etcdserver: role name not found",
            "RoleGet",
        ],
        ["received payload", "createRequest", "Watch"],
        ["returned response payload", r#"\"created\":true"#, "Watch"],
    ] {
        proxy.process.logged_all(&parts).await;
    }
}

fn watch_from(start_revision: i64) -> WatchRequest {
    let create = WatchCreateRequest { key: "k".into(), start_revision, ..WatchCreateRequest::default() };
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// Opens a watch on the key `k` from `start_revision`, and returns the response stream once the watch is created.
async fn watch(channel: Channel, start_revision: i64) -> Streaming<WatchResponse> {
    let requests = tokio_stream::once(watch_from(start_revision)).chain(tokio_stream::pending());
    let mut answers = WatchClient::new(channel).watch(requests).await.expect("it watches").into_inner();
    let first = answers.message().await.expect("it answers").expect("it goes on");
    assert!(first.created && !first.canceled, "{first:?}");
    answers
}

/// Reads watch events until one has the value `last`, and returns the values of all events read.
async fn values(answers: &mut Streaming<WatchResponse>, last: &str) -> Vec<String> {
    let mut values = Vec::new();
    while values.last().is_none_or(|value| value != last) {
        let answer = timeout(HANG_TIMEOUT, answers.message()).await.expect("in time");
        for event in answer.expect("it answers").expect("it goes on").events {
            let kv = event.kv.expect("a key-value").decode_kv().expect("it can be read");
            values.push(String::from_utf8(kv.value.to_vec()).expect("text"));
        }
    }
    values
}

#[tokio::test]
async fn proxy_coalesces_identical_watches_into_one() {
    let member = Server::start().await;
    let proxy = proxy(&member, "grpc-proxy start", member.url()).await;
    let (direct, through) = (channel(member.url()).await, channel(&proxy.url).await);
    let put = async |value: &'static str| {
        let put = PutRequest { key: "k".into(), value: value.into(), ..PutRequest::default() };
        let answer = KvClient::new(direct.clone()).put(put).await.expect("it writes").into_inner();
        answer.header.expect("a header").revision
    };
    let first = put("1").await;
    let mut now = join_all((0..10).map(|_| watch(through.clone(), 0))).await;
    let mut past = watch(through.clone(), first).await;
    put("2").await;
    put("3").await;
    for answers in &mut now {
        assert_eq!(values(answers, "3").await, ["2", "3"]);
    }
    assert_eq!(values(&mut past, "3").await, ["1", "2", "3"]);
    put("4").await;
    assert_eq!(values(&mut past, "4").await, ["4"]);
    wait_for_line(&proxy.url, "/proxy/metrics", "etcd_grpc_proxy_watchers_coalescing_total 10").await;
    wait_for_line(member.url(), "/metrics", "etcd_debugging_mvcc_watcher_total 1").await;
}

#[tokio::test]
async fn proxied_watch_is_rejected_canceled_and_compacted_as_at_a_member() {
    let member = Server::start().await;
    let proxy = proxy(&member, "grpc-proxy start", member.url()).await;
    for line in ["put k1 1", "put k1 2", "put k1 3", "compaction 3"] {
        run_ctl(&proxy.url, line).await.expect(line);
    }
    let create = |watch_id, start_revision| {
        let range = WatchCreateRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
        RequestUnion::CreateRequest(WatchCreateRequest { watch_id, start_revision, prev_kv: true, ..range })
    };
    let session = async |url| {
        let (requests, sent) = tokio::sync::mpsc::unbounded_channel();
        let opened = WatchClient::new(channel(url).await).watch(UnboundedReceiverStream::new(sent)).await;
        let (mut answers, mut heard) = (opened.expect("a stream").into_inner(), Vec::new());
        let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 7 });
        for (request, frames) in [(create(7, 4), 2), (create(7, 0), 1), (cancel, 1), (create(8, 2), 2)] {
            requests.send(WatchRequest { request_union: Some(request) }).expect("it is open");
            for _ in 0..frames {
                let answer = timeout(HANG_TIMEOUT, answers.message()).await.expect("in time");
                let mut answer = answer.expect("it answers").expect("it goes on");
                assert!(answer.header.take().is_some(), "{answer:?}");
                heard.push(answer);
            }
        }
        assert_eq!(heard.last().expect("frames").compact_revision, 3);
        heard
    };
    assert_eq!(session(proxy.url.as_str()).await, session(member.url()).await);
}

#[tokio::test]
async fn proxy_serves_concurrent_keep_alives_for_the_same_lease() {
    let member = Server::start().await;
    let proxy = proxy(&member, "grpc-proxy start", member.url()).await;
    let through = channel(&proxy.url).await;
    let grant = LeaseGrantRequest { ttl: 60, id: 0 };
    let id = LeaseClient::new(through.clone()).lease_grant(grant).await.expect("a lease").into_inner().id;
    let renew = async |id| {
        let requests = tokio_stream::iter([LeaseKeepAliveRequest { id }, LeaseKeepAliveRequest { id }]);
        let answers = LeaseClient::new(through.clone()).lease_keep_alive(requests).await.expect("a stream");
        let answers = answers.into_inner().map(|answer| answer.expect("it answers").ttl);
        timeout(HANG_TIMEOUT, answers.collect::<Vec<_>>()).await.expect("it ends with its requests")
    };
    for ttls in join_all((0..5).map(|_| renew(id))).await {
        assert_eq!(ttls, [60, 60]);
    }
    assert_eq!(renew(12_345).await, [0, 0]);
    let range = RangeRequest { key: "nothing".into(), ..RangeRequest::default() };
    assert_eq!(KvClient::new(through.clone()).range(range).await.expect("it answers").into_inner().count, 0);
}
