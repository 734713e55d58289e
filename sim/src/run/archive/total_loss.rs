//! The final check of some ordinary runs with a continuous backup: all disks are lost, and the cluster is restored from
//! its archive. Unlike a backup scenario, such a run has a full workload, so its archive also contains users and
//! alarms.

use kontiki::{
    archive::{Target, Timeline},
    server::api::MemberApi as _,
    types::Revision,
    wire::etcdserverpb as pb,
};

use super::{POLL_INTERVAL, chains::intact_timelines, restores::Restoration};
use crate::{
    base::{rng::Rng, units::Micros},
    clients::client::Client,
    cluster::{
        bucket::Bucket,
        simulated::{End, SimCluster},
    },
    drivers::host::Host,
    history::{Op, Reply},
    plan::Plan,
    run::liveness::CHECK_TIMEOUT,
};

/// How long a restored cluster may take to serve requests and to back up to a timeline of its own.
const SERVES_WITHIN: Micros = 90_000_000;

/// Shuts all members down for good, and restores a cluster with the same members and cluster id to a random revision.
/// Checks that it serves that revision and backs up to the same store. This must be the run's last step.
pub(in crate::run) async fn lose_all_disks<H: Host>(cluster: &SimCluster<H>, plan: &Plan) {
    let Some(bucket) = cluster.bucket() else { return };
    let Some(timeline) = intact_timelines(&bucket).pop() else { return };
    let Some(chain) = timeline.chains().pop() else { return };
    for member in cluster.addresses() {
        cluster.give_up(member);
        cluster.crash(member, End::Power);
    }

    let rng = Rng::of(plan.seed, "disaster");
    let revision = Revision(rng.between(chain.from.revision.0 as u64, chain.to.revision.0 as u64) as i64);
    if rng.chance(200_000) {
        // As in a copy that was made by a tool that skips empty objects.
        bucket.objects.objects().retain(|_, bytes| !bytes.is_empty());
    }

    let new = cluster.beside();
    let target = Target::Revision(revision);
    let restoration = Restoration::new(&bucket, &timeline, target).map_err(|error| error.to_string());
    let installed = restoration.and_then(|restored| {
        let hash = restored.judge(cluster, &bucket)?;
        let new_bucket = restored.install(&new, &bucket, plan.knobs.members, 0)?;
        Ok((hash, new_bucket))
    });
    match installed {
        Ok((hash, new_bucket)) => {
            for member in new.addresses() {
                new.start(member);
            }
            let serving = serve_and_back_up(&new, &new_bucket, revision, hash, timeline.id.number);
            tokio::select! {
                biased;
                wrong = serving => cluster.fail_if(wrong),
                () = cluster.host.sleep(SERVES_WITHIN) => {
                    cluster.fail("archive/sealed: a restored cluster does not serve, or does not back up".into());
                }
            }
        }
        Err(failure) => cluster.fail(format!("archive/restore: to {target}: {failure}")),
    }

    cluster.probe.count("archive: all disks lost");
    let violations = std::mem::take(&mut bucket.notes().violations);
    for failure in new.failures().into_iter().chain(violations) {
        cluster.fail(failure);
    }
    new.end();
}

/// Waits until the restored cluster `new` responds to `HashKV` at `revision`, and has backed up a write to a timeline
/// with a higher number than `old`. Returns a violation if the hash is not the `expected` one. It has no timeout of its
/// own.
async fn serve_and_back_up<H: Host>(
    new: &SimCluster<H>,
    bucket: &Bucket<H>,
    revision: Revision,
    expected: u32,
    old: u32,
) -> Option<String> {
    let client = Client::new(new.clone(), Op::OPERATOR, CHECK_TIMEOUT).as_root();
    let hash = loop {
        new.host.sleep(POLL_INTERVAL).await;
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

    // A deletion is accepted even if the old cluster's backend was full.
    let delete =
        pb::DeleteRangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    while client.call(1, delete.clone()).await.reply().is_none() {
        new.host.sleep(POLL_INTERVAL).await;
    }
    let written = new.handle(1)?.header().revision;
    while !intact_timelines(bucket)
        .iter()
        .any(|timeline| timeline.id.number > old && reaches(timeline, written))
    {
        new.host.sleep(POLL_INTERVAL).await;
    }
    None
}

/// Whether the last chain of `timeline` ends at `revision` or later.
fn reaches(timeline: &Timeline, revision: Revision) -> bool {
    timeline.chains().last().is_some_and(|chain| chain.to.revision >= revision)
}
