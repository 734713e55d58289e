//! Fetches a snapshot that a majority has from one of the other members.

use std::{collections::BTreeSet, time::Duration};

use bytes::{BufMut as _, Bytes};

use super::{
    super::{
        admission::sorted,
        bootstrap,
        calls::{Call, Cursor, QUICK, Request, Response},
    },
    files::{self, Damage},
    identify::others_are_a_quorum,
};
use crate::{
    error::{Fault, REPLACE_OR_SALVAGE},
    membership::Member,
    raft::Snapshot,
    runtime::{Clock, Entropy, Runtime},
    server::settings::MemberOptions,
    state,
    storage::{Disk as _, DiskFile as _, FramesWriter, Paths, snapshot_body, snapshot_file, wal::Identity},
    types::{Index, NodeId, Term},
};

/// The text of the fault of a member that was removed while it was down, after its id.
pub(in super::super) const REMOVED: &str = "was removed from the cluster before it could repair itself";

/// How long a source may take for rows.
const ROWS_MAX: Duration = Duration::from_secs(60);

/// How long a source may take to compare its contents. They are read at full speed.
const OFFER_MAX_MS: u64 = 3_600_000;

/// The first pause between two requests for the offer, and the longest.
const POLL: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));

/// How often a request that can be repeated is sent before its source is given up.
const TRIES_MAX: u32 = 3;

/// A snapshot whose body is durable in [`files::arriving`].
pub(super) struct Fetched {
    pub identity: Identity,
    pub source: NodeId,
    /// The source's term after it had applied the snapshot's last entry.
    pub term: Term,
    pub snapshot: Snapshot,
}

/// Why there is no snapshot.
pub(super) enum Failure {
    /// Another attempt may succeed.
    Later(String),
    Never(Fault),
}

/// Asks the other members in turn.
pub(super) async fn snapshot<R: Runtime>(
    runtime: &R,
    options: &MemberOptions,
    paths: &Paths,
    damage: &mut Damage,
) -> Result<Fetched, Failure> {
    let (identity, mut others) = find_members(runtime, options, damage).await?;
    let first = runtime.entropy().next_u64() as usize % others.len().max(1);
    others.rotate_left(first);
    let mut refusals = Vec::new();
    for member in others {
        let source = Source { runtime, identity, member: &member };
        match source.fetch(options, paths, damage).await {
            Err(Failure::Later(why)) => refusals.push(format!("{} ({}): {why}", member.name, member.id)),
            done => return done,
        }
        // It may be what fills the disk. A next attempt replaces it anyway.
        let _ = runtime.disk().remove_file(&files::arriving(paths));
    }
    Err(Failure::Later(refusals.join("; ")))
}

/// Asks for the members as they are now. Returns who this member is, and the others that are up.
async fn find_members<R: Runtime>(
    runtime: &R,
    options: &MemberOptions,
    damage: &mut Damage,
) -> Result<(Identity, Vec<Member>), Failure> {
    let contacts: BTreeSet<_> = damage.contacts.iter().map(|urls| sorted(urls)).collect();
    let heard = bootstrap::ask(runtime, contacts, QUICK).await;
    let is_me = |member: &&Member| {
        // One that has just joined is listed without a name.
        (member.name == options.name || member.name.is_empty())
            && sorted(&member.peer_urls) == sorted(&options.peer_urls)
    };
    let by_flags = heard.values().find_map(|(cluster, members)| {
        Some(Identity { node: members.iter().find(is_me)?.id, cluster: *cluster })
    });
    let silence = || Failure::Later("no member of its cluster responds".into());
    let unlisted = || later("its id is lost, and no member is listed with its --name and its peer URLs");
    let identity = damage
        .identity()
        .or(by_flags)
        .ok_or_else(|| if heard.is_empty() { silence() } else { unlisted() })?;
    damage.set_identity(identity);
    let lists: Vec<_> = heard.values().filter(|(cluster, _)| *cluster == identity.cluster).collect();
    let members =
        || lists.iter().flat_map(|(_, members)| members).filter(|member| member.id != identity.node);
    let is_hopeless = |list: &[Member]| {
        list.iter().any(|member| member.id == identity.node)
            && !others_are_a_quorum(identity.node, list.iter())
    };
    if !lists.is_empty() && lists.iter().all(|(_, list)| is_hopeless(list)) && !damage.can_run {
        return Err(Failure::Never(Fault::corrupt(format!(
            "{}. It cannot be repaired: the other voters are not a majority. {REPLACE_OR_SALVAGE}",
            damage.cause
        ))));
    }
    let mut others: Vec<Member> = Vec::new();
    for member in members() {
        let urls = sorted(&member.peer_urls);
        if heard.contains_key(&urls) && others.iter().all(|other| other.id != member.id) {
            others.push(member.clone());
        }
        if !damage.contacts.contains(&urls) {
            damage.contacts.push(urls);
        }
    }
    if others.is_empty() { Err(silence()) } else { Ok((identity, others)) }
}

