//! Tests `ctl trial`, which adds a temporary Kontiki learner to a cluster, with real processes: its report, the
//! arguments that it rejects, and that it removes the learner and its files however it ends.

use std::{fs, path::Path};

use rustix::process::Signal;
use serde_json::Value;
use support::{
    certs::Authority,
    cluster::Cluster,
    http,
    ports::free_url,
    process::{Process, Program, etcd, send_signal},
    server::{Member, Server},
    wait::{eventually, until},
};

fn trial(ctl: Program, dir: &Path, url: &str) -> Program {
    ctl.line("trial --peer-url").arg(url).arg("--dir").arg(dir)
}

async fn is_clean(ctl: Program, dir: &Path, voters: usize) -> bool {
    ctl.line("member list").succeed().await.lines().count() == voters
        && fs::read_dir(dir).expect("the directory").count() == 0
}

/// Waits until the cluster has decided its version.
async fn await_cluster_version(trial: Program) {
    let dry_run = trial.arg("--dry-run");
    eventually("a plan", async || dry_run.run().await.result()).await;
}

/// Starts a long trial. Returns the command, the learner's process id, and its fields in the member list.
async fn running(server: &Server, dir: &Path, url: &str) -> (Process, u32, Vec<String>) {
    await_cluster_version(trial(server.ctl(), dir, url)).await;
    let command = trial(server.ctl(), dir, url).line("--yes --duration 1h").spawn();
    command.logged("caught up").await;
    let child =
        fs::read_to_string(format!("/proc/{0}/task/{0}/children", command.pid())).expect("its children");
    let fields = eventually("the learner's name", async || {
        let list = server.ctl().line("member list").succeed().await;
        let line = list.lines().find(|line| line.contains("kontiki-trial"));
        line.map(|line| line.split(", ").map(String::from).collect()).ok_or(list.clone())
    });
    (command, child.trim().parse().expect("one child"), fields.await)
}

async fn every_ending_cleans_up(server: Server) {
    let (dir, url) = (tempfile::tempdir().expect("a directory"), free_url("http"));
    for ending in ["interrupted", "ended by signal", "promoted", "Removed learner"] {
        let (command, child, fields) = running(&server, dir.path(), &url).await;
        assert_eq!(fields[4..], ["", "true"], "a learner without client URLs");
        let promote = server.ctl().line("member promote").arg(&fields[0]);
        match ending {
            "interrupted" => command.signal(Signal::INT),
            "ended by signal" => send_signal(child, Signal::KILL),
            "promoted" => drop(eventually("the promotion", async || promote.run().await.result()).await),
            _ => command.signal(Signal::KILL),
        }
        assert!(!command.exited().await.success());
        until(ending, async || command.log().contains(ending) && is_clean(server.ctl(), dir.path(), 1).await)
            .await;
    }
}

#[tokio::test]
async fn a_promoted_learner_runs_until_it_is_removed() {
    for signal in [Signal::INT, Signal::KILL, Signal::TERM, Signal::HUP] {
        let (server, dir, url) = (Server::start().await, tempfile::tempdir().unwrap(), free_url("http"));
        let (command, child, fields) = running(&server, dir.path(), &url).await;
        let promote = server.ctl().line("member promote").arg(&fields[0]);
        eventually("the promotion", async || promote.run().await.result()).await;
        if [Signal::TERM, Signal::HUP].contains(&signal) {
            send_signal(child, signal);
        }
        command.signal(signal);
        until("the clean-up", async || is_clean(server.ctl(), dir.path(), 1).await).await;
        server.ctl().line("put k v").succeed().await;
    }
}

#[tokio::test]
async fn learner_finishes_its_cleanup_if_the_trial_command_is_killed() {
    let (server, dir, url) = (Server::start().await, tempfile::tempdir().unwrap(), free_url("http"));
    let (command, child, _) = running(&server, dir.path(), &url).await;
    server.signal(Signal::STOP);
    // This byte on its standard input tells the learner to leave the cluster.
    fs::write(format!("/proc/{child}/fd/0"), [0]).unwrap();
    command.kill();
    server.signal(Signal::CONT);
    until("the clean-up", async || is_clean(server.ctl(), dir.path(), 1).await).await;
}

