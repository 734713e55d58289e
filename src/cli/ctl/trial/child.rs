//! The child process of `ctl trial`, which runs the learner, measures it and prints the report. It removes the learner
//! from the cluster before stopping it, since the learner may have been promoted to a voter. It also cleans up if the
//! parent dies.

use std::{
    env,
    io::{self, Read as _},
    os::unix::process::{CommandExt as _, parent_id},
    path::PathBuf,
    process::Command,
};

use serde::{Deserialize, Serialize};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::mpsc,
    task::spawn_blocking,
};

use super::{
    measure::{Trial, is_voter},
    membership,
    options::Options,
    plan::Voter,
};
use crate::{
    cli::{
        ctl::Session,
        emit,
        fail::{Failure, Outcome},
        logging, scratch,
    },
    server::{Exit, process::trial},
};

const JOB: &str = "KONTIKI_TRIAL_JOB";

/// The information that `ctl trial` passes to its child process in an environment variable, in addition to the command
/// line.
#[derive(Deserialize, Serialize)]
pub struct Job {
    /// The member id of the learner.
    pub id: u64,
    pub initial_cluster: String,
    pub voters: Vec<Voter>,
    pub dir: PathBuf,
    /// The process id of the parent `ctl trial` process.
    pub parent: u32,
    /// Whether the parent process has died, so that the child only has to remove the learner and its data.
    pub orphaned: bool,
}

impl Job {
    /// Reads the job from the environment. Returns `None` if this process is not the child of a `ctl trial`.
    pub fn from_env() -> Result<Option<Self>, Failure> {
        let Ok(json) = env::var(JOB) else { return Ok(None) };
        let job: Self = serde_json::from_str(&json)
            .map_err(|_| Failure::args(format!("{JOB} is for the command's own use: unset it")))?;
        Ok(Some(job))
    }

    /// Builds a command that runs this process's executable and arguments again, with this job in its environment.
    pub fn command(&self) -> io::Result<Command> {
        let mut command = Command::new(env::current_exe()?);
        let mut args = env::args_os();
        command.arg0(args.next().unwrap_or_default()).args(args).env(JOB, serde_json::to_string(self)?);
        Ok(command)
    }
}

/// Prevents the signal `kind` from terminating the process from here on.
fn ignore_signal(kind: SignalKind) {
    // Tokio's handler stays installed. This fails only for signals that can't be caught.
    let _ = signal(kind);
}

pub async fn run(mut job: Job, options: &Options, session: Session) -> Outcome {
    // A service manager signals both processes. Ignore that here: the parent then makes this process leave, or dies.
    ignore_signal(SignalKind::terminate());
    ignore_signal(SignalKind::interrupt());
    ignore_signal(SignalKind::hangup());

    if !job.orphaned {
        let outcome = match serve(&job, options, &session).await {
            Ok(TrialEnd::Finished) => Some(Ok(())),
            Ok(TrialEnd::ParentDied) => None,
            Err(failure) => Some(Err(failure)),
        };
        // The parent may also have died while the learner was leaving, which can take seconds.
        if let Some(outcome) = outcome
            && parent_id() == job.parent
        {
            return outcome;
        }
        job.orphaned = true;
        // `exec` kills the learner's threads at once. If it fails, the learner stops when it is removed.
        if let Ok(mut command) = job.command() {
            let _ = command.exec();
        }
    }
    let removed = membership::remove(&session, &job.voters, job.id).await;
    scratch::remove_abandoned(&options.dir);
    removed
}

/// How a trial ended, if it did not fail.
enum TrialEnd {
    /// The measurement is complete, or the parent process has requested a stop.
    Finished,
    ParentDied,
}

/// Runs the learner until the trial is over or the parent requests a stop, then tries to remove it from the cluster.
async fn serve(job: &Job, options: &Options, session: &Session) -> Result<TrialEnd, Failure> {
    let (mut config, extensions) = options.learner_config(&job.dir)?;
    config.initial_cluster.clone_from(&job.initial_cluster);
    let set_level = logging::start(&config.logging)
        .map_err(|error| Failure::error(format!("failed to open the log: {error}")))?;
    let (sender, mut started) = mpsc::unbounded_channel();
    let mut learner = spawn_blocking({
        let set_level = set_level.clone();
        move || trial::run(config, extensions, set_level, sender)
    });

    let mut handle = None;
    let measure = async {
        handle = started.recv().await;
        let Some(handle) = handle.clone() else { return std::future::pending().await };
        let report = Trial::new(session, &job.voters, options, handle).run().await?;
        emit(report.text(session.printer.format()).into())?;
        report.verdict()
    };
    let outcome = tokio::select! {
        biased;
        // A byte is the parent's request to stop. The end of the input means that the parent has died.
        read = spawn_blocking(|| io::stdin().read_exact(&mut [0])) => match read {
            Ok(Ok(())) => Ok(TrialEnd::Finished),
            Ok(Err(_)) | Err(_) => Ok(TrialEnd::ParentDied),
        },
        exit = &mut learner => return Err(Failure::error(match exit {
            Ok(Exit::Fault(fault)) => format!("the learner failed: {fault}"),
            Ok(Exit::Removed) => "the learner was removed from the cluster before the trial's end".into(),
            Ok(Exit::Stopped) => "the learner has stopped".into(),
            Err(error) => format!("the learner failed: {error}"),
        })),
        outcome = measure => outcome.map(|()| TrialEnd::Finished),
    };

    // Suppress the learner's warnings about its planned removal, and about the peer streams that close as a result.
    set_level("error");
    let is_voting = || !learner.is_finished() && handle.as_ref().is_some_and(is_voter);
    membership::leave(session, &job.voters, job.id, is_voting).await;
    outcome
}
