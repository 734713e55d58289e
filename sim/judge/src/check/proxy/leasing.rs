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

/// Returns whether a transaction succeeded, and the result of each of its operations without the header; `None` for an
/// operation that is not a range.
fn contents(txn: &pb::TxnResponse) -> (bool, Vec<Option<pb::RangeResponse>>) {
    let range = |op: &pb::ResponseOp| match &op.response {
        Some(Response::ResponseRange(range)) => Some(pb::RangeResponse { header: None, ..range.clone() }),
        _ => None,
    };
    (txn.succeeded, txn.responses.iter().map(range).collect())
}

/// Runs a leasing proxy's local `read` on `model`, and returns the model's result if the proxy's response differs from
/// it. The model must be at the revision to check, and is left there.
fn differs(model: &mut Model, read: &HeldRead) -> Option<String> {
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
    (expected != Ok(seen)).then(|| format!("{expected:?}"))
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
        let is_foreign = |revision: i64| match timeline.owner(history, revision) {
            Some(Owner::Op(op)) => !is_proxy(history.ops[op].client),
            Some(Owner::LeaseEnd(lease)) => history.ops.iter().any(|op| {
                !is_proxy(op.client) && matches!(&op.call, Call::LeaseRevoke(revoke) if revoke.id == lease)
            }),
            Some(Owner::Unexplained) | None => true,
        };
        let is_bypassed = |read: &HeldRead, at: i64| {
            read.keys.iter().any(|(key, acquired)| {
                let changes = [key, &self.leasing_key(key)].map(|key| timeline.model.versions(key));
                let mut revisions = changes.into_iter().flatten().map(|kv| kv.mod_revision);
                revisions.any(|revision| *acquired < revision && revision <= at && is_foreign(revision))
            })
        };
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
        let mut model = claims.first().map(|_| timeline.model.clone())?;
        claims.into_iter().find_map(|(at, read)| {
            model.undo_to(at.max(history.settings.first_revision));
            if !is_bypassed(read, at) {
                crate::judged!("proxy/leasing");
            }
            let expected = differs(&mut model, read)
                .filter(|_| !Exemption::BypassedProxy.applies(is_bypassed(read, at)))?;
            let HeldRead { call, outcome, start, .. } = read;
            Some(format!(
                "proxy/leasing at {start}: {call:?} got {outcome:?}, and revision {at} has {expected}"
            ))
        })
    }
}
