//! The transfers of snapshots: what arrives is what was sent, and each end is reported once and truly.

use std::collections::BTreeMap;

use kontiki::{raft::Message, types::NodeId};

use super::{Excuse, Judged};

/// All transfers of a run. A sender is named by the number of its process, a body by its checksum.
#[derive(Debug, Default)]
pub struct Snapshots {
    sent: Vec<Sent>,
    /// By sender and receiver, until all ends are reported.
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

/// A deposed leader's transfer may overlap its next one. Reports don't say which they mean, so they are counted.
#[derive(Debug, Default)]
struct Open {
    /// When the newest began.
    since: u64,
    unreported: u32,
    /// How many have arrived and are not confirmed yet, and how many are confirmed and not reported yet.
    arrived: u32,
    confirmed: u32,
}

impl Snapshots {
    /// A member hands a snapshot over, with its number in the trace. `body` is None if the file can't be read.
    pub fn begin(&mut self, sender: u32, now: u64, number: u64, message: Message, body: Option<u64>) {
        let open = self.open.entry((sender, message.to)).or_default();
        (open.since, open.unreported) = (now, open.unreported + 1);
        self.sent.push(Sent { number, sender, message, body, arrived: false });
    }

    /// A member is told of a snapshot. Returns its number.
    pub fn arrived(&mut self, message: &Message) -> Judged<u64> {
        let sent = self.sent.iter_mut().rfind(|sent| sent.message == *message && !sent.arrived);
        let sent = sent
            .ok_or_else(|| format!("transport/invented: {message:?} was not sent, or has arrived before"))?;
        sent.arrived = true;
        let (sender, number) = (sent.sender, sent.number);
        self.open.entry((sender, message.to)).and_modify(|open| open.arrived += 1);
        Ok(number)
    }

    /// Whether a body was sent with a snapshot like this one. The receiver keeps those of one index under one name.
    pub fn has_body(&self, like: impl Fn(&Message) -> bool, body: u64) -> bool {
        self.sent.iter().any(|sent| sent.body == Some(body) && like(&sent.message))
    }

    /// A sender gets the receiver's confirmation.
    pub fn confirmed(&mut self, sender: u32, by: NodeId) -> Judged {
        let open = self.open.get_mut(&(sender, by)).filter(|open| open.arrived > 0);
        let open = open
            .ok_or_else(|| format!("transport/snapshot: {by} confirms a snapshot that it was not told of"))?;
        (open.arrived, open.confirmed) = (open.arrived - 1, open.confirmed + 1);
        Ok(())
    }

    /// The end of a transfer is reported.
    pub fn reported(&mut self, sender: u32, to: NodeId, ok: bool) -> Judged {
        let wrong = |what: &str| format!("transport/snapshot: a transfer to {to} {what}");
        let open = self.open.get_mut(&(sender, to)).ok_or_else(|| wrong("is reported twice"))?;
        let confirmed = open.confirmed.checked_sub(ok.into());
        open.confirmed = confirmed.ok_or_else(|| wrong("is reported as complete without a confirmation"))?;
        open.unreported -= 1;
        if open.confirmed > open.unreported {
            return Err(wrong("was confirmed, and is reported as failed"));
        }
        if !Excuse::OverlappingTransfers.applies(open.unreported > 0) {
            self.open.remove(&(sender, to));
        }
        Ok(())
    }

    /// Since when a sender waits for the end of a transfer.
    pub fn unreported_since(&self, sender: u32, to: NodeId) -> Option<u64> {
        self.open.get(&(sender, to)).map(|open| open.since)
    }
}
