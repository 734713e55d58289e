//! Runs the watch hub's golden scripts in `scripts/` against a model store, and tests progress timing and invalid
//! history reads. In a script, a key range is `k`, `a..c` or `a..@` (all keys from `a`). The commands are in
//! [`Runner::run`].

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
};

use bytes::Bytes;
use goldenscript::Command;
use kontiki_core::{
    error::Fault,
    mvcc::{Event, KvBytes},
    types::{Instant, KeyRange, RangeEnd, Revision},
    watch::{Chunk, Create, Frame, History, Hub, HubOptions, StreamId, WatchId, WatchRequest},
};
use models::watch::{Change, Model};

struct Runner {
    config: HubOptions,
    hub: Hub,
    model: Model,
    /// The events that have been written to the model store, but not yet published to the watch hub.
    unpublished: Vec<Event>,
    /// For each watch stream, how many frames the hub has sent that the client has not drained yet.
    sent: BTreeMap<StreamId, usize>,
    now: u64,
}

impl Runner {
    fn new() -> Self {
        let config = HubOptions { progress_interval_ms: 1000, ..HubOptions::default() };
        let model = Model::new();
        Self {
            config,
            hub: Hub::new(config, model.revision()),
            model,
            unpublished: Vec::new(),
            sent: BTreeMap::new(),
            now: 0,
        }
    }

    fn publish(&mut self) {
        self.hub.events(&std::mem::take(&mut self.unpublished), self.model.revision());
    }

    fn create(&mut self, command: &Command) -> Result<(), Box<dyn Error>> {
        let mut args = command.consume_args();
        let stream = stream(&args.next_pos().ok_or("stream")?.value)?;
        let range = range(&args.next_pos().ok_or("range")?.value);
        let mut create = Create::of(range, Revision(args.lookup_parse("start")?.unwrap_or(0)));
        create.watch_id = WatchId(args.lookup_parse("id")?.unwrap_or(0));
        for flag in args.rest_pos() {
            match flag.value.as_str() {
                "progress" => create.progress_notify = true,
                "prev_kv" => create.prev_kv = true,
                "fragment" => create.fragment = true,
                "no_put" => create.no_put = true,
                "no_delete" => create.no_delete = true,
                other => return Err(format!("flag {other}").into()),
            }
        }
        args.reject_rest()?;
        self.hub.request(stream, WatchRequest::Create(create), self.model.revision(), Instant(self.now));
        Ok(())
    }

    fn configure(&mut self, command: &Command) -> Result<(), Box<dyn Error>> {
        let mut args = command.consume_args();
        self.config = HubOptions { progress_interval_ms: 1000, ..HubOptions::default() };
        let config = &mut self.config;
        for (name, field) in [
            ("fragment_bytes_max", &mut config.fragment_bytes_max),
            ("batch_revisions_max", &mut config.batch_revisions_max),
            ("batch_bytes_max", &mut config.batch_bytes_max),
            ("stream_queue_max", &mut config.stream_queue_max),
            ("stream_bytes_max", &mut config.stream_bytes_max),
            ("stream_watches_max", &mut config.stream_watches_max),
            ("poll_frames_max", &mut config.poll_frames_max),
        ] {
            if let Some(value) = args.lookup_parse(name)? {
                *field = value;
            }
        }
        args.reject_rest()?;
        self.hub = Hub::new(self.config, self.model.revision());
        self.sent.clear();
        Ok(())
    }

    /// Writes a script command's changes to the model store in one revision, without publishing them. `k=v` puts a key,
    /// `k=v/n` puts `v` repeated `n` times, and `k` deletes a key.
    fn write(&mut self, command: &Command) -> Result<(), Box<dyn Error>> {
        let changes: Vec<Change> = command
            .args
            .iter()
            .map(|arg| match &arg.key {
                Some(key) => {
                    let value = match arg.value.split_once('/') {
                        Some((text, times)) => text.repeat(times.parse()?),
                        None => arg.value.clone(),
                    };
                    Ok(Change::Put(key.clone().into(), value.into()))
                }
                None => Ok(Change::Delete(arg.value.to_owned().into())),
            })
            .collect::<Result<_, Box<dyn Error>>>()?;
        let events = self.model.write(&changes);
        self.unpublished.extend(events);
        Ok(())
    }

    fn poll(&mut self) -> Result<String, Box<dyn Error>> {
        let mut out = String::new();
        for (stream, frame) in self.hub.poll(&self.model)? {
            out.push_str(&format!("s{} {}\n", stream.0, show(&frame)));
            *self.sent.entry(stream).or_default() += 1;
        }
        Ok(out)
    }

    /// Simulates the client of `stream` consuming up to `frames` of the frames that it was sent, and reports that to
    /// the hub.
    fn drain(&mut self, stream: StreamId, frames: usize) {
        let sent = self.sent.entry(stream).or_default();
        let taken = frames.min(*sent);
        *sent -= taken;
        self.hub.drained(stream, taken);
    }
}

