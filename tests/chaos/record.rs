//! Records what the clients of the chaos tests see as the simulator's [`History`], so that the simulator's oracles can
//! check it.
//!
//! `sim check FILE` can read the history files that this module writes.

use std::{
    collections::BTreeMap,
    env,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use kontiki::wire::etcdserverpb as pb;
use prost::Message;
use tokio::time::timeout;
use tonic::{Response, Status};

use super::cluster::Contact;
use judge::{
    check::{self, Report},
    history::{Boot, Call, Crash, Held, History, Micros, Op, Outcome, Reply, Settings, WatchLog},
};

/// Records the clients' requests and watches, and the members' starts and crashes. All times come from this process's
/// monotonic clock, so their order is the real order.
pub struct Recorder {
    history: Mutex<History>,
    began: Instant,
    /// The file to which the history is saved at the end of the run, even after a panic. `None` saves nothing.
    file: Option<PathBuf>,
}

impl Default for Recorder {
    /// Returns a recorder that does not save its history to a file.
    fn default() -> Self {
        Self { history: Mutex::default(), began: Instant::now(), file: None }
    }
}

impl Recorder {
    /// Returns a recorder that saves its history to `PREFIX-NAME.jsonl`, where `PREFIX` is the value of the environment
    /// variable `variable`. If that is unset, nothing is saved.
    pub fn from_env(variable: &str, name: &str) -> Self {
        let file = env::var(variable).ok().map(|prefix| PathBuf::from(format!("{prefix}-{name}.jsonl")));
        Self { history: Mutex::default(), began: Instant::now(), file }
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn now(&self) -> Micros {
        Micros(u64::try_from(self.began.elapsed().as_micros()).expect("a run ends within ages"))
    }

    /// Records the start of a request, and returns its position in the history. Its outcome is unknown until
    /// [`Recorder::answered`] is called.
    pub fn asked(&self, client: u32, contact: &Contact, call: Call) -> usize {
        let mut history = self.history();
        let (place, start) = (history.ops.len(), self.now());
        history.ops.push(Op {
            id: place as u64,
            client,
            member: contact.number(),
            user: None,
            start,
            end: None,
            call,
            outcome: Outcome::Unknown("the recording ended".to_owned()),
        });
        place
    }

    /// Records the outcome of the request at position `place` in the history, with the current time as its end.
    pub fn answered(&self, place: usize, outcome: Outcome) {
        let mut history = self.history();
        let end = Some(self.now());
        let op = &mut history.ops[place];
        (op.end, op.outcome) = (end, outcome);
    }

    /// Records a watch that is about to be created on its own stream, and returns its id. `resumes` is the id of the
    /// earlier watch that it continues.
    pub fn watch_started(
        &self,
        client: u32,
        contact: &Contact,
        create: &pb::WatchCreateRequest,
        resumes: Option<u64>,
    ) -> u64 {
        let mut history = self.history();
        let (id, start) = (history.watches.len() as u64, self.now());
        let log = WatchLog::new(id, client, contact.number(), create.clone(), start);
        history.watches.push(WatchLog { resumes, ..log });
        id
    }

    fn watch(&self, watch: u64, edit: impl FnOnce(&mut WatchLog, Micros)) {
        let mut history = self.history();
        let now = self.now();
        edit(&mut history.watches[watch as usize], now);
    }

    /// Records that the watch with the id `watch` has just received `response`.
    pub fn watch_response(&self, watch: u64, response: &pb::WatchResponse) {
        self.watch(watch, |log, now| log.responses.push((now, response.clone())));
    }

    /// Records that the stream of the watch with the id `watch` has ended.
    pub fn watch_ended(&self, watch: u64) {
        self.watch(watch, |log, now| log.ended = Some(now));
    }

    /// Records a period during which a client held a lock.
    pub fn held(&self, held: Held) {
        self.history().held.push(held);
    }

    /// Records the start of a member's process. `incarnation` counts its starts from 0. The contents of its disk are
    /// not checked.
    pub fn booted(&self, member: u32, incarnation: u32) {
        let mut history = self.history();
        let boot = Boot { forgets: true, ..Boot::new(self.now(), member.into(), incarnation) };
        history.boots.push(boot);
    }

    /// Records that a member's process was killed.
    pub fn crashed(&self, member: u32, incarnation: u32) {
        let mut history = self.history();
        let crash = Crash { at: self.now(), node: member.into(), incarnation };
        history.crashes.push(crash);
    }

    /// Ends the recording, and returns the history with `settings` for the oracles. Also saves the history if a file is
    /// configured.
    pub fn finish(&self, settings: Settings) -> History {
        let mut history = std::mem::take(&mut *self.history());
        history.settings = Settings { ended: self.now(), ..settings };
        name_nodes(&mut history);
        self.save(&history);
        history
    }

    fn save(&self, history: &History) {
        if let Some(file) = &self.file {
            history.save(file).expect("the history's file can be written");
            println!("history: {}", file.display());
        }
    }
}

/// Replaces the members' positions in the recorded starts and crashes by the member ids from response headers, which
/// the oracles use. Drops the records of members whose id is unknown.
fn name_nodes(history: &mut History) {
    let mut ids: BTreeMap<u64, u64> = BTreeMap::new();
    for op in history.ops.iter().filter(|op| matches!(op.call, Call::Put(_) | Call::Range(_))) {
        if let Some(header) = op.outcome.reply().and_then(Reply::header) {
            ids.entry(op.member.into()).or_insert(header.member_id);
        }
    }
    let named = |member: &mut u64| ids.get(member).map(|id| *member = *id).is_some();
    history.boots.retain_mut(|boot| named(&mut boot.node));
    history.crashes.retain_mut(|crash| named(&mut crash.node));
}

impl Drop for Recorder {
    /// Saves an unfinished history, so that a run that panicked can be examined.
    fn drop(&mut self) {
        let history = std::mem::take(&mut *self.history());
        if !history.ops.is_empty() {
            self.save(&history);
        }
    }
}

/// Returns the oracles' settings for real members on one machine. The members share a clock, and a lease's TTL is
/// counted from after its request, so the settings add no tolerance for early expiry. A lease may expire up to 20 s
/// late.
pub fn settings() -> Settings {
    Settings { lease_late_max: Micros::from_secs(20), ..Settings::default() }
}

/// A client whose requests and responses are recorded in the history.
#[derive(Clone)]
pub struct Caller {
    pub recorder: Arc<Recorder>,
    pub number: u32,
    /// How long the client waits for a response.
    pub call_timeout: Duration,
}

impl Caller {
    /// Awaits `answer`, the response to `request`, and records both. Returns `None` after an error response or a
    /// timeout.
    pub async fn call<Q, A>(
        &self,
        contact: &Contact,
        request: Q,
        answer: impl Future<Output = Result<Response<A>, Status>>,
    ) -> Option<A>
    where
        Q: Into<Call>,
        A: Into<Reply> + Clone + Message,
    {
        let place = self.recorder.asked(self.number, contact, request.into());
        let (outcome, answer) = match timeout(self.call_timeout, answer).await {
            Ok(Ok(answer)) => {
                let answer = answer.into_inner();
                (Outcome::Ok(answer.clone().into()), Some(answer))
            }
            Ok(Err(status)) => (Outcome::from_status(status.code() as i32, status.message()), None),
            Err(_) => (Outcome::Unknown("no answer in time".to_owned()), None),
        };
        self.recorder.answered(place, outcome);
        answer
    }
}

/// Runs all of the simulator's oracles on `history`, and panics if one reports a violation.
pub fn judge(history: &History) -> Report {
    let began = Instant::now();
    let report = check::all(history);
    let list: Vec<String> = report.violations.iter().map(ToString::to_string).collect();
    assert!(report.is_clean(), "the oracles object:\n{}", list.join("\n"));
    println!(
        "{} calls, {} watches: {} things looked at in {:.1?}, {} undecided",
        history.ops.len(),
        history.watches.len(),
        report.looked_at,
        began.elapsed(),
        report.undecided.len()
    );
    report
}
