//! Scripted final checks that a member's endpoint behaves like a single server, even when it relays requests to a peer,
//! and that heavy clients don't delay others. Linearizability does not imply these rules, so the history oracles can't
//! check them. Some runs with `Extra::Relay` end with one of these checks, on a healthy cluster.

mod catch_up;
mod order;
mod overload;
mod redirect;
mod reflection;
mod resources;
mod stop;

use kontiki::wire::etcdserverpb as pb;

use super::availability::leader_of_healthy;
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    check::Excuse,
    clients::client::Client,
    cluster::world::World,
    drivers::host::Host,
    history::{Outcome, Reply},
    plan::{Extra, Plan, link::Link},
};

const CLIENT: u32 = 868;

/// The client's timeout in the endpoint checks. It is more than twice a member's own request timeout.
const CALL_TIMEOUT: Micros = 40_000_000;

/// The fixed part of a member's request timeout. The full timeout is two election timeouts longer.
const REQUEST_TIMEOUT: Micros = 5_000_000;

/// Whether the run is selected to end with an endpoint check, which depends on `Extra::Relay` and the seed.
pub(super) fn is_enabled<H: Host>(world: &World<H>, plan: &Plan) -> bool {
    world.has(Extra::Relay) && (checks_one_server(plan) || Rng::of(plan.seed, "overload").chance(150_000))
}

/// Whether the seed selects a check that an endpoint behaves like a single server. If not, an endpoint check tests that
/// clients don't delay each other.
fn checks_one_server(plan: &Plan) -> bool {
    Rng::of(plan.seed, "has endpoint check").chance(400_000)
}

/// Runs one endpoint or overload check, chosen by the seed, if the cluster is healthy. This must be the run's last
/// step.
pub(super) async fn examine<H: Host>(world: &World<H>, plan: &Plan) {
    let Some((leader, _)) = leader_of_healthy(world) else { return };
    let voters = world.voters();
    let check = Check {
        world,
        client: Client::new(world.clone(), CLIENT, CALL_TIMEOUT).as_root(),
        rng: Rng::of(plan.seed, "endpoint"),
        election: plan.knobs.election(),
        leader,
        followers: voters.iter().copied().filter(|voter| *voter != leader).collect(),
    };
    let has_spare_member = voters.len() >= 3 && plan.knobs.pre_vote;
    let finished = match check.rng.below(if has_spare_member { 10 } else { 3 }) {
        _ if has_spare_member
            && world.has(Extra::GoClients)
            && Rng::of(plan.seed, "redirect").chance(500_000) =>
        {
            check.cut_off_member_redirects().await
        }
        8 | 9 if !checks_one_server(plan) => check.lost_write_holds_no_other().await,
        _ if !checks_one_server(plan) => check.survives_overload().await,
        _ if world.host.has_wire() && check.rng.chance(200_000) => check.stop_delivers_responses().await,
        _ if has_spare_member && H::CANCELS_CALLS && Rng::of(plan.seed, "failed lock").chance(80_000) => {
            check.failed_lock_leaves_no_key().await
        }
        0 => check.closed_watch_ends().await,
        1 | 2 if plan.knobs.auth && plan.knobs.token_ttl > 0 => check.lock_outlives_token().await,
        1 | 2 => check.paused_leader_extends_leases().await,
        3..=5 => check.writes_keep_their_order().await,
        6 if H::CANCELS_CALLS => check.abandoned_write_stays_lost().await,
        7 if world.host.has_wire() || !world.has(Extra::Transport) => check.member_catches_up().await,
        _ => check.acknowledged_write_is_reflected().await,
    };
    Excuse::UnfinishedCheck.applies(finished.is_none());
}

/// The cluster, client and member roles that the endpoint checks use. Each check is a method, and returns `None` if it
/// could not finish, as when the cluster fails a call that it needs.
struct Check<'a, H: Host> {
    world: &'a World<H>,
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

    async fn get(&self, member: Address, key: &str) -> Option<pb::RangeResponse> {
        let get = pb::RangeRequest { key: key.to_owned().into(), ..Default::default() };
        let Outcome::Ok(Reply::Range(found)) = self.client.call(member, get).await else { return None };
        Some(found)
    }

    /// Applies `change` to the network links between `member` and each of `others`, in both directions.
    fn set_links(&self, member: Address, others: &[Address], change: impl Fn(&mut Link)) {
        for other in others.iter().filter(|other| **other != member) {
            self.world.net.set_link(member, *other, &change);
            self.world.net.set_link(*other, member, &change);
        }
    }

    fn voters(&self) -> Vec<Address> {
        self.followers.iter().copied().chain([self.leader]).collect()
    }

    fn heal(&self, member: Address) {
        self.set_links(member, &self.voters(), |link| (link.cut, link.held) = (false, false));
    }

    async fn wait(&self, election_timeouts: Micros) {
        self.world.host.sleep(election_timeouts * self.election).await;
    }

    /// Counts that `rule` was checked. Unless `holds` is true, fails the run with the message from `wrong`.
    fn require(&self, rule: &'static str, holds: bool, wrong: impl FnOnce() -> String) {
        crate::check::judged::count_by_name(rule);
        self.world.probe.count(rule);
        self.world.fail_if((!holds).then(|| format!("{rule} at {}: {}", self.world.time(), wrong())));
    }
}

fn revision(outcome: &Outcome) -> Option<i64> {
    Some(outcome.reply()?.header()?.revision)
}
