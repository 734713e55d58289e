//! The final checks of a member's endpoint that need a healthy cluster: that it catches up while it relays, that
//! heavy clients don't delay others, and that it stops gracefully.
//! The ledger oracle checks the order of an endpoint's writes and reads in every run.

mod catch_up;
mod lost_write;
mod overload;
mod stop;

use kontiki::wire::etcdserverpb as pb;

use super::availability::leader_of_healthy;
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    check::Exemption,
    clients::client::Client,
    cluster::simulated::SimCluster,
    drivers::host::Host,
    history::Outcome,
    plan::{EndpointCheck, Plan, link::Link},
};

const CLIENT: u32 = 868;

/// The client's timeout in the endpoint checks. It is more than twice a member's own request timeout.
const CALL_TIMEOUT: Micros = 40_000_000;

/// The fixed part of a member's request timeout. The full timeout is two election timeouts longer.
const REQUEST_TIMEOUT: Micros = 5_000_000;

/// Runs the endpoint or overload check `which`, if the cluster is healthy.
pub(super) async fn examine<H: Host>(cluster: &SimCluster<H>, plan: &Plan, which: EndpointCheck) {
    let Some((leader, _)) = leader_of_healthy(cluster) else { return };
    let voters = cluster.voters();
    let check = Check {
        cluster,
        client: Client::new(cluster.clone(), CLIENT, CALL_TIMEOUT).as_root(),
        rng: Rng::of(plan.seed, &format!("endpoint {which:?}")),
        election: plan.knobs.election_timeout(),
        leader,
        followers: voters.iter().copied().filter(|voter| *voter != leader).collect(),
    };
    let member = *check.rng.pick(&voters);
    let finished = match which {
        EndpointCheck::LostWrite => check.check_lost_write_blocks_no_other().await,
        EndpointCheck::CatchUp => check.check_member_catches_up().await,
        EndpointCheck::GracefulStop => check.stop_delivers_responses().await,
        EndpointCheck::Flood => check.check_small_write_passes_a_flood(member).await,
        EndpointCheck::FloodOnSlowDisks => check.check_slow_disks_refuse_no_flood(member).await,
        EndpointCheck::FrozenReaders => check.check_frozen_readers_delay_no_other(member).await,
    };
    Exemption::UnfinishedCheck.applies(finished.is_none());
}

/// The cluster, client and member roles that the endpoint checks use. Each check is a method, and returns `None` if it
/// could not finish, as when the cluster fails a call that it needs.
struct Check<'a, H: Host> {
    cluster: &'a SimCluster<H>,
    client: Client<H>,
    rng: Rng,
    /// The cluster's minimum election timeout.
    election: Micros,
    leader: Address,
    followers: Vec<Address>,
}

impl<H: Host> Check<'_, H> {
    fn put_request(key: &str, value: &str) -> pb::PutRequest {
        pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() }
    }

    /// Puts `key` through `member`. Returns the revision of the put, or `None` if it did not succeed.
    async fn put(&self, member: Address, key: &str, value: &str) -> Option<i64> {
        revision(&self.client.call(member, Self::put_request(key, value)).await)
    }

    /// Applies `change` to the network links between `member` and each of `others`, in both directions.
    fn set_links(&self, member: Address, others: &[Address], change: impl Fn(&mut Link)) {
        for other in others.iter().filter(|other| **other != member) {
            self.cluster.net.set_link(member, *other, &change);
            self.cluster.net.set_link(*other, member, &change);
        }
    }

    /// Returns a random follower, if another is left that can be its relay target. The faults may have removed members.
    fn follower_that_can_relay(&self) -> Option<Address> {
        if self.followers.len() < 2 {
            return None;
        }
        Some(*self.rng.pick(&self.followers))
    }

    fn voters(&self) -> Vec<Address> {
        self.followers.iter().copied().chain([self.leader]).collect()
    }

    fn heal(&self, member: Address) {
        self.set_links(member, &self.voters(), |link| {
            link.cut = false;
            link.held = false;
        });
    }

    async fn wait(&self, election_timeouts: Micros) {
        self.cluster.host.sleep(election_timeouts * self.election).await;
    }

    /// Counts that `rule` was checked. Unless `holds` is true, fails the run with the message from `wrong`.
    fn require(&self, rule: &'static str, holds: bool, wrong: impl FnOnce() -> String) {
        crate::check::judged::count_by_name(rule);
        if !holds {
            self.cluster.fail(format!("{rule} at {}: {}", self.cluster.time(), wrong()));
        }
    }
}

fn revision(outcome: &Outcome) -> Option<i64> {
    Some(outcome.reply()?.header()?.revision)
}
