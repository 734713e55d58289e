//! The preflight step of `ctl trial`. It checks that the cluster and this machine are ready for a temporary learner,
//! and describes the cost for the user to confirm. It changes nothing in the cluster.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tonic::Code;

use super::options::{NAME, Options};
use crate::{
    cli::{
        ctl::{Session, client::Retry, requests::status_of},
        fail::{Failure, Outcome},
    },
    error::Refusal,
    go,
    membership::urls::Url,
    server::{
        api::version::Version,
        net::{Socket, Tls},
        peer::version_of,
        process::trial,
        settings::ReportedVersion,
    },
    storage::{Disk as _, OsDisk},
    wire::etcdserverpb as pb,
};

/// The disk space in bytes that the learner needs for its WAL and as a safety margin, in addition to the copies of the
/// database.
const SPARE_BYTES: u64 = 700_000_000;
/// The learner's peak disk use as a multiple of the leader's database size. While it converts etcd's snapshot, it holds
/// the snapshot file, the rows extracted from it, and the backend built from those rows.
const COPIES: u64 = 3;

#[derive(Deserialize, Serialize)]
pub struct Voter {
    pub id: u64,
    pub name: String,
    /// A client URL at which this voter has responded to a Status request.
    pub endpoint: String,
}

pub struct Plan {
    /// The cluster's voting members, with the leader first.
    pub voters: Vec<Voter>,
    leader: pb::StatusResponse,
    /// The number of members before the trial, including learners.
    members: usize,
    disk_bytes: u64,
}

pub async fn make(session: &Session, options: &Options, dir: &Path) -> Result<Plan, Failure> {
    let (config, _) = options.learner_config(dir)?;
    check_user(session).await?;
    let members = match session.member_list(true).await {
        Ok(response) => response.members,
        Err(error) => return Err(Failure::error(format!("failed to list the members: {error}"))),
    };
    check_members(&members, options, config.learners_max)?;
    let tls = trial::check(&config)
        .await
        .map_err(|fault| Failure::error(format!("the learner can't start: {fault}")))?;
    check_certificate(&tls, &options.peer_url)?;

    let mut found = BTreeMap::new();
    for endpoint in &session.settings.endpoints {
        // The member may still respond at its own client URLs.
        let _ = probe(session, endpoint, &mut found).await;
    }
    let mut voters = Vec::new();
    let mut leader = None;
    for member in members.iter().filter(|member| !member.is_learner) {
        let (endpoint, status) = healthy_status(session, member, &mut found).await?;
        check_peer(session, &tls, member).await?;
        voters.push(Voter { id: member.id, name: member.name.escape_debug().to_string(), endpoint });
        if leader.is_none() && status.leader == member.id {
            leader = Some(status);
        }
    }
    let leader = leader.ok_or_else(|| Failure::error("the leader has just changed: try again"))?;
    voters.sort_by_key(|voter| (voter.id != leader.leader, voter.name.clone()));

    let disk_bytes = leader.db_size.unsigned_abs().saturating_mul(COPIES).saturating_add(SPARE_BYTES);
    let parent_dir = options.dir.display();
    let free = OsDisk
        .room(dir)
        .map_err(|error| Failure::error(format!("statfs {parent_dir}: {}", go::io_text(&error))))?;
    if free < disk_bytes {
        let needed = go::human_size(disk_bytes);
        let free = go::human_size(free);
        return Err(Failure::error(format!(
            "the learner needs up to {needed}, and {parent_dir} has {free} free: give another --dir"
        )));
    }
    Ok(Plan { voters, leader, members: members.len(), disk_bytes })
}

