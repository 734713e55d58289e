//! The request load in one time window: totals, and counts by key prefix, user and client. `UsageStats` keeps the
//! current window and the previous one.

use std::sync::Arc;

use super::{busiest::Busiest, caller::Caller, counts::Counts, prefixes::Prefixes};
use crate::server::api::observe::usage::Subject;

/// How many key requests per window are counted exactly in the statistics by prefix. After that, one in [`SAMPLE`] is
/// counted, and scaled up.
const EXACT_MAX: u64 = 4096;
const SAMPLE: u64 = 32;

/// A request that transfers more than this many bytes bypasses sampling, and is always counted in the statistics by
/// prefix.
const LARGE_BYTES: u64 = 64 << 10;

/// A report of the request load in one time window.
#[derive(Debug)]
pub(crate) struct Load {
    pub total: Counts,
    /// One entry per prefix or full key: its bytes, whether it is a full key, and the counts for all keys that start
    /// with it.
    pub prefixes: Vec<(Vec<u8>, bool, Counts)>,
    /// The counts per user; only the `user` field of each `Caller` is meaningful. The `None` entry sums the users that
    /// were too lightly loaded to be tracked individually.
    pub users: Vec<(Option<Arc<Caller>>, Counts)>,
    pub clients: Vec<(Option<Arc<Caller>>, Counts)>,
}

#[derive(Debug, Default)]
pub(super) struct Window {
    total: Counts,
    prefixes: Prefixes,
    users: Busiest,
    clients: Busiest,
    /// How many requests for keys this window has seen. It drives the sampling for the statistics by prefix.
    keyed_requests: u64,
}

impl Window {
    pub fn add(&mut self, caller: &Arc<Caller>, subject: Option<&Subject>, counts: Counts) {
        self.total += counts;
        self.users.add(caller.user_id, caller, counts);
        self.clients.add(caller.id, caller, counts);
        let Some(subject) = subject else { return };
        self.keyed_requests += 1;
        // A few large responses can make up most of the bytes, so they are never sampled.
        if self.keyed_requests <= EXACT_MAX || counts.received_bytes + counts.sent_bytes > LARGE_BYTES {
            self.prefixes.add(subject, counts);
        } else if xxhash_rust::xxh3::xxh3_64(&self.keyed_requests.to_le_bytes()).is_multiple_of(SAMPLE) {
            // Sample by a hash of the counter, because clients repeat their requests in cycles.
            self.prefixes.add(subject, counts.scaled_by(SAMPLE));
        }
    }

    pub fn report(&self) -> Load {
        let users = self.users.report();
        let clients = self.clients.report();
        Load { total: self.total, prefixes: self.prefixes.report(), users, clients }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busiest_prefixes_and_clients_are_found_in_bounded_memory() {
        let mut window = Window::default();
        let read = Counts { reads: 1, sent_bytes: 100, ..Counts::default() };
        let heavy = Arc::new(Caller { host: "heavy".into(), id: u64::MAX, ..Caller::default() });
        let subject = |key: String| Subject { start: key.into(), is_key: true, writes: false };
        for n in 0..200_000 {
            let caller = Arc::new(Caller { id: n, user_id: n, ..Caller::default() });
            window.add(&caller, Some(&subject(format!("/many/{n}/key"))), read);
            // The heavy client starts only once all statistics tables are full.
            if n >= 100_000 && n % 4 == 0 {
                window.add(&heavy, Some(&subject("/late/hot".into())), read);
            }
        }
        let load = window.report();
        assert!(load.prefixes.len() <= 1025 && load.clients.len() <= 257 && load.users.len() <= 257);
        assert_eq!(load.total.reads, 225_000);
        assert_eq!(load.clients.iter().map(|(_, counts)| counts.reads).sum::<u64>(), 225_000);
        assert!(load.clients.contains(&(Some(heavy), read.scaled_by(25_000))));
        for (prefix, reads) in [("", 225_000), ("/many/", 200_000), ("/late/", 25_000), ("/late/hot", 25_000)]
        {
            let (.., counts) = load.prefixes.iter().find(|(of, ..)| of == prefix.as_bytes()).expect(prefix);
            assert!(counts.reads.abs_diff(reads) < reads / 10, "{prefix}: {counts:?}");
        }
    }
}
