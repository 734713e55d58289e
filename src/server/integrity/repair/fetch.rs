//! Downloads the snapshot for a self-repair. It requests one from each other member in turn, and accepts only a
//! snapshot whose contents a majority has confirmed.

use std::{collections::BTreeSet, io, path::Path, time::Duration};

use bytes::{BufMut as _, Bytes};

use super::{
    files::{self, Damage},
    lost_id::{self, Candidate},
    space::RepairSpace,
};
use crate::{
    error::{Advice, Fault},
    membership::{Member, Roster, have_quorum_without},
    node::{HistoryId, MemberRecord, Relation},
    raft::Snapshot,
    runtime::{Clock, Entropy, Runtime},
    server::{
        integrity::calls::{CALL_TIMEOUT, Call, Cursor, Request, Response},
        member::{StopReason, fetch_clusters, sorted_urls},
        settings::MemberOptions,
    },
    state,
    storage::{Disk, DiskFile as _, FramesWriter, Paths, snapshot_file, wal::Identity},
    types::{Index, NodeId, Term},
};

/// The timeout for one request for backend rows to the member that supplies the snapshot.
const ROWS_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to wait, in milliseconds, for the member that supplies the snapshot to finish its consistency check. That
/// check reads the data without a rate limit.
const OFFER_TIMEOUT_MS: u64 = 3_600_000;

/// The initial and the maximum pause between two polls of a peer for its snapshot offer.
const POLL_MIN: Duration = Duration::from_millis(20);
const POLL_MAX: Duration = Duration::from_millis(500);

const NO_RESPONSE: &str = "no member of its cluster responds";

/// The number of times that an idempotent request is sent to a peer before the repair gives up on that peer.
const TRIES_MAX: u32 = 3;

/// A snapshot that was downloaded for a repair. Its data is durable in the file [`files::download_path`].
pub(super) struct Fetched {
    pub identity: Identity,
    pub source: NodeId,
    /// The Raft term of the supplying member after it had applied the snapshot's last entry.
    pub term: Term,
    pub history: Option<HistoryId>,
    pub snapshot: Snapshot,
    /// The size of the snapshot's rows in bytes.
    pub bytes: u64,
}

/// A peer's offer of a snapshot; see [`Response::Offer`].
struct Offer {
    term: Term,
    history: Option<HistoryId>,
    snapshot: Snapshot,
    bytes: u64,
}

/// Why an attempt to fetch a repair snapshot failed.
pub(super) enum Failure {
    /// No peer has committed a consistency check for the repair, so another attempt is cheap. The text gives the
    /// reason.
    Later(String),
    /// The peers have read all their data for a consistency check, but no snapshot resulted, so another attempt is
    /// expensive. The text gives the reason.
    Wasted(String),
    /// The snapshot could not be written to this member's disk.
    Local(Fault),
    /// This member's id is lost, and no peer lists a member with its name and peer URLs. The peers that responded may
    /// be lagging.
    Unlisted,
    /// The other voters are too few to form a majority without this member, so a repair is impossible.
    NoQuorum,
    Never(StopReason),
}

/// Requests a repair snapshot from each reachable peer in turn, starting at a random one, and downloads the first that
/// is offered.
pub(super) async fn snapshot<R: Runtime>(
    runtime: &R,
    options: &MemberOptions,
    paths: &Paths,
    damage: &mut Damage,
) -> Result<Fetched, Failure> {
    let (identity, mut others) = find_members(runtime, options, damage).await?;
    let first = runtime.entropy().next_u64() as usize % others.len().max(1);
    others.rotate_left(first);

    let disk = runtime.disk();
    disk.create_dir_all(&paths.snap).map_err(|error| local_failure(&paths.snap, error))?;
    // A file left by an earlier attempt may be what fills the disk.
    discard_download(&disk, paths);
    RepairSpace::new(&disk, paths, damage.evidence).require(0, 0).map_err(Failure::Local)?;

    let mut refusals = Vec::new();
    let mut is_wasted = false;
    let commit_max = Duration::from_millis(options.request_timeout_ms()) + CALL_TIMEOUT;
    for member in others {
        let source = Source { runtime, identity, member: &member };
        // This request is sent only once, because each one commits another consistency check.
        let result = match source.call(Call::BeginRepair, commit_max, 1).await {
            Ok(_) => {
                is_wasted = true;
                source.fetch(paths, damage).await
            }
            Err(failure) => Err(failure),
        };
        if result.is_err() {
            discard_download(&disk, paths);
        }
        let Err(Failure::Later(why)) = result else { return result };
        refusals.push(format!("{} ({}): {why}", member.name, member.id));
    }

    let why = refusals.join("; ");
    if is_wasted { Err(Failure::Wasted(why)) } else { Err(Failure::Later(why)) }
}

