//! A client of simulated members: calls through the shipped handlers, over links that may fail. Its watches are in
//! [`super::stream`].
//!
//! How a request gets to its handler is the host's: `storm` calls the member's router, and `whole` connects to its
//! client port. A request or an answer that is lost leaves the client waiting until it gives up.

use std::{
    collections::BTreeMap,
    future::Future,
    sync::{Arc, Mutex, MutexGuard},
};

use kontiki::{error::Refusal, server::api::Api, wire::etcdserverpb as pb};
use tokio::sync::mpsc;
use tonic::{Status, metadata::AsciiMetadataValue};

use super::visit::Visit;
use crate::{
    base::{
        lock::lock,
        units::{Address, CLIENTS, Micros},
    },
    check::{Excuse, api::refusals},
    cluster::{
        moments::Output,
        probe::Event,
        world::{SimHandle, World},
    },
    drivers::{
        host::{Host, Process, Proof, connection_reset, with_proof},
        reach::{Options, Rpc},
        storm::run_in,
        streams::{Opening, Part},
    },
    history::{Call, Op, Outcome, Reply},
};

/// The user who may do everything.
pub const ROOT: &str = "root";

/// The timeout of the clients that check whether members are alive.
pub(crate) const PATIENCE: Micros = 7_000_000;

/// Keys and values that a client sends with each request.
pub(crate) type Metadata = &'static [(&'static str, &'static str)];

/// Asks to be refused by a member that has no leader.
pub(crate) const WANTS_LEADER: Metadata = &[("hasleader", "true")];

/// How many of a user's last passwords are tried: a change that was not answered may not have been made.
const PASSWORDS_TRIED_MAX: u32 = 3;

/// How often each user's password was asked to change, by anybody.
#[derive(Clone, Debug, Default)]
pub struct Passwords(Arc<Mutex<BTreeMap<String, u32>>>);

impl Passwords {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, u32>> {
        lock(&self.0)
    }

    /// A user's password, by its number.
    fn word(user: &str, number: u32) -> String {
        format!("{user}'s {number}")
    }

    /// The one to begin with.
    pub fn first(user: &str) -> String {
        Self::word(user, 0)
    }

    /// Another one for a user. That of root stays what it is: whoever runs the cluster must be able to.
    pub fn next(&self, user: &str) -> String {
        if user == ROOT {
            return Self::first(user);
        }
        let mut counts = self.lock();
        let count = counts.entry(user.to_owned()).or_insert(0);
        *count += 1;
        Self::word(user, *count)
    }

    /// Those that may be a user's now, the likeliest first.
    fn likely(&self, user: &str) -> Vec<String> {
        let newest = self.lock().get(user).copied().unwrap_or(0);
        let oldest = (newest + 1).saturating_sub(PASSWORDS_TRIED_MAX);
        let mut numbers: Vec<u32> = (oldest..=newest).rev().collect();
        if oldest > 0 {
            numbers.push(0);
        }
        numbers.into_iter().map(|number| Self::word(user, number)).collect()
    }
}

/// Who a client is.
#[derive(Clone, Debug, Default)]
struct Session {
    /// Whom it logs in as when it is asked to; nobody if there is none.
    user: Option<String>,
    token: Option<String>,
    /// Before that it does not try to log in again: nobody knew it.
    again: Micros,
}

/// How long a client whom nobody knows waits before it tries to log in again.
const LOG_IN_PAUSE: Micros = 2_000_000;

/// A client. Clones are the same one.
#[derive(Clone)]
pub struct Client<H: Host> {
    pub(super) world: World<H>,
    /// Its number.
    pub number: u32,
    /// How long it waits for an answer.
    pub patience: Micros,
    passwords: Passwords,
    /// Whether it shows a certificate with its user's name. It never logs in then.
    certified: bool,
    metadata: Metadata,
    session: Arc<Mutex<Session>>,
}

impl<H: Host> Client<H> {
    /// A client with a number of its own.
    pub fn new(world: World<H>, number: u32, patience: Micros) -> Self {
        let (passwords, session) = (Passwords::default(), Arc::default());
        Self { world, number, patience, passwords, certified: false, metadata: &[], session }
    }

    /// The same client, who can log in with one of these passwords.
    #[must_use]
    pub fn knowing(self, passwords: Passwords) -> Self {
        Self { passwords, ..self }
    }

    /// The same client, who shows certificates or logs in.
    #[must_use]
    pub fn certified(self, certified: bool) -> Self {
        Self { certified, ..self }
    }

    /// The same client, who waits so long for answers.
    #[must_use]
    pub fn patient(&self, patience: Micros) -> Self {
        Self { patience, ..self.clone() }
    }

