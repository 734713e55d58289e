//! Defines [`Running`], which starts and stops a member together with the features built on top of it: consistency
//! checks and self-repair (`integrity`), and the continuous backup (`backup`). The server process and the simulator
//! both run members through it.

use std::sync::Arc;

use crate::{
    runtime::Runtime,
    server::{
        backup::{Archiver, Feed},
        integrity::{self, CheckedMember, Integrity},
        member::{self, Exit, Handle, StopReason, Workers},
        settings::Settings,
        startup::{Phase, Startup},
    },
    storage::Paths,
};

/// A started member, with its worker threads and background tasks. It runs until [`Self::stop`] is called, or until it
/// stops by itself after a fatal error or its removal from the cluster.
pub struct Running<R: Runtime> {
    /// The handle through which the client and peer listeners pass requests to the member.
    pub handle: Handle<R>,
    pub(super) checked: CheckedMember<R>,
    /// The state that the member shares with the task that uploads its continuous backup. `None` if no such backup is
    /// configured.
    pub(crate) backup: Option<Arc<Feed>>,
    startup: Startup,
    workers: Workers<R>,
    archiver: Option<Archiver>,
}

impl<R: Runtime> Running<R> {
    /// Starts a member. If its data are damaged, it first repairs itself from its peers, and waits for them without a
    /// timeout. On a full disk, it waits for space in the same way.
    pub(crate) async fn start(runtime: R, settings: Settings, startup: Startup) -> Result<Self, StopReason> {
        let paths = Paths::new(&settings.data_dir, settings.wal_dir.as_deref());
        let on_repair = || startup.enter(Phase::Repairing);
        let boot = || integrity::boot_repaired(&runtime, &settings, &paths, &on_repair);
        let booted = member::boot_with_space(&runtime, &paths, &startup, boot).await?;
        startup.enter(Phase::Waiting);

        let backup = Feed::open(&runtime, &settings, &paths, booted.me, &booted.machine);
        let integrity = Integrity::new(&runtime, settings.integrity, &paths, &booted.machine);
        let is_new = booted.is_new();
        let backup_hooks = backup.clone().map(|feed| feed as _);
        let mut workers =
            member::start_workers(runtime, settings, paths, booted, integrity.clone(), backup_hooks)?;

        let handle = workers.handle.clone();
        let checked = CheckedMember::new(handle.clone(), integrity);
        workers.tasks.extend(integrity::start_tasks(&checked, is_new));
        let archiver = backup.clone().map(|feed| Archiver::start(&checked, feed));
        Ok(Self { handle, checked, backup, startup, workers, archiver })
    }

    /// Waits until the member may serve clients: it is [ready](Handle::ready), has caught up with the cluster, and has
    /// passed the initial corruption check if that is enabled. A member with a full disk serves earlier, through the
    /// relay.
    pub fn may_serve(&self) -> impl Future<Output = ()> + Send + use<R> {
        let checked = self.checked.clone();
        let startup = self.startup.clone();
        async move {
            checked.ready().await;
            tokio::select! {
                biased;
                () = checked.wait_until_caught_up() => {}
                // It can't catch up before it has space, and its data are too old for the check.
                () = member::wait_until_stalled(&checked) => return,
            }
            if checked.settings().integrity.initial_check {
                startup.enter(Phase::Checking);
                integrity::before_serving(&checked).await;
            }
        }
    }

    /// Waits until the member stops by itself, and returns why. This future is cancel-safe.
    ///
    /// A leader that has been removed keeps leading until the other members know of the removal, because they need its
    /// vote until then. It then keeps running briefly to respond to its clients.
    pub async fn exit(&mut self) -> Exit {
        self.stopped().await.into()
    }

    /// Waits until the member stops by itself, like [`Self::exit`], but returns the detailed internal `StopReason`.
    pub(crate) async fn stopped(&mut self) -> StopReason {
        self.workers.stopped().await
    }

    /// Stops the member. It accepts no further requests, and finishes the WAL writes that are already queued.
    pub async fn stop(self) {
        // The archiver stops after the workers, and still reads the log.
        let _log_guard = if self.archiver.is_some() { Some(self.handle.hold_log()) } else { None };
        self.workers.stop().await;
        if let Some(archiver) = self.archiver {
            archiver.stop().await;
        }
    }
}
