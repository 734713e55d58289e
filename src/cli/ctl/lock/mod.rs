//! Implements `ctl lock` and `ctl elect`. Both put a key into a queue of waiters (see `queue`), and hold the lock or
//! the leadership while their key is the oldest.
//!
//! The key is attached to a lease. This process renews the lease, and revokes it on exit so that the next waiter does
//! not have to wait for it to expire. A holder fails as soon as its key is deleted or its lease may have expired, and
//! terminates the command that it runs under the lock.

mod queue;
mod terminate;

use std::{
    cell::Cell,
    ffi::OsStr,
    io,
    os::unix::{ffi::OsStrExt as _, process::ExitStatusExt as _},
    process::{ExitStatus, Stdio},
    time::Duration,
};

use rustix::process::Signal as Signals;
use tokio::{
    process::Command,
    signal::unix::{Signal, SignalKind},
    time::Instant,
};
use tonic::{Code, Streaming};

use super::{
    Context, Session,
    client::{CallError, Client},
    fail::{Exit, Failure, Outcome, exec_text},
    lease, listen_for,
    log::Logger,
    output::Reply,
};
use crate::{
    cli::words,
    server::net::is_transport,
    types::KeyValue,
    wire::{
        etcdserverpb as pb,
        v3electionpb::{self as election, election_client::ElectionClient},
    },
};

/// The lease TTL in seconds for `lock --ttl=0` and for `elect`, as in etcdctl.
const TTL_DEFAULT: i64 = 60;

/// The longest time between SIGTERM and SIGKILL for a command whose lock is lost. The grace period is a tenth of the
/// lease TTL, up to this limit.
const GRACE_MAX: Duration = Duration::from_secs(2);

/// This process as a waiter for, or holder of, a lock or election. It owns the lease to which its key in the queue is
/// attached.
struct Participant<'s> {
    session: &'s Session,
    lease: i64,
    ttl: Duration,
    /// The earliest time at which the lease can expire, based on its last renewal.
    lease_valid_until: Cell<Instant>,
    interrupts: [Signal; 2],
}

impl<'s> Participant<'s> {
    async fn new(session: &'s Session, ttl: i64) -> Result<Self, Failure> {
        let ttl = if ttl <= 0 { TTL_DEFAULT } else { ttl };
        let request = pb::LeaseGrantRequest { ttl, id: 0 };
        // The TTL counts from the attempt that succeeds. Leases of other attempts have no keys, and expire.
        let grant = async |picked| {
            let requested_at = Instant::now();
            let response = session.client.call_at(picked, &request).await?;
            Ok((requested_at, response))
        };
        let (requested_at, granted) = session.client.hedged(grant).await?;
        let ttl = Duration::from_secs(granted.ttl.unsigned_abs());
        // From here on, an interrupt makes the process leave the queue instead of killing it.
        let interrupts = [listen_for(SignalKind::interrupt())?, listen_for(SignalKind::terminate())?];
        Ok(Self {
            session,
            lease: granted.id,
            ttl,
            lease_valid_until: Cell::new(requested_at + ttl),
            interrupts,
        })
    }

