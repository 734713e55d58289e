//! The leader is removed while etcd's own client watches.

use std::{
    fs::{self, File},
    path::PathBuf,
};

use super::cluster::{Cluster, Process, command, contains, eventually, kontiki, real};

/// Removes member 0, which leads, through member `asked`. Another member leads when that is done, and the watches at all
/// members go on.
fn remove_the_leader(programs: &[PathBuf], asked: usize) {
    let mut cluster = Cluster::start(programs, &["--strict-reconfig-check=false"]);
    cluster.lead(0);
    let endpoints: Vec<_> = cluster.members.iter().map(|member| member.client.as_str()).collect();
    let endpoints = endpoints.join(",");
    let mut watches = Vec::new();
    let output = |path: &String| fs::read_to_string(path).expect("it is there");
    // Each client picks a member by chance.
    while contains(cluster.get(0, "/metrics"), "\netcd_debugging_mvcc_watcher_total 0\n").is_ok()
        || watches.is_empty()
    {
        assert!(watches.len() < 100, "no client watches at the leader");
        let path = cluster.path(&format!("watch{}", watches.len()));
        let file = File::create(&path).expect("a file");
        let mut watch = command(&real("etcdctl"));
        watch.args(["--endpoints", &endpoints, "watch", "key"]);
        let watch = watch.stdout(file.try_clone().expect("a file")).stderr(file).spawn().expect("it starts");
        let process = Process(watch);
        eventually(|| {
            cluster.try_ctl(1, &["put", "key", "before"]).and_then(|_| contains(output(&path), "before"))
        });
        watches.push((process, path));
    }
    let id = format!("{:x}", cluster.id(0));
    cluster.try_ctl(asked, &["member", "remove", &id]).expect("the first attempt succeeds");
    let leader = cluster.status(1)["leader"].as_u64();
    assert!(leader == Some(cluster.id(1)) || leader == Some(cluster.id(2)), "{leader:?} leads");
    let removed = &mut cluster.members[0].process.as_mut().expect("it was started").0;
    eventually(|| removed.try_wait().expect("a child").ok_or("the removed member still runs".to_owned()));
    cluster.ctl(2, &["put", "key", "after"]);
    for (_, path) in &watches {
        eventually(|| contains(output(path), "after"));
    }
}

#[test]
#[ignore = "needs a real etcd"]
fn the_leader_is_asked_to_remove_itself() {
    remove_the_leader(&[kontiki(), kontiki(), kontiki()], 0);
}

#[test]
#[ignore = "needs a real etcd"]
fn a_member_of_etcd_forwards_the_removal_and_takes_over() {
    remove_the_leader(&[kontiki(), real("etcd"), real("etcd")], 2);
}
