//! The deterministic executor of the event-loop driver. It runs all tasks on one thread, on virtual time, in an order
//! drawn from the seed.
//!
//! ```text
//!   wakers ─▶ ready ─▶ poll one, drawn or in turn ─┐     no task ready: time jumps to the next timer
//!     ▲                                            │
//!     └───────── timers (time, number) ◀───────────┘
//! ```
//!
//! Invariants:
//! - what runs next depends only on the seed and on what ran before;
//! - time advances only when no task is ready;
//! - a task of a killed process is never polled again, and a task of a paused process is not polled until the process
//!   resumes;
//! - all tasks of a process that have no thread of their own share one simulated thread, so they wait while one of them
//!   spends time.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    future::Future,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, Wake, Waker},
};

use kontiki::{
    server::api::{Api, MemberApi},
    wire::etcdserverpb as pb,
};
use tokio::sync::mpsc;
use tonic::Status;

use super::priorities::Priorities;
use crate::{
    base::{
        effort,
        lock::lock,
        rng::Rng,
        units::{Address, Micros},
    },
    drivers::{
        calls, holds,
        host::{Host, Process, Proof, Renewed, Work, with_proof},
        streams::{Opening, Parts},
    },
    history::{Call, Reply},
};

type TaskNumber = u64;

/// A timer's deadline, and a sequence number that orders timers with the same deadline.
type TimerKey = (Micros, u64);

/// The order in which the executor polls the tasks that are ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// In rounds: the tasks that became ready during one round run in the next, in the order in which they were
    /// spawned.
    Turn,
    /// In rounds, with the tasks of each round in a random order drawn from the seed.
    Drawn,
}

/// A deterministic single-threaded executor with virtual time. Clones share the tasks and timers.
#[derive(Clone)]
pub struct Executor(Arc<Shared>);

struct Shared {
    /// The current virtual time. It is kept outside the `core` mutex because it is read more often than anything else.
    now: AtomicU64,
    core: Mutex<Core>,
    ready: Ready,
}

/// The queue of tasks that have been woken, in the order of their wake-ups.
type Ready = Arc<Mutex<Vec<Arc<Task>>>>;

struct Core {
    /// All unfinished tasks, kept so that they can be dropped when their process is killed.
    tasks: BTreeMap<TaskNumber, Arc<Task>>,
    next_task: TaskNumber,
    /// The pending timers, sorted with the earliest last. Most timers have a near deadline, so inserting or removing
    /// one shifts few others.
    timers: Vec<(TimerKey, Timer)>,
    next_timer: u64,
    next_process: u32,
    ended: BTreeSet<Process>,
    paused: BTreeMap<Process, Vec<Arc<Task>>>,
    /// The processes whose shared thread is busy with simulated work, each with the tasks that wait for that thread.
    busy: BTreeMap<Process, Vec<Arc<Task>>>,
    polls: u64,
}

impl Core {
    /// Returns `Ok` with the position of the timer `key` in `timers`, or `Err` with the position at which to insert it.
    fn find_timer(&self, key: TimerKey) -> Result<usize, usize> {
        self.timers.binary_search_by(|(other, _)| key.cmp(other))
    }
}

/// A spawned future with its scheduling state. It also serves as its own waker.
struct Task {
    number: TaskNumber,
    process: Process,
    own_thread: bool,
    /// The task's future. `None` while it is being polled, and after the task has finished or was killed.
    work: Mutex<Option<Work>>,
    queued: AtomicBool,
    killed: AtomicBool,
    ready: Ready,
}

enum Timer {
    Wake(Waker),
    Act(Box<dyn FnOnce() + Send>),
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        if !self.queued.swap(true, Relaxed) {
            let ready = self.ready.clone();
            lock(&ready).push(self);
        }
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.queued.swap(true, Relaxed) {
            lock(&self.ready).push(self.clone());
        }
    }
}

impl Default for Executor {
    fn default() -> Self {
        Self::new()
    }
}

impl Executor {
    /// Creates an executor without tasks, at virtual time 0.
    pub fn new() -> Self {
        let core = Core {
            tasks: BTreeMap::new(),
            next_task: 0,
            timers: Vec::new(),
            next_timer: 0,
            next_process: 1,
            ended: BTreeSet::new(),
            paused: BTreeMap::new(),
            busy: BTreeMap::new(),
            polls: 0,
        };
        Self(Arc::new(Shared { now: AtomicU64::new(0), core: Mutex::new(core), ready: Ready::default() }))
    }

