//! Tests that the snapshot and `utl` commands print what etcdctl and etcdutl 3.5.1 print. It replays a recorded
//! session, command by command, through links to the Kontiki binary.
//!
//! Times, source locations, stack traces and usage texts are masked. [`DIFFERENT`] lists the intended differences.

use std::{collections::BTreeMap, fs, os::unix::fs::symlink};

use serde_json::Value;
use support::process::{self, Output, Program, kontiki};

use super::server::{Server, saved, text, utl};

/// The recorded commands that are skipped because Kontiki's output differs on purpose, as (record id, reason).
const DIFFERENT: [(&str, &str); 10] = [
    ("007", "a database of ours has other pages; the file below is etcd's"),
    ("023", "the tables are in a directory of their own; etcd's are in snap/db"),
    ("029", "a restore that failed leaves nothing, so the next one is not refused for that"),
    ("041", "a missing directory is an error, not a panic"),
    ("044", "etcd logs what it leaves out of its log"),
    ("045", "the tables are in a directory of their own; etcd's are in snap/db"),
    ("047", "a directory that is not empty is an error like that of a restore"),
    ("048", "our member/snap/db is a periodic backup with a hash"),
    ("049", "our member/snap/db is a periodic backup with a hash"),
    ("050", "our member/snap/db is a periodic backup with a hash"),
];

/// Returns `text` without usage texts, and without the fields of log lines that vary between runs, such as times, sizes
/// and source locations.
fn masked(text: &str) -> String {
    let mut out = String::new();
    let mut usage = false;
    for line in text.lines() {
        if line.starts_with("<usage block") || line == "Usage:" {
            usage = true;
        } else if usage && !line.starts_with("Error:") {
            continue;
        } else if let Ok(Value::Object(mut event)) = serde_json::from_str(line)
            && event.contains_key("level")
        {
            event.retain(|name, _| !["ts", "caller", "target", "size", "took"].contains(&name.as_str()));
            out += &format!("{}\n", Value::Object(event));
        } else if let [_, level, _, message, details @ ..] = line.split('\t').collect::<Vec<_>>().as_slice() {
            let details = details.first().copied().unwrap_or("{}");
            let mut details: BTreeMap<String, Value> =
                serde_json::from_str(details).expect("details are JSON");
            details
                .retain(|name, _| !name.starts_with("current-db-size") && name != "stack" && name != "took");
            out += &format!("{level} {message} {details:?}\n");
        } else {
            usage = false;
            out += &format!("{line}\n");
        }
    }
    out
}

