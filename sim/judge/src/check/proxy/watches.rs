//! The part of the proxy oracle that checks watches. It tracks the clients' watches on the proxy, and the upstream
//! watches on the cluster that they share, and checks that clients get only what the cluster delivered for the same
//! token.

use std::collections::{BTreeMap, VecDeque};

use kontiki::{
    error::Refusal,
    watch::{DUPLICATE_ID, EMPTY_RANGE},
    wire::etcdserverpb as pb,
};
use tonic::{Code, Status};

use super::{
    namespace::spans,
    observer::{Observer, Shared, Stream, Who},
};
use crate::{
    check::{
        Exemption,
        kv::{
            claims::Timeline,
            types::{Kv, Span},
            watch,
        },
    },
    history::{Call, History, Micros, WatchLog},
};

fn is_progress(response: &pb::WatchResponse) -> bool {
    response.events.is_empty() && !response.created && !response.canceled
}

/// Returns the revision up to which a watch response completes the watch's events: that of its last event, or of a
/// progress notification. 0 for any other response.
fn complete_through(response: &pb::WatchResponse) -> i64 {
    match response.events.last() {
        Some(event) => event.kv.as_ref().and_then(Kv::from_raw).map_or(0, |kv| kv.mod_revision),
        None if is_progress(response) => response.header.map_or(0, |header| header.revision),
        None => 0,
    }
}

/// Returns true if the watch got a `cancel_reason` after its creation.
fn was_canceled_with_reason(log: &WatchLog) -> bool {
    log.responses.iter().any(|(_, response)| !response.created && !response.cancel_reason.is_empty())
}

fn span_of(log: &WatchLog) -> Span {
    Span::new(&log.create.key, &log.create.range_end)
}

/// Returns the first revision that a client's watch covers. `None` if the watch is not created yet, or is canceled.
fn first_revision(log: &WatchLog) -> Option<i64> {
    let (_, created) = log.responses.first()?;
    let header = created.header?;
    let is_open = log.cancel.is_none() && !log.responses.iter().any(|(_, response)| response.canceled);
    if !is_open {
        return None;
    }
    match log.create.start_revision {
        0 => Some(header.revision + 1),
        start => Some(start),
    }
}

/// The methods that record and check watch traffic between the proxy and its clients.
impl Observer {
    /// Records that a client opens a watch stream to the proxy, and returns the number that identifies the stream.
    pub fn open(&mut self, who: Who) -> u64 {
        let number = self.tick();
        let stream = Stream {
            who,
            pending_creates: VecDeque::new(),
            ids: BTreeMap::new(),
            deliveries_at_last_read: self.deliveries,
            progress_requests: 0,
        };
        self.streams.insert(number, stream);
        number
    }

    /// Records that `client` sends the watch request `create` on the stream `number`.
    pub fn create(&mut self, number: u64, client: u32, create: &pb::WatchCreateRequest, at: Micros) {
        let now = self.tick();
        let span = self.namespace().span(&Span::of_watch(&create.key, &create.range_end));
        let Some(stream) = self.streams.get_mut(&number) else { return };
        stream.pending_creates.push_back((now, self.logs.len()));
        self.upstream_revisions.entry((stream.who.clone(), span.clone())).or_default();
        let create = pb::WatchCreateRequest { key: span.key, range_end: span.end, ..create.clone() };
        let log = WatchLog::new(self.logs.len() as u64, client, 0, create, at);
        self.logs.push(WatchLog { stream: number, ..log });
    }

    /// Records that the client sends a progress request on the stream `number`.
    #[doc(hidden)]
    pub fn request_progress(&mut self, number: u64) {
        self.streams.entry(number).and_modify(|stream| stream.progress_requests += 1);
    }

    /// Returns the ids of the watches on the stream `number` that the client has not asked to cancel.
    pub fn ids(&self, number: u64) -> Vec<i64> {
        let ids = self.streams.get(&number).into_iter().flat_map(|stream| &stream.ids);
        ids.filter(|(_, log)| self.logs[**log].cancel.is_none()).map(|(id, _)| *id).collect()
    }

    /// Records that the client asks to cancel the watch `id` on the stream `number`.
    pub fn cancel(&mut self, number: u64, id: i64, at: Micros) {
        if let Some(log) = self.streams.get(&number).and_then(|stream| stream.ids.get(&id)) {
            self.logs[*log].cancel = Some(at);
        }
    }

