//! Sends thousands of generated v2 API requests, valid and invalid, to a real member, and checks that each response
//! equals that of etcd 3.5.1.
//!
//! `fixtures/v2/` holds etcd's responses, one per line: the status, and a checksum of the headers and the body. To see
//! differing responses in full, or to record the files again with `KONTIKI_RECORD=1`, run both servers:
//!
//! ```text
//! ETCD_BIN=$(tools/build-etcd) cargo test --test compat v2:: -- --ignored
//! ```

mod auth;
mod client;
mod keys;
mod members;

use std::{env, fs, path::PathBuf};

use client::{Client, Exchange};
use support::{
    process::{etcd, kontiki},
    server::Member,
};

use crate::dice::Dice;

/// A seeded sequence of v2 requests for a fresh member, with etcd's responses in the fixture named `name`.
struct Session {
    name: &'static str,
    subject: Subject,
    seed: u64,
    /// The number of requests whose responses the fixture holds.
    recorded: usize,
    /// The number of requests in the comparison with a running etcd. It may exceed `recorded`, which is kept small for
    /// `make test`.
    all: usize,
    /// Texts that must each occur in some response of etcd, which shows that the session is long enough to reach those
    /// cases.
    reaches: &'static [&'static str],
}

enum Subject {
    Keys,
    Members,
    Auth,
}

const KEYS: Session = Session {
    name: "keys",
    subject: Subject::Keys,
    seed: 4_000,
    recorded: 1_800,
    all: 4_600,
    reaches: &["outdated and cleared", "compareAndSwap", "compareAndDelete"],
};
const MEMBERS: Session = Session {
    name: "members",
    subject: Subject::Members,
    seed: 400,
    recorded: 400,
    all: 400,
    reaches: &["peerURL exists"],
};
const AUTH: Session = Session {
    name: "auth",
    subject: Subject::Auth,
    seed: 1_200,
    recorded: 800,
    all: 1_200,
    reaches: &["already enabled", "Role not updated", "Granting duplicate"],
};

impl Session {
    async fn run(&self, program: PathBuf, requests: usize) -> Vec<Exchange> {
        let member = Member::new().binary(program).line("--enable-v2 --bcrypt-cost=4 --unsafe-no-fsync");
        let server = member.start().await;
        let mut client = Client::connect(&server).await;
        let mut dice = Dice(self.seed);
        while client.exchanges.len() < requests {
            match self.subject {
                Subject::Keys => keys::step(&mut dice, &mut client).await,
                Subject::Members => members::step(&mut dice, &mut client).await,
                Subject::Auth => auth::step(&mut dice, &mut client).await,
            }
        }
        client.exchanges
    }

    fn fixture(&self) -> String {
        format!("{}/tests/fixtures/v2/{}.txt", env!("CARGO_MANIFEST_DIR"), self.name)
    }

    fn assert_recorded(&self, exchanges: &[Exchange]) {
        let recorded = fs::read_to_string(self.fixture()).expect("the responses of etcd");
        for (n, (exchange, line)) in exchanges.iter().zip(recorded.lines()).enumerate() {
            assert_eq!(exchange.digest(), line, "request {n}: {}\n{}", exchange.request, exchange.response);
        }
        assert_eq!(recorded.lines().count(), self.recorded);
    }

    async fn compare_with_etcd(&self) {
        let mut theirs = self.run(etcd("etcd-3.5.1"), self.all).await;
        // On a busy machine etcd may fail a change of members that closely follows another.
        let recorded = fs::read_to_string(self.fixture()).unwrap_or_default();
        let failed = |(exchange, line): (&Exchange, &str)| {
            exchange.digest().starts_with("500 ") && exchange.digest() != line
        };
        if theirs.iter().zip(recorded.lines()).any(failed) {
            theirs = self.run(etcd("etcd-3.5.1"), self.all).await;
        }
        for text in self.reaches {
            assert!(
                theirs.iter().any(|exchange| exchange.response.contains(text)),
                "no response has {text:?}"
            );
        }
        if env::var_os("KONTIKI_RECORD").is_some() {
            let lines: String =
                theirs[..self.recorded].iter().map(|exchange| exchange.digest() + "\n").collect();
            fs::write(self.fixture(), lines).expect("the file can be written");
        }
        self.assert_recorded(&theirs);
        let ours = self.run(kontiki(), self.all).await;
        let pairs = theirs.iter().zip(&ours).enumerate();
        let differing: Vec<_> = pairs
            .filter(|(_, (theirs, ours))| theirs.response != ours.response)
            .map(|(n, (theirs, ours))| {
                format!("request {n}: {}\n  etcd {}\n  ours {}", ours.request, theirs.response, ours.response)
            })
            .collect();
        let first = &differing[..differing.len().min(30)];
        assert!(differing.is_empty(), "{} responses differ:\n{}", differing.len(), first.join("\n"));
    }
}

macro_rules! sessions {
    ($($module:ident: $session:ident,)*) => {
        $(mod $module {
            #[tokio::test]
            async fn responses_match_those_recorded_from_etcd() {
                let session = super::$session;
                session.assert_recorded(&session.run(super::kontiki(), session.recorded).await);
            }

            #[tokio::test]
            #[ignore = "needs a real etcd, with etcd-3.5.1 beside it"]
            async fn responses_match_those_of_a_running_etcd() {
                super::$session.compare_with_etcd().await;
            }
        })*
    };
}

sessions! {
    of_keys: KEYS,
    of_members: MEMBERS,
    of_auth: AUTH,
}
