//! The load of some seconds.

use std::sync::Arc;

use super::{busiest::Busiest, caller::Caller, counts::Counts, prefixes::Prefixes};
use crate::server::api::observe::usage::Subject;

/// So many requests for keys of a window are all counted for their prefixes. Of further ones, one in [`SAMPLE`] is.
const EXACT_MAX: u64 = 4096;
const SAMPLE: u64 = 32;

/// A request with more bytes is always counted.
const LARGE_BYTES: u64 = 64 << 10;

/// What a window has counted.
#[derive(Debug)]
pub(crate) struct Load {
    pub total: Counts,
    /// Each prefix or whole key, whether it is a key, and the counts of all that begins with it.
    pub prefixes: Vec<(Vec<u8>, bool, Counts)>,
    /// The users' names are those of their callers. None stands for all that were too small to be kept.
    pub users: Vec<(Option<Arc<Caller>>, Counts)>,
    pub clients: Vec<(Option<Arc<Caller>>, Counts)>,
}

#[derive(Debug, Default)]
pub(super) struct Window {
    total: Counts,
    prefixes: Prefixes,
    users: Busiest,
    clients: Busiest,
    /// How many counts had keys.
    keyed: u64,
}

impl Window {
    pub fn add(&mut self, caller: &Arc<Caller>, subject: Option<&Subject>, counts: Counts) {
        self.total += counts;
        self.users.add(caller.user_id, caller, counts);
        self.clients.add(caller.id, caller, counts);
        let Some(subject) = subject else { return };
        self.keyed += 1;
        // A few large responses can be most of the bytes, so none of them is left to chance.
        if self.keyed <= EXACT_MAX || counts.received + counts.sent > LARGE_BYTES {
            self.prefixes.add(subject, counts);
        } else if xxhash_rust::xxh3::xxh3_64(&self.keyed.to_le_bytes()).is_multiple_of(SAMPLE) {
            // By a hash, because clients repeat their requests in cycles.
            self.prefixes.add(subject, counts.times(SAMPLE));
        }
    }

    pub fn report(&self) -> Load {
        let (users, clients) = (self.users.report(), self.clients.report());
        Load { total: self.total, prefixes: self.prefixes.report(), users, clients }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_heavy_are_found_among_any_number_of_keys_and_clients() {
        let (mut window, read) = (Window::default(), Counts { reads: 1, sent: 100, ..Counts::default() });
        let heavy = Arc::new(Caller { host: "heavy".into(), id: u64::MAX, ..Caller::default() });
        let subject = |key: String| Subject { start: key.into(), is_key: true, writes: false };
        for n in 0..200_000 {
            let caller = Arc::new(Caller { id: n, user_id: n, ..Caller::default() });
            window.add(&caller, Some(&subject(format!("/many/{n}/key"))), read);
            // It begins when all tables are full.
            if n >= 100_000 && n % 4 == 0 {
                window.add(&heavy, Some(&subject("/late/hot".into())), read);
            }
        }
        let load = window.report();
        assert!(load.prefixes.len() <= 1025 && load.clients.len() <= 257 && load.users.len() <= 257);
        assert_eq!(load.total.reads, 225_000);
        assert_eq!(load.clients.iter().map(|(_, counts)| counts.reads).sum::<u64>(), 225_000);
        assert!(load.clients.contains(&(Some(heavy), read.times(25_000))));
        for (prefix, reads) in [("", 225_000), ("/many/", 200_000), ("/late/", 25_000), ("/late/hot", 25_000)]
        {
            let (.., counts) = load.prefixes.iter().find(|(of, ..)| of == prefix.as_bytes()).expect(prefix);
            assert!(counts.reads.abs_diff(reads) < reads / 10, "{prefix}: {counts:?}");
        }
    }
}
