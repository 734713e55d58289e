//! Tests `kontiki::embed` by running members inside the test process: they start, serve, fail and stop without leaking
//! resources or affecting the host program.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::{fs, net::TcpListener, path::Path, time::Duration};

use kontiki::embed::{self, Client, Config, Error, Member, Url, pb};
use support::{
    ports::free_url,
    process,
    wait::{eventually, until, within},
};
use tokio::sync::Mutex;
use tonic::Code;

/// Serializes the tests in this file, because they count the threads of the whole process.
static SERIAL: Mutex<()> = Mutex::const_new(());

async fn ready(config: Config) -> Member {
    let member = embed::start(config).await.unwrap();
    within("ready", member.ready()).await.unwrap();
    member
}

async fn value(client: &Client, key: &str) -> Option<String> {
    client.get(key).await.unwrap().map(|found| String::from_utf8(found.value.into()).unwrap())
}

fn member_threads() -> Vec<String> {
    const NAMES: [&str; 10] = [
        "kontiki",
        "log",
        "applier",
        "keeper",
        "backups",
        "watch",
        "reader",
        "hasher",
        "password",
        "storage watch",
    ];
    let tasks = fs::read_dir("/proc/self/task").unwrap().flatten();
    let names = tasks.filter_map(|task| fs::read_to_string(task.path().join("comm")).ok());
    names.map(|name| name.trim().to_owned()).filter(|name| NAMES.contains(&name.as_str())).collect()
}

fn open_files(dir: &Path) -> usize {
    let fds = fs::read_dir("/proc/self/fd").unwrap().flatten();
    fds.filter_map(|fd| fs::read_link(fd.path()).ok()).filter(|file| file.starts_with(dir)).count()
}

/// Returns the process-wide state that an embedded member must not change: the umask, the resource limits, and a bit
/// mask of whether SIGINT and SIGTERM have handlers.
fn process_state() -> (String, String, u64) {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let field = |name| status.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim();
    let caught = u64::from_str_radix(field("SigCgt:"), 16).unwrap() & (1 << 1 | 1 << 14);
    (field("Umask:").into(), fs::read_to_string("/proc/self/limits").unwrap(), caught)
}

fn cluster_configs(dir: &Path) -> Vec<Config> {
    let peers = [0, 1, 2].map(|_| free_url("http"));
    let config = |n: usize| Config {
        name: format!("m{n}"),
        initial_cluster: format!("m0={},m1={},m2={}", peers[0], peers[1], peers[2]),
        listen_peer: Url::parse_list(&peers[n]).unwrap(),
        advertise_peer: Url::parse_list(&peers[n]).unwrap(),
        strict_reconfig_check: false,
        ..Config::loopback(dir.join(n.to_string()))
    };
    (0..3).map(config).collect()
}

#[tokio::test]
async fn embedded_member_serves_and_frees_its_resources_on_stop() {
    let _serial = SERIAL.lock().await;
    let (dir, before) = (tempfile::tempdir().unwrap(), process_state());
    let member = ready(Config::loopback(dir.path())).await;
    let (client, url) = (member.client(), member.client_urls()[0].clone());
    assert_eq!(client.put("a", "1").await.unwrap(), 2);
    client.put("b", "2").await.unwrap();
    assert!(client.delete("b").await.unwrap() && !client.delete("b").await.unwrap());
    let ctl = || process::ctl(&url.to_string()).line("--dial-timeout=60s --command-timeout=60s");
    assert_eq!(ctl().line("get a").succeed().await, "a\n1\n");
    assert!(ctl().line("member list").succeed().await.contains(&url.to_string()));
    assert_eq!(process_state(), before);
    assert!(open_files(dir.path()) > 0 && member_threads().len() >= 10, "{:?}", member_threads());

    member.stop().await.unwrap();
    assert_eq!(open_files(dir.path()), 0);
    // The first call may fail with the closed connection's error instead.
    let refused = async || client.get("a").await.unwrap_err().code() == Code::Unavailable;
    until("calls fail as unavailable", refused).await;
    until("the threads end", async || member_threads().is_empty()).await;
    // A child that another test forks holds a copy of the listener for a moment.
    eventually("the port is free", async || TcpListener::bind(url.address())).await;

    let member = ready(Config::loopback(dir.path())).await;
    assert_eq!(value(&member.client(), "a").await.as_deref(), Some("1"));
    assert_eq!(value(&member.client(), "b").await, None);
    drop(member);
    until("a dropped member stops", async || member_threads().is_empty()).await;
    assert_eq!(open_files(dir.path()), 0);
}

#[tokio::test]
async fn failed_start_reports_the_cause_and_leaves_other_members_running() {
    let _serial = SERIAL.lock().await;
    let dir = tempfile::tempdir().unwrap();
    let (data, other) = (dir.path().join("data"), dir.path().join("other"));
    let member = ready(Config::loopback(&data)).await;
    std::os::unix::fs::symlink(&data, dir.path().join("link")).unwrap();
    std::os::unix::fs::symlink(&other, dir.path().join("dangling")).unwrap();
    let other_config = || Config::loopback(&other);
    for (config, text) in [
        (Config::loopback(&data), "in use by another member in this process"),
        (Config::loopback(dir.path().join("link")), "in use by another member in this process"),
        (Config::loopback(other.join("../data")), "in use by another member in this process"),
        (Config { wal_dir: Some(data.join("member/wal")), ..other_config() }, "in use by another member"),
        (Config { listen_client: member.client_urls().to_vec(), ..other_config() }, "address already in use"),
        (Config::loopback(dir.path().join("dangling")), "which does not exist: mount its disk"),
        (Config { heartbeat_ms: 0, ..other_config() }, "--heartbeat-interval must be >0"),
        (Config { memory_lock: true, ..other_config() }, "memory_lock is not supported"),
    ] {
        let error = embed::start(config).await.unwrap_err().to_string();
        assert!(error.contains(text), "{error}");
    }
    assert!(!other.exists());
    member.client().put("a", "1").await.unwrap();
    let error = embed::start(Config::loopback(&data)).await.unwrap_err().to_string();
    support::advised(&error, "stop that member first, or use another directory");
    ready(other_config()).await.stop().await.unwrap();
    member.stop().await.unwrap();
    let member = ready(Config::loopback(&data)).await;
    assert_eq!(value(&member.client(), "a").await.as_deref(), Some("1"));
    member.stop().await.unwrap();
}

