//! Checks the leader's lease `Expirer` against a model of when clients expect their leases to expire. No lease may
//! expire early, and all must expire eventually. The lease property test and fuzz target supply the steps.

use std::collections::BTreeMap;

use kontiki_core::{
    lease::{Book, Expirer, ExpirerOptions, LeaseChange, Renewal},
    types::{Instant, LeaseId},
};

/// One input to the lease model: `Grant(id, TTL in seconds)`, `Renew(id)`, `Revoke(id)`, `Wait(milliseconds)`, or
/// `Due(max)`, which asks the expirer for up to `max` expired leases.
#[derive(Clone, Debug)]
pub enum Step {
    Grant(i64, i64),
    Renew(i64),
    Revoke(i64),
    Wait(u64),
    Due(usize),
}

/// Runs `steps` on a new `Expirer`, and then advances time until all leases have expired. Panics if the expirer
/// disagrees with the model.
pub fn check(steps: impl IntoIterator<Item = Step>) {
    let mut expirer = Expirer::new(ExpirerOptions::default(), Book::default().seconds(), 1000, Instant(0));
    // For each lease id: when its client expects it to expire, and its TTL.
    let mut ends: BTreeMap<i64, (u64, i64)> = BTreeMap::new();
    let mut now = 0;
    for step in steps {
        match step {
            Step::Grant(id, ttl) => {
                if let std::collections::btree_map::Entry::Vacant(lease) = ends.entry(id) {
                    lease.insert((now + ttl as u64 * 1000, ttl));
                    expirer.applied(LeaseChange::Granted(LeaseId(id), ttl), Instant(now));
                }
            }
            Step::Renew(id) => {
                let wanted = match ends.get_mut(&id) {
                    None => Renewal::NotFound,
                    Some((end, _)) if *end <= now => Renewal::Ending,
                    Some((end, ttl)) => {
                        *end = now + *ttl as u64 * 1000;
                        Renewal::Renewed(*ttl)
                    }
                };
                assert_eq!(expirer.renew(LeaseId(id), Instant(now)), wanted);
            }
            Step::Revoke(id) => {
                ends.remove(&id);
                expirer.applied(LeaseChange::Revoked(LeaseId(id)), Instant(now));
            }
            Step::Wait(ms) => now += ms,
            Step::Due(max) => {
                let due = expirer.due(Instant(now), max);
                assert!(due.len() <= max);
                assert!(due.iter().all(|id| ends[&id.0].0 <= now), "{due:?} of {ends:?} at {now}");
            }
        }
    }
    // Every lease must expire eventually if the due ones are revoked.
    for _ in 0..20 {
        if ends.is_empty() {
            break;
        }
        let wake = expirer.next_wake().unwrap();
        now = now.max(wake.0);
        for id in expirer.due(Instant(now), 9) {
            ends.remove(&id.0);
            expirer.applied(LeaseChange::Revoked(id), Instant(now));
        }
    }
    assert!(ends.is_empty());
    assert_eq!(expirer.next_wake(), None);
}
