//! The rates at which the plan's clients misbehave in a run with
//! [`ScenarioOption::Rude`](crate::plan::ScenarioOption::Rude), for example by duplicating or abandoning requests. The
//! rates are generated from the seed.

use crate::base::rng::Rng;

/// The lease ids that misbehaving clients reuse. The first two are also the initial ids of the first lease slots.
const FEW_LEASES: [i64; 3] = [1_000, 2_000, -3];

/// How often clients misbehave in each way. Each rate is a probability per million. All are 0 by default, and a run
/// with misbehaving clients enables a random subset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Manners {
    /// The lease ids that grants reuse. If this is empty, each grant has a unique id.
    pub leases: &'static [i64],
    /// The probability, per million, that a lease grant lets the member choose the id.
    pub auto_ids: u32,
    /// The probability, per million, that a call is sent twice concurrently, and that a step is followed by a replay of
    /// any client's earlier request.
    pub repeats: u32,
    /// The probability, per million, that a call or watch stream is abandoned at a random moment.
    pub gives_up: u32,
    /// The probability, per million, that a put writes a value shared by all clients instead of a unique one.
    pub same_value: u32,
    /// The probability, per million, that a step is followed by a request on a lock or election key that some client
    /// holds or has held.
    pub meddles: u32,
    /// The probability, per million, that a change of users or roles races with a login, and is then undone.
    pub races: u32,
    /// The probability, per million, that a watch stream uses client-chosen watch ids that collide.
    pub watch_ids: u32,
}

impl Manners {
    pub fn of(seed: u64) -> Self {
        let rng = Rng::of(seed, "manners");
        let rate_or_off = |low, high| if rng.chance(650_000) { rng.log_between(low, high) as u32 } else { 0 };
        Self {
            leases: &FEW_LEASES[..*rng.pick(&[0, 1, 1, 2, 2, 3])],
            auto_ids: rate_or_off(30_000, 200_000),
            repeats: rate_or_off(20_000, 200_000),
            gives_up: rate_or_off(20_000, 300_000),
            same_value: rate_or_off(100_000, 900_000),
            meddles: rate_or_off(50_000, 400_000),
            races: rate_or_off(500_000, 1_000_000),
            watch_ids: rate_or_off(400_000, 1_000_000),
        }
    }
}