#[tokio::test]
#[allow(deprecated, reason = "sets `Discovery::falls_back`")]
async fn v2_proxy_cannot_be_embedded_but_runs_as_a_separate_process() {
    let _serial = SERIAL.lock().await;
    let dir = tempfile::tempdir().unwrap();
    let (mut config, mut extensions) =
        (Config::loopback(dir.path().join("data")), embed::Extensions::default());
    let [url, client, peer] = [(); 3].map(|()| free_url("http"));
    config.listen_client = Url::parse_list(&client).unwrap();
    config.listen_peer = Url::parse_list(&peer).unwrap();
    (config.advertise_client, config.advertise_peer) =
        (config.listen_client.clone(), config.listen_peer.clone());
    config.discovery.falls_back = true;
    let error = embed::start(config.clone()).await.unwrap_err().to_string();
    support::advised(&error, "set V2ProxyOptions::discovery_fallback instead");
    (config.discovery.falls_back, extensions.proxy.discovery_fallback) = (false, true);
    let member = embed::start_with(config.clone(), extensions.clone()).await.unwrap();
    within("ready", member.ready()).await.unwrap();

    extensions.proxy.mode = kontiki::server::settings::V2ProxyMode::On;
    let error = embed::start_with(config, extensions).await.unwrap_err().to_string();
    support::advised(&error, "run `kontiki --proxy on` as a process");
    let flags = format!("--proxy on --listen-client-urls {url} --initial-cluster default={peer}");
    let _proxy = process::Program::kontiki().line(&flags).current_dir(dir.path()).spawn();
    until("the proxy forwards", async || {
        support::http::request(&url, "GET /version", b"")
            .await
            .is_ok_and(|response| response.contains("etcdserver"))
    })
    .await;
    member.stop().await.unwrap();
}

#[tokio::test]
async fn embedded_cluster_survives_a_stopped_member_and_reports_a_removal() {
    let _serial = SERIAL.lock().await;
    let dir = tempfile::tempdir().unwrap();
    let configs = cluster_configs(dir.path());
    let alone = embed::start(configs[0].clone()).await.unwrap();
    assert!(tokio::time::timeout(Duration::from_millis(300), alone.ready()).await.is_err());
    within("a stop without a quorum", alone.stop()).await.unwrap();

    let mut members = Vec::new();
    for config in &configs {
        members.push(embed::start(config.clone()).await.unwrap());
    }
    let client = members[0].client();
    eventually("a write", async || client.put("a", "1").await).await;
    members.pop().unwrap().stop().await.unwrap();
    eventually("a write with two members", async || client.put("a", "2").await).await;
    let third = ready(configs[2].clone()).await;
    let found = eventually("a read", async || third.client().get("a").await).await;
    assert_eq!(found.unwrap().value, "2");

    let status = third.client().maintenance().status(pb::StatusRequest {}).await.unwrap().into_inner();
    let removal = pb::MemberRemoveRequest { id: status.header.unwrap().member_id };
    client.cluster().member_remove(removal).await.unwrap();
    assert!(matches!(within("the removal", third.failed()).await, Error::Removed));
    assert!(matches!(third.ready().await, Err(Error::Removed)));
    assert!(matches!(third.stop().await, Err(Error::Removed)));
    for member in members {
        member.stop().await.unwrap();
    }
    assert_eq!(open_files(dir.path()), 0);
}

#[tokio::test]
async fn fatal_error_stops_the_embedded_member_but_not_the_host_program() {
    let _serial = SERIAL.lock().await;
    let dir = tempfile::tempdir().unwrap();
    let member = ready(Config::loopback(dir.path())).await;
    fs::rename(dir.path().join("member"), dir.path().join("moved")).unwrap();
    let error = within("the fault", member.failed()).await;
    assert!(matches!(error, Error::Fault(_)), "{error}");
    assert_eq!(open_files(dir.path()), 0);
}

#[tokio::test]
async fn authentication_applies_to_the_in_process_client() {
    let _serial = SERIAL.lock().await;
    let dir = tempfile::tempdir().unwrap();
    let member =
        ready(Config { listen_client: Vec::new(), bcrypt_cost: 4, ..Config::loopback(dir.path()) }).await;
    let (client, mut auth) = (member.client(), member.client().auth());
    let user =
        pb::AuthUserAddRequest { name: "root".into(), password: "secret".into(), ..Default::default() };
    auth.user_add(user).await.unwrap();
    auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() })
        .await
        .unwrap();
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    assert_eq!(client.put("a", "1").await.unwrap_err().message(), "etcdserver: user name is empty");
    assert_eq!(client.authenticate("root", "wrong").await.unwrap_err().code(), Code::InvalidArgument);
    let root = client.authenticate("root", "secret").await.unwrap();
    root.put("a", "1").await.unwrap();
    assert_eq!(value(&root, "a").await.as_deref(), Some("1"));
    member.stop().await.unwrap();
}
