//! The part of the proxy oracle that checks the reads which a leasing proxy serves locally. They must match the store
//! at their revision, and be linearizable.
//!
//! That is guaranteed only while all writes go through leasing proxies. So a read is exempt if another client has
//! changed one of its keys, or their leasing keys, since the proxy acquired them.

use kontiki::wire::etcdserverpb::{self as pb, request_op::Request, response_op::Response};

use super::observer::{HeldRead, Observer};
use crate::{
    check::{
        Exemption,
        kv::{
            claims::{Owner, Timeline},
            model::Model,
        },
    },
    history::{Call, History, Reply},
};

/// The parts of a read's response that are compared, as (whether the transaction succeeded, result of each operation).
/// A result has no header, and is `None` for an operation that is not a range.
type Contents = (bool, Vec<Option<pb::RangeResponse>>);

fn contents(txn: &pb::TxnResponse) -> Contents {
    let ranges = txn.responses.iter().map(|op| match &op.response {
        Some(Response::ResponseRange(range)) => Some(pb::RangeResponse { header: None, ..range.clone() }),
        _ => None,
    });
    (txn.succeeded, ranges.collect())
}

/// Runs a leasing proxy's local `read` on `model`, and returns the model's result if the proxy's response differs from
/// it. The model must be at the revision to check, and is left there.
fn diff_local_read(model: &mut Model, read: &HeldRead) -> Option<String> {
    let (txn, seen) = match (&read.call, read.outcome.reply()?) {
        (Call::Txn(txn), Reply::Txn(reply)) => (txn.clone(), contents(reply)),
        (Call::Range(range), Reply::Range(reply)) => {
            let op = pb::RequestOp { request: Some(Request::RequestRange(range.clone())) };
            let seen = pb::RangeResponse { header: None, ..reply.clone() };
            (pb::TxnRequest { success: vec![op], ..Default::default() }, (true, vec![Some(seen)]))
        }
        _ => return None,
    };
    let revision = model.revision();
    let expected = model.txn(&txn).map(|reply| contents(&reply));
    model.undo_to(revision);
    if expected == Ok(seen) {
        return None;
    }
    Some(format!("{expected:?}"))
}

impl Observer {
    /// Returns a violation if a read that the leasing proxy served locally does not match the store, or is stale.
    /// `is_proxy` returns true for the client numbers that stand for proxies in `history`.
    pub(super) fn check_held(
        &self,
        history: &History,
        timeline: &Timeline,
        is_proxy: fn(u32) -> bool,
    ) -> Option<String> {
        let mut claims: Vec<(i64, &HeldRead)> = Vec::new();
        for read in &self.held_reads {
            let claimed = read.outcome.reply().and_then(Reply::header).map_or(0, |header| header.revision);
            let floor = timeline.seen.floor(read.start);
            claims.push((claimed, read));
            if floor > claimed && !matches!(&read.call, Call::Range(range) if range.serializable) {
                claims.push((floor, read));
            }
        }
        claims.retain(|(at, _)| *at <= timeline.sound_until.min(timeline.model.revision()));
        claims.sort_by_key(|(at, _)| std::cmp::Reverse(*at));
        if claims.is_empty() {
            return None;
        }

        // The model can only be rolled back, so the newest revision comes first.
        let mut model = timeline.model.clone();
        for (at, read) in claims {
            model.undo_to(at.max(history.settings.first_revision));
            let is_bypassed = self
                .revisions_since_acquired(timeline, read)
                .any(|revision| revision <= at && is_foreign(history, timeline, is_proxy, revision));
            if !is_bypassed {
                crate::judged!("proxy/leasing");
            }
            if let Some(expected) = diff_local_read(&mut model, read)
                && !Exemption::BypassedProxy.applies(is_bypassed)
            {
                let HeldRead { call, outcome, start, .. } = read;
                return Some(format!(
                    "proxy/leasing at {start}: {call:?} got {outcome:?}, and revision {at} has {expected}"
                ));
            }
        }
        None
    }

    /// Returns the revisions that changed a key of `read`, or its leasing key, after the proxy had acquired that key.
    fn revisions_since_acquired(&self, timeline: &Timeline, read: &HeldRead) -> impl Iterator<Item = i64> {
        read.keys.iter().flat_map(|(key, acquired)| {
            let versions = timeline.model.versions(key);
            let leasing_versions = timeline.model.versions(&self.leasing_key(key));
            versions
                .iter()
                .chain(leasing_versions)
                .map(|kv| kv.mod_revision)
                .filter(move |revision| revision > acquired)
        })
    }
}

/// Returns true if a client other than a proxy may have caused `revision`.
fn is_foreign(history: &History, timeline: &Timeline, is_proxy: fn(u32) -> bool, revision: i64) -> bool {
    match timeline.owner(history, revision) {
        Some(Owner::Op(op)) => !is_proxy(history.ops[op].client),
        Some(Owner::LeaseEnd(lease)) => history.ops.iter().any(|op| {
            !is_proxy(op.client) && matches!(&op.call, Call::LeaseRevoke(revoke) if revoke.id == lease)
        }),
        Some(Owner::Unexplained) | None => true,
    }
}
