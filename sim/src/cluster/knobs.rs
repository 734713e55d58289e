//! Randomizes the server's tuning constants (those declared as a `Knob`) and its memory budget from the seed. Small
//! values let a short run reach limits that production seldom does.

use std::{cell::RefCell, collections::BTreeMap, ops::RangeInclusive};

use kontiki::internals::{self, Settings};

use super::probe::{Event, Probe};
use crate::base::rng::Rng;

const MEMORY: &str = "memory budget";
const RESPONSE_MEMORY: &str = "memory for responses";

struct Drawn {
    seed: u64,
    probe: Probe,
    values: BTreeMap<&'static str, Option<u64>>,
}

thread_local! {
    static DRAWN: RefCell<Option<Drawn>> = const { RefCell::new(None) };
}

/// Starts randomizing the server's tuning constants for the run on this thread. Each one gets a value drawn from `seed`
/// with a probability of one half, and otherwise keeps its production value.
pub(crate) fn begin(seed: u64, probe: Probe) {
    DRAWN.set(Some(Drawn { seed, probe, values: BTreeMap::new() }));
    internals::draw_knobs(Some(|name, range| draw("knob of the server drawn", name, range)));
}

pub(crate) fn end() {
    internals::draw_knobs(None);
    drop(DRAWN.take());
}

pub(super) fn draw_memory(settings: &mut Settings) {
    if let Some(bytes) = draw("memory limit drawn", MEMORY, 64 << 10..=4 << 20) {
        internals::set_memory(settings, bytes);
    }
    if let Some(bytes) = draw("memory limit drawn", RESPONSE_MEMORY, 4 << 10..=64 << 10) {
        settings.options.limits.range_bytes_max = bytes as usize;
    }
}

/// Returns whether this run's limits are so tight that even a read of a few keys must reserve memory, from a budget
/// that one large read can exhaust.
pub(crate) fn is_memory_scarce() -> bool {
    is_drawn("shares.uncounted_bytes_max") && is_memory_small()
}

/// Returns whether this run drew a memory limit so small that a few large reads can exhaust it.
pub(crate) fn is_memory_small() -> bool {
    is_drawn(MEMORY) || is_drawn(RESPONSE_MEMORY)
}

fn is_drawn(name: &str) -> bool {
    DRAWN.with_borrow(|drawn| {
        let Some(drawn) = drawn else { return false };
        drawn.values.get(name).is_some_and(Option::is_some)
    })
}

/// Returns this run's value for the tuning constant `name`, or `None` if it keeps its default. Each constant has its
/// own generator, so adding one does not change the values of the others.
fn draw(counter: &'static str, name: &'static str, range: RangeInclusive<u64>) -> Option<u64> {
    DRAWN.with_borrow_mut(|drawn| {
        let Drawn { seed, probe, values } = drawn.as_mut()?;
        *values.entry(name).or_insert_with(|| {
            let rng = Rng::of(*seed, name);
            if !rng.chance(500_000) {
                return None;
            }
            let value = rng.log_between(*range.start(), *range.end());
            probe.count(counter);
            probe.event(|| Event::Fault { member: 0, text: format!("knob {name} = {value}") });
            Some(value)
        })
    })
}