    fn core(&self) -> MutexGuard<'_, Core> {
        lock(&self.0.core)
    }

    /// Returns the total number of task polls so far.
    pub fn polls(&self) -> u64 {
        self.core().polls
    }

    /// Runs tasks until `main` completes, and returns its output. Returns `None` on a deadlock, when no task is ready
    /// and no timer is pending.
    pub fn run<T: Send + 'static>(
        &self,
        rng: &Rng,
        order: Order,
        main: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let done = self.start_main(main);
        let mut turn: Vec<Arc<Task>> = Vec::new();
        let mut due = Vec::new();
        loop {
            if let Some(result) = lock(&done).take() {
                return Some(result);
            }
            if turn.is_empty() {
                std::mem::swap(&mut turn, &mut *lock(&self.0.ready));
                // Sort, because tokio's watch channels wake tasks in a random order of their own. Tasks are popped from
                // the end.
                turn.sort_unstable_by_key(|task| Reverse(task.number));
            }
            if turn.is_empty() {
                if !self.advance(&mut due) {
                    return None;
                }
                continue;
            }
            let position = match order {
                Order::Turn => turn.len() - 1,
                Order::Drawn => rng.below(turn.len() as u64) as usize,
            };
            self.poll(turn.swap_remove(position));
        }
    }

    /// Runs tasks until `main` completes, always polling the ready task with the highest random priority. Returns the
    /// output of `main`, or `None` on a deadlock.
    pub(crate) fn run_by_priority<T: Send + 'static>(
        &self,
        rng: &Rng,
        main: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let done = self.start_main(main);
        let mut ready = Priorities::new(rng.clone());
        let mut due = Vec::new();
        loop {
            if let Some(result) = lock(&done).take() {
                return Some(result);
            }
            for task in lock(&self.0.ready).drain(..) {
                ready.add(task.number, task);
            }
            if let Some(task) = ready.next() {
                self.poll(task);
            } else if !self.advance(&mut due) {
                return None;
            }
        }
    }

    /// Spawns `main`, and returns the slot in which its output will be stored.
    fn start_main<T: Send + 'static>(
        &self,
        main: impl Future<Output = T> + Send + 'static,
    ) -> Arc<Mutex<Option<T>>> {
        let done = Arc::new(Mutex::new(None));
        let result = done.clone();
        self.spawn(Process::SIMULATOR, Box::pin(async move { *lock(&result) = Some(main.await) }));
        done
    }

    /// Drops all tasks and timers. This breaks reference cycles, since tasks may hold references to each other and to
    /// the executor.
    pub fn clear(&self) {
        let (tasks, timers) = {
            let mut core = self.core();
            core.paused.clear();
            core.busy.clear();
            (std::mem::take(&mut core.tasks), std::mem::take(&mut core.timers))
        };
        // The lock is released by now, because destructors may spawn and wake tasks.
        let futures: Vec<_> = tasks.into_values().map(|task| task.end()).collect();
        drop(futures);
        timers.into_iter().rev().for_each(drop);
        // The dropped tasks may have woken others.
        drop(std::mem::take(&mut *lock(&self.0.ready)));
    }

    /// Advances virtual time to the next deadline, and fires all timers that are due. Returns `false` if no timer is
    /// pending. `due` is an empty scratch buffer.
    fn advance(&self, due: &mut Vec<Timer>) -> bool {
        {
            let mut core = self.core();
            let Some(&((at, _), _)) = core.timers.last() else { return false };
            self.0.now.fetch_max(at, Relaxed);
            while let Some((_, timer)) = core.timers.pop_if(|(key, _)| key.0 <= at) {
                due.push(timer);
            }
        }
        for timer in due.drain(..) {
            match timer {
                Timer::Wake(waker) => waker.wake(),
                Timer::Act(act) => act(),
            }
        }
        true
    }

    fn poll(&self, task: Arc<Task>) {
        let Some(mut work) = lock(&task.work).take() else { return };
        {
            let mut core = self.core();
            if let Some(held) = core.paused.get_mut(&task.process) {
                *lock(&task.work) = Some(work);
                held.push(task);
                return;
            }
            if !task.own_thread
                && let Some(waiting) = core.busy.get_mut(&task.process)
            {
                *lock(&task.work) = Some(work);
                waiting.push(task);
                return;
            }
            core.polls += 1;
        }
        task.queued.store(false, Relaxed);
        let waker = Waker::from(task.clone());
        match work.as_mut().poll(&mut Context::from_waker(&waker)) {
            // The task may have killed its own process during this poll.
            Poll::Pending if !task.killed.load(Relaxed) => *lock(&task.work) = Some(work),
            Poll::Pending => {}
            Poll::Ready(()) => drop(self.core().tasks.remove(&task.number)),
        }
        let spent = effort::take();
        if spent > 0 && task.process != Process::SIMULATOR && !task.own_thread {
            self.keep_busy(task.process, spent);
        }
    }

    /// Marks the shared thread of `process` as busy for `span` microseconds, during which the tasks on that thread are
    /// not polled.
    fn keep_busy(&self, process: Process, span: Micros) {
        self.core().busy.insert(process, Vec::new());
        let executor = self.clone();
        let release = move || {
            let waiting = executor.core().busy.remove(&process);
            lock(&executor.0.ready).extend(waiting.into_iter().flatten());
        };
        self.at(self.now() + span, Box::new(release));
    }

    fn start_task(&self, process: Process, work: Work, own_thread: bool) {
        let mut core = self.core();
        if core.ended.contains(&process) {
            // Release the lock first, because destructors may spawn and wake tasks.
            drop(core);
            drop(work);
            return;
        }
        let number = core.next_task;
        core.next_task += 1;
        let task = Arc::new(Task {
            number,
            process,
            own_thread,
            work: Mutex::new(Some(work)),
            queued: AtomicBool::new(true),
            killed: AtomicBool::new(false),
            ready: self.0.ready.clone(),
        });
        core.tasks.insert(number, task.clone());
        lock(&self.0.ready).push(task);
    }

    fn timer(&self, at: Micros, timer: Timer) -> TimerKey {
        let mut core = self.core();
        let key = (at, core.next_timer);
        core.next_timer += 1;
        let (Ok(position) | Err(position)) = core.find_timer(key);
        core.timers.insert(position, (key, timer));
        key
    }
}

