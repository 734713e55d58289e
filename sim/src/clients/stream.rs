//! The client side of watch streams. A client multiplexes several watches on one stream, cancels them, requests
//! progress notifications, and resumes each watch at its last revision when the stream breaks. All responses go into
//! the history, for the watch oracle.
//!
//! As in etcd's client library, only one create request is outstanding per stream. So a `created` response is matched
//! to its watch by order, and later responses by watch id.

use std::collections::{BTreeMap, VecDeque};

use kontiki::wire::etcdserverpb::{self as pb, watch_request::RequestUnion};
use tokio::sync::mpsc;

use super::client::{Client, asks_who};
use crate::{
    base::{
        rng::Rng,
        units::{Address, CLIENTS, Micros},
    },
    check::kv::types::Kv,
    cluster::{probe::Event, world::World},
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

/// A watch that a client keeps open, and resumes on a new stream whenever the current one breaks.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// The request that creates the watch. Its `start_revision` advances with each response, so that the watch can be
    /// resumed.
    create: pb::WatchCreateRequest,
    /// The delay between the preceding watch's scheduled creation and the first create request of this watch.
    wait: Micros,
    cancel: Option<Micros>,
    again: bool,
    phase: Phase,
    /// The watch's index in `History::watches` on the previous stream, if it is being resumed.
    before: Option<u64>,
    /// The watches that reuse this watch's id, one after another. Each is created once the cancel request of its
    /// predecessor has been sent.
    successors: Vec<Wanted>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The watch's create request is to be sent at this time.
    Due(Micros),
    /// The create request has been sent, but not answered. Holds the watch's index in the history.
    Requested(u64),
    /// The watch is active. Holds its index in the history, its watch id, and the time at which the client will cancel
    /// it, if any.
    Live(u64, i64, Option<Micros>),
    /// The client has sent a cancel request, and awaits the confirmation. Holds the watch's index in the history and
    /// its watch id.
    Canceling(u64, i64),
    /// The watch was canceled or rejected, and will not be resumed.
    Done,
}

impl Wanted {
    /// Creates a watch that starts at once and is never canceled by the client.
    pub fn new(create: pb::WatchCreateRequest) -> Self {
        Self {
            create,
            wait: 0,
            cancel: None,
            again: false,
            phase: Phase::Due(0),
            before: None,
            successors: Vec::new(),
        }
    }

    /// Creates a watch that starts `wait` after the preceding one in the list, and is canceled `cancel` after its
    /// creation. If `again` is set and a compaction cancels the watch, it restarts at the compacted revision.
    pub fn later(create: pb::WatchCreateRequest, wait: Micros, cancel: Option<Micros>, again: bool) -> Self {
        Self { wait, cancel, again, ..Self::new(create) }
    }

    /// Makes the watch request the watch id `id`. If there are `successors` that reuse this id, the watch is canceled
    /// once the duration `after` has passed since its creation.
    pub(super) fn sharing(mut self, id: i64, after: Micros, successors: Vec<Self>) -> Self {
        self.create.watch_id = id;
        Self { cancel: if successors.is_empty() { self.cancel } else { Some(after) }, successors, ..self }
    }

    /// Returns the watch's index in `History::watches`, or `None` if it is not on the current stream.
    const fn log(&self) -> Option<u64> {
        match self.phase {
            Phase::Requested(log) | Phase::Live(log, ..) | Phase::Canceling(log, _) => Some(log),
            Phase::Due(_) | Phase::Done => None,
        }
    }
}

/// Runs the `wanted` watches on one stream, starting at `member`, until `reading.until` or until all are finished.
/// Whenever the stream breaks, it resumes them on a random member.
pub async fn keep_watching<H: Host>(
    world: World<H>,
    client: Client<H>,
    rng: Rng,
    mut member: Address,
    mut wanted: Vec<Wanted>,
    reading: Reading,
) {
    let mut at = world.host.now();
    for one in &mut wanted {
        at += one.wait;
        one.phase = Phase::Due(at);
    }
    // Stop when the clients are told to leave: a client whose logins keep timing out would keep the members busy
    // forever.
    while world.host.now() < reading.until && !world.have_clients_left() {
        let mut stream = Stream::new(&world, &client, member, &mut wanted);
        let work = stream.run(reading);
        tokio::select! { biased; () = work => {}, () = world.host.sleep_until(reading.until) => {} }
        let asks = stream.asks_who;
        stream.end();
        if asks {
            client.log_in(member).await;
        }
        if wanted.iter().all(|one| one.phase == Phase::Done) {
            return;
        }
        let Some(other) = world.anywhere(&rng) else { return };
        member = other;
        world.host.sleep(rng.between(10_000, 500_000)).await;
    }
}

