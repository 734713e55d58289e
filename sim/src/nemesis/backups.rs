//! The backup fault of the nemesis: it takes a backup from any member at any time, restores it into a separate cluster,
//! and checks that the result is the original cluster's state at that time.

use std::{collections::BTreeMap, path::Path, sync::atomic::Ordering::Relaxed};

use bytes::Bytes;
use kontiki::{
    error::Fault,
    interchange::{bbolt::Database, check_version},
    server::api::MemberApi as _,
    state::{AlarmKind, Alarms},
    storage::{Disk, DiskFile as _, MemDisk, OpenMode},
    wire::etcdserverpb as pb,
};
use tokio::sync::oneshot;

use super::{CALL_TIMEOUT, Nemesis};
use crate::{
    base::units::{Address, Micros},
    check::{Exemption, api::alarms::disarm_request, backup},
    clients::{
        api::fetch_backup,
        client::{Client, ROOT},
    },
    cluster::{
        simulated::SimCluster,
        truth::{QuotaLimits, quota_rows},
    },
    drivers::host::{Host, Process},
    history::{self, Call, Op, Outcome, Reply},
};

/// The addresses that are assigned, in rotation, to the members of clusters restored from backups.
const RESTORED_AT: std::ops::Range<Address> = 200..250;

/// The maximum number of attempts of a request to a restored cluster. They are `RETRY_INTERVAL` apart.
const TRIES_MAX: usize = 40;
const RETRY_INTERVAL: Micros = 250_000;

fn range_of_all_keys() -> pb::RangeRequest {
    pb::RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() }
}

/// Adds a read to the history of `cluster` that began at `start`, and has returned the `state` of a backup just now.
fn record_backup_read<H: Host>(
    cluster: &SimCluster<H>,
    start: history::Micros,
    range: pb::RangeRequest,
    state: pb::RangeResponse,
) {
    // The backup was read from the member's handle: with root's rights, and without any client's token.
    let user = Some(ROOT.to_owned());
    let end = Some(cluster.time());
    cluster.record(|history| {
        let id = history.ops.len() as u64;
        let call = range.into();
        let outcome = Outcome::Ok(state.into());
        history.ops.push(Op { id, client: Op::NOBODY, member: 0, user, start, end, call, outcome });
    });
}

/// Returns the quotas in the backend of `member`, by their prefixes. There are none if the backend can't be read.
fn stored_quotas<H: Host>(cluster: &SimCluster<H>, member: Address) -> BTreeMap<Bytes, QuotaLimits> {
    let Some(tables) = cluster.copy_of_tables(member) else { return BTreeMap::new() };
    quota_rows(&tables).unwrap_or_default()
}

impl<H: Host> Nemesis<H> {
    /// Takes a backup from `member`, sleeping `pause` after each chunk, restores it into a separate cluster, and checks
    /// the result. The backup must contain everything that the member had shown to clients before.
    pub(super) async fn back_up(&self, member: Address, pause: Micros) {
        let cluster = &self.cluster;
        let Some(process) = cluster.process(member) else { return };
        let quotas_before = stored_quotas(cluster, member);
        let count = pb::RangeRequest { count_only: true, ..range_of_all_keys() };
        let Outcome::Ok(Reply::Range(before)) = self.operator.call(member, count).await else { return };
        let seen = before.header.unwrap_or_default();
        let start = cluster.time();
        let Some(file) = self.download_backup(member, process, pause).await else {
            Exemption::BackupInterrupted.count();
            return;
        };

        let restored = self.restore_count.fetch_add(1, Relaxed);
        let address = RESTORED_AT.start + restored % RESTORED_AT.len() as Address;
        let new = cluster.beside();
        if let Err(fault) = restore(&new, address, &file) {
            cluster.fail(format!("backup/whole: it can't be restored: {fault}"));
            return;
        }
        // Copy this count, because the restored cluster's counters are dropped with it.
        if new.probe.counts().contains_key("power lost in a restore") {
            cluster.probe.count("restore with each power loss");
        }
        self.check_quotas(member, process, &quotas_before, &stored_quotas(&new, address));

        new.start(address);
        let client = Client::new(new.clone(), Op::OPERATOR, CALL_TIMEOUT).as_root();
        disarm_corrupt(&new, &client, address).await;
        let range = pb::RangeRequest { serializable: true, ..range_of_all_keys() };
        let leases = call_until_ok(&new, &client, address, pb::LeaseLeasesRequest {}).await;
        let state = call_until_ok(&new, &client, address, range.clone()).await;
        let has_lost_keys =
            new.record(|history| history.applied.iter().any(|batch| batch.revision.is_some()));
        // A deletion is accepted even if the original cluster had exceeded its quota.
        let delete = pb::DeleteRangeRequest { key: "nothing".into(), ..Default::default() };
        let written = call_until_ok(&new, &client, address, delete).await;

        judge::judged!("backup/serves");
        match (leases, state, written) {
            (Some(_), Some(_), Some(_)) if has_lost_keys => {
                Exemption::BackupLeaseEnded.count();
            }
            (Some(Reply::LeaseLeases(leases)), Some(Reply::Range(mut state)), Some(_)) => {
                cluster.probe.count("backup restored");
                cluster.fail_if(backup::stale(&seen, &state));
                cluster.fail_if(backup::leaseless(&leases, &state));
                // Present the restored state to the oracles as a read of the original cluster, made while the backup
                // was taken.
                state.header = Some(pb::ResponseHeader {
                    revision: state.header.take().unwrap_or_default().revision,
                    member_id: Op::NOBODY.into(),
                    ..seen
                });
                record_backup_read(cluster, start, range, state);
            }
            _ => cluster
                .fail(format!("backup/serves: the cluster restored at {address} does not serve requests")),
        }
        for failure in new.failures() {
            cluster.fail(failure);
        }
        new.end();
    }

