//! The client side of watch streams. A client multiplexes several watches on one stream, cancels them, requests
//! progress notifications, and resumes each watch at its last revision when the stream breaks. All responses go into
//! the history, for the watch oracle.
//!
//! As in etcd's client library, only one create request is outstanding per stream. So a `created` response is matched
//! to its watch by order, and later responses by watch id.

use std::collections::{BTreeMap, VecDeque};

use kontiki::wire::etcdserverpb::{self as pb, watch_request::RequestUnion};
use tokio::sync::mpsc;

pub use super::wanted::Wanted;
use super::{
    client::{Client, is_token_error},
    wanted::Phase,
};
use crate::{
    base::{
        rng::Rng,
        units::{Address, CLIENTS, Micros},
    },
    check::kv::types::Kv,
    cluster::{probe::Event, simulated::SimCluster},
    drivers::host::{Host, Proof},
    history::{self, WatchLog},
};

/// How long a client takes to detect that its watch stream is broken, after a lost message or a cut link.
const BREAK_TIMEOUT: Micros = 1_000_000;

/// The maximum number of responses that a member may buffer for one watch stream.
const RESPONSES_MAX: usize = 8;

/// The maximum number of responses of one watch stream that may be in flight on the network.
const IN_FLIGHT_MAX: usize = 8;

/// The number of unanswered progress requests at which a client slows down to one per `BACKOFF`. A stream's requests
/// are served in order, so its other requests would otherwise wait behind an unbounded backlog.
const UNANSWERED_MAX: u64 = 32;
const BACKOFF: Micros = 250_000;

/// How a client reads a watch stream: for how long, how slowly, and how often it requests progress notifications.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    /// The virtual time at which the client closes the stream and stops watching.
    pub until: Micros,
    /// How long the client pauses after each watch response, to simulate a slow reader.
    pub slow: Micros,
    /// The virtual time from which a slow reader stops pausing, and processes each response as soon as it arrives.
    pub slow_until: Micros,
    /// The interval between the client's progress requests, or 0 to send none.
    pub ask_progress: Micros,
}

/// Runs the `wanted` watches on one stream, starting at `member`, until `reading.until` or until all are finished.
/// Whenever the stream breaks, it resumes them on a random member.
pub async fn keep_watching<H: Host>(
    cluster: SimCluster<H>,
    client: Client<H>,
    rng: Rng,
    mut member: Address,
    mut wanted: Vec<Wanted>,
    reading: Reading,
) {
    let mut at = cluster.host.now();
    for watch in &mut wanted {
        at += watch.wait;
        watch.phase = Phase::Due(at);
    }
    // Stop when the clients are told to leave: a client whose logins keep timing out would keep the members busy
    // forever.
    while cluster.host.now() < reading.until && !cluster.have_clients_left() {
        let mut stream = Stream::new(&cluster, &client, member, &mut wanted);
        let work = stream.run(reading);
        tokio::select! { biased; () = work => {}, () = cluster.host.sleep_until(reading.until) => {} }
        let needs_login = stream.needs_login;
        stream.end();

        if needs_login {
            client.log_in(member).await;
        }
        if wanted.iter().all(|watch| watch.phase == Phase::Done) {
            return;
        }
        let Some(other) = cluster.anywhere(&rng) else { return };
        member = other;
        cluster.host.sleep(rng.between(10_000, 500_000)).await;
    }
}

/// A watch response on its way from the member to the client.
struct InFlight {
    sent_at: Micros,
    arrives_at: Micros,
    response: pb::WatchResponse,
}

/// The client's state of one watch stream to one member, from its opening until it breaks or is closed.
struct Stream<'a, H: Host> {
    cluster: &'a SimCluster<H>,
    client: &'a Client<H>,
    member: Address,
    wanted: &'a mut Vec<Wanted>,
    /// The stream's id in the history, which is the history index of its first watch. `None` until a watch is
    /// requested.
    number: Option<u64>,
    opened: history::Micros,
    proof: Option<Proof>,
    user: Option<String>,
    /// The history indices of all watches that were requested on this stream.
    logs: Vec<u64>,
    /// Maps each watch id on this stream to that watch's index in the history.
    ids: BTreeMap<i64, u64>,
    /// Whether a watch was rejected because its auth token was missing or outdated, so that the client must log in and
    /// reconnect.
    needs_login: bool,
    /// A watch id for which a second, redundant cancel request is to be sent, although no watch has that id any more.
    stray: Option<i64>,
    /// The number of unanswered progress requests on this stream. This is an upper bound, since a member may answer
    /// several with one response.
    progress_requests: u64,
    /// The number of unanswered progress requests, capped at [`UNANSWERED_MAX`] so that any progress response ends the
    /// backoff.
    backlog: u64,
}

