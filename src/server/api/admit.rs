//! Decides whether a call is served at all. A learner serves few calls, and a client may ask to be refused while
//! there is no leader.

use std::future::Future;

use futures_util::future::OptionFuture;
use tokio::sync::watch;
use tonic::{Request, codegen::http::HeaderValue, metadata::MetadataMap};

use super::{MemberApi, Stage, observe::stages};
use crate::error::Refusal;

/// Whether a learner serves a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnLearner {
    /// It does: a status, a serializable read, a snapshot.
    Serve,
    /// It does not.
    Refuse,
}

/// The first value of a header. A request has so few that to look at each is faster than to parse and hash `name`.
pub(super) fn header<'m>(metadata: &'m MetadataMap, name: &str) -> Option<&'m HeaderValue> {
    metadata.as_ref().iter().find(|(key, _)| key.as_str() == name).map(|(_, value)| value)
}

/// Refuses a call that this member may not serve now. The checks come in etcd's order.
pub(super) fn admit<M: MemberApi>(
    member: &M,
    metadata: &MetadataMap,
    learner: OnLearner,
) -> Result<(), Refusal> {
    stages::passed(Stage::Receive);
    if learner == OnLearner::Refuse && member.is_learner() {
        return Err(Refusal::NotSupportedForLearner);
    }
    if let Some(version) = header(metadata, "client-api-version")
        && std::str::from_utf8(version.as_bytes()).is_err()
    {
        return Err(Refusal::InvalidClientApiVersion);
    }
    if wants_leader(metadata) && member.leader().borrow().is_none() {
        // Go's client gives up a watch at "no leader". At "server stopped" it tries another endpoint.
        let stopped = member.leader().has_changed().is_err();
        return Err(if stopped { Refusal::Stopped } else { Refusal::NoLeader });
    }
    Ok(())
}

/// Whether the client asked to be refused while there is no leader.
pub(super) fn wants_leader(metadata: &MetadataMap) -> bool {
    header(metadata, "hasleader").is_some_and(|value| value.as_bytes() == b"true")
}

/// Waits until a stream must end, and returns why: the member stops or was removed, or the client wants a leader and
/// there was none for too long.
pub(super) fn cut<M: MemberApi>(
    member: &M,
    wants_leader: bool,
) -> impl Future<Output = Refusal> + Send + use<M> {
    let member = member.clone();
    async move {
        let mut leader = member.leader().clone();
        loop {
            let stopped = leader.wait_for(|leader| leader.is_none() && wants_leader).await.is_err();
            if stopped {
                return Refusal::Stopped;
            }
            let lost = member.sleep(member.limits().leaderless_max);
            let found = async { leader.wait_for(Option::is_some).await.is_err() };
            tokio::select! {
                biased;
                stopped = found => if stopped { return Refusal::Stopped },
                () = lost => return Refusal::NoLeader,
            }
        }
    }
}

/// The extension of a request whose client another member has found to be a user.
#[derive(Clone, Copy, Debug)]
pub(super) struct Vouched;

/// The extension of a stream that ends when its member has been sick for so long that its client had better open it again.
#[derive(Clone, Debug)]
pub(crate) struct Evictions(pub watch::Receiver<()>);

impl Evictions {
    /// Waits for the next eviction.
    pub(super) async fn next(mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending().await
        }
    }
}

/// [`cut`] for a stream that may also be evicted.
pub(super) fn cut_or_evicted<M: MemberApi, T>(
    member: &M,
    request: &Request<T>,
) -> impl Future<Output = Refusal> + Send + use<M, T> {
    let cut = cut(member, wants_leader(request.metadata()));
    let evicted = OptionFuture::from(request.extensions().get().cloned().map(Evictions::next));
    async move {
        tokio::select! { biased; refusal = cut => refusal, Some(()) = evicted => Refusal::Timeout }
    }
}
