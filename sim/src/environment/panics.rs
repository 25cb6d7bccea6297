//! Records panics, including those that a task swallows, as openraft's core does. A run uses one thread, so every panic
//! on that thread belongs to the run.

use std::cell::RefCell;
use std::sync::Once;

/// The maximum number of panics kept per run. Later ones add no information.
const KEPT_MAX: usize = 16;

thread_local! {
    static SEEN: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Starts to record this thread's panics, and forgets earlier ones.
pub fn watch() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            SEEN.with_borrow_mut(|seen| {
                if seen.len() < KEPT_MAX {
                    seen.push(info.to_string());
                }
            });
            before(info);
        }));
    });
    take();
}

/// Removes and returns the recorded panics of this thread.
pub fn take() -> Vec<String> {
    SEEN.take()
}