#[tokio::test]
async fn a_hangup_interrupts_a_trial_unless_it_is_ignored() {
    for (handling, duration, passes) in
        [("--default-signal=HUP", "1h", false), ("--ignore-signal=HUP", "1s", true)]
    {
        let (server, dir) = (Server::start().await, tempfile::tempdir().unwrap());
        let trial = trial(server.ctl(), dir.path(), &free_url("http"));
        await_cluster_version(trial.clone()).await;
        let command = trial.prefix(["env", handling]).line("--yes --duration").arg(duration).spawn();
        command.logged("Added learner").await;
        command.signal(Signal::HUP);
        assert_eq!(command.exited().await.success(), passes, "{}", command.log());
        assert_eq!(command.log().contains("was interrupted"), !passes);
        assert!(is_clean(server.ctl(), dir.path(), 1).await);
    }
}

#[tokio::test]
async fn interrupted_trial_exits_and_cleans_up_despite_a_frozen_learner() {
    let (server, dir, url) = (Server::start().await, tempfile::tempdir().unwrap(), free_url("http"));
    let (command, child, _) = running(&server, dir.path(), &url).await;
    send_signal(child, Signal::STOP);
    command.signal(Signal::INT);
    command.exited().await;
    assert!(is_clean(server.ctl(), dir.path(), 1).await);
}

#[tokio::test]
#[ignore = "needs a real etcd"]
async fn dry_run_requires_root_when_auth_is_enabled() {
    let (server, dir) = (Member::new().binary(etcd("etcd")).start().await, tempfile::tempdir().unwrap());
    for line in ["user add root:pw", "user grant-role root root", "user add ann:pw", "auth enable"] {
        server.ctl().line(line).succeed().await;
    }
    for line in ["--dry-run", "--dry-run --user ann:pw"] {
        let refused = trial(server.ctl(), dir.path(), &free_url("http")).line(line).run().await.err;
        assert!(refused.contains("needs a --user"), "{refused}");
    }
}

#[tokio::test]
async fn aborted_trial_removes_its_learner_and_files() {
    every_ending_cleans_up(Server::start().await).await;
}

#[tokio::test]
#[ignore = "needs a real etcd"]
async fn aborted_trial_against_etcd_removes_its_learner_and_files() {
    every_ending_cleans_up(Member::new().binary(etcd("etcd")).start().await).await;
}

#[tokio::test]
async fn learner_serves_no_data_and_next_trial_reports_a_leftover_learner() {
    let (server, dir, url) = (Server::start().await, tempfile::tempdir().unwrap(), free_url("http"));
    let (command, child, fields) = running(&server, dir.path(), &url).await;
    assert!(
        support::process::ctl(&url)
            .line("get k --consistency=s --command-timeout=1s")
            .run()
            .await
            .result()
            .is_err()
    );
    let hash = http::request(&url, "GET /members/hashkv", b"{}").await.unwrap();
    assert!(hash.contains("not supported for learner"), "{hash}");
    command.signal(Signal::STOP);
    send_signal(child, Signal::KILL);
    command.kill();
    command.exited().await;
    let (refused, advice) =
        (trial(server.ctl(), dir.path(), &url).run().await.err, format!("member remove {}", fields[0]));
    assert!(refused.contains(&advice), "{refused}");
    server.ctl().line(&advice).succeed().await;
    assert!(is_clean(server.ctl(), dir.path(), 1).await);
}

