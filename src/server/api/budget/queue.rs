//! Fair queueing: by user, then by flow. Pure.
//!
//! Each entry gets a tag: its cost after that of its flow's last entry, or after the clock. The lowest tag goes first. The clock
//! shows what each flow would have got if all were served at once. So a small entry passes a crowd of large ones.

use std::collections::BTreeMap;

/// Names an entry among those of its user: its tag, and a serial number.
pub(super) type Ticket = (u64, u64);

struct Entry<F, T> {
    flow: F,
    cost: usize,
    item: T,
}

struct User<F, T> {
    /// The users' clock when this user was last served, or began to wait.
    start: u64,
    /// The clock of this user's flows.
    now: u64,
    /// The most flows that have waited at once.
    crowd: usize,
    /// Never empty.
    entries: BTreeMap<Ticket, Entry<F, T>>,
    /// The last tag and the number of each flow's entries.
    flows: BTreeMap<F, (u64, usize)>,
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
        let new =
            User { start: self.now, now: 0, crowd: 1, entries: BTreeMap::new(), flows: BTreeMap::new() };
        let user = self.users.entry(user.to_owned()).or_insert(new);
        let (tag, count) = user.flows.entry(flow).or_insert((user.now, 0));
        (*tag, *count) = (*tag + cost as u64, *count + 1);
        self.serial += 1;
        let ticket = (*tag, self.serial);
        user.entries.insert(ticket, Entry { flow, cost, item });
        user.crowd = user.crowd.max(user.flows.len());
        ticket
    }

    /// Takes the next entry with its cost, if that `fits`.
    pub fn pop_if(&mut self, fits: impl FnOnce(usize) -> bool) -> Option<(usize, T)> {
        let fronts = self.users.iter_mut().filter_map(|(name, user)| {
            let (&ticket, &Entry { cost, .. }) = user.entries.first_key_value()?;
            Some((name, user, ticket, cost))
        });
        let next = fronts.min_by_key(|(_, user, ticket, cost)| (user.start + *cost as u64, ticket.1));
        let (name, user, ticket, cost) = next.filter(|(.., cost)| fits(*cost))?;
        self.now = self.now.max(user.start + cost as u64);
        user.start = self.now;
        user.now = (user.now + cost.div_ceil(user.crowd) as u64).clamp(ticket.0 - cost as u64, ticket.0);
        let name = name.clone();
        Some((cost, self.remove(&name, ticket)?))
    }

    /// None if the entry was taken already.
    pub fn remove(&mut self, name: &str, ticket: Ticket) -> Option<T> {
        let user = self.users.get_mut(name)?;
        let Entry { flow, item, .. } = user.entries.remove(&ticket)?;
        match user.flows.get_mut(&flow) {
            Some((_, count @ 2..)) => *count -= 1,
            _ => drop(user.flows.remove(&flow)),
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

    /// Each letter is a flow, and each case a user.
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
    fn a_small_newcomer_passes_a_crowd_but_many_starve_nobody() {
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
