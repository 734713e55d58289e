//! Terminates the command of `ctl lock` when the lock is lost. The command's descendants are signalled too, since a
//! shell does not forward signals.
//!
//! The command does not get its own process group, because that would detach it from the terminal and from signals sent
//! to the group of `ctl`. Its descendants are therefore looked up in `/proc`. Without `/proc`, only the command itself
//! is terminated.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rustix::process::{Pid, Signal, getpid, kill_process};
use tokio::{process::Child, time::Instant};

/// The pause between two checks for processes that are still running after they were signalled.
const POLL_PAUSE: Duration = Duration::from_millis(50);

/// Sends SIGTERM to `child` and its descendants, and SIGKILL to any of them that are still running after `grace`.
pub(super) async fn terminate(mut child: Child, grace: Duration) {
    let deadline = Instant::now() + grace;
    let own = getpid();
    // If a shell started `ctl` with `exec`, this process may have inherited unrelated children.
    let others = &children(own, &read_parent_pids()) - &running_pids(&mut child);
    // Adopt orphans, so that no descendant escapes when its parent exits.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(Some(own));
    let mut sent = BTreeMap::new();
    loop {
        let parents = read_parent_pids();
        let mut roots = &children(own, &parents) - &others;
        roots.extend(running_pids(&mut child));
        let mut pids = with_descendants(roots, &parents);
        let signal = if Instant::now() < deadline { Signal::TERM } else { Signal::KILL };
        // A process may fork until it is killed. One that is stuck in the kernel is not waited for.
        pids.retain(|pid| sent.get(pid) != Some(&Signal::KILL));
        if pids.is_empty() {
            break;
        }
        for pid in pids {
            let previous = sent.insert(pid, signal);
            if previous != Some(signal)
                && let Some(pid) = Pid::from_raw(pid)
            {
                // The process may have exited meanwhile.
                let _ = kill_process(pid, signal);
            }
        }
        tokio::time::sleep_until(deadline.min(Instant::now() + POLL_PAUSE)).await;
    }
    let _ = child.wait().await;
}

/// Returns a set with the process id of `child`, or an empty set if `child` has exited.
fn running_pids(child: &mut Child) -> BTreeSet<i32> {
    // A child that has been waited for has no id.
    let _ = child.try_wait();
    child.id().and_then(|id| i32::try_from(id).ok()).into_iter().collect()
}

fn children(process: Pid, parents: &BTreeMap<i32, i32>) -> BTreeSet<i32> {
    parents.iter().filter(|(_, parent)| **parent == process.as_raw_pid()).map(|(pid, _)| *pid).collect()
}

/// Returns the process ids in `roots` and those of all their descendants. Parents precede their children, so that a
/// shell is signalled before it can start its next command.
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

/// Maps the id of each running process to the id of its parent. The map is empty if `/proc` is missing or belongs to
/// another PID namespace.
fn read_parent_pids() -> BTreeMap<i32, i32> {
    // The `/proc` of another PID namespace gives other processes the same numbers.
    let is_ours = std::fs::read_link("/proc/self")
        .is_ok_and(|own| own.to_str() == Some(&std::process::id().to_string()));
    let Ok(entries) = std::fs::read_dir("/proc") else { return BTreeMap::new() };
    if !is_ours {
        return BTreeMap::new();
    }
    entries
        .filter_map(|entry| {
            let entry = entry.ok()?;
            let pid = entry.file_name().to_str()?.parse().ok()?;
            let stat = std::fs::read_to_string(entry.path().join("stat")).ok()?;
            Some((pid, parse_parent_pid(&stat)?))
        })
        .collect()
}

/// Returns the parent process id from the text of `/proc/PID/stat` (`PID (NAME) STATE PARENT …`), or `None` for a
/// zombie.
fn parse_parent_pid(stat: &str) -> Option<i32> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_whitespace();
    let state = fields.next()?;
    if state == "Z" {
        return None;
    }
    fields.next()?.parse().ok()
}
