//! Snapshot transfers on the simulated network, in runs without the production peer transport. A transfer carries
//! Raft's snapshot message together with the body, which is written to the receiver's disk.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use kontiki::{
    raft::{Body, Message},
    runtime::PeerEvent,
    storage::{MemDisk, Paths, StagedFile},
};

use super::{Held, Net};
use crate::{
    base::units::{Address, Micros},
    drivers::host::Host,
    plan::Moment,
};

/// The speed of a snapshot transfer, in bytes per microsecond.
const BYTES_PER_MICRO: u64 = 100;

/// The size of the chunks in which a received snapshot is written to disk, in bytes.
const CHUNK_BYTES: usize = 16 << 10;

/// A snapshot in flight between two members: the Raft message and the snapshot's body.
#[derive(Clone)]
pub(super) struct Transfer {
    from: Address,
    to: Address,
    number: u64,
    message: Message,
    body: Arc<[u8]>,
    lost: bool,
}

impl Transfer {
    /// Returns the time that transmitting the snapshot's body takes, without the link's latency.
    fn transmission_time(&self) -> Micros {
        self.body.len() as u64 / BYTES_PER_MICRO
    }

    /// Writes the snapshot's body durably to the file `name` in `dir`. Returns its path, or `None` if that fails.
    fn write_body(&self, disk: MemDisk, dir: &Path, name: &str) -> Option<PathBuf> {
        let mut file = StagedFile::create(disk, dir, name, self.number).ok()?;
        for chunk in self.body.chunks(CHUNK_BYTES) {
            file.write(chunk).ok()?;
        }
        file.sync().ok()?;
        file.keep().ok()
    }
}

impl<H: Host> Net<H> {
    /// Sets whether members send snapshots in the format of etcd's database file from now on. The receiver converts
    /// such a snapshot.
    pub(crate) fn send_etcd_snapshots(&self, on: bool) {
        self.lock().etcd_snapshots = on;
    }

    pub(super) fn send_snapshot(&self, from: Address, to: Address, message: Message, body: Option<Vec<u8>>) {
        let link = self.link(from, to);
        let number = self.announce(from, to, &message);
        let delay = self.delay(link);
        let lost = link.cut || self.rng.chance(link.loss) || body.is_none();
        let transfer = Transfer { from, to, number, message, body: body.unwrap_or_default().into(), lost };
        if !lost {
            let again = transfer.clone();
            self.maybe_duplicate(link, move |net| _ = net.receive_snapshot(&again));
        }
        // A duplicate stands for a snapshot that its sender believed lost and sent again.
        if !lost && self.rng.chance(link.twice) {
            let net = self.clone();
            let sent = self.host.now();
            let again = transfer.clone();
            let at = sent + self.delay(link) + transfer.transmission_time();
            let arrive = move || {
                if !net.lock().has_lost(from, to, sent) {
                    net.receive_snapshot(&again);
                }
            };
            self.schedule_arrival(sent, at, Box::new(arrive));
        }
        if link.held && link.bulk && !lost {
            self.lock().withheld.entry((from, to)).or_default().push(Held::Bulk(transfer));
        } else {
            self.deliver_snapshot(transfer, delay);
        }
    }

    /// Delivers a snapshot after `delay` plus its transmission time, unless it is lost, and reports success or failure
    /// to the sender.
    pub(super) fn deliver_snapshot(&self, transfer: Transfer, delay: Micros) {
        let net = self.clone();
        let sent = self.host.now();
        let at = sent + delay + transfer.transmission_time();
        let arrive = move || {
            let Transfer { from, to, number, .. } = transfer;
            let lost = transfer.lost || net.lock().has_lost(from, to, sent);
            let taken = !lost && net.receive_snapshot(&transfer);
            if taken {
                net.probe.delivered(number, to, &[])
            } else {
                net.probe.lost(number)
            }
            // The acknowledgement can be lost although the snapshot arrived.
            let back = net.link(to, from);
            let ok = taken && !back.cut && !net.rng.chance(back.loss);
            net.notify(from, PeerEvent::SnapshotSent { to: transfer.message.to, ok });
        };
        self.schedule_arrival(sent, at, Box::new(arrive));
    }

    /// Writes a snapshot's body durably to the receiver's disk, and notifies the receiver. Returns `false` if the
    /// receiver is not running or the write fails.
    fn receive_snapshot(&self, transfer: &Transfer) -> bool {
        let Transfer { to, message, body, .. } = transfer;
        let (disk, dir) = match self.lock().endpoints.get(to) {
            Some(endpoint) if endpoint.id == message.to => (endpoint.disk.clone(), endpoint.snap_dir.clone()),
            _ => return false,
        };
        let Body::Snapshot(snapshot) = &message.body else { return false };
        let name = Paths::arriving_name(snapshot.meta.last.index, body);
        let Some(path) = transfer.write_body(disk, &dir, &name) else { return false };

        if name != Paths::received_name(snapshot.meta.last.index) {
            self.probe.count("snapshot received as etcd's database");
        }
        let Message { from, term, .. } = *message;
        self.moments.come(Moment::GetsSnapshot, *to);
        self.notify(*to, PeerEvent::SnapshotReceived { from, term, snapshot: snapshot.clone(), body: path });
        true
    }
}
