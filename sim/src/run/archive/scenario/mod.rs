//! The backup scenario: clusters with the same member names are started, lost and restored, and all back up to the same
//! store. It replaces the plan's faults and clients in a run with `ScenarioOption::ArchiveLife`.
//!
//! At any time, one cluster is *production*. The seed draws episodes, in which another cluster branches from
//! production's history ([`branches`]) or something fails ([`faults`]). After each episode the backup must recover by
//! itself, and [`choices`] restores from it as an operator would. These rules apply in addition to those of [`super`]:
//!
//! | rule | demands |
//! |---|---|
//! | `archive/choice` | a restore gives the history that the operator meant; without `--timeline` it may refuse if there are several |
//! | `archive/parent` | a timeline shares its parent's history up to the branch, and a restored one names its source |
//! | `archive/bump` | the safe revision bump leads beyond the revisions of all clusters in the archive |
//! | `archive/undo` | `undo` reads the cluster's own timeline |
//! | `archive/health` | no member reports a broken backup as healthy |
//! | `archive/copies` | copies of a cluster that run at the same time end up in separate timelines |
//!
//! The clusters share their network addresses, which only the event-loop driver allows.

mod branches;
mod choices;
mod clocks;
mod copies;
mod faults;
mod health;
mod site;

use std::time::Duration;

use kontiki::archive::ArchiveOptions;

use self::site::Site;
use super::chains::{judge_continuity, watch_removals};
use crate::{
    base::{rng::Rng, units::Micros},
    cluster::{bucket::Bucket, knobs, probe::Event, simulated::SimCluster, truth::Truth},
    drivers::{
        AnyHost,
        host::{Host as _, Process},
    },
    plan::{ClusterSettings, Plan, ScenarioOption},
};

const SECOND: Micros = 1_000_000;

/// The result of a step of the backup scenario. An error is the text of a violation, and ends the scenario.
type Checked<T = ()> = Result<T, String>;

struct BackupScenario {
    /// The run's top-level `SimCluster`, which collects the violations and event counts. Its own members never start.
    cluster: SimCluster<AnyHost>,
    bucket: Bucket<AnyHost>,
    rng: Rng,
    /// All clusters that the scenario has started, oldest first, including those that have since been destroyed.
    sites: Vec<Site>,
    production: Site,
}

/// Runs the backup scenario that the plan's seed draws, and records any violations in `cluster`.
pub(in crate::run) async fn run(cluster: &SimCluster<AnyHost>, plan: &Plan) {
    if cluster.has(ScenarioOption::Knobs) {
        knobs::begin(plan.seed, cluster.probe.clone());
    }
    let rng = Rng::of(plan.seed, "life");
    let bucket =
        Bucket::new(cluster.host.clone(), cluster.probe.clone(), Rng::of(plan.seed, "store"), options(&rng));
    cluster.host.spawn(Process::SIMULATOR, Box::pin(watch_removals(cluster.clone(), bucket.clone())));
    let production = Site::new(cluster.sibling(plan.knobs.clone(), rng.bits()), bucket.clone());
    let mut scenario =
        BackupScenario { cluster: cluster.clone(), bucket, rng, sites: Vec::new(), production };
    let judged = scenario.run_episodes().await;

    for site in &scenario.sites {
        for failure in site.cluster.take_failures() {
            cluster.fail(failure);
        }
        site.cluster.end();
    }
    let violations = std::mem::take(&mut scenario.bucket.notes().violations);
    for violation in violations {
        cluster.fail(violation);
    }
    cluster.fail_if(judged.err());
}

fn options(rng: &Rng) -> ArchiveOptions {
    let mut options = ArchiveOptions::default();
    options.lag_max = Duration::from_millis(*rng.pick(&[500, 1_000]));
    options.snapshot_interval = Duration::from_secs(*rng.pick(&[3, 5, 10, 3_600]));
    options.retention = Duration::from_secs(*rng.pick(&[0, 12, 20, 30, 86_400]));
    options.backlog_bytes_max = Some(rng.log_between(8 << 10, 32 << 10) as usize);
    if rng.chance(250_000) {
        options.wal_bytes_max = rng.log_between(4 << 10, 64 << 10);
    }
    options
}

