//! The watching clients of a chaos run. They resume their watches after disconnects and compactions, and record every
//! response for the oracles.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kontiki::wire::etcdserverpb::{
    self as pb, watch_create_request::FilterType, watch_request::RequestUnion,
};
use rand::{Rng, rngs::StdRng};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep, timeout},
};
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::{cluster::Contact, record::Recorder, work::prefix};

/// The timeout for opening a watch stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);

/// A client that watches, on one stream at a time.
pub struct Watcher {
    pub number: u32,
    pub recorder: Arc<Recorder>,
    pub rng: StdRng,
    /// Whether the watcher sends a progress request when its stream is idle.
    pub requests_progress: bool,
}

/// The reason why a watcher stopped reading a watch stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Broken,
    /// The watch's start revision has been compacted. Holds the compaction revision.
    Compacted(i64),
    Done,
}

/// The state that a client needs to resume a watch on a new stream.
#[derive(Default)]
struct ResumePoint {
    /// The revision at which the watch resumes. `None` if it starts at the current revision and has not been created
    /// yet.
    next: Option<i64>,
    /// The id, in the recorded history, of the previous watch, which the next watch resumes.
    last: Option<u64>,
}

/// Returns the revision at which a client resumes its watch after `response`, or `None` if the response does not change
/// that. `from_now` means that the watch has no start revision.
fn next_revision(response: &pb::WatchResponse, from_now: bool) -> Option<i64> {
    let header = response.header.as_ref()?.revision;
    if response.created {
        return from_now.then_some(header + 1);
    }
    match response.events.last() {
        Some(event) => {
            let kv = event.kv.as_ref()?.decode_kv().expect("a key-value decodes");
            // After a fragment, more events of the same revision may follow.
            Some(kv.modified.0 + i64::from(!response.fragment))
        }
        None => Some(header + 1),
    }
}

fn request(union: RequestUnion) -> pb::WatchRequest {
    pb::WatchRequest { request_union: Some(union) }
}

impl Watcher {
    /// Watches all keys at one member from the first revision, until an event for the key `last` arrives.
    pub async fn witness(mut self, home: Contact, last: &'static str) {
        let all = Bytes::from_static(b"\0");
        let create =
            pb::WatchCreateRequest { key: all.clone(), range_end: all, prev_kv: true, ..Default::default() };
        let mut resume = ResumePoint { next: Some(1), last: None };
        let is_last = |response: &pb::WatchResponse| {
            response.events.iter().any(|event| {
                event.kv.as_ref().is_some_and(|kv| kv.decode_kv().is_ok_and(|kv| kv.key == last))
            })
        };
        loop {
            home.ready().await;
            match self.stream(&home, &create, &mut resume, is_last).await {
                End::Done => return,
                End::Compacted(to) => resume.next = Some(to),
                End::Broken => {}
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Runs one random watch after another until `stop` is set. Each starts at the current revision, lasts a few
    /// seconds, and resumes at a random member after a disconnect.
    pub async fn watch_randomly(mut self, contacts: Vec<Contact>, stop: watch::Receiver<bool>) {
        while !*stop.borrow() {
            let create = self.draw();
            let until = Instant::now() + Duration::from_millis(self.rng.random_range(500..8_000));
            let mut resume = ResumePoint::default();
            while Instant::now() < until && !*stop.borrow() {
                let contact = &contacts[self.rng.random_range(0..contacts.len())];
                let left = until.saturating_duration_since(Instant::now());
                let reading = self.stream(contact, &create, &mut resume, |_| false);
                match timeout(left, reading).await {
                    Err(_) => break,
                    Ok(End::Compacted(to)) => resume.next = Some(to),
                    Ok(End::Done | End::Broken) => {}
                }
                sleep(Duration::from_millis(50)).await;
            }
            if let Some(watch) = resume.last {
                self.recorder.watch_ended(watch);
            }
        }
    }

    fn draw(&mut self) -> pb::WatchCreateRequest {
        let (key, range_end) = match self.rng.random_range(0..4) {
            0 => (format!("k/{:02}", self.rng.random_range(0..12)).into(), Bytes::new()),
            1 => prefix("l/"),
            2 => prefix("lock/"),
            _ => prefix("k/"),
        };
        let filters = match self.rng.random_range(0..6) {
            0 => vec![FilterType::Noput as i32],
            1 => vec![FilterType::Nodelete as i32],
            _ => Vec::new(),
        };
        let (prev_kv, fragment) = (self.rng.random_bool(0.5), self.rng.random_bool(0.2));
        pb::WatchCreateRequest { key, range_end, filters, prev_kv, fragment, ..Default::default() }
    }

    /// Creates a watch on a new stream and records its responses, until the stream breaks, the watch is canceled, or
    /// `done` accepts a response. Keeps `resume` up to date for resuming.
    async fn stream(
        &mut self,
        contact: &Contact,
        create: &pb::WatchCreateRequest,
        resume: &mut ResumePoint,
        done: impl Fn(&pb::WatchResponse) -> bool,
    ) -> End {
        let from_now = resume.next.is_none();
        let create = pb::WatchCreateRequest { start_revision: resume.next.unwrap_or(0), ..create.clone() };
        let resumes = if from_now { None } else { resume.last };
        let watch = self.recorder.watch_started(self.number, contact, &create, resumes);
        resume.last = Some(watch);
        let (requests, asked) = mpsc::unbounded_channel();
        let _ = requests.send(request(RequestUnion::CreateRequest(create)));
        let mut client = contact.watch();
        let opened = timeout(OPEN_TIMEOUT, client.watch(UnboundedReceiverStream::new(asked))).await;
        let end = match opened {
            Ok(Ok(stream)) => {
                let progress = move || {
                    let ask = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
                    let _ = requests.send(request(ask));
                };
                self.read(watch, stream.into_inner(), (resume, from_now), progress, done).await
            }
            Ok(Err(_)) | Err(_) => End::Broken,
        };
        self.recorder.watch_ended(watch);
        end
    }

    async fn read(
        &mut self,
        watch: u64,
        mut stream: tonic::Streaming<pb::WatchResponse>,
        (resume, from_now): (&mut ResumePoint, bool),
        progress: impl Fn(),
        done: impl Fn(&pb::WatchResponse) -> bool,
    ) -> End {
        loop {
            let pause = Duration::from_millis(self.rng.random_range(300..1_500));
            let response = match timeout(pause, stream.message()).await {
                Ok(Ok(Some(response))) => response,
                Ok(Ok(None) | Err(_)) => return End::Broken,
                Err(_) => {
                    if self.requests_progress {
                        progress();
                    }
                    continue;
                }
            };
            self.recorder.watch_response(watch, &response);
            if response.canceled {
                return match response.compact_revision {
                    0 => End::Broken,
                    to => End::Compacted(to),
                };
            }
            if let Some(next) = next_revision(&response, from_now) {
                resume.next = Some(resume.next.map_or(next, |before| before.max(next)));
            }
            if done(&response) {
                return End::Done;
            }
        }
    }
}
