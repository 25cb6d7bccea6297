//! Lists this process's memory mappings, and locks their pages or advises the kernel on page size. These calls change
//! neither contents nor permissions, so they are safe for any address. For an unmapped address, they fail.

use std::ops::Range;
use std::{io, ptr};

/// Available since Linux 6.1. The `libc` crate defines it only for glibc.
const MADV_COLLAPSE: libc::c_int = 25;
const HUGE_PAGE_BYTES: usize = 2 << 20;

/// The memory mapping that holds the heap.
#[derive(Debug)]
pub struct HeapMapping(Range<usize>);

impl HeapMapping {
    /// Finds the mapping that the allocator is using now.
    pub fn find() -> Option<Self> {
        let all = Mapping::all().ok()?;
        let in_heap = all.as_ptr().addr();
        all.into_iter().map(|mapping| mapping.addresses).find(|addresses| addresses.contains(&in_heap)).map(Self)
    }

    /// Disables huge pages for this mapping.
    pub fn keep_pages_small(&self) {
        advise(self.0.clone(), libc::MADV_NOHUGEPAGE);
    }

    /// Enables huge pages, and collapses the pages in use into huge ones if the system has any.
    pub fn make_pages_huge(&self) {
        advise(self.0.clone(), libc::MADV_HUGEPAGE);
        // Collapse one huge page per call, because a call stops at the first failure.
        for page in self.0.start.div_ceil(HUGE_PAGE_BYTES)..self.0.end / HUGE_PAGE_BYTES {
            advise(page * HUGE_PAGE_BYTES..(page + 1) * HUGE_PAGE_BYTES, MADV_COLLAPSE);
        }
    }
}

/// Locks each page of the files that are mapped now in memory, once it has been touched.
pub fn lock_mapped_files() -> io::Result<()> {
    Mapping::all()?.iter().filter(|mapping| mapping.is_file).try_for_each(Mapping::lock)
}

/// A readable memory mapping.
#[derive(Debug, PartialEq, Eq)]
struct Mapping {
    addresses: Range<usize>,
    is_file: bool,
}

impl Mapping {
    fn all() -> io::Result<Vec<Self>> {
        Ok(String::from_utf8_lossy(&std::fs::read("/proc/self/maps")?).lines().filter_map(Self::parse).collect())
    }

    fn lock(&self) -> io::Result<()> {
        let first = ptr::without_provenance(self.addresses.start);
        // SAFETY: see the top of the file.
        match unsafe { libc::mlock2(first, self.addresses.len(), libc::MLOCK_ONFAULT) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }

    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split_ascii_whitespace();
        let ((start, end), permissions, inode) = (fields.next()?.split_once('-')?, fields.next()?, fields.nth(2)?);
        let addresses = usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?;
        permissions.starts_with('r').then_some(Self { addresses, is_file: inode != "0" })
    }
}

fn advise(addresses: Range<usize>, advice: libc::c_int) {
    // SAFETY: see the top of the file. All three callers only give advice on page size.
    unsafe { libc::madvise(ptr::without_provenance_mut(addresses.start), addresses.len(), advice) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_is_file_backed_and_the_heap_is_anonymous() {
        let boxed = Box::new(0_u8);
        let all = Mapping::all().unwrap();
        let is_file = |at: usize| all.iter().find(|of| of.addresses.contains(&at)).map(|of| of.is_file);
        assert_eq!(is_file((advise as *const ()).addr()), Some(true));
        assert_eq!(is_file(ptr::from_ref(&*boxed).addr()), Some(false));
        assert_eq!(Mapping::parse("1000-2000 ---p 0 fe:00 7 /a gap of/libc.so"), None);
    }
}