fn stream(text: &str) -> Result<StreamId, Box<dyn Error>> {
    Ok(StreamId(text.trim_start_matches('s').parse()?))
}

fn range(text: &str) -> KeyRange {
    let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    match text.split_once("..") {
        None => KeyRange::single(bytes(text)),
        Some((start, "@")) => KeyRange { start: bytes(start), end: RangeEnd::Unbounded },
        Some((start, end)) => KeyRange { start: bytes(start), end: RangeEnd::Before(bytes(end)) },
    }
}

fn kv(kv: &KvBytes) -> String {
    let kv = kv.decode().unwrap();
    let value = match kv.value.len() {
        0..=16 => String::from_utf8(kv.value.to_vec()).unwrap(),
        len => format!("<{len} bytes>"),
    };
    format!("{}={value} c{} v{}", String::from_utf8(kv.key.to_vec()).unwrap(), kv.created, kv.version)
}

fn show(frame: &Frame) -> String {
    let mut out = format!("w{} @{}", frame.watch_id.0, frame.revision);
    for (set, text) in
        [(frame.created, " created"), (frame.canceled, " canceled"), (frame.fragment, " fragment")]
    {
        if set {
            out.push_str(text);
        }
    }
    if frame.compact_revision != Revision(0) {
        out.push_str(&format!(" compact={}", frame.compact_revision));
    }
    if !frame.cancel_reason.is_empty() {
        out.push_str(&format!(" ({})", frame.cancel_reason));
    }
    for event in &frame.events {
        let modified = event.kv.decode().unwrap().modified;
        if event.deleted {
            let key = event.kv.decode().unwrap().key;
            out.push_str(&format!(" | {modified}: -{}", String::from_utf8(key.to_vec()).unwrap()));
        } else {
            out.push_str(&format!(" | {modified}: {}", kv(&event.kv)));
        }
        if let Some(prev) = &event.prev_kv {
            out.push_str(&format!(" was {}", kv(prev)));
        }
    }
    out
}

impl goldenscript::Runner for Runner {
    fn run(&mut self, command: &Command) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let mut text = || args.next_pos().map(|arg| arg.value.clone()).ok_or("argument");
        match command.name.as_str() {
            // Replaces the hub with one that has the given limits.
            "config" => self.configure(command)?,
            "open" => return Ok(format!("s{}", self.hub.open_stream().0)),
            "close" => self.hub.close_stream(stream(&text()?)?),
            "create" => self.create(command)?,
            "cancel" => {
                let stream = stream(&text()?)?;
                let id = WatchId(text()?.parse()?);
                self.hub.request(
                    stream,
                    WatchRequest::Cancel { id },
                    self.model.revision(),
                    Instant(self.now),
                );
            }
            "progress" => {
                let stream = stream(&text()?)?;
                self.hub.request(stream, WatchRequest::Progress, self.model.revision(), Instant(self.now));
            }
            "refuse" => {
                let stream = stream(&text()?)?;
                let refused = WatchRequest::Refused(text()?);
                self.hub.request(stream, refused, self.model.revision(), Instant(self.now));
            }
            // Writes in one revision and publishes.
            "write" => {
                self.write(command)?;
                self.publish();
            }
            // Writes without publishing.
            "hold" => self.write(command)?,
            "publish" => self.publish(),
            // Simulates a snapshot install: the unpublished writes never reach the hub as events.
            "restore" => {
                self.unpublished.clear();
                self.hub.restored(self.model.revision());
            }
            "compact" => {
                self.model.compacted = text()?.parse()?;
                self.hub.compacted(Revision(self.model.compacted));
            }
            "tick" => {
                self.now += text()?.parse::<u64>()?;
                self.hub.tick(Instant(self.now));
            }
            "drain" => self.drain(stream(&text()?)?, text()?.parse()?),
            // `poll` polls once, and `run` polls until the hub has no work.
            "poll" => return self.poll(),
            "run" => {
                let mut out = String::new();
                while self.hub.has_work() {
                    out.push_str(&self.poll()?);
                }
                return Ok(out);
            }
            // Whether the stream accepts another request from its client.
            "accepts" => return Ok(self.hub.accepts(stream(&text()?)?).to_string()),
            "streams" => return Ok(self.hub.streams().to_string()),
            "watches" => {
                let (live, behind) = self.hub.watches();
                return Ok(format!("{live} live, {behind} behind"));
            }
            other => return Err(format!("command {other}").into()),
        }
        Ok(String::new())
    }
}

fn script(name: &str) {
    let path = format!("tests/machines/watch/scripts/{name}");
    goldenscript::run(&mut Runner::new(), path).unwrap();
}

#[test]
fn revisions_published_together_get_a_frame_each_unless_too_many() {
    script("batches");
}

#[test]
fn watch_responses_match_those_recorded_from_etcd() {
    script("records");
}

#[test]
fn recreated_key_has_no_prev_kv() {
    script("recreated");
}

