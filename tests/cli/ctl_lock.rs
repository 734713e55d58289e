//! Tests `ctl lock`, `elect`, `make-mirror` and `downgrade` as processes against real members. The expected output and
//! exit codes were recorded from etcdctl 3.5.1.

use std::process::Stdio;

use support::{
    cluster::Cluster,
    http,
    ports::free_address,
    process::{Output, Process, Program, Signal, kontiki, send_signal},
    server::Server,
    wait::{HANG_TIMEOUT, until, within},
};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    process::{Child, Command},
    time::timeout,
};

fn ctl(server: &Server, words: &[&str]) -> Command {
    let mut command = Command::from(server.ctl().args(words).command());
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

async fn run(server: &Server, words: &[&str]) -> (Option<i32>, String, String) {
    let Output { code, out, err } = server.ctl().args(words).run().await;
    (code, out, err)
}

/// Starts a long-running `ctl` command, and returns the process with its first `lines` lines of output.
async fn hold(server: &Server, words: &[&str], lines: usize) -> (Child, Vec<String>) {
    let mut child = ctl(server, words).spawn().expect("it runs");
    let mut out = BufReader::new(child.stdout.take().expect("it is piped")).lines();
    let mut said = Vec::new();
    while said.len() < lines {
        let line = timeout(HANG_TIMEOUT, out.next_line()).await.expect("in time").expect("it can be read");
        said.push(line.expect("it goes on"));
    }
    (child, said)
}

async fn interrupt(mut child: Child) -> Option<i32> {
    send_signal(child.id().expect("it runs"), Signal::INT);
    timeout(HANG_TIMEOUT, child.wait()).await.expect("in time").expect("it ends").code()
}

#[tokio::test]
async fn lock_holder_closes_the_watch_and_keep_alive_streams_it_replaces() {
    let server = Server::start().await;
    let _holder = hold(&server, &["lock", "a", "--ttl=9"], 2).await;
    for method in ["Watch", "LeaseKeepAlive"].map(|name| format!(r#"grpc_method="{name}""#)) {
        let has_ended = |line: &str| {
            line.starts_with("grpc_server_handled_total") && line.contains(&method) && !line.ends_with(" 0")
        };
        until("a stream ends", async || http::get(server.url(), "/metrics").await.lines().any(has_ended))
            .await;
    }
}

#[tokio::test]
async fn lock_and_elect_release_their_keys_and_leases_on_exit() {
    let server = Server::start().await;
    let command = ["lock", "a", "--", "sh", "-c", "echo $ETCD_LOCK_KEY; exit 17"];
    let (code, out, error) = run(&server, &command).await;
    assert!(out.starts_with("a/"), "{out}");
    assert_eq!((code, error.as_str()), (Some(17), "Error: exit status 17\n"));

    // The second contender gets the lock as soon as the first is interrupted, without waiting for the lease to expire.
    let (first, said) = hold(&server, &["lock", "a", "--ttl=600"], 2).await;
    assert!(said[0].starts_with("a/") && said[1].is_empty(), "{said:?}");
    let second = tokio::spawn(async move { (run(&server, &["lock", "a", "echo", "mine"]).await, server) });
    assert_eq!(interrupt(first).await, Some(0));
    let ((code, out, _), server) = second.await.expect("it ends");
    assert_eq!((code, out.as_str()), (Some(0), "mine\n"));

    let (leader, said) = hold(&server, &["elect", "e", "me"], 2).await;
    assert!(said[0].starts_with("e/") && said[1] == "me", "{said:?}");
    let (observer, seen) = hold(&server, &["elect", "-l", "e"], 2).await;
    assert_eq!(seen, said);
    assert_eq!((interrupt(observer).await, interrupt(leader).await), (Some(0), Some(0)));
    let (_, out, _) = run(&server, &["get", "", "--prefix"]).await;
    assert_eq!(out, "", "nothing is left of them");
    let (_, out, _) = run(&server, &["lease", "list"]).await;
    assert_eq!(out, "found 0 leases\n");

    let (code, _, error) = run(&server, &["elect", "e"]).await;
    assert_eq!((code, error.as_str()), (Some(128), "Error: no proposal argument but -l not set\n"));
}

#[tokio::test]
async fn a_lock_is_held_for_as_long_as_its_command_runs() {
    let server = Server::start().await;
    let get = format!(
        "sleep 8; {} ctl --endpoints={} --dial-timeout=30s --command-timeout=30s \
         get $ETCD_LOCK_KEY --keys-only; kill -9 $$",
        kontiki().display(),
        server.address()
    );
    // Without renewals, the lease would expire after five seconds.
    let (code, out, error) = run(&server, &["lock", "a", "--ttl=5", "--", "sh", "-c", &get]).await;
    assert!(out.starts_with("a/"), "{out}");
    assert_eq!((code, error.as_str()), (Some(255), "Error: signal: killed\n"));
}

#[tokio::test]
async fn lock_and_elect_fail_when_their_key_is_deleted() {
    let server = Server::start().await;
    for words in [&["lock", "a", "--ttl=600"], &["elect", "e", "me"]] {
        let (holder, said) = hold(&server, words, 2).await;
        run(&server, &["del", &said[0]]).await;
        let ended = within("the holder exits", holder.wait_with_output()).await.expect("it runs");
        let expected = format!("Error: session expired: key {} was deleted\n", said[0]);
        assert_eq!((ended.status.code(), String::from_utf8_lossy(&ended.stderr)), (Some(1), expected.into()));
    }
}

#[tokio::test]
async fn losing_the_lock_kills_the_command_and_its_descendants() {
    let server = Server::start().await;
    // One descendant ignores SIGTERM, and another is started by the SIGTERM handler.
    let script = "trap 'sleep 600 & exit' TERM; (trap '' TERM; echo $ETCD_LOCK_KEY; sleep 600; true) & wait";
    let (deleted, said) = hold(&server, &["lock", "a", "--ttl=600", "--", "sh", "-c", script], 1).await;
    let (expired, _) = hold(&server, &["lock", "b", "--ttl=4", "--", "sh", "-c", script], 1).await;
    let ends = async |holder: Child| {
        // Standard error stays open while any of the processes runs.
        let ended = within("all processes exit", holder.wait_with_output()).await.expect("it runs");
        assert_eq!(ended.status.code(), Some(1));
        assert!(String::from_utf8_lossy(&ended.stderr).contains("lock lost"), "{ended:?}");
    };
    run(&server, &["del", &said[0]]).await;
    ends(deleted).await;
    server.signal(Signal::STOP);
    ends(expired).await;
}

#[tokio::test]
async fn losing_the_lock_kills_the_command_even_if_stderr_is_full() {
    let server = Server::start().await;
    let script = "yes >&2 & sleep 0.2; echo $ETCD_LOCK_KEY; echo $$; exec sleep 600";
    let (_holder, said) = hold(&server, &["lock", "a", "--ttl=600", "--", "sh", "-c", script], 2).await;
    run(&server, &["del", &said[0]]).await;
    until("the command ends", async || !std::path::Path::new("/proc").join(&said[1]).exists()).await;
}

#[tokio::test]
async fn election_observer_logs_in_once_auth_is_enabled_and_fails_if_denied() {
    let server = Server::start().await;
    for line in ["user add root:r", "user grant-role root root", "user add bob:b", "put e/1 first"] {
        server.ctl().line(line).succeed().await;
    }
    let mut observer = ctl(&server, &["--user=root:r", "elect", "-l", "e"]).spawn().expect("it starts");
    let mut lines = BufReader::new(observer.stdout.take().expect("a pipe")).lines();
    let mut shows = async |value| {
        while within("a line", lines.next_line()).await.expect("text").expect("no end") != value {}
    };
    shows("first").await;
    for line in ["auth enable", "--user=root:r put e/1 second"] {
        server.ctl().line(line).succeed().await;
    }
    shows("second").await;
    let (code, _, error) = run(&server, &["--user=bob:b", "elect", "-l", "e"]).await;
    assert!(code == Some(1) && error.ends_with("permission denied\n"), "{error}");
}

#[tokio::test]
async fn lock_holder_waiter_and_keep_alive_survive_a_frozen_endpoint() {
    let server = Server::start().await;
    let listen = free_address();
    let between = relay(&server, &listen).await;
    let endpoints = format!("{listen},{}", server.address());
    // Without pings, the connection to the frozen endpoint never breaks.
    let start = |line: &str| support::process::ctl(&endpoints).arg("--keepalive-time=0").line(line).spawn();
    let holder = start("lock a --ttl=5");
    until("the lock is held", async || !holder.stdout().is_empty()).await;
    let waiter = start("lock a --ttl=5 echo mine");
    let (_, granted, _) = run(&server, &["lease", "grant", "5"]).await;
    let keeper = start(&format!("lease keep-alive {}", granted.split(' ').nth(1).expect("its id")));
    let renewals = || keeper.stdout().matches("keepalived").count();
    until("two renewals", async || renewals() >= 2).await;
    between.signal(Signal::STOP);
    let before = renewals();
    until("renewals for longer than the TTL", async || renewals() >= before + 5).await;
    assert_eq!((holder.status(), waiter.stdout().as_str()), (None, ""), "{}", holder.log());
    assert!(holder.stop().await.success() && waiter.exited().await.success(), "{}", waiter.log());
    until("the command's output", async || waiter.stdout() == "mine\n").await;
}

/// A script may read a list from its standard input and take a lock for each line. The locked command must not consume
/// that input.
#[tokio::test]
async fn command_run_under_a_lock_does_not_inherit_stdin() {
    let server = Server::start().await;
    let mut locks = ctl(&server, &["lock", "a", "cat"]).stdin(Stdio::piped()).spawn().expect("it runs");
    locks.stdin.take().expect("it is piped").write_all(b"the next line\n").await.expect("it is open");
    let output = timeout(HANG_TIMEOUT, locks.wait_with_output()).await.expect("in time").expect("it ends");
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(0), &b""[..]));
}

