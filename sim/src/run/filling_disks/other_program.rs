//! The episode in which another program fills the disks of some or all members: slowly, at once, or while they are
//! down. A quorum with room must keep taking writes, and a quorum that is only low must still delete and compact.

use std::{collections::BTreeMap, path::Path};

use futures_util::future::{try_join, try_join_all};
use kontiki::storage::{Disk as _, DiskFile as _, OpenMode};

use super::{Checked, Filling, MIB, POLL_INTERVAL, SECOND};
use crate::{
    base::units::{Address, Micros},
    check::space::{self, FULL_BYTES},
    clients::client::Client,
    cluster::simulated::DATA,
    drivers::host::Host,
};

/// The free space from which a slow fill begins. It is above the low mark.
const SLOW_FILL_FROM: u64 = 24 * MIB;

/// With this much free space a member is low, but the writes of an episode can't make it full.
const ONLY_LOW_BYTES: u64 = 12 * MIB;

/// A reserve file of this size holds all that a start needs to write.
const SUFFICIENT_RESERVE_BYTES: u64 = 8 * MIB;

/// What the other program does in one episode.
struct Fill {
    /// The members whose disks the program fills, with the free bytes that it leaves.
    victims: BTreeMap<Address, u64>,
    /// The other members, if they form a quorum. Otherwise it is empty.
    quorum: Vec<Address>,
    /// The time at which the episode's load ends.
    until: Micros,
}

