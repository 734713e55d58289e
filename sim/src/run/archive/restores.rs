//! Restores from the archive, and compares them with what the cluster had.

use std::path::Path;

use futures_util::FutureExt as _;
use kontiki::{
    archive::{Catalog, Listed, Point, Restore, Target, Timeline, UnixMillis},
    error::Fault,
    server::api::MemberApi as _,
    storage::{MemBackend, MemDisk},
    types::Revision,
    wire::etcdserverpb as pb,
};

use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    clients::client::Client,
    cluster::{
        bucket::Bucket,
        clock::BEGAN_UNIX_MS,
        truth::{self, Rest},
        world::{End, World},
    },
    drivers::host::Host,
    history::{Op, Reply},
    plan::Plan,
    run::liveness::PATIENCE,
};

/// How long a restored cluster may take to serve, and to have an archive of its own.
const SERVES_WITHIN: Micros = 90_000_000;

const LOOK_EVERY: Micros = 500_000;

/// How many milliseconds any member's wall clock has been behind, and ahead.
pub(super) fn wall_errors<H: Host>(world: &World<H>) -> (u64, u64) {
    let errors = world.addresses().into_iter().filter_map(|member| Some(world.clock(member)?.wall_errors()));
    errors.fold((0, 0), |most, one| (most.0.max(one.0), most.1.max(one.1)))
}

/// The objects that the store has not damaged.
pub(super) fn list_intact<H: Host>(bucket: &Bucket<H>) -> Vec<Listed> {
    let (notes, objects) = (bucket.notes(), bucket.objects.objects());
    let intact = objects.iter().filter(|(name, _)| !notes.damaged.contains(*name));
    intact.map(|(name, bytes)| Listed { name: name.clone(), bytes: bytes.len() as u64 }).collect()
}

pub(super) fn intact<H: Host>(bucket: &Bucket<H>) -> Vec<Timeline> {
    Catalog::of(&list_intact(bucket)).timelines
}

/// Restores the ends of the last chains of a timeline, and a revision and a time in each.
pub(super) fn restore_some<H: Host>(world: &World<H>, plan: &Plan, bucket: &Bucket<H>, timeline: &Timeline) {
    let rng = Rng::of(plan.seed, "restores");
    let chains = timeline.without(bucket.notes().damaged.iter().map(String::as_str)).chains();
    let (behind_ms, ahead_ms) = wall_errors(world);
    for chain in chains.iter().rev().take(3) {
        let revision = Revision(rng.between(chain.from.revision.0 as u64, chain.to.revision.0 as u64) as i64);
        let mut targets = vec![Target::Revision(revision), Target::Revision(chain.to.revision)];
        // With wrong clocks a time may be in no chain, or in several.
        if behind_ms + ahead_ms == 0 || chains.len() == 1 && chain.gap.is_none() {
            targets.push(Target::Time(UnixMillis(rng.between(chain.from.time.0, chain.to.time.0))));
        }
        for target in targets {
            let restored = restore(bucket, timeline, target).map_err(|fault| fault.to_string());
            let judged = restored.and_then(|(at, tables)| judge(bucket, target, at, &tables, behind_ms));
            world.probe.count("archive: restore judged");
            world.fail_if(judged.err().map(|wrong| format!("archive/restore: to {target}: {wrong}")));
        }
    }
}

fn restore<H: Host>(
    bucket: &Bucket<H>,
    timeline: &Timeline,
    target: Target,
) -> Result<(Point, MemBackend), Fault> {
    let (disk, tables) = (MemDisk::new(), MemBackend::new());
    let restore = Restore::new(&bucket.objects, timeline, target, &|_| {})?;
    let restored = restore.into_backend(&disk, Path::new("/snapshot"), &tables).now_or_never();
    Ok((restored.expect("a store in memory answers at once")?.at, tables))
}

/// Returns the `HashKV` if restored tables are right.
fn judge<H: Host>(
    bucket: &Bucket<H>,
    target: Target,
    at: Point,
    tables: &MemBackend,
    behind_ms: u64,
) -> Result<u32, String> {
    let notes = bucket.notes();
    let (revision, hash) = truth::hash_kv(tables)?;
    if revision != at.revision || matches!(target, Target::Revision(wanted) if wanted != revision) {
        return Err(format!("it says that it has revision {}, and has {revision}", at.revision));
    }
    let applied_ms = notes.truth.applied_at(at.index.0).map(|micros| BEGAN_UNIX_MS as u64 + micros / 1000);
    if matches!(target, Target::Time(time) if applied_ms.is_none_or(|applied| applied > time.0 + behind_ms)) {
        return Err(format!(
            "it has entry {}, which was applied at {:?}",
            at.index,
            applied_ms.map(UnixMillis)
        ));
    }
    let rest = Rest::of(tables).map_err(|fault| fault.to_string())?;
    if let Some(had) = notes.truth.rest(at.index.0).filter(|had| **had != rest) {
        return Err(format!("at entry {} it has {rest:?}, and the cluster had {had:?}", at.index));
    }
    match notes.truth.hash_kv(revision, &rest)? {
        had if had == hash => Ok(hash),
        had => Err(format!("its HashKV at revision {revision} is {hash}, and the cluster's was {had}")),
    }
}