impl Task {
    /// Marks the task as killed, and returns its future. The caller must drop the future after releasing the executor's
    /// lock, because destructors may spawn and wake tasks.
    fn end(&self) -> Option<Work> {
        self.killed.store(true, Relaxed);
        lock(&self.work).take()
    }
}

impl Host for Executor {
    const CONNECTS_FOR_EACH_CALL: bool = true;

    fn now(&self) -> Micros {
        self.0.now.load(Relaxed)
    }

    fn sleep_until(&self, at: Micros) -> impl Future<Output = ()> + Send + 'static {
        Sleep { executor: self.clone(), at, timer: None }
    }

    fn at(&self, at: Micros, act: Box<dyn FnOnce() + Send>) {
        self.timer(at, Timer::Act(act));
    }

    fn start(&self, _address: Address) -> Process {
        let mut core = self.core();
        let process = Process(core.next_process);
        core.next_process += 1;
        process
    }

    fn spawn(&self, process: Process, work: Work) {
        self.start_task(process, work, false);
    }

    fn spawn_thread(&self, process: Process, work: Work) {
        self.start_task(process, work, true);
    }

    fn kill(&self, process: Process) {
        let mut dropped = Vec::new();
        {
            let mut core = self.core();
            core.ended.insert(process);
            core.paused.remove(&process);
            core.busy.remove(&process);
            core.tasks.retain(|_, task| {
                let stays = task.process != process;
                if !stays {
                    dropped.extend(task.end());
                }
                stays
            });
        }
        drop(dropped);
    }

    fn pause(&self, process: Process, paused: bool) {
        let mut core = self.core();
        if paused {
            core.paused.entry(process).or_default();
        } else if let Some(held) = core.paused.remove(&process) {
            lock(&self.0.ready).extend(held);
        }
    }

    // The handlers are called directly, as tasks of the member's process.
    fn call<M: MemberApi>(
        &self,
        process: Process,
        _address: Address,
        api: Api<M>,
        call: Call,
        proof: Option<Proof>,
    ) -> impl Future<Output = Result<Reply, Status>> + Send {
        calls::run_as(self, process, call.name(), async move {
            calls::dispatch(&api, call, with_proof((), proof.as_ref())).await
        })
    }

    fn renew<M: MemberApi>(
        &self,
        process: Process,
        _address: Address,
        api: Api<M>,
        leases: Vec<i64>,
        proof: Option<Proof>,
    ) -> impl Future<Output = Result<Renewed, Status>> + Send {
        calls::run_in(self, process, async move {
            calls::renew(&api, leases, with_proof((), proof.as_ref())).await
        })
    }

    fn watch<M: MemberApi>(
        &self,
        process: Process,
        _address: Address,
        api: Api<M>,
        proof: Option<Proof>,
        requests: mpsc::UnboundedReceiver<pb::WatchRequest>,
        responses: mpsc::Sender<Result<pb::WatchResponse, Status>>,
    ) {
        self.spawn(process, holds::task(self, "Watch", calls::serve_watch(api, proof, requests, responses)));
    }

    fn open<M: MemberApi>(
        &self,
        process: Process,
        _address: Address,
        api: Api<M>,
        opening: Opening,
        envelope: tonic::Request<()>,
        parts: Parts,
    ) {
        self.spawn(process, holds::task(self, opening.name(), calls::open(api, opening, envelope, parts)));
    }
}

struct Sleep {
    executor: Executor,
    at: Micros,
    timer: Option<TimerKey>,
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.executor.now() >= self.at {
            // All timers up to now have fired and been removed.
            self.timer = None;
            return Poll::Ready(());
        }
        if let Some(key) = self.timer
            && let mut core = self.executor.core()
            && let Ok(position) = core.find_timer(key)
        {
            let (_, timer) = &mut core.timers[position];
            if !matches!(timer, Timer::Wake(waker) if waker.will_wake(context.waker())) {
                *timer = Timer::Wake(context.waker().clone());
            }
            return Poll::Pending;
        }
        let key = self.executor.timer(self.at, Timer::Wake(context.waker().clone()));
        self.timer = Some(key);
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(key) = self.timer {
            let mut core = self.executor.core();
            let timer = core.find_timer(key).map(|position| core.timers.remove(position));
            drop(core);
            drop(timer);
        }
    }
}