impl BackupScenario {
    async fn run_episodes(&mut self) -> Checked {
        self.start(&self.production.clone());
        if self.rng.chance(250_000) {
            self.note("life: twins bootstrapped");
            let twin = self.cluster.sibling((*self.cluster.knobs).clone(), self.rng.bits());
            self.start(&Site::new(twin, self.bucket.for_cluster(Truth::default())));
        }
        self.wait_for_backups().await?;

        // With few episodes, the copy finds an archive with one timeline, where a restore has no other reason to be
        // rejected.
        let has_copy = self.cluster.rng.chance(300_000);
        let mut episodes = self.rng.between(3, 7);
        if has_copy {
            episodes -= 3;
        }
        for _ in 0..episodes {
            match self.rng.below(14) {
                0 | 1 => self.run_disaster().await?,
                2 | 3 => self.run_restore_drill().await?,
                4 => self.put_back().await?,
                5 => self.force_new_cluster().await?,
                6 | 7 => self.run_outage().await?,
                8 => self.run_write_burst().await?,
                9 | 10 => self.run_clock_step().await?,
                11 => self.run_full_store().await?,
                12 => self.run_archive_loss().await?,
                _ => self.harm_an_object().await?,
            }
            self.wait_for_backups().await?;
        }
        if has_copy { self.run_a_copy().await } else { Ok(()) }
    }

    /// Waits until the backups of all running clusters have caught up, and checks the archive. Then destroys most
    /// clusters other than production.
    async fn wait_for_backups(&self) -> Checked {
        for site in self.running_clusters() {
            site.catch_up().await?;
            health::is_reported(site).await?;
            site.set_busy(self.rng.chance(700_000));
            if self.cluster.has(ScenarioOption::WholeApi) && self.rng.chance(300_000) {
                site.archive_change_without_revision().await?;
            }
            site.state().stable_since.get_or_insert(self.now());
        }
        self.pause(1, 6).await;

        for site in self.running_clusters() {
            judge_continuity(&self.cluster, &site.bucket);
        }
        self.audit()?;

        for site in self.other_clusters() {
            if self.rng.chance(700_000) {
                site.cluster.end();
            }
        }
        Ok(())
    }

    fn start(&mut self, site: &Site) {
        site.start();
        site.cluster.host.spawn(Process::SIMULATOR, Box::pin(health::monitor(site.clone())));
        self.sites.push(site.clone());
    }

    fn running_clusters(&self) -> impl Iterator<Item = &Site> {
        self.sites.iter().filter(|site| site.exists())
    }

    /// Returns the running clusters other than production.
    fn other_clusters(&self) -> impl Iterator<Item = &Site> {
        self.running_clusters().filter(|site| site.bucket.cluster != self.production.bucket.cluster)
    }

    fn empty_cluster(&self) -> SimCluster<AnyHost> {
        self.cluster.sibling(ClusterSettings { members: 0, ..(*self.cluster.knobs).clone() }, self.rng.bits())
    }

    fn now(&self) -> Micros {
        self.cluster.host.now()
    }

    /// Sleeps for a random time of between `least` and `most` seconds.
    async fn pause(&self, least: u64, most: u64) {
        self.cluster.host.sleep(self.rng.between(least * SECOND, most * SECOND)).await;
    }

    /// Counts the event `what` for the run's summary, and adds it to the trace.
    fn note(&self, what: &'static str) {
        self.cluster.probe.count(what);
        self.trace(what.into());
    }

    fn trace(&self, text: String) {
        self.cluster.probe.event(|| Event::Fault { member: 0, text });
    }
}
