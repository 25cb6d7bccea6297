//! The program's own code stays in memory.
//!
//! A kernel that wants memory drops pages of code like those of any file, the least used first. Those are the ones that elect a leader or refuse
//! a read: when a zone is lost, a node would first wait for its device.

use rustix::mm::{MlockAllFlags, mlockall};

/// Has the kernel keep each page of the program that has been used once. To be called before any thread starts: it holds for all that is
/// mapped by now, and the heap of a thread could not be given back.
///
/// # Errors
/// If the process may not lock as much as it has mapped.
pub fn keep_code_in_memory() -> std::io::Result<()> {
    Ok(mlockall(MlockAllFlags::CURRENT | MlockAllFlags::ONFAULT)?)
}
