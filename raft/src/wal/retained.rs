//! Limits the segment buffers that stay in memory after recovery because entries point into them.
//!
//! Copying every entry would dominate the recovery time, through page faults. But a single entry keeps its whole
//! segment in memory. So the entries of the emptiest segments are copied until the remaining segments are at least half
//! full.

use bytes::Bytes;

/// Smaller entries are always copied, because every idle group keeps a few indefinitely.
pub(crate) const SHARED_BYTES_MIN: usize = 4 << 10;
/// The bytes to read between two passes over all entries.
const UNSEEN_BYTES_MAX: usize = 32 << 20;

#[derive(Default)]
pub(super) struct Held {
    segments: Vec<Bytes>,
    unseen_bytes: usize,
}

impl Held {
    /// Adds a replayed segment, and returns whether it is time to call [`release_sparse`](Self::release_sparse).
    pub fn add(&mut self, segment: Bytes) -> bool {
        self.unseen_bytes += segment.len();
        self.segments.push(segment);
        self.unseen_bytes >= UNSEEN_BYTES_MAX
    }

    /// Copies the entries of the emptiest segments, which frees those. `entries` must be all live entries.
    pub fn thin<'a>(&mut self, entries: impl Iterator<Item = &'a mut Bytes>) {
        self.unseen_bytes = 0;
        let mut segments: Vec<(Bytes, Vec<&mut Bytes>)> = self.segments.drain(..).map(|of| (of, Vec::new())).collect();
        segments.retain(|(segment, _)| !segment.is_empty());
        segments.sort_by_key(|(segment, _)| segment.as_ptr());
        for entry in entries.filter(|entry| entry.len() >= SHARED_BYTES_MIN) {
            let at = segments.partition_point(|(segment, _)| segment.as_ptr_range().end <= entry.as_ptr());
            if let Some((_, within)) = segments.get_mut(at).filter(|(segment, _)| segment.as_ptr() <= entry.as_ptr()) {
                within.push(entry);
            }
        }
        let needed = |within: &[&mut Bytes]| within.iter().map(|entry| entry.len()).sum::<usize>();
        segments.sort_by_cached_key(|(segment, within)| std::cmp::Reverse(needed(within) * 1_000 / segment.len()));
        let (mut held_bytes, mut needed_bytes) = (0, 0);
        for (segment, within) in segments {
            let more = needed(&within);
            if more > 0 && held_bytes + segment.len() <= 2 * (needed_bytes + more) {
                (held_bytes, needed_bytes) = (held_bytes + segment.len(), needed_bytes + more);
                self.segments.push(segment);
            } else {
                within.into_iter().for_each(|entry| *entry = Bytes::copy_from_slice(entry));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns which segments stay in memory. Each has space for ten entries, of which `needed` are live.
    fn kept(needed: &[usize]) -> Vec<bool> {
        let segments: Vec<Bytes> = (0..needed.len()).map(|id| vec![id as u8; 10 * SHARED_BYTES_MIN].into()).collect();
        let mut entries = vec![Bytes::from(vec![99; SHARED_BYTES_MIN])];
        let mut held = Held::default();
        for (segment, count) in segments.iter().zip(needed) {
            entries.extend(segment.chunks(SHARED_BYTES_MIN).take(*count).map(|entry| segment.slice_ref(entry)));
            held.add(segment.clone());
        }
        let before: Vec<Vec<u8>> = entries.iter().map(|entry| entry.to_vec()).collect();
        held.thin(entries.iter_mut());
        assert_eq!(entries, before);
        drop(held);
        segments.iter().map(|segment| !segment.is_unique()).collect()
    }

    #[test]
    fn the_fullest_segments_stay_while_they_have_at_most_twice_the_bytes_of_their_entries() {
        assert_eq!(kept(&[1, 1, 0, 1]), [false; 4]);
        assert_eq!(kept(&[4]), [false]);
        assert_eq!(kept(&[5]), [true]);
        assert_eq!(kept(&[1, 0, 2, 3, 10]), [false, false, true, true, true]);
        assert_eq!(kept(&[10, 10, 0]), [true, true, false]);
    }
}
