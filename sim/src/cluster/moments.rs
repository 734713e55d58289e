//! Lets a fault wait for a trigger event in a member, such as a vote or a received snapshot. If two steps of a member
//! must be atomic, a crash right after the first one shows whether they are.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use tokio::sync::oneshot;

use crate::{
    base::{lock::lock, units::Address},
    plan::Moment,
};

/// The registry of faults that are waiting for a trigger event ([`Moment`]) in a member. Clones share the registry.
#[derive(Clone, Debug, Default)]
pub struct Moments(Arc<Mutex<BTreeMap<Awaited, Vec<Waiting>>>>);

/// A kind of outgoing traffic of a member, which a fault can use as its trigger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Output {
    /// A Raft message to a peer.
    Message,
    /// A response to a client.
    Answer,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Awaited {
    Moment(Moment),
    Output(Address, Output),
}

#[derive(Debug)]
struct Waiting {
    /// The number of occurrences of the event that remain to be skipped before the waiter is notified.
    skip: u64,
    notify: oneshot::Sender<Address>,
}

impl Moments {
    /// Waits for `moment` to occur in any member, ignoring the first `skip` occurrences. The receiver yields that
    /// member's address.
    pub fn next(&self, moment: Moment, skip: u64) -> oneshot::Receiver<Address> {
        self.wait_for(Awaited::Moment(moment), skip)
    }

    /// Waits for `member` to send a message or response, as `output` selects, ignoring the first `skip`. The receiver
    /// yields the member's address.
    pub(crate) fn next_output(
        &self,
        member: Address,
        output: Output,
        skip: u64,
    ) -> oneshot::Receiver<Address> {
        self.wait_for(Awaited::Output(member, output), skip)
    }

    /// Reports that `moment` has occurred in `member`, and wakes the faults that wait for it.
    pub fn come(&self, moment: Moment, member: Address) {
        self.notify(&Awaited::Moment(moment), member);
    }

    /// Reports that `member` has sent a message or response, and wakes the faults that wait for that.
    pub(crate) fn report_output(&self, member: Address, output: Output) {
        self.notify(&Awaited::Output(member, output), member);
    }

    fn wait_for(&self, awaited: Awaited, skip: u64) -> oneshot::Receiver<Address> {
        let (notify, notified) = oneshot::channel();
        lock(&self.0).entry(awaited).or_default().push(Waiting { skip, notify });
        notified
    }

    fn notify(&self, awaited: &Awaited, member: Address) {
        let mut all = lock(&self.0);
        let Some(waiting) = all.get_mut(awaited) else { return };
        for waiter in std::mem::take(waiting) {
            if waiter.skip > 0 {
                waiting.push(Waiting { skip: waiter.skip - 1, ..waiter });
            } else {
                // The waiter may have been dropped.
                let _ = waiter.notify.send(member);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiter_is_notified_after_skipping_the_given_occurrences() {
        let moments = Moments::default();
        let mut first = moments.next(Moment::Leads, 0);
        let mut third = moments.next(Moment::Leads, 2);
        moments.come(Moment::Votes, 9);
        assert!(first.try_recv().is_err());
        for member in 1..=3 {
            moments.come(Moment::Leads, member);
        }
        assert_eq!((first.try_recv(), third.try_recv()), (Ok(1), Ok(3)));
    }
}
