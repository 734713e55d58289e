//! Takes the measurements of `ctl trial`, in the child process that runs the learner. It times the learner's join,
//! samples its lag, reads the memory and CPU use of the learner and the voters, and finally compares the learner's KV
//! hash with a voter's.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

use super::{
    options::{NAME, Options},
    plan::Voter,
    report::{Hashes, Lag, Report, Usage},
};
use crate::{
    cli::{
        ctl::{
            Session,
            client::{CallError, Client, Retry},
        },
        fail::Failure,
        progress,
        unary::Unary,
    },
    error::Refusal,
    go,
    server::{
        Handle,
        api::{Connection, LocalMember as _},
        process::Production,
        progress::LINE_PERIOD,
    },
    types::Revision,
    wire::etcdserverpb as pb,
};

const SAMPLE_PAUSE: Duration = Duration::from_secs(1);
/// How many times the learner's KV hash is compared with a voter's before giving up. A retry is needed if a compaction
/// happens between the two hashes, and each attempt makes the voter read all its data.
const HASH_ATTEMPTS: usize = 3;

pub struct Trial<'a> {
    session: &'a Session,
    voters: &'a [Voter],
    /// One client for each voter, in the order of `voters`.
    clients: Vec<Client>,
    options: &'a Options,
    learner: Handle<Production>,
}

/// A voter that has responded to a Status request.
struct Responder<'v> {
    voter: &'v Voter,
    client: &'v Client,
    status: pb::StatusResponse,
}

impl<'a> Trial<'a> {
    pub fn new(
        session: &'a Session,
        voters: &'a [Voter],
        options: &'a Options,
        learner: Handle<Production>,
    ) -> Self {
        let clients = voters.iter().map(|voter| session.client.for_endpoint(&voter.endpoint)).collect();
        Self { session, voters, clients, options, learner }
    }

    pub async fn run(&self) -> Result<Report, Failure> {
        tokio::select! {
            biased;
            () = self.wait_for_promotion() => {}
            report = self.measure() => return report,
        }
        diag!("Somebody has promoted the learner to a voter; removing it. It runs until that is done.");
        Err(Failure::error(
            "the learner was promoted: pause what manages the cluster's members, and try again",
        ))
    }

    async fn wait_for_promotion(&self) {
        while !is_voter(&self.learner) {
            sleep(SAMPLE_PAUSE / 4).await;
        }
    }

    async fn measure(&self) -> Result<Report, Failure> {
        let began = Instant::now();
        self.session.client.log_in().await?;
        let term = self.status().await?.raft_term;
        // The second call catches up on what was written during the snapshot transfer.
        self.catch_up().await?;
        self.catch_up().await?;
        let join_seconds = began.elapsed().as_secs_f64();
        diag!("The learner has caught up. Measuring for {}.", go::format_duration(self.options.duration));

        let before = self.scrape().await;
        let began = Instant::now();
        let first = self.learner.applied();
        let meter = progress::meter_with(|samples| samples.for_each(|sample| diag!("{sample}")));
        let step = meter.step("measuring", self.options.duration.as_secs());
        let mut lags = Vec::new();
        while lags.is_empty() || began.elapsed() < self.options.duration {
            sleep(SAMPLE_PAUSE).await;
            lags.push(self.catch_up().await?);
            meter.set(began.elapsed().as_secs(), self.options.duration.as_secs());
        }
        drop(step);
        let after = self.scrape().await;
        let seconds = began.elapsed().as_secs_f64();
        let entries = self.learner.applied().0 - first.0;
        let members = self.usages(&before, &after, seconds);

        let step = meter.step("comparing the hashes", 0);
        let hashes = self.hashes().await;
        drop(step);
        if let Err(Failure { text: Some(text), .. }) = &hashes {
            diag!("Failed to compare the hashes: {text}");
        }

        let elections = self.learner.status().term.0.saturating_sub(term);
        Ok(Report {
            hashes: hashes.ok(),
            join_seconds,
            seconds,
            entries,
            elections,
            lag: Lag::of(lags),
            members,
        })
    }

    /// Returns the resource use of each voter and of the learner, from two results of [`Self::scrape`] that were taken
    /// `seconds` apart.
    fn usages(&self, before: &[String], after: &[String], seconds: f64) -> Vec<Usage> {
        let mut usages = Vec::new();
        for (index, voter) in self.voters.iter().enumerate() {
            let role = if self.is_leader(voter) { "leader" } else { "follower" };
            usages.push(Usage::of(&voter.name, role, &before[index], &after[index], seconds));
        }
        let learner = self.voters.len();
        usages.push(Usage::of(NAME, "learner", &before[learner], &after[learner], seconds));
        usages
    }

    fn is_leader(&self, voter: &Voter) -> bool {
        self.learner.known_leader().is_some_and(|leader| leader.0 == voter.id)
    }

    /// Returns the voters with their clients. The leader is first if `leader_first` is set, and last otherwise.
    fn ordered_voters(&self, leader_first: bool) -> Vec<(&Voter, &Client)> {
        let mut voters: Vec<_> = self.voters.iter().zip(&self.clients).collect();
        voters.sort_by_cached_key(|(voter, _)| self.is_leader(voter) != leader_first);
        voters
    }