#[test]
fn slow_stream_catches_up_from_history_with_each_event_once() {
    script("slow");
}

#[test]
fn progress() {
    script("progress");
}

#[test]
fn lagging_watch_reads_history_or_is_canceled_by_compaction() {
    script("history");
}

#[test]
fn hub_enforces_fragment_size_watch_count_and_queue_limits() {
    script("limits");
}

/// A progress notification is due after its interval plus a jitter of up to 10 %, so that not all streams are notified
/// at once.
#[test]
fn progress_notification_is_due_after_its_interval_plus_jitter() {
    let mut waits = BTreeSet::new();
    for streams in 1..=20 {
        let config = HubOptions { progress_interval_ms: 1000, ..HubOptions::default() };
        let mut hub = Hub::new(config, Revision(1));
        let model = Model::new();
        let last = (0..streams).map(|_| hub.open_stream()).last().unwrap();
        assert_eq!((hub.streams(), hub.next_tick()), (streams, None));
        let create = Create { progress_notify: true, ..Create::of(range("a"), Revision(0)) };
        hub.request(last, WatchRequest::Create(create), Revision(1), Instant(50));
        hub.poll(&model).unwrap();
        let due = hub.next_tick().unwrap();
        assert!((1050..=1150).contains(&due.0), "{due:?}");
        hub.tick(Instant(due.0 - 1));
        assert!(!hub.has_work());
        hub.tick(due);
        let progress = Frame { watch_id: WatchId(0), revision: Revision(1), ..Frame::default() };
        assert_eq!(hub.poll(&model).unwrap(), [(last, progress)]);
        waits.insert(due);
    }
    assert!(waits.len() > 5, "{waits:?}");
}

/// A caller may leave out the ticks before `earliest_tick`, if it sets the time before it passes on events.
#[test]
fn earliest_tick_is_the_first_that_sends_a_progress_notification() {
    let config = HubOptions { progress_interval_ms: 1000, tick_ms: 100, ..HubOptions::default() };
    let mut hub = Hub::new(config, Revision(1));
    let stream = hub.open_stream();
    assert_eq!(hub.earliest_tick(), None);

    hub.set_time(Instant(5000));
    let create = Create { progress_notify: true, ..Create::of(range("a"), Revision(0)) };
    hub.request(stream, WatchRequest::Create(create), Revision(1), Instant(0));
    hub.poll(&Model::new()).unwrap();
    let earliest = hub.earliest_tick().unwrap();
    assert!((5950..=6050).contains(&earliest.0), "{earliest:?}");

    hub.tick(Instant(earliest.0 - 1));
    assert!(!hub.has_work());
    hub.tick(earliest);
    assert!(hub.has_work());
    assert!(!hub.holds_memory());
}

/// If the progress interval is one tick or less, a watch gets one notification per tick, even if ticks come slightly
/// early or late.
#[test]
fn progress_interval_of_at_most_a_tick_notifies_on_every_tick() {
    for progress_interval_ms in [100, 50, 1] {
        let config = HubOptions { progress_interval_ms, tick_ms: 100, ..HubOptions::default() };
        let mut hub = Hub::new(config, Revision(1));
        let model = Model::new();
        let stream = hub.open_stream();
        let create = Create { progress_notify: true, ..Create::of(range("a"), Revision(0)) };
        hub.request(stream, WatchRequest::Create(create), Revision(1), Instant(0));
        hub.poll(&model).unwrap();
        for tick in [99, 201, 298, 400, 501] {
            hub.tick(Instant(tick));
            assert_eq!(hub.poll(&model).unwrap().len(), 1, "every {progress_interval_ms} ms, at {tick}");
        }
    }
}

/// A faulty `History` that always claims to have read through the given revision, even if that is outside the requested
/// range.
struct FaultyHistory(Revision);

impl History for FaultyHistory {
    fn compacted(&self) -> Revision {
        Revision(-1)
    }

    fn events(&self, _: Revision, _: Revision, _: usize, _: usize) -> Result<Option<Chunk>, Fault> {
        Ok(Some(Chunk { events: Vec::new(), through: self.0 }))
    }

    fn prev_kv(&self, _: &Bytes, _: Revision) -> Result<Option<KvBytes>, Fault> {
        Ok(None)
    }
}

#[test]
fn history_read_outside_the_requested_range_is_a_fatal_error() {
    for (through, sound) in [(4, false), (5, true), (7, true), (8, false)] {
        let mut hub = Hub::new(HubOptions::default(), Revision(7));
        let stream = hub.open_stream();
        let create = Create::of(range("a"), Revision(5));
        hub.request(stream, WatchRequest::Create(create), Revision(7), Instant(0));
        let polled = (0..3).try_for_each(|_| hub.poll(&FaultyHistory(Revision(through))).map(drop));
        // The first poll sends the `created` response. After a read through 5, the last poll reads from 6, so 5 is
        // invalid then.
        assert_eq!(polled.is_ok(), sound && through == 7, "through {through}");
    }
}