/// Removes the file of a download, if there is one.
fn discard_download(disk: &impl Disk, paths: &Paths) {
    let _ = disk.remove_file(&files::download_path(paths));
}

/// Returns the peer URLs at which to request the member list: those in the repair marker, or else those in
/// `--initial-cluster`.
fn contacts(options: &MemberOptions, damage: &Damage) -> BTreeSet<Vec<String>> {
    if !damage.contacts.is_empty() {
        return damage.contacts.iter().map(|urls| sorted_urls(urls)).collect();
    }
    options
        .cluster
        .iter()
        .filter(|(name, _)| **name != options.name)
        .map(|(_, urls)| sorted_urls(urls))
        .collect()
}

/// Returns whether `members` include the member `id`, and have no quorum without it.
fn lacks_quorum_without(id: NodeId, members: &[Member]) -> bool {
    members.iter().any(|member| member.id == id) && !have_quorum_without(id, members.iter())
}

/// Fetches the current member lists from the peers. Returns this member's identity, and the other members that
/// responded.
async fn find_members<R: Runtime>(
    runtime: &R,
    options: &MemberOptions,
    damage: &mut Damage,
) -> Result<(Identity, Vec<Member>), Failure> {
    let contacts = contacts(options, damage);
    if contacts.is_empty() {
        return Err(Failure::NoQuorum);
    }
    let responses = fetch_clusters(runtime, contacts, CALL_TIMEOUT).await;
    if responses.is_empty() {
        return Err(retry_later(NO_RESPONSE));
    }
    let Candidate { identity, is_certain } = match damage.identity() {
        Some(identity) => Candidate { identity, is_certain: true },
        None => lost_id::find(&options.name, &options.peer_urls, &responses).ok_or(Failure::Unlisted)?,
    };

    let lists: Vec<_> = responses
        .values()
        .filter(|(cluster, _)| *cluster == identity.cluster)
        .map(|(_, members)| members)
        .collect();
    if !lists.is_empty() && lists.iter().all(|members| lacks_quorum_without(identity.node, members)) {
        return Err(Failure::NoQuorum);
    }

    // The contacts grow even if the id is uncertain, so that the next attempt queries more members.
    let mut others: Vec<Member> = Vec::new();
    for member in lists.into_iter().flatten() {
        if member.id == identity.node {
            continue;
        }
        let urls = sorted_urls(&member.peer_urls);
        if responses.contains_key(&urls) && others.iter().all(|other| other.id != member.id) {
            others.push(member.clone());
        }
        if !damage.contacts.contains(&urls) {
            damage.contacts.push(urls);
        }
    }
    if !is_certain {
        return Err(retry_later("its id is lost, and no majority of the voters has named it"));
    }
    damage.set_identity(identity);
    if others.is_empty() { Err(retry_later(NO_RESPONSE)) } else { Ok((identity, others)) }
}

/// A peer from which the repair requests a snapshot.
struct Source<'a, R> {
    runtime: &'a R,
    identity: Identity,
    member: &'a Member,
}

fn retry_later(why: impl ToString) -> Failure {
    Failure::Later(why.to_string())
}

fn local_failure(path: &Path, error: io::Error) -> Failure {
    Failure::Local(Fault::io(format!("write {}", path.display()), error))
}

