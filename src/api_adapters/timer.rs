//! Defines [`Timer`], a released guard that measures the duration of a request or other work, and reports it to the
//! latency metrics of a [`MemberApi`].

use super::member_api::MemberApi;
use crate::server::api::Work;

/// A guard that measures the time until it is dropped, and records it in the member's latency metrics. So a request
/// that its client cancels is measured, too.
pub struct Timer<'m, M: MemberApi> {
    member: &'m M,
    start: u64,
    work: Work,
}

impl<'m, M: MemberApi> Timer<'m, M> {
    /// Starts a timer for `work`. The elapsed time is recorded in the metrics of `member` when the timer is dropped.
    pub fn start(member: &'m M, work: Work) -> Self {
        Self { member, start: member.micros(), work }
    }

    /// Starts a timer for a request of the type `kind`. The request is recorded as failed unless [`Timer::succeeded`]
    /// is called.
    pub fn request(member: &'m M, kind: &'static str) -> Self {
        Self::start(member, Work::Request(kind, false))
    }

    /// Stops the timer, and records its request as successful.
    pub fn succeeded(mut self) {
        if let Work::Request(_, success) = &mut self.work {
            *success = true;
        }
    }
}

impl<M: MemberApi> Drop for Timer<'_, M> {
    fn drop(&mut self) {
        self.member.took(self.work, self.member.micros().saturating_sub(self.start));
    }
}