    /// Checks `responses`, which are all that were pending when the client read the stream `number`. Returns a
    /// violation if one of them is not justified, or there are more than the proxy may buffer.
    pub fn read(&mut self, number: u64, responses: Vec<pb::WatchResponse>, at: Micros) -> Option<String> {
        self.streams.get_mut(&number)?.deliveries_at_last_read = self.deliveries;
        let count = responses.len();
        let max = self.setup.unread_max;
        if count > 0 {
            crate::judged!("proxy/limit");
        }

        // The responses after a wrong one are still checked, because that also records them.
        let mut first_wrong = None;
        for mut response in responses {
            for event in &mut response.events {
                for kv in event.kv.iter_mut().chain(&mut event.prev_kv) {
                    self.namespace().restore(kv);
                }
            }
            if let Err(why) = self.check_response(number, &response, at)
                && first_wrong.is_none()
            {
                first_wrong = Some(format!("proxy/watch: {why}: stream {number} got {response:?}"));
            }
        }
        if first_wrong.is_none() && count > max {
            return Some(format!("proxy/limit: {count} responses were unread, and {max} may be"));
        }
        first_wrong
    }

    fn check_response(
        &mut self,
        number: u64,
        response: &pb::WatchResponse,
        at: Micros,
    ) -> Result<(), &'static str> {
        crate::judged!("proxy/watch");
        let stream = self.streams.get_mut(&number).ok_or("the stream has ended")?;
        let who = stream.who.clone();
        let id = response.watch_id;
        if response.created {
            let (requested, log) = stream.pending_creates.pop_front().ok_or("no watch was requested")?;
            let is_taken = stream.ids.contains_key(&self.logs[log].create.watch_id);
            if !response.canceled {
                stream.ids.insert(id, log);
            }
            self.logs[log].responses.push((at, response.clone()));
            return self.check_create_response(&who, &self.logs[log], response, requested, is_taken);
        }
        if id == -1 && is_progress(response) {
            stream.progress_requests =
                stream.progress_requests.checked_sub(1).ok_or("no progress was requested")?;
            for log in stream.ids.values() {
                let responses = &mut self.logs[*log].responses;
                if responses.iter().any(|(_, earlier)| earlier.canceled) {
                    continue;
                }
                if responses.iter().any(|(_, earlier)| complete_through(earlier) > complete_through(response))
                {
                    return Err("a watch is beyond that revision");
                }
                responses.push((at, response.clone()));
            }
            return Ok(());
        }
        let log = &mut self.logs[*stream.ids.get(&id).ok_or("no watch has this id")?];
        log.responses.push((at, response.clone()));
        let reason = &response.cancel_reason;
        let wants_progress = log.create.progress_notify;
        if response.canceled && response.compact_revision == 0 && reason.is_empty() {
            stream.ids.remove(&id);
        }
        let upstream_revision =
            self.upstream_revisions.get(&(who.clone(), span_of(log))).copied().unwrap_or(0);
        if complete_through(response) > upstream_revision {
            return Err("the cluster has not told this token of that revision");
        }
        if is_progress(response) && !wants_progress {
            return Err("it wants no progress notifications");
        }
        if !reason.is_empty() && !self.got_error(&who, reason, number) {
            return Err("the cluster has not given this token that reason");
        }
        Ok(())
    }

    fn check_create_response(
        &self,
        who: &Who,
        log: &WatchLog,
        response: &pb::WatchResponse,
        requested: u64,
        is_taken: bool,
    ) -> Result<(), &'static str> {
        let span = span_of(log);
        let reason = response.cancel_reason.as_str();
        let mut flaws = Vec::new();
        if log.create.start_revision < 0 {
            flaws.push(Refusal::Compacted.to_string());
        }
        if !span.contains(&span.key) {
            flaws.push(EMPTY_RANGE.to_owned());
        }
        if log.create.watch_id != 0 && is_taken {
            flaws.push(DUPLICATE_ID.to_owned());
        }

        if response.canceled {
            let has_cause = flaws.iter().any(|flaw| flaw == reason) || self.got_error(who, reason, requested);
            return if has_cause { Ok(()) } else { Err("it is refused without cause") };
        }
        if !flaws.is_empty() {
            return Err("the request is invalid");
        }
        let is_permitted = self.exchanges_since(who, requested).any(|exchange| {
            spans(&exchange.call) == [span.clone()]
                && exchange.outcome.reply().is_some_and(|reply| reply.header() == response.header.as_ref())
        });
        let mut recent = self.created_watches.iter().rev().take_while(|(at, ..)| *at > requested);
        let topic = (who.clone(), span);
        if is_permitted || recent.any(|(_, other, header)| *other == topic && *header == response.header) {
            Ok(())
        } else {
            Err("the cluster has not let this token read the range at that revision")
        }
    }

    /// Records that the client closes the watch stream `number`.
    pub fn close(&mut self, number: u64) {
        self.streams.remove(&number);
    }

    /// Records that the proxy closes the client's stream `number` with `status`. Returns a violation unless the client
    /// was too far behind, or the cluster gave the proxy that leader or auth error.
    pub fn cut(&mut self, number: u64, status: Option<&Status>) -> Option<String> {
        let stream = self.streams.remove(&number)?;
        if let Some(status) = status
            && self.justifies_close(number, &stream, status)
        {
            return None;
        }
        Some(format!("proxy/watch: stream {number} was ended without cause: {status:?}"))
    }

    /// Returns true if the proxy had cause to close `stream`, which has this `number`, with `status`.
    fn justifies_close(&self, number: u64, stream: &Stream, status: &Status) -> bool {
        if status.code() == Code::Cancelled {
            // Upper bound: each upstream response may have gone to every watch of the stream.
            let per_watch = (self.deliveries - stream.deliveries_at_last_read + 1) as usize;
            let unread =
                per_watch * (stream.ids.len() + stream.pending_creates.len()) + stream.progress_requests;
            return Exemption::ProxyBacklog.applies(unread > self.setup.unread_max);
        }

        let text = status.message();
        let lasting =
            [Refusal::NoLeader, Refusal::InvalidAuthToken, Refusal::UserEmpty, Refusal::AuthOldRevision];
        lasting.iter().any(|refusal| text.contains(&refusal.to_string()))
            && self.got_error(&stream.who, text, number)
    }
}

