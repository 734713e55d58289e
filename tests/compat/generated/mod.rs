//! Sends thousands of generated requests, valid and invalid, to a real member over gRPC and JSON, and checks that each
//! response equals etcd's.
//!
//! `fixtures/generated.txt` holds the responses of etcd 3.5.1 and 3.7.4, one line per request: errors in full, a
//! checksum for successes, and a single response if both versions agree. Kontiki's response must equal one of them.
//! Where the versions differ, Kontiki follows
//!
//! - 3.5.1 for the JSON gateway's errors about malformed JSON, the permissions of the role root, and progress requests
//!   on a stream without watches;
//! - 3.7.4 for everything else: it rejects permissions whose range ends before it begins, and undefined sort orders;
//!   `HashKV` has a gateway path; a learner stays a learner when its URLs change; any user may request the auth status;
//!   a denied request gets a specific status code.
//!
//! [`EXEMPTIONS`] lists the responses that match neither version. To see complete responses, or to record the file again, run
//! Kontiki beside both etcd versions:
//!
//! ```text
//! ETCD_BIN=$(tools/build-etcd) cargo test --test compat generated:: -- --ignored --nocapture
//! ```
//!
//! `KONTIKI_RECORD=1` rewrites the file. `KONTIKI_SHOW=1` also prints the requests for which only the two etcd versions
//! differ.

mod ask;
mod forms;
mod methods;
mod requests;

use std::{collections::BTreeSet, env, fs, path::PathBuf, sync::Mutex, time::Duration};

use ask::Client;
use forms::Body;
use futures_util::future;
use requests::{Request, Requests, Session};
use serde_json::Value;
use support::{
    process::{etcd, kontiki},
    server::{Member, Server},
    wait::HANG_TIMEOUT,
};

const RECORDED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/generated.txt");
const REQUESTS: usize = 1_000;

/// The generated sessions, each of which runs on fresh members. A session's seed is also its position in
/// `fixtures/generated.txt`.
const SESSIONS: [Session; 6] = [
    Session { seed: 0, later: false },
    Session { seed: 1, later: false },
    Session { seed: 2, later: false },
    Session { seed: 3, later: true },
    Session { seed: 4, later: true },
    Session { seed: 5, later: true },
];

/// The cases in which Kontiki's response may differ from both etcd versions, as (text in the request, start of
/// Kontiki's response, reason).
const EXEMPTIONS: [(&str, &str, &str); 4] = [
    ("\"progressRequest\"", "OK", "a stream without watches gets its progress, as in 3.5.1; 3.7.4 is silent"),
    ("Election/Observe", "unknown", "who may not read is told so; etcd ends the stream without a word"),
    ("lease/keepalive", "40", "a stream's error in JSON has 3.5's form"),
    ("\"role\":\"root\"", "", "the role root has the permissions that it was given; 3.7.4 shows all"),
];

/// How long a request may go without a response before it is recorded as blocking (`waits`).
const BLOCKED_AFTER: Duration = Duration::from_secs(1);

/// The lock that a test holds while it reads or rewrites `fixtures/generated.txt`.
static FILE: Mutex<()> = Mutex::new(());

/// Returns the form in which `answer` is recorded: a checksum of the body for a success, and the status and message for
/// an error.
fn recorded_form(answer: &str) -> String {
    if let Some(body) = answer.strip_prefix("OK ").or_else(|| answer.strip_prefix("200 ")) {
        return format!("{:08x}", crc32c::crc32c(body.as_bytes()));
    }
    let error = answer.split_once(' ').and_then(|(status, body)| {
        let body: Value = serde_json::from_str(body).ok()?;
        Some(format!("{status} {} {}", body.get("code")?, body.get("message")?.as_str()?))
    });
    error.unwrap_or_else(|| answer.to_owned())
}

fn is_exempt(request: &Request, answer: &str) -> bool {
    let request = request.shown();
    EXEMPTIONS.iter().any(|(has, begin, _)| request.contains(has) && answer.starts_with(begin))
}

fn all_recorded() -> Vec<String> {
    fs::read_to_string(RECORDED).expect("the answers of etcd").lines().map(Into::into).collect()
}

/// Returns etcd's recorded responses for `session`, one line per request.
fn recorded(session: Session) -> Vec<String> {
    let _file = FILE.lock();
    let lines = all_recorded();
    assert_eq!(lines.len(), SESSIONS.len() * REQUESTS, "one line for each request");
    lines[session.seed as usize * REQUESTS..][..REQUESTS].to_vec()
}

fn record(session: Session, answers: &[String]) {
    let _file = FILE.lock();
    let mut lines = all_recorded();
    lines.resize(SESSIONS.len() * REQUESTS, String::new());
    lines[session.seed as usize * REQUESTS..][..REQUESTS].clone_from_slice(answers);
    fs::write(RECORDED, lines.join("\n") + "\n").expect("the file can be written");
}

