//! A thread pool for long-running work, such as large range reads, which must not block the threads that serve clients
//! and peers. A fixed number of workers run the jobs step by step, round-robin among users, and among the connections
//! of each user.
//!
//! ```text
//!   run(requester, step) ──▶ user ──▶ connection ──▶ jobs      a step of each in turn ──▶ workers
//! ```
//!
//! However much work one client submits, every other client waits for only one step of it.

use std::{collections::VecDeque, sync::Arc};

use tokio::sync::{mpsc, oneshot};

use crate::{
    error::Refusal,
    runtime::Runtime,
    server::{
        api::{Connection, Requester, fits},
        limits::Limit,
    },
    sync::{Mutex, lock},
};

/// A fixed pool of workers that run blocking jobs one step at a time, round-robin among users and their connections.
pub(crate) struct BlockingPool {
    waiting: Arc<Mutex<Waiting>>,
    workers: Vec<mpsc::UnboundedSender<()>>,
}

/// The queue limit of the pool for uninterruptible reads, such as hashes and comparisons. Beyond it, clients that
/// already have many queued jobs are rejected.
const READS_WAITING_MAX: usize = 4_096;

/// The thread pools and locks that keep long reads from delaying other requests. The `reads` module uses them.
pub(crate) struct Readers {
    /// The pool for range reads, which run one chunk at a time. Its queue is limited only by the memory budget.
    pub chunked: BlockingPool,
    /// The pool for reads that can't be interrupted, such as hashes. It is separate so that no range read waits for
    /// them.
    pub uninterruptible: BlockingPool,
    /// Serializes requests that list all leases, because each blocks the driver or the apply worker. `leased_keys` does
    /// the same for long lists of a lease's keys.
    pub leases: tokio::sync::Mutex<()>,
    pub leased_keys: tokio::sync::Mutex<()>,
}

impl Readers {
    /// Starts `workers` threads for range reads, and one thread for uninterruptible reads such as hashes.
    pub fn start<R: Runtime>(runtime: &R, workers: usize) -> Self {
        Self {
            chunked: BlockingPool::start(runtime, "reader", workers, usize::MAX),
            uninterruptible: BlockingPool::start(runtime, "hasher", 1, READS_WAITING_MAX),
            leases: Default::default(),
            leased_keys: Default::default(),
        }
    }
}

struct Job {
    requester: Requester,
    /// Runs the job's next step, and returns whether the job is finished.
    step: Box<dyn FnMut() -> bool + Send>,
}

impl BlockingPool {
    /// Starts a pool of `workers` threads named `name`. Once `waiting_max` jobs are queued, only clients with few
    /// queued jobs may add more.
    pub fn start<R: Runtime>(runtime: &R, name: &str, workers: usize, waiting_max: usize) -> Self {
        let waiting = Arc::new(Mutex::new(Waiting::new(waiting_max)));
        let workers = (0..workers).map(|_| start_worker(runtime, name, waiting.clone())).collect();
        Self { waiting, workers }
    }

    /// Returns the number of jobs that are waiting for a worker.
    #[cfg(feature = "internals")]
    pub fn queued(&self) -> usize {
        lock(&self.waiting).jobs
    }

    /// Calls `step` on the pool's workers until it returns a value. The job is cancelled if the returned future is
    /// dropped.
    ///
    /// # Errors
    /// [`Refusal::TooManyRequests`] if the pool's queue is full.
    pub async fn run<T: Send + 'static>(
        &self,
        requester: Requester,
        mut step: impl FnMut() -> Option<T> + Send + 'static,
    ) -> Result<T, Refusal> {
        let (reply, done) = oneshot::channel();
        let mut reply = Some(reply);
        let step = Box::new(move || {
            if reply.as_ref().is_none_or(oneshot::Sender::is_closed) {
                return true;
            }
            let Some(found) = step() else { return false };
            if let Some(reply) = reply.take() {
                // Sending fails if the caller has just stopped waiting.
                let _ = reply.send(found);
            }
            true
        });
        if !lock(&self.waiting).add(Job { requester, step }) {
            return Err(Limit::Jobs.refuse());
        }
        for worker in &self.workers {
            worker.send(()).map_err(|_| Refusal::Stopped)?;
        }
        done.await.map_err(|_| Refusal::Stopped)
    }
}

/// Spawns a pool worker, and returns the sender that wakes it. The worker runs one step of a job per wake-up, and wakes
/// itself while more jobs are queued.
fn start_worker<R: Runtime>(
    runtime: &R,
    name: &str,
    waiting: Arc<Mutex<Waiting>>,
) -> mpsc::UnboundedSender<()> {
    const WAKES_MAX: usize = 1024;
    let (wake, woken) = mpsc::unbounded_channel();
    let again = wake.downgrade();
    runtime.spawn_worker(name, woken, WAKES_MAX, move |_: Vec<()>| {
        let Some(mut job) = lock(&waiting).next() else { return };
        if (job.step)() {
            // The job may hold much memory. Free it while the lock is not held, so that nobody waits for that.
            drop(job);
        } else {
            lock(&waiting).put_back(job);
        }
        if !lock(&waiting).rounds.is_empty()
            && let Some(again) = again.upgrade()
        {
            // Sending can't fail: this worker holds the receiver.
            let _ = again.send(());
        }
    });
    wake
}