    /// The same client, who sends this with its calls and with the streams of [`super::api`].
    pub(crate) fn sending(&self, metadata: Metadata) -> Self {
        Self { metadata, ..self.clone() }
    }

    pub(crate) fn wants_leader(&self) -> bool {
        self.metadata == WANTS_LEADER
    }

    /// A request without its message.
    pub(super) fn envelope(&self, proof: Option<Proof>) -> tonic::Request<()> {
        self.special_envelope(proof.as_ref()).unwrap_or_else(|| with_proof((), proof.as_ref()))
    }

    /// Like [`Self::envelope`]; None if the request has only `proof`, in its usual form.
    fn special_envelope(&self, proof: Option<&Proof>) -> Option<tonic::Request<()>> {
        let usual = || (!self.metadata.is_empty()).then(|| with_proof((), proof));
        let mut envelope = self.unusual_envelope(proof).or_else(usual)?;
        for (key, value) in self.metadata {
            envelope.metadata_mut().insert(*key, AsciiMetadataValue::from_static(value));
        }
        Some(envelope)
    }

    /// Another client, who knows the same passwords and has not logged in.
    pub(super) fn other(&self, number: u32) -> Self {
        Self::new(self.world.clone(), number, self.patience).knowing(self.passwords.clone())
    }

    /// From now on it is this user, or nobody, as soon as somebody asks.
    pub fn become_user(&self, user: Option<String>) {
        *self.session() = Session { user, token: None, again: 0 };
    }

    /// The same client, who is `user` by this token, or else by a certificate.
    pub(super) fn showing(self, user: Option<String>, token: Option<String>) -> Self {
        let certified = token.is_none();
        *self.session() = Session { user, token, again: 0 };
        self.certified(certified)
    }

    /// A client that is root as soon as somebody asks.
    #[must_use]
    pub fn as_root(self) -> Self {
        self.become_user(Some(ROOT.to_owned()));
        self
    }

