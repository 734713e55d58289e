//! Implements `ctl watch`, including its interactive mode. All watches of the process share one gRPC stream. If the
//! stream breaks, it is reopened and each watch resumes where it left off.
//!
//! ```text
//! arguments, or lines of standard input ──▶ Watcher… ──▶ one stream ──▶ events: print, then run the command
//! ```
//!
//! Each watcher records the next revision that it expects, and a reopened stream starts from there.

use std::{
    collections::VecDeque,
    process::{ExitStatus, Stdio},
    time::Duration,
};

use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
    sync::mpsc,
};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Status, Streaming, metadata::AsciiMetadataValue};

use super::{
    Context, Session,
    fail::{Exit, Failure, Outcome},
    flags::{Flags, Refused},
    globals::{WATCH_KEY, WATCH_RANGE_END},
    lock::exit_text,
    output::Reply,
    status::with_grpc_go_code,
    tree, txn,
};
use crate::{
    cli::words,
    error::Refusal,
    go,
    server::net::Picked,
    types::prefix_end,
    wire::{
        etcdserverpb::{
            self as pb, WatchCreateRequest, WatchProgressRequest, WatchRequest, watch_client::WatchClient,
            watch_request::RequestUnion,
        },
        mvccpb,
    },
};

/// Pause before a broken stream is opened again.
const REOPEN_PAUSE: Duration = Duration::from_millis(100);
/// The watch id of a response that applies to all watches of a stream, such as the response to a progress request.
const EVERY_WATCH: i64 = -1;

/// A parsed `watch` command: the request that creates the watch, and the program to run for each event.
#[derive(Clone, Debug, PartialEq)]
struct WatchSpec {
    request: WatchCreateRequest,
    /// The program and arguments to run for each event, or empty to only print the events.
    command: Vec<String>,
}

/// One active watch. The start revision in its request advances as responses arrive, so that the watch can resume on a
/// reopened stream.
struct Watcher {
    spec: WatchSpec,
    /// The id that the server assigned to this watch on the current stream, or `None` until its creation is confirmed.
    id: Option<i64>,
}

/// Parses the flags and arguments of a `watch` command. `key` and `range_end` are the values of `ETCDCTL_WATCH_KEY` and
/// `ETCDCTL_WATCH_RANGE_END`, which are used if the arguments name no key.
fn parse_watch_spec(flags: &Flags, key: &str, range_end: &str) -> Result<WatchSpec, String> {
    let split = flags.before_dash.unwrap_or(flags.args.len());
    let (words, command) = flags.args.split_at(split);
    if key.is_empty() && !range_end.is_empty() {
        return Err(format!(
            "{WATCH_KEY} is empty but got {WATCH_RANGE_END}={}",
            go::quote(range_end.as_bytes())
        ));
    }
    if flags.before_dash.is_some() && command.is_empty() {
        return Err("bad number of arguments (found separator --, but no commands)".into());
    }

    let (key, end) = match (words, key) {
        ([], "") => return Err("bad number of arguments".into()),
        ([], key) if range_end.is_empty() => (key, None),
        ([], key) => (key, Some(range_end)),
        ([key, end], "") => (key.as_str(), Some(end.as_str())),
        // With more than two arguments, etcdctl uses only the first.
        ([key, ..], "") => (key.as_str(), None),
        ([_, ..], _) => return Err("bad number of arguments (found conflicting environment key)".into()),
    };
    let key = words::bytes(key);
    let range_end = match (end, flags.is_on("prefix")) {
        (Some(_), true) => return Err("`range_end` and `--prefix` are mutually exclusive".into()),
        (Some(end), false) => words::bytes(end),
        (None, true) => prefix_end(&key),
        (None, false) => Default::default(),
    };
    let key = if key.is_empty() { "\0".into() } else { key };
    let request = WatchCreateRequest {
        key,
        range_end,
        start_revision: flags.int("rev"),
        progress_notify: flags.is_on("progress-notify"),
        prev_kv: flags.is_on("prev-kv"),
        ..Default::default()
    };
    Ok(WatchSpec { request, command: command.to_vec() })
}

fn variable(name: &str) -> String {
    std::env::var_os(name).map(words::text).unwrap_or_default()
}

pub async fn watch(context: Context) -> Outcome {
    let ignore = [WATCH_KEY, WATCH_RANGE_END];
    if context.flags.is_on("interactive") {
        let session = context.connect_ignoring(&ignore).await?;
        return run_interactive(session).await;
    }
    let spec = parse_watch_spec(&context.flags, &variable(WATCH_KEY), &variable(WATCH_RANGE_END))
        .map_err(Failure::args)?;
    let session = context.connect_ignoring(&ignore).await?;
    let mut hub = Hub::new(session);
    hub.add_watch(spec);
    while !hub.watchers.is_empty() {
        hub.step().await?;
    }
    Err(Failure::new(Exit::Interrupted, "watch is canceled by the server"))
}

