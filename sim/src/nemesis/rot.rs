//! Injects silent disk corruption into members: bit rot, misdirected sector writes, and the loss of the backend.
//!
//! Damage that can't be distinguished from the effects of a crash would cost a member data that it has acknowledged,
//! and no algorithm can prevent that. So damage is injected only where a member can detect it or does not need the
//! data, and only while the other members hold all committed entries ([`Nemesis::may_lose`]).
//!
//! ```text
//! segments before the last   the last segment                                        snapshot bodies from peers
//! ████████████████████████   ████████████████▏newest batches▕ zeros, preallocated   █████████
//! detectable                 detectable      ▏like a crash  ▕ nothing is lost       has a checksum
//! ```
//!
//! The end of the detectable part comes from the simulated disk's own record of what was durable before the newest
//! write ([`kontiki::storage::MemDisk::vouched`]), not from the WAL's contents.
//!
//! A member that detects damage must repair itself and return without an operator. In runs where self-repair is off, it
//! must report where the damage is and exit; its operator then removes it, wipes its disk and adds it again. A member
//! that starts successfully must have lost nothing, so its durability guarantees still apply.

use std::{
    ops::Range,
    path::{Path, PathBuf},
};

use kontiki::storage::{MemDisk, SECTOR};

use super::{Nemesis, OPERATOR_MAX};
use crate::{
    base::units::{Address, Micros},
    check::Exemption,
    cluster::simulated::{End, SimCluster},
    drivers::host::Host,
};

/// The interval of polling whether a damaged member has repaired itself or has exited.
const POLL_INTERVAL: Micros = 50_000;

/// How long after the end of the fault phase a damaged member must be serving again.
const REPAIRED_WITHIN: Micros = 22_000_000;

/// Substrings of the exit messages of a member that its peers can't repair, or must not: a database left by a takeover
/// from etcd may be newer than all their data.
const BEYOND_REPAIR: [&str; 3] =
    ["It cannot be repaired", STOPPED_BEFORE_REPAIR, "a takeover has left that database"];

/// A substring of the one exit message in [`BEYOND_REPAIR`] that need not name the damage and its remedy.
const STOPPED_BEFORE_REPAIR: &str = "before it could repair itself";

/// The interval at which an operator tries to replace a damaged member that stays down.
const REPLACE_EVERY: Micros = 1_000_000;

/// How many bytes the last record of a WAL may extend beyond its last non-zero byte, since its checksum and padding can
/// be zeros.
const TRAILING_ZEROS_MAX: u64 = 16;

/// The exit message of a member that detects damage must state the problem with one of these substrings.
const PROBLEMS: [&str; 2] = ["corrupt", "the backend in"];

/// The exit message of a member that detects damage must contain both of these substrings: the damaged path, and the
/// remedy.
const PATH_AND_REMEDY: [&str; 2] = ["/data/member/", "add it again"];

/// Substrings of exit messages that stem from other injected faults than corruption, such as disk errors and power
/// losses.
const OTHER_FAULTS: [&str; 5] = [
    "os error",
    "no storage space",
    "simulated power failure",
    "from before the crash",
    "could not retrieve cluster information",
];

/// Returns a violation unless the `exit_message` of a damaged member names the damage, its location and the
/// remedy, or stems from another injected fault.
fn check_exit_message(member: Address, exit_message: &str) -> Option<String> {
    let is_clear = PROBLEMS.iter().any(|part| exit_message.contains(part))
        && PATH_AND_REMEDY.iter().all(|part| exit_message.contains(part));
    if is_clear || is_from_other_fault(exit_message) {
        return None;
    }
    Some(format!("member {member}'s disk was damaged, and all that it says is: {exit_message}"))
}

fn is_from_other_fault(exit_message: &str) -> bool {
    OTHER_FAULTS.iter().any(|part| exit_message.contains(part))
}

/// The part of a member's stored data that a corruption fault damages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    /// WAL records that are followed by a record written after they were durable, so that damage to them is detectable.
    Log,
    /// The preallocated space after the end of the WAL.
    Free,
    /// A `.snap` file, which holds a snapshot's metadata for etcd's tools.
    Description,
    /// The body of a snapshot that was received from a peer.
    Body,
    /// The saved key index, which can be rebuilt from the backend.
    Index,
    /// The whole backend. A start rebuilds it if the WAL still has all the entries that it reflected.
    Tables,
}

impl Part {
    const fn name(self) -> &'static str {
        match self {
            Self::Log => "damage in the log",
            Self::Free => "damage behind the log",
            Self::Description => "damage to a snapshot's description",
            Self::Body => "damage to a snapshot's body",
            Self::Index => "damage to the saved index",
            Self::Tables => "damage to the tables",
        }
    }

    /// Returns whether a member may need this part of its data, so that damage to it can force a repair.
    const fn is_needed(self) -> bool {
        match self {
            Self::Log | Self::Body | Self::Tables => true,
            Self::Free | Self::Description | Self::Index => false,
        }
    }
}