/// Returns the paths of the gRPC methods whose success the sessions verify. Each has a gRPC request that succeeded on
/// every recorded etcd version, and that [`EXEMPTIONS`] does not exempt.
pub fn successful_methods() -> BTreeSet<String> {
    let is_checksum = |answer: &str| answer.len() == 8 && answer.bytes().all(|byte| byte.is_ascii_hexdigit());
    let calls = SESSIONS.into_iter().flat_map(|session| Requests::new(session).zip(recorded(session)));
    let mut methods = BTreeSet::new();
    for (request, wanted) in calls.filter(|(request, _)| matches!(request.body, Body::Grpc(_))) {
        let method = format!("/{}", request.method.name);
        let excused = || EXEMPTIONS.iter().any(|(has, ..)| request.shown().contains(has));
        if !methods.contains(&method) && wanted.split('\t').all(is_checksum) && !excused() {
            methods.insert(method);
        }
    }
    methods
}

async fn start(program: PathBuf) -> Server {
    Member::new().binary(program).name("g1").flag("--bcrypt-cost=4").start().await
}

async fn replay(session: Session) {
    let server = start(kontiki()).await;
    let mut client = Client::connect(&server).await;
    for (i, (request, wanted)) in Requests::new(session).zip(recorded(session)).enumerate() {
        let answer =
            client.ask(&request, if wanted == "waits" { BLOCKED_AFTER / 4 } else { HANG_TIMEOUT }).await;
        assert!(
            wanted.split('\t').any(|wanted| wanted == recorded_form(&answer)) || is_exempt(&request, &answer),
            "seed {}, request {i}: {}\n  etcd {wanted}\n  ours {answer}",
            session.seed,
            request.shown(),
        );
    }
}

/// Returns the timeout for a request to the `n`th etcd version. It is long if the recording has a response from that
/// version, because a busy machine may be slow, and short otherwise.
fn etcd_timeout(recorded: Option<&String>, n: usize) -> Duration {
    let before = recorded.and_then(|line| line.split('\t').take(n + 1).last());
    if before.is_none_or(|answer| answer == "waits") { BLOCKED_AFTER } else { HANG_TIMEOUT }
}

async fn compare_with_etcds(session: Session) {
    let recording = env::var_os("KONTIKI_RECORD").is_some();
    let before = if recording { Vec::new() } else { recorded(session) };
    // 3.5.1 permits much that later versions don't.
    let names = &["etcd-3.5.1", "etcd"][usize::from(session.later)..];
    let theirs = future::join_all(names.iter().map(|name| start(etcd(name)))).await;
    let mut etcds: Vec<_> = theirs.iter().map(Client::reconnecting).collect();
    let ours = start(kontiki()).await;
    let mut client = Client::connect(&ours).await;
    let (mut lines, mut differ) = (Vec::new(), 0);
    for (i, request) in Requests::new(session).take(REQUESTS).enumerate() {
        let calls = etcds.iter_mut().enumerate();
        let calls = calls.map(|(n, etcd)| etcd.ask(&request, etcd_timeout(before.get(i), n)));
        let mut wanted = future::join_all(calls).await;
        wanted.dedup();
        let wait_max = if wanted[0] == "waits" { BLOCKED_AFTER } else { HANG_TIMEOUT };
        let answer = client.ask(&request, wait_max).await;
        lines.push(wanted.iter().map(|answer| recorded_form(answer)).collect::<Vec<_>>().join("\t"));
        let known = wanted.contains(&answer) || is_exempt(&request, &answer);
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
    if recording {
        record(session, &lines);
    }
    assert_eq!(differ, 0, "these answers differ");
}

/// Defines two tests for each session: one against the recording, and one against running etcds. It fails to compile if
/// a session is left out.
macro_rules! sessions {
    ($($name:ident)*) => {
        fn session(name: &str) -> Session {
            let [$($name),*] = SESSIONS;
            [$((stringify!($name), $name)),*].into_iter().find(|(one, _)| *one == name).expect("a session").1
        }

        $(mod $name {
            #[tokio::test]
            async fn responses_match_those_recorded_from_etcd() {
                super::replay(super::session(stringify!($name))).await;
            }

            #[tokio::test]
            #[ignore = "needs a real etcd, with etcd-3.5.1 beside it"]
            async fn responses_match_those_of_a_running_etcd() {
                super::compare_with_etcds(super::session(stringify!($name))).await;
            }
        })*
    };
}

sessions! { seed_0 seed_1 seed_2 seed_3 seed_4 seed_5 }
