//! Tests real members on small disks that their clients, or another program, fill. Mounting the disks needs root.
#![allow(clippy::disallowed_methods, reason = "the tests fill real disks")]

use std::{
    fs::{self, File},
    io::{Read as _, Write as _},
    path::PathBuf,
    process::Command,
};

use futures_util::future::join_all;
use kontiki::wire::etcdserverpb::{self as pb, kv_client::KvClient};
use support::{
    advised,
    cluster::Cluster,
    server::Member,
    wait::{eventually, until},
};
use tempfile::TempDir;
use tonic::Status;

const MIB: u64 = 1 << 20;
const VALUE_BYTES: usize = 256 << 10;
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

/// A tmpfs that is unmounted on drop.
struct SmallDisk(TempDir);

impl SmallDisk {
    fn mount(mebibytes: u64) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let size = format!("size={mebibytes}m");
        let status =
            Command::new("mount").args(["-t", "tmpfs", "-o", &size, "none"]).arg(dir.path()).status();
        assert!(status.is_ok_and(|status| status.success()), "no right to mount a small disk");
        Self(dir)
    }

    fn data_dir(&self) -> PathBuf {
        self.0.path().join("data")
    }

    fn free(&self) -> u64 {
        let found = rustix::fs::statvfs(self.0.path()).expect("it is mounted");
        found.f_bavail * found.f_frsize
    }

    /// Takes all but `left` bytes of the free space, as another program would.
    fn fill(&self, left: u64) {
        let mut file =
            File::options().create(true).append(true).open(self.0.path().join("other")).expect("a file");
        while self.free() > left && file.write_all(&[1; 64 << 10]).is_ok() {}
    }

    fn clear(&self) {
        fs::remove_file(self.0.path().join("other")).expect("the disk was filled");
    }

    async fn has_reserve(&self) {
        let reserve = self.data_dir().join("member/kontiki-reserve");
        until("the reserve exists", async || reserve.metadata().is_ok_and(|file| file.len() > 0)).await;
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.0.path()).status();
    }
}

/// Returns three disks of this size, and a cluster on them.
async fn cluster_on_disks(mebibytes: u64) -> ([SmallDisk; 3], Cluster) {
    let disks = [(); 3].map(|()| SmallDisk::mount(mebibytes));
    let cluster = Cluster::new(3, |n, member| member.data_dir(disks[n].data_dir())).start().await;
    (disks, cluster)
}

/// Puts a value that does not compress, and returns the revision.
async fn put(member: &Member, key: &str) -> Result<i64, Status> {
    let mut value = vec![0; VALUE_BYTES];
    fill_randomly(&mut value);
    let request = pb::PutRequest { key: key.to_owned().into(), value: value.into(), ..Default::default() };
    let response = KvClient::new(member.channel()).put(request).await?;
    Ok(response.into_inner().header.expect("a header").revision)
}

fn fill_randomly(bytes: &mut [u8]) {
    File::open("/dev/urandom").and_then(|mut random| random.read_exact(bytes)).expect("random bytes");
}

async fn ctl(member: &Member, line: &str) -> String {
    member.ctl().line("--command-timeout=60s").line(line).succeed().await
}

async fn count(member: &Member, prefix: &str) -> usize {
    ctl(member, &format!("get {prefix} --prefix --keys-only")).await.split_whitespace().count()
}

/// Puts keys below `data/` from many clients at each member until all get NOSPACE. Returns how many were acknowledged.
async fn flood(members: &[Member]) -> usize {
    let clients = (0..24).map(async |client| {
        for acknowledged in 0..1000 {
            match put(&members[client % members.len()], &format!("data/{client}-{acknowledged}")).await {
                Ok(_) => {}
                Err(status) if status.message() == NO_SPACE => return acknowledged,
                Err(status) => panic!("{status}"),
            }
        }
        panic!("the disks do not fill");
    });
    join_all(clients).await.into_iter().sum()
}

