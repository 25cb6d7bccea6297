//! The parquet reader, held off from the process.
//!
//! The reader of the parquet crate returns errors for most damage, but panics on some of it: on a column chunk with a
//! negative start, on a page that needs a dictionary which is not there (4 of 20,000 files with random bits flipped). A
//! file of the user must not end the process, so every call into the reader is guarded: a panic becomes the error that
//! the file is damaged. Nothing of ours is left half-changed by it, since a reader that failed is not used again.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use crate::error::LoadError;

thread_local! {
    static GUARDED: Cell<bool> = const { Cell::new(false) };
}

/// Whether a panic of this thread is one of the parquet reader, which becomes an error that names the file. The panic hook of a
/// program should say nothing of it: its user would take it for a crash.
pub fn panic_is_told() -> bool {
    GUARDED.get()
}

/// Calls the parquet reader; its errors and its panics mean that the file is damaged.
pub(super) fn guarded<T>(path: &Path, call: impl FnOnce() -> Result<T, String>) -> Result<T, LoadError> {
    let before = GUARDED.replace(true);
    let result = catch_unwind(AssertUnwindSafe(call));
    GUARDED.set(before);
    let why = match result {
        Ok(Ok(value)) => return Ok(value),
        Ok(Err(why)) => why,
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
            format!("inconsistent file structure ({})", text.unwrap_or("no details available"))
        }
    };
    Err(LoadError::Damaged { path: path.to_owned(), kind: "Parquet", why })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_of_the_reader_becomes_an_error_that_names_the_file() {
        let found = guarded(Path::new("f.parquet"), || -> Result<(), String> {
            assert!(panic_is_told(), "the hook is to stay silent");
            panic!("no such page: {}", 7)
        });
        let message = found.unwrap_err().to_string();
        assert_eq!(
            message,
            "f.parquet: truncated or invalid Parquet file: inconsistent file structure (no such page: 7)"
        );
        assert!(!panic_is_told());
    }
}
