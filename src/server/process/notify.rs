//! Implements systemd's `sd_notify` protocol, with which the server reports its start-up phase, its readiness and its
//! shutdown.
//!
//! The `sd-notify` crate is not used, because unlike etcd it can't send to an abstract socket (`NOTIFY_SOCKET=@name`).

use std::{
    env,
    ffi::OsStr,
    io,
    os::unix::net::{SocketAddr, UnixDatagram},
    time::Duration,
};

use tokio::task::JoinSet;

use crate::server::startup::{Phase, Startup};

/// How often a member that is converting, repairing or checking its data asks systemd to extend the start timeout, each
/// time by six times this interval. Units for etcd allow only 90 s for a start.
const EXTEND_EVERY: Duration = Duration::from_secs(10);

/// Spawns a task that reports each start-up phase to systemd in `STATUS=`. The task ends when the member serves
/// clients, or when the returned set is dropped.
pub(crate) fn report_status(startup: &Startup) -> JoinSet<()> {
    let mut changes = startup.subscribe();
    let mut task = JoinSet::new();
    task.spawn(async move {
        loop {
            let status = changes.borrow_and_update().clone();
            // A line break in a member's name would begin another assignment.
            let mut state = format!("STATUS={status}").replace('\n', " ");
            if matches!(status.phase(), Phase::Converting | Phase::Repairing | Phase::Checking) {
                state += &format!("\nEXTEND_TIMEOUT_USEC={}", 6 * EXTEND_EVERY.as_micros());
            }
            let succeeded = try_notify(&state);
            if !succeeded || status.phase() == Phase::Serving {
                return;
            }

            // After a timeout, the same status is sent again, which extends the start timeout once more.
            let waited = tokio::time::timeout(EXTEND_EVERY, changes.changed()).await;
            let is_startup_dropped = matches!(waited, Ok(Err(_)));
            if is_startup_dropped {
                return;
            }
        }
    });
    task
}

/// Sends a state, such as `READY=1`, to systemd's socket in `NOTIFY_SOCKET`. Does nothing if that variable is not set.
pub fn notify(state: &str) {
    try_notify(state);
}

/// Sends `READY=1` to systemd, and logs the same lines before and after as etcd. Like etcd, it logs them even if
/// `NOTIFY_SOCKET` is not set.
pub(super) fn notify_ready() {
    tracing::info!("notifying init daemon");
    if try_notify("READY=1") {
        tracing::info!("successfully notified init daemon");
    }
}

/// Sends `state` to `NOTIFY_SOCKET`, if that is set. Returns `false`, and logs the error, only if sending fails.
fn try_notify(state: &str) -> bool {
    let Some(socket) = env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()) else { return true };
    if let Err(error) = send(&socket, state) {
        tracing::warn!(%error, socket = %socket.display(), state, "sd_notify failed");
        return false;
    }
    true
}

fn send(socket: &OsStr, state: &str) -> io::Result<()> {
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &parse_socket_address(socket)?)?;
    Ok(())
}

/// Parses the value of `NOTIFY_SOCKET`: the path of a Unix socket, or `@` followed by the name of an abstract socket.
fn parse_socket_address(socket: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    {
        use std::os::{linux::net::SocketAddrExt as _, unix::ffi::OsStrExt as _};

        if let Some(name) = socket.as_bytes().strip_prefix(b"@") {
            return SocketAddr::from_abstract_name(name);
        }
    }
    SocketAddr::from_pathname(socket)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram},
    };

    use super::send;

    #[test]
    fn the_socket_may_have_a_path_or_a_name() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("socket");
        let name = format!("kontiki-test-{}", std::process::id());
        let named = (SocketAddr::from_abstract_name(&name), format!("@{name}").into());
        for (address, socket) in [(SocketAddr::from_pathname(&path), path.into_os_string()), named] {
            let manager = UnixDatagram::bind_addr(&address.expect("an address")).expect("a socket");
            send(&socket, "READY=1").expect("it is sent");
            let mut buffer = [0; 100];
            let length = manager.recv(&mut buffer).expect("it arrives");
            assert_eq!(buffer[..length], *b"READY=1");
        }
    }
}