/// The last thing that happens: all members and their disks are gone. A cluster with the same members and the same id is
/// restored to some revision, serves it, and backs up to the same store.
pub(in crate::run) async fn lose_all_disks<H: Host>(world: &World<H>, plan: &Plan) {
    let Some(bucket) = world.bucket() else { return };
    let Some((id, chain)) =
        intact(&bucket).pop().and_then(|newest| Some((newest.id, newest.chains().pop()?)))
    else {
        return;
    };
    for member in world.addresses() {
        world.give_up(member);
        world.crash(member, End::Power);
    }
    let rng = Rng::of(plan.seed, "disaster");
    let revision = Revision(rng.between(chain.from.revision.0 as u64, chain.to.revision.0 as u64) as i64);
    let timelines = intact(&bucket);
    bucket.notes().sealed = timelines.iter().map(|timeline| timeline.id.to_string()).collect();
    if rng.chance(200_000) {
        // As in a copy that was made by a tool that skips empty objects.
        bucket.objects.objects().retain(|_, bytes| !bytes.is_empty());
    }
    let new = world.beside();
    new.back_up_to(bucket.for_restored());
    let target = Target::Revision(revision);
    let restored = restore(&bucket, &timelines[timelines.len() - 1], target).and_then(|(at, tables)| {
        found(&new, plan.knobs.members, &tables)?;
        judge(&bucket, target, at, &tables, 0).map_err(Fault::Refused)
    });
    match restored {
        Ok(hash) => {
            let serving = serve_and_back_up(&new, &bucket, (revision, hash), id.number);
            tokio::select! {
                biased;
                wrong = serving => world.fail_if(wrong),
                () = world.host.sleep(SERVES_WITHIN) => {
                    world.fail("archive/sealed: a restored cluster does not serve, or does not back up".into());
                }
            }
        }
        Err(failure) => world.fail(format!("archive/restore: to {target}: {failure}")),
    }
    world.probe.count("archive: all disks lost");
    let violations = std::mem::take(&mut bucket.notes().violations);
    new.failures().into_iter().chain(violations).for_each(|failure| world.fail(failure));
    new.end();
}

/// Starts a cluster of `members` from restored tables.
fn found<H: Host>(new: &World<H>, members: Address, restored: &MemBackend) -> Result<(), Fault> {
    (1..=members).try_for_each(|address| new.restore_member(address, 1..=members, restored))?;
    (1..=members).for_each(|address| new.start(address));
    Ok(())
}

/// Ends when the new cluster has shown the `expected` hash, and has a timeline with a higher number than `old`.
async fn serve_and_back_up<H: Host>(
    new: &World<H>,
    bucket: &Bucket<H>,
    (revision, expected): (Revision, u32),
    old: u32,
) -> Option<String> {
    let client = Client::new(new.clone(), Op::OPERATOR, PATIENCE).as_root();
    let hash = loop {
        new.host.sleep(LOOK_EVERY).await;
        if let Some(Reply::HashKv(reply)) =
            client.call(1, pb::HashKvRequest { revision: revision.0 }).await.reply()
        {
            break reply.hash;
        }
    };
    if hash != expected {
        return Some(format!(
            "archive/restore: a cluster has the HashKV {hash} at {revision}, and it was {expected}"
        ));
    }
    // A deletion is taken even if the old cluster was full.
    let delete =
        pb::DeleteRangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    while client.call(1, delete.clone()).await.reply().is_none() {
        new.host.sleep(LOOK_EVERY).await;
    }
    let written = new.handle(1)?.header().revision;
    let has_it = |timeline: &Timeline| {
        timeline.id.number > old && timeline.chains().last().is_some_and(|chain| chain.to.revision >= written)
    };
    while !intact(bucket).iter().any(has_it) {
        new.host.sleep(LOOK_EVERY).await;
    }
    None
}
