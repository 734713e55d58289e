//! Thousands of generated requests, valid and not, over gRPC and JSON: each is answered as etcd answers it.
//!
//! `fixtures/generated.txt` has what etcd 3.5.1 and 3.7.4 answered, a line for each request: errors in full, of the rest a
//! checksum, and one answer if both gave the same. Ours has to be one of them. Where the two differ, Kontiki follows
//!
//! - 3.5.1 in what the JSON gateway says of wrong JSON, in the permissions of the role root, and in the progress of a
//!   stream without watches;
//! - 3.7.4 in everything else: it refuses permissions whose range ends before it begins, and sort orders that are not
//!   defined; it gives `HashKV` a path; a learner stays one when its URLs change; anybody may ask whether authorization is
//!   on; who may not do something gets a code.
//!
//! [`OURS`] names what neither answers. To see all of an answer, or to write the file anew, run all three:
//!
//! ```text
//! ETCD_BIN=$(tools/build-etcd) cargo test --test generated -- --ignored --nocapture
//! ```
//!
//! `KONTIKI_RECORD=1` writes the file. `KONTIKI_SHOW=1` prints also where only the two versions differ.
#![cfg(not(madsim))]
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "these are processes and sockets")]

#[path = "generated/ask.rs"]
mod ask;
#[path = "generated/forms.rs"]
mod forms;
#[path = "generated/methods.rs"]
mod methods;
mod one_member;
#[path = "generated/own.rs"]
mod own;
#[path = "generated/requests.rs"]
mod requests;

use std::{env, fs, path::Path, time::Duration};

use ask::Client;
use futures_util::future;
use one_member::{PATIENCE, Server};
use requests::{Request, Requests, Session};
use serde_json::Value;

const RECORDED: &str = "tests/fixtures/generated.txt";
const REQUESTS: usize = 1_000;

/// Each has fresh members.
const SESSIONS: [Session; 6] = [
    Session { seed: 0, later: false },
    Session { seed: 1, later: false },
    Session { seed: 2, later: false },
    Session { seed: 3, later: true },
    Session { seed: 4, later: true },
    Session { seed: 5, later: true },
];

/// What neither version answers: what the request has, how our answer begins, and why.
const OURS: [(&str, &str, &str); 4] = [
    ("\"progressRequest\"", "OK", "a stream without watches gets its progress, as in 3.5.1; 3.7.4 is silent"),
    ("Election/Observe", "unknown", "who may not read is told so; etcd ends the stream without a word"),
    ("lease/keepalive", "40", "a stream's error in JSON has 3.5's form"),
    ("\"role\":\"root\"", "", "the role root has the permissions that it was given; 3.7.4 shows all"),
];

/// How long a request may take before we say that it waits for something.
const WAITS: Duration = Duration::from_secs(1);

const FLAGS: [&str; 2] = ["--bcrypt-cost", "4"];

/// What the file keeps of an answer.
fn kept(answer: &str) -> String {
    if let Some(body) = answer.strip_prefix("OK ").or_else(|| answer.strip_prefix("200 ")) {
        return format!("{:08x}", crc32c::crc32c(body.as_bytes()));
    }
    let error = answer.split_once(' ').and_then(|(status, body)| {
        let body: Value = serde_json::from_str(body).ok()?;
        Some(format!("{status} {} {}", body.get("code")?, body.get("message")?.as_str()?))
    });
    error.unwrap_or_else(|| answer.to_owned())
}

fn explained(request: &Request, answer: &str) -> bool {
    let request = request.shown();
    OURS.iter().any(|(has, begin, _)| request.contains(has) && answer.starts_with(begin))
}

async fn replay(session: Session, recorded: &[&str]) {
    let server = Server::start_with(&FLAGS).await;
    let mut client = Client::connect(&server).await;
    for (i, (request, wanted)) in Requests::new(session).zip(recorded).enumerate() {
        let answer = client.ask(&request, if *wanted == "waits" { WAITS / 4 } else { PATIENCE }).await;
        assert!(
            wanted.split('\t').any(|wanted| wanted == kept(&answer)) || explained(&request, &answer),
            "seed {}, request {i}: {}\n  etcd {wanted}\n  ours {answer}",
            session.seed,
            request.shown(),
        );
    }
}

#[tokio::test]
async fn answers_are_those_recorded() {
    let recorded = fs::read_to_string(RECORDED).expect("the answers of etcd");
    let recorded: Vec<_> = recorded.lines().collect();
    assert_eq!(recorded.len(), SESSIONS.len() * REQUESTS, "one line for each request");
    let sessions = SESSIONS.into_iter().zip(recorded.chunks(REQUESTS));
    future::join_all(sessions.map(|(session, recorded)| replay(session, recorded))).await;
}

#[tokio::test]
#[ignore = "needs a real etcd, with etcd-3.5.1 beside it"]
async fn answers_are_those_of_running_etcds() {
    let later = env::var("ETCD_BIN").expect("ETCD_BIN has to name a real etcd");
    let programs = [Path::new(&later).with_file_name("etcd-3.5.1").display().to_string(), later];
    let (mut lines, mut differ) = (String::new(), 0);
    for session in SESSIONS {
        // 3.5.1 permits much that later versions don't.
        let programs = &programs[usize::from(session.later)..];
        let mut etcds = Vec::new();
        for program in programs {
            let server = Server::of(program, &FLAGS).await;
            etcds.push((Client::connect(&server).await, server));
        }
        let ours = Server::start_with(&FLAGS).await;
        let mut client = Client::connect(&ours).await;
        for (i, request) in Requests::new(session).take(REQUESTS).enumerate() {
            let wanted = future::join_all(etcds.iter_mut().map(|(etcd, _)| etcd.ask(&request, WAITS)));
            let mut wanted = wanted.await;
            wanted.dedup();
            let patience = if wanted[0] == "waits" { WAITS } else { PATIENCE };
            let answer = client.ask(&request, patience).await;
            lines += &wanted.iter().map(|answer| kept(answer)).collect::<Vec<_>>().join("\t");
            lines += "\n";
            let known = wanted.contains(&answer) || explained(&request, &answer);
            if !known || wanted.len() > 1 && env::var_os("KONTIKI_SHOW").is_some() {
                differ += usize::from(!known);
                let wanted = wanted.join("\n  etcd ");
                println!(
                    "{}seed {}, request {i}: {}\n  etcd {wanted}\n  ours {answer}",
                    if known { "(known) " } else { "" },
                    session.seed,
                    request.shown(),
                );
            }
        }
    }
    if env::var_os("KONTIKI_RECORD").is_some() {
        fs::write(RECORDED, lines).expect("the file can be written");
    }
    assert_eq!(differ, 0, "these answers differ");
}
