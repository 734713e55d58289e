//! Catches panics together with their message and source location, so that a run can report a panic as a violation
//! instead of aborting the simulator.

use std::{
    cell::{Cell, RefCell},
    panic::{self, AssertUnwindSafe},
    sync::Once,
};

thread_local! {
    static LAST: RefCell<Option<String>> = const { RefCell::new(None) };
    static CATCHES: Cell<bool> = const { Cell::new(false) };
}

/// Runs `act`, and returns the message and source location of its panic on one line, or `None` if it did not panic.
/// Panics outside `act`, such as a test's, are printed as usual.
pub fn caught(act: impl FnOnce()) -> Option<String> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if !CATCHES.get() {
                usual(info);
                return;
            }
            let text = format!("panic: {info}").replace('\n', " ");
            LAST.set(Some(text));
        }));
    });

    LAST.set(None);
    let outer = CATCHES.replace(true);
    let outcome = panic::catch_unwind(AssertUnwindSafe(act));
    CATCHES.set(outer);
    if outcome.is_ok() {
        return None;
    }
    Some(LAST.take().unwrap_or_else(|| "panic".into()))
}

#[cfg(test)]
mod tests {
    use super::caught;

    #[test]
    fn caught_panic_is_reported_with_its_source_location() {
        assert_eq!(caught(|| {}), None);
        let told = caught(|| panic!("two\nlines")).expect("it panics");
        assert!(told.starts_with("panic: panicked at ") && told.contains("panics.rs:"), "{told}");
        assert!(told.ends_with("two lines"), "{told}");
        // An earlier panic is not reported again.
        assert_eq!(caught(|| {}), None);
    }
}
