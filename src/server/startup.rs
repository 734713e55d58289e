//! Tracks the phase of a member's startup. The health probes, systemd's status line and the log all report this one
//! value, and the client ports delay requests until it is [`Phase::Serving`].

use std::{fmt, sync::Arc};

use tokio::sync::watch;

/// A phase of a member's startup. A member may enter a phase several times, but it never leaves `Serving`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    Converting,
    Repairing,
    #[default]
    Waiting,
    Checking,
    Serving,
}

impl Phase {
    fn name(self) -> &'static str {
        match self {
            Self::Converting => "converting",
            Self::Repairing => "repairing",
            Self::Waiting => "waiting",
            Self::Checking => "checking",
            Self::Serving => "serving",
        }
    }

    /// Returns a sentence that explains the phase to an operator.
    fn explanation(self) -> &'static str {
        match self {
            Self::Converting => "this member is taking over the data of etcd",
            Self::Repairing => "this member is repairing itself from the other members",
            Self::Waiting => "this member is waiting for a quorum, or catching up with it",
            Self::Checking => "this member is reading and checking its data",
            Self::Serving => "this member serves clients",
        }
    }
}

/// The current state of a member's startup. It is displayed as the phase's name, a colon, and an explanatory sentence.
#[derive(Clone, Default)]
pub(crate) struct Status {
    /// The current startup phase. It is `None` until a phase has been entered, so that the first phase is always
    /// logged.
    phase: Option<Phase>,
    /// An explanation of what the member is waiting for, if `kontiki managed` has provided one. It replaces the generic
    /// text of [`Phase::Waiting`].
    waits_for: Option<String>,
    /// A callback that returns whether the member has recovered its data and users, and lacks only a leader. It is
    /// `None` until [`Startup::record_member_running`] is called.
    is_stranded: Option<Arc<dyn Fn() -> bool + Send + Sync>>,
}

impl Status {
    pub fn phase(&self) -> Phase {
        self.phase.unwrap_or_default()
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let phase = self.phase();
        let explanation = match &self.waits_for {
            Some(waits_for) if phase == Phase::Waiting => waits_for.as_str(),
            _ => phase.explanation(),
        };
        write!(f, "{}: {explanation}", phase.name())
    }
}

/// A handle for updating and watching the startup phase of one member. Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct Startup(watch::Sender<Status>);

impl Startup {
    pub fn enter(&self, phase: Phase) {
        let has_changed = self.0.send_if_modified(|status| {
            let previous = status.phase.replace(phase);
            previous != Some(phase)
        });
        if has_changed {
            tracing::info!(phase = phase.name(), "entered a start-up phase");
        }
    }

    /// Sets the sentence that tells an operator what the member is waiting for during [`Phase::Waiting`]. `None`
    /// restores the generic text.
    pub fn explain_wait(&self, why: Option<String>) {
        self.0.send_if_modified(|status| {
            let previous = std::mem::replace(&mut status.waits_for, why);
            previous != status.waits_for
        });
    }

    /// Records that the member is running and that its services are attached to the ports. `is_stranded` must return
    /// whether the member has recovered its data and users, and lacks only a leader.
    pub fn record_member_running(&self, is_stranded: impl Fn() -> bool + Send + Sync + 'static) {
        self.0.send_modify(|status| status.is_stranded = Some(Arc::new(is_stranded)));
    }

    pub fn status(&self) -> Status {
        self.0.borrow().clone()
    }

    pub fn subscribe(&self) -> watch::Receiver<Status> {
        self.0.subscribe()
    }

    pub fn is_serving(&self) -> bool {
        self.0.borrow().phase() == Phase::Serving
    }

    /// Returns whether the inspection calls of the console and of `ctl top` may be served. That is so once the member
    /// serves clients, or earlier if it has recovered its data and lacks only a leader.
    pub fn admits_operators(&self) -> bool {
        self.is_serving() || self.status().is_stranded.is_some_and(|is_stranded| is_stranded())
    }

    /// Waits until the member is in `phase`.
    pub async fn wait_for_phase(&self, phase: Phase) {
        // These waits can't fail, because `self` is a sender.
        let _ = self.subscribe().wait_for(|status| status.phase() == phase).await;
    }

    /// Waits until the member is running and its services are attached to the ports, as signalled by
    /// [`Self::record_member_running`].
    pub async fn wait_until_member_runs(&self) {
        let _ = self.subscribe().wait_for(|status| status.is_stranded.is_some()).await;
    }
}