#[tokio::test]
async fn rejected_trial_adds_no_member_and_no_files() {
    let (server, dir, url) = (Server::start().await, tempfile::tempdir().unwrap(), free_url("http"));
    await_cluster_version(trial(server.ctl(), dir.path(), &url)).await;
    for (url, line, cause) in [
        (&*url, "--duration 1s", "add --yes or --dry-run"),
        (&url, "-y --duration 0s", "at least 1s"),
        (&url, "-y -- --data-dir x", "does not take --data-dir"),
        (&url, "-y -- --max-learners=x", "invalid value"),
        (&url, "-y -- --peer-cert-file=nosuch --peer-key-file=nosuch", "no such file"),
        (&url, "-y --auth-jwt-token x", "may expire"),
        ("", "-y", "give a URL"),
        ("http://127.0.0.1:0", "-y", "TCP port"),
        (server.url(), "-y", "already in use"),
    ] {
        let refused = trial(server.ctl(), dir.path(), url).line(line).run().await.result().unwrap_err();
        assert!(refused.contains(cause), "{line}: {refused}");
        assert!(is_clean(server.ctl(), dir.path(), 1).await, "{line}");
    }
}

#[tokio::test]
#[ignore = "needs a real etcd"]
async fn hashes_agree_with_etcd_over_tls_with_auth() {
    let (certs, dir) = (Authority::new(), tempfile::tempdir().unwrap());
    certs.issue("member", &["127.0.0.1"]);
    for (binary, flags) in
        [("etcd", "--snapshot-count=2 --snapshot-catchup-entries=1"), ("etcd-3.5.1", "--auth-token-ttl=2")]
    {
        let cluster = Cluster::new(3, |_, member| {
            let member = member.binary(etcd(binary)).line(flags).client_scheme("https").peer_scheme("https");
            member.flags(certs.server("", "member")).flags(certs.server("peer-", "member"))
        });
        let cluster = cluster.start().await;
        let ctl = || {
            support::process::ctl(&cluster.endpoints())
                .args(certs.client("member"))
                .line("--user root:pw --dial-timeout=30s --command-timeout=30s")
        };
        for line in [
            "put a 1",
            "put b 2",
            "del a",
            "compaction 4",
            "user add root:pw",
            "user grant-role root root",
            "auth enable",
        ] {
            ctl().line(line).succeed().await;
        }
        let plain = trial(ctl(), dir.path(), &free_url("http")).run().await.err;
        assert!(plain.contains("give an https --peer-url"), "{plain}");
        let with = |line| {
            trial(ctl(), dir.path(), &free_url("https"))
                .line(line)
                .arg("--")
                .args(certs.server("peer-", "member"))
        };
        let dry_run = with("--dry-run");
        eventually("a plan", async || dry_run.run().await.result()).await;
        let report: Value = serde_json::from_str(&with("-y --duration 4s -w json").succeed().await).unwrap();
        assert_eq!((&report["hashes"]["agree"], &report["hashes"]["revision"]), (&true.into(), &4.into()));
        for n in 0..4 {
            assert!(
                report["members"][n]["resident_bytes"].is_u64()
                    && report["members"][n]["cpu_percent"].is_f64(),
                "{report}"
            );
        }
        assert!(is_clean(ctl(), dir.path(), 3).await);
    }
}

#[tokio::test]
#[ignore = "needs a real etcd"]
async fn hash_mismatch_is_reported_without_raising_an_alarm() {
    let member = Member::new().binary(etcd("etcd-3.5.1")).flag("--experimental-corrupt-check-time=200ms");
    let (server, dir, url) = (member.start().await, tempfile::tempdir().unwrap(), free_url("http"));
    server.ctl().line("put key original").succeed().await;
    server.stop().await;
    // The learner gets the log, which keeps the original.
    let file = member.data_dir.join("member/snap/db");
    let original = regex::bytes::Regex::new("original").unwrap();
    fs::write(&file, original.replace_all(&fs::read(&file).unwrap(), b"tampered")).unwrap();
    let server = member.start().await;
    await_cluster_version(trial(server.ctl(), dir.path(), &url)).await;
    let output = trial(server.ctl(), dir.path(), &url).line("-y --duration 2s").run().await;
    assert!(output.code == Some(1) && output.out.contains("DIFFER at revision 2"), "{output:?}");
    assert_eq!(server.ctl().line("alarm list").succeed().await, "");
    assert!(is_clean(server.ctl(), dir.path(), 1).await);
}
