//! What the simulator and the tests need of the private inside. This is no public API: it changes without notice.
#![allow(missing_docs, reason = "each function is the private one of its name")]

pub use crate::runtime::task::{behind_others, work_in_batches};
pub use crate::server::{member::stop_reason::StopReason, settings::member::Settings};
use crate::{
    error::Fault,
    runtime::Runtime,
    server::{
        Running,
        managed::{Manager, Transport},
    },
};

pub async fn start<R: Runtime>(runtime: R, settings: Settings) -> Result<Running<R>, StopReason> {
    Running::start(runtime, settings, &|| ()).await
}

pub async fn stopped<R: Runtime>(running: &mut Running<R>) -> StopReason {
    running.stopped().await
}

pub fn starts_over<R: Runtime, T: Transport>(
    manager: &Manager<R, T>,
    reason: &StopReason,
) -> Result<bool, Fault> {
    manager.starts_over(reason)
}
