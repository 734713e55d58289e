//! Tests crash recovery exhaustively, by simulating a power loss at each disk operation of a snapshot install, a
//! self-repair, a forced start, a takeover from etcd and a restore.

use sim::{plan::swarm::Swarm, run};

/// The maximum number of seeds to try for one procedure. Several may be needed, because some seeds disable self-repair
/// or need none.
const SEEDS_MAX: u64 = 8;

/// Injects a power loss at each disk operation of the procedure that `turn` selects, and asserts that there is no
/// violation. Tries seeds until one reaches `event` and counts the event `losses` more than ten times.
#[track_caller]
fn enumerate(turn: u64, losses: &str, event: &str) {
    let is_reached = (0..SEEDS_MAX).any(|seed| {
        let verdict = run::scenario_on_event_loop(&Swarm::default().power_losses(seed, turn), false);
        assert!(verdict.is_clean(), "seed {seed}: {:?}", verdict.violations);
        verdict.counts.get(losses) > Some(&10) && verdict.reaches(event)
    });
    assert!(is_reached, "no seed reaches {event:?}");
}

#[test]
fn a_member_recovers_from_each_power_loss_in_a_snapshot_install() {
    enumerate(0, "power lost in a restart", "backend replaced by a snapshot");
}

#[test]
fn a_member_recovers_from_each_power_loss_in_a_repair() {
    enumerate(1, "power lost in a restart", "member repaired");
}

#[test]
fn a_forced_member_recovers_from_each_power_loss_in_its_start() {
    enumerate(2, "power lost in a restart", "force-new-cluster: served alone");
}

#[test]
fn a_takeover_and_a_restore_can_be_repeated_after_each_power_loss() {
    enumerate(3, "power lost in a takeover", "restore with each power loss");
}
