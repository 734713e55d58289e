//! Defines `RequestUsage`, the record of one request's keys, bytes and stage timings. It lives in the request's
//! context, and feeds the usage statistics, the request log and traces.
#![allow(clippy::disallowed_types, reason = "under madsim, tokio's Instant is std's on a simulated clock")]

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::time::Instant;

use super::{
    stage::{Stage, Trace},
    tally::Tally,
};
use crate::{
    mvcc::KvRef,
    types::{KeyRange, LeaseId, RangeEnd, common_prefix_len},
    watch::{Frame, StreamId},
};

/// All request stages, in the order in which reads and writes pass through them.
const STAGES: [Stage; 8] = [
    Stage::Receive,
    Stage::Confirm,
    Stage::Authorize,
    Stage::Propose,
    Stage::Commit,
    Stage::Apply,
    Stage::Read,
    Stage::Answer,
];

/// The key or key prefix that a request is attributed to in the usage statistics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Subject {
    /// The request's key, or the common prefix of all keys in its range.
    pub start: Bytes,
    pub is_key: bool,
    pub writes: bool,
}

/// The record of one request's user, keys, bytes and stage timings. It is kept small, because it has left the CPU cache
/// each time the request resumes.
#[derive(Debug, Default)]
pub(crate) struct RequestUsage {
    pub user: String,
    /// A hash of the request's auth token, or else of its client certificate's common name.
    pub credentials: Option<u64>,
    pub subject: Option<Subject>,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    /// The number of requests on a watch or keep-alive stream that have not been added to the usage statistics yet.
    pub requests: u64,
    /// The leases that this request has granted or renewed, and that are not in the usage statistics yet.
    pub leases: Vec<LeaseId>,
    pub is_lease_grant: bool,
    /// The id of the watch stream, set when a watch is created on it so that the usage statistics record the stream's
    /// owner.
    pub new_watch_stream: Option<StreamId>,
    /// The trace that receives this request's stages, if the request was sampled for tracing.
    pub trace: Option<Arc<Trace>>,
    /// The response's counts and size for the request log. Set only if debug logging is enabled.
    pub tally: Option<Tally>,
    /// The microseconds spent in each stage, indexed by `Stage`: 0 if the request never passed the stage, and otherwise
    /// at least 1. `passed_micros` is when the latest stage ended.
    stage_micros: [u32; STAGES.len()],
    passed_micros: u64,
    awaited_stage: Option<Stage>,
}

impl RequestUsage {
    /// Creates the usage record for a request that arrived at `micros` on the member's clock.
    pub fn new(micros: u64, trace: Option<Arc<Trace>>) -> Self {
        Self { passed_micros: micros, trace, ..Self::default() }
    }

    /// Ends the request's current stage at `micros`, and returns the duration of each stage that the request passed
    /// through.
    pub fn stages(&mut self, micros: u64) -> Vec<(Stage, Duration)> {
        self.end_stage(self.current_or(Stage::Answer), micros);
        STAGES
            .into_iter()
            .map(|stage| (stage, Duration::from_micros(self.stage_micros[stage as usize].into())))
            .filter(|(_, took)| !took.is_zero())
            .collect()
    }

    /// Returns the stage that the request is in: the awaited one if any, `Receive` if the request is still being
    /// received, and otherwise `default`.
    fn current_or(&self, default: Stage) -> Stage {
        let is_received = self.stage_micros[Stage::Receive as usize] > 0;
        match self.awaited_stage {
            Some(awaited) => awaited,
            None if is_received => default,
            None => Stage::Receive,
        }
    }

    /// Ends the request's current stage at the time `micros`, and begins `stage`.
    pub fn begin(&mut self, stage: Stage, micros: u64) {
        self.record_stage_end(self.current_or(Stage::Authorize), micros, Some(stage));
    }

    fn end_stage(&mut self, stage: Stage, micros: u64) {
        let took = u32::try_from(micros.saturating_sub(self.passed_micros)).unwrap_or(u32::MAX);
        self.passed_micros = micros;

        // At least 1, because 0 means that the request never passed the stage.
        let spent = &mut self.stage_micros[stage as usize];
        *spent = spent.saturating_add(took).max(1);
        self.awaited_stage = None;
    }

    /// Records that the request completed `stage` at `micros`. `next` is the stage that it waits for next, which gets
    /// the remaining time if the request ends early.
    pub fn record_stage_end(&mut self, stage: Stage, micros: u64, next: Option<Stage>) {
        self.end_stage(stage, micros);
        if let Some(trace) = &self.trace {
            trace.passed(stage, Instant::now());
        }
        self.awaited_stage = next;
    }

    /// Records that the request is waiting for `stage`, which gets the remaining time if the request ends early.
    pub fn record_waiting_for(&mut self, stage: Stage) {
        self.awaited_stage = Some(stage);
    }