/// A member that is asked for its state.
struct Source<'a, R> {
    runtime: &'a R,
    identity: Identity,
    member: &'a Member,
}

fn later(why: impl ToString) -> Failure {
    Failure::Later(why.to_string())
}

impl<R: Runtime> Source<'_, R> {
    async fn fetch(
        &self,
        options: &MemberOptions,
        paths: &Paths,
        damage: &Damage,
    ) -> Result<Fetched, Failure> {
        let commit_max = Duration::from_millis(options.request_timeout_ms()) + QUICK;
        self.call(Call::BeginRepair, commit_max, 1).await?;
        let (term, snapshot) = self.offer().await?;
        let last = snapshot.meta.last;
        if last.index.0 <= damage.applied {
            return Err(Failure::Never(Fault::corrupt(format!(
                "{}. It is not repaired: it had applied index {}, but the others are at {}, so they have another history. \
                 Keep this data directory: if they lost their disks and bootstrapped again, it is the only copy. \
                 `kontiki utl salvage` saves what is left as a backup",
                damage.cause, damage.applied, last.index
            ))));
        }
        if !snapshot.meta.config.contains(self.identity.node) || term < last.term {
            return Err(later("its snapshot does not have this member"));
        }
        self.download(paths, last.index).await?;
        Ok(Fetched { identity: self.identity, source: self.member.id, term, snapshot })
    }

    async fn offer(&self) -> Result<(Term, Snapshot), Failure> {
        let (clock, mut pause) = (self.runtime.clock(), POLL.0);
        let until = clock.now().after(OFFER_MAX_MS);
        while clock.now() < until {
            if let (Response::Offer { term }, file) = self.call(Call::Offer, QUICK, TRIES_MAX).await? {
                return Ok((Term(term), snapshot_file::decode_snapshot(file).map_err(later)?));
            }
            clock.sleep(pause).await;
            pause = (2 * pause).min(POLL.1);
        }
        Err(later("it takes too long to compare its data"))
    }

    /// Writes the rows as the body of a snapshot. Durable on return.
    async fn download(&self, paths: &Paths, index: Index) -> Result<(), Failure> {
        let (disk, path) = (self.runtime.disk(), files::arriving(paths));
        let mut body = FramesWriter::create(&disk, &path, state::SNAPSHOT_MAGIC).map_err(later)?;
        let (mut cursor, mut found) = (Some(Cursor::default()), None);
        while let Some(from) = cursor {
            let answer = self.call(Call::Rows { index: index.0, from }, ROWS_MAX, TRIES_MAX).await?;
            let (Response::Rows { checksum, next }, rows) = answer else {
                return Err(later("it sent no rows"));
            };
            if crc32c::crc32c(&rows) != checksum {
                return Err(later("its rows were damaged on the way"));
            }
            found = state::index_in(&state::decode_rows(rows.clone()).map_err(later)?).or(found);
            snapshot_body::check_room(&disk, &paths.snap).map_err(later)?;
            if !rows.is_empty() {
                body.frame(|out| out.put_slice(&rows)).map_err(later)?;
            }
            cursor = next;
        }
        if found != Some(index) {
            return Err(later("its rows are of another snapshot"));
        }
        let synced = body.end().map_err(later)?.0.sync();
        synced.map_err(|error| later(Fault::io(format!("write {}", path.display()), error)))
    }

    async fn call(&self, call: Call, timeout: Duration, tries: u32) -> Result<(Response, Bytes), Failure> {
        let Identity { node, cluster } = self.identity;
        let request = Request { cluster: cluster.0, from: node.0, to: self.member.id.0, call };
        let mut silence = String::new();
        for _ in 0..tries {
            match request.send(self.runtime, &self.member.peer_urls, timeout).await {
                Ok((Response::Refused(why), _)) => return Err(later(why)),
                Ok((Response::Removed, _)) => {
                    return Err(Failure::Never(Fault::Refused(format!(
                        "member {node} {REMOVED}: move its data directory aside, and add it again (member add)"
                    ))));
                }
                Ok(answer) => return Ok(answer),
                Err(why) => silence = why,
            }
        }
        Err(later(silence))
    }
}
