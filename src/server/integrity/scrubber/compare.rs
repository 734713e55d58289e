//! Builds the log entry for a consistency check, and collects the other members' digests (data checksums) at that
//! entry. The scrubber uses the resulting `Verdict` to decide whether this member's data match the majority's.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream::FuturesUnordered};

use crate::{
    knob::Knob,
    membership::{Configuration, Member},
    node::Verdict,
    runtime::{Clock, PeerNet, Runtime},
    server::{
        api::LocalMember as _,
        integrity::{
            calls::{CALL_TIMEOUT, Call, Response},
            checked::CheckedMember,
        },
        member::hooks::CheckView,
    },
    state::{self, Check},
    types::{Index, NodeId},
};

/// The initial and the maximum pause between two polls of a peer whose digest is not ready yet.
const POLL_MIN: Duration = Duration::from_millis(20);
const POLL_MAX: Duration = Duration::from_secs(1);

/// How long to wait, in milliseconds, for the digest of a peer that has not yet applied the consistency check entry.
const BEHIND_MS: Knob<u64> = Knob::new("compare.behind_ms", 5_000, 500..=5_000);

/// The base time, in milliseconds, to wait for a peer that is still computing its digest. `PENDING_FACTOR` times the
/// time that this member would need is added to it.
const PENDING_MS: Knob<u64> = Knob::new("compare.pending_ms", 10_000, 1_000..=10_000);
const PENDING_FACTOR: u64 = 10;

/// The result of comparing this member's data checksum with those of the other members.
pub(super) struct Compared {
    pub verdict: Verdict,
    /// A description of the compared value for log messages, such as "data at index 7".
    pub what: String,
    /// The members whose checksum differs from this member's.
    pub differing: Vec<NodeId>,
    /// Whether all voters have reported a checksum.
    pub is_complete: bool,
    /// Whether all reported digests are equal, and their members form a quorum together with those too damaged to
    /// compute a digest. See [`Verdict::is_unopposed`].
    pub is_unopposed: bool,
}

impl Compared {
    pub fn of(me: NodeId, config: &Configuration, digests: &BTreeMap<NodeId, u64>, what: String) -> Self {
        let differing = digests.iter().filter(|(_, digest)| Some(*digest) != digests.get(&me));
        Self {
            verdict: Verdict::of(me, config, digests),
            what,
            differing: differing.map(|(id, _)| *id).collect(),
            is_complete: config.voters().iter().all(|id| digests.contains_key(id)),
            is_unopposed: false,
        }
    }
}

/// Compares this member's digest `own` for the consistency check at `index` with the other members' digests. Returns as
/// soon as a quorum decides, since waiting for a silent member could let the next check supersede this one. The
/// returned future waits for the remaining members.
pub(super) async fn digests<R: Runtime>(
    handle: &CheckedMember<R>,
    moment: &CheckView<R>,
    index: Index,
    own: u64,
) -> (Compared, impl Future<Output = ()>) {
    let config = state::position(&*moment.view).map(|at| at.config).unwrap_or_default();
    let others =
        config.members().filter(|id| *id != handle.id() && handle.links().capabilities(*id).answers_calls);
    let mut responses: FuturesUnordered<_> =
        others.map(|id| async move { (id, poll_digest(handle, id, index).await) }).collect();

    let mut digests = BTreeMap::from([(handle.id(), own)]);
    let mut damaged = Vec::new();
    while matches!(Verdict::of(handle.id(), &config, &digests), Verdict::Split | Verdict::Unknown)
        && let Some((id, response)) = responses.next().await
    {
        match response {
            Some(Response::Digest(digest)) => {
                digests.insert(id, digest);
            }
            Some(Response::Damaged) => damaged.push(id),
            Some(_) | None => {}
        }
    }

    let mut compared = Compared::of(handle.id(), &config, &digests, format!("data at index {index}"));
    compared.is_unopposed = Verdict::is_unopposed(&config, &digests, &damaged);
    if compared.verdict == Verdict::Agreed {
        handle.stats().checked.contents.set(handle.runtime().clock().unix_millis() / 1000);
    }
    let stragglers = async move { while responses.next().await.is_some() {} };
    (compared, stragglers)
}

/// Polls `member` for its digest of the consistency check at `index`. Returns `None` if the member is disconnected, or
/// takes too long.
async fn poll_digest<R: Runtime>(
    handle: &CheckedMember<R>,
    member: NodeId,
    index: Index,
) -> Option<Response> {
    let clock = handle.runtime().clock();
    let mut pause = POLL_MIN;
    let pending_ms = handle.pending_ms();
    let began = clock.now();
    loop {
        handle.links().active_since(member)?;
        let timeout_ms = match handle.call(member, Call::Digest { index: index.0 }, CALL_TIMEOUT).await {
            Ok(Response::Pending) => pending_ms,
            Ok(Response::Behind) | Err(_) => BEHIND_MS.get(),
            Ok(response) => return Some(response),
        };
        if clock.now().since(began) > timeout_ms {
            return None;
        }
        clock.sleep(pause).await;
        pause = (2 * pause).min(POLL_MAX);
    }
}

impl<R: Runtime> CheckedMember<R> {
    pub(super) fn others(&self) -> Vec<Member> {
        let view = self.view();
        view.roster.members().filter(|member| member.id != self.id()).cloned().collect()
    }

    /// Returns how long to wait for a peer to compute its digest, in milliseconds. The time grows with the size of the
    /// backend.
    pub(super) fn pending_ms(&self) -> u64 {
        let bytes_per_second = self.settings().integrity.scrub_bytes_per_second.clamp(1, 32 << 20);
        let base_ms = PENDING_MS.get();
        let read_ms = self.db_size() * 1000 / bytes_per_second;
        base_ms + PENDING_FACTOR * read_ms
    }

    /// Returns whether any connected peer runs etcd or an earlier release, and so computes no digests.
    pub(super) fn has_peers_without_checks(&self) -> bool {
        let peers = self.links();
        self.others()
            .iter()
            .any(|peer| peers.active_since(peer.id).is_some() && !peers.capabilities(peer.id).answers_calls)
    }

    /// Returns whether digests can be compared at consistency check entries: some peer supports them, and no connected
    /// peer lacks that support.
    pub(super) fn compares_contents(&self) -> bool {
        !self.has_peers_without_checks()
            && self.others().iter().any(|peer| self.links().capabilities(peer.id).answers_calls)
    }

    /// Returns the request id and the encoded log entry for a consistency check.
    pub(super) fn check_entry(&self, check: Check) -> (u64, Bytes) {
        let (id, request) = self.announcement();
        (id, check.append_to(&request))
    }
}