impl<H: Host> Filling<'_, H> {
    pub(super) async fn other_program_fills_disks(&self) -> Checked {
        let fill = self.draw_fill();
        // Without writers, nothing but the member's own measurements shows that its disk is full.
        let writers = self.rng.below(4) as u32;
        let load = try_join_all((1..=writers).map(|number| self.write_during(&fill, number)));
        let faults = try_join_all(fill.victims.keys().map(|victim| self.fill_disk(&fill, *victim)));
        try_join(load, faults).await?;

        let mut not_full = self.members.clone();
        for (victim, free_bytes) in &fill.victims {
            // The victim may have given up its reserve, or freed WAL segments.
            self.volume(*victim).fill_to(*free_bytes);
            if *free_bytes < FULL_BYTES {
                not_full.retain(|member| member != victim);
            }
        }
        if fill.quorum.is_empty() {
            let mut storing = self.members.clone();
            storing.retain(|member| {
                fill.victims.get(member).is_none_or(|free_bytes| *free_bytes >= ONLY_LOW_BYTES)
            });
            if storing.len() >= self.majority() && self.keeps_long_log() {
                self.delete_and_compact(&storing).await?;
            }
            return Ok(());
        }
        self.require_soon(|| space::leader_has_space(self.cluster.leader(), &not_full)).await?;
        self.take_writes("space/quorum", &fill.quorum).await?;
        self.cluster.probe.count("space: a quorum with room took writes");
        Ok(())
    }

    fn majority(&self) -> usize {
        self.members.len() / 2 + 1
    }

    fn draw_fill(&self) -> Fill {
        let mut members = self.members.clone();
        let leader_position =
            self.cluster.leader().and_then(|leader| members.iter().position(|member| *member == leader));
        let first = match leader_position {
            Some(position) if self.rng.chance(400_000) => position,
            _ => self.rng.below(members.len() as u64) as usize,
        };
        members.rotate_left(first);
        let minority = (members.len() - self.majority()).max(1);
        let victim_count = *self.rng.pick(&[1, minority, self.majority(), members.len()]);
        let mut quorum = members.split_off(victim_count);
        if quorum.len() < self.majority() {
            quorum.clear();
        }

        let mut victims = BTreeMap::new();
        let mut free_bytes = self.draw_free_bytes();
        for member in members {
            victims.insert(member, free_bytes);
            if self.rng.chance(400_000) {
                free_bytes = self.draw_free_bytes();
            }
        }
        Fill { victims, quorum, until: self.cluster.host.now() + self.rng.between(6 * SECOND, 10 * SECOND) }
    }

    fn draw_free_bytes(&self) -> u64 {
        match self.rng.below(6) {
            0 | 1 => self.rng.between(ONLY_LOW_BYTES, 17 * MIB),
            2 => self.rng.below(FULL_BYTES),
            // The clients' next writes make the member full.
            3 => FULL_BYTES + self.rng.below(MIB / 2),
            _ => 0,
        }
    }

    async fn write_during(&self, fill: &Fill, number: u32) -> Checked {
        let writer = Client::new(self.cluster.clone(), number, 2 * SECOND);
        let bytes_max = self.rng.log_between(64, 32 << 10);
        while self.cluster.host.now() < fill.until {
            self.write_anywhere(fill, &writer, self.rng.below(bytes_max)).await?;
            self.cluster.host.sleep(self.rng.below(400_000)).await;
        }
        Ok(())
    }

    async fn write_anywhere(&self, fill: &Fill, writer: &Client<H>, bytes: u64) -> Checked {
        let member = *self.rng.pick(&self.members);
        let outcome = self.write_data(writer, member, bytes).await;
        match space::quorum_admits(member, &outcome) {
            Some(violation) if fill.quorum.contains(&member) => Err(violation),
            _ => Ok(()),
        }
    }

    async fn fill_disk(&self, fill: &Fill, victim: Address) -> Checked {
        let cluster = self.cluster;
        let free_bytes = fill.victims[&victim];
        cluster.host.sleep(self.rng.below(2 * SECOND)).await;
        match self.rng.below(4) {
            0 => {
                self.fill_slowly(victim, free_bytes).await;
                self.leave_free_bytes(fill, victim);
            }
            1 => {
                self.take_down(victim).await;
                self.leave_free_bytes(fill, victim);
                self.start_on_filled_disk(victim, free_bytes).await?;
            }
            _ => {
                cluster.probe.count("space: disk filled at once");
                self.leave_free_bytes(fill, victim);
                // These writes may need a new WAL segment before the member has measured its space again.
                let writer = Client::new(cluster.clone(), 100 + victim, SECOND);
                for _ in 0..self.rng.below(4) {
                    self.write_anywhere(fill, &writer, 64 << 10).await?;
                }
            }
        }
        if self.rng.chance(300_000) {
            cluster.host.sleep(self.rng.below(2 * SECOND)).await;
            self.take_down(victim).await;
            self.start_on_filled_disk(victim, free_bytes).await?;
        }
        // A program that keeps writing also takes the space that the member frees.
        let keeps_writing = self.rng.chance(500_000);
        while cluster.host.now() < fill.until {
            if keeps_writing {
                self.volume(victim).fill_to(free_bytes);
            }
            cluster.host.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn fill_slowly(&self, victim: Address, free_bytes: u64) {
        self.cluster.probe.count("space: disk filled slowly");
        let steps = self.rng.between(10, 40);
        for steps_left in (1..=steps).rev() {
            self.volume(victim).fill_to(free_bytes + (SLOW_FILL_FROM - free_bytes) * steps_left / steps);
            self.cluster.host.sleep(POLL_INTERVAL).await;
        }
    }

    fn leave_free_bytes(&self, fill: &Fill, victim: Address) {
        let free_bytes = fill.victims[&victim];
        self.volume(victim).fill_to(free_bytes);
        self.note(victim, format!("another program leaves {free_bytes} bytes free"));
        if free_bytes < FULL_BYTES {
            self.cluster.probe.count("space: disk full");
            if self.cluster.leader() == Some(victim) && !fill.quorum.is_empty() {
                self.cluster.probe.count("space: leader full beside a quorum with room");
            }
        }
    }

    async fn start_on_filled_disk(&self, member: Address, free_bytes: u64) -> Checked {
        let must_start =
            free_bytes >= ONLY_LOW_BYTES || self.reserved_bytes(member) >= SUFFICIENT_RESERVE_BYTES;
        self.cluster.start(member);
        if !must_start {
            self.cluster.probe.count("space: start on a full disk without a reserve");
            return Ok(());
        }
        self.require_soon(|| space::has_started(member, self.cluster.handle(member).is_some())).await?;
        if free_bytes < FULL_BYTES {
            self.cluster.probe.count("space: start on a full disk");
        }
        Ok(())
    }

    fn reserved_bytes(&self, member: Address) -> u64 {
        let Some(disk) = self.cluster.disk(member) else { return 0 };
        let reserve = disk.open(&Path::new(DATA).join("member/kontiki-reserve"), OpenMode::Read);
        reserve.and_then(|file| file.len()).unwrap_or(0)
    }
}
