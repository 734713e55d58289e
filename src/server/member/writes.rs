//! The path of a client's write on the member that received it. The write is checked against the prefix quotas, waits
//! for a slot in the write window, and is proposed. Once it is applied, the ranges and previous values for its response
//! are read.

use std::{
    collections::VecDeque,
    pin::pin,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::poll_immediate;
use tokio::sync::oneshot;

use super::{
    context::Handle,
    deferred_reads::Reads,
    gather::Gathering,
    jobs::PendingResponse,
    stats::GaugeGuard,
    write_cost,
    write_window::{Admitted, slot_time},
};
use crate::{
    auth::Who,
    error::Refusal,
    knob::Knob,
    lease::Lease,
    mvcc::{Op, OpResponse},
    node::{Request, Response},
    runtime::Runtime,
    server::{
        api::{
            Connection, Header, LocalMember as _, RequestContext, RequestTimer, Reservation, Stage,
            WriteError,
        },
        limits::Limit,
    },
    state::{self, Command, Reply},
    sync::lock,
    wire,
};

/// The largest encoded entry, in bytes, that is kept in memory while its write waits for admission. A larger entry is
/// dropped, and encoded again afterwards.
const KEPT_ENTRY_BYTES_MAX: usize = 8 << 10;

/// A write above this cost, which takes about 100 ms to apply, holds its slot in the write window for an extra quarter
/// of its latency, up to [`PAUSE_MAX`]. A lease renewal needs the apply workers of both its member and the leader. With
/// this pause it waits for one such write in total, not for one at each worker.
const LONG_WRITE_COST: Knob<usize> =
    Knob::new("write_window.long_write_cost", 100_000 * write_cost::KEY_COST, 2_048..=65_536);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Returns whether a proposal timed out or was cut off by a stop. A proposal that was applied and returned an error
/// response does not count as failed.
fn has_failed(result: &Result<Response, Refusal>) -> bool {
    matches!(result, Err(Refusal::Timeout | Refusal::DeadlineExceeded | Refusal::Stopped))
}

/// Returns whether the response to a write command may contain key-values, from ranges or as previous values.
fn may_read(command: &Command) -> bool {
    match command {
        Command::Put(put) => put.prev_kv,
        Command::Delete(delete) => delete.prev_kv,
        Command::Txn(txn) => {
            txn.success.iter().chain(&txn.failure).any(|op| !matches!(op, Op::Put(put) if !put.prev_kv))
        }
        _ => false,
    }
}

impl<R: Runtime> Handle<R> {
    /// Proposes an encoded request, and waits until this member has applied it.
    pub(crate) async fn submit(&self, id: u64, payload: Bytes) -> Result<Response, Refusal> {
        self.submit_for(id, payload, None).await
    }

    /// Proposes a request like [`Self::submit`], but the node drops it if the `client` has gone away before it is
    /// proposed.
    async fn submit_for(
        &self,
        id: u64,
        payload: Bytes,
        client: Option<Weak<()>>,
    ) -> Result<Response, Refusal> {
        self.await_proposal(self.send_proposal(id, payload, client)).await
    }

    /// Queues a proposal for the node at once, so proposals reach the node in the order of these calls.
    fn send_proposal(&self, id: u64, payload: Bytes, client: Option<Weak<()>>) -> PendingResponse {
        self.shared.send_request(|waiter| Request::Propose {
            id,
            payload,
            waiter: waiter.on_behalf_of(client),
        })
    }

    /// Waits for the result of a proposal, and counts it in the metrics of pending and failed proposals.
    async fn await_proposal(&self, pending: PendingResponse) -> Result<Response, Refusal> {
        let stats = &self.shared.stats;
        let _pending = GaugeGuard::of(&stats.proposals_pending);
        let result = pending.await.unwrap_or(Err(Refusal::Stopped));
        if has_failed(&result) {
            stats.proposals_failed.add(1);
        }
        result
    }

    pub(super) async fn write_command(
        &self,
        request: &RequestContext,
        who: Who,
        command: Command,
        reservation: &mut Reservation,
    ) -> Result<(Reply, Header), WriteError> {
        if self.shared.settings.on_trial && !matches!(command, Command::SetMemberAttributes { .. }) {
            return Err(Refusal::NotSupportedForLearner.into());
        }
        if let Some(id) = request.relayed.as_ref().and_then(|relayed| relayed.proposal) {
            request.usage().record_waiting_for(Stage::Commit);
            return Ok(Box::pin(self.repeat(id, &who.user, command, reservation)).await?);
        }
        let timer = RequestTimer::request(self, command.name());
        // These commands are exempt from the size limit, because a member never becomes ready without them.
        let is_own = matches!(command, Command::SetMemberAttributes { .. } | Command::SetClusterVersion(_));
        let reading_user = if may_read(&command) { Some(who.user.clone()) } else { None };
        let id = self.shared.facts.new_request_id();
        let entry = state::Request { id, user: who.user, auth_revision: who.revision, command };
        let payload = wire::command::encode(&entry);
        if !is_own && payload.len() > self.shared.settings.limits.request_bytes_max {
            return Err(Refusal::RequestTooLarge.into());
        }

        let bytes = payload.len();
        let mut kept_payload = Some(payload);
        let admitted = {
            let mut admission = pin!(self.admit_command(request, &entry, bytes));
            match poll_immediate(&mut admission).await {
                Some(admitted) => admitted?,
                None => {
                    if bytes > KEPT_ENTRY_BYTES_MAX {
                        kept_payload = None;
                    }
                    self.await_admission(request, admission).await?
                }
            }
        };
        let payload = kept_payload.unwrap_or_else(|| wire::command::encode(&entry));
        drop(entry);

        // Register before proposing: the apply worker opens cursors only for a request that expects them.
        let expected = reading_user.map(|user| (user, self.shared.deferred.expect(id)));
        let logged = &self.shared.stats.logged;
        let proposed_at = self.micros();
        let trace = {
            let mut usage = request.usage();
            usage.record_stage_end(Stage::Propose, proposed_at, Some(Stage::Commit));
            usage.trace.clone()
        };
        let _traced = trace.map(|trace| logged.trace(id, trace));
        let client = request.note_proposed(id, payload.clone());
        let result = self.submit_admitted(id, payload, admitted, client).await;
        if !has_failed(&result) {
            let applied_at = self.micros();
            let apply_time = logged.apply_time(proposed_at..applied_at);
            request.usage().applied(applied_at, apply_time);
            timer.succeeded();
        }

        let Response::Applied(mut reply, revision) = result? else { return Err(Refusal::Stopped.into()) };
        if let Some((user, expected)) = expected
            && let Some(reads) = expected.take()
        {
            request.usage().record_waiting_for(Stage::Read);
            reply = Box::pin(self.complete_reply(reply, reads, &user, reservation)).await?;
        }
        Ok((reply, Header { revision, ..self.shared.header() }))
    }

    /// Returns the result of the write with request id `id`, which a degraded member proposed and has then relayed to
    /// this member. The write is not proposed again.
    async fn repeat(
        &self,
        id: u64,
        user: &str,
        command: Command,
        reservation: &mut Reservation,
    ) -> Result<(Reply, Header), Refusal> {
        let mut receipt = lock(&self.shared.receipts).find(id, &command);
        if receipt.is_none() {
            // The write may not be applied here yet.
            self.sleep(Duration::from_millis(self.shared.settings.tick_ms)).await;
            self.read_barrier().await?;
            receipt = lock(&self.shared.receipts).find(id, &command);
        }
        let (mut reply, revision, reads) = receipt.ok_or(Refusal::Timeout)?;
        if !reads.is_empty() {
            let state = self.readable_state().await?;
            let mut cursors = VecDeque::with_capacity(reads.len());
            for read in reads.iter() {
                let cursor = state.store().try_deferred_cursor(read).ok_or(Refusal::Timeout)?;
                cursors.push_back((read.slot, cursor));
            }
            reply = self.complete_reply(reply, Reads { state, cursors }, user, reservation).await?;
        }
        Ok((reply, Header { revision, ..self.shared.header() }))
    }

    /// Awaits the `admission` of a write. A relayed write waits for no longer than the request timeout: the relaying
    /// member lets later writes go ahead after that time, if it has lost its link to this member. If it has not, it
    /// sends the write again.
    async fn await_admission(
        &self,
        request: &RequestContext,
        admission: impl Future<Output = Result<Admitted, WriteError>>,
    ) -> Result<Admitted, WriteError> {
        if request.relayed.is_none() {
            return admission.await;
        }
        match Box::pin(self.timeout(admission)).await {
            Some(admitted) => admitted,
            None => Err(self.admission_timeout_error().into()),
        }
    }

    /// Waits until a write has a slot in the write window, and fits its prefix quotas and the disks. `bytes` is the
    /// size of its encoded entry.
    async fn admit_command(
        &self,
        request: &RequestContext,
        entry: &state::Request,
        bytes: usize,
    ) -> Result<Admitted, WriteError> {
        self.admit_deletion(&entry.command)?;

        let mut fixed_cost = bytes + write_cost::ENTRY_COST;
        if let Command::LeaseRevoke { id } = entry.command {
            let count_keys =
                self.inspect_machine(move |machine| machine.leases().get(id).map_or(0, Lease::key_count));
            let key_count = Box::pin(self.timeout(count_keys)).await.ok_or(Refusal::Timeout)??;
            fixed_cost += key_count * write_cost::KEY_COST;
        }

        // The price is computed in a callback, because the keys that the write visits may change while it waits.
        let price_now = || fixed_cost + write_cost::visit_cost(self.shared.state().store(), &entry.command);
        let admit = || self.admit(&entry.user, &request.connection, price_now);
        let has_quotas =
            self.shared.quota_writes.awaits_a_quota() || self.shared.state().store().has_quotas();
        let admitted = if !has_quotas || request.skips_prefix_quotas {
            admit().await?
        } else {
            Box::pin(self.while_log_advances(self.within_quotas(entry, &request.connection, admit))).await??
        };

        // The queue for disk space is not fair. It comes last, so that only the writes in the window are in it.
        let disks = self.admit_to_disks(&entry.command, bytes).await?;
        Ok(Admitted { disks, ..admitted })
    }

    /// Waits for a slot in the write window. A small write skips the queue, and takes its slot from its connection's
    /// own allowance.
    pub(super) async fn admit(
        &self,
        user: &str,
        connection: &Connection,
        price_now: impl Fn() -> usize,
    ) -> Result<Admitted, Refusal> {
        let window = &self.shared.window;
        match window.skip_queue(connection, price_now()) {
            Some(admitted) => Ok(admitted),
            None => Box::pin(self.while_log_advances(window.enter(user, connection, price_now))).await,
        }
    }

    /// Awaits `wait`, a step of a write's admission, for as long as the log advances. Fails once this member has
    /// applied no entry during a whole request timeout.
    pub(super) async fn while_log_advances<T>(&self, wait: impl Future<Output = T>) -> Result<T, Refusal> {
        let mut wait = pin!(wait);
        loop {
            let applied_before = self.applied();
            if let Some(done) = self.timeout(&mut wait).await {
                return Ok(done);
            }
            if self.applied() == applied_before {
                return Err(self.admission_timeout_error());
            }
        }
    }

    /// Returns the error for a write that has waited too long for its admission, and was not proposed.
    fn admission_timeout_error(&self) -> Refusal {
        match self.known_leader() {
            Some(_) => Limit::WriteWindow.refuse(),
            None => Refusal::DeadlineExceeded,
        }
    }

    /// Proposes an admitted write like [`Self::submit_for`], and releases its permits once it is applied. Permits that
    /// other writes wait for are held by a spawned task, because the entry stays in the log even if its client
    /// disconnects.
    pub(super) async fn submit_admitted(
        &self,
        id: u64,
        payload: Bytes,
        Admitted { price, mut slot, in_flight, quotas, disks }: Admitted,
        client: Option<Weak<()>>,
    ) -> Result<Response, Refusal> {
        if in_flight.is_none() && quotas.is_none() && disks.is_none() {
            return self.submit_for(id, payload, client).await;
        }

        let member = self.clone();
        let (reply, replied) = oneshot::channel();
        // The task outlives a caller that goes away. The node learns of that when this future drops `waiting`.
        let waiting = Arc::new(());
        let client = client.unwrap_or_else(|| Arc::downgrade(&waiting));
        // Tasks start in any order, so the task must not propose: a write's quotas were checked against earlier writes
        // only.
        let proposed_at = self.micros();
        let pending = self.send_proposal(id, payload, Some(client));
        self.shared.runtime.spawn(async move {
            let mut submitted = pin!(member.await_proposal(pending));
            let result = tokio::select! {
                biased;
                result = &mut submitted => result,
                () = member.slot_expiry(price), if slot.is_pooled() => {
                    slot.shrink_to(0);
                    submitted.await
                }
            };
            let _ = reply.send(result);
            drop(quotas);
            drop(disks);

            if price > LONG_WRITE_COST.get() {
                let latency_micros = member.micros().saturating_sub(proposed_at);
                let pause = Duration::from_micros(latency_micros / 4).min(PAUSE_MAX);
                member.sleep(pause).await;
            }
            drop(slot);
            drop(in_flight);
        });
        replied.await.map_err(|_| Refusal::Stopped)?
    }

    /// Completes when a write of the cost `price` that is proposed now must give up its slot in the write window, even
    /// if it is not applied yet.
    async fn slot_expiry(&self, price: usize) {
        let voters = self.view().roster.voters().count();
        self.sleep(slot_time(price, voters)).await;
        // While the apply worker is behind, more writes would only lengthen its queue.
        let _ = self.inspect_machine(|_| ()).await;
    }

    /// Completes the reply to an applied write by reading its deferred ranges and previous values.
    async fn complete_reply(
        &self,
        reply: Reply,
        reads: Reads<R>,
        user: &str,
        reservation: &mut Reservation,
    ) -> Result<Reply, Refusal> {
        let result = match Gathering::of_write(self, reads, user, reservation.take()).await {
            Ok(gathering) => gathering.finish(reservation).await,
            Err(refusal) => Err(refusal),
        };
        let ranges = match result {
            Ok(ranges) => ranges,
            Err(Refusal::Stopped) => return Err(Refusal::Stopped),
            // The write is already applied, so no error may suggest that it was rejected.
            Err(_) => return Err(Refusal::Timeout),
        };

        let mut response = reply.into_operation().ok_or(Refusal::Stopped)?;
        let mut operations = response.operations();
        for (slot, found) in ranges {
            match &mut *operations[slot] {
                OpResponse::Range(range) => *range = found,
                write => write.extend(found.kvs),
            }
        }
        Ok(Reply::of_operation(response))
    }
}
