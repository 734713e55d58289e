//! Authenticates the sender of a request, and checks their permissions. Every gRPC handler reaches the member through a
//! [`Client`].
//!
//! ```text
//!   context ─ token ─► Client ── who ──► authorize, propose, read ──► member
//! ```
//!
//! A proposal carries the user and the auth revision, and is checked when it is applied. A read is checked before it
//! runs, and rejected if permissions changed while it ran. While auth is disabled, all this costs one atomic load and a
//! scan of the headers. Futures that are awaited only while auth is enabled are boxed, so that each request's future
//! stays small.

use std::{
    future::Future,
    sync::{Arc, OnceLock},
};

use tonic::Status;

use super::{
    CommonName, Connection, Header, LocalMember, PasswordDigest, RequestContext, Reservation, Services,
    Stage, WatchClient, WriteError, observe::usage::RequestUsage,
};
use crate::{
    auth::{Need, Who},
    error::Refusal,
    state::{Command, Reply},
    sync::MutexGuard,
    types::KeyRange,
};

/// Whether a call may be served by a member that is a Raft learner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnLearner {
    /// A learner serves the call, as it does for a status request, a serializable read or a snapshot.
    Serve,
    /// A learner rejects the call with etcd's "not supported for learner" error.
    Refuse,
}

/// The handle through which one request's handler accesses the member, with the caller's permissions enforced. Clones
/// share the request's context.
#[derive(Clone)]
pub(crate) struct Client(Arc<Request>);

struct Request {
    services: Arc<Services>,
    context: RequestContext,
    /// The detailed error message, if a write was rejected with [`Refusal::NoSpace`] because it exceeded a prefix
    /// quota.
    over_quota: OnceLock<String>,
    /// The user name and password digest with which a blocking call stays authenticated after its token expires. Set by
    /// [`Client::outlive_token`].
    lasting_user: OnceLock<(String, PasswordDigest)>,
}

impl Client {
    pub fn new(services: Arc<Services>, context: RequestContext) -> Self {
        Self(Arc::new(Request {
            services,
            context,
            over_quota: OnceLock::new(),
            lasting_user: OnceLock::new(),
        }))
    }

    pub fn services(&self) -> &Services {
        &self.0.services
    }

    pub fn member(&self) -> &dyn LocalMember {
        &*self.0.services.member
    }

    pub fn context(&self) -> &RequestContext {
        &self.0.context
    }

    pub fn connection(&self) -> &Connection {
        &self.context().connection
    }