/// Fails if the user lacks the root role, which membership changes require. It tests this with RoleList, which requires
/// the same role. Other errors are left for later checks to explain.
async fn check_user(session: &Session) -> Outcome {
    match session.call(Retry::Once, pb::AuthRoleListRequest {}).await {
        Err(error) if error.code() == Code::PermissionDenied || error.is_refusal(Refusal::UserEmpty) => {
            Err(Failure::error(format!("{error}; a trial needs a --user with the role root")))
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Fails if the members would reject the learner's certificate when they connect to `url`.
fn check_certificate(tls: &Tls, url: &Url) -> Outcome {
    if !url.scheme().is_tls() {
        return Ok(());
    }
    tls.check_server_certificate(url.host()).map_err(|why| {
        Failure::error(format!(
            "the members could not connect to the learner at {url} ({why}): after --, give a --peer-cert-file that is \
             valid for a server at that host"
        ))
    })
}

fn check_members(members: &[pb::Member], options: &Options, learners_max: usize) -> Outcome {
    let url = options.peer_url.to_string();
    for member in members {
        let id = member.id;
        let has_url = member.peer_ur_ls.contains(&url);
        // A learner that has not started yet has no name, so only its URL identifies it.
        let is_of_trial = member.name == NAME || (member.name.is_empty() && has_url);
        let problem = if member.is_learner && is_of_trial {
            format!(
                "learner {id:x} belongs to another trial; unless that still runs, run `member remove {id:x}`"
            )
        } else if has_url {
            format!("{url} is the peer URL of member {id:x}: give another --peer-url")
        } else if member.name.is_empty() {
            format!(
                "member {id:x} was added and has not started: unless it is about to, run `member remove {id:x}`"
            )
        } else if !options.peer_url.scheme().is_tls()
            && member.peer_ur_ls.iter().all(|url| url.starts_with("https:"))
        {
            format!(
                "the members use TLS, and would send all data to {url} without it: give an https --peer-url"
            )
        } else {
            continue;
        };
        return Err(Failure::error(problem));
    }
    if members.iter().filter(|member| member.is_learner).count() >= learners_max {
        return Err(Failure::error(format!(
            "the cluster has reached --max-learners={learners_max}: if the members have a higher limit, give the \
             same one after --. Otherwise wait until a learner is promoted"
        )));
    }
    Ok(())
}

/// Maps the id of each member that has responded to the endpoint at which it did, and to its Status response.
type Found = BTreeMap<u64, (String, pb::StatusResponse)>;

async fn probe(session: &Session, endpoint: &str, found: &mut Found) -> Outcome {
    let status = status_of(session, &session.client.for_endpoint(endpoint)).await?;
    found.insert(status.header.map_or(0, |header| header.member_id), (endpoint.into(), status));
    Ok(())
}

async fn healthy_status(
    session: &Session,
    member: &pb::Member,
    found: &mut Found,
) -> Result<(String, pb::StatusResponse), Failure> {
    let name = member.name.escape_debug();
    let mut cause =
        if member.client_ur_ls.is_empty() { Some("it has published none".to_owned()) } else { None };
    // A member's own URLs are preferred: a given endpoint may be a load balancer.
    for url in &member.client_ur_ls {
        cause = probe(session, url, found).await.err().and_then(|failure| failure.text);
    }
    match found.remove(&member.id) {
        Some((endpoint, status)) if status.errors.is_empty() => Ok((endpoint, status)),
        Some((_, status)) => Err(Failure::error(format!(
            "a trial needs a healthy cluster, and member {name} reports: {}",
            status.errors.join(", ").trim()
        ))),
        None => Err(Failure::error(format!(
            "member {name} gives no status at its client URLs ({}): a trial needs all voters; if this one has another \
             address, add that to --endpoints",
            cause.as_deref().unwrap_or("another member responds there")
        ))),
    }
}

/// Connects to the peer URLs of `member` as the learner will. Checks that the member runs a supported etcd version, and
/// that the cluster version is not lower.
async fn check_peer(session: &Session, tls: &Arc<Tls>, member: &pb::Member) -> Outcome {
    let name = member.name.escape_debug();
    let versions = match version_of(tls, &member.peer_ur_ls, session.settings.command_timeout).await {
        Ok(versions) => versions,
        Err(error) => {
            let remedy = peer_remedy(session, member).await;
            return Err(Failure::error(format!(
                "the learner can't reach member {name} at {error}. {remedy}"
            )));
        }
    };
    let server = Version::of_target(&versions.server);
    let text = versions.server.escape_debug();
    if server < Some(Version::OLDEST) || server > Version::of_target(ReportedVersion::V3_7.as_str()) {
        return Err(Failure::error(format!(
            "member {name} runs etcd {text}, and Kontiki joins only 3.5 to 3.7"
        )));
    }
    if server > versions.cluster.as_deref().and_then(Version::of_target) {
        return Err(Failure::error(format!(
            "member {name} runs etcd {text}, and the cluster's version is lower: wait until its bootstrap, upgrade or \
             downgrade is complete. The version does not rise while a member runs Kontiki"
        )));
    }
    Ok(())
}

/// Returns advice for the user when the peer URLs of `member` did not respond: to supply peer certificates if a TLS
/// port accepts TCP connections, and otherwise to allow the connection.
async fn peer_remedy(session: &Session, member: &pb::Member) -> &'static str {
    for text in &member.peer_ur_ls {
        let Ok(url) = Url::parse(text) else { continue };
        if !url.scheme().is_tls() {
            continue;
        }
        let connect = Socket::connect(url.host_port(), false, None);
        if let Ok(Ok(_)) = timeout(session.settings.dial_timeout, connect).await {
            return "Give --peer-cert-file, --peer-key-file and --peer-trusted-ca-file after --, from the members' CA";
        }
    }
    "Allow connections from this machine to that address"
}

impl Plan {
    pub fn text(&self, options: &Options) -> String {
        let leader = &self.voters[0].name;
        let version = self.leader.version.escape_debug();
        let url = &options.peer_url;
        let size = go::human_size(self.leader.db_size.unsigned_abs());
        let used = go::human_size(self.leader.db_size_in_use.unsigned_abs());
        let disk = go::human_size(self.disk_bytes);
        // 1 Gbit/s is 125 MB/s.
        let seconds = self.leader.db_size.unsigned_abs().div_ceil(125_000_000);
        let duration = go::format_duration(options.duration);
        let members = self.members;
        let others = self.members - 1;
        let hasher =
            if self.voters.len() == 1 { "the leader, which is the only voter," } else { "one follower" };
        format!(
            "A learner joins at {url} for {duration}. It has no vote and serves no clients.\n\
             The cost to the leader, {leader} (etcd {version}):\n\
             - It sends its database of {size} once, at full speed (about {seconds}s at 1 Gbit/s), or its log if it has all of that.\n\
             - Meanwhile it reuses no freed pages and trims no log, so its file and memory grow with the writes.\n\
             - Then it sends each write to one more member: {members} instead of {others}.\n\
             At the end, {hasher} reads {used} for HashKV, and may apply no writes until it is done.\n\
             This machine needs up to {disk} of disk, for a copy of all data."
        )
    }
}