impl<'a, H: Host> Stream<'a, H> {
    fn new(
        cluster: &'a SimCluster<H>,
        client: &'a Client<H>,
        member: Address,
        wanted: &'a mut Vec<Wanted>,
    ) -> Self {
        let (proof, user) = client.shown();

        Self {
            cluster,
            client,
            member,
            wanted,
            number: None,
            opened: cluster.time(),
            proof,
            user,
            logs: Vec::new(),
            ids: BTreeMap::new(),
            needs_login: false,
            stray: None,
            progress_requests: 0,
            backlog: 0,
        }
    }

    /// Opens the stream and exchanges requests and responses until it breaks, all watches are finished, or the client
    /// has to log in.
    async fn run(&mut self, reading: Reading) {
        let cluster = self.cluster;
        let Some(delay) = cluster.net.passage(CLIENTS, self.member) else {
            cluster.host.sleep(BREAK_TIMEOUT).await;
            return;
        };
        cluster.net.travel(delay).await;
        let Some((process, api)) = cluster.api(self.member) else { return };
        let (requests, requests_at_member) = mpsc::unbounded_channel();
        let (responses_at_member, mut responses) = mpsc::channel(RESPONSES_MAX);
        cluster.host.watch(
            process,
            self.member,
            api,
            self.proof.clone(),
            requests_at_member,
            responses_at_member,
        );

        let mut in_flight: VecDeque<InFlight> = VecDeque::new();
        let mut ended = false;
        let mut progress_at = cluster.host.now() + reading.ask_progress;
        let mut ping_next = cluster.host.now() + BREAK_TIMEOUT;
        while !(ended && in_flight.is_empty()) {
            let now = cluster.host.now();
            let wake = self.send_due_requests(&requests, now, reading.ask_progress, &mut progress_at);
            let waiting = cluster.host.sleep_until(wake.unwrap_or(now));
            let next_arrival =
                in_flight.front().map_or(now, |first| cluster.net.due(first.sent_at, first.arrives_at));
            // `Some` if the member has sent something or ended the stream, and `None` if a response has arrived.
            let sent = tokio::select! {
                biased;
                () = cluster.host.sleep_until(next_arrival), if !in_flight.is_empty() => None,
                sent = responses.recv(), if !ended && in_flight.len() < IN_FLIGHT_MAX => Some(sent),
                () = waiting, if wake.is_some() => continue,
                // Like gRPC's keepalive pings, give up a connection whose link is cut.
                () = cluster.host.sleep_until(ping_next) => {
                    if cluster.net.link(CLIENTS, self.member).cut || cluster.net.link(self.member, CLIENTS).cut {
                        return;
                    }
                    ping_next += BREAK_TIMEOUT;
                    continue;
                }
            };

            if let Some(sent) = sent {
                let Some(Ok(response)) = sent else {
                    ended = true;
                    continue;
                };
                // A stream never skips a response, so a lost message breaks the connection.
                let Some(next) = self.transmit(response, in_flight.back()) else {
                    cluster.host.sleep(BREAK_TIMEOUT).await;
                    return;
                };
                in_flight.push_back(next);
                continue;
            }

            let Some(InFlight { response, .. }) = in_flight.pop_front() else { continue };
            self.receive(response);
            let are_all_done = self.wanted.iter().all(|watch| watch.phase == Phase::Done);
            if are_all_done || self.needs_login {
                return;
            }
            if reading.slow > 0 && cluster.host.now() < reading.slow_until {
                cluster.host.sleep(reading.slow).await;
            }
        }
    }

