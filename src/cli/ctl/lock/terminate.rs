//! Ends a command together with its descendants, since a shell does not pass signals on.
//!
//! The command has no process group of its own, which would cut it off from the terminal and from signals to the
//! group of `ctl`. So its descendants are looked up in `/proc`. Without `/proc`, only the command is ended.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rustix::process::{Pid, Signal, getpid, kill_process};
use tokio::{process::Child, time::Instant};

/// The pause between two checks of which processes still run.
const POLL_PAUSE: Duration = Duration::from_millis(50);

/// Sends SIGTERM to `child` and its descendants, and SIGKILL to those that run after `grace`.
pub(super) async fn terminate(mut child: Child, grace: Duration) {
    let deadline = Instant::now() + grace;
    let own = getpid();
    // A shell that has replaced itself by `ctl` may have left it other children.
    let others = &children(own, &parents()) - &running(&mut child);
    // Orphans become children of this process, so none gets away while its parent ends.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(Some(own));
    let mut sent = BTreeMap::new();
    loop {
        let parents = parents();
        let roots = &(&children(own, &parents) - &others) | &running(&mut child);
        let mut pids = with_descendants(roots, &parents);
        let signal = if Instant::now() < deadline { Signal::TERM } else { Signal::KILL };
        // A process may fork until it is killed. One that is stuck in the kernel is not waited for.
        pids.retain(|pid| sent.get(pid) != Some(&Signal::KILL));
        if pids.is_empty() {
            break;
        }
        for pid in pids.into_iter().filter(|pid| sent.insert(*pid, signal) != Some(signal)) {
            // The process may have exited meanwhile.
            let _ = Pid::from_raw(pid).map(|pid| kill_process(pid, signal));
        }
        tokio::time::sleep_until(deadline.min(Instant::now() + POLL_PAUSE)).await;
    }
    let _ = child.wait().await;
}

/// The id of `child`, unless it has exited.
fn running(child: &mut Child) -> BTreeSet<i32> {
    // A child that has been waited for has no id.
    let _ = child.try_wait();
    child.id().and_then(|id| i32::try_from(id).ok()).into_iter().collect()
}

fn children(of: Pid, parents: &BTreeMap<i32, i32>) -> BTreeSet<i32> {
    parents.iter().filter(|(_, parent)| **parent == of.as_raw_pid()).map(|(pid, _)| *pid).collect()
}

/// Adds all descendants of `roots`. Parents come first, so that a shell does not go on to its next command.
fn with_descendants(roots: BTreeSet<i32>, parents: &BTreeMap<i32, i32>) -> Vec<i32> {
    let mut pids = Vec::from_iter(roots);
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