/// The methods that record and check watch traffic between the proxy and the cluster.
impl Observer {
    /// Records that the proxy opens an upstream watch for the caller `who`, and returns the number that identifies the
    /// watch.
    ///
    /// # Errors
    /// The text of the violation, if no client has asked to watch that range as that caller.
    pub fn watches(&mut self, who: &Who, create: &pb::WatchCreateRequest) -> Result<u64, String> {
        let number = self.tick();
        let topic = (who.clone(), Span::new(&create.key, &create.range_end));
        if self.leases_keys() && create.key.starts_with(&self.leasing_key(b"")) {
            Exemption::ProxyLeasingWatch.count();
            return Ok(number);
        }
        if !self.upstream_revisions.contains_key(&topic) {
            return Err(format!("proxy/watch: no client has asked for {create:?} as {who:?}"));
        }
        let start = create.start_revision;
        let progress = if create.progress_notify { Some(0) } else { None };
        self.upstream_watches.insert(
            number,
            Shared { topic, start, delivered_through: start - 1, progress, caught_up_at: None },
        );
        Ok(number)
    }

    /// Records that the proxy receives `response` on its upstream watch `number`.
    pub fn delivered(&mut self, number: u64, response: &pb::WatchResponse) {
        let now = self.tick();
        let reach = complete_through(response);
        let Some(shared) = self.upstream_watches.get_mut(&number) else { return };
        self.deliveries += 1;
        shared.delivered_through = shared.delivered_through.max(reach);
        if is_progress(response) {
            shared.progress = Some(reach);
        }
        if response.header.is_some_and(|header| header.revision == reach) {
            shared.caught_up_at.get_or_insert(now);
        }
        let topic = shared.topic.clone();
        if response.created && !response.canceled {
            self.created_watches.push((now, topic.clone(), response.header));
        }
        if !response.cancel_reason.is_empty() {
            let (who, _) = &topic;
            self.failed(who, &response.cancel_reason);
        }
        if let Some(newest) = self.upstream_revisions.get_mut(&topic) {
            *newest = reach.max(*newest);
        }
    }

    /// Records that the proxy drops its upstream watch `number`.
    pub fn dropped(&mut self, number: u64) {
        self.upstream_watches.remove(&number);
    }
}

/// Checks of watches at the end of a run, mostly after the simulator has put a key in every watched range and then
/// deleted it.
impl Observer {
    /// Returns true if an upstream watch of the proxy has not yet received all events up to the revision `deleted`.
    /// With `progress`, it must also have received a progress notification that covers that revision.
    pub fn awaits(&self, deleted: i64, progress: bool) -> bool {
        self.upstream_watches.values().any(|shared| {
            // A watch that waits for a future revision gets no progress notifications.
            let is_due = progress && shared.start <= deleted;
            shared.delivered_through < deleted || (is_due && shared.progress.is_some_and(|at| at < deleted))
        })
    }