/// The client's state of one watch stream to one member, from its opening until it breaks or is closed.
struct Stream<'a, H: Host> {
    world: &'a World<H>,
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
    asks_who: bool,
    /// A watch id for which a second, redundant cancel request is to be sent, although no watch has that id any more.
    stray: Option<i64>,
    /// The number of unanswered progress requests on this stream. This is an upper bound, since a member may answer
    /// several with one response.
    progress_asked: u64,
    /// The number of unanswered progress requests, capped at [`UNANSWERED_MAX`] so that any progress response ends the
    /// backoff.
    backlog: u64,
}

impl<'a, H: Host> Stream<'a, H> {
    fn new(world: &'a World<H>, client: &'a Client<H>, member: Address, wanted: &'a mut Vec<Wanted>) -> Self {
        let (proof, user) = client.shown();
        let opened = world.time();
        let number = None;
        let logs = Vec::new();
        let ids = BTreeMap::new();
        let asks_who = false;
        Self {
            world,
            client,
            member,
            wanted,
            number,
            opened,
            proof,
            user,
            logs,
            ids,
            asks_who,
            stray: None,
            progress_asked: 0,
            backlog: 0,
        }
    }

    /// Opens the stream and exchanges requests and responses until it breaks, all watches are finished, or the client
    /// has to log in.
    async fn run(&mut self, reading: Reading) {
        let world = self.world;
        match world.net.passage(CLIENTS, self.member) {
            Some(delay) => world.net.travel(delay).await,
            None => return world.host.sleep(BREAK_TIMEOUT).await,
        }
        let Some((process, api)) = world.api(self.member) else { return };
        let (requests, asked) = mpsc::unbounded_channel();
        let (responses, mut answered) = mpsc::channel(RESPONSES_MAX);
        world.host.watch(process, self.member, api, self.proof.clone(), asked, responses);
        // The responses in flight, each with its times of sending and of arrival.
        let mut coming: VecDeque<(Micros, Micros, pb::WatchResponse)> = VecDeque::new();
        let mut ended = false;
        let mut ask_next = world.host.now() + reading.ask_progress;
        let mut ping_next = world.host.now() + BREAK_TIMEOUT;
        while !(ended && coming.is_empty()) {
            let now = world.host.now();
            while let Some(request) = self.due(now) {
                let _ = requests.send(pb::WatchRequest { request_union: Some(request) });
            }
            if reading.ask_progress > 0 && ask_next <= now {
                let pause = if self.backlog < UNANSWERED_MAX { 0 } else { BACKOFF };
                ask_next = now + reading.ask_progress.max(pause);
                self.ask_progress();
                let ask = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
                let _ = requests.send(pb::WatchRequest { request_union: Some(ask) });
            }
            let next_ask = (reading.ask_progress > 0).then_some(ask_next);
            let wake = self.next_due().into_iter().chain(next_ask).min();
            let waiting = world.host.sleep_until(wake.unwrap_or(now));
            let first = coming.front().map_or(now, |(sent, at, _)| world.net.due(*sent, *at));
            let sent = tokio::select! {
                biased;
                () = world.host.sleep_until(first), if !coming.is_empty() => None,
                sent = answered.recv(), if !ended && coming.len() < IN_FLIGHT_MAX => Some(sent),
                () = waiting, if wake.is_some() => continue,
                // Like gRPC's keepalive pings, give up a connection whose link is cut.
                () = world.host.sleep_until(ping_next) => {
                    if world.net.link(CLIENTS, self.member).cut || world.net.link(self.member, CLIENTS).cut {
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
                let Some(delay) = world.net.passage(self.member, CLIENTS) else {
                    return world.host.sleep(BREAK_TIMEOUT).await;
                };
                // A response never arrives before an earlier one.
                let behind = coming.back().map_or(0, |(sent, at, _)| world.net.due(*sent, *at));
                let sent = world.host.now();
                coming.push_back((sent, behind.max(sent + delay), response));
                continue;
            }
            let Some((.., response)) = coming.pop_front() else { continue };
            self.receive(response);
            let over = self.wanted.iter().all(|one| one.phase == Phase::Done);
            if over || self.asks_who {
                return;
            }
            if reading.slow > 0 && world.host.now() < reading.slow_until {
                world.host.sleep(reading.slow).await;
            }
        }
    }

    /// Returns the next cancel or create request that is due at `now`, if any, and records it as sent.
    fn due(&mut self, now: Micros) -> Option<RequestUnion> {
        if let Some(watch_id) = self.stray.take() {
            return Some(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }));
        }
        let leaving = |one: &Wanted| matches!(one.phase, Phase::Live(_, _, Some(at)) if at <= now);
        if let Some(one) = self.wanted.iter_mut().find(|one| leaving(one)) {
            let Phase::Live(log, watch_id, _) = one.phase else { return None };
            one.phase = Phase::Canceling(log, watch_id);
            let mut successors = std::mem::take(&mut one.successors);
            if let Some(mut next) = successors.pop() {
                next.create.watch_id = watch_id;
                next.phase = Phase::Due(now + next.wait);
                self.stray = successors.is_empty().then_some(watch_id);
                self.wanted.push(Wanted { successors, ..next });
            }
            let at = self.world.time();
            self.world.record(|history| {
                if let Some(log) = history.watches.get_mut(log as usize) {
                    log.cancel = Some(at);
                }
            });
            return Some(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }));
        }
        if self.wanted.iter().any(|one| matches!(one.phase, Phase::Requested(_))) {
            return None;
        }
        let place = self.wanted.iter().position(|one| matches!(one.phase, Phase::Due(at) if at <= now))?;
        let log = self.note(place);
        self.wanted[place].phase = Phase::Requested(log);
        Some(RequestUnion::CreateRequest(self.wanted[place].create.clone()))
    }

    /// Returns the time at which the next create or cancel request is due, if any is scheduled.
    fn next_due(&self) -> Option<Micros> {
        let asking = self.wanted.iter().any(|one| matches!(one.phase, Phase::Requested(_)));
        let at = |one: &Wanted| match one.phase {
            Phase::Due(at) if !asking => Some(at),
            Phase::Live(_, _, cancel) => cancel,
            Phase::Due(_) | Phase::Requested(_) | Phase::Canceling(..) | Phase::Done => None,
        };
        self.wanted.iter().filter_map(at).min()
    }

    /// Adds the watch at position `place` of `self.wanted` to the history, and returns its index there.
    fn note(&mut self, place: usize) -> u64 {
        let world = self.world;
        let one = &self.wanted[place];
        let start = if self.number.is_none() { self.opened } else { world.time() };
        let client = self.client.number;
        let member = self.member;
        // A watch without a start revision that has received no response can't be resumed, so it counts as a separate
        // watch.
        let resumes = one.before.filter(|_| one.create.start_revision > 0);
        let log = world.record(|history| {
            let id = history.watches.len() as u64;
            history.watches.push(WatchLog {
                user: self.user.clone(),
                stream: self.number.unwrap_or(id),
                resumes,
                ..WatchLog::new(id, client, member, one.create.clone(), start)
            });
            id
        });
        world.probe.event(|| Event::Watch { client, text: format!("#{log} at {member}: {:?}", one.create) });
        self.number.get_or_insert(log);
        self.logs.push(log);
        log
    }

    fn ask_progress(&mut self) {
        self.progress_asked += 1;
        self.backlog = UNANSWERED_MAX.min(self.backlog + 1);
        let at = self.world.time();
        let live: Vec<u64> = self.wanted.iter().filter_map(Wanted::log).collect();
        self.world.record(|history| {
            for log in live {
                if let Some(log) = history.watches.get_mut(log as usize) {
                    log.asked.push(at);
                }
            }
        });
    }

    fn receive(&mut self, response: pb::WatchResponse) {
        let world = self.world;
        world.probe.fold(&prost::Message::encode_to_vec(&response));
        world.probe.watch(&response);
        judge::judged!("watch/stray");
        let heard: Vec<u64> = if response.created {
            self.created(&response)
        } else if response.watch_id == -1 && !response.canceled {
            // A progress request is answered for the whole stream.
            self.backlog = self.backlog.saturating_sub(1);
            match self.progress_asked.checked_sub(1) {
                Some(left) => self.progress_asked = left,
                None => world.fail(format!(
                    "watch/stray: member {} sent the progress of a stream to client {}, which had not requested it",
                    self.member, self.client.number
                )),
            }
            let live = |one: &&Wanted| matches!(one.phase, Phase::Live(..) | Phase::Canceling(..));
            self.wanted.iter().filter(live).filter_map(Wanted::log).collect()
        } else {
            let known = self.ids.get(&response.watch_id).copied();
            if known.is_none() {
                world.fail(format!(
                    "watch/stray: client {} received a response for unknown watch {} on a stream of member {}",
                    self.client.number, response.watch_id, self.member
                ));
            }
            known.into_iter().collect()
        };
        let at = world.time();
        let client = self.client.number;
        world.probe.event(|| Event::Watch { client, text: format!("#{heard:?} receives {response:?}") });
        if response.canceled && !response.created {
            self.canceled(&response);
        }
        for one in self.wanted.iter_mut() {
            if one.log().is_some_and(|log| heard.contains(&log)) {
                let from_now = one.create.start_revision == 0;
                let next = next_revision(&response, from_now).unwrap_or(0);
                one.create.start_revision = one.create.start_revision.max(next);
            }
        }
        world.record(|history| {
            for log in heard {
                if let Some(log) = history.watches.get_mut(log as usize) {
                    log.responses.push((at, response.clone()));
                }
            }
        });
    }

    /// Handles a `created` response, which confirms or rejects the outstanding create request. Returns the history
    /// index of that watch, or nothing if none was outstanding.
    fn created(&mut self, response: &pb::WatchResponse) -> Vec<u64> {
        let now = self.world.host.now();
        let Some(one) = self.wanted.iter_mut().find(|one| matches!(one.phase, Phase::Requested(_))) else {
            self.world.fail(format!(
                "watch/stray: member {} created a watch for client {}, which had not requested one",
                self.member, self.client.number
            ));
            return Vec::new();
        };
        let Phase::Requested(log) = one.phase else { return Vec::new() };
        if response.canceled {
            one.phase = Phase::Done;
            if asks_who(&response.cancel_reason) && self.client.is_somebody() {
                one.phase = Phase::Due(now);
                self.asks_who = true;
            }
        } else {
            let cancel = one.cancel.map(|after| now + after);
            one.phase = Phase::Live(log, response.watch_id, cancel);
            self.ids.insert(response.watch_id, log);
        }
        vec![log]
    }

    /// Handles a `canceled` response. The watch is finished, unless it was compacted and is set to restart at the
    /// compacted revision.
    fn canceled(&mut self, response: &pb::WatchResponse) {
        let now = self.world.host.now();
        let ours = |one: &&mut Wanted| match one.phase {
            Phase::Live(_, id, _) | Phase::Canceling(_, id) => id == response.watch_id,
            Phase::Due(_) | Phase::Requested(_) | Phase::Done => false,
        };
        let Some(one) = self.wanted.iter_mut().find(ours) else { return };
        let left = matches!(one.phase, Phase::Canceling(..));
        one.phase = Phase::Done;
        if !left && one.again && response.compact_revision > 0 {
            one.create.start_revision = response.compact_revision;
            one.before = None;
            one.phase = Phase::Due(now);
        }
    }

    /// Records the end of the stream in the history, and schedules its unfinished watches to be resumed on the next
    /// stream.
    fn end(self) {
        let world = self.world;
        let ended = self.world.time();
        let now = world.host.now();
        world.record(|history| {
            for log in &self.logs {
                if let Some(log) = history.watches.get_mut(*log as usize) {
                    log.ended = Some(ended);
                }
            }
        });
        for one in self.wanted.iter_mut() {
            match one.phase {
                Phase::Requested(log) | Phase::Live(log, ..) => {
                    one.before = Some(log);
                    one.phase = Phase::Due(now);
                }
                Phase::Canceling(..) => one.phase = Phase::Done,
                Phase::Due(_) | Phase::Done => {}
            }
        }
    }
}

