//! A two-level fair queue, which shares a `Pool` first between users and then between each user's flows. It does no
//! I/O.
//!
//! Each entry gets a virtual finish time, its tag: the entry's cost plus the tag of its flow's previous entry, or plus
//! the virtual clock if the flow was idle. The lowest tag is served first. The virtual clock tracks how much each flow
//! would have received if all flows were served at once. So a small entry overtakes many large ones.

use std::collections::BTreeMap;

/// Identifies and orders an entry in one user's queue.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket {
    /// The entry's virtual finish time.
    tag: u64,
    /// Breaks ties in order of arrival.
    serial: u64,
}

/// One flow of a user that has entries in the queue.
struct Flow {
    /// The virtual finish time of the flow's last entry.
    last_tag: u64,
    /// The number of the flow's waiting entries.
    waiting: usize,
}

struct Entry<F, T> {
    flow: F,
    cost: usize,
    item: T,
}

struct User<F, T> {
    /// The queue's virtual time when this user was last served, or began to wait.
    start: u64,
    /// The virtual clock that orders this user's flows among themselves.
    now: u64,
    /// The largest number of this user's flows that have been waiting at the same time.
    flows_max: usize,
    /// This user's waiting entries, in serving order. Never empty: a user without entries is removed.
    entries: BTreeMap<Ticket, Entry<F, T>>,
    flows: BTreeMap<F, Flow>,
}

pub(super) struct FairQueue<F, T> {
    users: BTreeMap<String, User<F, T>>,
    now: u64,
    serial: u64,
}

impl<F: Copy + Ord, T> FairQueue<F, T> {
    pub fn new() -> Self {
        Self { users: BTreeMap::new(), now: 0, serial: 0 }
    }

    pub fn is_empty(&self) -> bool {
        self.users.is_empty()
    }

    pub fn items(&self) -> impl Iterator<Item = &T> {
        self.users.values().flat_map(|user| user.entries.values()).map(|entry| &entry.item)
    }

    pub fn push(&mut self, user: &str, flow: F, cost: usize, item: T) -> Ticket {
        let new_user =
            User { start: self.now, now: 0, flows_max: 1, entries: BTreeMap::new(), flows: BTreeMap::new() };
        let user = self.users.entry(user.to_owned()).or_insert(new_user);

        let state = user.flows.entry(flow).or_insert(Flow { last_tag: user.now, waiting: 0 });
        state.last_tag += cost as u64;
        state.waiting += 1;

        self.serial += 1;
        let ticket = Ticket { tag: state.last_tag, serial: self.serial };
        user.entries.insert(ticket, Entry { flow, cost, item });
        user.flows_max = user.flows_max.max(user.flows.len());
        ticket
    }

    /// Removes the next entry in fair order, and returns its cost and item. Returns `None` if the queue is empty or
    /// `fits` rejects that entry's cost.
    pub fn pop_if(&mut self, fits: impl FnOnce(usize) -> bool) -> Option<(usize, T)> {
        let fronts = self.users.iter_mut().filter_map(|(name, user)| {
            let (&ticket, &Entry { cost, .. }) = user.entries.first_key_value()?;
            Some((name, user, ticket, cost))
        });
        let (name, user, ticket, cost) =
            fronts.min_by_key(|(_, user, ticket, cost)| (user.start + *cost as u64, ticket.serial))?;
        if !fits(cost) {
            return None;
        }

        self.now = self.now.max(user.start + cost as u64);
        user.start = self.now;

        // The user's clock advances by one flow's share of the cost, but stays between the entry's start and finish.
        let share = cost.div_ceil(user.flows_max) as u64;
        let entry_start = ticket.tag - cost as u64;
        user.now = (user.now + share).clamp(entry_start, ticket.tag);

        let name = name.clone();
        let item = self.remove(&name, ticket)?;
        Some((cost, item))
    }

    /// Removes the entry with `ticket` from the queue of the user `name`. Returns `None` if the entry has already been
    /// removed.
    pub fn remove(&mut self, name: &str, ticket: Ticket) -> Option<T> {
        let user = self.users.get_mut(name)?;
        let Entry { flow, item, .. } = user.entries.remove(&ticket)?;
        if let Some(state) = user.flows.get_mut(&flow)
            && state.waiting > 1
        {
            state.waiting -= 1;
        } else {
            user.flows.remove(&flow);
        }
        if user.entries.is_empty() {
            self.users.remove(name);
        }
        Some(item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Queues one entry per letter with the given cost, and returns the letters in serving order. Each distinct letter
    /// is a flow; upper and lower case are two different users.
    fn order(flows: &[(&str, usize)]) -> String {
        let mut queue = FairQueue::new();
        for (letters, cost) in flows {
            for letter in letters.chars() {
                queue.push(&letter.is_uppercase().to_string(), letter, *cost, letter);
            }
        }
        std::iter::from_fn(|| Some(queue.pop_if(|_| true)?.1)).collect()
    }

    #[test]
    fn flows_get_equal_shares_of_the_cost() {
        assert_eq!(order(&[("aaa", 30), ("bbbbbbb", 10), ("c", 1)]), "cbbabbbabba");
    }

    #[test]
    fn small_entries_overtake_large_ones_without_starving_them() {
        let mut queue = FairQueue::new();
        (0..10).for_each(|flow| _ = queue.push("", flow, 1_000, ()));
        (0..5).for_each(|_| _ = queue.pop_if(|_| true));
        let passed = (10..).take_while(|flow| {
            queue.push("", *flow, 100, ());
            queue.pop_if(|_| true) == Some((100, ()))
        });
        assert_eq!(passed.count(), 40);
    }

    #[test]
    fn more_flows_give_a_user_no_greater_share() {
        assert_eq!(order(&[("aabbcc", 10), ("ZZZ", 10)]), "aZbZcZabc");
    }
}
