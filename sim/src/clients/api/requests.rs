//! Generates random requests with boundary values and unusual combinations of options, for the `WholeApi` workload. The
//! oracles decide which of them are valid.

use bytes::Bytes;
use kontiki::wire::{
    authpb,
    etcdserverpb::{self as pb, alarm_request::AlarmAction, compare::TargetUnion, request_op::Request},
    v3electionpb as electionpb, v3lockpb as lockpb,
};

use crate::{
    base::rng::Rng,
    check::api::refusals::STRANGER,
    clients::names::key,
    history::{Call, Settings},
};

/// The largest request size limit, in bytes, for which a put just below the limit is generated. Larger values would be
/// expensive to store.
const STORED_BYTES_MAX: usize = 200_000;

pub(super) struct Requests {
    rng: Rng,
    /// The number of distinct keys that the generated requests use. They are the same keys that the plan's clients use.
    keys: u64,
    request_bytes_max: usize,
}

fn op(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

/// Builds a transaction without comparisons, which always executes `success`.
fn unconditional_txn(success: Vec<pb::RequestOp>) -> pb::TxnRequest {
    pb::TxnRequest { success, ..Default::default() }
}

fn owned_urls(urls: &[&str]) -> Vec<String> {
    urls.iter().map(|url| (*url).to_owned()).collect()
}

impl Requests {
    pub fn new(rng: Rng, request_bytes_max: usize) -> Self {
        Self { keys: *rng.pick(&[3, 3, 8, 24]), rng, request_bytes_max }
    }

    fn rarely(&self) -> bool {
        self.rng.chance(40_000)
    }

    fn sometimes(&self) -> bool {
        self.rng.chance(250_000)
    }

    fn key(&self) -> Bytes {
        if self.rarely() { Bytes::new() } else { key(self.rng.below(self.keys) as u8) }
    }

    /// Returns a random `(key, range_end)` pair. The end may be equal to the key, or sort before it.
    fn span(&self) -> (Bytes, Bytes) {
        match self.rng.below(5) {
            0 => (self.key(), Bytes::new()),
            1 => (self.key(), Bytes::from_static(b"\0")),
            2 => (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")),
            _ => (self.key(), self.key()),
        }
    }

    /// Returns a unique value for a put, so that the oracles can tell writes apart.
    pub fn value(&self) -> Bytes {
        format!("api {:x}", self.rng.bits()).into()
    }

    /// Returns a random number that is either close to `now` or a boundary value: 1, -1, `i64::MIN` or `i64::MAX`.
    fn draw_near(&self, now: i64) -> i64 {
        *self.rng.pick(&[now, now, now - 1, now - 3, now + 1, 1, -1, i64::MIN, i64::MAX])
    }

    /// Returns a random value of a protobuf enum that has `known` variants. Rarely, the value is invalid.
    fn draw_enum_value(&self, known: u64) -> i32 {
        if self.rarely() { *self.rng.pick(&[known as i32, 99, -1]) } else { self.rng.below(known) as i32 }
    }

    /// Generates a range request for a member at revision `now`. `special` is the probability, per million, of each
    /// revision filter; arbitrary sort options are twice as likely.
    pub fn range(&self, now: i64, special: u32) -> pb::RangeRequest {
        let rng = &self.rng;
        let (key, range_end) = self.span();
        let random_bound = || if rng.chance(special) { self.draw_near(now) } else { 0 };
        let sorted = rng.chance(2 * special);
        pb::RangeRequest {
            key,
            range_end,
            limit: *rng.pick(&[0, 0, 0, 1, 2, 3, 7, -1, i64::MIN, i64::MAX]),
            revision: if self.sometimes() { self.draw_near(now) } else { 0 },
            sort_order: if sorted { self.draw_enum_value(3) } else { rng.below(2) as i32 },
            sort_target: if sorted { self.draw_enum_value(5) } else { 0 },
            serializable: rng.chance(400_000),
            keys_only: self.sometimes(),
            count_only: rng.chance(100_000),
            min_mod_revision: random_bound(),
            max_mod_revision: random_bound(),
            min_create_revision: random_bound(),
            max_create_revision: random_bound(),
        }
    }

    fn put(&self) -> pb::PutRequest {
        let ignore_value = self.rng.chance(150_000);
        let ignore_lease = self.rng.chance(150_000);
        pb::PutRequest {
            key: self.key(),
            value: if ignore_value && !self.sometimes() { Bytes::new() } else { self.value() },
            // No such lease is ever granted.
            lease: if self.rarely() || (ignore_lease && self.sometimes()) { -0x5eed } else { 0 },
            prev_kv: self.sometimes(),
            ignore_value,
            ignore_lease,
        }
    }

    fn delete(&self) -> pb::DeleteRangeRequest {
        let (key, range_end) = if self.sometimes() { self.span() } else { (self.key(), self.key()) };
        pb::DeleteRangeRequest { key, range_end, prev_kv: self.rng.chance(500_000) }
    }

    /// Generates a transaction's comparison, whose operand may be missing or may not match the comparison's target.
    fn compare(&self, now: i64) -> pb::Compare {
        let (key, range_end) = self.span();
        let target = self.draw_enum_value(5);
        let operand_kind = if self.sometimes() { self.rng.below(6) as i32 } else { target };
        let target_union = match operand_kind {
            0 => Some(TargetUnion::Version(self.draw_near(2))),
            1 => Some(TargetUnion::CreateRevision(self.draw_near(now))),
            2 => Some(TargetUnion::ModRevision(self.draw_near(now))),
            3 => Some(TargetUnion::Value((*self.rng.pick(&["", "api", "api 8"])).into())),
            4 => Some(TargetUnion::Lease(self.draw_near(0))),
            _ => None,
        };
        pb::Compare { result: self.draw_enum_value(4), target, key, range_end, target_union }
    }

    fn txn(&self, now: i64, depth: u32) -> pb::TxnRequest {
        let compare = (0..self.rng.below(2)).map(|_| self.compare(now)).collect();
        let success = (0..self.rng.below(3)).map(|_| self.txn_op(now, depth)).collect();
        let failure = (0..self.rng.below(3)).map(|_| self.txn_op(now, depth)).collect();
        pb::TxnRequest { compare, success, failure }
    }

    /// Generates one operation of a transaction that is nested `depth` levels deep. Rarely, the operation is empty.
    fn txn_op(&self, now: i64, depth: u32) -> pb::RequestOp {
        // The kinds from 5 on are nested transactions.
        let kinds = if depth < 2 { 8 } else { 5 };
        let kind = self.rng.below(kinds);
        if self.rng.chance(10_000) {
            return pb::RequestOp { request: None };
        }
        match kind {
            0..3 => op(Request::RequestPut(self.put())),
            3 => op(Request::RequestDeleteRange(self.delete())),
            4 => op(Request::RequestRange(self.range(now, 150_000))),
            _ => op(Request::RequestTxn(self.txn(now, depth + 1))),
        }
    }

    /// Generates a read-only transaction. Often all its ranges are serializable, so that it needs no read index.
    fn read_only_txn(&self, now: i64) -> pb::TxnRequest {
        let serializable = self.rng.chance(600_000);
        let compare = (0..self.rng.below(3)).map(|_| self.compare(now)).collect();
        let success = self.read_ops(now, serializable);
        let failure = self.read_ops(now, serializable);
        pb::TxnRequest { compare, success, failure }
    }

    /// Generates up to three ranges, for one branch of a read-only transaction.
    fn read_ops(&self, now: i64, all_serializable: bool) -> Vec<pb::RequestOp> {
        let mut ops = Vec::new();
        for _ in 0..self.rng.below(4) {
            let mut range = self.range(now, 150_000);
            range.serializable |= all_serializable;
            ops.push(op(Request::RequestRange(range)));
        }
        ops
    }

    /// Generates a transaction in which one of the three lists has `length` items, and the others are empty.
    fn txn_of_length(&self, length: usize) -> pb::TxnRequest {
        let compare = pb::Compare { key: key(0), ..Default::default() };
        let range = pb::RangeRequest { key: key(0), count_only: true, ..Default::default() };
        let ops = vec![op(Request::RequestRange(range)); length];
        match self.rng.below(3) {
            0 => pb::TxnRequest { compare: vec![compare; length], ..Default::default() },
            1 => pb::TxnRequest { failure: ops, ..Default::default() },
            _ => unconditional_txn(ops),
        }
    }

    /// Generates a transaction with the maximum allowed number of operations, or one more. Some of the operations may
    /// be in a nested transaction.
    fn long_txn(&self) -> pb::TxnRequest {
        let total = Settings::default().txn_ops_max + self.rng.below(2) as usize;
        let inner = self.rng.below(2) as usize * self.rng.between(1, 100) as usize;
        let mut outer = self.txn_of_length(total - inner);
        if inner > 0 {
            let branch = if self.rng.chance(500_000) { &mut outer.success } else { &mut outer.failure };
            branch.pop();
            branch.push(op(Request::RequestTxn(self.txn_of_length(inner))));
        }
        outer
    }

    /// Generates an unusual KV request, of a kind that the plan's clients don't send. `now` is the member's current
    /// revision.
    pub fn odd(&self, now: i64) -> Call {
        match self.rng.below(32) {
            0..6 => self.range(now, 150_000).into(),
            6..9 => self.put().into(),
            9..11 => self.delete().into(),
            11..21 => self.txn(now, 0).into(),
            21..24 => self.long_txn().into(),
            24 if self.request_bytes_max <= STORED_BYTES_MAX => {
                self.sized_put(self.request_bytes_max - 200).into()
            }
            _ => self.read_only_txn(now).into(),
        }
    }

    fn sized_put(&self, bytes: usize) -> pb::PutRequest {
        let mut value = self.value().to_vec();
        value.resize(bytes, 0);
        pb::PutRequest { key: key(0), value: value.into(), ..Default::default() }
    }

    /// Generates a transaction that puts many keys, so that a streamed range needs several chunks.
    pub fn fill(&self) -> pb::TxnRequest {
        let mut puts = Vec::new();
        for number in 0..self.keys {
            if self.rng.chance(700_000) {
                let put =
                    pb::PutRequest { key: key(number as u8), value: self.value(), ..Default::default() };
                puts.push(op(Request::RequestPut(put)));
            }
        }
        unconditional_txn(puts)
    }

    /// Generates an alarm request for an unknown member, with one of the first `kinds` alarm types.
    fn alarm(&self, action: AlarmAction, kinds: u64) -> Call {
        pb::AlarmRequest { action: action.into(), member_id: STRANGER, alarm: self.rng.below(kinds) as i32 }
            .into()
    }

    /// Generates a maintenance or `MemberList` request that does not change the cluster's state.
    pub fn query(&self, now: i64) -> Call {
        match self.rng.below(12) {
            0..3 => pb::StatusRequest {}.into(),
            3 => pb::HashRequest {}.into(),
            4 | 5 => {
                pb::HashKvRequest { revision: if self.sometimes() { 0 } else { self.draw_near(now) } }.into()
            }
            6 => self.alarm(AlarmAction::Get, 3),
            7 => self.alarm(AlarmAction::Deactivate, 3),
            8 => self.alarm(AlarmAction::Activate, 1),
            _ => pb::MemberListRequest { linearizable: !self.sometimes() }.into(),
        }
    }

    /// Generates an invalid request, which every member must reject.
    pub fn refused(&self) -> Call {
        let rng = &self.rng;
        let id = STRANGER;

        match rng.below(22) {
            0 => self.sized_put(self.request_bytes_max).into(),
            1 => unconditional_txn(vec![op(Request::RequestPut(self.sized_put(self.request_bytes_max)))])
                .into(),
            2 => {
                pb::CompactionRequest { revision: *rng.pick(&[-1, -2, i64::MIN]), physical: self.sometimes() }
                    .into()
            }
            3 => pb::LeaseGrantRequest { ttl: *rng.pick(&[9_000_000_001, i64::MAX]), id: 0 }.into(),
            4 | 5 => {
                let wrong: [&[&str]; 3] = [&[], &["10.0.0.99"], &["http://10.0.0.99:2380", ""]];
                pb::MemberAddRequest {
                    peer_ur_ls: owned_urls(rng.pick::<&[&str]>(&wrong)),
                    is_learner: rng.chance(500_000),
                }
                .into()
            }
            6 => pb::MemberRemoveRequest { id }.into(),
            7 => pb::MemberUpdateRequest { id, peer_ur_ls: owned_urls(&["http://10.0.0.99:2380"]) }.into(),
            8 => pb::MemberPromoteRequest { id }.into(),
            9 => pb::MoveLeaderRequest { target_id: id }.into(),
            10 => {
                let (action, alarm) = *rng.pick(&[(3, 1), (-1, 0), (1, 3), (0, -1)]);
                pb::AlarmRequest { action, member_id: id, alarm }.into()
            }
            11 if rng.chance(500_000) => electionpb::ResignRequest { leader: None }.into(),
            11 => electionpb::ProclaimRequest { leader: None, value: self.value() }.into(),
            18 | 19 => {
                let leader =
                    Some(electionpb::LeaderKey { name: key(0), key: Bytes::new(), rev: 1, lease: 1 });
                match rng.below(3) {
                    0 => electionpb::ResignRequest { leader }.into(),
                    1 => electionpb::ProclaimRequest { leader, value: self.value() }.into(),
                    _ => lockpb::UnlockRequest::default().into(),
                }
            }
            20 if rng.chance(500_000) => pb::AuthRoleAddRequest::default().into(),
            20 => pb::AuthUserAddRequest { password: "p".into(), ..Default::default() }.into(),
            21 => {
                let (key, range_end) =
                    rng.pick(&[(key(1), key(0)), (key(0), key(0)), Default::default()]).clone();
                let perm = Some(authpb::Permission { key, range_end, ..Default::default() });
                pb::AuthRoleGrantPermissionRequest { name: "root".into(), perm }.into()
            }
            12 => {
                let name = "nobody".to_owned();
                let password = "p".repeat(73);
                pb::AuthUserChangePasswordRequest { name, password, ..Default::default() }.into()
            }
            _ => {
                let version =
                    *rng.pick(&["3.4", "3.4.0", "3.5", "3.3", "3.6.0", "2.4", "", "3", "v3.4", "3.4.0.1"]);
                pb::DowngradeRequest { action: self.draw_enum_value(3), version: version.to_owned() }.into()
            }
        }
    }
}