/// The queue of a `BlockingPool`, which yields jobs round-robin by user, and by connection within each user.
struct Waiting {
    rounds: Rounds<String, Rounds<Connection, VecDeque<Job>>>,
    jobs: usize,
    jobs_max: usize,
}

impl Waiting {
    fn new(jobs_max: usize) -> Self {
        Self { rounds: Rounds::default(), jobs: 0, jobs_max }
    }

    /// Queues a job. Returns false if the queue is full and the job's connection already has more than a small share of
    /// it.
    fn add(&mut self, job: Job) -> bool {
        if self.jobs >= self.jobs_max {
            let Requester { user, connection } = &job.requester;
            let own =
                self.rounds.get(user).and_then(|queues| queues.get(connection)).map_or(0, VecDeque::len);
            let connections = self.rounds.0.iter().map(|(_, queues)| queues.0.len()).sum();
            if !fits(self.jobs + 1, own + 1, connections, self.jobs_max) {
                return false;
            }
        }
        self.jobs += 1;
        self.queue(&job.requester).push_back(job);
        true
    }

    /// Requeues an unfinished job for its next step, ahead of later jobs of the same connection.
    fn put_back(&mut self, job: Job) {
        self.jobs += 1;
        self.queue(&job.requester).push_front(job);
    }

    fn queue(&mut self, Requester { user, connection }: &Requester) -> &mut VecDeque<Job> {
        self.rounds.queue(user).queue(connection)
    }

    fn next(&mut self) -> Option<Job> {
        let job = self.rounds.next()?;
        self.jobs -= 1;
        Some(job)
    }
}

/// A source of queued items: either a plain FIFO queue, or a round-robin set of such sources.
trait Queue: Default {
    type Item;
    fn next(&mut self) -> Option<Self::Item>;
    fn is_empty(&self) -> bool;
}

impl<T> Queue for VecDeque<T> {
    type Item = T;

    fn next(&mut self) -> Option<T> {
        self.pop_front()
    }

    fn is_empty(&self) -> bool {
        self.is_empty()
    }
}

/// A set of queues, one per key, that are served round-robin. A queue is removed when it becomes empty.
struct Rounds<K, L>(VecDeque<(K, L)>);

impl<K, L> Default for Rounds<K, L> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<K: Clone + PartialEq, L: Queue> Rounds<K, L> {
    fn get(&self, key: &K) -> Option<&L> {
        self.0.iter().find(|(other, _)| other == key).map(|(_, queue)| queue)
    }

    /// Returns the queue for `key`, and creates it if it is missing. The caller must push an item immediately, because
    /// no queue may be empty.
    fn queue(&mut self, key: &K) -> &mut L {
        let position = match self.0.iter().position(|(other, _)| other == key) {
            Some(position) => position,
            None => {
                self.0.push_back((key.clone(), L::default()));
                self.0.len() - 1
            }
        };
        let (_, queue) = &mut self.0[position];
        queue
    }
}

impl<K, L: Queue> Queue for Rounds<K, L> {
    type Item = L::Item;

    fn next(&mut self) -> Option<L::Item> {
        let (key, mut queue) = self.0.pop_front()?;
        let next = queue.next();
        if !queue.is_empty() {
            self.0.push_back((key, queue));
        }
        next
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(requester: &Requester) -> Job {
        Job { requester: requester.clone(), step: Box::new(|| true) }
    }

    #[test]
    fn jobs_run_round_robin_by_user_and_then_by_connection() {
        let of = |user: &str| Requester { user: user.into(), connection: Connection::default() };
        let greedy = of("a");
        let again = of("a");
        let same = of("a");
        let other = of("b");
        let mut waiting = Waiting::new(100);
        for requester in [&greedy, &greedy, &greedy, &again, &same, &other] {
            assert!(waiting.add(job(requester)));
        }
        let mut order = Vec::new();
        while let Some(job) = waiting.next() {
            // The first job takes two steps.
            if order.is_empty() {
                waiting.put_back(Job { requester: job.requester.clone(), step: job.step });
            }
            order.push(job.requester);
        }
        assert!(order == [&greedy, &other, &again, &same, &greedy, &greedy, &greedy].map(Clone::clone));
        assert_eq!(waiting.jobs, 0);
    }

    #[test]
    fn full_queue_rejects_only_clients_with_many_queued_jobs() {
        let greedy = Requester::default();
        let other = Requester::default();
        let mut waiting = Waiting::new(64);
        let taken = (0..100).filter(|_| waiting.add(job(&greedy))).count();
        assert_eq!(taken, 64);
        assert!(waiting.add(job(&other)));
        waiting.next();
        waiting.next();
        assert!(waiting.add(job(&greedy)));
    }
}