    /// Puts `response` on the network, behind the `last` one in flight. Returns `None` if the network loses it.
    fn transmit(&self, response: pb::WatchResponse, last: Option<&InFlight>) -> Option<InFlight> {
        let cluster = self.cluster;
        let delay = cluster.net.passage(self.member, CLIENTS)?;
        // A response never arrives before an earlier one.
        let earliest = last.map_or(0, |last| cluster.net.due(last.sent_at, last.arrives_at));
        let sent_at = cluster.host.now();
        Some(InFlight { sent_at, arrives_at: earliest.max(sent_at + delay), response })
    }

    /// Sends the requests that are due at `now`, and returns the time at which the next one is due, if any. A progress
    /// request is due at `progress_at`, which then advances, unless `progress_interval` is 0.
    fn send_due_requests(
        &mut self,
        requests: &mpsc::UnboundedSender<pb::WatchRequest>,
        now: Micros,
        progress_interval: Micros,
        progress_at: &mut Micros,
    ) -> Option<Micros> {
        while let Some(request) = self.take_due_request(now) {
            let _ = requests.send(pb::WatchRequest { request_union: Some(request) });
        }
        if progress_interval == 0 {
            return self.next_due();
        }

        if *progress_at <= now {
            let pause = if self.backlog < UNANSWERED_MAX { 0 } else { BACKOFF };
            *progress_at = now + progress_interval.max(pause);
            self.note_progress_request();
            let request = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
            let _ = requests.send(pb::WatchRequest { request_union: Some(request) });
        }
        match self.next_due() {
            Some(due) => Some(due.min(*progress_at)),
            None => Some(*progress_at),
        }
    }

    /// Returns whether a create request awaits its response. No other one may be sent until then.
    fn is_creating(&self) -> bool {
        self.wanted.iter().any(|watch| matches!(watch.phase, Phase::Requested(_)))
    }

