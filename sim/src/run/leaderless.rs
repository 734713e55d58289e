//! A final check, started by `quiet`, in which a member is cut off from its peers but not from its clients. The
//! member must notice that it has no leader, end the streams of clients that sent `hasleader`, and keep serving
//! requests that need no leader.

use std::{future::pending, sync::Mutex};

use futures_util::future::{join, join_all};
use kontiki::{
    server::api::MemberApi as _,
    wire::{
        etcdserverpb::{self as pb, request_op::Request},
        v3electionpb as electionpb,
    },
};

use crate::{
    base::{
        lock::lock,
        rng::Rng,
        units::{Address, Micros},
    },
    check::{
        Exemption,
        api::{refusals, responses::NO_LEADER, streams},
    },
    clients::{
        api::Incoming,
        client::{Client, WANTS_LEADER},
    },
    cluster::{
        knobs::is_memory_scarce,
        simulated::{SimCluster, SimHandle},
    },
    drivers::{host::Host, streams::Opening},
    history::{Call, Micros as Time, Outcome},
};

/// The number of election timeouts within which an isolated member must notice that it has no leader, even with a slow
/// clock.
const NOTICES_WITHIN: Micros = 4;

/// The number of election timeouts that a reconnected member gets to find a leader. If it needs longer, the check is
/// abandoned without a violation.
const FINDS_WITHIN: Micros = 10;

/// The allowance for a late task or a late stream message, in addition to thread preemption and apply lag.
const SLACK: Micros = 100_000;

/// How far before the check to look for relaying by the member, which may leave it unable to serve local reads. It is
/// longer than any request timeout.
const RELAY_LOOKBACK: Micros = 10_000_000;

/// Cuts `member` off from its peers once or twice, and checks how it treats streams and calls without a leader. Returns
/// `None` if the check could not finish, as when the member had no leader to begin with.
pub(super) async fn cut_off<H: Host>(
    cluster: &SimCluster<H>,
    client: &Client<H>,
    rng: &Rng,
    member: Address,
) -> Option<()> {
    let handle = cluster.handle(member)?;
    let voters = cluster.voters();
    let began = cluster.host.now();
    let range = pb::RangeRequest { key: "alone".into(), ..Default::default() };
    // The client gets its token with this first call, if it needs one.
    client.call(member, range.clone()).await.reply()?;
    if voters.len() <= 1 || !voters.contains(&member) || handle.leader().borrow().is_none() {
        return None;
    }

    cluster.probe.count("member cut off from its peers alone");
    let slack = SLACK + 2 * (cluster.knobs.stops.1 + cluster.knobs.lag.1);
    let leaderless_max = handle.limits().leaderless_max.as_micros() as Micros;
    let cut = Cut { cluster, handle, member, began, outages: Mutex::default() };
    let observe = Opening::Observe(electionpb::LeaderRequest { name: "alone".into() });
    let clients = [client.with_metadata(WANTS_LEADER), client.clone()];
    let mut ends = Vec::new();
    for opening in [Opening::IdleWatch, Opening::IdleKeepAlive, observe] {
        for client in &clients {
            let stream = Incoming::open(client, member, opening.clone()).await?;
            ends.push((stream, client.wants_leader(), None));
        }
    }

    let reading = join_all(ends.iter_mut().map(|(stream, _, end)| async {
        *end = Some((stream.leaving().await, Time(cut.handle.micros())));
    }));
    let script = async {
        cluster.host.sleep(slack).await;
        if rng.chance(500_000) {
            cut.lose_leader().await?;
            cut.find_leader().await?;
            cluster.host.sleep(slack + rng.below(leaderless_max)).await;
        }
        cut.lose_leader().await?;
        cut.call(&clients, range).await;
        cluster.host.sleep(2 * (leaderless_max + 2 * slack)).await;
        Some(())
    };
    tokio::select! {
        biased;
        () = cut.note_outages() => return None,
        _ = join(reading, pending::<()>()) => return None,
        done = script => done?,
    }

    let now = Time(cut.handle.micros());
    let outages: Vec<_> = lock(&cut.outages).iter().map(|(from, to)| (*from, to.unwrap_or(now))).collect();
    for (stream, _, end) in ends.iter().filter(|(_, wants_leader, _)| *wants_leader) {
        let ended = match end {
            Some((Err(status), at)) if refusals::is(status, NO_LEADER) => Some(*at),
            // The first read of an `Observe` stream may have failed.
            Some(_) => continue,
            None => None,
        };
        let max = Time(leaderless_max);
        let slack = Time(slack);
        // A stream may stay open longer while its member has a relay target. But relaying never justifies ending it
        // early.
        let may_be_late =
            !streams::is_early(&outages, ended, max, slack) && cluster.net.has_relayed(member, began);
        let violation = streams::cut(&outages, ended, max, slack);
        if violation.is_some() && !Exemption::RelayedCall.applies(may_be_late) {
            stream.fail_if("api/has-leader", violation);
        }
    }
    Some(())
}

