//! Decides whether a call is served at all. A learner serves few calls, and a client may ask to be refused while
//! there is no leader.

use std::{future::Future, sync::Arc};

use tonic::{
    Request,
    codegen::http::{HeaderMap, HeaderValue},
};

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
pub(super) fn header<'m>(headers: &'m HeaderMap, name: &str) -> Option<&'m HeaderValue> {
    headers.iter().find(|(key, _)| key.as_str() == name).map(|(_, value)| value)
}

/// Refuses a call that this member may not serve now. The checks come in etcd's order.
pub(super) fn admit<M: MemberApi, T>(
    member: &M,
    request: &Request<T>,
    learner: OnLearner,
) -> Result<(), Refusal> {
    stages::passed(Stage::Receive);
    let headers = request.metadata().as_ref();
    if learner == OnLearner::Refuse && member.is_learner() {
        return Err(Refusal::NotSupportedForLearner);
    }
    if let Some(version) = header(headers, "client-api-version")
        && std::str::from_utf8(version.as_bytes()).is_err()
    {
        return Err(Refusal::InvalidClientApiVersion);
    }
    if wants_leader(headers)
        && request.extensions().get::<HasLeader>().is_none()
        && member.leader().borrow().is_none()
    {
        // Go's client gives up a watch at "no leader". At "server stopped" it tries another endpoint.
        let stopped = member.leader().has_changed().is_err();
        return Err(if stopped { Refusal::Stopped } else { Refusal::NoLeader });
    }
    Ok(())
}

/// Whether the client asked to be refused while there is no leader.
pub(super) fn wants_leader(headers: &HeaderMap) -> bool {
    header(headers, "hasleader").is_some_and(|value| value.as_bytes() == b"true")
}

/// The extension of a request that wants a leader, and has found one on its arrival, here or through a stand-in.
#[derive(Clone, Copy, Debug)]
pub(super) struct HasLeader;

/// The extension of a stream that a stand-in may serve. While the function says that it does, the stream needs no leader here.
#[derive(Clone)]
pub(super) struct Covered(pub Arc<dyn Fn() -> bool + Send + Sync>);

/// Waits until a stream must end, and returns why: the member stops or was removed, or the client wants a leader and
/// there was none for too long.
pub(super) fn cut<M: MemberApi, T>(
    member: &M,
    request: &Request<T>,
) -> impl Future<Output = Refusal> + Send + use<M, T> {
    let (member, wants_leader) = (member.clone(), wants_leader(request.metadata().as_ref()));
    let covered = request.extensions().get::<Covered>().cloned();
    async move {
        let mut leader = member.leader().clone();
        loop {
            let stopped = leader.wait_for(|leader| leader.is_none() && wants_leader).await.is_err();
            if stopped {
                return Refusal::Stopped;
            }
            let lost = async {
                // A stand-in may be lost for a while, as a leader may.
                let (samples, mut uncovered) = (if covered.is_some() { 6 } else { 1 }, 0);
                while uncovered < samples {
                    member.sleep(member.limits().leaderless_max / samples).await;
                    uncovered =
                        if covered.as_ref().is_some_and(|covered| covered.0()) { 0 } else { uncovered + 1 };
                }
            };
            let found = async { leader.wait_for(Option::is_some).await.is_err() };
            tokio::select! {
                biased;
                stopped = found => if stopped { return Refusal::Stopped },
                () = lost => return Refusal::NoLeader,
            }
        }
    }
}
