//! Enforces `--v2-deprecation` when a member starts with content in its v2 store: depending on the flag's stage, the
//! start fails or the content is deleted.
//!
//! No stage changes how entries are applied, so the members' v2 stores stay equal whatever their flags are.

use tokio::sync::watch;

use super::production::Production;
use crate::{
    error::Fault,
    server::{api::LocalMember as _, member::Handle, running::Running, settings::V2Deprecation},
};

/// Applies the `--v2-deprecation` stage to a member that has just started. If `stage` forbids v2 content and there is
/// some, stops the member and returns an error. If `stage` drops v2 content, deletes it once the member is ready,
/// unless the server has `stopped` by then.
pub(super) async fn enforce(
    running: Running<Production>,
    stage: V2Deprecation,
    mut stopped: watch::Receiver<bool>,
) -> Result<Running<Production>, Fault> {
    if stage == V2Deprecation::WriteOnly && running.handle.has_v2_content() {
        running.stop().await;
        return Err(Fault::Refused(V2Deprecation::DISALLOWED.into()));
    }
    if stage.drops_data() {
        let handle = running.handle.clone();
        running.handle.spawn(Box::pin(async move {
            tokio::select! {
                biased;
                _ = stopped.changed() => {}
                () = drop_content(&handle) => {}
            }
        }));
    }
    Ok(running)
}

/// Deletes the v2 store's content through the Raft log, if this is the cluster's only member. Otherwise it only warns,
/// because one member's flag must not remove data that other members serve.
async fn drop_content(handle: &Handle<Production>) {
    handle.ready().await;
    // The content may be in entries that are yet to be applied.
    if handle.read_barrier().await.is_err() || !handle.has_v2_content() {
        return;
    }
    if handle.members().len() > 1 {
        tracing::warn!(
            "detected custom v2store content; it is not dropped, because other members may serve it. Delete its keys \
             through a member that has --enable-v2. If it has ever had users or roles, this warning stays"
        );
        return;
    }
    match handle.drop_v2_content().await {
        Ok(()) => tracing::warn!("deleted the v2 store's content, as --v2-deprecation asks"),
        Err(error) => {
            tracing::warn!(%error, "failed to delete the v2 store's content; retrying at the next start")
        }
    }
}
