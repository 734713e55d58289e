//! Tracks a member's OS threads, and reports their panics. In a server process they run until the process exits; a
//! program that embeds a member stops and joins them.
#![allow(clippy::disallowed_types, reason = "this is what stands behind the runtime's workers")]

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use tokio::sync::{mpsc, oneshot, watch};

use crate::sync::{Mutex, lock};

/// The OS threads of one member. They can be stopped and joined together, and a panic in any of them is reported.
#[derive(Default)]
pub(super) struct Threads {
    /// The running threads: for each, the sender that asks it to stop, and its join handle.
    running: Mutex<Vec<(oneshot::Sender<()>, JoinHandle<()>)>>,
    panicked: watch::Sender<bool>,
}

impl Threads {
    /// Runs `work` on a new thread called `name`. `work` must return when its [`Stop`] argument signals that the thread
    /// is to exit.
    pub fn spawn(&self, name: &str, work: impl FnOnce(Stop) + Send + 'static) -> io::Result<()> {
        let (stop, stopped) = oneshot::channel();
        let alarm = self.panic_alarm();
        let thread = thread::Builder::new().name(name.into()).spawn(move || {
            let ended = catch_unwind(AssertUnwindSafe(|| work(Stop(Some(stopped)))));
            alarm.check(ended);
        })?;
        lock(&self.running).push((stop, thread));
        Ok(())
    }

    /// Asks each thread to stop, and waits until it has finished its queued jobs and exited.
    pub fn join(&self) {
        let running = std::mem::take(&mut *lock(&self.running));
        for (stop, thread) in running {
            let _ = stop.send(());
            // This wakes a thread that waits in `Stop::sleep`.
            thread.thread().unpark();
            // `spawn` has caught its panic.
            let _ = thread.join();
        }
    }

    pub fn panic_alarm(&self) -> PanicAlarm {
        PanicAlarm(self.panicked.clone())
    }

    /// Completes when one of the member's threads or tasks has panicked.
    pub async fn wait_for_panic(&self) {
        // `self` holds a sender.
        let _ = self.panicked.subscribe().wait_for(|panicked| *panicked).await;
    }
}

/// A handle with which a thread or task reports its panic to [`Threads::wait_for_panic`].
pub(super) struct PanicAlarm(watch::Sender<bool>);

impl PanicAlarm {
    pub fn check(&self, ended: thread::Result<()>) {
        if ended.is_err() {
            self.0.send_replace(true);
        }
    }
}

/// A thread's stop signal, with blocking waits that [`Threads::join`] interrupts. The receiver is `None` once the
/// `Threads` is gone and no stop can arrive.
pub(super) struct Stop(Option<oneshot::Receiver<()>>);

impl Stop {
    /// Blocks until the next job arrives in `inbox`. Returns `None` if all senders are gone, or if the queue is empty
    /// and the thread was asked to stop.
    pub fn recv<T>(&mut self, inbox: &mut mpsc::UnboundedReceiver<T>) -> Option<T> {
        futures_executor::block_on(async {
            if let Some(stop) = &mut self.0 {
                tokio::select! {
                    biased;
                    job = inbox.recv() => return job,
                    request = stop => if request.is_ok() { return None },
                }
            }
            // The `Threads` is gone, so no stop can arrive, and the thread goes on working.
            self.0 = None;
            inbox.recv().await
        })
    }

    /// Sleeps for `duration`, and returns `true`. Returns `false` early if the thread is asked to stop.
    pub fn sleep(&mut self, duration: Duration) -> bool {
        let end = Instant::now() + duration;
        loop {
            if self.0.as_mut().is_some_and(|stop| stop.try_recv().is_ok()) {
                return false;
            }
            let Some(remaining) = end.checked_duration_since(Instant::now()) else { return true };
            thread::park_timeout(remaining);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_executor::block_on;
    use tokio::sync::mpsc;

    use super::Threads;

    #[test]
    fn join_lets_queued_jobs_finish_and_wakes_sleepers() {
        let threads = Threads::default();
        let (jobs, mut inbox) = mpsc::unbounded_channel();
        let (done, results) = std::sync::mpsc::channel();
        let work = move |mut stop: super::Stop| {
            while let Some(job) = stop.recv(&mut inbox) {
                done.send(job).unwrap();
            }
        };
        threads.spawn("worker", work).unwrap();
        threads.spawn("sleeper", |mut stop| while stop.sleep(Duration::from_secs(3600)) {}).unwrap();
        (0..100).for_each(|job| jobs.send(job).unwrap());
        threads.join();
        assert!(results.iter().eq(0..100));
    }

    #[test]
    fn a_worker_outlives_its_runtime() {
        let threads = Threads::default();
        let (jobs, mut inbox) = mpsc::unbounded_channel();
        let (done, results) = std::sync::mpsc::channel();
        let (go, gate) = std::sync::mpsc::channel();
        let work = move |mut stop: super::Stop| {
            gate.recv().unwrap();
            done.send(stop.recv(&mut inbox)).unwrap();
        };
        threads.spawn("worker", work).unwrap();
        drop(threads);
        go.send(()).unwrap();
        assert!(results.recv_timeout(Duration::from_millis(50)).is_err());
        jobs.send(7).unwrap();
        assert_eq!(results.recv().unwrap(), Some(7));
    }

    #[test]
    fn a_panic_is_reported() {
        let threads = Threads::default();
        threads.spawn("worker", |_| panic!("on purpose")).unwrap();
        threads.join();
        assert!(*threads.panicked.borrow());
        block_on(threads.wait_for_panic());
    }
}
