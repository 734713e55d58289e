//! Makes clients wait until a member is ready, but lets an operator see why it is not.
//!
//! etcd accepts no connection before it is ready, so gRPC's balancers choose other members. A member with the console accepts
//! at once. To keep those balancers away, it sends HTTP/2's preface only to a client that sends a request first, as browsers do.

use std::sync::Arc;

use tokio::sync::watch;

/// The methods that `ctl top` calls.
const INSPECTING: [&str; 3] = ["/kontikipb.Browse/WhoAmI", "/kontikipb.Overview/Get", "/kontikipb.Usage/"];

/// Closed until the member is ready. Clones share the state.
#[derive(Clone)]
pub(crate) struct Gate {
    is_open: watch::Sender<bool>,
    is_stranded: Arc<dyn Fn() -> bool + Send + Sync>,
}

#[cfg_attr(fuzzing, allow(dead_code))]
impl Gate {
    /// `is_stranded` reports whether the member has its data and users back, and lacks only a leader.
    pub fn closed(is_stranded: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self { is_open: watch::Sender::new(false), is_stranded: Arc::new(is_stranded) }
    }

    pub fn open(&self) {
        self.is_open.send_replace(true);
    }

    pub fn is_open(&self) -> bool {
        *self.is_open.borrow()
    }

    pub async fn opened(&self) {
        // It can't fail, as `self` is a sender.
        let _ = self.is_open.subscribe().wait_for(|is_open| *is_open).await;
    }

    /// Whether the calls of the console and of `ctl top` may be served.
    pub fn admits_operators(&self) -> bool {
        self.is_open() || (self.is_stranded)()
    }

    /// Whether a request for `path` has to wait. The console refuses its own calls, with the reason.
    pub fn holds(&self, path: &str) -> bool {
        let is_inspecting = || INSPECTING.iter().any(|start| path.starts_with(start));
        let is_console = || path.split('/').nth(1) == Some("console");
        !(self.is_open() || is_console() || is_inspecting() && self.admits_operators())
    }
}
