//! Deterministic random number generators. Every random choice in a run derives from its 64-bit seed, through a
//! separate named stream for each purpose.

use std::sync::{Arc, Mutex};

use rand::{Rng as _, RngCore, SeedableRng, rngs::SmallRng};

use super::lock::lock;

/// A seeded random number generator. Clones share its state, and so draw from the same sequence.
#[derive(Clone, Debug)]
pub struct Rng(Arc<Mutex<SmallRng>>);

impl Rng {
    /// Creates the generator named `purpose` for `seed`. Generators with different names are independent, so additional
    /// draws from one do not change the values of another.
    pub fn of(seed: u64, purpose: &str) -> Self {
        let mut state = seed;
        for &byte in purpose.as_bytes() {
            state = mix(state ^ u64::from(byte));
        }
        Self(Arc::new(Mutex::new(SmallRng::seed_from_u64(state))))
    }

    fn with<T>(&self, draw: impl FnOnce(&mut SmallRng) -> T) -> T {
        draw(&mut lock(&self.0))
    }

    /// Returns 64 random bits.
    pub fn bits(&self) -> u64 {
        self.with(RngCore::next_u64)
    }

    /// Returns a uniformly random number in `0..n`, or 0 if `n` is 0.
    pub fn below(&self, n: u64) -> u64 {
        if n < 2 { 0 } else { self.with(|rng| rng.random_range(0..n)) }
    }

    /// Returns a uniformly random number in `low..=high`.
    pub fn between(&self, low: u64, high: u64) -> u64 {
        low + self.below(high.saturating_sub(low) + 1)
    }

    /// Returns a random number in `low..=high`, distributed log-uniformly: each order of magnitude is equally likely.
    pub fn log_between(&self, low: u64, high: u64) -> u64 {
        let low = low.max(1);
        let high = high.max(1);
        let bits = self.between(u64::from(low.ilog2()), u64::from(high.ilog2()));
        self.between(1 << bits, (2 << bits) - 1).clamp(low, high)
    }

    /// Returns `true` with a probability of `per_million` in a million.
    pub fn chance(&self, per_million: u32) -> bool {
        per_million > 0 && self.below(1_000_000) < u64::from(per_million)
    }

    /// Returns a uniformly random element of the slice.
    ///
    /// # Panics
    /// If the slice is empty.
    #[track_caller]
    pub fn pick<'a, T>(&self, choices: &'a [T]) -> &'a T {
        &choices[self.below(choices.len() as u64) as usize]
    }
}

/// Scrambles `state` with one round of splitmix64.
pub(crate) fn mix(state: u64) -> u64 {
    let mut z = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
