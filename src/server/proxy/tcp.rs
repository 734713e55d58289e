//! Implements the `gateway` command, a TCP proxy that spreads client connections over the reachable members. It copies
//! bytes without inspecting them.

use std::{
    convert::Infallible,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};

use crate::server::{discovery::srv::Target, net::Socket};

/// The timeout for opening a TCP connection to a member.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between attempts to reconnect to an unreachable member if the configured retry delay is zero, as in
/// etcd.
const RETRY_DEFAULT: Duration = Duration::from_secs(300);
/// How long the gateway pauses after it has failed to accept a connection, for example because too many files are open.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// A member to which the gateway forwards connections. `active` is false from a failed connection attempt until a retry
/// succeeds.
struct Remote {
    target: Target,
    active: AtomicBool,
}

struct Gateway {
    remotes: Vec<Remote>,
    /// The number of connection attempts so far, which drives the round-robin choice of a member.
    turn: AtomicUsize,
    retry_interval: Duration,
}

/// Accepts connections on `listener` and forwards each to one of `targets`, until the process exits. An unreachable
/// member is retried every `retry`, or every five minutes if `retry` is zero.
pub async fn serve(listener: TcpListener, targets: Vec<Target>, retry: Duration) -> Infallible {
    let endpoints: Vec<String> = targets.iter().map(Target::address).collect();
    tracing::info!(endpoints = endpoints.join(","), "ready to proxy client requests");
    let retry_interval = if retry.is_zero() { RETRY_DEFAULT } else { retry };
    let remotes = targets.into_iter().map(|target| Remote { target, active: true.into() }).collect();
    let gateway = Arc::new(Gateway { remotes, turn: AtomicUsize::new(0), retry_interval });
    loop {
        match listener.accept().await {
            Ok((client, _)) => {
                tokio::spawn(Arc::clone(&gateway).forward(client));
            }
            Err(error) => {
                tracing::debug!(%error, "failed to accept connection");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

impl Gateway {
    async fn forward(self: Arc<Self>, mut client: TcpStream) {
        let Some(mut server) = self.connect().await else { return };
        let _ = client.set_nodelay(true);
        // Ignore errors: if either side disconnects, the other sees its connection close.
        let _ = copy_bidirectional(&mut client, &mut server).await;
    }

    /// Connects to one of the active members, deactivating each one that cannot be reached. Returns `None` if no active
    /// member is left.
    async fn connect(self: &Arc<Self>) -> Option<Socket> {
        loop {
            let active: Vec<&Remote> =
                self.remotes.iter().filter(|remote| remote.active.load(Relaxed)).collect();
            let targets: Vec<&Target> = active.iter().map(|remote| &remote.target).collect();
            let turn = self.turn.fetch_add(1, Relaxed);
            let picked = pick(&targets, turn, rand::random())?;
            let remote = active[picked];
            let error = match dial(&remote.target).await {
                Ok(server) => return Some(server),
                Err(error) => error,
            };

            let address = remote.target.address();
            tracing::warn!(address, interval = ?self.retry_interval, %error, "deactivated endpoint");
            // Other connections may have failed at the same time; only the first starts the retry task.
            if remote.active.swap(false, Relaxed) {
                let index = self.remotes.iter().position(|other| std::ptr::eq(other, remote))?;
                tokio::spawn(Arc::clone(self).retry_until_active(index));
            }
        }
    }

    /// Retries the inactive member at `index` periodically until it accepts a connection, then marks it active again.
    async fn retry_until_active(self: Arc<Self>, index: usize) {
        let remote = &self.remotes[index];
        let address = remote.target.address();
        loop {
            sleep(self.retry_interval).await;
            match dial(&remote.target).await {
                Ok(_) => break,
                Err(error) => tracing::warn!(
                    address, interval = ?self.retry_interval, %error,
                    "failed to activate endpoint (stay inactive for another interval)"
                ),
            }
        }
        remote.active.store(true, Relaxed);
        tracing::info!(address, "activated");
    }
}

async fn dial(target: &Target) -> io::Result<Socket> {
    timeout(DIAL_TIMEOUT, Socket::connect(&target.address(), false, None)).await?
}

/// Returns the index of the target for the next connection, or `None` if there are no targets. Among the targets with
/// the lowest priority value, it chooses by weight using the random number `drawn` (RFC 2782), or round-robin by `turn`
/// if all weights are 0.
fn pick(targets: &[&Target], turn: usize, drawn: u32) -> Option<usize> {
    let best = targets.iter().map(|target| target.priority).min()?;
    let mut group: Vec<usize> = (0..targets.len()).filter(|index| targets[*index].priority == best).collect();
    let total: u32 = group.iter().map(|index| u32::from(targets[*index].weight)).sum();
    if total == 0 {
        return Some(group[turn % group.len()]);
    }

    // Targets with weight 0 come first, so that they are still picked occasionally.
    group.sort_by_key(|index| targets[*index].weight > 0);
    let mut remaining = drawn % (total + 1);
    for index in &group {
        let weight = u32::from(targets[*index].weight);
        if remaining <= weight {
            return Some(*index);
        }
        remaining -= weight;
    }
    group.last().copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(priority: u16, weight: u16) -> Target {
        Target { priority, weight, host: "h".into(), port: 1 }
    }

    #[test]
    fn unweighted_members_are_picked_round_robin() {
        let targets = [target(1, 0), target(0, 0), target(0, 0)];
        let picked = |turn| pick(&targets.each_ref(), turn, 7);
        assert_eq!([picked(0), picked(1), picked(2)], [Some(1), Some(2), Some(1)]);
        assert_eq!(pick(&[], 0, 0), None);
    }

    #[test]
    fn weights_share_out_the_load() {
        let targets = [target(0, 30), target(0, 10), target(0, 0), target(5, 99)];
        let mut counts = [0; 4];
        for drawn in 0..41 {
            counts[pick(&targets.each_ref(), 0, drawn).expect("there are some")] += 1;
        }
        assert_eq!(counts, [30, 10, 1, 0]);
    }
}