/// Returns the revision at which to resume a watch after `response`, or `None` if the response does not advance it.
/// `from_now` means that the watch has no start revision.
fn next_revision(response: &pb::WatchResponse, from_now: bool) -> Option<i64> {
    let header = response.header.as_ref()?;
    if response.created || response.canceled {
        // A watch without a start revision begins after the member's revision at its creation.
        return (response.created && from_now).then_some(header.revision + 1);
    }
    match response.events.last() {
        // After a fragment, further events of the same revision may still be missing.
        Some(event) if response.fragment => event.kv.as_ref().map(|kv| decoded(kv).mod_revision),
        Some(event) => event.kv.as_ref().map(|kv| decoded(kv).mod_revision + 1),
        None => Some(header.revision + 1),
    }
}

/// Decodes a key-value from a watch event. Invalid bytes give the default value, and are left for the oracles to
/// report.
fn decoded(raw: &kontiki::wire::RawKeyValue) -> Kv {
    Kv::from_raw(raw).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{drivers::storm::Executor, plan::swarm::Swarm};

    fn failures(act: impl FnOnce(&mut Stream<'_, Executor>)) -> Vec<String> {
        let knobs = Swarm::default().plan(1).knobs;
        let world = World::new(Executor::new(), knobs, 1, false);
        let client = Client::new(world.clone(), 5, 1);
        let mut wanted = vec![Wanted::new(pb::WatchCreateRequest::default())];
        let mut stream = Stream::new(&world, &client, 3, &mut wanted);
        act(&mut stream);
        world.failures()
    }

    fn about(watch_id: i64) -> pb::WatchResponse {
        pb::WatchResponse { watch_id, ..Default::default() }
    }

    #[test]
    fn response_for_an_unrequested_watch_fails_the_run() {
        let created = pb::WatchResponse { created: true, ..about(7) };
        let right = failures(|stream| {
            assert!(stream.due(0).is_some());
            stream.receive(created.clone());
            stream.receive(about(7));
            stream.ask_progress();
            stream.receive(about(-1));
        });
        assert!(right.is_empty(), "{right:?}");
        let unknown = failures(|stream| {
            assert!(stream.due(0).is_some());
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
