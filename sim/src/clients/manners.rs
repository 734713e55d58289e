//! How rude the clients of a run with [`Extra::Rude`](crate::plan::Extra::Rude) are. That is drawn from the seed.

use crate::base::rng::Rng;

/// The ids that rude clients take turns with. The first ones are those of the first lease slots.
const FEW_LEASES: [i64; 3] = [1_000, 2_000, -3];

/// Each rate is in a million, and 0 for polite clients. A rude run has a drawn subset of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Manners {
    /// The ids that leases have, again and again; none if each grant has its own.
    pub leases: &'static [i64],
    /// Grants that leave their id to the member.
    pub nameless: u32,
    /// Calls that are sent twice at once, and steps that are followed by somebody's old request.
    pub repeats: u32,
    /// Calls and streams that are given up at any moment.
    pub gives_up: u32,
    /// Puts of the value that all put.
    pub same_value: u32,
    /// Steps that are followed by the use of a place in a queue that somebody has, or had.
    pub meddles: u32,
    /// Changes of users and roles that are raced by a login, and undone.
    pub races: u32,
    /// Watches that share their ids.
    pub watch_ids: u32,
}

impl Manners {
    pub fn of(seed: u64) -> Self {
        let rng = Rng::of(seed, "manners");
        let rate = |low, high| if rng.chance(650_000) { rng.log_between(low, high) as u32 } else { 0 };
        Self {
            leases: &FEW_LEASES[..*rng.pick(&[0, 1, 1, 2, 2, 3])],
            nameless: rate(30_000, 200_000),
            repeats: rate(20_000, 200_000),
            gives_up: rate(20_000, 300_000),
            same_value: rate(100_000, 900_000),
            meddles: rate(50_000, 400_000),
            races: rate(500_000, 1_000_000),
            watch_ids: rate(400_000, 1_000_000),
        }
    }
}
