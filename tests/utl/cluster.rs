//! Three members restored from one snapshot are a cluster.

use std::path::PathBuf;

use super::server::{Server, free_port, kontiki, saved, text, utl};

#[test]
fn three_restored_members_form_a_cluster() {
    let dir = tempfile::tempdir().expect("a directory");
    let peers: Vec<(String, String)> =
        (1..=3).map(|n| (format!("m{n}"), format!("http://127.0.0.1:{}", free_port()))).collect();
    let cluster: Vec<String> = peers.iter().map(|(name, url)| format!("{name}={url}")).collect();
    let cluster = cluster.join(",");
    let mut servers = Vec::new();
    for (name, url) in &peers {
        let data: PathBuf = dir.path().join(name);
        let (saved, wal) = (saved(), dir.path().join(format!("{name}.wal")));
        let restore = ["snapshot", "restore", text(&saved), "--data-dir", text(&data), "--name", name];
        let new = [
            "--initial-cluster",
            &cluster,
            "--initial-advertise-peer-urls",
            url,
            "--initial-cluster-token",
            "t2",
        ];
        let wal = ["--wal-dir", text(&wal)];
        utl(&[&restore[..], &new, &wal].concat());
        let flags = ["--name", name, "--listen-peer-urls", url, wal[0], wal[1]];
        servers.push(Server::begin(&kontiki(), &data, &flags.map(String::from)));
    }
    servers.iter_mut().for_each(|server| drop(server.wait()));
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
    assert!(peers.iter().all(|(name, url)| members.contains(&format!("{name}, {url}"))), "{members}");
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    assert_eq!(servers[0].ctl(&["alarm", "list"]), "");
}

#[test]
fn a_restore_compares_peer_urls_by_their_addresses() {
    let dir = tempfile::tempdir().expect("a directory");
    let (saved, data) = (saved(), dir.path().join("data"));
    // The resolver takes this for 127.0.0.1, without DNS.
    let cluster = "--initial-cluster=default=http://127.1:2380";
    let own = "--initial-advertise-peer-urls=http://127.0.0.1:2380";
    utl(&["snapshot", "restore", text(&saved), "--data-dir", text(&data), cluster, own]);
}
