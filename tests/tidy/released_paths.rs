//! Checks that the library stays compatible with programs written against commit eeec38f. The tests use the deprecated
//! paths of that API, which must still compile, and check that the wrappers behind them work.
#![allow(deprecated)]
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "real sockets and a real clock")]

use std::{net::TcpListener, sync::Arc, time::Duration};

use kontiki::{
    cli,
    membership::{Configuration, urls::Url},
    mvcc, raft,
    runtime::Production,
    server::{
        self, Ended, Exit, Options,
        api::Member,
        config::{AutoCompaction, Config},
        go_duration::parse_go_duration,
        listen, peer,
    },
    state,
    storage::{MemBackend, MemDisk, wal},
    types::{ClusterId, Index, NodeId, Revision},
    watch,
    wire::{
        etcdserverpb::{PutRequest, kv_client::KvClient},
        walpb,
    },
};
use tokio::time::{sleep, timeout};

/// Imports every old public path that was restored for compatibility, so that removing one breaks the build.
#[allow(unused_imports)]
mod paths {
    use kontiki::auth::Store as _;
    use kontiki::cli::ctl::{API_VERSION as _, VERSION as _, parse_duration as _};
    use kontiki::cli::server::rfc3339 as _;
    use kontiki::lease::ExpirerConfig as _;
    use kontiki::mvcc::{CHECKPOINT_KEY as _, CheckpointName as _, Config as _};
    use kontiki::node::Config as _;
    use kontiki::raft::{ConfState as _, Config as _, StateMark as _};
    use kontiki::runtime::Production as _;
    use kontiki::server::api::{KvHash as _, Limits as _, Member as _};
    use kontiki::server::config::{
        AutoCompaction as _, COMPAT_CLUSTER_VERSION as _, COMPAT_VERSION as _, Config as _, ConfigError as _,
        InitialState as _, Keepalive as _, Logging as _, VERSION as _,
    };
    use kontiki::server::go_duration::parse_go_duration as _;
    use kontiki::server::http::{
        Access as _, Endpoints as _, HttpService as _, PortService as _, RaftVars as _, Versions as _,
        client_router as _, http_router as _,
    };
    use kontiki::server::listen::{ServeOptions as _, serve as _};
    use kontiki::server::{
        Bcrypt as _, Ended as _, Header as _, LeaseInfo as _, Options as _, PasswordHasher as _, Paths as _,
        Status as _, TokenSigner as _, Tuning as _, config as _, go_duration as _, http as _, listen as _,
        repair_authority as _, serve as _,
    };
    use kontiki::state::{Config as _, LeaseChange as _, MARK_EVERY as _};
    use kontiki::storage::wal::Options as _;
    use kontiki::watch::Config as _;
    use kontiki::wire::walpb::ConfState as _;
}

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a TCP listener on a free loopback port, and its `http://` URL.
fn listener() -> (TcpListener, String) {
    let listener = TcpListener::bind(support::ports::free_address()).expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("its address"));
    (listener, url)
}

fn config(dir: &tempfile::TempDir, peer: &str, client: &str) -> Config {
    let urls = |text| Url::parse_list(text).expect("a URL");
    let mut config = Config {
        name: "one".into(),
        data_dir: dir.path().join("one"),
        listen_peer: urls(peer),
        advertise_peer: urls(peer),
        listen_client: urls(client),
        advertise_client: urls(client),
        ..Config::default()
    };
    config.check().expect("a valid configuration");
    config
}