/// Waits until the server's metrics show that a call of the gRPC `method` has started.
async fn called(server: &Server, method: &str) {
    let counts = |line: &str| {
        line.starts_with("grpc_server_started_total{") && line.contains(method) && !line.ends_with(" 0")
    };
    until(method, async || http::get(server.url(), "/metrics").await.lines().any(counts)).await;
}

/// Only the leader knows a lease's remaining TTL. A keep-alive that is sent while there is no leader gets its response
/// from the next leader.
#[tokio::test]
async fn keep_alive_sent_without_a_leader_succeeds_after_the_election() {
    let cluster = Cluster::new(2, |_, member| member).start().await;
    let (one, two) = (&cluster[0], &cluster[1]);
    let (_, granted, _) = run(one, &["lease", "grant", "600"]).await;
    let lease = granted.split(' ').nth(1).expect("its id");
    two.signal(Signal::STOP);
    let leaderless =
        async || run(one, &["endpoint", "status", "-w", "fields"]).await.1.contains("\"Leader\" : 0\n");
    until("without the other there is no quorum", leaderless).await;
    let words = ["lease", "keep-alive", lease, "--once"];
    let (renewed, ()) = tokio::join!(run(one, &words), async {
        called(one, "LeaseKeepAlive").await;
        two.signal(Signal::CONT);
    });
    assert_eq!(renewed, (Some(0), format!("lease {lease} keepalived with TTL(600)\n"), String::new()));
}