/// Masks a command's stdout. From status and hash output, it removes the database size, the version, and the fields
/// that etcd 3.6 added.
fn masked_status(text: &str) -> String {
    let Ok(Value::Array(mut list)) = serde_json::from_str(text) else {
        return masked(&text.replace(r#","version":""}"#, "}").replace("\"Version\" : \n", ""));
    };
    for hash in list.iter_mut().filter_map(|one| one.get_mut("HashKV")) {
        hash.as_object_mut().expect("an object").remove("hash_revision");
    }
    for name in ["version", "dbSize", "dbSizeInUse", "storageVersion", "dbSizeQuota", "downgradeInfo"] {
        for status in list.iter_mut().filter_map(|one| one.get_mut("Status")) {
            status.as_object_mut().expect("an object").remove(name);
        }
    }
    Value::Array(list).to_string()
}

#[test]
fn snapshot_and_utl_commands_match_etcdctl_and_etcdutl() {
    let dir = tempfile::tempdir().expect("a directory");
    for name in ["etcdctl", "etcdutl"] {
        symlink(kontiki(), dir.path().join(name)).expect("a link");
    }
    // The recorded session used this data directory.
    let first = dir.path().join("run/default-2379.etcd");
    let mut server = Some(Server::start(&kontiki(), &first, &[]));
    let mut client = server.as_ref().map(|server| server.address().to_owned()).unwrap_or_default();
    let mut different = Vec::new();
    let records = include_str!("../../fixtures/snapshot_utl.jsonl");
    for record in records.lines().map(|line| serde_json::from_str::<Value>(line).expect("a record")) {
        let field = |name: &str| record[name].as_str().expect("a text");
        if DIFFERENT.iter().any(|(id, _)| *id == field("id")) {
            continue;
        }
        match field("id") {
            // From here on, use the same snapshot file as the recorded session.
            "008" => _ = fs::copy(saved(), dir.path().join("snap.db")).expect("it can be copied"),
            "043" => server.take().into_iter().for_each(Server::stop),
            "051" => {
                let second = Server::start(&kontiki(), &dir.path().join("restored"), &[]);
                client = second.address().to_owned();
                server = Some(second);
            }
            _ => {}
        }
        let here = |text: &str| {
            let text = text.replace("127.0.0.1:2379", &client).replace("localhost:2379", &client);
            text.replace("$WORK", self::text(dir.path())).replace("member/snap/db", "member/kontiki")
        };
        let path = format!("{}:{}", text(dir.path()), std::env::var("PATH").expect("there is one"));
        let mut shell = Program::new("sh")
            .args(["-c", &here(field("cmd"))])
            .current_dir(dir.path())
            .env("PATH", path)
            .env("ETCDCTL_DIAL_TIMEOUT", "60s")
            .env("ETCDCTL_COMMAND_TIMEOUT", "60s");
        // The recorded commands had the default endpoint.
        if !field("cmd").contains("--endpoints") {
            shell = shell.env("ETCDCTL_ENDPOINTS", &client);
        }
        let done = shell.run_blocking();
        let wanted = Output {
            code: record["exit"].as_i64().map(|code| code as i32),
            out: masked_status(&here(field("stdout"))),
            err: masked(&here(field("stderr"))),
        };
        let found = Output { out: masked_status(&done.out), err: masked(&done.err), ..done };
        if found != wanted {
            different.push(format!(
                "{} $ {}\n  wanted {wanted:?}\n  found  {found:?}",
                field("id"),
                field("cmd")
            ));
        }
    }
    assert!(different.is_empty(), "{}", different.join("\n"));
}

#[test]
fn version_help_and_usage_errors_match_etcdutl() {
    let done = |words: &[&str]| process::utl(words).run_blocking();
    assert_eq!(utl(&["vers"]), "etcdutl version: 3.5.1\nAPI version: 3.5\n");
    let unknown = done(&["nosuchcmd"]);
    assert_eq!(
        unknown.err,
        "Error: unknown command \"nosuchcmd\" for \"etcdutl\"\nRun 'etcdutl --help' for usage.\n\
         Error: unknown command \"nosuchcmd\" for \"etcdutl\"\n"
    );
    assert_eq!(unknown.code, Some(1));
    for words in
        [&[][..], &["-h"], &["help"], &["snapshot"], &["snapshot", "nosuch"], &["snapshot", "status", "-h"]]
    {
        assert!(utl(words).starts_with("Usage:\n  etcdutl "), "{words:?}");
    }
    let flag = done(&["snapshot", "status", "--bogus", "x"]);
    assert!(
        flag.err.starts_with(
            "Error: unknown flag: --bogus\nUsage:\n  etcdutl snapshot status <filename> [flags]\n"
        )
    );
    assert!(flag.err.ends_with("\n\nError: unknown flag: --bogus\n"));
    assert_eq!((flag.code, flag.out.as_str()), (Some(1), ""));
    let hash = done(&["hashkv"]);
    assert!(hash.err.starts_with("Error: accepts 1 arg(s), received 0\nUsage:\n"));
    let bump = done(&["snapshot", "restore", "x", "--data-dir", "y", "--bump-revision", "5"]);
    assert_eq!(
        (bump.code, bump.err.as_str()),
        (Some(128), "Error: --mark-compacted required if --revision-bump > 0\n")
    );
}
