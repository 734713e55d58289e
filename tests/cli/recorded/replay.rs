//! Replays a recorded etcdctl session on a `Stage`, and compares each command's exit code and masked output with the
//! recording. A record is one command with its results.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    process::{Child, Stdio},
    sync::mpsc::{Receiver, channel},
    thread,
    time::Duration,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::Value;
use support::{
    process::{Signal, send_signal},
    wait::HANG_TIMEOUT,
};

use super::{
    masks::{masked, message, sorted},
    stage::Stage,
};

/// The exit code that the recordings give to a process that a signal terminated.
const SIGNALLED: i64 = -2;

/// The text with which a client reports, at its deadline, why it can't connect. On a busy machine the deadline may pass
/// before the first attempt fails, so a command that lacks the text is run again.
const CONNECTION_ERROR: &str = "last connection error";
const RETRIES: usize = 5;

/// A recorded etcdctl session, with the setup needed to replay it and its expected differences. Each recorded command
/// (a record) has a three-digit number, by which the fields refer to it.
pub struct Recording {
    /// The contents of the recording's file, with one JSON record per line.
    pub records: &'static str,
    /// The numbers of the first and the last record to replay.
    pub range: (&'static str, &'static str),
    /// The setup lines to run before the first record; see [`Stage::prepare`].
    pub first: &'static [&'static str],
    /// The setup lines to run before specific records, as (record number, line).
    pub before: &'static [(&'static str, &'static str)],
    /// The lines to run while a record's command is running, once its watches exist, as (record number, line).
    pub during: &'static [(&'static str, &'static str)],
    /// The records that are skipped because they can't match, as (number or range such as `001-003`, reason).
    pub different: &'static [(&'static str, &'static str)],
    /// Whether revisions are compared. That is possible only if the replay repeats every write of the original session.
    pub revisions: bool,
    /// Whether the order within each output is ignored, because it depends on ids that differ between runs.
    pub unordered: bool,
}

/// The exit code and the masked stdout and stderr of a command.
#[derive(Debug, PartialEq, Eq)]
struct Done {
    code: i64,
    out: String,
    err: String,
}

/// Replays the records of `recording` in order. Prints those whose results differ, and panics at the end if there are
/// any.
pub fn replay(recording: &Recording) {
    let mut stage = Stage::new();
    recording.first.iter().for_each(|line| stage.prepare(line));
    let mut differ = 0;
    for line in recording.records.lines() {
        let record: Value = serde_json::from_str(line).expect("a record");
        let id = record["id"].as_str().and_then(|id| id.split_once('.')).expect("it has a number").1;
        let is_in = |(first, last): (&str, &str)| (first..=last).contains(&id);
        if !is_in(recording.range) {
            continue;
        }
        lines(recording.before, id).for_each(|line| stage.prepare(line));
        stage.await_members();
        let numbers = |numbers: &'static str| numbers.split_once('-').unwrap_or((numbers, numbers));
        if recording.different.iter().any(|(which, _)| is_in(numbers(which))) {
            continue;
        }
        let (mut wanted, mut found) = compare(&mut stage, recording, id, &record);
        for _ in 0..RETRIES {
            if wanted.err.contains(CONNECTION_ERROR) && !found.err.contains(CONNECTION_ERROR) {
                (wanted, found) = compare(&mut stage, recording, id, &record);
            }
        }
        if wanted != found {
            differ += 1;
            eprintln!("{id} $ {}\n  wanted {wanted:?}\n  found  {found:?}", record["cmd"]);
        }
    }
    assert_eq!(differ, 0, "so many records differ");
}

/// Returns the lines of `all` that belong to the record numbered `id`.
fn lines<'l>(
    all: &'l [(&'static str, &'static str)],
    id: &'l str,
) -> impl Iterator<Item = &'static str> + 'l {
    all.iter().filter(move |(number, _)| *number == id).map(|(_, line)| *line)
}