/// Starts `kontiki gateway` on `listen`, as a TCP proxy in front of `server` that a test can kill or pause.
async fn relay(server: &Server, listen: &str) -> Process {
    let flags = format!("gateway start --endpoints={} --listen-addr={listen}", server.address());
    let process = Program::kontiki().line(&flags).spawn();
    until("the gateway listens", async || TcpStream::connect(listen).await.is_ok()).await;
    process
}

#[tokio::test]
async fn lock_and_election_waiters_survive_a_broken_connection() {
    let server = Server::start().await;
    let listen = free_address();
    let between = relay(&server, &listen).await;
    let (holder, _) = hold(&server, &["lock", "a"], 2).await;
    let (leader, _) = hold(&server, &["elect", "e", "one"], 2).await;
    let through = format!("--endpoints={listen}");
    let waits =
        |words: &[&str]| ctl(&server, &[&[through.as_str()], words].concat()).spawn().expect("it runs");
    let mut observer = waits(&["elect", "-l", "e"]);
    let mut seen = BufReader::new(observer.stdout.take().expect("it is piped")).lines();
    let mut see = async || {
        timeout(HANG_TIMEOUT, seen.next_line())
            .await
            .expect("in time")
            .expect("it can be read")
            .expect("it goes on")
    };
    assert!(see().await.starts_with("e/") && see().await == "one");
    let (lock, mut elect) = (waits(&["lock", "a", "--", "echo", "mine"]), waits(&["elect", "e", "two"]));
    let keys = ["get", "", "--prefix", "--keys-only"];
    until("both are in their queues", async || run(&server, &keys).await.1.split_whitespace().count() >= 4)
        .await;
    between.kill();
    let _between = relay(&server, &listen).await;
    assert_eq!((interrupt(holder).await, interrupt(leader).await), (Some(0), Some(0)));
    let locked = timeout(HANG_TIMEOUT, lock.wait_with_output()).await.expect("in time").expect("it runs");
    assert_eq!(String::from_utf8_lossy(&locked.stdout), "mine\n", "{locked:?}");
    assert!(see().await.starts_with("e/") && see().await == "two", "it shows each leader once");
    // Wait for the candidate's own output: the observer may see the result first, and a candidate that is interrupted
    // while it waits exits with 1.
    let mut said = BufReader::new(elect.stdout.take().expect("it is piped")).lines();
    assert!(matches!(timeout(HANG_TIMEOUT, said.next_line()).await, Ok(Ok(Some(_)))), "it is elected");
    assert_eq!((interrupt(observer).await, interrupt(elect).await), (Some(0), Some(0)));
}

