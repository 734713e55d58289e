//! Tests the permission bits of the files and directories that the server, the proxy and the tools create under
//! umask 022. An ignored test compares them with etcd's.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

use kontiki::server::net::Security;
use support::{
    ports::free_address,
    process::{etcd, kontiki},
    server::Member,
    wait::eventually,
};

use super::{client::Client, command, running};

/// Maps each created path to the set of octal modes found at or below it, with a `d` prefix for directories. The names
/// of nested files are omitted, because they differ between Kontiki and etcd.
type Modes = BTreeMap<&'static str, BTreeSet<String>>;

fn modes_in(path: &Path) -> BTreeSet<String> {
    let found = fs::metadata(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let mode = found.permissions().mode() & 0o7777;
    let mut modes = BTreeSet::from([format!("{}{mode:o}", if found.is_dir() { "d" } else { "" })]);
    if found.is_dir() {
        for entry in fs::read_dir(path).expect("a directory") {
            modes.extend(modes_in(&entry.expect("an entry").path()));
        }
    }
    modes
}

/// Runs a member, a proxy and the command-line tools, and returns the member and the modes of the files they created.
/// `ctl` and `utl` are each a binary and its subcommand, which is empty for etcd's tools.
async fn created(server: &Path, ctl: (&Path, &str), utl: (&Path, &str)) -> (Member, Modes) {
    let member = running(Member::new(), server).peer_scheme("https");
    let flags = format!(
        "--wal-dir=wal --peer-auto-tls --snapshot-count=5 --log-outputs=plain.log \
         --listen-client-urls={},unix://localhost:1",
        member.client_url
    );
    let process = member.clone().line(&flags).spawn();
    let folder = member.dir().to_owned();
    let client = Client::of(&member.client_url, &Security::default()).await;
    for _ in 0..20 {
        eventually("a put", async || client.put("k", "v").await).await;
    }
    let port = free_address();
    let line = format!("grpc-proxy start --endpoints={} --listen-addr={port} --auto-tls", member.client_url);
    let proxy = command(server, &folder, &line).spawn();
    proxy.logged("started gRPC proxy").await;
    let endpoint = format!("--endpoints={} --dial-timeout=30s --command-timeout=30s", member.client_url);
    command(ctl.0, &folder, &format!("{} {endpoint} defrag", ctl.1)).succeed().await;
    command(ctl.0, &folder, &format!("{} {endpoint} snapshot save saved.db", ctl.1)).succeed().await;
    process.kill();
    command(utl.0, &folder, &format!("{} snapshot restore saved.db --data-dir=restored", utl.1))
        .succeed()
        .await;
    command(utl.0, &folder, &format!("{} defrag --data-dir=restored", utl.1)).succeed().await;

    let other = running(Member::new(), server).line("--log-outputs=rotated.log --enable-log-rotation");
    let _rotating = other.spawn();
    Client::of(&other.client_url, &Security::default()).await;

    let names = ["data", "data/member", "wal", "plain.log", "localhost:1", "saved.db", "restored"];
    let mut modes: Modes = names.map(|name| (name, modes_in(&folder.join(name)))).into();
    modes.insert("default.proxy", modes_in(&folder.join("default.proxy")));
    modes.insert("rotated.log", modes_in(&other.dir().join("rotated.log")));
    (member, modes)
}

async fn created_by_kontiki() -> (Member, Modes) {
    created(&kontiki(), (&kontiki(), "ctl"), (&kontiki(), "utl")).await
}

fn set(modes: &str) -> BTreeSet<String> {
    modes.split(' ').map(Into::into).collect()
}

#[tokio::test]
async fn data_files_are_accessible_only_to_their_owner() {
    let (member, modes) = created_by_kontiki().await;
    for name in ["data/member", "wal", "restored"] {
        assert_eq!(modes[name], set("600 d700"), "{name}");
    }
    // Certificates are public.
    for name in ["data", "default.proxy"] {
        assert!(modes[name].is_subset(&set("600 644 d700")), "{name}: {:?}", modes[name]);
    }
    for (name, mode) in
        [("saved.db", "600"), ("rotated.log", "600"), ("plain.log", "644"), ("localhost:1", "755")]
    {
        assert_eq!(modes[name], set(mode), "{name}");
    }
    let folder = member.dir();
    for (line, name) in [
        ("ctl snapshot restore saved.db --data-dir=by-ctl/data", "by-ctl"),
        ("utl backup --data-dir=restored --backup-dir=copy", "copy"),
        ("utl export --data-dir=restored --output-dir=exported", "exported"),
        ("utl import --data-dir=exported", "exported"),
    ] {
        command(&kontiki(), folder, line).succeed().await;
        assert_eq!(modes_in(&folder.join(name)), set("600 d700"), "{line}");
    }
}

#[tokio::test]
#[ignore = "needs etcd (ETCD_BIN)"]
async fn created_files_have_only_modes_that_etcd_also_uses() {
    let (_, theirs) = created(&etcd("etcd"), (&etcd("etcdctl"), ""), (&etcd("etcdutl"), "")).await;
    let (_, ours) = created_by_kontiki().await;
    assert!(
        ours.iter().all(|(name, modes)| modes.is_subset(&theirs[name])),
        "ours {ours:?}\netcd's {theirs:?}"
    );
}