    /// Runs `work` while renewing the lease. Fails if the lease may have expired, and returns `None` after SIGINT or
    /// SIGTERM.
    async fn while_renewing<T>(
        &mut self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<Option<T>, Failure> {
        let Self { session, lease, ttl, lease_valid_until, interrupts: [interrupt, terminate] } = self;
        let lost = renew_until_lost(&session.client, *lease, *ttl, lease_valid_until, Duration::ZERO);
        tokio::select! {
            biased;
            lost = lost => Err(lost),
            done = work => done.map(Some),
            _ = interrupt.recv() => Ok(None),
            _ = terminate.recv() => Ok(None),
        }
    }

    /// Joins the queue of the lock or election `name`, and waits until this process is first. Returns this process's
    /// key, and the Range response that contains it.
    async fn acquire(&mut self, name: &str, value: String) -> Result<(KeyValue, pb::RangeResponse), Failure> {
        let acquiring = queue::acquire(&self.session.client, name, self.lease, words::bytes(&value));
        let acquired = self.while_renewing(async { Ok(acquiring.await?) }).await?;
        acquired.ok_or_else(|| Failure::new(Exit::Error, "context canceled"))
    }

    /// Acquires the lock or leadership `name`, prints the key as `get` would, and holds it until SIGINT or SIGTERM.
    /// Fails if the key or the lease is lost.
    async fn hold(&mut self, name: &str, value: String) -> Outcome {
        let session = self.session;
        let (held, response) = self.acquire(name, value).await?;
        session.print(&Reply::Get { response, value_only: false })?;
        let fail_on_deletion = async { Err(wait_for_deletion(&session.client, &held).await) };
        self.while_renewing::<()>(fail_on_deletion).await?;
        Ok(())
    }

    /// Acquires the lock `name` and holds it while `program` runs, terminating the program if the lock is lost.
    /// Interrupts are not handled here: the program receives them too, and decides whether to exit.
    async fn run(&mut self, name: &str, program: &str, arguments: &[String]) -> Outcome {
        let (held, response) = self.acquire(name, String::new()).await?;
        let revision = response.header.map_or(0, |header| header.revision);

        let mut command = Command::new(words::path(program));
        command.args(arguments.iter().map(|word| words::path(word)));
        // The command must not consume ctl's standard input, which may be a list that a script loops over.
        command.stdin(Stdio::null());
        command.env("ETCD_LOCK_REV", revision.to_string());
        command.env("ETCD_LOCK_KEY", OsStr::from_bytes(&held.key));
        let mut child =
            command.spawn().map_err(|error| Failure::new(Exit::Error, exec_text(program, &error)))?;

        // Nothing is logged while the command runs: it may have filled standard error, and a write would block.
        let client = self.session.client.clone().with_logger(Logger::Silent);
        let grace = GRACE_MAX.min(self.ttl / 10);
        let lost = tokio::select! {
            biased;
            lost = renew_until_lost(&client, self.lease, self.ttl, &self.lease_valid_until, grace) => lost,
            ended = child.wait() => return outcome_of(&ended, program),
            lost = wait_for_deletion(&client, &held) => lost,
        };
        terminate::terminate(child, grace).await;
        diag!("lock lost: terminated the command, because another client may acquire the lock");
        Err(lost)
    }

    /// Revokes the lease, which immediately deletes this process's key from the queue. Does nothing if the lease may
    /// already have expired.
    async fn leave(self) {
        if self.lease_valid_until.get() <= Instant::now() {
            return;
        }
        let request = pb::LeaseRevokeRequest { id: self.lease };
        // If this fails, the lease expires by itself.
        let revoke = self.session.client.call_hedged(request);
        let _ = tokio::time::timeout(self.session.settings.command_timeout, revoke).await;
    }
}

/// Keeps renewing `lease`, and stores in `lease_valid_until` the earliest time at which it can expire. Returns a
/// failure once the cluster reports the lease as expired, or no renewal has succeeded by `margin` before that time.
async fn renew_until_lost(
    client: &Client,
    lease: i64,
    ttl: Duration,
    lease_valid_until: &Cell<Instant>,
    margin: Duration,
) -> Failure {
    loop {
        // Renew a third of the TTL after the last renewal.
        tokio::time::sleep_until(lease_valid_until.get() - (ttl - ttl / 3)).await;
        let Some(renewal) = lease::renew_before(client, lease, lease_valid_until.get() - margin).await else {
            lease_valid_until.set(Instant::now());
            return Failure::new(Exit::Error, "session expired");
        };
        lease_valid_until.set(renewal.sent_at + ttl);
    }
}

/// Waits until the lock holder's key `held` has been deleted, and returns the failure to report.
async fn wait_for_deletion(client: &Client, held: &KeyValue) -> Failure {
    // A rejected read does not show that the key is gone, so retry.
    while queue::wait_until_deleted(client, held).await.is_err() {
        tokio::time::sleep(lease::REOPEN_PAUSE).await;
    }
    Failure::new(
        Exit::Error,
        format!("session expired: key {} was deleted", String::from_utf8_lossy(&held.key)),
    )
}

/// Runs `lock`, which holds the lock until an interrupt, or while the given command runs.
pub async fn lock(context: Context) -> Outcome {
    let [name, command @ ..] = context.flags.args.as_slice() else {
        return Err(Failure::args("lock takes a lock name argument and an optional command to execute"));
    };
    let name = name.clone();
    let command = command.to_vec();
    let ttl = context.flags.int("ttl");
    let session = context.connect().await?;
    let mut participant = Participant::new(&session, ttl).await?;
    let outcome = match command.as_slice() {
        [] => participant.hold(&name, String::new()).await,
        [program, arguments @ ..] => participant.run(&name, program, arguments).await,
    };
    participant.leave().await;
    outcome
}

fn outcome_of(ended: &io::Result<ExitStatus>, program: &str) -> Outcome {
    match ended {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(Failure::of_program(status.code().unwrap_or(255), exit_text(ended, program))),
        Err(_) => Err(Failure::new(Exit::Error, exit_text(ended, program))),
    }
}

/// Formats the exit status of `program`, or the error that kept it from starting, as Go's `os/exec` does.
pub fn exit_text(ended: &io::Result<ExitStatus>, program: &str) -> String {
    let status = match ended {
        Ok(status) => status,
        Err(error) => return exec_text(program, error),
    };
    if let Some(code) = status.code() {
        return format!("exit status {code}");
    }
    let signal = status.signal().unwrap_or_default();
    match Signals::from_named_raw(signal) {
        Some(Signals::HUP) => "signal: hangup".into(),
        Some(Signals::INT) => "signal: interrupt".into(),
        Some(Signals::ABORT) => "signal: aborted".into(),
        Some(Signals::KILL) => "signal: killed".into(),
        Some(Signals::SEGV) => "signal: segmentation fault".into(),
        Some(Signals::TERM) => "signal: terminated".into(),
        _ => format!("signal: signal {signal}"),
    }
}

/// Runs `elect`, which campaigns and then stays leader until an interrupt. With `--listen`, it prints each leader
/// instead.
pub async fn elect(context: Context) -> Outcome {
    let listen = context.flags.is_on("listen");
    let (name, proposal) = match (context.flags.args.as_slice(), listen) {
        ([name], true) => (name.clone(), None),
        ([name, proposal], false) => (name.clone(), Some(proposal.clone())),
        ([_], false) => return Err(Failure::args("no proposal argument but -l not set")),
        ([_, _], true) => return Err(Failure::args("proposal given but -l is set")),
        ([] | [_, _, _, ..], _) => {
            let text = "elect takes one election name argument and an optional proposal argument";
            return Err(Failure::args(text));
        }
    };
    let session = context.connect().await?;
    let Some(proposal) = proposal else { return observe(&session, name).await };
    let mut participant = Participant::new(&session, TTL_DEFAULT).await?;
    let outcome = participant.hold(&name, proposal).await;
    participant.leave().await;
    outcome
}

/// Opens an Observe stream of an election's leaders, retrying indefinitely while the endpoints are unavailable.
async fn open_observe_stream(
    session: &Session,
    request: &election::LeaderRequest,
) -> Result<Streaming<election::LeaderResponse>, Failure> {
    loop {
        let picked = session.client.pick().await;
        let request = session.client.stream_request(&picked, request.clone()).await;
        match ElectionClient::new(picked.channel.clone()).observe(request).await {
            Ok(stream) => return Ok(stream.into_inner()),
            Err(status) if status.code() == Code::Unavailable || is_transport(&status) => {
                session.client.mark_broken(&picked);
            }
            Err(status) => return Err(CallError::from(status).into()),
        }
        tokio::time::sleep(lease::REOPEN_PAUSE).await;
    }
}

/// Returns the next leader from an Observe stream, or `None` if the stream has ended and should be reopened. After an
/// auth error, logs in again and sets `was_refused`; a second such error in a row is returned.
async fn next_leader(
    session: &Session,
    stream: &mut Streaming<election::LeaderResponse>,
    was_refused: &mut bool,
) -> Result<Option<election::LeaderResponse>, CallError> {
    let error = match stream.message().await {
        Ok(leader) => {
            *was_refused = false;
            return Ok(leader);
        }
        Err(status) => CallError::from(status),
    };
    session.client.log_failure(0, &error);
    let is_refused =
        matches!(error.code(), Code::PermissionDenied | Code::Unauthenticated | Code::InvalidArgument);
    let is_refused_again = is_refused && *was_refused;
    *was_refused = is_refused;
    if is_refused_again {
        return Err(error);
    }
    if is_refused {
        // If the login fails, the next stream reports the reason.
        let _ = session.client.log_in().await;
    }
    Ok(None)
}

/// Prints the current leader and each new one, until an interrupt.
async fn observe(session: &Session, name: String) -> Outcome {
    let mut interrupt = listen_for(SignalKind::interrupt())?;
    let mut terminate = listen_for(SignalKind::terminate())?;
    let request = election::LeaderRequest { name: words::bytes(&name) };
    let leaders = async {
        let mut shown = None;
        let mut was_refused = false;
        // A member closes its streams when it stops. A reopened stream starts with the current leader, which may
        // already have been printed.
        loop {
            let mut stream = open_observe_stream(session, &request).await?;
            while let Some(leader) = next_leader(session, &mut stream, &mut was_refused).await? {
                if shown != leader.kv {
                    shown.clone_from(&leader.kv);
                    let kvs = leader.kv.into_iter().collect();
                    let response = pb::RangeResponse { header: leader.header, kvs, ..Default::default() };
                    session.print(&Reply::Get { response, value_only: false })?;
                }
            }
            tokio::time::sleep(lease::REOPEN_PAUSE).await;
        }
    };
    tokio::select! {
        biased;
        outcome = leaders => outcome,
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_status_is_formatted_as_in_go() {
        let text = |status| exit_text(&Ok(ExitStatus::from_raw(status)), "sh");
        assert_eq!((text(3 << 8).as_str(), text(9).as_str()), ("exit status 3", "signal: killed"));
        let denied = Err(io::Error::from_raw_os_error(13));
        assert_eq!(exit_text(&denied, "./x"), "fork/exec ./x: permission denied");
    }
}