#[tokio::test]
async fn mirror_does_not_send_the_source_token_to_the_destination() {
    let (source, destination) = (Server::start().await, Server::start().await);
    assert_eq!(run(&source, &["put", "a", "1"]).await.1, "OK\n");
    for command in ["user add root:secret", "user grant-role root root", "auth enable"] {
        assert_eq!(run(&destination, &command.split(' ').collect::<Vec<_>>()).await.0, Some(0), "{command}");
    }
    // The error shows whether the destination saw a token: it would reject this one as invalid.
    let (code, _, error) =
        run(&source, &["make-mirror", "--auth-jwt-token=for-the-source", destination.address()]).await;
    assert!(code == Some(1) && error.contains("user name is empty"), "{error}");
}

#[tokio::test]
async fn make_mirror_copies_existing_keys_and_later_changes() {
    let (source, destination) = (Server::start().await, Server::start().await);
    for key in ["a/1", "a/2", "b"] {
        assert_eq!(run(&source, &["put", key, key]).await.1, "OK\n");
    }
    let to = destination.address();
    let mirror =
        ctl(&source, &["make-mirror", "--prefix=a/", "--dest-prefix=c/", to]).spawn().expect("it runs");
    // A watch from the first revision on sees both the copies and what follows.
    let (watch, seen) = {
        let watching = hold(&destination, &["watch", "c/", "--prefix", "--rev=1"], 6);
        let (watch, seen) = watching.await;
        (watch, seen)
    };
    assert_eq!(seen, ["PUT", "c/1", "a/1", "PUT", "c/2", "a/2"]);
    drop(watch);
    let (watch, seen) = {
        let changes = async {
            run(&source, &["put", "a/3", "new"]).await;
            run(&source, &["del", "a/1"]).await
        };
        let (held, _) = tokio::join!(hold(&destination, &["watch", "c/", "--prefix", "--rev=4"], 5), changes);
        held
    };
    assert_eq!(seen, ["PUT", "c/3", "new", "DELETE", "c/1"]);
    drop((watch, mirror));
}

#[tokio::test]
async fn a_downgrade_below_the_oldest_version_is_refused() {
    let server = Server::start().await;
    // The leader decides on the cluster's version a moment after its start.
    let validate = ["downgrade", "validate", "3.4"];
    until("a cluster version", async || {
        !run(&server, &validate).await.2.contains("cluster version not found")
    })
    .await;
    for (command, answer) in [
        ("validate", "Move all members to etcd 3.5 first\n"),
        ("enable", "Move all members to etcd 3.5 first\n"),
        ("cancel", "Error: etcdserver: no inflight downgrade job\n"),
    ] {
        let target: &[&str] = if command == "cancel" { &[] } else { &["3.4"] };
        let (_, out, error) = run(&server, &[&["downgrade", command], target].concat()).await;
        assert!((out + &error).ends_with(answer), "{command}: {error}");
    }
}