    /// Requests the status of each of `voters` in order, and returns the first voter that responds, with its client and
    /// status.
    async fn first_responding<'v>(
        &self,
        voters: Vec<(&'v Voter, &'v Client)>,
    ) -> Result<Responder<'v>, Failure> {
        let limit = self.session.settings.command_timeout;
        let mut cause = String::new();
        for (voter, client) in voters {
            match call(client, limit, pb::StatusRequest {}).await {
                Ok(status) => return Ok(Responder { voter, client, status }),
                Err(error) => cause = error.to_string(),
            }
        }
        Err(Failure::error(format!("no voter responds: {cause}")))
    }

    async fn status(&self) -> Result<pb::StatusResponse, Failure> {
        let responder = self.first_responding(self.ordered_voters(true)).await?;
        Ok(responder.status)
    }

    /// Waits until the learner has applied all entries that are committed at the time of the call, and returns how long
    /// that took. Fails after `--join-timeout`.
    async fn catch_up(&self) -> Result<Duration, Failure> {
        let committed = self.status().await?.raft_index;
        let began = Instant::now();
        let mut reported = began;
        while self.learner.applied().0 < committed {
            if reported.elapsed() > LINE_PERIOD {
                reported = Instant::now();
                let applied = self.learner.applied();
                let url = &self.options.peer_url;
                diag!(
                    "The learner is at index {applied} of {committed}. The leader's log says whether its snapshot reaches {url}."
                );
            }
            if began.elapsed() > self.options.join_timeout {
                return Err(Failure::error(format!(
                    "the learner is at index {} of {committed} after --join-timeout. If the leader's log shows that it \
                     fails to connect to {}, fix that. Otherwise raise --join-timeout",
                    self.learner.applied(),
                    self.options.peer_url
                )));
            }
            sleep((began.elapsed() / 20).max(Duration::from_micros(100))).await;
        }
        Ok(began.elapsed())
    }

    /// Returns the Prometheus metrics text of each voter, followed by that of the learner. The text is empty for a
    /// voter whose metrics can't be fetched.
    async fn scrape(&self) -> Vec<String> {
        let mut pages = join_all(self.voters.iter().map(|voter| self.scrape_voter(voter))).await;
        pages.push(String::from_utf8_lossy(&self.learner.metrics().render()).into_owned());
        pages
    }

    /// Returns the Prometheus metrics text of `voter`, or an empty text if it can't be fetched in time.
    async fn scrape_voter(&self, voter: &Voter) -> String {
        let settings = &self.session.settings;
        match timeout(settings.command_timeout, settings.security.get(&voter.endpoint, "/metrics")).await {
            Ok(Ok(page)) => page,
            Ok(Err(_)) | Err(_) => String::new(),
        }
    }

    async fn hashes(&self) -> Result<Hashes, Failure> {
        for _ in 0..HASH_ATTEMPTS {
            // A follower is preferred, because a member may apply no writes while it computes the hash.
            let Responder { voter, client, .. } = self.first_responding(self.ordered_voters(false)).await?;
            let voter_hash =
                call(client, self.options.join_timeout, pb::HashKvRequest { revision: 0 }).await?;
            // etcd 3.5 has the hashed revision in the header only.
            let revision = match voter_hash.hash_revision {
                0 => voter_hash.header.map_or(0, |header| header.revision),
                revision => revision,
            };
            self.catch_up().await?;
            // HashKV at the compacted revision would return the hash from before that compaction, so use 0 (the
            // latest).
            let at = if revision == voter_hash.compact_revision { 0 } else { revision };
            match self.learner.hash_kv(Revision(at), Connection::default()).await {
                Ok(own) if own.revision.0 == revision && own.compacted.0 == voter_hash.compact_revision => {
                    let agree = own.hash == voter_hash.hash;
                    let member = voter.name.clone();
                    return Ok(Hashes {
                        agree,
                        revision,
                        member,
                        member_hash: voter_hash.hash,
                        learner_hash: own.hash,
                    });
                }
                Ok(_) | Err(Refusal::Compacted) => sleep(SAMPLE_PAUSE).await,
                Err(refusal) => {
                    return Err(Failure::error(format!(
                        "the learner has no hash of revision {revision}: {refusal}"
                    )));
                }
            }
        }
        Err(Failure::error("the learner and the voter had compacted to different revisions at each attempt"))
    }
}

pub fn is_voter(member: &Handle<Production>) -> bool {
    member.view().roster.member(member.id()).is_some_and(|member| !member.learner)
}

/// Sends `request` with the timeout `limit`. After an `Unknown` error, logs in again and retries once, because etcd
/// 3.5's Maintenance service reports an expired token with that code.
async fn call<M: Unary + Copy>(
    client: &Client,
    limit: Duration,
    request: M,
) -> Result<M::Response, CallError> {
    match client.call(Some(limit), Retry::Once, request).await {
        Err(error) if error.code() == Code::Unknown => {
            client.log_in().await?;
            client.call(Some(limit), Retry::Once, request).await
        }
        result => result,
    }
}