    /// Returns the next cancel or create request that is due at `now`, if any, and records it as sent.
    fn take_due_request(&mut self, now: Micros) -> Option<RequestUnion> {
        if let Some(watch_id) = self.stray.take() {
            return Some(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }));
        }

        let to_cancel = self
            .wanted
            .iter_mut()
            .find(|watch| matches!(watch.phase, Phase::Live(_, _, Some(at)) if at <= now));
        if let Some(watch) = to_cancel {
            let Phase::Live(log, watch_id, _) = watch.phase else { return None };
            watch.phase = Phase::Canceling(log, watch_id);
            let mut successors = std::mem::take(&mut watch.successors);
            if let Some(mut next) = successors.pop() {
                next.create.watch_id = watch_id;
                next.phase = Phase::Due(now + next.wait);
                if successors.is_empty() {
                    self.stray = Some(watch_id);
                }
                self.wanted.push(Wanted { successors, ..next });
            }
            let at = self.cluster.time();
            self.cluster.record(|history| {
                if let Some(log) = history.watches.get_mut(log as usize) {
                    log.cancel = Some(at);
                }
            });
            return Some(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }));
        }

        if self.is_creating() {
            return None;
        }
        let position =
            self.wanted.iter().position(|watch| matches!(watch.phase, Phase::Due(at) if at <= now))?;
        let log = self.record_watch(position);
        self.wanted[position].phase = Phase::Requested(log);
        Some(RequestUnion::CreateRequest(self.wanted[position].create.clone()))
    }

    /// Returns the time at which the next create or cancel request is due, if any is scheduled.
    fn next_due(&self) -> Option<Micros> {
        let is_creating = self.is_creating();
        let due_times = self.wanted.iter().filter_map(|watch| match watch.phase {
            Phase::Due(at) if !is_creating => Some(at),
            Phase::Live(_, _, cancel) => cancel,
            Phase::Due(_) | Phase::Requested(_) | Phase::Canceling(..) | Phase::Done => None,
        });
        due_times.min()
    }

    /// Adds the watch at `position` of `self.wanted` to the history, and returns its index there.
    fn record_watch(&mut self, position: usize) -> u64 {
        let cluster = self.cluster;
        let watch = &self.wanted[position];
        let start = if self.number.is_none() { self.opened } else { cluster.time() };
        let client = self.client.number;
        let member = self.member;
        // A watch without a start revision that has received no response can't be resumed, so it counts as a separate
        // watch.
        let resumes = if watch.create.start_revision > 0 { watch.before } else { None };
        let log = cluster.record(|history| {
            let id = history.watches.len() as u64;
            history.watches.push(WatchLog {
                user: self.user.clone(),
                stream: self.number.unwrap_or(id),
                resumes,
                ..WatchLog::new(id, client, member, watch.create.clone(), start)
            });
            id
        });
        cluster
            .probe
            .event(|| Event::Watch { client, text: format!("#{log} at {member}: {:?}", watch.create) });
        self.number.get_or_insert(log);
        self.logs.push(log);
        log
    }

    fn note_progress_request(&mut self) {
        self.progress_requests += 1;
        self.backlog = UNANSWERED_MAX.min(self.backlog + 1);
        let at = self.cluster.time();
        let live: Vec<u64> = self.wanted.iter().filter_map(Wanted::history_index).collect();
        self.cluster.record(|history| {
            for log in live {
                if let Some(log) = history.watches.get_mut(log as usize) {
                    log.asked.push(at);
                }
            }
        });
    }

    fn receive(&mut self, response: pb::WatchResponse) {
        let cluster = self.cluster;
        cluster.probe.fold(&prost::Message::encode_to_vec(&response));
        cluster.probe.watch(&response);
        judge::judged!("watch/stray");
        let recipients: Vec<u64> = if response.created {
            self.on_created(&response)
        } else if response.watch_id == -1 && !response.canceled {
            // A progress request is answered for the whole stream.
            self.backlog = self.backlog.saturating_sub(1);
            match self.progress_requests.checked_sub(1) {
                Some(remaining) => self.progress_requests = remaining,
                None => cluster.fail(format!(
                    "watch/stray: member {} sent the progress of a stream to client {}, which had not requested it",
                    self.member, self.client.number
                )),
            }
            self.wanted
                .iter()
                .filter(|watch| watch.watch_id().is_some())
                .filter_map(Wanted::history_index)
                .collect()
        } else if let Some(&log) = self.ids.get(&response.watch_id) {
            vec![log]
        } else {
            cluster.fail(format!(
                "watch/stray: client {} received a response for unknown watch {} on a stream of member {}",
                self.client.number, response.watch_id, self.member
            ));
            Vec::new()
        };

        let at = cluster.time();
        let client = self.client.number;
        cluster
            .probe
            .event(|| Event::Watch { client, text: format!("#{recipients:?} receives {response:?}") });
        if response.canceled && !response.created {
            self.on_canceled(&response);
        }
        for watch in self.wanted.iter_mut() {
            if watch.history_index().is_some_and(|log| recipients.contains(&log)) {
                let from_now = watch.create.start_revision == 0;
                let next = next_revision(&response, from_now).unwrap_or(0);
                watch.create.start_revision = watch.create.start_revision.max(next);
            }
        }
        cluster.record(|history| {
            for log in recipients {
                if let Some(log) = history.watches.get_mut(log as usize) {
                    log.responses.push((at, response.clone()));
                }
            }
        });
    }

    /// Handles a `created` response, which confirms or rejects the outstanding create request. Returns the history
    /// index of that watch, or nothing if none was outstanding.
    fn on_created(&mut self, response: &pb::WatchResponse) -> Vec<u64> {
        let now = self.cluster.host.now();
        let Some(watch) = self.wanted.iter_mut().find(|watch| matches!(watch.phase, Phase::Requested(_)))
        else {
            self.cluster.fail(format!(
                "watch/stray: member {} created a watch for client {}, which had not requested one",
                self.member, self.client.number
            ));
            return Vec::new();
        };
        let Phase::Requested(log) = watch.phase else { return Vec::new() };
        if response.canceled {
            watch.phase = Phase::Done;
            if is_token_error(&response.cancel_reason) && self.client.is_somebody() {
                watch.phase = Phase::Due(now);
                self.needs_login = true;
            }
        } else {
            let cancel = watch.cancel.map(|after| now + after);
            watch.phase = Phase::Live(log, response.watch_id, cancel);
            self.ids.insert(response.watch_id, log);
        }
        vec![log]
    }

    /// Handles a `canceled` response. The watch is finished, unless it was compacted and is set to restart at the
    /// compacted revision.
    fn on_canceled(&mut self, response: &pb::WatchResponse) {
        let now = self.cluster.host.now();
        let Some(watch) = self.wanted.iter_mut().find(|watch| watch.watch_id() == Some(response.watch_id))
        else {
            return;
        };
        let is_canceled_by_client = matches!(watch.phase, Phase::Canceling(..));
        watch.phase = Phase::Done;
        if !is_canceled_by_client && watch.again && response.compact_revision > 0 {
            watch.create.start_revision = response.compact_revision;
            watch.before = None;
            watch.phase = Phase::Due(now);
        }
    }

    /// Records the end of the stream in the history, and schedules its unfinished watches to be resumed on the next
    /// stream.
    fn end(self) {
        let cluster = self.cluster;
        let ended = self.cluster.time();
        let now = cluster.host.now();
        cluster.record(|history| {
            for log in &self.logs {
                if let Some(log) = history.watches.get_mut(*log as usize) {
                    log.ended = Some(ended);
                }
            }
        });
        for watch in self.wanted.iter_mut() {
            match watch.phase {
                Phase::Requested(log) | Phase::Live(log, ..) => {
                    watch.before = Some(log);
                    watch.phase = Phase::Due(now);
                }
                Phase::Canceling(..) => watch.phase = Phase::Done,
                Phase::Due(_) | Phase::Done => {}
            }
        }
    }
}