    /// Returns the clients' open watches, each with its (caller, key range) and its first revision.
    fn open_watches(&self) -> impl Iterator<Item = (&WatchLog, (Who, Span), i64)> {
        self.streams.values().flat_map(|stream| {
            let logs = stream.ids.values().map(|log| &self.logs[*log]);
            logs.filter_map(|log| Some((log, (stream.who.clone(), span_of(log)), first_revision(log)?)))
        })
    }

    /// Returns a violation if a client's create or cancel request has no response, or an open watch has received no
    /// event at or after `revision`. With `progress`, a watch that asked for progress notifications must also have
    /// received one that covers `revision`.
    pub fn late(&self, revision: i64, progress: bool) -> Option<String> {
        for (number, stream) in &self.streams {
            let awaits_cancellation = stream.ids.values().any(|log| self.logs[*log].cancel.is_some());
            if !stream.pending_creates.is_empty() || awaits_cancellation {
                return Some(format!("proxy/late: a request on stream {number} has no response"));
            }
        }

        if self.open_watches().any(|(.., begins)| begins <= revision) {
            crate::judged!("proxy/late");
        }
        let (log, ..) = self.open_watches().find(|(log, _, begins)| {
            let mut recent = log
                .responses
                .iter()
                .map(|(_, response)| response)
                .filter(|r| complete_through(r) >= revision);
            let lacks_events = log.create.filters.len() < 2 && recent.clone().all(is_progress);
            *begins <= revision
                && (lacks_events || (progress && log.create.progress_notify && !recent.any(is_progress)))
        })?;
        Some(format!("proxy/late: watch {} has not heard of revision {revision}: {:?}", log.id, log.create))
    }

    /// Returns a violation if the proxy has more upstream watches than it needs. Client watches with the same caller
    /// and range must share one, unless they start after `revision`; a range without client watches must have none.
    /// Upstream watches must be merged only if they had caught up before the event number `before`.
    pub fn unshared(&self, revision: i64, before: u64) -> Option<String> {
        for Shared { topic, .. } in self.upstream_watches.values() {
            let begins: Vec<i64> =
                self.open_watches().filter(|(_, other, _)| other == topic).map(|(.., at)| at).collect();
            let ahead = begins.iter().filter(|begins| **begins > revision).count();
            let open = self
                .upstream_watches
                .values()
                .filter(|shared| shared.topic == *topic)
                .filter(|shared| begins.is_empty() || shared.caught_up_at.is_some_and(|since| since < before))
                .count();
            if open > 0 {
                crate::judged!("proxy/shared");
            }

            // Each watch that starts later may have its own, and all others share one.
            let needed = ahead + usize::from(ahead < begins.len());
            if open > needed {
                return Some(format!(
                    "proxy/shared: {open} watches of the cluster serve {} of {topic:?}",
                    begins.len()
                ));
            }
        }
        None
    }

    /// Checks the events of the clients' watches, and a leasing proxy's local reads, against the store's contents in
    /// `timeline`. Returns the violations. `is_proxy` returns true for the client numbers that stand for proxies in
    /// `history`.
    pub fn check(&self, history: &History, timeline: &Timeline, is_proxy: fn(u32) -> bool) -> Vec<String> {
        let ops = history.ops.iter().filter(|op| matches!(op.call, Call::Compact(_))).cloned().collect();
        let own = History { ops, watches: self.logs.clone(), ..History::default() };
        // The counts of the `watch` rules are those of the members' watches.
        let mut violations = crate::check::judged::uncounted(|| watch::check_with(&own, timeline));
        // Unlike a member, a proxy cancels a watch that the cluster refuses to resume. Its reason was already checked.
        violations.retain(|violation| {
            let is_refused =
                violation.watches.iter().any(|log| was_canceled_with_reason(&self.logs[*log as usize]));
            match violation.rule {
                "watch/canceled" => !is_refused,
                "watch/after-cancel" => !Exemption::ProxyRefusedWatch.applies(is_refused),
                _ => true,
            }
        });
        let violations = violations.iter().map(|violation| format!("proxy/{violation}"));
        violations.chain(self.check_held(history, timeline, is_proxy)).collect()
    }
}
