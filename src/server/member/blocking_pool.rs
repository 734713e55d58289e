//! Runs long work away from the threads that answer clients and peers. A fixed number of workers does it step by
//! step. Users take turns, and so do the connections of each user.
//!
//! ```text
//!   run(asker, step) ──▶ user ──▶ connection ──▶ jobs      a step of each in turn ──▶ workers
//! ```
//!
//! However much one client asks for, every other client waits for one step of that work, not for all of it.

use std::{collections::VecDeque, sync::Arc};

use tokio::sync::{mpsc, oneshot};

use crate::{
    error::Refusal,
    runtime::Runtime,
    server::{
        api::{Asker, Connection, fits},
        limits::Limit,
    },
    sync::{Mutex, lock},
};

/// Workers, and the jobs that wait for them.
pub(crate) struct BlockingPool {
    waiting: Arc<Mutex<Waiting>>,
    workers: Vec<mpsc::UnboundedSender<()>>,
}

/// How many hashes and comparisons may wait. Beyond that, clients that have many waiting are refused.
const READS_WAITING_MAX: usize = 4_096;

/// The workers for long reads (`reads`).
pub(crate) struct Readers {
    /// For ranges, a piece at a time. The memory budget limits how many wait.
    pub pieces: BlockingPool,
    /// For reads that can't be interrupted, such as hashes. Separate, so that no range waits for them.
    pub wholes: BlockingPool,
    /// Lists of leases, and those of a lease's keys, take turns: each holds up the driver or the apply worker.
    pub leases: tokio::sync::Mutex<()>,
    pub leased_keys: tokio::sync::Mutex<()>,
}

impl Readers {
    /// Starts `workers` workers for ranges, and one for the other reads.
    pub fn start<R: Runtime>(runtime: &R, workers: usize) -> Self {
        Self {
            pieces: BlockingPool::start(runtime, "reader", workers, usize::MAX),
            wholes: BlockingPool::start(runtime, "hasher", 1, READS_WAITING_MAX),
            leases: Default::default(),
            leased_keys: Default::default(),
        }
    }
}

struct Job {
    asker: Asker,
    /// Does the next step, and returns whether it was the last.
    step: Box<dyn FnMut() -> bool + Send>,
}

impl BlockingPool {
    /// Starts `workers` workers called `name`. Once `waiting_max` jobs wait, only clients with few waiting jobs may
    /// add more.
    pub fn start<R: Runtime>(runtime: &R, name: &str, workers: usize, waiting_max: usize) -> Self {
        let waiting = Arc::new(Mutex::new(Waiting::new(waiting_max)));
        let workers = (0..workers).map(|_| start_worker(runtime, name, waiting.clone())).collect();
        Self { waiting, workers }
    }

    /// How many jobs wait for a worker.
    #[cfg(feature = "internals")]
    pub fn queued(&self) -> usize {
        lock(&self.waiting).jobs
    }

    /// Calls `step` until it returns a value. Stops calling it if the caller no longer waits.
    ///
    /// # Errors
    /// [`Refusal::TooManyRequests`] if too many wait.
    pub async fn run<T: Send + 'static>(
        &self,
        asker: Asker,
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
        if !lock(&self.waiting).add(Job { asker, step }) {
            return Err(Limit::Jobs.refuse());
        }
        for worker in &self.workers {
            worker.send(()).map_err(|_| Refusal::Stopped)?;
        }
        done.await.map_err(|_| Refusal::Stopped)
    }
}

/// A worker that does one step whenever it is woken, and wakes itself while there is more to do.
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

/// The waiting jobs, in the order of their turns.
struct Waiting {
    rounds: Rounds<String, Rounds<Connection, VecDeque<Job>>>,
    jobs: usize,
    jobs_max: usize,
}

impl Waiting {
    fn new(jobs_max: usize) -> Self {
        Self { rounds: Rounds::default(), jobs: 0, jobs_max }
    }

