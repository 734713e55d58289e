//! Implements `ctl trial`, which lets an operator try Kontiki on a running etcd cluster. A temporary Kontiki learner
//! joins the cluster, is compared with the existing members, and is removed again.
//!
//! ```text
//!  the command    plan ── confirmation ── member add ──┬── waits ─────────────────────┬── member remove, delete the data
//!  its child                                           └── joins, measures, reports ──┘
//! ```
//!
//! There are two processes, so that each can clean up if the other is killed. The child runs the same command line,
//! with a [`Job`] in its environment. Its standard input is a pipe, which closes if the parent dies. The parent writes
//! a byte to the pipe to make the child leave the cluster.

mod child;
mod measure;
mod membership;
mod options;
mod plan;
mod report;

use std::{
    io::IsTerminal as _, os::unix::process::CommandExt as _, path::Path, pin::pin, process::Stdio,
    time::Duration,
};

use tokio::{
    io::AsyncWriteExt as _,
    signal::unix::{SignalKind, signal},
};

use self::{child::Job, options::Options};
use super::{Context, Session, client::Client, globals, log::Logger};
use crate::{
    cli::{
        fail::{Exit, Failure, Outcome},
        gnu_flags::Flags,
        output::Format,
        prompt,
        scratch::Scratch,
    },
    go,
    server::process::signals,
    storage::{Disk as _, OsDisk},
};

/// The minimum free space on the learner's disk, in bytes. Below it the trial is aborted, because etcd may be using the
/// same disk.
const FREE_BYTES_MIN: u64 = 256_000_000;

/// How long the child process gets to leave the cluster and exit. After that, the parent removes the learner from the
/// cluster and kills the child.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

pub async fn trial(Context { mut flags }: Context) -> Outcome {
    let options = Options::of(&flags)?;
    let (settings, printer) = globals::resolve(&mut flags, &[]).await?;
    if !matches!(printer.format(), Format::Simple | Format::Table | Format::Json) {
        return Err(Failure::new(Exit::BadFeature, "trial has the output formats simple, table and json"));
    }
    if settings.token.is_some() {
        return Err(Failure::args(
            "--auth-jwt-token may expire before the learner is removed: use --user or --cert instead",
        ));
    }
    if let Some(job) = Job::from_env()? {
        let client = Client::open(&settings, Logger::Command);
        return child::run(job, &options, Session { client, settings, printer }).await;
    }

    let session = Session::connect(settings, printer).await?;
    let mut interrupted = pin!(async {
        tokio::select! { biased; _ = signals() => {}, Some(()) = wait_for_hangup() => {} }
        Failure::new(Exit::Interrupted, "the trial was interrupted")
    });
    let prepare = async {
        let scratch = Scratch::for_trial(&options.dir)?;
        let plan = plan::make(&session, &options, scratch.path()).await?;
        diag!("{}", plan.text(&options));
        confirm(&flags).await?;
        Ok::<_, Failure>((scratch, plan))
    };
    let (scratch, plan) = tokio::select! {
        biased;
        failure = &mut interrupted => return Err(failure),
        prepared = prepare => prepared?,
    };
    if flags.is_on("dry-run") {
        diag!("Dry run: nothing was changed.");
        return Ok(());
    }

    // From here on, a signal interrupts only the wait for the child, so the cleanup always runs.
    let (id, initial_cluster) = membership::add(&session, &plan.voters, &options.peer_url).await?;
    diag!("Added learner {id:x}, with its data in {}.", scratch.path().display());
    let dir = scratch.path().into();
    let parent = std::process::id();
    let job = Job { id, initial_cluster, voters: plan.voters, dir, parent, orphaned: false };
    let outcome = supervise(&session, &job, typed_password(&flags, &session), interrupted).await;

    drop(scratch);
    let removed = membership::remove(&session, &job.voters, id).await;
    // Only one failure can be returned, so if both steps failed, the trial's is printed here.
    if removed.is_err()
        && let Err(Failure { text: Some(text), .. }) = &outcome
    {
        diag!("Error: {text}");
    }
    removed.and(outcome)
}

