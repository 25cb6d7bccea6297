//! Limits the segment buffers that stay in memory after recovery because entries point into them.
//!
//! Copying every entry would dominate the recovery time, through page faults. But a single entry keeps its whole
//! segment in memory. So the entries of the emptiest segments are copied until the remaining segments are at least half
//! full.

use bytes::Bytes;

/// Smaller entries are always copied, because every idle group keeps a few indefinitely.
pub(crate) const SHARED_BYTES_MIN: usize = 4 << 10;
/// The bytes to read between two passes over all entries.
const PASS_INTERVAL_BYTES: usize = 32 << 20;

#[derive(Default)]
pub(super) struct RetainedSegments {
    segments: Vec<Bytes>,
    bytes_since_pass: usize,
}

impl RetainedSegments {
    /// Adds a replayed segment, and returns whether it is time to call [`release_sparse`](Self::release_sparse).
    pub fn add(&mut self, segment: Bytes) -> bool {
        self.bytes_since_pass += segment.len();
        self.segments.push(segment);
        self.bytes_since_pass >= PASS_INTERVAL_BYTES
    }

    /// Copies the entries of the emptiest segments, which frees those. `entries` must be all live entries.
    pub fn release_sparse<'a>(&mut self, entries: impl Iterator<Item = &'a mut Bytes>) {
        self.bytes_since_pass = 0;
        let mut segments: Vec<(Bytes, Vec<&mut Bytes>)> =
            self.segments.drain(..).map(|segment| (segment, Vec::new())).collect();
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
        let (mut retained_bytes, mut needed_bytes) = (0, 0);
        for (segment, within) in segments {
            let more = needed(&within);
            if more > 0 && retained_bytes + segment.len() <= 2 * (needed_bytes + more) {
                (retained_bytes, needed_bytes) = (retained_bytes + segment.len(), needed_bytes + more);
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
        let mut retained = RetainedSegments::default();
        for (segment, count) in segments.iter().zip(needed) {
            entries.extend(segment.chunks(SHARED_BYTES_MIN).take(*count).map(|entry| segment.slice_ref(entry)));
            retained.add(segment.clone());
        }
        let before: Vec<Vec<u8>> = entries.iter().map(|entry| entry.to_vec()).collect();
        retained.release_sparse(entries.iter_mut());
        assert_eq!(entries, before);
        drop(retained);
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
