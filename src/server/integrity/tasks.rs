//! Starts the background tasks that check a running member's data: the scrubber, the history check, and the tasks that
//! act on mismatches and damage.

use super::{checked::CheckedMember, history, scrubber};
use crate::runtime::{Runtime, Task};

/// Starts the member's background integrity tasks. `is_new` means that the member has no data to check yet.
pub(crate) fn start_tasks<R: Runtime>(handle: &CheckedMember<R>, is_new: bool) -> [Task; 5] {
    let runtime = handle.runtime();
    [
        Task::start(runtime, history::learn(handle.clone())),
        Task::start(runtime, scrubber::run(handle.clone(), is_new)),
        Task::start(runtime, scrubber::act_on_state_hashes(handle.clone())),
        Task::start(runtime, scrubber::after_compactions(handle.clone())),
        Task::start(runtime, scrubber::avoid_leading_while_damaged(handle.clone())),
    ]
}
