//! The hand-over of a member's core between its threads, by itself: loom runs it in every order in which the threads can
//! overtake each other.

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

/// Loom's locks in place of the standard library's.
mod sync {
    pub use std::sync::{PoisonError, TryLockError};

    pub use loom::sync::{Mutex, MutexGuard};
}

type Shared = Arc<Handover<Core, u32>>;

/// The reports that were handled, and how often.
#[derive(Default)]
struct Core(Vec<u32>, AtomicUsize);

fn handle(core: &mut Core, reports: Vec<u32>) {
    core.0.extend(reports);
    // Loom lets others run only at such a place: here, while the core is locked and the reports are taken.
    core.1.fetch_add(1, SeqCst);
}

fn handled(shared: &Shared) -> Vec<u32> {
    let mut all = shared.lock().unwrap_or_else(PoisonError::into_inner).0.clone();
    all.sort_unstable();
    all
}

/// Two workers report, one of them twice, by `tell`.
fn workers(tell: fn(&Shared, u32)) -> Shared {
    let shared = Arc::new(Handover::new(Core::default()));
    let other = shared.clone();
    let worker = thread::spawn(move || tell(&other, 1));
    tell(&shared, 2);
    tell(&shared, 3);
    worker.join().expect("it ends");
    shared
}

fn tell(shared: &Shared, report: u32) {
    shared.report(report);
    shared.turn(handle);
}

#[test]
fn no_report_is_left() {
    loom::model(|| assert_eq!(handled(&workers(tell)), [1, 2, 3]));
}

#[test]
fn the_driver_takes_what_workers_leave_meanwhile() {
    loom::model(|| {
        let shared: Shared = Arc::new(Handover::new(Core::default()));
        let (driver, woken) = (shared.clone(), Arc::new(loom::sync::Notify::new()));
        let wake = woken.clone();
        // As the driver's task does it, once: it waits, makes a round of what it finds, and looks again.
        let driver = thread::spawn(move || {
            woken.wait();
            let mut core = driver.lock().unwrap_or_else(PoisonError::into_inner);
            let reports = driver.take();
            handle(&mut core, reports);
            drop(core);
            driver.turn(handle);
        });
        // A report that the driver is to take, and one that this thread takes itself unless the driver has the core.
        shared.report(1);
        wake.notify();
        tell(&shared, 2);
        driver.join().expect("it ends");
        assert_eq!(handled(&shared), [1, 2]);
    });
}

/// The same without the second look: this test shows that those above would see it.
#[test]
#[should_panic(expected = "a report is left")]
fn who_does_not_look_again_leaves_reports() {
    #[derive(Default)]
    struct Forgetful {
        core: sync::Mutex<Core>,
        reports: sync::Mutex<Vec<u32>>,
    }
    impl Forgetful {
        fn tell(&self, report: u32) {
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
        let worker = thread::spawn(move || other.tell(1));
        shared.tell(2);
        worker.join().expect("it ends");
        assert!(shared.reports.lock().expect("no panic").is_empty(), "a report is left");
    });
}
