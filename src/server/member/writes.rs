//! A client's write on the member that responds: its quotas, its turn in the window, its proposal, and its ranges.

use std::{
    pin::pin,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join;
use tokio::sync::oneshot;

use super::{context::Handle, deferred_reads::Reads, gather::Gathering, stats::During};
use crate::{
    auth::Who,
    error::Refusal,
    knob::Knob,
    mvcc::{Compare, CompareTarget, Op, OpResponse, PutRequest, TxnRequest},
    node::{Answer, Request},
    runtime::{Clock as _, Runtime},
    server::{
        api::{
            Charge, Connection, Header, LocalMember as _, Permit, RequestContext, RequestTimer, Stage,
            WriteError,
        },
        limits::Limit,
    },
    state::{self, Command, Reply},
    sync::lock,
    types::{KeyRange, RangeEnd},
    wire,
};

/// What an operation costs besides its bytes, and each key that it makes all members visit.
const OPERATION_COST: usize = 256;
const KEY_COST: usize = 64;

/// What each value of a compared range costs. To add up their sizes would take as long as a visit.
const VALUE_COST: usize = 8 << 10;

/// If the branches of a transaction differ by more, it pays for the one that would run now.
const BRANCH_COST_MIN: Knob<usize> = Knob::new("writes.branch_cost_min", 16 << 10, 1..=512);

/// After this time a write gives up its place in the window: it may have been lost with a leader.
const PLACE_MAX: Duration = Duration::from_secs(1);

/// A write that costs more keeps its place for a quarter longer than it took. A request that needs apply workers several times, as a
/// renewal does at its member and at the leader, then waits for one such write, and not for one at each step.
const LONG_COST_MIN: Knob<usize> = Knob::new("writes.long_cost_min", 16 << 20, 4_096..=65_536);

/// What a write holds until it is applied.
pub(super) struct Admitted {
    cost: usize,
    place: Permit,
    quotas: Vec<Permit>,
}

/// Whether a proposal has failed. One that was applied and refused has not.
fn has_failed(answer: &Result<Answer, Refusal>) -> bool {
    matches!(answer, Err(Refusal::Timeout | Refusal::DeadlineExceeded | Refusal::Stopped))
}

/// Whether the response to a command may have key-values.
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

fn bytes_of_range(range: &KeyRange) -> usize {
    range.start.len() + if let RangeEnd::Before(end) = &range.end { end.len() } else { 0 }
}

fn bytes_of_compares(txn: &TxnRequest) -> usize {
    let value = |target: &_| if let CompareTarget::Value(value) = target { value.len() } else { 0 };
    txn.compare.iter().map(|compare| bytes_of_range(&compare.range) + value(&compare.target)).sum()
}

/// What operations cost that do not run: about their bytes in the log.
fn bytes_of(ops: &[Op]) -> usize {
    let bytes = |op: &Op| match op {
        Op::Put(put) => put.key.len() + put.value.len(),
        Op::Delete(delete) => bytes_of_range(&delete.range),
        Op::Range(range) => bytes_of_range(&range.range),
        Op::Txn(nested) => bytes_of_compares(nested) + bytes_of(&nested.success) + bytes_of(&nested.failure),
        Op::Missing => 0,
    };
    ops.iter().map(bytes).sum()
}

impl<R: Runtime> Handle<R> {
    /// Proposes an encoded request, and waits until it is applied here.
    pub(crate) async fn submit(&self, id: u64, payload: Bytes) -> Result<Answer, Refusal> {
        self.submit_for(id, payload, None).await
    }

    /// Like [`Self::submit`], but nothing is proposed once the `client` is gone.
    async fn submit_for(&self, id: u64, payload: Bytes, client: Option<Weak<()>>) -> Result<Answer, Refusal> {
        let stats = &self.shared.stats;
        let _pending = During::of(&stats.proposals_pending);
        let answer = self
            .shared
            .ask(|waiter| Request::Propose { id, payload, waiter: waiter.on_behalf_of(client) })
            .await;
        if has_failed(&answer) {
            stats.proposals_failed.add(1);
        }
        answer
    }

    pub(super) async fn write_command(
        &self,
        request: &RequestContext,
        who: Who,
        command: Command,
        charge: &mut Charge,
    ) -> Result<(Reply, Header), WriteError> {
        if self.shared.settings.on_trial && !matches!(command, Command::SetMemberAttributes { .. }) {
            return Err(Refusal::NotSupportedForLearner.into());
        }
        if let Some(id) = request.relayed.as_ref().and_then(|relayed| relayed.proposal) {
            return Ok(Box::pin(self.repeat(id, &who.user, command, charge)).await?);
        }
        let timer = RequestTimer::request(self, command.name());
        let admitted = self.admit_command(request, &who, &command).await?;
        // Without these a member never gets ready, however small its limit is.
        let is_own = matches!(command, Command::SetMemberAttributes { .. } | Command::SetClusterVersion(_));
        let reader = may_read(&command).then(|| who.user.clone());
        let (id, payload) = self.shared.encode(who, command);
        if !is_own && payload.len() > self.shared.settings.limits.request_bytes_max {
            return Err(Refusal::RequestTooLarge.into());
        }
        let expected = reader.map(|user| (user, self.shared.deferred.expect(id)));
        let (logged, proposed) = (&self.shared.stats.logged, self.micros());
        let trace = {
            let mut usage = request.usage();
            usage.passed(Stage::Propose, proposed, Some(Stage::Commit));
            usage.trace.clone()
        };
        let _traced = trace.map(|trace| logged.trace(id, trace));
        let client = request.note_proposed(id, payload.clone());
        let answer = self.submit_admitted(id, payload, admitted, client).await;
        if !has_failed(&answer) {
            let applied = self.micros();
            let applying = logged.apply_time(id, Duration::from_micros(applied.saturating_sub(proposed)));
            request.usage().applied(applied, applying);
            timer.succeeded();
        }
        let Answer::Applied(mut reply, revision) = answer? else { return Err(Refusal::Stopped.into()) };
        if let Some((user, expected)) = expected
            && let Some(reads) = expected.take()
        {
            reply = Box::pin(self.complete(reply, reads, &user, charge)).await?;
        }
        Ok((reply, Header { revision, ..self.shared.header() }))
    }

    /// The result of a write that another member has proposed. It proposes nothing.
    async fn repeat(
        &self,
        id: u64,
        user: &str,
        command: Command,
        charge: &mut Charge,
    ) -> Result<(Reply, Header), Refusal> {
        let find = || lock(&self.shared.receipts).find(id, &command);
        let mut receipt = find();
        if receipt.is_none() {
            // It may be on its way still.
            self.sleep(Duration::from_millis(self.shared.settings.tick_ms)).await;
            self.read_barrier().await?;
            receipt = find();
        }
        let ((mut reply, revision, reads), state) = (receipt.ok_or(Refusal::Timeout)?, self.shared.state());
        if !reads.is_empty() {
            let cursors = reads.iter().map(|read| Some((read.slot, state.store().late_cursor(read)?)));
            let cursors = cursors.collect::<Option<_>>().ok_or(Refusal::Timeout)?;
            reply = self.complete(reply, Reads { state, cursors }, user, charge).await?;
        }
        Ok((reply, Header { revision, ..self.shared.header() }))
    }

    /// Waits for a command's quotas and its place in the window.
    async fn admit_command(
        &self,
        request: &RequestContext,
        who: &Who,
        command: &Command,
    ) -> Result<Admitted, WriteError> {
        let admit = || self.admit(&who.user, &request.connection, || self.cost(command));
        if !self.shared.state().store().has_quotas() || request.skips_prefix_quotas {
            return Ok(admit().await?);
        }
        let (admitted, quotas) =
            Box::pin(self.in_time(self.within_quotas(who, &request.connection, command, admit))).await??;
        Ok(Admitted { quotas, ..admitted })
    }

    /// Waits for a place in the window.
    pub(super) async fn admit(
        &self,
        user: &str,
        connection: &Connection,
        cost_now: impl Fn() -> usize,
    ) -> Result<Admitted, Refusal> {
        let (pool, cost) = (&self.shared.window.pool, cost_now());
        if let Some(place) = pool.try_acquire(connection, cost) {
            return Ok(Admitted { cost, place, quotas: Vec::new() });
        }
        let mut place = Box::pin(self.in_time(pool.acquire(user, connection, cost))).await?;
        // Its keys may have been deleted meanwhile.
        let cost = cost.min(cost_now());
        place.shrink_to(cost);
        Ok(Admitted { cost, place, quotas: Vec::new() })
    }

    /// Gives up on a write that could not be proposed within the request timeout.
    async fn in_time<T>(&self, wait: impl Future<Output = T>) -> Result<T, Refusal> {
        let late = || self.known_leader().map_or(Refusal::DeadlineExceeded, |_| Limit::WriteWindow.refuse());
        self.timeout(wait).await.ok_or_else(late)
    }

    /// [`Self::submit_for`], in a task if others wait for what the write holds: a client that leaves takes nothing out of the log.
    pub(super) async fn submit_admitted(
        &self,
        id: u64,
        payload: Bytes,
        admitted: Admitted,
        client: Option<Weak<()>>,
    ) -> Result<Answer, Refusal> {
        let is_pooled = admitted.place.is_pooled();
        if !is_pooled && admitted.quotas.is_empty() {
            return self.submit_for(id, payload, client).await;
        }
        let (handle, (reply, replied), waiting) = (self.clone(), oneshot::channel(), Arc::new(()));
        let client = client.unwrap_or_else(|| Arc::downgrade(&waiting));
        self.shared.runtime.spawn(async move {
            let (Admitted { cost, place, quotas }, clock) = (admitted, handle.shared.runtime.clock());
            let (proposed, mut submitted) = (clock.now(), pin!(handle.submit_for(id, payload, Some(client))));
            let overdue = async {
                clock.sleep(PLACE_MAX).await;
                // The apply worker may be busy with this very write.
                handle.look(|_| ()).await
            };
            let prompt =
                tokio::select! { biased; answer = &mut submitted => Some(answer), _ = overdue => None };
            let respond = async {
                let answer = if let Some(answer) = prompt { answer } else { submitted.await };
                if answer.is_ok() && is_pooled {
                    handle.shared.window.observe(cost, proposed, clock.now());
                }
                drop((quotas, reply.send(answer)));
            };
            let release = async {
                if cost > LONG_COST_MIN.get() {
                    clock.sleep(PLACE_MAX.min(Duration::from_millis(clock.now().since(proposed) / 4))).await;
                }
                drop(place);
            };
            join(respond, release).await;
        });
        replied.await.map_err(|_| Refusal::Stopped)?
    }

    /// Reads the key-values that a reply lacks.
    async fn complete(
        &self,
        reply: Reply,
        reads: Reads<R>,
        user: &str,
        charge: &mut Charge,
    ) -> Result<Reply, Refusal> {
        // The write is done, so no error may say that it was refused.
        let found =
            async { Gathering::of_write(self, reads, user, charge.take()).await?.finish(charge).await }
                .await
                .map_err(|refusal| if refusal == Refusal::Stopped { refusal } else { Refusal::Timeout })?;
        let mut response = reply.into_operation().ok_or(Refusal::Stopped)?;
        let mut operations = response.operations();
        for (slot, found) in found {
            match &mut *operations[slot] {
                OpResponse::Range(range) => *range = found,
                write => write.extend(found.kvs),
            }
        }
        Ok(Reply::of_operation(response))
    }

    /// About how long a command keeps the log and the apply workers busy, in bytes of values.
    fn cost(&self, command: &Command) -> usize {
        OPERATION_COST
            + match command {
                Command::Put(put) => self.cost_of_put(put),
                Command::Delete(delete) => self.cost_of_visit(&delete.range),
                Command::Txn(txn) => self.cost_of_txn(txn),
                // Names and ranges may be as long as the request.
                Command::Auth(_) => wire::command::encode(&state::Request {
                    id: 0,
                    user: String::new(),
                    auth_revision: 0,
                    command: command.clone(),
                })
                .len(),
                _ => 0,
            }
    }

    fn cost_of_put(&self, put: &PutRequest) -> usize {
        put.key.len()
            + if put.ignore_value { self.shared.state().store().size_now(&put.key) } else { put.value.len() }
    }

    fn cost_of_txn(&self, txn: &TxnRequest) -> usize {
        let cost = |op: &Op| match op {
            Op::Put(put) => OPERATION_COST + self.cost_of_put(put),
            Op::Delete(delete) => OPERATION_COST + self.cost_of_visit(&delete.range),
            Op::Txn(nested) => self.cost_of_txn(nested),
            Op::Range(range) => bytes_of_range(&range.range),
            Op::Missing => 0,
        };
        let [success, failure] = [&txn.success, &txn.failure].map(|ops| ops.iter().map(cost).sum::<usize>());
        let succeeds =
            (success.abs_diff(failure) > BRANCH_COST_MIN.get()).then(|| self.would_succeed(txn)).flatten();
        let operations = match succeeds {
            Some(true) => success + bytes_of(&txn.failure),
            Some(false) => failure + bytes_of(&txn.success),
            None => success + failure,
        };
        let compares = txn.compare.iter().map(|compare| match &compare.target {
            CompareTarget::Value(value) => {
                value.len() + self.cost_of_visit(&compare.range) + self.cost_of_values(&compare.range)
            }
            _ => self.cost_of_visit(&compare.range),
        });
        operations + compares.sum::<usize>()
    }

    /// Whether a transaction's compares hold now. None if that takes more than a look at single keys in the index.
    fn would_succeed(&self, txn: &TxnRequest) -> Option<bool> {
        let is_quick = |compare: &Compare| {
            compare.range.end == RangeEnd::Single && !matches!(compare.target, CompareTarget::Value(_))
        };
        let compare = txn.compare.iter().all(is_quick).then(|| txn.compare.clone())?;
        let decided =
            self.shared.state().store().txn_readonly(&TxnRequest { compare, ..TxnRequest::default() });
        Some(self.checked(decided).ok()?.succeeded)
    }

    fn cost_of_values(&self, range: &KeyRange) -> usize {
        let state = self.shared.state();
        match range.end {
            RangeEnd::Single => state.store().size_now(&range.start),
            _ => state.store().count_now(range) * VALUE_COST,
        }
    }

    fn cost_of_visit(&self, range: &KeyRange) -> usize {
        let keys =
            if range.end == RangeEnd::Single { 1 } else { self.shared.state().store().count_now(range) };
        bytes_of_range(range) + keys * KEY_COST
    }
}
