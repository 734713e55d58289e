//! Tests disaster recovery with real processes: starting a cluster from a learner's data, inheriting alarms from old
//! data, and reporting the v2 keys that snapshots omit.

use std::path::Path;

use support::{
    http,
    process::{Program, utl},
    server::{Member, Server, initial_cluster},
    wait::eventually,
};

const DISARM: &str = "`kontiki ctl alarm disarm`";

fn member(name: &str) -> Member {
    Member::new()
        .name(name)
        .line("--heartbeat-interval=20 --election-timeout=200 --strict-reconfig-check=false")
}

/// Retries the `ctl` command `line` against `server` until it succeeds, and returns its output as one line.
async fn ctl(server: &Server, line: &str) -> String {
    eventually(line, async || server.ctl().line(line).run().await.one_line()).await
}

/// Adds a learner to the cluster whose only member is `voter`. Returns the running learner, once it has caught up, and
/// its member id.
async fn add_learner(voter: &Server, name: &str) -> (Server, String) {
    let new = member(name).flag("--initial-cluster-state=existing");
    let added = ctl(voter, &format!("member add {name} --learner --peer-urls={}", new.peer_url)).await;
    let list = initial_cluster([&voter.member, &new]);
    (new.initial_cluster(list).start().await, added.split_whitespace().nth(1).expect("an id").into())
}

fn backup(from: &Member, to: &Member) -> Program {
    utl(["backup", "--data-dir"]).arg(&from.data_dir).arg("--backup-dir").arg(&to.data_dir)
}

fn salvage(from: &Member) -> Program {
    utl(["salvage", "--data-dir"]).arg(&from.data_dir).arg("--output").arg(from.dir().join("salvaged.db"))
}

fn restore(tool: &str, file: &Path, to: &Member) -> Program {
    Program::kontiki()
        .args([
            tool,
            "snapshot",
            "restore",
            "--name",
            &to.name,
            "--initial-advertise-peer-urls",
            &to.peer_url,
        ])
        .args(["--initial-cluster", &initial_cluster([to]), "--data-dir"])
        .args([&to.data_dir, file])
}

#[tokio::test]
async fn cluster_forced_from_a_learner_can_restart_and_add_members() {
    let voter = member("voter").start().await;
    ctl(&voter, "put a 1").await;
    let (mut learner, _) = add_learner(&voter, "learner").await;
    voter.kill();
    let copy = member("copy");
    backup(&learner.member, &copy).succeed().await;
    learner.kill();

    for line in ["put b 2", "put c 3"] {
        let forced = learner.member.clone().flag("--force-new-cluster").start().await;
        ctl(&forced, line).await;
        forced.kill();
    }
    learner.restart().await;
    let (later, id) = add_learner(&learner, "later").await;
    ctl(&learner, &format!("member promote {id}")).await;
    assert_eq!(ctl(&later, "get a z").await, "a 1 b 2 c 3");
    let list = ctl(&later, "member list").await;
    assert_eq!([", started, ", ", false"].map(|text| list.matches(text).count()), [2, 2], "{list}");

    let copy = copy.flag("--force-new-cluster").start().await;
    ctl(&copy, "put d 4").await;
    assert_eq!(ctl(&copy, "get a z").await, "a 1 d 4");
}

#[tokio::test]
async fn alarms_in_restored_data_are_reported_and_can_be_disarmed() {
    let old = member("old");
    let (server, file) = (old.start().await, old.dir().join("backup.db"));
    let own_id = async |server: &Server| {
        let list = ctl(server, "member list").await;
        u64::from_str_radix(list.split(',').next().unwrap(), 16).unwrap()
    };
    let id = own_id(&server).await;
    let alarms = [("CORRUPT", id), ("CORRUPT", 7), ("NOSPACE", 7)];
    for (kind, id) in alarms {
        let body = format!(r#"{{"action":"ACTIVATE","memberID":"{id}","alarm":"{kind}"}}"#);
        http::request(server.url(), "POST /v3/maintenance/alarm", body.as_bytes()).await.unwrap();
    }
    server.ctl().line("snapshot save").arg(&file).succeed().await;
    server.kill();
    assert!(!server.log().contains("leaves out"), "{}", server.log());

    let [restored, by_ctl, copy] =
        ["utl", "ctl", "copy"].map(|dir| old.clone().data_dir(old.dir().join(dir)));
    for command in
        [restore("utl", &file, &restored), restore("ctl", &file, &by_ctl), backup(&old, &copy), salvage(&old)]
    {
        let output = command.run().await;
        assert_eq!((output.code, output.err.matches(DISARM).count()), (Some(0), alarms.len()), "{output:?}");
        for (kind, id) in alarms {
            assert!(output.err.contains(&format!("{kind} of member {id:x}.")), "{output:?}");
        }
    }
    for new in [restored, old.flag("--force-new-cluster")] {
        let server = new.start().await;
        assert_eq!(own_id(&server).await, id, "the alarm names this member");
        for (kind, id) in alarms {
            server.logged_all(&[kind, &format!("\"{id:x}\""), DISARM]).await;
        }
        assert!(server.ctl().line("put a 1").run().await.err.contains("corrupt cluster"));
        ctl(&server, "alarm disarm").await;
        ctl(&server, "put a 1").await;
    }
}

#[tokio::test]
async fn snapshots_report_the_v2_keys_that_they_leave_out() {
    let server = member("old").line("--enable-v2 --snap-db-interval=1s").start().await;
    http::request(server.url(), "PUT /v2/keys/a?value=1", b"").await.unwrap();
    server.ctl().line("snapshot save").arg(server.member.dir().join("backup.db")).succeed().await;
    server.logged("the snapshot leaves out the keys of the v2 API").await;
    server.logged("member/snap/db leaves out the keys of the v2 API").await;
    server.kill();
    let report = salvage(&server.member).succeed().await;
    assert!(
        report.contains("Lost: the keys of the v2 API") && !report.contains("Nothing is lost"),
        "{report}"
    );
}
