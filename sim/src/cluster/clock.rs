//! The clock of a simulated member, which implements the server's `Clock` trait. It can run slower or faster than the
//! simulation's virtual time, and its wall clock can jump.

use std::{
    future::Future,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use kontiki::{archive::UnixMillis, runtime::Clock, types::Instant};

use crate::{
    base::{lock::lock, units::Micros},
    drivers::host::Host,
};

/// The wall-clock time at which every run begins, in milliseconds since the Unix epoch.
pub(crate) const BEGAN_UNIX_MS: i64 = 1_700_000_000_000;

/// Returns what an accurate wall clock shows at the virtual time `at`.
pub(crate) fn true_time(at: Micros) -> UnixMillis {
    UnixMillis(BEGAN_UNIX_MS as u64 + at / 1000)
}

/// The rate of a clock that does not drift, in the clock's microseconds per second of virtual time.
pub const TRUE_RATE: u64 = 1_000_000;

/// A simulated member's monotonic clock and wall clock. Clones share their state.
#[derive(Clone, Debug)]
pub struct SimClock<H> {
    host: H,
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    /// The reading of the member's monotonic clock at the virtual time `base_at`, in microseconds.
    base: Micros,
    base_at: Micros,
    /// The microseconds by which the member's clock advances per second of virtual time.
    rate: u64,
    wall_offset_ms: i64,
    /// The minimum and maximum that `wall_offset_ms` has had so far.
    wall_offsets_ms: (i64, i64),
}

impl State {
    fn at(&self, virtual_time: Micros) -> Micros {
        let passed = virtual_time.saturating_sub(self.base_at);
        // Fast path: most clocks do not drift, and the time is read very often.
        if self.rate == TRUE_RATE {
            return self.base + passed;
        }
        self.base + (u128::from(passed) * u128::from(self.rate) / u128::from(TRUE_RATE)) as u64
    }
}

impl<H: Host> SimClock<H> {
    /// Creates a clock that currently reads `base`, and advances by `rate` microseconds per second of virtual time.
    pub fn new(host: H, base: Micros, rate: u64) -> Self {
        let state = State { base, base_at: host.now(), rate, wall_offset_ms: 0, wall_offsets_ms: (0, 0) };
        Self { host, state: Arc::new(Mutex::new(state)) }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Changes the clock's rate from now on, in microseconds per second of virtual time. The current reading does not
    /// jump.
    pub fn set_rate(&self, rate: u64) {
        let now = self.host.now();
        let mut state = self.lock();
        state.base = state.at(now);
        state.base_at = now;
        state.rate = rate.max(1);
    }

    /// Moves the monotonic clock forward by `uptime`. Call this before the member starts.
    pub(crate) fn add_uptime(&self, uptime: Micros) {
        self.lock().base += uptime;
    }

    /// Moves the wall clock by `by_ms` milliseconds, backwards if negative. Jumps accumulate, and leave the monotonic
    /// clock alone.
    pub fn jump_wall(&self, by_ms: i64) {
        let state = &mut *self.lock();
        state.wall_offset_ms += by_ms;
        let (least, greatest) = state.wall_offsets_ms;
        state.wall_offsets_ms = (least.min(state.wall_offset_ms), greatest.max(state.wall_offset_ms));
    }

    /// Returns the most that the wall clock has ever been behind, and the most that it has been ahead, in milliseconds.
    pub(crate) fn wall_errors(&self) -> (u64, u64) {
        let (least, greatest) = self.lock().wall_offsets_ms;
        (least.unsigned_abs(), greatest.unsigned_abs())
    }

    /// Returns a future that completes after `duration` as measured by this clock. The future does not borrow the
    /// clock.
    pub(crate) fn timer(&self, duration: Duration) -> impl Future<Output = ()> + Send + 'static {
        let own = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX / 2);
        let rate = self.lock().rate;
        let virtual_time = match rate {
            TRUE_RATE => own,
            rate => (u128::from(own) * u128::from(TRUE_RATE) / u128::from(rate)) as u64,
        };
        let at = self.host.now().saturating_add(virtual_time);
        self.host.sleep_until(at)
    }

    /// Converts the virtual time `virtual_time` to a reading of this member's monotonic clock.
    pub fn at(&self, virtual_time: Micros) -> Instant {
        Instant(self.lock().at(virtual_time) / 1000)
    }
}

impl<H: Host> Clock for SimClock<H> {
    fn now(&self) -> Instant {
        self.at(self.host.now())
    }

    fn unix_millis(&self) -> u64 {
        let offset = BEGAN_UNIX_MS + self.lock().wall_offset_ms;
        (self.host.now() / 1000).saturating_add_signed(offset)
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send {
        self.timer(duration)
    }
}
