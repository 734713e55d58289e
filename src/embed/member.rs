//! Starts and stops an embedded member. The server runs on a thread of its own, and the [`Member`] handle lets the
//! application wait for it, connect to it and stop it.

use std::{io, os::unix::net::UnixStream, path::PathBuf, sync::Arc, thread};

use hyper_util::rt::TokioIo;
use tokio::sync::{mpsc, oneshot, watch};
use tonic::transport::Endpoint;

use super::{client::Client, data_dirs::Claim};
use crate::{
    error::Fault,
    membership::urls::Url,
    server::{
        Exit,
        process::{embedded, server::Event},
        settings::{Config, Extensions, ExtensionsError, V2ProxyMode, config::ConfigError},
    },
};

/// Why a member did not start, or has stopped.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The [`Config`] is invalid. The text names etcd's flag for the field.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A fatal error, such as a port in use, a damaged data directory or a full disk.
    #[error(transparent)]
    Fault(Arc<Fault>),
    /// The member was removed from its cluster.
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    /// The [`Extensions`] are invalid. The text names etcd's flag for the field.
    #[error(transparent)]
    Extensions(#[from] ExtensionsError),
}

impl From<Fault> for Error {
    fn from(fault: Fault) -> Self {
        Self::Fault(Arc::new(fault))
    }
}

impl Config {
    /// Returns the config of a single-member cluster that listens on 127.0.0.1, at ports that the OS chooses.
    /// [`Member::client_urls`] returns the chosen client port.
    pub fn loopback(data_dir: impl Into<PathBuf>) -> Self {
        let urls = Url::parse_list("http://127.0.0.1:0").expect("invalid default URL");
        Self {
            data_dir: data_dir.into(),
            listen_peer: urls.clone(),
            advertise_peer: urls.clone(),
            listen_client: urls.clone(),
            advertise_client: urls,
            ..Self::default()
        }
    }
}

/// Opens the ports and the data directory, and starts a member. Does not wait for a leader: [`Member::ready`] does.
///
/// [`Config::logging`] is ignored, and setting [`Config::memory_lock`] is an error, because both affect the whole
/// process.
pub async fn start(config: Config) -> Result<Member, Error> {
    start_with(config, Extensions::default()).await
}

/// Starts a member like [`start`], with additional options that [`Config`] has no field for. An embedded member can't
/// be a v2 proxy: enabling a mode in [`Extensions::proxy`] is an error, and the member never falls back to being a
/// proxy.
pub async fn start_with(mut config: Config, extensions: Extensions) -> Result<Member, Error> {
    config.check()?;
    extensions.check(&config)?;
    if extensions.proxy.mode != V2ProxyMode::Off {
        let text = "an embedded member can't be a v2 proxy: run `kontiki --proxy on` as a process";
        return Err(Fault::Refused(text.into()).into());
    }
    if config.memory_lock {
        let text = "memory_lock is not supported in an embedded member: call mlockall in your program";
        return Err(Fault::Refused(text.into()).into());
    }
    for warning in config.warnings() {
        tracing::warn!("{warning}");
    }

    let claim = Claim::new(&config)?;
    let (stop, stopped) = oneshot::channel();
    let (connections, accepted) = mpsc::unbounded_channel();
    let (updates, state) = watch::channel(State::default());
    let run = move || {
        let exit = embedded::run(config, extensions, accepted, stopped, |progress| match progress {
            Event::Started(urls) => updates.send_modify(|state| state.client_urls = Some(urls)),
            Event::Ready => updates.send_modify(|state| state.ready = true),
            Event::Stopping => {}
        });
        // The directories must be free before `Member::stop` returns.
        drop(claim);
        let ended = match exit {
            Exit::Stopped => Ok(()),
            Exit::Removed => Err(Error::Removed),
            Exit::Fault(fault) => Err(fault.into()),
        };
        updates.send_modify(|state| state.ended = Some(ended));
    };
    thread::Builder::new()
        .name("kontiki".into())
        .spawn(run)
        .map_err(|error| Fault::io("start the member's thread", error))?;

    let client_urls = wait(&state, |state| state.client_urls.clone()).await?;
    Ok(Member { client_urls, connections, state, stop })
}

