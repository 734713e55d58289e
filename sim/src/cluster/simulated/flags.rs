//! Builds the options with which a simulated member starts, from the run's settings. Operators in the nemesis use it to
//! change a member's flags and peer ports for its next start.

use std::{path::PathBuf, sync::Arc, time::Duration};

use kontiki::{
    node::Retention,
    server::settings::{Limits, MemberOptions},
};

use super::{DATA, SimCluster, Slot, name, secrets::PlainSigner};
use crate::{
    base::units::{Address, PEER_PORT, peer_url_at},
    drivers::host::Host,
    plan::Flags,
};

impl<H: Host> SimCluster<H> {
    /// Returns the port in the advertised peer URL of the member at `address`.
    pub fn port(&self, address: Address) -> u16 {
        self.slot(address, |slot| slot.ports.last().copied()).flatten().unwrap_or(PEER_PORT)
    }

    /// Returns the advertised peer URL of the member at `address`.
    pub fn peer_url(&self, address: Address) -> String {
        peer_url_at(address, self.port(address))
    }

    /// Makes the member at `address` listen for peers on `port` from its next start on. Its previous port is closed if
    /// `alone` is set and it had only one; otherwise peers may still be told to use an earlier port.
    pub fn listen(&self, address: Address, port: u16, alone: bool) {
        self.slot(address, |slot| {
            if alone && slot.ports.len() == 1 {
                slot.ports.clear();
            }
            slot.ports.insert(port);
        });
    }

    /// Sets the flags that the member at `address` gets from its next start on.
    pub fn set_flags(&self, address: Address, flags: Flags) {
        self.slot(address, |slot| slot.flags = Some(flags));
    }

    /// Sets whether the member at `address` gets `--force-new-cluster` from its next start on.
    pub(crate) fn set_forced(&self, address: Address, forced: bool) {
        self.slot(address, |slot| slot.forced = forced);
    }

    /// Removes the backend size quota for all members that start from now on.
    pub fn lift_quotas(&self) {
        self.lock().no_quota = true;
    }

    /// Returns the options with which the member at `address` was last started.
    pub fn started_with(&self, address: Address) -> Option<MemberOptions> {
        self.slot(address, |slot| slot.started_with.clone()).flatten()
    }

    pub(super) fn options(&self, address: Address, slot: &Slot<H>, no_quota: bool) -> MemberOptions {
        let knobs = &self.knobs;
        let election_ms = knobs.tick_ms * knobs.election_ticks;
        let initial_cluster = slot.initial_cluster.clone();
        let existing = slot.existing;
        let flags = slot.flags.unwrap_or_else(|| knobs.flags());
        let port = slot.ports.last().copied().unwrap_or(PEER_PORT);
        let client_port = if knobs.two_client_urls && slot.incarnation % 2 == 1 { 4001 } else { 2379 };
        MemberOptions {
            peer_urls: vec![peer_url_at(address, port)],
            client_urls: vec![format!("http://10.0.0.{address}:{client_port}")],
            cluster: initial_cluster,
            existing,
            force_new_cluster: slot.forced,
            tick_ms: knobs.tick_ms,
            election_ticks: knobs.election_ticks,
            pre_vote: knobs.pre_vote,
            strict_reconfig_check: knobs.strict_reconfig_check,
            snapshot_entries: flags.snapshot_entries,
            catchup_entries: flags.catchup_entries,
            segment_bytes: flags.segment_bytes,
            wals_max: flags.wals_max,
            snapshots_max: flags.snapshots_max,
            compaction_batch: flags.compaction_batch,
            compaction_pause: Duration::from_millis(knobs.compaction_pause_ms),
            watch_progress: Duration::from_millis(knobs.watch_progress_ms),
            lease_checkpoint: Duration::from_millis(knobs.lease_checkpoint_ms),
            watch_queue_max: flags.watch_queue_max,
            retention: match knobs.retention_ms {
                0 => Retention::All,
                ms => Retention::Period(Duration::from_millis(ms)),
            },
            password_hasher: self.hasher.clone(),
            tuning: knobs.tuning,
            token_ttl: knobs.token_life(),
            token_signer: if knobs.signed_tokens {
                Some(Arc::new(PlainSigner(knobs.token_life())))
            } else {
                None
            },
            limits: Limits {
                request_bytes_max: knobs.request_bytes_max,
                lease_ttl_min: knobs.lease_ttl_min,
                quota_bytes_max: if knobs.quota_bytes == 0 || no_quota {
                    u64::MAX
                } else {
                    knobs.quota_bytes
                },
                leaderless_max: Duration::from_millis(3 * election_ms),
                ..Limits::default()
            },
            ..MemberOptions::new(&name(address), PathBuf::from(DATA))
        }
    }
}
