//! Code that never ends would stop its simulator, too: somebody beside it notices.

use std::{
    sync::mpsc::{self, Receiver, RecvTimeoutError},
    time::Duration,
};

use crate::base::units::Micros;

/// How often it is looked how far a run is.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// A run that is still at the same moment after so many looks never leaves it: what happens at one takes milliseconds.
const LOOKS_MAX: u32 = 20;

/// Runs something that has a time of its own. If that stands still, says so and ends the process: a thread can't be
/// ended from outside.
pub(super) fn guarded<T>(seed: u64, now: impl Fn() -> Micros + Send, run: impl FnOnce() -> T) -> T {
    std::thread::scope(|scope| {
        let (running, over) = mpsc::channel();
        scope.spawn(move || {
            if let Some(at) = stands_still(&over, LOOK_EVERY, now) {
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

/// The seed that hangs, by what [`guarded`] has said.
pub(crate) fn seed_in(said: &str) -> Option<u64> {
    said.lines().find_map(|line| line.strip_prefix("seed ")?.split_once(" hangs: ")?.0.parse().ok())
}

/// Where a run stands still; none if it came to its end.
fn stands_still(over: &Receiver<()>, look_every: Duration, now: impl Fn() -> Micros) -> Option<Micros> {
    let (mut last, mut looks) = (now(), 0);
    while over.recv_timeout(look_every) == Err(RecvTimeoutError::Timeout) {
        let at = now();
        looks = if at == last { looks + 1 } else { 0 };
        last = at;
        if looks == LOOKS_MAX {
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
    fn only_what_stands_still_is_told_of() {
        let (running, over) = mpsc::channel();
        let look = Duration::from_millis(1);
        assert_eq!(stands_still(&over, look, || 7), Some(7));
        let (looks, running) = (Cell::new(0), Cell::new(Some(running)));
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