    /// Records that the request's write finished applying at `micros`. Of the time since the proposal, `applying` is
    /// attributed to the apply stage, and the rest to the commit stage.
    pub fn applied(&mut self, micros: u64, applying: Duration) {
        let committed_micros = micros.saturating_sub(applying.as_micros() as u64).max(self.passed_micros);
        self.end_stage(Stage::Commit, committed_micros);
        self.end_stage(Stage::Apply, micros);
    }

    /// Attributes the request to a write of `key` in the usage statistics.
    pub fn attribute_to_put(&mut self, key: &Bytes) {
        self.subject = Some(Subject { start: key.clone(), is_key: true, writes: true });
    }

    /// Attributes the request to the common prefix of `range` in the usage statistics. Does nothing if the request
    /// already has keys recorded.
    pub fn attribute_to_range(&mut self, range: &KeyRange, writes: bool) {
        if self.subject.is_some() {
            return;
        }

        let start = &range.start;
        let shared = match &range.end {
            RangeEnd::Single => start.len(),
            RangeEnd::Unbounded => 0,
            RangeEnd::Before(end) => shared_by_range(start, end),
        };
        self.subject =
            Some(Subject { start: start.slice(..shared), is_key: range.end == RangeEnd::Single, writes });
    }

    /// Records a watch response that is being sent on `stream`. Responses that are sent together are attributed to the
    /// key of their first event.
    pub fn record_watch_frame(&mut self, stream: StreamId, frame: &Frame) {
        if frame.created {
            self.requests += 1;
            self.new_watch_stream = Some(stream);
        }
        if self.subject.is_none()
            && let Some(first) = frame.events.first()
            && let Ok(kv) = KvRef::decode(&first.kv.0)
        {
            self.subject = Some(Subject { start: first.kv.0.slice_ref(kv.key), is_key: true, writes: false });
        }
    }

    pub fn record_lease_grant(&mut self, lease: LeaseId) {
        self.leases = vec![lease];
        self.is_lease_grant = true;
    }

    /// Counts one renewal on a keep-alive stream and, if the lease `exists`, records this client as its holder.
    pub fn record_lease_renewal(&mut self, lease: LeaseId, exists: bool) {
        self.requests += 1;
        if exists {
            self.leases.push(lease);
        }
    }
}

/// Returns the length of the prefix that all keys in the range `[start, end)` share.
fn shared_by_range(start: &[u8], end: &[u8]) -> usize {
    let same = common_prefix_len(start, end);
    // A prefix range such as `["/a/", "/a0")` ends with the successor of the prefix's last byte, so its keys share that
    // byte too.
    let ends_prefix =
        end.len() == same + 1 && start.get(same).is_some_and(|byte| byte.checked_add(1) == Some(end[same]));
    if ends_prefix { same + 1 } else { same }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_is_attributed_to_the_common_prefix_of_its_keys() {
        for (start, end, shared) in [
            ("/a/b", "", "/a/b"),
            ("/a/", "/a0", "/a/"),
            ("/a/b/page-2", "/a0", "/a/"),
            ("/a/b", "/a/x", "/a/"),
            ("/a/", "/a00", "/a"),
            ("/a", "/a/", "/a"),
            ("/a/", "\0", ""),
        ] {
            let mut usage = RequestUsage::default();
            usage.attribute_to_range(&KeyRange::from_wire(start.into(), end.into()), false);
            assert_eq!(usage.subject.expect("it is noted").start, shared, "{start}..{end}");
        }
    }

    #[test]
    fn stage_times_add_up_and_the_awaited_stage_gets_the_rest() {
        let at = |millis: u64| millis * 1000;
        let told = |passed: &[(Stage, u64)], awaited| {
            let mut usage = RequestUsage::new(0, None);
            passed.iter().for_each(|(stage, when)| usage.end_stage(*stage, at(*when)));
            usage.awaited_stage = awaited;
            let stages = usage.stages(at(10)).into_iter();
            stages.map(|(stage, took)| format!("{} {} ", stage.name(), took.as_millis())).collect::<String>()
        };
        let received = (Stage::Receive, 1);
        let confirmed = (Stage::Confirm, 4);
        assert_eq!(told(&[], None), "receive 10 ");
        assert_eq!(
            told(&[received, (Stage::Propose, 2)], Some(Stage::Commit)),
            "receive 1 propose 1 commit 8 "
        );
        assert_eq!(
            told(&[received, confirmed, (Stage::Read, 9)], None),
            "receive 1 confirm 3 read 5 answer 1 "
        );
        assert_eq!(told(&[received, confirmed], Some(Stage::Confirm)), "receive 1 confirm 9 ");
    }
}