/// A byte range of a file on a member's disk in which corruption may be injected.
pub(super) struct Region {
    path: PathBuf,
    bytes: Range<u64>,
    part: Part,
}

/// Returns the byte ranges in `files` that may be corrupted: those where a member can detect damage, or does not need
/// the data.
fn damageable_regions(disk: &MemDisk, files: &[PathBuf]) -> Vec<Region> {
    let segments: Vec<&PathBuf> = files.iter().filter(|path| has_ending(path, ".wal")).collect();
    let mut regions = Vec::new();
    if let Some((tail, before)) = segments.split_last() {
        for path in before {
            regions.push(Region {
                path: path.to_path_buf(),
                bytes: 0..file_len(disk, path),
                part: Part::Log,
            });
        }
        let bytes = disk.contents(tail).unwrap_or_default();
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |at| at as u64 + 1);
        let vouched = disk.vouched(tail).unwrap_or(0);
        Exemption::KeepWalEnd.applies(vouched < used);
        regions.push(Region { path: tail.to_path_buf(), bytes: 0..vouched, part: Part::Log });
        let free = used + TRAILING_ZEROS_MAX..bytes.len() as u64;
        regions.push(Region { path: tail.to_path_buf(), bytes: free, part: Part::Free });
    }
    for path in files {
        let part = match path {
            path if has_ending(path, ".snap") => Part::Description,
            path if has_ending(path, ".snap.kontiki") => Part::Body,
            path if path.parent().is_some_and(|dir| has_ending(dir, "kontiki-index")) => Part::Index,
            _ => continue,
        };
        regions.push(Region { path: path.clone(), bytes: 0..file_len(disk, path), part });
    }
    regions.retain(|region| !region.bytes.is_empty());
    regions
}

fn has_ending(path: &Path, ending: &str) -> bool {
    path.to_string_lossy().ends_with(ending)
}

/// Returns the length of the file at `path`, or 0 if it can't be read.
fn file_len(disk: &MemDisk, path: &Path) -> u64 {
    disk.contents(path).map_or(0, |bytes| bytes.len() as u64)
}

/// Returns the item at `number` modulo the number of items, or `None` if there are none.
fn wrapping_get<T>(items: &[T], number: u64) -> Option<&T> {
    let position = number.checked_rem(items.len() as u64)?;
    items.get(position as usize)
}

impl Region {
    /// Returns the numbers of the sectors that lie entirely within this byte range.
    fn sectors(&self) -> Range<u64> {
        self.bytes.start.div_ceil(SECTOR)..self.bytes.end / SECTOR
    }
}

/// A function that corrupts a disk within the allowed byte ranges. It returns the part that it damaged, or `None` if it
/// damaged nothing.
pub(super) type Damage = Box<dyn FnOnce(&MemDisk, &[Region]) -> Option<Part> + Send>;

/// Returns the last range of WAL records that may be corrupted, which is normally in the newest segment.
fn last_wal_region(regions: &[Region]) -> Option<&Region> {
    regions.iter().rfind(|region| region.part == Part::Log)
}

/// Returns a fault that flips the bits `mask` in one byte of a disk. `file` selects the byte range, and `offset` the
/// byte within it.
pub(super) fn rot(file: u64, offset: u64, mask: u8) -> Damage {
    Box::new(move |disk, regions| {
        // Half of the time, hit the last WAL segment, which every start reads.
        let region = match last_wal_region(regions) {
            Some(tail) if file.is_multiple_of(2) => tail,
            _ => wrapping_get(regions, file / 2)?,
        };
        let at = region.bytes.start + offset % (region.bytes.end - region.bytes.start);
        disk.rot(&region.path, at, mask.max(1)).ok()?;
        Some(region.part)
    })
}

/// Returns a fault that overwrites one sector of the WAL with another, as a misdirected write would. `from` and `to`
/// select the sectors.
pub(super) fn misdirect(from: u64, to: u64) -> Damage {
    Box::new(move |disk, regions| {
        let log: Vec<&Region> = if from.is_multiple_of(2) {
            last_wal_region(regions).into_iter().collect()
        } else {
            regions.iter().filter(|region| region.part == Part::Log).collect()
        };
        let sectors: Vec<(&Path, u64)> = log
            .iter()
            .flat_map(|region| region.sectors().map(|sector| (region.path.as_path(), sector)))
            .collect();
        let from = *wrapping_get(&sectors, from)?;
        let to = *wrapping_get(&sectors, to)?;
        if from == to {
            return None;
        }
        disk.misdirect(from, to).ok()?;
        Some(Part::Log)
    })
}