/// Runs `watch --interactive`: executes the commands `watch …` and `progress` from standard input while printing
/// events. The end of the input is an error, as in etcdctl.
async fn run_interactive(session: Session) -> Outcome {
    let (sender, mut lines) = mpsc::channel(1);
    tokio::spawn(async move {
        let mut input = BufReader::new(tokio::io::stdin()).split(b'\n');
        while let Ok(Some(line)) = input.next_segment().await {
            if sender.send(words::of_bytes(&line)).await.is_err() {
                return;
            }
        }
    });
    let mut hub = Hub::new(session);
    loop {
        let line = tokio::select! {
            biased;
            line = lines.recv() => line,
            done = hub.step(), if !hub.watchers.is_empty() => {
                done?;
                continue;
            }
        };
        let Some(line) = line else {
            return Err(Failure::new(Exit::BadInput, "error reading watch request line: EOF"));
        };
        match read_line(&line)? {
            Line::Watch(spec) => hub.add_watch(*spec),
            Line::Progress => hub.request_progress(),
            Line::Bad(text) => diag!("Invalid command{text}"),
        }
    }
}

/// A parsed line of input to `watch --interactive`.
enum Line {
    Watch(Box<WatchSpec>),
    Progress,
    /// An invalid line. Holds the part of the error message that follows `Invalid command`.
    Bad(String),
}

fn read_line(line: &str) -> Result<Line, Failure> {
    let words = txn::split_words(line)?;
    match words.first().map(String::as_str) {
        None => Ok(Line::Bad(format!(": {line} (watch and progress supported)"))),
        Some("progress") => Ok(Line::Progress),
        Some("watch") => {
            let key = variable(WATCH_KEY);
            if words.len() < 2 && key.is_empty() {
                return Ok(Line::Bad(format!(" {line} (command type or key is not provided)")));
            }
            let known: Vec<_> =
                tree::find(&["watch".to_string()]).map(|found| found.flags().collect()).unwrap_or_default();
            let flags = Flags::parse(known, &words[1..]).map_err(|refused| match refused {
                Refused::Text(text) => Failure::args(text),
                Refused::Help => Failure::args("pflag: help requested"),
            })?;
            Ok(match parse_watch_spec(&flags, &key, &variable(WATCH_RANGE_END)) {
                Ok(spec) => Line::Watch(Box::new(spec)),
                Err(why) => Line::Bad(format!(" {line} ({why})")),
            })
        }
        Some(_) => Ok(Line::Bad(format!(" {line} (only support watch)"))),
    }
}

/// All watches of this process and the stream that they share.
struct Hub {
    session: Session,
    watchers: Vec<Watcher>,
    /// Whether the user requested a progress notification while no stream was open. The request is sent when the stream
    /// opens.
    progress_due: bool,
    stream: Stream,
}

/// The state of the shared watch stream. It is stored here, not in a future, because `Hub::step` may be cancelled at
/// any await point.
enum Stream {
    Closed,
    Open {
        picked: Picked,
        requests: mpsc::UnboundedSender<WatchRequest>,
        /// The indices of the watchers whose create requests still await a response, oldest first. The server responds
        /// in request order.
        pending: VecDeque<usize>,
        responses: Responses,
    },
}

type Opening = std::pin::Pin<Box<dyn Future<Output = Result<Streaming<pb::WatchResponse>, Status>> + Send>>;

enum Responses {
    /// The Watch call has started, but the server sends its response headers only with the first message.
    Opening(Opening),
    Open(Box<Streaming<pb::WatchResponse>>),
}

impl Responses {
    async fn next(&mut self) -> Result<Option<pb::WatchResponse>, Status> {
        if let Self::Opening(call) = self {
            *self = Self::Open(Box::new(call.await?));
        }
        match self {
            Self::Open(stream) => stream.message().await,
            Self::Opening(_) => Ok(None),
        }
    }
}

fn create(watcher: &Watcher) -> WatchRequest {
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(watcher.spec.request.clone())) }
}

fn progress_request() -> WatchRequest {
    WatchRequest { request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})) }
}

impl Hub {
    fn new(session: Session) -> Self {
        Self { session, watchers: Vec::new(), progress_due: false, stream: Stream::Closed }
    }

    fn add_watch(&mut self, spec: WatchSpec) {
        let watcher = Watcher { spec, id: None };
        if let Stream::Open { requests, pending, .. } = &mut self.stream {
            // A closed channel means a broken stream, which `step` opens again.
            let _ = requests.send(create(&watcher));
            pending.push_back(self.watchers.len());
        }
        self.watchers.push(watcher);
    }

