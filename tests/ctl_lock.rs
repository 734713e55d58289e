//! `ctl lock`, `elect`, `make-mirror` and `downgrade` with servers: what a script sees of them, as recorded from etcdctl 3.5.1.
#![cfg(not(madsim))]
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "these are processes and sockets")]

mod one_member;

use std::{process::Stdio, time::Duration};

use one_member::{PATIENCE, Server, tell};
use rustix::process::Signal;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    process::{Child, Command},
    time::timeout,
};

fn ctl(server: &Server, words: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kontiki"));
    command.arg("ctl").arg(format!("--endpoints=127.0.0.1:{}", server.port)).args(words);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

async fn run(server: &Server, words: &[&str]) -> (Option<i32>, String, String) {
    let output = timeout(PATIENCE, ctl(server, words).output()).await.expect("in time").expect("it runs");
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

/// Starts a command that goes on, and waits for its first lines.
async fn hold(server: &Server, words: &[&str], lines: usize) -> (Child, Vec<String>) {
    let mut child = ctl(server, words).spawn().expect("it runs");
    let mut out = BufReader::new(child.stdout.take().expect("it is piped")).lines();
    let mut said = Vec::new();
    while said.len() < lines {
        let line = timeout(PATIENCE, out.next_line()).await.expect("in time").expect("it can be read");
        said.push(line.expect("it goes on"));
    }
    (child, said)
}

async fn interrupt(mut child: Child) -> Option<i32> {
    tell(&child, Signal::INT);
    timeout(PATIENCE, child.wait()).await.expect("in time").expect("it ends").code()
}

#[tokio::test]
async fn places_are_held_and_given_back() {
    let server = Server::start().await;
    let command = ["lock", "a", "--", "sh", "-c", "echo $ETCD_LOCK_KEY; exit 17"];
    let (code, out, error) = run(&server, &command).await;
    assert!(out.starts_with("a/"), "{out}");
    assert_eq!((code, error.as_str()), (Some(17), "Error: exit status 17\n"));

    // Whoever comes second gets the lock when the first is interrupted, not when its lease has run out.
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
        "sleep 5; {} ctl --endpoints=127.0.0.1:{} get $ETCD_LOCK_KEY --keys-only; kill -9 $$",
        env!("CARGO_BIN_EXE_kontiki"),
        server.port
    );
    // The lease would have ended after two seconds.
    let (code, out, error) = run(&server, &["lock", "a", "--ttl=2", "--", "sh", "-c", &get]).await;
    assert!(out.starts_with("a/"), "{out}");
    assert_eq!((code, error.as_str()), (Some(255), "Error: signal: killed\n"));
}

/// A script may go through a list on its standard input, and lock for each line.
#[tokio::test]
async fn a_command_does_not_read_what_ctl_could_read() {
    let server = Server::start().await;
    let mut locks = ctl(&server, &["lock", "a", "cat"]).stdin(Stdio::piped()).spawn().expect("it runs");
    locks.stdin.take().expect("it is piped").write_all(b"the next line\n").await.expect("it is open");
    let output = timeout(PATIENCE, locks.wait_with_output()).await.expect("in time").expect("it ends");
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(0), &b""[..]));
}

/// Waits until a call of this method has come in.
async fn called(server: &Server, method: &str) {
    let counts = |line: &str| {
        line.starts_with("grpc_server_started_total{") && line.contains(method) && !line.ends_with(" 0")
    };
    let mut metrics = String::new();
    while !metrics.lines().any(counts) {
        metrics.clear();
        let mut http = TcpStream::connect(("127.0.0.1", server.port)).await.expect("it listens");
        http.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await.expect("it reads");
        http.read_to_string(&mut metrics).await.expect("it answers");
    }
}