    /// Checks that `restored` has each quota that `process` of `member` had `before` the backup, and still has.
    fn check_quotas(
        &self,
        member: Address,
        process: Process,
        before: &BTreeMap<Bytes, QuotaLimits>,
        restored: &BTreeMap<Bytes, QuotaLimits>,
    ) {
        let cluster = &self.cluster;
        let after = stored_quotas(cluster, member);
        if cluster.process(member) != Some(process) {
            return;
        }
        for (prefix, limits) in &after {
            if before.get(prefix) != Some(limits) {
                continue;
            }
            judge::judged!("quota/kept");
            cluster.probe.count("quota: restored from a backup");
            if restored.get(prefix) != Some(limits) {
                cluster.fail(format!("quota/kept: a restored backup lacks {limits:?} for {prefix:?}"));
            }
        }
    }

    /// Downloads a backup from `member` chunk by chunk, sleeping `pause` after each. Returns `None` if the download
    /// fails or is incomplete, or if `process` has been replaced.
    async fn download_backup(&self, member: Address, process: Process, pause: Micros) -> Option<Vec<u8>> {
        let cluster = &self.cluster;
        let handle = cluster.handle(member)?;
        // A restarted member may not know yet that what it had shown is committed.
        if cluster.process(member)? != process {
            return None;
        }
        // Go through the gRPC endpoint: only that knows what the member has shown through a relay target.
        if cluster.net.has_relayed(member, 0) {
            let file = fetch_backup(&self.operator, member, pause).await?;
            if cluster.process(member) != Some(process) {
                return None;
            }
            return Some(file);
        }

        let (reply, begun) = oneshot::channel();
        cluster.host.spawn(process, Box::pin(async move { drop(reply.send(handle.snapshot().await)) }));
        let mut body = begun.await.ok()?.ok()?;
        let mut file = Vec::new();
        while let Some(chunk) = body.pieces.recv().await {
            file.extend_from_slice(&chunk);
            cluster.host.sleep(pause).await;
        }
        if file.len() as u64 != body.bytes {
            return None;
        }
        Some(file)
    }
}

/// Disarms the CORRUPT alarms of a restored member, as an operator would. As in etcd, a restore keeps the alarms of its
/// backup.
async fn disarm_corrupt<H: Host>(cluster: &SimCluster<H>, client: &Client<H>, member: Address) {
    let Some(Ok(alarms)) = cluster.copy_of_tables(member).map(|tables| Alarms::load(&tables)) else { return };
    for alarm in alarms.get(AlarmKind::Corrupt) {
        call_until_ok(cluster, client, member, disarm_request(alarm.member.0, pb::AlarmType::Corrupt)).await;
    }
}

/// Retries `call` on `member`, the only member of a restored cluster, until it succeeds. Returns `None` after
/// `TRIES_MAX` attempts.
async fn call_until_ok<H: Host>(
    cluster: &SimCluster<H>,
    client: &Client<H>,
    member: Address,
    call: impl Into<Call>,
) -> Option<Reply> {
    let call = call.into();
    for _ in 0..TRIES_MAX {
        if let Outcome::Ok(reply) = client.call(member, call.clone()).await {
            return Some(reply);
        }
        cluster.host.sleep(RETRY_INTERVAL).await;
    }
    None
}

/// Restores the backup `file` at `address`, as the only member of the cluster `new`.
fn restore<H: Host>(new: &SimCluster<H>, address: Address, file: &[u8]) -> Result<(), Fault> {
    judge::judged!("backup/whole");
    let disk = MemDisk::new();
    let path = "/backup";
    let mut copy = disk
        .open(Path::new(path), OpenMode::Truncate)
        .map_err(|error| Fault::io("write the backup", error))?;
    copy.write_at(0, file).map_err(|error| Fault::io("write the backup", error))?;
    let database = Database::open(copy, path)?;
    check_version(&database, path)?;
    new.restore_member(address, address..=address, &database, 0)
}