    fn request_progress(&mut self) {
        match &self.stream {
            // A closed channel means a broken stream, and the progress request is then dropped.
            Stream::Open { requests, .. } => _ = requests.send(progress_request()),
            Stream::Closed => self.progress_due = true,
        }
    }

    /// Makes one step of progress: opens the watch stream if it is closed, or else waits for one response and handles
    /// it.
    async fn step(&mut self) -> Outcome {
        let result = match &mut self.stream {
            Stream::Open { responses, .. } => responses.next().await,
            Stream::Closed => {
                let picked = self.session.client.pick().await;
                self.stream = self.open(picked).await;
                return Ok(());
            }
        };
        match result.map_err(with_grpc_go_code) {
            Ok(Some(response)) => self.dispatch(response).await,
            Ok(None) => self.reopen().await,
            Err(status) if is_transient(&status) => self.reopen().await,
            Err(status) => {
                let error = super::client::CallError::from(status);
                diag!("watch was canceled ({error})");
                self.watchers.clear();
                Ok(())
            }
        }
    }

    async fn open(&mut self, picked: Picked) -> Stream {
        let (requests, receiver) = mpsc::unbounded_channel();
        let mut pending = VecDeque::new();
        for (index, watcher) in self.watchers.iter_mut().enumerate() {
            watcher.id = None;
            // Sending can't fail: the receiver still exists.
            let _ = requests.send(create(watcher));
            pending.push_back(index);
        }
        if self.progress_due {
            let _ = requests.send(progress_request());
        }
        let mut request =
            self.session.client.stream_request(&picked, UnboundedReceiverStream::new(receiver)).await;
        // This is cleared only after the await, at which `step` may be cancelled.
        self.progress_due = false;
        request.metadata_mut().insert("hasleader", AsciiMetadataValue::from_static("true"));
        let mut client = WatchClient::new(picked.channel.clone()).max_decoding_message_size(usize::MAX);
        let call = Box::pin(async move { client.watch(request).await.map(tonic::Response::into_inner) });
        Stream::Open { picked, requests, pending, responses: Responses::Opening(call) }
    }

    async fn reopen(&mut self) -> Outcome {
        if let Stream::Open { picked, .. } = std::mem::replace(&mut self.stream, Stream::Closed) {
            self.session.client.mark_broken(&picked);
        }
        tokio::time::sleep(REOPEN_PAUSE).await;
        Ok(())
    }

    /// Dispatches a watch response to the watchers that it applies to. Records the ids of created watches, and removes
    /// cancelled ones.
    async fn dispatch(&mut self, response: pb::WatchResponse) -> Outcome {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        if response.created
            && let Stream::Open { pending, .. } = &mut self.stream
            && let Some(watcher) = pending.pop_front().and_then(|index| self.watchers.get_mut(index))
        {
            watcher.id = Some(response.watch_id);
            if watcher.spec.request.start_revision == 0 {
                // The watch starts at the next revision. Remember it, so that a new stream misses nothing.
                watcher.spec.request.start_revision = revision + 1;
            }
            if !response.canceled {
                return Ok(());
            }
        }
        for index in 0..self.watchers.len() {
            let watcher = &self.watchers[index];
            if watcher.id != Some(response.watch_id) && response.watch_id != EVERY_WATCH {
                continue;
            }
            self.show(index, &response).await?;
        }
        if response.canceled {
            self.watchers.retain(|watcher| watcher.id != Some(response.watch_id));
            if let Stream::Open { pending, .. } = &mut self.stream {
                // The indexes have changed. The pending watchers are the last ones.
                let count = pending.len();
                *pending = (self.watchers.len().saturating_sub(count)..self.watchers.len()).collect();
            }
        }
        Ok(())
    }

    /// Prints `response` for the watcher at `index`, advances the revision from which it would resume, and runs its
    /// command for each event.
    async fn show(&mut self, index: usize, response: &pb::WatchResponse) -> Outcome {
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        if response.canceled {
            diag!("watch was canceled ({})", cancel_text(response));
        } else if response.events.is_empty() && revision != 0 {
            super::emit(format!("progress notify: {revision}\n").into())?;
        }
        self.session.print(&Reply::Watch(response.clone()))?;

        let request = &mut self.watchers[index].spec.request;
        if let Some(event) = response.events.last()
            && let Some(raw) = &event.kv
            && let Ok(last) = raw.decode_kv()
        {
            request.start_revision = last.modified.0 + 1;
        } else if !response.canceled {
            request.start_revision = request.start_revision.max(revision + 1);
        }

        let command = &self.watchers[index].spec.command;
        if !command.is_empty() {
            for event in response.events.iter() {
                run(command, revision, event).await?;
            }
        }
        Ok(())
    }
}