/// Only the leader knows what a lease has left. Who asks while there is none hears from the next one.
#[tokio::test]
async fn a_lease_is_renewed_by_the_next_leader() {
    let [one, two] = Server::start_pair(&[]).await;
    let (_, granted, _) = run(&one, &["lease", "grant", "600"]).await;
    let lease = granted.split(' ').nth(1).expect("its id");
    two.signal(Signal::STOP);
    let leaderless = async {
        while !run(&one, &["endpoint", "status", "-w", "fields"]).await.1.contains("\"Leader\" : 0\n") {}
    };
    timeout(PATIENCE, leaderless).await.expect("without the other there is no quorum");
    let words = ["lease", "keep-alive", lease, "--once"];
    let (renewed, ()) = tokio::join!(run(&one, &words), async {
        called(&one, "LeaseKeepAlive").await;
        two.signal(Signal::CONT);
    });
    assert_eq!(renewed, (Some(0), format!("lease {lease} keepalived with TTL(600)\n"), String::new()));
}

/// `gateway`, as something between a client and a member that can break.
async fn relay(server: &Server, listen: u16) -> Child {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kontiki"));
    command.args(["gateway", "start", &format!("--endpoints=127.0.0.1:{}", server.port)]);
    command.arg(format!("--listen-addr=127.0.0.1:{listen}"));
    let child = command.stderr(Stdio::null()).kill_on_drop(true).spawn().expect("it runs");
    let reached = async {
        // Another process: there is no event to wait for.
        while TcpStream::connect(("127.0.0.1", listen)).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, reached).await.expect("it listens");
    child
}

#[tokio::test]
async fn who_waits_goes_on_when_the_connection_breaks() {
    let server = Server::start().await;
    let listen = one_member::free_port();
    let mut between = relay(&server, listen).await;
    let (holder, _) = hold(&server, &["lock", "a"], 2).await;
    let (leader, _) = hold(&server, &["elect", "e", "one"], 2).await;
    let through = format!("--endpoints=127.0.0.1:{listen}");
    let waits =
        |words: &[&str]| ctl(&server, &[&[through.as_str()], words].concat()).spawn().expect("it runs");
    let mut observer = waits(&["elect", "-l", "e"]);
    let mut seen = BufReader::new(observer.stdout.take().expect("it is piped")).lines();
    let mut see = async || {
        timeout(PATIENCE, seen.next_line())
            .await
            .expect("in time")
            .expect("it can be read")
            .expect("it goes on")
    };
    assert!(see().await.starts_with("e/") && see().await == "one");
    let (lock, elect) = (waits(&["lock", "a", "--", "echo", "mine"]), waits(&["elect", "e", "two"]));
    let queued = async {
        while run(&server, &["get", "", "--prefix", "--keys-only"]).await.1.split_whitespace().count() < 4 {}
    };
    timeout(PATIENCE, queued).await.expect("both are in their queues");
    between.kill().await.expect("it can be ended");
    let _between = relay(&server, listen).await;
    assert_eq!((interrupt(holder).await, interrupt(leader).await), (Some(0), Some(0)));
    let locked = timeout(PATIENCE, lock.wait_with_output()).await.expect("in time").expect("it runs");
    assert_eq!(String::from_utf8_lossy(&locked.stdout), "mine\n", "{locked:?}");
    assert!(see().await.starts_with("e/") && see().await == "two", "it shows each leader once");
    assert_eq!((interrupt(observer).await, interrupt(elect).await), (Some(0), Some(0)));
}

#[tokio::test]
async fn a_mirror_copies_and_follows() {
    let (source, destination) = (Server::start().await, Server::start().await);
    for key in ["a/1", "a/2", "b"] {
        assert_eq!(run(&source, &["put", key, key]).await.1, "OK\n");
    }
    let to = format!("127.0.0.1:{}", destination.port);
    let mirror =
        ctl(&source, &["make-mirror", "--prefix=a/", "--dest-prefix=c/", &to]).spawn().expect("it runs");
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
    while run(&server, &["downgrade", "validate", "3.4"]).await.2.contains("cluster version not found") {}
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
