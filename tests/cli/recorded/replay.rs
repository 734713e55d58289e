//! Runs the records of a file, and compares.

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
    wait::PATIENCE,
};

use super::{
    masks::{masked, message, sorted},
    stage::Stage,
};

/// How the recorder noted a process that a signal ended.
const SIGNALLED: i64 = -2;

/// A client that can't connect says why at its deadline. On a busy machine the deadline may come before the first attempt
/// has failed, so such a record is run again.
const CONNECTION_ERROR: &str = "last connection error";
const RETRIES: usize = 5;

/// Records of a file, and what goes with them. Each line that stands with a number goes with the record of that number.
pub struct Recording {
    /// The file.
    pub records: &'static str,
    /// The numbers of the first and the last record.
    pub range: (&'static str, &'static str),
    /// What is done before the first record; see [`Stage::prepare`].
    pub first: &'static [&'static str],
    /// What is done before a record.
    pub before: &'static [(&'static str, &'static str)],
    /// What is done while it runs, once its watches are there.
    pub during: &'static [(&'static str, &'static str)],
    /// Records that can't be the same, one or several (`001-003`), and why.
    pub different: &'static [(&'static str, &'static str)],
    /// Whether all revisions come from records, so that they can be compared.
    pub revisions: bool,
    /// Whether the parts of an answer come in the order of ids, which differ.
    pub unordered: bool,
}

/// What a command did, made comparable.
#[derive(Debug, PartialEq, Eq)]
struct Done {
    code: i64,
    out: String,
    err: String,
}

/// Runs all records in their order, and panics with those that differ.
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

/// The lines that go with a record.
fn lines<'l>(
    all: &'l [(&'static str, &'static str)],
    id: &'l str,
) -> impl Iterator<Item = &'static str> + 'l {
    all.iter().filter(move |(number, _)| *number == id).map(|(_, line)| *line)
}

/// Runs a record; what it should have done, and what it did.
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
    // A signal is for the command itself, not for the shell.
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
    // It may end without reading.
    let _ = input.write_all(stage.here(field("stdin")).as_bytes());
    // Who is to be stopped goes on reading until then.
    let input = stopped_by.is_some().then_some(input);
    let (out, err) = (printed(child.stdout.take()), printed(child.stderr.take()));
    if watched {
        stage.await_watchers(watches);
    }
    lines(recording.during, id).for_each(|line| stage.prepare(line));
    // What ends by itself may take its time.
    let patience = if stopped_by.is_some() { PATIENCE } else { 5 * PATIENCE };
    let stopped = stopped_by.is_some();
    let out = gather(&out, patience, |out| stopped && mask(&shown(out)) == wanted.out);
    let mut errors = Vec::new();
    if let Some(stopped_by) = stopped_by {
        errors = gather(&err, PATIENCE, |err| mask(&String::from_utf8_lossy(err)) == wanted.err);
        send_signal(child.id(), stopped_by);
    }
    let code = end(&mut child);
    drop(input);
    errors.extend(gather(&err, PATIENCE, |_| false));
    let err = String::from_utf8_lossy(&errors).into_owned();
    stage.learn(&format!("{recorded}\n{}", field("stderr")), &format!("{}\n{err}", shown(&out)));

    let mut found = Done { code, out: mask(&shown(&out)), err: mask(&err) };
    if field("note").contains("run on a pty") {
        // A terminal shows both in one, and ends lines in its own way.
        wanted.out = wanted.out.replace('\r', "");
        found.out += &std::mem::take(&mut found.err);
    }
    if recording.unordered {
        (wanted.out, found.out) = (sorted(&wanted.out), sorted(&found.out));
    }
    (wanted, found)
}

/// What a pipe brings, line by line.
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

/// All that comes until the pipe is closed, or until it is `enough`.
fn gather(lines: &Receiver<Vec<u8>>, patience: Duration, enough: impl Fn(&[u8]) -> bool) -> Vec<u8> {
    let mut all = Vec::new();
    while !enough(&all) {
        match lines.recv_timeout(patience) {
            Ok(line) => all.extend(line),
            Err(_) => break,
        }
    }
    all
}

/// How it ended.
fn end(child: &mut Child) -> i64 {
    let status = child.wait().expect("it ends");
    status.code().map_or(SIGNALLED, i64::from)
}