/// Runs the command of one record, and returns (recorded result, actual result), both masked.
fn compare(stage: &mut Stage, recording: &Recording, id: &str, record: &Value) -> (Done, Done) {
    let field = |name: &str| record[name].as_str().unwrap_or_default();
    let binary = record.get("stdout_b64").map(|bytes| STANDARD.decode(bytes.as_str().expect("a text")));
    let recorded = match &binary {
        Some(bytes) => message(bytes.as_ref().expect("it is base64")),
        None => field("stdout").to_owned(),
    };
    let mask = |text: &str| masked(text, !recording.revisions);
    let shown = |bytes: &[u8]| match &binary {
        Some(_) => message(bytes),
        None => String::from_utf8_lossy(bytes).into_owned(),
    };
    let code = record["exit"].as_i64().unwrap_or(SIGNALLED);
    let mut wanted =
        Done { code, out: mask(&stage.here(&recorded)), err: mask(&stage.here(field("stderr"))) };

    let stopped_by = match record["stopped_by"].as_str() {
        Some("SIGTERM") => Some(Signal::TERM),
        Some(_) => Some(Signal::INT),
        None => record["exit"].is_string().then_some(Signal::INT),
    };
    // Use `exec`, so that the signal reaches the command and not the shell.
    let line = if stopped_by.is_some() { format!("exec {}", field("cmd")) } else { field("cmd").to_owned() };
    let late = [field("stdout"), field("stderr")].iter().any(|text| text.contains("deadline exceeded"));
    let mut command = stage.command(&line, !late);
    for (name, value) in record["env"].as_object().into_iter().flatten() {
        command.env(name, stage.here(value.as_str().expect("a text")));
    }
    let watches = field("stdin").lines().filter(|line| line.starts_with("watch ")).count().max(1);
    let watched = lines(recording.during, id).next().is_some();
    if watched {
        stage.await_watchers(0);
    }
    let mut child = command.stdin(Stdio::piped()).spawn().expect("it starts");
    let mut input = child.stdin.take().expect("it is taken once");
    // The command may exit without reading its input.
    let _ = input.write_all(stage.here(field("stdin")).as_bytes());
    // Keep stdin open for a command that is to be stopped by a signal.
    let input = stopped_by.is_some().then_some(input);
    let (out, err) = (printed(child.stdout.take()), printed(child.stderr.take()));
    if watched {
        stage.await_watchers(watches);
    }
    lines(recording.during, id).for_each(|line| stage.prepare(line));
    // Allow more time for a command that exits by itself.
    let line_timeout = if stopped_by.is_some() { HANG_TIMEOUT } else { 5 * HANG_TIMEOUT };
    let stopped = stopped_by.is_some();
    let out = gather(&out, line_timeout, |out| stopped && mask(&shown(out)) == wanted.out);
    let mut errors = Vec::new();
    if let Some(stopped_by) = stopped_by {
        errors = gather(&err, HANG_TIMEOUT, |err| mask(&String::from_utf8_lossy(err)) == wanted.err);
        send_signal(child.id(), stopped_by);
    }
    let code = end(&mut child);
    drop(input);
    errors.extend(gather(&err, HANG_TIMEOUT, |_| false));
    let err = String::from_utf8_lossy(&errors).into_owned();
    stage.map_ids(&format!("{recorded}\n{}", field("stderr")), &format!("{}\n{err}", shown(&out)));

    let mut found = Done { code, out: mask(&shown(&out)), err: mask(&err) };
    if field("note").contains("run on a pty") {
        // A terminal merges stdout and stderr, and ends lines with CR LF.
        wanted.out = wanted.out.replace('\r', "");
        found.out += &std::mem::take(&mut found.err);
    }
    if recording.unordered {
        (wanted.out, found.out) = (sorted(&wanted.out), sorted(&found.out));
    }
    (wanted, found)
}

/// Reads `pipe` on a new thread, and returns a channel that receives its lines.
fn printed(pipe: Option<impl std::io::Read + Send + 'static>) -> Receiver<Vec<u8>> {
    let mut pipe = BufReader::new(pipe.expect("it is taken once"));
    let (sender, receiver) = channel();
    thread::spawn(move || {
        let mut line = Vec::new();
        while pipe.read_until(b'\n', &mut line).is_ok_and(|read| read > 0) {
            if sender.send(std::mem::take(&mut line)).is_err() {
                return;
            }
        }
    });
    receiver
}

/// Collects output from `lines` until the pipe closes, `enough` accepts the output so far, or no line arrives within
/// `line_timeout`.
fn gather(lines: &Receiver<Vec<u8>>, line_timeout: Duration, enough: impl Fn(&[u8]) -> bool) -> Vec<u8> {
    let mut all = Vec::new();
    while !enough(&all) {
        match lines.recv_timeout(line_timeout) {
            Ok(line) => all.extend(line),
            Err(_) => break,
        }
    }
    all
}

/// Waits for `child` to exit, and returns its exit code, or `SIGNALLED` if a signal terminated it.
fn end(child: &mut Child) -> i64 {
    let status = child.wait().expect("it ends");
    status.code().map_or(SIGNALLED, i64::from)
}
