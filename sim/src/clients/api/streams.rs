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
            refusals,
            responses::{COMPACTED, NO_LEADER, Served},
            streams::{join_backup, join_range},
        },
    },
    clients::{
        client::{Client, is_token_error},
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
        let cluster = &client.cluster;
        let proof = client.proof();
        let (process, api) = client.await_or_time_out(client.travel_to_member(member)).await?.ok()?;
        let call = if let Opening::RangeStream(range) = &opening { Some(range.clone().into()) } else { None };
        let visit = Visit::begin(cluster, member, call.as_ref(), client.wants_leader());
        let (sender, parts) = mpsc::channel(1);
        cluster.host.open(process, member, api, opening.clone(), client.envelope(proof), sender);
        Some(Self { client: client.clone(), member, opening, parts, visit, admitted: false })
    }

    /// Receives, traces and checks the next message at the moment it leaves the member, without network delay. Don't
    /// call it again after the stream's end or an error.
    pub async fn leaving(&mut self) -> Result<Part, Status> {
        let part = self.parts.recv().await.unwrap_or_else(|| Err(connection_reset()));
        let probe = &self.client.cluster.probe;
        let client = self.client.number;
        probe.event(|| {
            let text = format!("{:?} at {}: {part:?}", self.opening, self.member);
            Event::Watch { client, text: text.chars().take(TRACED_CHARS_MAX).collect() }
        });
        let status = part.as_ref().err();
        probe.fold(status.map_or("", Status::message).as_bytes());

        let has_no_leader = status.is_some_and(|status| refusals::is(status, NO_LEADER));
        if let Some(served) = self.served()
            && (!self.admitted || has_no_leader)
        {
            self.fail_if("api/has-leader", served.leader(status));
        }
        if let Some(served) = self.served()
            && let Ok(Part::Reply(reply)) = &part
        {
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
        client.await_or_time_out(next).await
    }

    /// Returns the member's state at the opening of the stream and now, for the API oracle. Returns `None` if the
    /// member's process has exited since.
    pub fn served(&self) -> Option<Served> {
        self.visit.as_ref()?.so_far(&self.client.cluster, None)
    }

    /// Fails the run with a violation of `rule` if `wrong` contains the description of a problem with this stream.
    pub fn fail_if(&self, rule: &str, wrong: Option<String>) {
        let Some(wrong) = wrong else { return };
        let cluster = &self.client.cluster;
        let opening = &self.opening;
        let member = self.member;
        cluster.fail(format!("{rule} at {}: {opening:?} at member {member}: {wrong}", cluster.time()));
    }

    /// Logs in if `status` reports a missing or outdated auth token, so that the next request can succeed.
    pub async fn log_in_if_needed(&self, status: &Status) {
        if is_token_error(status.message()) {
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

        let pending = client.record_call(member, &Call::from(request.clone()));
        let Some(mut stream) = Incoming::open(client, member, Opening::RangeStream(request.clone())).await
        else {
            client.record_response(pending, None);
            return;
        };
        let response = self.read_range(&mut stream, &request).await;

        if let Some(required) = refusals::required_of_stream(&request)
            && let Some(result) = &response
        {
            stream.fail_if("api/refusal", refusals::unmet(required, result.as_ref().err()));
        }
        let failed = match &response {
            Some(Err(status)) => Some(status.clone()),
            Some(Ok(_)) | None => None,
        };
        client.record_response(pending, response.map(|result| result.map(Reply::from)));
        if let Some(status) = failed {
            stream.log_in_if_needed(&status).await;
        }
    }

    async fn read_range(
        &self,
        stream: &mut Incoming<H>,
        request: &pb::RangeRequest,
    ) -> Option<Result<pb::RangeResponse, Status>> {
        let pause = self.draw_pause();
        let mut parts = Vec::new();
        let disturbed = self.rng.chance(400_000);
        // A reader that stalls forever must not block compactions.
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
            if stalls {
                if Exemption::StalledReader.applies(is_memory_small()) {
                    self.cluster.host.sleep(EVICTED_AFTER).await;
                } else {
                    self.cluster.wait_until_clients_leave().await;
                }
                return None;
            }
            let delay = if self.cluster.host.now() < self.until { pause } else { 0 };
            self.cluster.host.sleep(delay).await;
        };

        let served = stream.served();
        if let Some(status) = failed {
            let is_compacted = refusals::is(&status, COMPACTED);
            if is_compacted && let Some(served) = served {
                stream.fail_if("api/revision", served.compacted_under(request.revision));
            }
            if is_compacted && !parts.is_empty() {
                self.cluster.probe.count("range stream compacted under its reader");
            }
            return Some(Err(status));
        }

        self.cluster.probe.count(if parts.len() > 1 { "range streamed in parts" } else { "range streamed" });
        let tuning = &self.cluster.knobs.tuning;
        let joined = match join_range(parts, tuning.chunk_keys_max, tuning.chunk_bytes_max) {
            Ok(joined) => joined,
            Err(wrong) => {
                stream.fail_if("api/range-stream", Some(wrong));
                return None;
            }
        };
        if let Some(served) = served {
            stream.fail_if("api/header", served.header(joined.header.as_ref()));
        }
        Some(Ok(joined))
    }

    /// Opens a watch or keep-alive stream, sends no request on it, and checks that it delivers nothing but an error.
    pub(super) async fn open_idle_stream(&self, client: &Client<H>, member: Address) {
        let opening = self.rng.pick(&[Opening::IdleWatch, Opening::IdleKeepAlive]).clone();
        let Some(mut stream) = Incoming::open(client, member, opening).await else { return };
        judge::judged!("api/idle");
        let part = tokio::select! {
            biased;
            part = stream.leaving() => part,
            () = self.cluster.until(self.until) => return,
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
        client.cluster.host.sleep(pause).await;
    }
    let file = join_backup(&parts);
    // The stream ends early, without an error, if the member stops, or loses its leader while the client requires one.
    if file.is_err()
        && Exemption::BackupInterrupted.applies(stream.served().is_none_or(|served| served.leader_changed))
    {
        return None;
    }
    judge::judged!("api/snapshot");
    client.cluster.probe.count("backup streamed");
    let wrong = match file {
        Ok(file) => match open_backup(&file) {
            Ok(()) => return Some(file),
            Err(fault) => fault.to_string(),
        },
        Err(wrong) => wrong,
    };
    stream.fail_if("api/snapshot", Some(wrong));
    None
}

fn open_backup(file: &[u8]) -> Result<(), Fault> {
    let disk = MemDisk::new();
    let path = "/backup";
    let mut copy = disk
        .open(Path::new(path), OpenMode::Truncate)
        .map_err(|error| Fault::io("write the backup", error))?;
    copy.write_at(0, file).map_err(|error| Fault::io("write the backup", error))?;
    let database = Database::open(copy, path)?;
    check_version(&database, path)
}
