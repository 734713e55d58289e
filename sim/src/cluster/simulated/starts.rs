//! Starts the process of a simulated member, and runs its main task: boots the production server, connects it to the
//! network and the oracles, and handles its shutdown or exit.

use std::sync::Arc;

use kontiki::{
    internals::{self, StopReason},
    server::{Exit, api::MemberApi as _, settings::MemberOptions},
    types::NodeId,
};
use tokio::sync::oneshot;

use super::{Occasion, SimCluster, peer::Peer};
use crate::{
    base::{rng::Rng, units::Address},
    check,
    cluster::{backend::SimBackend, probe::Event, seams::SimRuntime, threads::Stops},
    drivers::host::{Host, Process},
    history,
    plan::{ClusterSettings, ScenarioOption},
};

impl<H: Host> SimCluster<H> {
    /// Starts a process for the member at `address`, unless it has one. The member boots in the background, and may
    /// fail to.
    pub fn start(&self, address: Address) {
        let bits = self.seed ^ self.rng.bits();
        let ClusterSettings { stops: (chance, span_max), read, .. } = *self.knobs;
        let stops = Stops::new(Rng::of(bits, "stops"), chance, span_max).until(self.stops_ended.clone());
        let no_quota = self.lock().no_quota;
        let bucket = self.bucket();

        let mut state = self.lock();
        let Some(slot) = state.slots.get_mut(&address) else { return };
        if slot.process.is_some() {
            return;
        }
        let process = self.host.start(address);
        slot.process = Some(process);
        slot.exit_reason = None;

        let table_files_disk =
            if self.has(ScenarioOption::TableFiles) { Some(slot.disk.clone()) } else { None };
        let limits_seed = if self.has(ScenarioOption::SmallLimits) { Some(self.seed) } else { None };
        let backend = SimBackend::new(
            slot.tables.clone(),
            self.on_batch(address, slot.incarnation),
            stops.clone(),
            read,
            slot.pace.clone(),
        )
        .with_write_log(self.on_rows(address))
        .with_before_publication(self.before_publication(address, Rng::of(bits, "publications")))
        .with_files_on(table_files_disk)
        .with_limits(limits_seed)
        .with_integrity_options(self.integrity_options(), slot.health.flawed.clone());
        let runtime = SimRuntime {
            host: self.host.clone(),
            process,
            address,
            disk: slot.disk.clone(),
            backend: Self::archiving(bucket, address, slot, backend),
            clock: slot.clock.clone(),
            pace: slot.pace.clone(),
            net: self.net.clone(),
            rng: Rng::of(bits, "member"),
            stops,
            ports: slot.ports.clone(),
        };
        let options = self.options(address, slot, no_quota);
        slot.started_with = Some(options.clone());
        drop(state);

        self.probe.event(|| Event::Start { member: address });
        self.note_repair(address);
        self.note_recovered_log(address);
        self.follow_start(address);
        let cluster = self.clone();
        self.host
            .spawn(process, Box::pin(async move { cluster.run_process(address, runtime, options).await }));
    }

    /// The main task of a member's process: boots the server, lets it serve, and handles its shutdown or exit.
    async fn run_process(self, address: Address, runtime: SimRuntime<H>, options: MemberOptions) {
        let settings = runtime.settings(options);
        let mut running = match internals::start(runtime, settings).await {
            Ok(running) => running,
            Err(reason) => {
                self.on_process_exit(address, format!("it can't start: {}", reason.into_fault()));
                return;
            }
        };
        let handle = running.handle.clone();
        let id = handle.header().member;
        self.note_repair(address);
        self.note_boot_after_damage(address, id);
        self.note_initial_config(address, &handle);
        self.observe(address, &handle);

        self.net.serve(address, Arc::new(Peer(handle.clone())));
        let serving = self.open_endpoint(address, &handle);
        let (stop, stop_requested) = oneshot::channel();
        self.slot(address, |slot| {
            slot.id = Some(id);
            slot.up = Some(handle.clone());
            slot.api = Some(serving.api.clone());
            slot.stop = Some(stop);
            slot.backup = internals::Backup::of(&running).map(|backup| (backup, self.host.now()));
        });
        let at = self.time();
        self.record(|history| history.ups.push(history::Up { at, member: address, node: id.0 }));
        self.probe.event(|| Event::Up { member: address, id: id.to_string() });
        self.occasions.report(address, Occasion::Recovered);

        let watching = self.clone();
        let process = self.process(address).unwrap_or(Process::SIMULATOR);
        if let Some((_, api)) = self.api(address) {
            self.host.serve(process, address, api);
        }
        self.host.spawn(process, Box::pin(async move { watching.watch_leader(address, handle).await }));
        self.keep_auditing(address);
        let may_serve = running.may_serve();
        self.host.spawn(process, Box::pin(may_serve));

        let reason = tokio::select! {
            biased;
            reason = internals::stopped(&mut running) => reason,
            Ok(()) = stop_requested => {
                self.stop_cleanly(address, running, serving).await;
                return;
            }
        };
        self.handle_exit(address, id, reason);
    }

    /// Handles the server `id` at `address`, which has stopped by itself for `reason`.
    fn handle_exit(&self, address: Address, id: NodeId, reason: StopReason) {
        if let StopReason::OutOfSpace(fault) = &reason {
            self.restart_for_space(address, fault);
            return;
        }
        let awaits_repair = matches!(reason, StopReason::Repair { .. });
        match Exit::from(reason) {
            Exit::Fault(fault) if awaits_repair => self.restart_for_repair(address, fault.to_string()),
            Exit::Removed => {
                let wrong = self.record(|history| check::members::removed(history, address, id.0));
                self.fail_if(wrong);
                self.probe.event(|| Event::Exit { member: address, why: "it was removed".into() });
                self.give_up(address);
                self.tear_down(address, None);
            }
            Exit::Fault(fault) => self.on_process_exit(address, fault.to_string()),
            Exit::Stopped => self.on_process_exit(address, "it stopped".into()),
        }
    }
}
