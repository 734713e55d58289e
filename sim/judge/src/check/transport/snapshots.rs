//! The part of the transport oracle that tracks snapshot transfers. It checks that each snapshot that arrives was sent,
//! and that the result of each transfer is reported to the sender exactly once and correctly.

use std::collections::BTreeMap;

use kontiki::{raft::Message, types::NodeId};

use super::{Exemption, Judged};

/// A record of all snapshot transfers in a run. Senders are identified by their process numbers, and snapshot bodies by
/// their checksums.
#[derive(Debug, Default)]
pub struct Snapshots {
    transfers: Vec<Sent>,
    /// The transfers whose results have not all been reported yet, by (sender's process, receiver).
    open: BTreeMap<(u32, NodeId), Open>,
}

#[derive(Debug)]
struct Sent {
    number: u64,
    sender: u32,
    message: Message,
    body: Option<u64>,
    arrived: bool,
}

/// The unreported snapshot transfers from one sender to one receiver. A deposed leader's transfer may overlap with its
/// next one, and a report does not identify its transfer, so they are only counted.
#[derive(Debug, Default)]
struct Open {
    /// When the newest of the snapshot transfers began.
    newest_began_at: u64,
    unreported: u32,
    /// The number of snapshots that have arrived, but whose confirmation has not reached the sender. `confirmed` counts
    /// those that are confirmed but not yet reported.
    arrived: u32,
    confirmed: u32,
}

impl Snapshots {
    /// Records that the process `sender` starts a snapshot transfer. `number` is the message's number in the trace, and
    /// `body` is the checksum of the snapshot file, or `None` if the file can't be read.
    pub fn begin(&mut self, sender: u32, now: u64, number: u64, message: Message, body: Option<u64>) {
        let open = self.open.entry((sender, message.to)).or_default();
        open.newest_began_at = now;
        open.unreported += 1;
        self.transfers.push(Sent { number, sender, message, body, arrived: false });
    }

    /// Records that a snapshot message is delivered to its receiver. Returns its number in the trace, or a violation if
    /// it was not sent or has arrived before.
    pub fn arrived(&mut self, message: &Message) -> Judged<u64> {
        let sent = self.transfers.iter_mut().rfind(|sent| sent.message == *message && !sent.arrived);
        let sent = sent
            .ok_or_else(|| format!("transport/invented: {message:?} was not sent, or has arrived before"))?;
        sent.arrived = true;
        let sender = sent.sender;
        let number = sent.number;
        self.open.entry((sender, message.to)).and_modify(|open| open.arrived += 1);
        Ok(number)
    }

    /// Returns true if a snapshot with the checksum `body` was sent with a message that satisfies `like`. Several
    /// transfers may qualify, because the receiver stores all snapshots of one index under one name.
    pub fn has_body(&self, like: impl Fn(&Message) -> bool, body: u64) -> bool {
        self.transfers.iter().any(|sent| sent.body == Some(body) && like(&sent.message))
    }

    /// Records that `sender` gets the confirmation of a snapshot from the receiver `by`. Returns a violation if no
    /// snapshot had been delivered there.
    pub fn confirmed(&mut self, sender: u32, by: NodeId) -> Judged {
        let open = self.open.get_mut(&(sender, by)).filter(|open| open.arrived > 0);
        let open = open
            .ok_or_else(|| format!("transport/snapshot: {by} confirms a snapshot that it was not told of"))?;
        open.arrived -= 1;
        open.confirmed += 1;
        Ok(())
    }

    /// Records that the transport of `sender` reports a snapshot transfer as complete (`ok`) or failed. Returns a
    /// violation if the report is a duplicate, or contradicts the receiver's confirmations.
    pub fn reported(&mut self, sender: u32, to: NodeId, ok: bool) -> Judged {
        crate::judged!("transport/snapshot");
        let violation_text = |what: &str| format!("transport/snapshot: a transfer to {to} {what}");
        let open = self.open.get_mut(&(sender, to)).ok_or_else(|| violation_text("is reported twice"))?;
        let confirmed = open.confirmed.checked_sub(ok.into());
        open.confirmed =
            confirmed.ok_or_else(|| violation_text("is reported as complete without a confirmation"))?;
        open.unreported -= 1;
        if open.confirmed > open.unreported {
            return Err(violation_text("was confirmed, and is reported as failed"));
        }
        if !Exemption::OverlappingTransfers.applies(open.unreported > 0) {
            self.open.remove(&(sender, to));
        }
        Ok(())
    }

    /// Returns when the newest snapshot transfer from `sender` to `to` began, or `None` if the results of all such
    /// transfers have been reported.
    pub fn unreported_since(&self, sender: u32, to: NodeId) -> Option<u64> {
        self.open.get(&(sender, to)).map(|open| open.newest_began_at)
    }
}
