//! Reads the resident memory of a process from `/proc`.

use std::collections::{BTreeMap, BTreeSet};

pub fn resident_bytes(process: u32) -> anyhow::Result<u64> {
    let text = std::fs::read_to_string(format!("/proc/{process}/statm"))?;
    let pages: u64 = text.split_ascii_whitespace().nth(1).and_then(|field| field.parse().ok()).unwrap_or(0);
    Ok(pages * rustix::param::page_size() as u64)
}

/// The resident bytes that are unmodified pages of the executable and its libraries.
pub fn program_bytes(process: u32) -> anyhow::Result<u64> {
    Ok(program_kib(&std::fs::read_to_string(format!("/proc/{process}/smaps"))?) << 10)
}

/// A file counts as part of the executable if any of its mappings is executable.
fn program_kib(smaps: &str) -> u64 {
    let (mut kib, mut programs, mut inode) = (BTreeMap::<&str, u64>::new(), BTreeSet::new(), "0");
    for line in smaps.lines() {
        match line.split_ascii_whitespace().collect::<Vec<_>>()[..] {
            ["Rss:", count, _] => *kib.entry(inode).or_default() += count.parse().unwrap_or(0),
            ["Anonymous:", count, _] => *kib.entry(inode).or_default() -= count.parse().unwrap_or(0),
            [range, permissions, _, _, of, ..] if !range.ends_with(':') => {
                inode = of;
                programs.extend(permissions.contains('x').then_some(inode));
            }
            _ => {}
        }
    }
    programs.into_iter().filter_map(|inode| kib.get(inode)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_size_excludes_the_heap_mapped_snapshots_and_modified_pages() {
        let mappings = [
            ("r--p 0 fe:00 7 /bin/stoa", 1, 0),
            ("r-xp 0 fe:00 7 /bin/stoa", 20, 0),
            ("rw-p 0 fe:00 7 /bin/stoa", 308, 8),
            ("rw-p 0 00:00 0", 4_000, 4_000),
            ("r--s 0 fe:00 9 /data/a snapshot", 50_000, 0),
        ];
        let entry =
            |(of, rss, own)| format!("1000-2000 {of}\nRss: {rss} kB\nAnonymous: {own} kB\nVmFlags: rd ex mr mw me\n");
        assert_eq!(program_kib(&mappings.map(entry).concat()), 321);
    }
}