#[tokio::test(flavor = "multi_thread")]
async fn deprecated_serve_runs_a_server_from_only_a_config() {
    let dir = tempfile::tempdir().expect("a directory");
    let ((peer_port, peer), (client_port, client)) = (listener(), listener());
    let ended = server::serve(config(&dir, &peer, &client)).await;
    assert!(matches!(ended, Ended::Exit(Exit::Fault(_))), "the ports are in use: {ended:?}");

    drop((peer_port, client_port));
    let put = async {
        loop {
            match KvClient::connect(client.clone()).await {
                Ok(mut kv) => return kv.put(PutRequest { key: "a".into(), ..PutRequest::default() }).await,
                Err(_) => sleep(Duration::from_millis(20)).await,
            }
        }
    };
    tokio::select! {
        biased;
        ended = server::serve(config(&dir, &peer, &client)) => panic!("the server stopped: {ended:?}"),
        put = timeout(TIMEOUT, put) => {
            let header = put.expect("a response in time").expect("the put succeeds").into_inner().header;
            assert_eq!(header.expect("a header").revision, 2);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn members_on_the_production_runtime_form_a_cluster() {
    let dir = tempfile::tempdir().expect("a directory");
    let ports = ["one", "two"].map(|name| (name, listener()));
    let cluster = ports.each_ref().map(|(name, (_, url))| (name.to_string(), vec![url.clone()]));
    let mut members = Vec::new();
    for (name, (port, url)) in ports {
        let defaults = Options::new(name, dir.path().join(name));
        let options = Options { peer_urls: vec![url], cluster: cluster.clone().into(), ..defaults };
        let runtime = Production::new(Duration::from_secs(1), false);
        let running = server::start(runtime, options).await.expect("the member starts");
        let routes = peer::peer_router(running.handle.peers(), Arc::new(running.handle.clone()));
        port.set_nonblocking(true).expect("a non-blocking socket");
        let port = tokio::net::TcpListener::from_std(port).expect("a listener");
        tokio::spawn(listen::serve(port, routes, listen::ServeOptions::default(), std::future::pending()));
        members.push(running);
    }
    for running in &members {
        timeout(TIMEOUT, running.handle.ready()).await.expect("a leader is elected");
        let _: server::Header = running.handle.header();
        assert_eq!(running.handle.members().len(), 2);
        assert!(!running.handle.is_removed(running.handle.members()[0].id));
    }
}

#[test]
fn deprecated_settings_and_parsers_keep_their_values() {
    let config = Config { auto_compaction_retention: "2".into(), ..Config::default() };
    assert_eq!(config.auto_compaction(), Ok(AutoCompaction::Periodic(Duration::from_secs(7_200))));
    assert!(matches!(Config::default().auto_compaction(), Ok(AutoCompaction::Off)));
    assert_eq!(config.request_timeout(), Duration::from_secs(7));
    assert_eq!(server::config::COMPAT_CLUSTER_VERSION, "3.5.0");
    assert_eq!(server::Bcrypt(4).0, 4);
    assert_eq!(["1.5s", "-3ms", "1"].map(parse_go_duration), [Some(1_500_000_000), Some(-3_000_000), None]);
    assert_eq!(cli::ctl::parse_duration("1m"), Ok(Duration::from_secs(60)));
    assert_eq!(cli::server::rfc3339(86_400_001), "1970-01-02T00:00:00.001Z");
    assert_eq!((mvcc::CHECKPOINT_KEY, state::MARK_EVERY), (&b"kontiki_index"[..], 64));
}

#[test]
fn deprecated_names_in_raft_state_watch_and_wal_still_work() {
    let id = NodeId(1);
    let config = raft::ConfState::from(&Configuration::of_voters([id]));
    assert_eq!(walpb::ConfState::from(&config).voters, [1]);
    let restored = raft::Restored { config: config.clone(), ..raft::Restored::default() };
    let mut raft = raft::Raft::new(raft::Config::new(id, 7), restored).expect("a valid state");
    assert_eq!(raft.conf_state(), config);
    raft.step(raft::Input::Mark(raft::StateMark { index: Index(0), hash: 1 })).expect("a valid input");

    let options = state::Config { learners_max: 1, store: mvcc::Config::default() };
    let machine = state::Machine::open(MemBackend::new(), options).expect("an empty backend");
    assert!(machine.mark().is_none_or(|mark| mark.index == Index(0)));

    let mut hub = watch::Hub::new(watch::Config::default(), Revision(1));
    let stream = hub.open_stream();
    hub.refuse(stream, "permission denied", Revision(1));

    let identity = wal::Identity { node: id, cluster: ClusterId(1) };
    let wal = wal::Wal::create(MemDisk::new(), "/wal".as_ref(), identity, wal::Options::default());
    let snapshot = raft::SnapshotMeta { config, ..raft::SnapshotMeta::default() };
    wal.expect("a new WAL").save_snapshot_mark(&snapshot, None).expect("the record is written");
}

#[test]
fn deprecated_changed_type_decides_when_to_save_the_key_index() {
    use mvcc::Occasion::{Checkpoint, Compaction, Stop};
    let due = |saved: Option<i64>, now, compacted| {
        let (saved, now, compacted) = (saved.map(Revision), Revision(now), Revision(compacted));
        let changed = mvcc::Changed { saved, now, compacted, keys: 640 };
        [Checkpoint, Compaction, Stop].map(|occasion| changed.is_enough(occasion))
    };
    assert_eq!(due(None, 1, 0), [true; 3]);
    assert_eq!(due(Some(1), 10, 0), [false; 3]);
    assert_eq!(due(Some(1), 2, 2), [false, false, true]);
    assert_eq!(due(Some(1), 161, 0), [true, false, true]);
    assert_eq!(due(Some(1), 41, 2), [true; 3]);
}

#[test]
fn lease_renewer_can_be_shared_between_threads() {
    fn assert_send_and_sync<T: Send + Sync>() {}
    assert_send_and_sync::<peer::Renewer>();
}