#[tokio::test]
#[ignore = "needs root"]
async fn members_with_equal_disks_refuse_writes_and_recover_after_a_compaction() {
    let (disks, cluster) = cluster_on_disks(100).await;
    let acknowledged = flood(&cluster.members).await;
    assert!(acknowledged * VALUE_BYTES > 30 << 20, "only {acknowledged} values fit");
    let member = &cluster.members[0];
    assert_eq!(count(member, "data/").await, acknowledged);
    assert_eq!(ctl(member, "alarm list").await, "");

    // Another program keeps the members low, whatever they have freed since.
    disks.iter().for_each(|disk| disk.fill(24 * MIB));
    until("writes are refused", async || put(member, "data/more").await.is_err()).await;
    let refused = member.ctl().line("lease grant 60").run().await.result().expect_err("a lease adds data");
    assert!(refused.contains(NO_SPACE), "{refused}");
    // Two low peers suffice for a refusal, even before this member has measured its own disk.
    until("the member is low", async || cluster.log(0).contains("this member is low on disk space")).await;
    advised(&cluster.log(0), "free up `needs_bytes`, or delete keys and compact");
    ctl(member, "del data/ --prefix").await;
    compact(member).await;

    until("real space is freed", async || disks.iter().all(|disk| disk.free() > 50 * MIB)).await;
    for member in &cluster.members {
        eventually("writes resume", async || put(member, "after").await).await;
    }
    for n in 0..3 {
        assert!(cluster.is_running(n) && !cluster.log(n).contains("disk is full"), "{}", cluster.tails());
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn updates_go_on_for_longer_than_the_disk_could_hold_them() {
    const KEYS: usize = 240;
    let disk = SmallDisk::mount(130);
    let member = Member::new().data_dir(disk.data_dir());
    let server = member.start().await;
    for key in 0..KEYS {
        put(&member, &key.to_string()).await.expect("the data fit");
    }
    for round in 0..48 {
        let mut revision = 0;
        for key in (round % 16..KEYS).step_by(16) {
            // On a busy machine, the rewrites may fall behind for a moment.
            revision = eventually("an update is taken", async || put(&member, &key.to_string()).await).await;
        }
        ctl(&member, &format!("compact --physical {revision}")).await;
    }
    ctl(&member, "defrag").await;
    assert!(server.status().is_none() && !server.log().contains("disk is full"), "{}", server.log());
}

/// Returns a key of 1 KiB that does not compress.
fn long_key(group: u8) -> Vec<u8> {
    let mut key = vec![0; 1024];
    fill_randomly(&mut key);
    key[..2].copy_from_slice(&[b'k', b'a' + group]);
    key
}

/// Puts long keys in 16 groups, attached to `lease`, until the member is low.
async fn fill_with_long_keys(member: &Member, lease: i64) {
    let mut client = KvClient::new(member.channel());
    for _ in 0..2000 {
        let puts = (0..128).map(|number| {
            let put = pb::PutRequest { key: long_key(number % 16).into(), lease, ..Default::default() };
            pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
        });
        if let Err(status) =
            client.txn(pb::TxnRequest { success: puts.collect(), ..Default::default() }).await
        {
            return assert_eq!(status.message(), NO_SPACE);
        }
    }
    panic!("the disk does not fill");
}

/// Grants a lease, attaches long keys to it until the member is low, and returns its id.
async fn fill_one_lease(member: &Member) -> String {
    let granted = ctl(member, "lease grant 3600").await;
    let lease = granted.split_whitespace().nth(1).expect("an id");
    fill_with_long_keys(member, i64::from_str_radix(lease, 16).expect("a number")).await;
    lease.to_owned()
}

async fn compact(member: &Member) {
    let output = ctl(member, "put compact_rev_key 12 -w fields").await;
    let revision = output.lines().find_map(|line| line.strip_prefix("\"Revision\" : ")).expect("a header");
    ctl(member, &format!("compact --physical {revision}")).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn deletion_whose_tombstones_would_fill_the_disk_is_refused_and_works_in_parts() {
    let disk = SmallDisk::mount(100);
    let member = Member::new().data_dir(disk.data_dir());
    let server = member.start().await;
    fill_with_long_keys(&member, 0).await;

    let refused = member.ctl().line("del k --prefix").run().await.result().expect_err("it does not fit");
    advised(&refused, "Delete fewer keys at a time, and compact in between");
    for group in 'a'..='p' {
        let delete = member.ctl().line(&format!("del k{group} --prefix"));
        eventually("a part is deleted", async || delete.run().await.result()).await;
        compact(&member).await;
    }
    until("the space is freed", async || disk.free() > 60 * MIB).await;
    assert!(!server.log().contains("disk is full"), "{}", server.log());
}

#[tokio::test]
#[ignore = "needs root"]
async fn low_member_has_room_for_the_tombstones_of_its_leases() {
    let disk = SmallDisk::mount(130);
    let member = Member::new().data_dir(disk.data_dir());
    let server = member.start().await;
    let lease = fill_one_lease(&member).await;
    ctl(&member, &format!("lease revoke {lease}")).await;
    compact(&member).await;
    until("the space is freed", async || disk.free() > 90 * MIB).await;
    assert!(!server.log().contains("disk is full"), "{}", server.log());
}

#[tokio::test]
#[ignore = "needs root"]
async fn committed_tombstones_that_do_not_fit_stall_the_member_until_there_is_room() {
    let disk = SmallDisk::mount(260);
    disk.fill(170 * MIB);
    let member = Member::new().data_dir(disk.data_dir());
    let server = member.start().await;
    let lease = fill_one_lease(&member).await;

    // The low mark has kept the space for the tombstones, but another program takes it.
    disk.fill(20 * MIB);
    let revoke = member.ctl().line("--command-timeout=60s").line(&format!("lease revoke {lease}"));
    let free_up = async {
        server.logged("the disk has no room to flush the backend").await;
        disk.clear();
    };
    // The revocation may time out while the member stalls, but it is committed.
    let _ = tokio::join!(revoke.run(), free_up);
    eventually("writes resume", async || put(&member, "after").await).await;
    assert_eq!(count(&member, "k").await, 0);
    assert!(!server.log().contains("starting again"), "{}", server.log());
}

#[tokio::test]
#[ignore = "needs root"]
async fn full_leader_hands_over_relays_its_clients_and_resumes() {
    let (disks, mut cluster) = cluster_on_disks(100).await;
    let full = cluster.leader().await;
    let member = &cluster.members[full].clone();
    disks[full].has_reserve().await;
    disks[full].fill(0);
    let said = cluster[full].logged("the disk is full, so this member stores no entries").await;
    until("another member leads", async || cluster.leader().await != full).await;
    put(&cluster.members[(full + 1) % 3], "data/elsewhere").await.expect("a quorum has room");
    cluster[full].logged("relaying client requests").await;
    eventually("a write is relayed", async || put(member, "data/relayed").await).await;

    // It also relays after a start with just enough space to open its files.
    cluster[full].kill();
    fs::remove_file(disks[full].data_dir().join("member/kontiki-reserve")).expect("a reserve");
    disks[full].fill(2 * MIB);
    put(&cluster.members[(full + 1) % 3], "data/elsewhere").await.expect("a quorum has room");
    cluster.spawn(full);
    eventually("a write is relayed after a start", async || put(member, "data/relayed").await).await;

    advised(&said, "free up `needs_bytes`, and it resumes by itself");
    disks[full].clear();
    cluster[full].logged("stopped relaying client requests").await;
    let stored = ctl(member, "get data/ --prefix --keys-only --consistency=s").await;
    assert_eq!(stored.split_whitespace().count(), 2);
}

#[tokio::test]
#[ignore = "needs root"]
async fn member_starts_on_a_disk_that_another_program_has_filled() {
    let disk = SmallDisk::mount(100);
    let member = Member::new().data_dir(disk.data_dir());
    let server = member.start().await;
    for key in 0..8 {
        put(&member, &format!("data/{key}")).await.expect("there is room");
    }
    disk.has_reserve().await;
    server.kill();

    // The reserve lets it serve.
    disk.fill(0);
    let server = member.start().await;
    assert_eq!(count(&member, "data/").await, 8);
    assert_eq!(put(&member, "data/more").await.expect_err("it is low").message(), NO_SPACE);
    ctl(&member, "del data/0").await;
    server.kill();

    // Without the reserve, it waits.
    disk.fill(0);
    let server = member.spawn();
    let said = server.logged("the disk is too full to start").await;
    advised(&said, "free up `needs_bytes`, and this member resumes by itself");
    disk.clear();
    server.ready().await;
    eventually("writes resume", async || put(&member, "data/more").await).await;
    assert_eq!(count(&member, "data/").await, 8);
    disk.has_reserve().await;
}

#[tokio::test]
#[ignore = "needs root, and strace"]
async fn write_that_fails_for_lack_of_space_is_followed_by_crash_recovery() {
    // strace counts the calls of each thread, and only the log's thread gets this far.
    let fault = "strace -f -qq -o /dev/null -e trace=fdatasync -e inject=fdatasync:error=ENOSPC:when=40";
    let member = Member::new().prefix(fault.split(' ')).prefix(["setpriv", "--pdeathsig=KILL"]);
    let server = member.start().await;
    for key in 0..60 {
        eventually("a write is taken", async || put(&member, &format!("data/{key}")).await).await;
    }
    server.logged_all(&["stopped serving; starting again", "No space left"]).await;
    assert_eq!(count(&member, "data/").await, 60);
}
