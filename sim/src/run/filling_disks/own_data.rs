//! The episode in which clients fill equal, small disks. The members must refuse writes before any of them is full, and
//! take writes again once an operator has deleted keys and compacted.

use futures_util::future::try_join_all;

use super::{Checked, Filling, MEASURED_WITHIN, MIB, SECOND};
use crate::{base::units::Micros, check::space, clients::client::Client, drivers::host::Host};

/// A writer gives up after this many failed writes in a row. Members free WAL segments in the pauses between them, so
/// the first refusal is seldom final.
const FAILURES_MAX: u32 = 4;
const PAUSE_AFTER_FAILURE: Micros = SECOND / 2;

impl<H: Host> Filling<'_, H> {
    pub(super) async fn clients_fill_the_disks(&self) -> Checked {
        // The members create their reserve files in their first second.
        self.cluster.host.sleep(2 * SECOND).await;
        let free_bytes = self.rng.between(26 * MIB, 28 * MIB);
        for member in &self.members {
            self.volume(*member).fill_to(free_bytes);
        }
        self.cluster.host.sleep(MEASURED_WITHIN).await;
        self.note(0, "clients fill the disks".into());
        self.cluster.probe.count("space: clients fill the disks");
        let writers = self.rng.log_between(1, 64) as u32;
        let pause_max = *self.rng.pick(&[0, 10_000, 100_000]);
        try_join_all((1..=writers).map(|number| self.write_until_refused(number, pause_max))).await?;
        if self.rng.chance(400_000) {
            let member = *self.rng.pick(&self.members);
            self.take_down(member).await;
            self.cluster.start(member);
            self.cluster.probe.count("space: start on a low disk");
            // A member that has just started must not let clients use up the rest.
            self.write_until_refused(1, 0).await?;
        }
        self.delete_and_compact(&self.members).await?;
        self.none_is_full()?;
        self.take_writes("space/resume", &self.members).await
    }

    async fn write_until_refused(&self, number: u32, pause_max: Micros) -> Checked {
        let writer = Client::new(self.cluster.clone(), number, 10 * SECOND);
        let mut failures = 0;
        while failures < FAILURES_MAX {
            let member = *self.rng.pick(&self.members);
            let outcome = self.write_data(&writer, member, self.rng.between(32 << 10, 96 << 10)).await;
            self.none_is_full()?;
            if outcome.reply().is_some() {
                failures = 0;
                self.cluster.host.sleep(self.rng.below(pause_max)).await;
            } else {
                failures += 1;
                self.cluster.host.sleep(PAUSE_AFTER_FAILURE).await;
            }
        }
        Ok(())
    }

    fn none_is_full(&self) -> Checked {
        for member in &self.members {
            let volume = self.volume(*member);
            if let Some(violation) =
                space::stays_above_full(*member, volume.free_bytes(), volume.unflushed_bytes())
            {
                return Err(violation);
            }
        }
        Ok(())
    }
}