    /// Queues a job. Returns false if there is no room.
    fn add(&mut self, job: Job) -> bool {
        if self.jobs >= self.jobs_max {
            let Asker { user, connection } = &job.asker;
            let own = self.rounds.get(user).and_then(|lines| lines.get(connection)).map_or(0, VecDeque::len);
            let connections = self.rounds.0.iter().map(|(_, lines)| lines.0.len()).sum();
            if !fits(self.jobs + 1, own + 1, connections, self.jobs_max) {
                return false;
            }
        }
        self.jobs += 1;
        self.line(&job.asker).push_back(job);
        true
    }

    /// Queues a job for its next step, before later jobs of the same connection.
    fn put_back(&mut self, job: Job) {
        self.jobs += 1;
        self.line(&job.asker).push_front(job);
    }

    fn line(&mut self, Asker { user, connection }: &Asker) -> &mut VecDeque<Job> {
        self.rounds.line(user).line(connection)
    }

    fn next(&mut self) -> Option<Job> {
        let job = self.rounds.next()?;
        self.jobs -= 1;
        Some(job)
    }
}

/// A queue, or queues that take turns.
trait Line: Default {
    type Item;
    fn next(&mut self) -> Option<Self::Item>;
    fn is_empty(&self) -> bool;
}

impl<T> Line for VecDeque<T> {
    type Item = T;

    fn next(&mut self) -> Option<T> {
        self.pop_front()
    }

    fn is_empty(&self) -> bool {
        self.is_empty()
    }
}

/// Queues that take turns. None of them is empty.
struct Rounds<K, L>(VecDeque<(K, L)>);

impl<K, L> Default for Rounds<K, L> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<K: Clone + PartialEq, L: Line> Rounds<K, L> {
    fn get(&self, key: &K) -> Option<&L> {
        self.0.iter().find(|(of, _)| of == key).map(|(_, line)| line)
    }

    /// Returns the queue of `key`, and adds it if it is missing. The caller must put something into it at once, so
    /// that no queue is empty.
    fn line(&mut self, key: &K) -> &mut L {
        let at = self.0.iter().position(|(of, _)| of == key).unwrap_or_else(|| {
            self.0.push_back((key.clone(), L::default()));
            self.0.len() - 1
        });
        &mut self.0[at].1
    }
}

impl<K, L: Line> Line for Rounds<K, L> {
    type Item = L::Item;

    fn next(&mut self) -> Option<L::Item> {
        let (key, mut line) = self.0.pop_front()?;
        let next = line.next();
        if !line.is_empty() {
            self.0.push_back((key, line));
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

    fn job(asker: &Asker) -> Job {
        Job { asker: asker.clone(), step: Box::new(|| true) }
    }

    #[test]
    fn turns_go_round_between_users_and_between_their_connections() {
        let of = |user: &str| Asker { user: user.into(), connection: Connection::default() };
        let (greedy, again, same, other) = (of("a"), of("a"), of("a"), of("b"));
        let mut waiting = Waiting::new(100);
        for asker in [&greedy, &greedy, &greedy, &again, &same, &other] {
            assert!(waiting.add(job(asker)));
        }
        let mut order = Vec::new();
        while let Some(job) = waiting.next() {
            // The first job takes two steps.
            if order.is_empty() {
                waiting.put_back(Job { asker: job.asker.clone(), step: job.step });
            }
            order.push(job.asker);
        }
        assert!(order == [&greedy, &other, &again, &same, &greedy, &greedy, &greedy].map(Clone::clone));
        assert_eq!(waiting.jobs, 0);
    }

    #[test]
    fn who_waits_with_much_is_refused_when_many_wait() {
        let (greedy, other) = (Asker::default(), Asker::default());
        let mut waiting = Waiting::new(64);
        let taken = (0..100).filter(|_| waiting.add(job(&greedy))).count();
        assert_eq!(taken, 64);
        assert!(waiting.add(job(&other)));
        waiting.next();
        waiting.next();
        assert!(waiting.add(job(&greedy)));
    }
}
