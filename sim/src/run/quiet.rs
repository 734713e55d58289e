//! A final check of the less common API on a healthy cluster that no other client uses, so that each response
//! can be predicted exactly. It covers hashes, backups and election observers, and then either alarms or a member
//! without a leader.

use futures_util::FutureExt as _;
use kontiki::{
    server::api::MemberApi as _,
    types::Revision,
    wire::{
        etcdserverpb::{self as pb, alarm_request::AlarmAction, request_op::Request},
        v3electionpb as electionpb,
    },
};

use super::{
    leaderless,
    liveness::{CHECK_TIMEOUT, live_voters},
};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    check::{
        Exemption,
        api::{alarms::Alarms, refusals::STRANGER},
        kv::types::Kv,
    },
    clients::{
        api::{Incoming, back_up},
        client::Client,
    },
    cluster::simulated::{End, SimCluster},
    drivers::{
        host::Host,
        streams::{Opening, Part},
    },
    history::{Call, Outcome, Reply},
    plan::Plan,
};

/// How long the check waits for a member that it has restarted to come back.
const RESTART_MAX: Micros = 3_000_000;

const CLIENT: u32 = 875;

/// How many random requests the alarm check sends, including those that raise and clear alarms.
const ALARM_STEPS: u64 = 16;

/// Checks hashes, backups and election observers on the otherwise idle cluster, and then either alarms or a member
/// without a leader. A part is abandoned if one of its calls has an unknown outcome. This must be the run's last step.
pub(super) async fn examine<H: Host>(cluster: &SimCluster<H>, plan: &Plan) {
    let mut members = live_voters(cluster);
    members.retain(|member| cluster.handle(*member).is_some() && !cluster.exempt_members().contains(member));
    if members.is_empty() {
        return;
    }
    let client = Client::new(cluster.clone(), CLIENT, CHECK_TIMEOUT).as_root();
    let quiet = Quiet { cluster, client, rng: Rng::of(plan.seed, "quiet calls"), members };
    Exemption::UnfinishedCheck.applies(quiet.compare_members().await.is_none());
    Exemption::UnfinishedCheck.applies(quiet.observe().await.is_none());
    let finished = if quiet.rng.chance(500_000) {
        quiet.raise_alarms().await
    } else {
        leaderless::cut_off(cluster, &quiet.client, &quiet.rng, quiet.member()).await
    };
    Exemption::UnfinishedCheck.applies(finished.is_none());
}

struct Quiet<'a, H: Host> {
    cluster: &'a SimCluster<H>,
    client: Client<H>,
    rng: Rng,
    members: Vec<Address>,
}

