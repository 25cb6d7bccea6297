//! The program's own code stays in memory.
//!
//! A kernel that wants memory drops pages of code like those of any file, the least used first. Those are the ones that elect a leader or refuse
//! a read: when a zone is lost, a node would first wait for its device.

use super::mapping::Mapping;

/// Has the kernel keep each page of the program and its libraries that has been used once. To be called before any other file is mapped.
///
/// # Errors
/// If the process may not lock as much.
pub fn keep_code_in_memory() -> std::io::Result<()> {
    Mapping::all()?.iter().filter(|mapping| mapping.is_file).try_for_each(Mapping::lock)
}