    fn session(&self) -> MutexGuard<'_, Session> {
        lock(&self.session)
    }

    /// A password for a user who is to be added, or to change it.
    pub fn new_password(&self, user: &str) -> String {
        self.passwords.next(user)
    }

    /// Whether it is a user, as soon as somebody asks.
    pub fn is_somebody(&self) -> bool {
        self.session().user.is_some()
    }

    /// What it shows, and whose that is.
    pub fn shown(&self) -> (Option<Proof>, Option<String>) {
        let session = self.session();
        let proof = match self.certified {
            true => session.user.clone().map(Proof::Certificate),
            false => session.token.clone().map(Proof::Token),
        };
        let user = session.user.clone().filter(|_| proof.is_some());
        (proof, user)
    }

    /// Calls a member, and notes it in the history. Asked who it is, it logs in and tries once more.
    pub async fn call(&self, member: Address, call: impl Into<Call>) -> Outcome {
        let call = call.into();
        let outcome = self.call_once(member, call.clone()).await;
        if self.would_pass(member, &outcome).await { self.call_once(member, call).await } else { outcome }
    }

    /// Whether the call was refused for want of a token that it has got now.
    pub async fn would_pass(&self, member: Address, outcome: &Outcome) -> bool {
        let (Outcome::Refused { message, .. } | Outcome::Unknown(message)) = outcome else { return false };
        asks_who(message) && self.log_in(member).await
    }

    /// Gets a token, if it is to be somebody.
    pub async fn log_in(&self, member: Address) -> bool {
        let Some(user) = self.session().user.clone().filter(|_| !self.certified) else { return false };
        if self.world.host.now() < self.session().again {
            return false;
        }
        for password in self.passwords.likely(&user) {
            let request = pb::AuthenticateRequest { name: user.clone(), password };
            match self.call_once(member, request.into()).await {
                Outcome::Ok(Reply::Authenticate(reply)) => {
                    let mut session = self.session();
                    // It may have become somebody else meanwhile.
                    if session.user.as_ref() == Some(&user) {
                        session.token = Some(reply.token);
                    }
                    return true;
                }
                Outcome::Refused { message, .. } if message == Refusal::AuthFailed.to_string() => {}
                Outcome::Refused { .. } | Outcome::Unknown(_) | Outcome::Ok(_) => return false,
            }
        }
        self.session().again = self.world.host.now() + LOG_IN_PAUSE;
        false
    }

    /// Notes what a member does for it by itself, whenever that may be; gives the note's number.
    pub fn note_done_for(&self, member: Address, call: Call) -> u64 {
        let (start, user) = (self.world.time(), self.shown().1);
        self.world.record(|history| {
            let id = history.ops.len() as u64;
            let outcome = Outcome::Unknown(Outcome::NOTE.into());
            let client = self.number;
            history.ops.push(Op { id, client, member, user, start, end: None, call, outcome });
            id
        })
    }

    /// It has turned out what exactly the member did for a note.
    pub(super) fn note_was(&self, note: u64, call: Call) {
        self.world.record(|history| history.ops.get_mut(note as usize).map(|op| op.call = call));
    }

    /// It has turned out that the member did not do what was noted.
    pub fn note_undone(&self, note: u64) {
        let end = self.world.time();
        self.world.record(|history| {
            if let Some(op) = history.ops.get_mut(note as usize) {
                op.end = Some(end);
                op.outcome = Outcome::Refused { code: 1, message: "it was not needed".into() };
            }
        });
    }

    /// Calls a member once, whoever the client is.
    pub async fn call_once(&self, member: Address, call: Call) -> Outcome {
        let noted = self.note_call(member, &call);
        let answer = self.within(self.exchange(member, call, self.shown().0)).await;
        self.note_answer(noted, answer)
    }

    /// Sends a request that must be refused. The history does not get it: to most oracles it would be a change that
    /// may have been made.
    pub(super) async fn call_unrecorded(&self, member: Address, call: Call) {
        let (probe, client, name) = (&self.world.probe, self.number, call.name());
        let answer = self.within(self.exchange(member, call, self.shown().0)).await;
        let error =
            answer.and_then(Result::err).map(|status| status.message().to_owned()).unwrap_or_default();
        probe.fold(error.as_bytes());
        probe.event(|| Event::Watch { client, text: format!("unrecorded {name} at {member}: {error}") });
        if asks_who(&error) {
            self.log_in(member).await;
        }
    }

    /// Renews leases on one stream, without waiting in between. In the history each is a call of its own.
    pub async fn renew_together(&self, member: Address, leases: &[i64]) {
        let note = |&id| self.note_call(member, &pb::LeaseKeepAliveRequest { id }.into());
        let noted: Vec<_> = leases.iter().map(note).collect();
        let proof = self.shown().0;
        let exchange = async {
            let (process, api) = self.reach(member).await?;
            let note = |&id| self.world.note_request(member, &pb::LeaseKeepAliveRequest { id }.into());
            let requests: Vec<_> = leases.iter().map(note).collect();
            let arrived = self.world.host.now();
            let renewed = self.world.host.renew(process, member, api, leases.to_vec(), proof).await;
            for (request, renewed) in requests.into_iter().zip(renewed.iter().flatten()) {
                let own = renewed.iter().filter(|_| !self.world.net.has_relayed(member, arrived));
                own.for_each(|renewed| self.world.observer.response(request, &(*renewed).into()));
            }
            self.travel(member, CLIENTS).await;
            renewed
        };
        let answers = self.within(exchange).await.map(|all| all.unwrap_or_else(|status| vec![Err(status)]));
        let mut answers = answers.into_iter().flatten();
        for noted in noted {
            self.note_answer(noted, answers.next().map(|answer| answer.map(Reply::from)));
        }
    }

    /// Notes that a call begins. Gives its place in the history, and its name.
    pub(super) fn note_call(&self, member: Address, call: &Call) -> (u64, &'static str) {
        let world = &self.world;
        let (start, user) = (world.time(), self.shown().1);
        let place = world.record(|history| {
            let id = history.ops.len() as u64;
            history.ops.push(Op {
                id,
                client: self.number,
                member,
                user,
                start,
                end: None,
                call: call.clone(),
                outcome: Outcome::Unknown("the run ended".into()),
            });
            id
        });
        world.probe.event(|| Event::Call {
            op: place,
            client: self.number,
            member,
            text: format!("{call:?}"),
        });
        (place, call.name())
    }

    /// Notes how a call has ended.
    pub(super) fn note_answer(
        &self,
        (place, name): (u64, &'static str),
        answer: Option<Result<Reply, Status>>,
    ) -> Outcome {
        let world = &self.world;
        let outcome = match answer {
            Some(Ok(reply)) => Outcome::Ok(reply),
            // It may have taken its place in the queue by then, which it gives up.
            Some(Err(status))
                if matches!(name, "Lock" | "Campaign")
                    && status.message() == Refusal::TooManyRequests.to_string() =>
            {
                Outcome::Unknown(status.message().into())
            }
            Some(Err(status)) => Outcome::from_status(status.code() as i32, status.message()),
            None => Outcome::Unknown(Outcome::NO_ANSWER.into()),
        };
        let end = world.time();
        match &outcome {
            Outcome::Ok(reply) => world.probe.fold(&reply.encode()),
            Outcome::Refused { message, .. } | Outcome::Unknown(message) => {
                world.probe.fold(message.as_bytes())
            }
        }
        world.probe.outcome(name, &outcome);
        world.probe.event(|| Event::Return { op: place, text: format!("{outcome:?}") });
        world.record(|history| {
            // Not any more, if the history was closed meanwhile.
            if let Some(op) = history.ops.get_mut(place as usize) {
                op.end = Some(end);
                op.outcome = outcome.clone();
            }
        });
        outcome
    }

    pub(crate) async fn within<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.world.host.sleep(self.patience) => None,
        }
    }

    /// Request there, answer back. Never ends if one of them is lost.
    pub(super) async fn exchange(
        &self,
        member: Address,
        call: Call,
        proof: Option<Proof>,
    ) -> Result<Reply, Status> {
        let (process, api) = self.reach(member).await?;
        let (request, arrived) = (self.world.note_request(member, &call), self.world.host.now());
        let visit = Visit::begin(&self.world, member, Some(&call), self.wants_leader());
        let special = self.special_envelope(proof.as_ref());
        let rpc = Rpc::with_options(|| match &special {
            Some(envelope) => Options::of_envelope(envelope),
            None => Options::of_envelope(&with_proof((), proof.as_ref())),
        });
        let answer = if let Some(envelope) = special {
            let (parts, mut coming) = mpsc::channel(1);
            self.world.host.open(process, member, api, Opening::Call(call.clone()), envelope, parts);
            match coming.recv().await {
                Some(Ok(Part::Reply(reply))) => Ok(reply),
                Some(Err(status)) => Err(status),
                Some(Ok(_)) | None => Err(connection_reset()),
            }
        } else {
            self.world.host.call(process, member, api, call.clone(), proof).await
        };
        rpc.answered(&answer);
        self.judge(member, visit, &call, answer.as_ref());
        let own = answer.iter().filter(|_| !self.world.net.has_relayed(member, arrived));
        own.for_each(|reply| self.world.observer.response(request, reply));
        self.world.moments.output(member, Output::Answer);
        self.travel(member, CLIENTS).await;
        answer
    }

    /// Judges an answer as it leaves its member.
    fn judge(&self, member: Address, visit: Option<Visit>, call: &Call, answer: Result<&Reply, &Status>) {
        let world = &self.world;
        let Some(served) = visit.and_then(|visit| visit.so_far(world, Some(call))) else {
            return Excuse::EndedProcess.count();
        };
        let refusal = refusals::wrong(call, served.request_bytes_max, answer.err());
        if let Some((rule, wrong)) =
            refusal.map(|wrong| ("api/refusal", wrong)).or_else(|| served.call(call, answer))
        {
            let (at, number, name) = (world.time(), self.number, call.name());
            world.fail(format!("{rule} at {at}: client {number}'s {name} at member {member}: {wrong}"));
        }
    }

    /// Runs `work` on a member's handle, in its process, as a request would be. None if no response arrives.
    pub(super) async fn in_member<F>(
        &self,
        member: Address,
        work: impl FnOnce(SimHandle<H>) -> F,
    ) -> Option<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let exchange = async {
            let (process, _) = self.reach(member).await.ok()?;
            let work = work(self.world.handle(member)?);
            let done = run_in(&self.world.host, process, async move { Ok(work.await) }).await.ok();
            self.travel(member, CLIENTS).await;
            done
        };
        self.within(exchange).await.flatten()
    }

    /// The way of a request to a member's services.
    pub(super) async fn reach(&self, member: Address) -> Result<(Process, Api<SimHandle<H>>), Status> {
        self.travel(CLIENTS, member).await;
        self.world.api(member).ok_or_else(|| Status::unavailable(Outcome::UNDELIVERED))
    }

    /// A way over a link; without end if the link is cut or loses what travels.
    pub(crate) async fn travel(&self, from: Address, to: Address) {
        match self.world.net.passage(from, to) {
            Some(delay) => self.world.net.travel(delay).await,
            None => std::future::pending().await,
        }
    }
}

/// Whether a refusal is for want of a token, or of a newer one.
pub fn asks_who(message: &str) -> bool {
    // Some methods name another service in front.
    const ASKED: [Refusal; 3] = [Refusal::UserEmpty, Refusal::InvalidAuthToken, Refusal::AuthOldRevision];
    let core = |text: String| text.trim_start_matches("etcdserver: ").to_owned();
    ASKED.iter().any(|refusal| message.contains(&core(refusal.to_string())))
}
