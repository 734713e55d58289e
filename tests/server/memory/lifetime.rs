//! Tests that a real member that can run within a memory limit also stays within it while it starts, recovers, receives
//! a snapshot, repairs itself and takes over etcd's data.
//!
//! The store is ten times as large as the memory budget. `RLIMIT_DATA` enforces a limit, but it also counts reserved
//! address space, such as stacks. So the tests additionally compare the anonymous memory with the limit of a container
//! that would get this budget.

use std::{collections::BTreeSet, fs, os::unix::fs::FileExt as _, path::PathBuf, time::Duration};

use support::{
    cluster::Cluster,
    process::utl,
    server::{Member, Server},
};

use super::{
    clients::{BUDGET, MB, fill, small},
    resident::anonymous,
};

const VALUES: usize = 10 * BUDGET / MB;

/// The maximum number of attempts to count the keys of a starting member. Each attempt waits up to 30 s, and an
/// unoptimized member needs minutes to load the test's data.
const TRIES_MAX: usize = 30;

fn limited(member: Member) -> Member {
    small(member).prefix(["sh", "-c", &format!(r#"ulimit -d {}; exec "$0" "$@""#, (8 * BUDGET) >> 10)])
}

/// Returns the paths of the member's WAL segments, oldest first.
fn segments(member: &Member) -> BTreeSet<PathBuf> {
    let files = fs::read_dir(member.data_dir.join("member/wal")).expect("the WAL");
    files
        .map(|file| file.expect("a file").path())
        .filter(|path| path.extension() == Some("wal".as_ref()))
        .collect()
}

/// Waits until a newly spawned member has all the test's keys, and asserts that its anonymous memory meanwhile stays
/// within twice the budget. `what` names the scenario in messages.
async fn await_start_within_limit(what: &str, server: &Server) {
    let count = async || server.ctl().line("get a/ --prefix --count-only -w fields").run().await.out;
    let mut is_whole = Box::pin(async {
        for _ in 0..TRIES_MAX {
            if count().await.contains(&format!(r#""Count" : {VALUES}"#)) {
                return;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        panic!("{what} has not ended: {}", server.log());
    });
    let mut peak = 0;
    while tokio::time::timeout(Duration::from_millis(5), &mut is_whole).await.is_err() {
        assert!(server.status().is_none(), "{what} has ended the member: {}", server.log());
        peak = peak.max(anonymous(server));
    }
    println!("{} MiB: {what}", peak >> 20);
    assert!(peak <= 2 * BUDGET, "{what} takes {} MiB", peak >> 20);
}

#[tokio::test]
#[ignore = "needs minutes, and 4 GB of disk"]
async fn crash_recovery_rebuild_and_takeover_stay_within_the_memory_limit() {
    let member = limited(Member::new()).flag("--max-wals=0");
    let mut server = member.start().await;
    fill(&server, "a/", VALUES, MB, 0).await;
    server.kill();
    server = member.spawn();
    await_start_within_limit("a start after a crash", &server).await;
    server.stop().await;

    fs::remove_dir_all(member.data_dir.join("member/kontiki")).expect("the backend");
    server = member.spawn();
    await_start_within_limit("a rebuild from the WAL", &server).await;
    server.logged("saved snapshot").await;
    server.stop().await;

    // etcd would have purged the older segments.
    segments(&member).iter().rev().skip(3).for_each(|old| fs::remove_file(old).expect("a segment"));
    let exported = member.dir().join("exported");
    utl(["export", "--data-dir"]).arg(&member.data_dir).arg("--output-dir").arg(&exported).succeed().await;
    await_start_within_limit(
        "a takeover",
        &member.clone().data_dir(exported).flag("--take-over-etcd").spawn(),
    )
    .await;
}

#[tokio::test]
#[ignore = "needs minutes, and 4 GB of disk"]
async fn snapshot_install_and_repair_stay_within_the_memory_limit() {
    let mut cluster =
        Cluster::new(3, |_, member| limited(member).flag("--election-timeout=5000")).start().await;
    cluster[2].stop().await;
    fill(&cluster[0], "a/", VALUES, MB, 0).await;
    await_start_within_limit("a snapshot", cluster.spawn(2)).await;
    cluster[2].logged("applied snapshot").await;
    // More than a segment, so that the repair has a long WAL to read.
    fill(&cluster[2], "b/", 150, MB, 0).await;
    cluster[2].stop().await;

    let member = cluster.members[2].data_dir.join("member");
    fs::remove_dir_all(member.join("kontiki")).expect("the backend");
    let last = segments(&cluster.members[2]).pop_last().expect("a segment");
    fs::File::options()
        .write(true)
        .open(last)
        .and_then(|file| file.write_all_at(b"damage", 50))
        .expect("a write");
    await_start_within_limit("a repair", cluster.spawn(2)).await;
    assert!(cluster.members[2].data_dir.join("damaged-1").exists());
}