impl<H: Host> Quiet<'_, H> {
    fn member(&self) -> Address {
        *self.rng.pick(&self.members)
    }

    fn put(&self, key: &'static str) -> pb::PutRequest {
        pb::PutRequest {
            key: key.into(),
            value: format!("{:x}", self.rng.bits()).into(),
            ..Default::default()
        }
    }

    /// Returns the applied index of `member` and its response to `Hash` at that index. Returns `None` if the call
    /// fails, or if the backend may have changed during it.
    async fn hash(&self, member: Address) -> Option<(u64, u32)> {
        let index = self.index_at_rest(member)?;
        let Outcome::Ok(Reply::Hash(hash)) = self.client.call(member, pb::HashRequest {}).await else {
            return None;
        };
        if self.index_at_rest(member)? != index {
            return None;
        }
        Some((index, hash.hash))
    }

    /// Returns the applied index of `member`, if it has finished compacting and that index is the last one that the
    /// history records for it.
    fn index_at_rest(&self, member: Address) -> Option<u64> {
        let handle = self.cluster.handle(member)?;
        handle.compaction_finished(Revision(self.cluster.compacted())).now_or_never()?.ok()?;
        let applied = handle.status().applied.0;
        let id = handle.header().member.0;
        let recorded = self.cluster.record(|history| {
            history.applied.iter().rfind(|entry| entry.node == id).map(|entry| entry.index)
        });
        if recorded != Some(applied) {
            return None;
        }
        Some(applied)
    }

    async fn hash_kv(&self, member: Address) -> Option<pb::HashKvResponse> {
        let Outcome::Ok(Reply::HashKv(hash)) = self.client.call(member, pb::HashKvRequest::default()).await
        else {
            return None;
        };
        Some(hash)
    }

    /// Checks that two members at the same applied index have the same `Hash`, that a put changes both `Hash` and
    /// `HashKV`, and sometimes that a backup can be downloaded. Returns `None` if a call fails.
    async fn compare_members(&self) -> Option<()> {
        let one = self.member();
        let other = self.member();
        let before = self.hash(one).await;
        let beside = self.hash(other).await;
        let keys_before = self.hash_kv(one).await?;
        if let Some(before @ (index, _)) = before
            && let Some(beside @ (other_index, _)) = beside
            && index == other_index
        {
            judge::judged!("api/hash");
            self.cluster.probe.count("hashes of backends compared");
            if before != beside {
                self.cluster.fail(format!(
"api/hash: members {one} and {other} have the indices and hashes {before:?} and {beside:?}"
));
            }
        }

        self.client.call(one, self.put("hashed")).await.reply()?;
        let after = self.hash(one).await;
        let keys_after = self.hash_kv(one).await?;
        judge::judged!("api/hash");
        let is_hash_unchanged = match (before, after) {
            (Some((_, hash_before)), Some((_, hash_after))) => hash_before == hash_after,
            _ => false,
        };
        if keys_before.hash == keys_after.hash || is_hash_unchanged {
            self.cluster
                .fail(format!("api/hash: a put has not changed the Hash or the HashKV of member {one}"));
        }

        // The first try may fail only because the client's token has expired.
        if self.rng.chance(200_000)
            && !back_up(&self.client, one, 0).await
            && !back_up(&self.client, one, 0).await
        {
            self.cluster.fail(format!("api/snapshot: member {one} is healthy, and gives no backup"));
        }
        Some(())
    }

    /// Checks that an election's `Observe` stream promptly reports each change of the leader or its value, and nothing
    /// else. Returns `None` if a call or the stream fails.
    async fn observe(&self) -> Option<()> {
        let opening = Opening::Observe(electionpb::LeaderRequest { name: "quiet".into() });
        let mut stream = Incoming::open(&self.client, self.member(), opening).await?;
        let first = self.put("quiet/b");
        let again = self.put("quiet/b");
        let second = self.put("quiet/a");
        let resign = pb::DeleteRangeRequest { key: first.key.clone(), ..Default::default() };
        let steps: [(Call, _); 4] = [
            (first.clone().into(), Some(first.value)),
            (second.clone().into(), None),
            (again.clone().into(), Some(again.value)),
            (resign.into(), Some(second.value)),
        ];
        for (call, expected) in steps {
            self.client.call(self.member(), call).await.reply()?;
            let Some(expected) = expected else { continue };
            let seen = match stream.next().await {
                Some(Ok(Part::Reply(Reply::Leader(leader)))) => leader.kv.as_ref().and_then(Kv::from_raw),
                Some(Err(_)) => return None,
                Some(Ok(_)) | None => None,
            };
            // After a compaction the stream may restart, and repeat a value that it has sent before.
            if seen.as_ref().is_none_or(|seen| seen.value != expected && self.cluster.knobs.retention_ms == 0)
            {
                stream.fail_if(
                    "api/observe",
                    Some(format!("the leader's value is {expected:?}, and {seen:?} came")),
                );
            }
        }
        Some(())
    }

    /// Raises and clears alarms at random between other requests, sometimes with a member restart, and checks each
    /// response against a model of the alarms. Returns `None` if an alarm was already active or a call has an unknown
    /// outcome.
    async fn raise_alarms(&self) -> Option<()> {
        let Outcome::Ok(Reply::Alarm(found)) =
            self.client.call(self.member(), pb::AlarmRequest::default()).await
        else {
            return None;
        };
        if !found.alarms.is_empty() {
            return None;
        }
        self.cluster.probe.count("alarms raised by an operator");
        let mut alarms = Alarms::default();
        let restart_at = self.rng.below(3 * ALARM_STEPS);
        for step in 0..ALARM_STEPS {
            let member = self.member();
            if step == restart_at {
                let end = if self.rng.chance(500_000) { End::Power } else { End::Kill };
                self.cluster.crash(member, end);
                self.cluster.start(member);
                self.cluster.host.sleep(RESTART_MAX).await;
            }
            self.call_and_check(&mut alarms, member, self.alarm_step()).await?;
        }
        for request in alarms.disarming() {
            self.call_and_check(&mut alarms, self.member(), request.into()).await?;
        }
        self.call_and_check(&mut alarms, self.member(), self.put("alarmed").into()).await
    }

    async fn call_and_check(&self, alarms: &mut Alarms, member: Address, call: Call) -> Option<()> {
        let outcome = self.client.call(member, call.clone()).await;
        if outcome.is_unknown() {
            return None;
        }
        self.cluster.fail_if(alarms.step(&call, &outcome));

        if let Outcome::Ok(Reply::Alarm(_)) = outcome {
            let status = self.client.call(member, pb::StatusRequest {}).await;
            self.cluster.fail_if(alarms.step(&pb::StatusRequest {}.into(), &status));
        }
        Some(())
    }

    /// Returns a transaction without compares that has `request` in a random one of its branches.
    fn in_txn(&self, request: Request) -> pb::TxnRequest {
        let ops = vec![pb::RequestOp { request: Some(request) }];
        if self.rng.chance(500_000) {
            pb::TxnRequest { success: ops, ..Default::default() }
        } else {
            pb::TxnRequest { failure: ops, ..Default::default() }
        }
    }

    /// Draws the next request of the alarm check.
    fn alarm_step(&self) -> Call {
        let rng = &self.rng;
        // Use ids of no real member, because a member would act on an alarm that names it.
        let member_id = *rng.pick(&[0, STRANGER, u64::MAX]);
        let alarm = *rng.pick(&[0, 1, 1, 1, 2, 2]);
        let alarm_request =
            |action: AlarmAction| pb::AlarmRequest { action: action.into(), member_id, alarm }.into();
        let delete = pb::DeleteRangeRequest { key: "alarmed".into(), ..Default::default() };
        match rng.below(16) {
            0..4 => alarm_request(AlarmAction::Activate),
            4..7 => alarm_request(AlarmAction::Deactivate),
            7 => alarm_request(AlarmAction::Get),
            8 => self.put("alarmed").into(),
            9 => delete.into(),
            10 => self.in_txn(Request::RequestPut(self.put("alarmed"))).into(),
            11 => {
                let inner = self.in_txn(Request::RequestPut(self.put("alarmed")));
                self.in_txn(Request::RequestTxn(inner)).into()
            }
            12 => self.in_txn(Request::RequestDeleteRange(delete)).into(),
            13 => pb::LeaseGrantRequest { ttl: 600, id: 0 }.into(),
            14 => pb::CompactionRequest { revision: self.cluster.compacted().max(0) + 1, physical: false }
                .into(),
            _ => pb::RangeRequest { key: "alarmed".into(), ..Default::default() }.into(),
        }
    }
}