/// Installs a handler for SIGHUP and waits for the signal. Returns `None` at once if SIGHUP is ignored, as under
/// `nohup`, or if `/proc` can't confirm that it is not.
#[allow(clippy::disallowed_methods, reason = "a file of the kernel")]
async fn wait_for_hangup() -> Option<()> {
    const SIGHUP_BIT: u64 = 1;
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    let ignored_mask = u64::from_str_radix(ignored.trim(), 16).ok()?;
    if ignored_mask & SIGHUP_BIT != 0 {
        return None;
    }
    signal(SignalKind::hangup()).ok()?.recv().await
}

async fn confirm(flags: &Flags) -> Outcome {
    if flags.is_on("yes") || flags.is_on("dry-run") {
        return Ok(());
    }
    if !std::io::stdin().is_terminal() {
        return Err(Failure::error(
            "nothing was changed: there is no terminal to confirm the plan on, so add --yes or --dry-run",
        ));
    }
    match tokio::task::spawn_blocking(|| prompt::confirm("Add the learner?")).await {
        Ok(true) => Ok(()),
        Ok(false) | Err(_) => Err(Failure::error("the plan was not confirmed, and nothing was changed")),
    }
}

/// Returns the password if the user entered it at the prompt. The child process can't prompt, so the parent passes it
/// on.
fn typed_password<'s>(flags: &Flags, session: &'s Session) -> Option<&'s str> {
    let (_, password) = session.settings.user.as_ref()?;
    let is_in_flags = !flags.text("password").is_empty() || flags.text("user").contains(':');
    if is_in_flags { None } else { Some(password) }
}

/// Spawns the child process that runs the learner, and waits for it. Stops the child early on an interrupt or if the
/// disk is nearly full. The child has exited when this returns.
async fn supervise(
    session: &Session,
    job: &Job,
    password: Option<&str>,
    interrupted: impl Future<Output = Failure>,
) -> Outcome {
    let mut command = job.command().map_err(cannot_run)?;
    // In its own process group, the child does not receive signals sent to the shell's job.
    command.process_group(0).stdin(Stdio::piped());
    if let Some(password) = password {
        command.env("ETCDCTL_PASSWORD", password);
    }
    let mut child = tokio::process::Command::from(command).spawn().map_err(cannot_run)?;
    let mut pipe = child.stdin.take().expect("the child has no pipe");

    let failure = tokio::select! {
        biased;
        failure = interrupted => failure,
        failure = disk_full(&job.dir) => failure,
        status = child.wait() => match status {
            Ok(status) if status.success() => return Ok(()),
            Ok(status) if status.code().is_some() => Failure::silent(Exit::Error),
            Ok(status) => Failure::error(format!("the learner was ended by {status}")),
            Err(error) => cannot_run(error),
        },
    };

    // The byte makes the child leave the cluster. The child may have exited already.
    let _ = pipe.write_all(&[0]).await;
    let evict = async {
        tokio::time::sleep(LEAVE_TIMEOUT).await;
        membership::leave(session, &job.voters, job.id, || true).await;
    };
    tokio::select! { biased; _ = child.wait() => {}, () = evict => drop(child.kill().await) }
    Err(failure)
}

/// Returns the failure for an error in starting the child process, or in waiting for it.
fn cannot_run(error: std::io::Error) -> Failure {
    Failure::error(format!("failed to run the learner: {}", go::io_text(&error)))
}

async fn disk_full(dir: &Path) -> Failure {
    while !OsDisk.room(dir).is_ok_and(|free| free < FREE_BYTES_MIN) {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Failure::error(format!(
        "less than {} are free on the learner's disk: give another --dir",
        go::human_size(FREE_BYTES_MIN)
    ))
}
