//! A watchdog for runs on the event-loop driver. A task that loops without yielding would hang the single-threaded
//! simulator, so a second thread checks that virtual time advances. If it does not, that thread reports the seed and
//! exits the process.

use std::{
    sync::mpsc::{self, Receiver, RecvTimeoutError},
    time::Duration,
};

use crate::base::units::Micros;

/// How often, in real time, the watchdog reads the run's virtual clock.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The number of consecutive polls without progress of virtual time after which a run counts as hung. The work at one
/// virtual instant normally takes only milliseconds.
const POLLS_MAX: u32 = 20;

/// Calls `run` while a watchdog thread polls its virtual clock `now`. If that clock stops, prints the seed to stderr
/// and exits the process, because a hung thread can't be killed.
pub(super) fn with_watchdog<T>(seed: u64, now: impl Fn() -> Micros + Send, run: impl FnOnce() -> T) -> T {
    std::thread::scope(|scope| {
        let (running, over) = mpsc::channel();
        scope.spawn(move || {
            if let Some(at) = stands_still(&over, POLL_INTERVAL, now) {
                let at = Duration::from_micros(at);
                eprintln!("seed {seed} hangs: a task that began at {at:?} never yields");
                std::process::exit(1);
            }
        });
        let done = run();
        drop(running);
        done
    })
}

/// Extracts the seed of a hung run from the `stderr` of a process that [`with_watchdog`] has terminated. Returns `None`
/// if it has no such report.
pub(crate) fn seed_in(stderr: &str) -> Option<u64> {
    stderr.lines().find_map(|line| {
        let (seed, _) = line.strip_prefix("seed ")?.split_once(" hangs: ")?;
        seed.parse().ok()
    })
}

/// Polls the virtual clock `now` until the channel `over` closes, and then returns `None`. If the clock stays the same
/// for `POLLS_MAX` polls before that, returns the time at which it stopped.
fn stands_still(over: &Receiver<()>, interval: Duration, now: impl Fn() -> Micros) -> Option<Micros> {
    let mut last = now();
    let mut stalled_polls = 0;
    while over.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
        let at = now();
        stalled_polls = if at == last { stalled_polls + 1 } else { 0 };
        last = at;
        if stalled_polls == POLLS_MAX {
            return Some(at);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn only_a_stopped_virtual_clock_is_reported_as_a_hang() {
        let (running, over) = mpsc::channel();
        let look = Duration::from_millis(1);
        assert_eq!(stands_still(&over, look, || 7), Some(7));
        let looks = Cell::new(0);
        let running = Cell::new(Some(running));
        let slow = || {
            looks.set(looks.get() + 1);
            if looks.get() > 100 {
                drop(running.take());
            }
            looks.get() / 10
        };
        assert_eq!(stands_still(&over, look, slow), None);
    }
}
