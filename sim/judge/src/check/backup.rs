//! Checks that a backup holds the complete state of one moment, no earlier than the request for the backup. The
//! simulator calls these functions on a cluster that it has restored from the backup.
//!
//! The linearizability oracle checks that the restored keys were once the store's state: it treats them as one more
//! serializable read.

use std::collections::BTreeSet;

use kontiki::wire::etcdserverpb as pb;

use super::kv::types::{Kv, show};

/// Returns a violation if the backup is older than `seen`, a response header that its member had sent before the backup
/// was requested. `restored` is a read of the restored cluster.
pub fn stale(seen: &pb::ResponseHeader, restored: &pb::RangeResponse) -> Option<String> {
    crate::judged!("backup/stale");
    let revision = restored.header.as_ref().map_or(0, |header| header.revision);
    let seen = seen.revision;
    if revision < seen {
        return Some(format!(
            "backup/stale: a backup is of revision {revision}, and its member had shown {seen} before"
        ));
    }
    None
}

/// Returns a violation if a key of a restored cluster is attached to a lease that the cluster lacks. `leases` must have
/// been listed before the keys in `restored` were read.
pub fn leaseless(leases: &pb::LeaseLeasesResponse, restored: &pb::RangeResponse) -> Option<String> {
    let lease_ids: BTreeSet<i64> = leases.leases.iter().map(|lease| lease.id).collect();
    for kv in restored.kvs.iter().filter_map(Kv::from_raw) {
        if kv.lease == 0 {
            continue;
        }
        crate::judged!("backup/lease");
        if !lease_ids.contains(&kv.lease) {
            let key = show(&kv.key);
            return Some(format!("backup/lease: {key} was restored on lease {}, which was not", kv.lease));
        }
    }
    None
}