    pub fn usage(&self) -> MutexGuard<'_, RequestUsage> {
        self.context().usage()
    }

    /// Returns the auth token that the client sent, if any.
    pub fn token(&self) -> Option<&str> {
        self.context().token.as_deref()
    }

    /// Returns a response header with the member's current revision. For a relayed request, it names the member that
    /// the client contacted.
    pub fn header(&self) -> Header {
        self.with_endpoint_identity(self.member().header())
    }

    /// Rewrites `header` for a relayed request, so that it has the id and term of the member that the client contacted.
    /// Other requests get `header` unchanged.
    fn with_endpoint_identity(&self, header: Header) -> Header {
        let endpoint = self.context().relayed.as_ref().and_then(|relayed| relayed.endpoint);
        match endpoint {
            Some((member, term)) => Header { member, term, ..header },
            None => header,
        }
    }

    /// Creates an empty memory reservation for this request's response. Values that do not fit in the budget are
    /// deferred, and the response encoder reads them later.
    pub fn reservation(&self) -> Reservation {
        self.services().budget.open(self.connection().clone())
    }

    /// Creates a reservation that bypasses the memory budget, for a response that is known to be small.
    pub fn unmetered_reservation(&self) -> Reservation {
        Reservation::new(None, self.connection().clone())
    }

    fn record_stage_end(&self, stage: Stage, next: Option<Stage>) {
        let micros = self.member().micros();
        self.usage().record_stage_end(stage, micros, next);
    }

    /// Awaits `work`, and attributes the time to the request's `stage`, even if the work fails or the client cancels.
    pub async fn time_stage<T>(&self, stage: Stage, work: impl Future<Output = T>) -> T {
        let micros = self.member().micros();
        self.usage().begin(stage, micros);
        let result = work.await;
        self.record_stage_end(stage, None);
        result
    }

    /// Awaits `wait`, which needs the rest of the cluster and proposes nothing. If this member has no leader meanwhile,
    /// the call may be [redirected](super::redirect). This then fails, and the router replaces the error.
    pub async fn unless_cut_off<T>(
        &self,
        wait: impl Future<Output = Result<T, Refusal>>,
    ) -> Result<T, Refusal> {
        let redirected = async {
            match &self.context().redirect {
                Some(redirect) if !self.context().has_proposed() => {
                    let member = self.member();
                    let sleep_for_hold = || member.sleep(redirect.hold_duration(member.request_timeout()));
                    redirect.wait_until_due(member.leader().clone(), sleep_for_hold).await;
                }
                _ => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            result = wait => result,
            () = redirected => Err(Refusal::NoLeader),
        }
    }

    /// Holds back a write that may be redirected while this member has no leader. Once the write is proposed, it could
    /// only time out.
    async fn await_leader_or_redirect(&self) -> Result<(), Refusal> {
        let may_redirect = self.context().redirect.is_some();
        if !may_redirect || self.member().leader().borrow().is_some() || self.context().has_proposed() {
            return Ok(());
        }
        let mut leader = self.member().leader().clone();
        let has_leader = async {
            match leader.wait_for(Option::is_some).await {
                Ok(_) => Ok(()),
                Err(_) => Err(Refusal::Stopped),
            }
        };
        Box::pin(self.unless_cut_off(has_leader)).await
    }

    /// Runs etcd's admission checks, in etcd's order: rejects a call that a learner may not serve, an invalid client
    /// API version, and a call that requires a leader while there is none.
    pub fn admit(&self, learner: OnLearner) -> Result<(), Refusal> {
        // Validating a token may have to wait until this member has applied the login.
        let next_stage = if self.token().is_some() { Some(Stage::Authorize) } else { None };
        self.record_stage_end(Stage::Receive, next_stage);

        let member = self.member();
        let context = self.context();
        if learner == OnLearner::Refuse && member.is_learner() {
            return Err(Refusal::NotSupportedForLearner);
        }
        if context.client_version.is_none() {
            return Err(Refusal::InvalidClientApiVersion);
        }
        if context.needs_leader() && member.leader().borrow().is_none() {
            // The Go client abandons a watch on "no leader", but tries another endpoint on "server stopped".
            let stopped = member.leader().has_changed().is_err();
            return Err(if stopped { Refusal::Stopped } else { Refusal::NoLeader });
        }
        Ok(())
    }

    /// Authenticates the request by its token or client certificate, and returns the user. Returns the anonymous
    /// default if auth is disabled or the request has no credentials.
    pub async fn who(&self) -> Result<Who, Refusal> {
        if self.member().auth_revision().is_none() {
            return Ok(Who::default());
        }

        if let Some((user, password)) = self.0.lasting_user.get() {
            let users = self.member().users().await;
            if PasswordDigest::of(&users, user) != *password {
                return Err(Refusal::InvalidAuthToken);
            }
            return Ok(Who { user: user.clone(), revision: users.revision() });
        }

        let RequestContext { token, name, token_user, .. } = self.context();
        let validated_by_peer = token_user.get().and_then(|user| user.at(self.member().auth_revision()));
        let who = match (validated_by_peer, token, name) {
            (Some(who), ..) => who,
            (None, Some(token), _) => self.unless_cut_off(self.member().who(token)).await?,
            (None, None, Some(CommonName(name))) => {
                Who { user: name.to_string(), revision: self.member().users().await.revision() }
            }
            (None, None, None) => Who::default(),
        };
        who.user.clone_into(&mut self.usage().user);
        Ok(who)
    }

    /// Keeps a blocking call, such as `Lock`, authenticated after its token expires. The user's current permissions
    /// still apply, and changing the password or deleting the user still fails the call.
    pub async fn outlive_token(&self) -> Result<(), Refusal> {
        // Read the users first: if the token is still valid afterwards, the password can't belong to a later user of
        // that name.
        let users = self.member().users().await;
        let who = self.who().await?;
        if self.token().is_some() && users.enabled() && who.revision == users.revision() {
            self.0.lasting_user.get_or_init(|| (who.user.clone(), PasswordDigest::of(&users, &who.user)));
        }
        Ok(())
    }

    /// Checks that the caller has all permissions in `needs`, and returns the caller's identity. Always succeeds while
    /// auth is disabled.
    pub async fn authorize(&self, needs: &[Need]) -> Result<Who, Refusal> {
        if self.member().auth_revision().is_none() {
            return Ok(Who::default());
        }
        let who = self.who().await?;
        self.member().permits(&who, needs).await?;
        Ok(who)
    }

    /// Checks that the caller may watch `range`, and records the user in `watcher` for later permission checks. Returns
    /// whether the caller was authenticated, which is `false` while auth is disabled.
    pub async fn authorize_watch(&self, watcher: &WatchClient, range: &KeyRange) -> Result<bool, Refusal> {
        let who = self.authorize(&[Need::of_watch(range)]).await?;
        if who == Who::default() {
            if let RequestContext { token: None, name: Some(CommonName(name)), .. } = self.context() {
                watcher.user.get_or_init(|| name.to_string());
            }
            return Ok(false);
        }

        // A mirrored watch stream has only its user's name. The digest rules out a later user of that name.
        let relayed_digest = self.context().relayed.as_ref().and_then(|relayed| relayed.password);
        if let Some(relayed_digest) = relayed_digest {
            let users = self.member().users().await;
            if relayed_digest != PasswordDigest::of(&users, &who.user) {
                return Err(Refusal::AuthFailed);
            }
        }
        watcher.user.get_or_init(|| who.user);
        Ok(true)
    }

    /// Waits until this member has applied every entry that the cluster had committed when the call began, as a
    /// linearizable read requires.
    pub async fn read_barrier(&self) -> Result<(), Refusal> {
        self.usage().record_waiting_for(Stage::Confirm);
        self.unless_cut_off(self.member().read_barrier()).await?;
        self.record_stage_end(Stage::Confirm, None);
        Ok(())
    }

    /// Proposes a command whose reply is small, and waits until it is applied. The caller's permissions are checked at
    /// apply time.
    pub async fn propose(&self, command: Command) -> Result<(Reply, Header), Refusal> {
        self.propose_as(self.who().await?, command).await
    }

    /// Proposes a command like [`Self::propose`], but on behalf of `who`, regardless of the request's credentials.
    pub async fn propose_as(&self, who: Who, command: Command) -> Result<(Reply, Header), Refusal> {
        self.write_as(who, command, &mut self.unmetered_reservation()).await.map_err(|error| {
            if let WriteError::OverQuota(text) = &error {
                self.0.over_quota.get_or_init(|| text.clone());
            }
            error.refusal()
        })
    }

    /// Proposes a command whose reply may be large, and waits until it is applied. The caller must send any deferred
    /// values that end up in `reservation`.
    pub async fn write(
        &self,
        command: Command,
        reservation: &mut Reservation,
    ) -> Result<(Reply, Header), WriteError> {
        self.write_as(self.who().await?, command, reservation).await
    }

    async fn write_as(
        &self,
        who: Who,
        command: Command,
        reservation: &mut Reservation,
    ) -> Result<(Reply, Header), WriteError> {
        self.record_stage_end(Stage::Authorize, Some(Stage::Propose));
        self.await_leader_or_redirect().await?;
        let (reply, header) = self.member().write(self.context(), who, command, reservation).await?;
        Ok((reply, self.with_endpoint_identity(header)))
    }

    /// Returns the detailed quota error if one of this request's writes exceeded a prefix quota, and otherwise `status`
    /// unchanged.
    pub fn with_quota_detail(&self, status: Status) -> Status {
        self.0.over_quota.get().map_or(status, Status::resource_exhausted)
    }

    /// Checks the permissions in `needs`, then runs `read` with the user's name. Rejects the result if the auth
    /// revision changed while the read ran.
    pub async fn read<T, F: Future<Output = Result<T, Refusal>>>(
        &self,
        needs: impl FnOnce() -> Vec<Need>,
        read: impl FnOnce(String) -> F,
    ) -> Result<T, Refusal> {
        let (checked_revision, user) = match self.member().auth_revision() {
            None => (None, String::new()),
            Some(revision) => {
                let who = Box::pin(self.authorize(&needs())).await?;
                // If the check accepted a token from an older auth revision, only later changes matter.
                (Some(who.revision.max(revision)), who.user)
            }
        };

        self.record_stage_end(Stage::Authorize, Some(Stage::Read));
        let result = read(user).await?;
        self.record_stage_end(Stage::Read, None);

        let current_revision = self.member().auth_revision();
        if current_revision.is_some() && current_revision != checked_revision {
            return Err(Refusal::AuthOldRevision);
        }
        Ok(result)
    }
}
