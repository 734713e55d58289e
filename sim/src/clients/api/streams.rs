//! Opens and checks response streams: `RangeStream`, `Snapshot` (backups), and idle watch and keep-alive streams. The
//! `WholeApi` workload uses all of them, and other parts of the simulator take backups through this module.

use std::path::Path;

use kontiki::{
    error::Fault,
    interchange::{bbolt::Database, check_version},
    storage::{Disk as _, DiskFile as _, MemDisk, OpenMode},
    wire::etcdserverpb as pb,
};
use tokio::sync::mpsc;
use tonic::Status;

use super::ApiClient;
use crate::{
    base::units::{Address, CLIENTS, Micros},
    check::{
        Exemption,
        api::{
            answers::{COMPACTED, NO_LEADER, Served},
            refusals,
            streams::{join_backup, join_range},
        },
    },
    clients::{
        client::{Client, asks_who},
        visit::Visit,
    },
    cluster::{knobs::is_memory_small, probe::Event},
    drivers::{
        host::{Host, connection_reset},
        streams::{Opening, Part},
    },
    history::{Call, Reply},
};

/// The maximum number of characters of a stream message that the trace shows.
const TRACED_CHARS_MAX: usize = 2_000;

/// Approximately how long a real member waits before it closes the connection of a stalled reader that blocks other
/// clients.
const EVICTED_AFTER: Micros = 2_500_000;

/// The client's end of a response stream from a member.
pub(crate) struct Incoming<H: Host> {
    client: Client<H>,
    member: Address,
    opening: Opening,
    parts: mpsc::Receiver<Result<Part, Status>>,
    visit: Option<Visit<H>>,
    /// Whether the stream has delivered its first message or error.
    admitted: bool,
}

impl<H: Host> Incoming<H> {
    /// Opens a stream. None if the member can't be reached.
    pub async fn open(client: &Client<H>, member: Address, opening: Opening) -> Option<Self> {
        // Read the credentials at the time of sending, since the client may log in while the request is in flight.
        let world = &client.world;
        let proof = client.shown().0;
        let (process, api) = client.within(client.reach(member)).await?.ok()?;
        let call = if let Opening::RangeStream(range) = &opening { Some(range.clone().into()) } else { None };
        let visit = Visit::begin(world, member, call.as_ref(), client.wants_leader());
        let (sender, parts) = mpsc::channel(1);
        world.host.open(process, member, api, opening.clone(), client.envelope(proof), sender);
        Some(Self { client: client.clone(), member, opening, parts, visit, admitted: false })
    }

    /// Receives, traces and checks the next message at the moment it leaves the member, without network delay. Don't
    /// call it again after the stream's end or an error.
    pub async fn leaving(&mut self) -> Result<Part, Status> {
        let part = self.parts.recv().await.unwrap_or_else(|| Err(connection_reset()));
        let probe = &self.client.world.probe;
        let client = self.client.number;
        let text = || format!("{:?} at {}: {part:?}", self.opening, self.member);
        probe.event(|| Event::Watch { client, text: text().chars().take(TRACED_CHARS_MAX).collect() });
        probe.fold(part.as_ref().err().map_or("", Status::message).as_bytes());
        let status = part.as_ref().err();
        let cut = status.is_some_and(|status| refusals::is(status, NO_LEADER));
        if let Some(served) = self.served()
            && (!self.admitted || cut)
        {
            self.fail_if("api/has-leader", served.leader(status));
        }
        if let (Some(served), Ok(Part::Reply(reply))) = (self.served(), &part) {
            self.fail_if("api/header", served.header(reply.header()));
        }
        self.admitted = true;
        part
    }

    /// Receives the next message of the stream, including the network delay. Returns `None` if the client times out.
    pub async fn next(&mut self) -> Option<Result<Part, Status>> {
        let client = self.client.clone();
        let next = async {
            let part = self.leaving().await;
            client.travel(self.member, CLIENTS).await;
            part
        };
        client.within(next).await
    }

    /// Returns the member's state at the opening of the stream and now, for the API oracle. Returns `None` if the
    /// member's process has exited since.
    pub fn served(&self) -> Option<Served> {
        self.visit.as_ref()?.so_far(&self.client.world, None)
    }

    /// Fails the run with a violation of `rule` if `wrong` contains the description of a problem with this stream.
    pub fn fail_if(&self, rule: &str, wrong: Option<String>) {
        let world = &self.client.world;
        let opening = &self.opening;
        let member = self.member;
        world.fail_if(
            wrong.map(|wrong| format!("{rule} at {}: {opening:?} at member {member}: {wrong}", world.time())),
        );
    }

    /// Logs in if `status` reports a missing or outdated auth token, so that the next request can succeed.
    pub async fn log_in_if_needed(&self, status: &Status) {
        if asks_who(status.message()) {
            self.client.log_in(self.member).await;
        }
    }
}

