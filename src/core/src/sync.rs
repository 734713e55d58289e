//! Wrappers around the standard library's locks, which notify the simulator whenever a thread acquires or releases a
//! lock.
//!
//! Between two critical sections, another thread may change the data that the first one guarded. The simulator runs one
//! thread at a time, so it needs these notifications to preempt a thread at such points. In builds without debug
//! assertions there are no notifications, and no overhead.

use std::{
    cell::Cell,
    ops::{Deref, DerefMut},
    panic::Location,
    sync::{
        self as std_sync, LockResult, TryLockResult,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

#[doc(hidden)]
pub use std::sync::{PoisonError, TryLockError};

/// A lock operation of the current thread, as reported to the observer that [`observe_locks`] installs.
#[derive(Clone, Copy, Debug)]
pub enum LockEvent {
    /// The thread is about to acquire a lock, at the given source location.
    Locking(&'static Location<'static>),
    /// The thread has released a lock, or has failed to acquire it.
    Unlocked,
}

thread_local! {
    static OBSERVER: Cell<Option<fn(LockEvent)>> = const { Cell::new(None) };
}

/// Installs `observer` to be called before this thread acquires a lock and after it releases one, or removes the
/// observer if `None`. The observer may block. It is called only in builds with debug assertions.
pub fn observe_locks(observer: Option<fn(LockEvent)>) {
    OBSERVER.set(observer);
}

#[inline]
fn notify(event: LockEvent) {
    if cfg!(debug_assertions)
        && let Some(observer) = OBSERVER.get()
    {
        observer(event);
    }
}

/// A guard that notifies the thread's lock observer twice: when it is created, before a lock is acquired, and when it
/// is dropped, after the lock is released.
#[derive(Debug)]
struct Section;

impl Section {
    #[inline]
    #[cfg_attr(debug_assertions, track_caller)]
    fn enter() -> Self {
        notify(LockEvent::Locking(Location::caller()));
        Self
    }

    #[inline]
    fn around<G>(self, locked: LockResult<G>) -> LockResult<Guard<G>> {
        match locked {
            Ok(guard) => Ok(Guard { guard, _section: self }),
            Err(poisoned) => Err(PoisonError::new(Guard { guard: poisoned.into_inner(), _section: self })),
        }
    }

    #[inline]
    fn around_try<G>(self, tried: TryLockResult<G>) -> TryLockResult<Guard<G>> {
        match tried {
            Ok(guard) => Ok(self.around(Ok(guard))?),
            Err(TryLockError::Poisoned(poisoned)) => Ok(self.around(Err(poisoned))?),
            Err(TryLockError::WouldBlock) => Err(TryLockError::WouldBlock),
        }
    }
}

impl Drop for Section {
    #[inline]
    fn drop(&mut self) {
        notify(LockEvent::Unlocked);
    }
}

/// Wraps a lock guard of the standard library, and notifies the thread's lock observer on release. The fields are
/// dropped in order, so the lock is already free when the observer runs.
#[derive(Debug)]
#[doc(hidden)]
pub struct Guard<G> {
    guard: G,
    _section: Section,
}

impl<G: Deref> Deref for Guard<G> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.guard
    }
}

impl<G: DerefMut> DerefMut for Guard<G> {
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.guard
    }
}

#[doc(hidden)]
pub type MutexGuard<'a, T> = Guard<std_sync::MutexGuard<'a, T>>;
#[doc(hidden)]
pub type RwLockReadGuard<'a, T> = Guard<std_sync::RwLockReadGuard<'a, T>>;
#[doc(hidden)]
pub type RwLockWriteGuard<'a, T> = Guard<std_sync::RwLockWriteGuard<'a, T>>;

/// A [`std::sync::Mutex`] that notifies the simulator when it is locked and unlocked, so that threads can be preempted
/// there.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct Mutex<T>(std_sync::Mutex<T>);

impl<T> Mutex<T> {
    pub const fn new(value: T) -> Self {
        Self(std_sync::Mutex::new(value))
    }

    /// Consumes the mutex and returns its value, even if the mutex is poisoned.
    pub fn into_inner(self) -> T {
        self.0.into_inner().unwrap_or_else(PoisonError::into_inner)
    }

