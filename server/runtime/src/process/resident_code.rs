//! Locks the process's code in memory.
//!
//! Under memory pressure, the kernel evicts the least used code pages like any other file pages. Those are the paths
//! that elect a leader or reject a read, so a node would have to wait for its disk just when a zone fails.

/// Locks each page of the binary and its libraries in memory on first use. Call it before any other file is mapped.
/// On macOS, it does nothing.
///
/// # Errors
/// The process's limit on locked memory is too low.
pub fn keep_code_in_memory() -> std::io::Result<()> {
    stoa_env::os::lock_mapped_files()
}