/// Returns a fault that removes the backend of `member`, as an operator does when the error for a corrupt backend
/// advises it.
pub(super) fn lose_tables<H: Host>(cluster: SimCluster<H>, member: Address) -> Damage {
    Box::new(move |_, _| {
        // A member that has never started has no backend.
        cluster.id(member)?;
        cluster.lose_tables(member);
        Some(Part::Tables)
    })
}

impl<H: Host> Nemesis<H> {
    /// Powers `member` off, applies `damage` to its disk, restarts it after `down` microseconds, and supervises its
    /// recovery. Skipped if the member is already damaged, or the cluster can't do without its data.
    pub(super) async fn damage(&self, member: Address, damage: Damage, down: Micros) {
        let cluster = &self.cluster;
        if Exemption::AlreadyDamaged.applies(cluster.exempt_members().contains(&member))
            || !self.may_lose(member)
        {
            return;
        }
        // Lose power first, so that no unsynced data remains which a later power loss could revert.
        cluster.crash(member, End::Power);
        let is_needed = self.apply_damage(member, damage);
        if is_needed {
            cluster.exempt_from_starting(member);
        }
        self.wait(down).await;
        cluster.start(member);
        if is_needed {
            self.supervise(member).await;
        }
    }

    /// Applies `damage` to the disk of `member` now. Returns whether it hit data that the member may need.
    pub(super) fn apply_damage(&self, member: Address, damage: Damage) -> bool {
        let cluster = &self.cluster;
        let Some(disk) = cluster.disk(member) else { return false };
        let regions = damageable_regions(&disk, &cluster.files(member));
        let Some(part) = damage(&disk, &regions) else { return false };
        cluster.probe.count(part.name());
        part.is_needed()
    }

    /// Supervises a damaged member: waits until it has repaired itself, or replaces it if it can't be repaired. A
    /// member that starts normally may detect the damage only later, so the wait continues until a deadline, after
    /// which it is expected to serve.
    pub(super) async fn supervise(&self, member: Address) {
        let cluster = &self.cluster;
        let repairs = cluster.integrity_options().repair;
        let until = self.calm_from + OPERATOR_MAX;
        let deadline = if repairs { self.calm_from + REPAIRED_WITHIN } else { until };
        if repairs {
            judge::judged!("repair/stopped");
        }

        let exit_message = loop {
            if !cluster.exempt_members().contains(&member) || cluster.is_unmounted(member) {
                // The member has repaired itself, or was replaced. Only an undamaged member has its disk unmounted.
                return;
            }
            if let Some(exit_message) = cluster.last_words(member)
                && !cluster.runs(member)
            {
                let has_given_up = !repairs || BEYOND_REPAIR.iter().any(|part| exit_message.contains(part));
                if has_given_up {
                    break exit_message;
                }
                if !is_from_other_fault(&exit_message) {
                    // With two voters, the other one is no majority. An initial member that was never admitted requests
                    // no repair.
                    if Exemption::ExitUnrepaired
                        .applies(cluster.voters().len() < 3 || cluster.is_unadmitted(member))
                    {
                        break exit_message;
                    }
                    cluster.fail(format!(
                        "repair/stopped: member {member} does not repair itself: {exit_message}"
                    ));
                    return;
                }
            }
            if cluster.host.now() >= deadline {
                if cluster.handle(member).is_some() {
                    cluster.probe.count("damage that cost nothing");
                }
                if cluster.handle(member).is_some() || repairs {
                    cluster.forgive(member);
                }
                return;
            }
            cluster.host.sleep(POLL_INTERVAL).await;
        };

        cluster.probe.count("member stopped by damage");
        if !exit_message.contains(STOPPED_BEFORE_REPAIR) {
            cluster.fail_if(check_exit_message(member, &exit_message));
        }
        while cluster.host.now() < until
            && cluster.exempt_members().contains(&member)
            && !cluster.runs(member)
        {
            self.run_exclusively(member, self.replace(member, true, 0)).await;
            cluster.host.sleep(REPLACE_EVERY).await;
        }
        if !cluster.exempt_members().contains(&member) {
            cluster.probe.count("damaged member replaced");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::check_exit_message;

    #[test]
    fn damage_report_must_name_the_location_and_the_remedy() {
        let said = "/data/member/wal/0.wal is corrupt at byte 9: remove the member and add it again";
        assert_eq!(check_exit_message(1, said), None);
        // The member may have exited because of another fault.
        assert_eq!(check_exit_message(1, "os error 28"), None);
        assert_eq!(check_exit_message(1, "flush the backend: no storage space"), None);
        for less in ["/data/member/wal/0.wal is corrupt", "something is corrupt: add it again", "no"] {
            let wrong = check_exit_message(1, less).expect("it lacks something");
            assert_eq!(wrong, format!("member 1's disk was damaged, and all that it says is: {less}"));
        }
    }
}