/// A handle to a member that runs in this process.
///
/// Dropping the handle stops the member in the background. Call [`stop`](Self::stop) to wait for the shutdown before
/// the program exits, or reuses the data directory or the ports. Acknowledged writes are durable either way.
#[derive(Debug)]
#[must_use = "dropping a member stops it"]
pub struct Member {
    client_urls: Vec<Url>,
    connections: mpsc::UnboundedSender<UnixStream>,
    state: watch::Receiver<State>,
    stop: oneshot::Sender<()>,
}

impl Member {
    /// Waits until the cluster has a leader and this member serves clients. Without a quorum it waits forever, so set a
    /// timeout if you need one. Fails if the member has stopped.
    pub async fn ready(&self) -> Result<(), Error> {
        wait(&self.state, |state| if state.ready && state.ended.is_none() { Some(()) } else { None }).await
    }

    /// Returns a client with its own in-process connection to this member. The connection needs neither a port nor a
    /// certificate, but users and roles apply as for any client. Requests wait until the member is ready, and fail with
    /// `UNAVAILABLE` once it has stopped.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    pub fn client(&self) -> Client {
        let connections = self.connections.clone();
        let connector = tower::service_fn(move |_| std::future::ready(connect(&connections)));
        Endpoint::from_static("http://localhost").connect_with_connector_lazy(connector).into()
    }

    /// Returns the URLs of [`Config::listen_client`], with each port 0 replaced by the port that the OS chose.
    pub fn client_urls(&self) -> &[Url] {
        &self.client_urls
    }

    /// Waits until the member stops by itself, and returns the cause: a fatal error, or its removal from the cluster.
    pub async fn failed(&self) -> Error {
        let Err(error) = wait::<std::convert::Infallible>(&self.state, |_| None).await;
        error
    }

    /// Stops the member gracefully, as SIGTERM stops the server: it transfers leadership, gives in-flight requests five
    /// seconds, and flushes its backend. When this returns, the ports and the data directory are free. Fails if the
    /// member had already stopped by itself.
    pub async fn stop(self) -> Result<(), Error> {
        drop(self.stop);
        wait(&self.state, |state| state.ended.clone()).await?
    }
}

/// The lifecycle state of an embedded member, which its thread publishes to the [`Member`] handle.
#[derive(Debug, Default)]
struct State {
    /// The URLs on which the member listens for clients. `None` until the member has started.
    client_urls: Option<Vec<Url>>,
    ready: bool,
    ended: Option<Result<(), Error>>,
}

/// Waits until `reached` returns `Some` for the member's state, and returns that value. Fails if the member's thread
/// exits first, or has panicked.
async fn wait<T>(state: &watch::Receiver<State>, reached: impl Fn(&State) -> Option<T>) -> Result<T, Error> {
    let mut state = state.clone();
    // An error means that the thread has exited. The last state that it published is used then.
    let _ = state.wait_for(|state| reached(state).is_some() || state.ended.is_some()).await;
    let thread_has_exited = state.has_changed().is_err();
    let state = state.borrow();

    // Unless it panics, the thread publishes `ended` before it exits.
    let panicked = thread_has_exited && state.ended.is_none();
    if !panicked && let Some(value) = reached(&state) {
        return Ok(value);
    }
    match &state.ended {
        Some(Err(error)) => Err(error.clone()),
        Some(Ok(())) | None => Err(embedded::panic_fault().into()),
    }
}

fn connect(member: &mpsc::UnboundedSender<UnixStream>) -> io::Result<TokioIo<tokio::net::UnixStream>> {
    let (client_end, member_end) = UnixStream::pair()?;
    client_end.set_nonblocking(true)?;
    member_end.set_nonblocking(true)?;
    if member.send(member_end).is_err() {
        return Err(io::Error::new(io::ErrorKind::ConnectionRefused, "the member has stopped"));
    }
    tokio::net::UnixStream::from_std(client_end).map(TokioIo::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_member_whose_thread_is_gone_is_not_ready() {
        let (updates, state) = watch::channel(State { ready: true, ..State::default() });
        let ready = async || wait(&state, |state| state.ready.then_some(())).await;
        ready().await.unwrap();
        drop(updates);
        assert!(ready().await.unwrap_err().to_string().contains("panicked"));
    }
}
