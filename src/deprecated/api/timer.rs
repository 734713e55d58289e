//! The released timer for the metrics of a [`MemberApi`].

use super::member_api::MemberApi;
use crate::server::api::Work;

/// Measures work until this value is dropped. So a request whose client gives up counts, too.
pub struct Timer<'m, M: MemberApi> {
    member: &'m M,
    start: u64,
    work: Work,
}

impl<'m, M: MemberApi> Timer<'m, M> {
    /// Starts to measure.
    pub fn start(member: &'m M, work: Work) -> Self {
        Self { member, start: member.micros(), work }
    }

    /// Starts to measure a request. It has failed unless [`Timer::succeeded`] is called.
    pub fn request(member: &'m M, kind: &'static str) -> Self {
        Self::start(member, Work::Request(kind, false))
    }

    /// Ends the measurement of a request that succeeded.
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
