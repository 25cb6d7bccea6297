//! Converts panics in the Parquet reader to errors.
//!
//! The `parquet` crate returns errors for most corruption, but it panics on some, such as a column chunk with a
//! negative offset or a page whose dictionary is missing (4 of 20,000 files with random bit flips). A user's file must
//! not crash the process, so every call into the reader catches panics and reports the file as corrupt. This cannot
//! expose inconsistent state, because a failed reader is never used again.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use crate::error::LoadError;

thread_local! {
    static GUARDED: Cell<bool> = const { Cell::new(false) };
}

/// Whether a panic on this thread would be caught and reported as a corrupt Parquet file. A panic hook should print
/// nothing in that case, because it would look like a crash.
pub fn is_panic_caught() -> bool {
    GUARDED.get()
}

/// Calls the Parquet reader, and reports its errors and panics as [`LoadError::Damaged`].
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
            assert!(is_panic_caught(), "the hook is to stay silent");
            panic!("no such page: {}", 7)
        });
        let message = found.unwrap_err().to_string();
        assert_eq!(
            message,
            "f.parquet: truncated or invalid Parquet file: inconsistent file structure (no such page: 7)"
        );
        assert!(!is_panic_caught());
    }
}