struct Cut<'a, H: Host> {
    cluster: &'a SimCluster<H>,
    handle: SimHandle<H>,
    member: Address,
    began: Micros,
    /// The start and end of each period in which the member had no leader, by the member's clock. The end is `None`
    /// while the period lasts.
    outages: Mutex<Vec<(Time, Option<Time>)>>,
}

impl<H: Host> Cut<'_, H> {
    /// Records in `outages` each period in which the member has no leader. Returns only when the member stops.
    async fn note_outages(&self) {
        let mut leader = self.handle.leader().clone();
        loop {
            let lost = leader.borrow_and_update().is_none();
            let now = Time(self.handle.micros());
            {
                let mut outages = lock(&self.outages);
                let ongoing = outages.last_mut().filter(|(_, to)| to.is_none());
                match ongoing {
                    Some((_, to)) if !lost => *to = Some(now),
                    None if lost => outages.push((now, None)),
                    _ => {}
                }
            }
            if leader.changed().await.is_err() {
                return;
            }
        }
    }

    fn set_links(&self, peers: &[Address], cut: bool) {
        for other in peers.iter().copied().filter(|other| *other != self.member) {
            self.cluster.net.set_link(self.member, other, |link| link.cut = cut);
            self.cluster.net.set_link(other, self.member, |link| link.cut = cut);
        }
    }

    /// Waits until the member knows a leader (if `has_leader`) or knows none (if not). Returns `false` if that takes
    /// longer than `elections` election timeouts plus a second.
    async fn await_leader_state(&self, has_leader: bool, elections: Micros) -> bool {
        let knobs = &self.cluster.knobs;
        let mut leader = self.handle.leader().clone();
        let timeout = self.cluster.host.sleep(elections * knobs.election_timeout() + 1_000_000);
        tokio::select! {
            biased;
            _ = leader.wait_for(|leader| leader.is_some() == has_leader) => true,
            () = timeout => false,
        }
    }

    async fn lose_leader(&self) -> Option<()> {
        self.set_links(&self.cluster.addresses(), true);
        if !self.await_leader_state(false, NOTICES_WITHIN).await {
            let member = self.member;
            self.cluster
                .fail(format!("api/has-leader: member {member} hears no peer, and still names a leader"));
            return None;
        }
        Some(())
    }

    async fn find_leader(&self) -> Option<()> {
        self.set_links(&self.cluster.living(), false);
        if !self.await_leader_state(true, FINDS_WITHIN).await {
            return None;
        }
        Some(())
    }

    /// Checks that a member without a leader serves local requests, such as serializable reads, and completes no
    /// linearizable ones. Each request is also sent by the first of the `clients`, which has `hasleader`, and whose
    /// responses the general oracles check.
    async fn call(&self, clients: &[Client<H>; 2], range: pb::RangeRequest) {
        let serializable = pb::RangeRequest { serializable: true, ..range.clone() };
        let calls: [(Call, bool); 7] = [
            (in_txn(serializable.clone()).into(), true),
            (in_txn(range.clone()).into(), false),
            (pb::StatusRequest {}.into(), true),
            (serializable.into(), true),
            (pb::MemberListRequest { linearizable: false }.into(), true),
            (pb::MemberListRequest { linearizable: true }.into(), false),
            (range.into(), false),
        ];
        join_all(calls.map(|(call, is_local)| self.check_call(clients, call, is_local))).await;
    }

    /// Sends `call` with both clients, and checks the outcome for the one without `hasleader`. A local request must get
    /// a response, and any other must not succeed.
    async fn check_call(&self, clients: &[Client<H>; 2], call: Call, is_local: bool) {
        let [wants_leader, plain] = clients;
        wants_leader.call_once(self.member, call.clone()).await;
        let outcome = plain.with_timeout(2_000_000).call_once(self.member, call.clone()).await;

        let has_relayed =
            self.cluster.net.has_relayed(self.member, self.began.saturating_sub(RELAY_LOOKBACK));
        if !is_local || !has_relayed {
            judge::judged!("api/leaderless");
        }
        let is_violation = if is_local {
            outcome.is_unknown()
                && !Exemption::BehindItsRelay.applies(has_relayed)
                && !Exemption::ScarceMemory.applies(matches!(call, Call::Txn(_)) && is_memory_scarce())
        } else {
            matches!(outcome, Outcome::Ok(_))
        };
        if is_violation {
            self.cluster.fail(format!(
                "api/leaderless: member {} has no peers, and {call:?} ends with {outcome:?}",
                self.member
            ));
        }
    }
}

/// Returns a transaction that only reads `range`.
fn in_txn(range: pb::RangeRequest) -> pb::TxnRequest {
    let success = vec![pb::RequestOp { request: Some(Request::RequestRange(range)) }];
    pb::TxnRequest { success, ..Default::default() }
}