impl<H: Host> ApiClient<H> {
    /// Sends a random `RangeStream` request and checks the response. The history records it as a `Range` call, with the
    /// chunks joined.
    pub(super) async fn stream_a_range(&self, client: &Client<H>, member: Address) {
        if self.rng.chance(300_000) {
            self.client.call(member, self.requests.fill()).await;
        }
        let mut request = self.requests.range(self.revision(member), 60_000);
        if self.rng.chance(500_000) {
            request.key = vec![0].into();
            request.range_end = vec![0].into();
        }
        let noted = client.record_call(member, &Call::from(request.clone()));
        let Some(mut stream) = Incoming::open(client, member, Opening::RangeStream(request.clone())).await
        else {
            client.record_response(noted, None);
            return;
        };
        let answer = self.read_range(&mut stream, &request).await;
        let status = answer.as_ref().map(|answer| answer.as_ref().err());
        if let (Some(required), Some(status)) = (refusals::required_of_stream(&request), status) {
            stream.fail_if("api/refusal", refusals::unmet(required, status));
        }
        let failed = status.flatten().cloned();
        client.record_response(noted, answer.map(|answer| answer.map(Reply::from)));
        if let Some(status) = failed {
            stream.log_in_if_needed(&status).await;
        }
    }

    async fn read_range(
        &self,
        stream: &mut Incoming<H>,
        request: &pb::RangeRequest,
    ) -> Option<Result<pb::RangeResponse, Status>> {
        let pause = self.pause();
        let mut parts = Vec::new();
        // A reader that stalls forever must not block compactions.
        let disturbed = self.rng.chance(400_000);
        let stalls = self.rng.chance(100_000);
        let failed = loop {
            match stream.next().await? {
                Ok(Part::Range(part)) => parts.push(part),
                Ok(_) => break None,
                Err(status) => break Some(status),
            }
            if parts.len() == 1 && disturbed {
                self.disturb(stream.member).await;
            }
            if stalls && Exemption::StalledReader.applies(is_memory_small()) {
                self.world.host.sleep(EVICTED_AFTER).await;
                return None;
            } else if stalls {
                self.world.until_clients_leave().await;
                return None;
            }
            self.world.host.sleep(if self.world.host.now() < self.until { pause } else { 0 }).await;
        };
        let served = stream.served();
        if let Some(status) = failed {
            let compacted = served.filter(|_| refusals::is(&status, COMPACTED));
            stream.fail_if(
                "api/revision",
                compacted.and_then(|served| served.compacted_under(request.revision)),
            );
            if !parts.is_empty() && refusals::is(&status, COMPACTED) {
                self.world.probe.count("range stream compacted under its reader");
            }
            return Some(Err(status));
        }
        self.world.probe.count(if parts.len() > 1 { "range streamed in parts" } else { "range streamed" });
        let tuning = &self.world.knobs.tuning;
        let joined = join_range(parts, tuning.chunk_keys_max, tuning.chunk_bytes_max);
        let joined = joined.map_err(|wrong| stream.fail_if("api/range-stream", Some(wrong))).ok()?;
        stream.fail_if("api/header", served.and_then(|served| served.header(joined.header.as_ref())));
        Some(Ok(joined))
    }

    /// Opens a watch or keep-alive stream, sends no request on it, and checks that it delivers nothing but an error.
    pub(super) async fn idle(&self, client: &Client<H>, member: Address) {
        let opening = self.rng.pick(&[Opening::IdleWatch, Opening::IdleKeepAlive]).clone();
        let Some(mut stream) = Incoming::open(client, member, opening).await else { return };
        judge::judged!("api/idle");
        let part = tokio::select! {
            biased;
            part = stream.leaving() => part,
            () = self.world.until(self.until) => return,
        };
        stream.fail_if("api/idle", part.ok().map(|part| format!("nothing was asked, and {part:?} came")));
    }
}

/// Downloads a backup from `member`, and waits for `pause` after each chunk. Returns whether the backup arrived
/// complete and valid.
pub(crate) async fn back_up<H: Host>(client: &Client<H>, member: Address, pause: Micros) -> bool {
    fetch_backup(client, member, pause).await.is_some()
}

/// Downloads and verifies a backup from `member`, and waits for `pause` after each chunk. Returns the database file, or
/// `None` if the download failed.
pub(crate) async fn fetch_backup<H: Host>(
    client: &Client<H>,
    member: Address,
    pause: Micros,
) -> Option<Vec<u8>> {
    let mut stream = Incoming::open(client, member, Opening::Snapshot).await?;
    let mut parts = Vec::new();
    loop {
        match stream.next().await {
            Some(Ok(Part::Snapshot(part))) => parts.push(part),
            Some(Ok(_)) => break,
            Some(Err(status)) => {
                stream.log_in_if_needed(&status).await;
                return None;
            }
            None => return None,
        }
        client.world.host.sleep(pause).await;
    }
    let file = join_backup(&parts);
    // The stream ends early, without an error, if the member stops, or loses its leader while the client requires one.
    if file.is_err()
        && Exemption::BackupInterrupted.applies(stream.served().is_none_or(|served| served.leader_changed))
    {
        return None;
    }
    judge::judged!("api/snapshot");
    client.world.probe.count("backup streamed");
    let checked = file.and_then(|file| open_backup(&file).map(|()| file).map_err(|fault| fault.to_string()));
    checked.map_err(|wrong| stream.fail_if("api/snapshot", Some(wrong))).ok()
}

fn open_backup(file: &[u8]) -> Result<(), Fault> {
    let disk = MemDisk::new();
    let path = "/backup";
    let written = disk
        .open(Path::new(path), OpenMode::Truncate)
        .and_then(|mut copy| copy.write_at(0, file).map(|()| copy));
    check_version(
        &Database::open(written.map_err(|error| Fault::io("write the backup", error))?, path)?,
        path,
    )
}
