//! The requests that clients and operators send while disks fill up.

use bytes::Bytes;
use kontiki::wire::etcdserverpb::{self as pb, request_op::Request};

use super::{Checked, Filling, POLL_INTERVAL, SECOND};
use crate::{
    base::units::{Address, Micros},
    check::space::{self, COMPACTION_KEY},
    clients::client::Client,
    drivers::host::Host,
    history::{Call, Outcome, Reply},
};

/// How long a call is repeated. A member may need a snapshot first, and a leader whose snapshots were refused pauses
/// for up to ten seconds before it tries each of the member's URLs.
const SERVES_WITHIN: Micros = 45 * SECOND;

/// The prefix of the keys that the operator deletes, and the end of its range.
const DATA: &str = "data/";
const DATA_END: &str = "data0";

/// Returns a read of all keys. It omits their values, which may take megabytes.
pub(super) fn read_all() -> pb::RangeRequest {
    pb::RangeRequest { key: vec![0].into(), range_end: vec![0].into(), keys_only: true, ..Default::default() }
}

fn transaction(put: pb::PutRequest) -> Call {
    let success = vec![pb::RequestOp { request: Some(Request::RequestPut(put)) }];
    pb::TxnRequest { success, ..Default::default() }.into()
}

impl<H: Host> Filling<'_, H> {
    /// Sends `call` to random ones of `members` until it succeeds. Fails under `rule` if that takes too long.
    pub(super) async fn call_until_served(
        &self,
        rule: &str,
        members: &[Address],
        call: impl Into<Call>,
    ) -> Checked<Reply> {
        let call = call.into();
        self.call_anew_until_served(rule, members, || call.clone()).await
    }

    /// Like [`Self::call_until_served`], but makes a new call for each attempt, so that the oracles can tell the
    /// attempts apart.
    async fn call_anew_until_served(
        &self,
        rule: &str,
        members: &[Address],
        call: impl Fn() -> Call,
    ) -> Checked<Reply> {
        crate::check::judged::count_by_name(rule);
        let until = self.cluster.host.now() + SERVES_WITHIN;
        loop {
            let member = *self.rng.pick(members);
            let call = call();
            let name = call.name();
            match self.client.call(member, call).await {
                Outcome::Ok(reply) => return Ok(reply),
                failed if self.cluster.host.now() >= until => {
                    return Err(format!("{rule}: member {member} still answers a {name} with {failed:?}"));
                }
                _ => self.cluster.host.sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Returns a put of a new key with `prefix`, whose value is unique and has at least `bytes`.
    fn new_put(&self, prefix: &str, bytes: u64) -> pb::PutRequest {
        let name = format!("{:x}", self.rng.bits());
        let mut value = name.clone().into_bytes();
        value.resize(value.len().max(bytes as usize), b'.');
        pb::PutRequest { key: format!("{prefix}{name}").into(), value: value.into(), ..Default::default() }
    }

    /// Checks that one of `members` soon takes a small write, whose key stays until the end of the run.
    pub(super) async fn write_at(&self, rule: &str, members: &[Address]) -> Checked {
        self.call_anew_until_served(rule, members, || self.new_put("kept/", 0).into()).await?;
        Ok(())
    }

    /// Makes `writer` send one write of `bytes` to `member`.
    pub(super) async fn write_data(&self, writer: &Client<H>, member: Address, bytes: u64) -> Outcome {
        let put = self.new_put(DATA, bytes);
        let call = if self.rng.chance(300_000) { transaction(put) } else { put.into() };
        let outcome = writer.call(member, call).await;
        if space::is_refusal(&outcome) {
            self.cluster.probe.count("space: write refused");
        }
        outcome
    }

    /// Checks that `members`, which are low on space, serve all that adds no data. The operator deletes the clients'
    /// data, and compacts as Kubernetes does.
    pub(super) async fn delete_and_compact(&self, members: &[Address]) -> Checked {
        let rule = "space/low";
        self.call_until_served(rule, members, read_all()).await?;
        self.call_until_served(rule, members, pb::LeaseKeepAliveRequest { id: self.lease }).await?;
        self.call_until_served(rule, members, pb::AlarmRequest::default()).await?;
        judge::judged!("space/refusal");
        let delete = pb::DeleteRangeRequest { key: DATA.into(), range_end: DATA_END.into(), prev_kv: false };
        self.call_until_served(rule, members, delete).await?;
        // A compaction without a response may have taken effect, so each attempt needs a new revision.
        let until = self.cluster.host.now() + SERVES_WITHIN;
        loop {
            let announced = self.call_anew_until_served(rule, members, || self.announce_compaction()).await?;
            let revision = announced.header().map_or(0, |header| header.revision);
            let member = *self.rng.pick(members);
            let outcome = self.client.call(member, pb::CompactionRequest { revision, physical: false }).await;
            if outcome.reply().is_some() {
                self.cluster.probe.count("space: compacted while low");
                return Ok(());
            }
            if self.cluster.host.now() >= until {
                return Err(format!("{rule}: member {member} still answers a compaction with {outcome:?}"));
            }
        }
    }

    fn announce_compaction(&self) -> Call {
        let value = Bytes::from(self.rng.below(1 << 60).to_string());
        let put = pb::PutRequest { key: COMPACTION_KEY.into(), value, ..Default::default() };
        if self.rng.chance(500_000) { transaction(put) } else { put.into() }
    }
}
