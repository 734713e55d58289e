//! Tests `utl snapshot restore` for a whole cluster: three real members that are restored from one snapshot form a
//! working cluster.

use support::{cluster::Cluster, wait::block_on};

use super::server::{Server, saved, text, utl};

#[test]
fn three_restored_members_form_a_cluster() {
    let mut cluster = Cluster::new(3, |_, member| member);
    let saved = saved();
    for n in 0..3 {
        let member = &cluster.members[n];
        let wal = member.dir().join("wal");
        let restore = [
            "snapshot",
            "restore",
            text(&saved),
            "--data-dir",
            text(&member.data_dir),
            "--name",
            &member.name,
        ];
        let new = [
            "--initial-cluster",
            member.initial_cluster.as_ref().expect("the list of members"),
            "--initial-advertise-peer-urls",
            &member.peer_url,
            "--initial-cluster-token",
            "t2",
        ];
        let wal = ["--wal-dir", text(&wal)];
        utl(&[&restore[..], &new, &wal].concat());
        // The membership has to come from the restored directory.
        cluster.spawn_with(n, |member| {
            member.without("--initial-cluster").without("--initial-advertise-peer-urls").flags(wal)
        });
    }
    block_on(cluster.ready());
    let servers = [0, 1, 2].map(|n| Server(cluster[n].clone()));
    assert_eq!(servers[0].ctl(&["get", "--prefix", "k", "--print-value-only"]), "v1\nv2\nv3\nv4\n");
    assert_eq!(servers[1].ctl(&["lease", "list"]), "found 1 leases\n6a6ca1fb4db8080c\n");
    assert_eq!(servers[2].ctl(&["user", "list"]), "root\n");
    servers[0].ctl(&["put", "after", "all"]);
    let hashes: Vec<String> = servers
        .iter()
        .map(|server| {
            assert_eq!(server.ctl(&["get", "after", "--print-value-only"]), "all\n");
            let hash = server.ctl(&["endpoint", "hashkv", "--rev", "8"]);
            hash.split_once(", ").expect("endpoint and hash").1.trim().to_owned()
        })
        .collect();
    let members = servers[0].ctl(&["member", "list"]);
    assert_eq!(members.lines().count(), 3, "{members}");
    assert!(
        cluster.members.iter().all(|one| members.contains(&format!("{}, {}", one.name, one.peer_url))),
        "{members}"
    );
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    assert_eq!(servers[0].ctl(&["alarm", "list"]), "");
}

#[test]
fn a_restore_compares_peer_urls_by_their_addresses() {
    let dir = tempfile::tempdir().expect("a directory");
    let (saved, data) = (saved(), dir.path().join("data"));
    // The resolver reads `127.1` as 127.0.0.1, without DNS.
    let cluster = "--initial-cluster=default=http://127.1:2380";
    let own = "--initial-advertise-peer-urls=http://127.0.0.1:2380";
    utl(&["snapshot", "restore", text(&saved), "--data-dir", text(&data), cluster, own]);
}