impl<R: Runtime> Source<'_, R> {
    /// Waits for the peer's snapshot at the consistency check that it has just committed, verifies that the snapshot
    /// continues this member's history, and downloads it.
    async fn fetch(&self, paths: &Paths, damage: &Damage) -> Result<Fetched, Failure> {
        let Offer { term, history, snapshot, bytes: offered_bytes } = self.offer().await?;
        let last = snapshot.meta.last;
        let roster = Roster::from_snapshot(&snapshot.data).map_err(retry_later)?;
        let published = roster.member(self.identity.node).is_none_or(Member::has_published);
        // The check entry is newer than any entry that this member has applied, so it is not counted.
        let present = MemberRecord { history, applied: last.index.0.saturating_sub(1), published };
        match damage.past.relation_to(&present) {
            Relation::Continues => {}
            Relation::BeforeFork => {
                return Err(retry_later("it has the history from before --force-new-cluster"));
            }
            Relation::Other(evidence) => {
                let cause = format!(
                    "{}. It is not repaired, because the others have another history: {evidence}",
                    damage.cause
                );
                return Err(Failure::Never(StopReason::Failed(Fault::corrupt(format!(
                    "{} If it can't start, `kontiki utl salvage` saves what is left as a backup",
                    Advice::KeepHistory.after(&cause)
                )))));
            }
        }
        if !snapshot.meta.config.contains(self.identity.node) || term < last.term {
            return Err(retry_later("its snapshot does not have this member"));
        }

        let bytes = self.download(paths, damage, last.index, offered_bytes).await?;
        let history = history.or(damage.past.history);
        Ok(Fetched { identity: self.identity, source: self.member.id, term, history, snapshot, bytes })
    }

    async fn offer(&self) -> Result<Offer, Failure> {
        let clock = self.runtime.clock();
        let mut pause = POLL_MIN;
        let until = clock.now().after(OFFER_TIMEOUT_MS);
        while clock.now() < until {
            let (response, payload) = self.call(Call::Offer, CALL_TIMEOUT, TRIES_MAX).await?;
            if let Response::Offer { term, history, bytes } = response {
                let snapshot = snapshot_file::decode_snapshot(payload).map_err(retry_later)?;
                return Ok(Offer { term: Term(term), history, snapshot, bytes });
            }
            clock.sleep(pause).await;
            pause = (2 * pause).min(POLL_MAX);
        }
        Err(retry_later("it takes too long to compare its data"))
    }

    /// Downloads the backend rows of the snapshot at `index` into a snapshot file, which is durable on return.
    /// Returns their size in bytes.
    async fn download(
        &self,
        paths: &Paths,
        damage: &Damage,
        index: Index,
        offered_bytes: u64,
    ) -> Result<u64, Failure> {
        let disk = self.runtime.disk();
        let path = files::download_path(paths);
        let space = RepairSpace::new(&disk, paths, damage.evidence);
        space.require_for_download(offered_bytes, 0).map_err(Failure::Local)?;

        let mut written = 0;
        let mut body = FramesWriter::create(&disk, &path, state::SNAPSHOT_MAGIC).map_err(Failure::Local)?;
        let mut cursor = Some(Cursor::default());
        let mut index_in_rows = None;
        while let Some(from) = cursor {
            let (response, rows) =
                self.call(Call::Rows { index: index.0, from }, ROWS_TIMEOUT, TRIES_MAX).await?;
            let Response::Rows { checksum, next } = response else {
                return Err(retry_later("it sent no rows"));
            };
            if crc32c::crc32c(&rows) != checksum {
                return Err(retry_later("its rows were damaged on the way"));
            }
            if let Some(found) = state::index_in(&state::decode_rows(rows.clone()).map_err(retry_later)?) {
                index_in_rows = Some(found);
            }

            let received = written + rows.len() as u64;
            space.require_for_download(offered_bytes.max(received), written).map_err(Failure::Local)?;
            if !rows.is_empty() {
                body.write_frame(|out| out.put_slice(&rows)).map_err(Failure::Local)?;
            }
            written = received;
            cursor = next;
        }

        if index_in_rows != Some(index) {
            return Err(retry_later("its rows are of another snapshot"));
        }
        let (mut file, _) = body.finish().map_err(Failure::Local)?;
        file.sync().map_err(|error| local_failure(&path, error))?;
        Ok(written)
    }

    async fn call(&self, call: Call, timeout: Duration, tries: u32) -> Result<(Response, Bytes), Failure> {
        let Identity { node, cluster } = self.identity;
        let request = Request { cluster: cluster.0, from: node.0, to: self.member.id.0, call };
        let mut last_error = String::new();
        for _ in 0..tries {
            match request.send(self.runtime, &self.member.peer_urls, timeout).await {
                Ok((Response::Refused(why), _)) => return Err(retry_later(why)),
                Ok((Response::Removed, _)) => {
                    return Err(Failure::Never(StopReason::RemovedBeforeRepair(node)));
                }
                Ok(response) => return Ok(response),
                Err(why) => last_error = why,
            }
        }
        Err(retry_later(last_error))
    }
}