    #[cfg_attr(debug_assertions, track_caller)]
    pub fn lock(&self) -> LockResult<MutexGuard<'_, T>> {
        Section::enter().around(self.0.lock())
    }

    #[cfg_attr(debug_assertions, track_caller)]
    pub fn try_lock(&self) -> TryLockResult<MutexGuard<'_, T>> {
        Section::enter().around_try(self.0.try_lock())
    }
}

/// Locks `mutex`, ignoring poisoning, because the panic that poisoned it stops the member anyway.
#[cfg_attr(debug_assertions, track_caller)]
#[doc(hidden)]
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A [`std::sync::RwLock`] in which no reader overtakes a waiting writer. Like [`lock`], it ignores poisoning.
///
/// The standard lock merely wakes a writer when the last reader leaves. A reader that works in chunks can then
/// reacquire the lock before the writer is scheduled. On a busy machine, saving the key index could block the apply
/// worker for seconds that way.
#[derive(Debug, Default)]
#[doc(hidden)]
pub struct RwLock<T> {
    lock: std_sync::RwLock<T>,
    /// A mutex that a writer holds while it waits for the lock. New readers block on it, so they can't overtake the
    /// writer.
    turnstile: std_sync::Mutex<()>,
    /// Whether a writer is waiting for the lock. While this is false, readers skip the `turnstile` mutex.
    has_waiting_writer: AtomicBool,
}

impl<T> RwLock<T> {
    pub const fn new(value: T) -> Self {
        Self {
            lock: std_sync::RwLock::new(value),
            turnstile: std_sync::Mutex::new(()),
            has_waiting_writer: AtomicBool::new(false),
        }
    }

    #[cfg_attr(debug_assertions, track_caller)]
    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        let section = Section::enter();
        if self.has_waiting_writer.load(Relaxed) {
            drop(self.turnstile.lock());
        }
        section.around(self.lock.read()).unwrap_or_else(PoisonError::into_inner)
    }

    #[cfg_attr(debug_assertions, track_caller)]
    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        let section = Section::enter();
        let guard = match self.lock.try_write() {
            Ok(guard) => Ok(guard),
            Err(TryLockError::Poisoned(poisoned)) => Err(poisoned),
            Err(TryLockError::WouldBlock) => self.wait_to_write(),
        };
        section.around(guard).unwrap_or_else(PoisonError::into_inner)
    }

    #[cold]
    fn wait_to_write(&self) -> LockResult<std_sync::RwLockWriteGuard<'_, T>> {
        let _turnstile = self.turnstile.lock();
        self.has_waiting_writer.store(true, Relaxed);
        let guard = self.lock.write();
        self.has_waiting_writer.store(false, Relaxed);
        guard
    }

    #[cfg_attr(debug_assertions, track_caller)]
    pub fn try_write(&self) -> TryLockResult<RwLockWriteGuard<'_, T>> {
        Section::enter().around_try(self.lock.try_write())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    thread_local! {
        static EVENTS: RefCell<Vec<(Option<u32>, bool)>> = const { RefCell::new(Vec::new()) };
    }

    static LOCK: Mutex<()> = Mutex::new(());

    #[test]
    #[cfg(debug_assertions)]
    fn observer_is_called_before_locking_and_after_unlocking() {
        observe_locks(Some(|event| {
            let line = if let LockEvent::Locking(at) = event { Some(at.line()) } else { None };
            EVENTS.with_borrow_mut(|told| told.push((line, LOCK.0.try_lock().is_ok())));
        }));
        let next_line = line!() + 1;
        drop(lock(&LOCK));
        observe_locks(None);
        assert_eq!(EVENTS.take(), [(Some(next_line), true), (None, true)]);
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "the order of real threads is under test")]
    fn a_reader_that_locks_again_does_not_overtake_a_waiting_writer() {
        let lock = RwLock::new(0);
        for written in 1..=100 {
            let first_chunk = lock.read();
            std::thread::scope(|scope| {
                scope.spawn(|| *lock.write() = written);
                while !lock.has_waiting_writer.load(Relaxed) {
                    std::thread::yield_now();
                }
                drop(first_chunk);
                assert_eq!(*lock.read(), written);
            });
        }
    }
}