/// Returns the revision at which to resume a watch after `response`, or `None` if the response does not advance it.
/// `from_now` means that the watch has no start revision.
fn next_revision(response: &pb::WatchResponse, from_now: bool) -> Option<i64> {
    let header = response.header.as_ref()?;
    if response.created && from_now {
        // A watch without a start revision begins after the member's revision at its creation.
        return Some(header.revision + 1);
    }
    if response.created || response.canceled {
        return None;
    }
    match response.events.last() {
        // After a fragment, further events of the same revision may still be missing.
        Some(event) if response.fragment => event.kv.as_ref().map(|kv| decode_kv(kv).mod_revision),
        Some(event) => event.kv.as_ref().map(|kv| decode_kv(kv).mod_revision + 1),
        None => Some(header.revision + 1),
    }
}

/// Decodes a key-value from a watch event. Invalid bytes give the default value, and are left for the oracles to
/// report.
fn decode_kv(raw: &kontiki::wire::RawKeyValue) -> Kv {
    Kv::from_raw(raw).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{drivers::event_loop::Executor, plan::swarm::Swarm};

    fn failures(act: impl FnOnce(&mut Stream<'_, Executor>)) -> Vec<String> {
        let knobs = Swarm::default().plan(1).knobs;
        let cluster = SimCluster::new(Executor::new(), knobs, 1, false);
        let client = Client::new(cluster.clone(), 5, 1);
        let mut wanted = vec![Wanted::new(pb::WatchCreateRequest::default())];
        let mut stream = Stream::new(&cluster, &client, 3, &mut wanted);
        act(&mut stream);
        cluster.failures()
    }

    fn about(watch_id: i64) -> pb::WatchResponse {
        pb::WatchResponse { watch_id, ..Default::default() }
    }

    #[test]
    fn response_for_an_unrequested_watch_fails_the_run() {
        let created = pb::WatchResponse { created: true, ..about(7) };
        let right = failures(|stream| {
            assert!(stream.take_due_request(0).is_some());
            stream.receive(created.clone());
            stream.receive(about(7));
            stream.note_progress_request();
            stream.receive(about(-1));
        });
        assert!(right.is_empty(), "{right:?}");
        let unknown = failures(|stream| {
            assert!(stream.take_due_request(0).is_some());
            stream.receive(created.clone());
            stream.receive(about(8));
        });
        assert_eq!(
            unknown,
            ["watch/stray: client 5 received a response for unknown watch 8 on a stream of member 3"]
        );
        let unasked = failures(|stream| stream.receive(created.clone()));
        assert_eq!(
            unasked,
            ["watch/stray: member 3 created a watch for client 5, which had not requested one"]
        );
    }
}
