//! Ends a command together with its descendants, since a shell does not pass signals on.
//!
//! The command has no process group of its own, which would cut it off from the terminal and from signals to the
//! group of `ctl`. So its descendants are looked up in `/proc`. Without `/proc`, only the command is ended.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use tokio::{process::Child, time::Instant};

/// The time between SIGTERM and SIGKILL. It is short because another client may hold the lock already.
const KILL_AFTER: Duration = Duration::from_secs(2);

/// The pause between two checks of which processes still run.
const POLL_PAUSE: Duration = Duration::from_millis(50);

/// Sends SIGTERM to `child` and its descendants, and SIGKILL to those that don't exit in time.
pub(super) async fn terminate(mut child: Child) {
    let root = child.id().and_then(|id| i32::try_from(id).ok());
    let mut tree = with_descendants(root.into_iter().collect(), &parents());
    send(&tree, Signal::TERM);
    let deadline = Instant::now() + KILL_AFTER;
    while Instant::now() < deadline && (!tree.is_empty() || matches!(child.try_wait(), Ok(None))) {
        tokio::time::sleep(POLL_PAUSE).await;
        let parents = parents();
        tree.retain(|pid| parents.contains_key(pid));
        tree = with_descendants(tree, &parents);
    }
    send(&tree, Signal::KILL);
    let _ = child.kill().await;
}

fn send(pids: &[i32], signal: Signal) {
    for pid in pids.iter().copied().filter_map(Pid::from_raw) {
        // The process may have exited meanwhile.
        let _ = kill_process(pid, signal);
    }
}

/// Appends all descendants of `pids`. Parents come first, so that a shell does not go on to its next command.
fn with_descendants(mut pids: Vec<i32>, parents: &BTreeMap<i32, i32>) -> Vec<i32> {
    loop {
        let known: BTreeSet<i32> = pids.iter().copied().collect();
        let children = parents.iter().filter(|(pid, parent)| known.contains(parent) && !known.contains(pid));
        pids.extend(children.map(|(pid, _)| pid));
        if pids.len() == known.len() {
            return pids;
        }
    }
}

/// The parent of each running process.
fn parents() -> BTreeMap<i32, i32> {
    // The `/proc` of another PID namespace gives other processes the same numbers.
    let is_ours = std::fs::read_link("/proc/self")
        .is_ok_and(|own| own.to_str() == Some(&std::process::id().to_string()));
    let entries = std::fs::read_dir("/proc").into_iter().filter(|_| is_ours).flatten().flatten();
    entries
        .filter_map(|entry| {
            let pid = entry.file_name().to_str()?.parse().ok()?;
            Some((pid, parent(&std::fs::read_to_string(entry.path().join("stat")).ok()?)?))
        })
        .collect()
}

/// Parses `PID (NAME) STATE PARENT …`. Returns `None` for a zombie.
fn parent(stat: &str) -> Option<i32> {
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    fields.next().filter(|state| *state != "Z")?;
    fields.next()?.parse().ok()
}
