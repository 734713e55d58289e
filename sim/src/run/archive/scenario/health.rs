//! Checks the members' reports about their continuous backup, such as its age and its gaps, against what can really be
//! restored. The backup scenario uses this for the rules `archive/health` and `archive/undo`.

use kontiki::{archive::TimelineId, internals::Backup, runtime::Clock as _, types::Revision};

use super::{Checked, SECOND, site::Site};
use crate::{
    base::units::{Address, Micros},
    check::Exemption,
    drivers::host::Host as _,
    run::archive::chains::catalog,
};

/// By how much a member's reported backup age may be too low. It covers the time that a member needs to learn of a
/// write, or to notice that it is partitioned.
const AGE_SLACK: Micros = 5 * SECOND / 2;

/// The backup status that one member reports in its metrics, with the member's start time.
struct Report {
    member: Address,
    backup: Backup,
    started: Micros,
    age: Micros,
}

fn reports(site: &Site) -> impl Iterator<Item = Report> {
    site.cluster.addresses().into_iter().filter_map(|member| {
        let (backup, started) = site.cluster.backup_status(member)?;
        let age = backup.age(site.cluster.clock(member)?.now()) * 1000;
        Some(Report { member, backup, started, age })
    })
}

/// Returns the total number of backup gaps that the running members of `site` report.
pub(super) fn gap_count(site: &Site) -> u64 {
    reports(site).map(|report| report.backup.gaps()).sum()
}

/// Returns, for each running member of `site` that finds one, the timeline that the `undo` command would read through
/// that member.
pub(super) fn undo_timelines(site: &Site) -> Vec<TimelineId> {
    let catalog = catalog(&site.bucket);
    reports(site).filter_map(|report| Some(report.backup.owned(&catalog)?.id)).collect()
}

/// Checks the backup age and the timeline that each member of `site` reports, once a second. Returns at the first
/// violation, or when the cluster is destroyed or a copy of it starts.
pub(super) async fn monitor(site: Site) {
    while site.exists() && !site.bucket.notes().has_copies {
        if let Err(violation) = judge_ages(&site).and_then(|()| judge_undo(&site)) {
            site.cluster.fail(violation);
            return;
        }
        site.cluster.host.sleep(SECOND).await;
    }
}

/// Returns a violation if a member's reported backup age is too low. It must be at least the age of the oldest write
/// that can't be restored, or the member's uptime if that is less.
fn judge_ages(site: &Site) -> Checked {
    let archived = site.archived();
    let now = site.cluster.host.now();
    let missing = site.bucket.record(|record| record.truth.written_after(archived));
    let Some(since) = missing else { return Ok(()) };
    if since + AGE_SLACK >= now || Exemption::ArchiveHarmed.applies(site.state().is_harmed) {
        return Ok(());
    }

    judge::judged!("archive/health");
    match reports(site).find(|report| since.max(report.started) + report.age + AGE_SLACK < now) {
        Some(Report { member, age, .. }) => Err(format!(
            "archive/health: member {member} of cluster {} reports an age of {} ms, and a write is missing for {} ms",
            site.bucket.cluster,
            age / 1000,
            (now - since) / 1000
        )),
        None => Ok(()),
    }
}

fn judge_undo(site: &Site) -> Checked {
    let owner = site.bucket.cluster;
    match undo_timelines(site).iter().find(|id| site.bucket.notes().owners[*id] != owner) {
        Some(id) => Err(format!("archive/undo: cluster {owner} takes timeline {id} for its own")),
        None => Ok(()),
    }
}

/// Waits until all members of `site` report a healthy backup, and the `undo` command would find the cluster's timeline.
/// Returns a violation if that takes too long.
pub(super) async fn is_reported(site: &Site) -> Checked {
    judge::judged!("archive/health");
    site.wait_for("archive/health: a sound backup looks broken", || {
        reports(site).all(|report| report.age <= AGE_SLACK)
    })
    .await?;
    judge::judged!("archive/undo");
    site.wait_for("archive/undo: no member finds its timeline", || !undo_timelines(site).is_empty()).await
}

/// Checks that the members of `site` report the destruction of archived objects, unless the backup recovers first, and
/// that it recovers even without new writes. `revision` and `gaps_before` are the archive's last revision and the
/// members' gap count before the destruction.
pub(super) async fn check_damage_is_reported(site: &Site, revision: Revision, gaps_before: u64) -> Checked {
    let looks_broken = || gap_count(site) > gaps_before || reports(site).all(|report| report.age > AGE_SLACK);
    let has_recovered = || site.archived() >= revision;
    if !has_recovered() {
        site.wait_for("archive/health: a broken backup looks healthy", || looks_broken() || has_recovered())
            .await?;
        let event = if looks_broken() { "life: harm reported" } else { "life: harm repaired unreported" };
        site.cluster.probe.count(event);
        site.wait_for("archive/lag: a broken backup stays so", has_recovered).await?;
    }
    // An upload that builds on the destroyed objects may have been in flight.
    site.catch_up().await?;
    site.state().is_harmed = false;
    Ok(())
}