/// Returns whether a watch stream that failed with `status` should be reopened. A "no leader" error is final, as in
/// etcdctl.
fn is_transient(status: &Status) -> bool {
    if Refusal::of_text(status.message()) == Some(Refusal::NoLeader) {
        return false;
    }
    matches!(status.code(), Code::Unavailable | Code::Internal) || std::error::Error::source(status).is_some()
}

/// Returns the reason why the server cancelled a watch, worded as in etcdctl.
fn cancel_text(response: &pb::WatchResponse) -> String {
    if response.compact_revision != 0 {
        return Refusal::Compacted.to_string();
    }
    match response.cancel_reason.as_str() {
        "" => Refusal::FutureRevision.to_string(),
        reason if reason.starts_with("etcdserver: ") => reason.into(),
        reason => format!("rpc error: code = FailedPrecondition desc = {reason}"),
    }
}

/// Runs the user's `command` for one watch event, which it passes in `ETCD_WATCH_*` environment variables. Fails if the
/// command fails.
async fn run(command: &[String], revision: i64, event: &mvccpb::Event) -> Outcome {
    let kv = event.kv.as_ref().and_then(|raw| raw.decode_kv().ok()).unwrap_or_default();
    let delete = event.r#type == mvccpb::event::EventType::Delete as i32;
    let ended = Command::new(words::path(&command[0]))
        .args(command[1..].iter().map(|word| words::path(word)))
        .stdin(Stdio::null())
        .env("ETCD_WATCH_REVISION", revision.to_string())
        .env("ETCD_WATCH_EVENT_TYPE", if delete { "\"DELETE\"" } else { "\"PUT\"" })
        .env("ETCD_WATCH_KEY", go::quote(&kv.key))
        .env("ETCD_WATCH_VALUE", go::quote(&kv.value))
        .status()
        .await;
    if ended.as_ref().is_ok_and(ExitStatus::success) {
        return Ok(());
    }
    let words: Vec<String> = command.iter().map(|word| go::quote(word.as_bytes())).collect();
    diag!("command [{}] error ({})", words.join(" "), exit_text(&ended, &command[0]));
    Err(Failure::silent(Exit::Error))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_line(line: &str, key: &str, end: &str) -> Result<WatchSpec, String> {
        let words: Vec<String> = line.split_whitespace().map(String::from).collect();
        let known: Vec<_> = tree::find(&["watch".to_string()]).expect("a command").flags().collect();
        parse_watch_spec(&Flags::parse(known, &words).expect("a good line"), key, end)
    }

    #[test]
    fn arguments_are_parsed_into_a_watch_request() {
        let spec = parse_line("a b --rev=5 --prev-kv -- echo -n hi", "", "").expect("a good line");
        assert_eq!(spec.command, ["echo", "-n", "hi"]);
        assert_eq!((&spec.request.key[..], &spec.request.range_end[..]), (&b"a"[..], &b"b"[..]));
        assert_eq!((spec.request.start_revision, spec.request.prev_kv), (5, true));
        let spec = parse_line("-- echo hi", "k", "z").expect("a key from the environment");
        assert_eq!(
            (&spec.request.key[..], &spec.request.range_end[..], spec.command.len()),
            (&b"k"[..], &b"z"[..], 2)
        );
        let spec = parse_line("a --prefix", "", "").expect("a prefix");
        assert_eq!(&spec.request.range_end[..], b"b");
        let words: Vec<String> = vec!["".into(), "--prefix".into()];
        let known: Vec<_> = tree::find(&["watch".to_string()]).expect("a command").flags().collect();
        let all =
            super::parse_watch_spec(&Flags::parse(known, &words).expect("a line"), "", "").expect("all keys");
        assert_eq!((&all.request.key[..], &all.request.range_end[..]), (&b"\0"[..], &b"\0"[..]));
    }

    #[test]
    fn invalid_arguments_fail_with_etcdctl_messages() {
        for (line, key, end, text) in [
            ("", "", "", "bad number of arguments"),
            ("-- echo", "", "", "bad number of arguments"),
            ("foo --", "", "", "bad number of arguments (found separator --, but no commands)"),
            ("a b --prefix", "", "", "`range_end` and `--prefix` are mutually exclusive"),
            ("foo", "h", "", "bad number of arguments (found conflicting environment key)"),
            ("", "", "h", "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END=\"h\""),
        ] {
            assert_eq!(parse_line(line, key, end), Err(text.into()), "{line:?}");
        }
        let more = parse_line("a b c", "", "").expect("the first of more words counts");
        assert_eq!((&more.request.key[..], &more.request.range_end[..]), (&b"a"[..], &b""[..]));
    }
}
