//! Measures how long clients' requests take, and how long it takes to send what watches find.

use crate::server::api::{LocalMember, Work};

/// Measures work until this value is dropped. So a request whose client gives up counts, too.
pub(crate) struct RequestTimer<'m> {
    member: &'m dyn LocalMember,
    start: u64,
    work: Work,
}

impl<'m> RequestTimer<'m> {
    /// Starts to measure.
    pub fn start(member: &'m dyn LocalMember, work: Work) -> Self {
        Self { member, start: member.micros(), work }
    }

    /// Starts to measure a request. It has failed unless [`Self::succeeded`] is called.
    pub fn request(member: &'m dyn LocalMember, kind: &'static str) -> Self {
        Self::start(member, Work::Request(kind, false))
    }

    /// Ends the measurement of a request that succeeded.
    pub fn succeeded(mut self) {
        if let Work::Request(_, success) = &mut self.work {
            *success = true;
        }
    }
}

impl Drop for RequestTimer<'_> {
    fn drop(&mut self) {
        self.member.took(self.work, self.member.micros().saturating_sub(self.start));
    }
}
