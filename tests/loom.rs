//! Tests `Handover`, with which a member's threads share its core, in isolation. Loom runs each test under every
//! interleaving of the threads, to show that no queued report is left unhandled.

use std::sync::PoisonError;

use loom::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    thread,
};

use handover::Handover;

#[path = "../src/server/member/handover.rs"]
#[allow(missing_docs, unreachable_pub)]
mod handover;

/// Provides loom's locks to the included `handover` module, in place of the standard library's.
mod sync {
    pub use std::sync::{PoisonError, TryLockError};

    pub use loom::sync::{Mutex, MutexGuard};
}

type Shared = Arc<Handover<Core, u32>>;

/// A fake of the member's core. It records the reports that were handled, and counts the calls of `handle`.
#[derive(Default)]
struct Core(Vec<u32>, AtomicUsize);

fn handle(core: &mut Core, reports: Vec<u32>) {
    core.0.extend(reports);
    // Loom switches threads only at synchronization points. This adds one while the core is locked and the queue is
    // drained.
    core.1.fetch_add(1, SeqCst);
}

fn handled(shared: &Shared) -> Vec<u32> {
    let mut all = shared.lock().unwrap_or_else(PoisonError::into_inner).0.clone();
    all.sort_unstable();
    all
}

/// Runs two threads that submit the reports 1, 2 and 3 through `submit`, and returns the shared `Handover` when both have
/// finished.
fn workers(submit: fn(&Shared, u32)) -> Shared {
    let shared = Arc::new(Handover::new(Core::default()));
    let other = shared.clone();
    let worker = thread::spawn(move || submit(&other, 1));
    submit(&shared, 2);
    submit(&shared, 3);
    worker.join().expect("it ends");
    shared
}

fn submit(shared: &Shared, report: u32) {
    shared.report(report);
    shared.turn(handle);
}

#[test]
fn every_report_from_concurrent_workers_is_handled() {
    loom::model(|| assert_eq!(handled(&workers(submit)), [1, 2, 3]));
}

#[test]
fn driver_handles_reports_queued_while_it_holds_the_lock() {
    loom::model(|| {
        let shared: Shared = Arc::new(Handover::new(Core::default()));
        let (driver, woken) = (shared.clone(), Arc::new(loom::sync::Notify::new()));
        let wake = woken.clone();
        // One iteration of the driver's task: it waits, handles the queued reports, and checks the queue again.
        let driver = thread::spawn(move || {
            woken.wait();
            let mut core = driver.lock().unwrap_or_else(PoisonError::into_inner);
            let reports = driver.take();
            handle(&mut core, reports);
            drop(core);
            driver.turn(handle);
        });
        // Report 1 is left for the driver. This thread handles report 2 itself, unless the driver holds the core.
        shared.report(1);
        wake.notify();
        submit(&shared, 2);
        driver.join().expect("it ends");
        assert_eq!(handled(&shared), [1, 2]);
    });
}

/// A handover that does not check its queue again after unlocking the core leaves reports unhandled. Loom must find
/// that, which shows that the other tests would detect this bug.
#[test]
#[should_panic(expected = "a report is left")]
fn handover_without_a_recheck_leaves_reports_unhandled() {
    #[derive(Default)]
    struct Forgetful {
        core: sync::Mutex<Core>,
        reports: sync::Mutex<Vec<u32>>,
    }
    impl Forgetful {
        fn submit(&self, report: u32) {
            self.reports.lock().expect("no panic").push(report);
            if let Ok(mut core) = self.core.try_lock() {
                let reports = std::mem::take(&mut *self.reports.lock().expect("no panic"));
                handle(&mut core, reports);
            }
        }
    }
    loom::model(|| {
        let shared = Arc::new(Forgetful::default());
        let other = shared.clone();
        let worker = thread::spawn(move || other.submit(1));
        shared.submit(2);
        worker.join().expect("it ends");
        assert!(shared.reports.lock().expect("no panic").is_empty(), "a report is left");
    });
}
