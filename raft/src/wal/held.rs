//! The segments that recovery keeps in memory because entries lie in them.
//!
//! New pages for a copy of each entry would take most of the time of a recovery. But one entry keeps its whole segment, so those of the
//! emptiest segments are copied until the others have no more than twice the bytes of their entries.

use bytes::Bytes;

/// Smaller entries are copied at once: every quiet group has some, for good.
pub(crate) const SHARED_BYTES_MIN: usize = 4 << 10;
/// So many bytes are read between two looks at all entries.
const UNSEEN_BYTES_MAX: usize = 32 << 20;

#[derive(Default)]
pub(super) struct Held {
    segments: Vec<Bytes>,
    unseen_bytes: usize,
}

impl Held {
    /// Notes a segment whose frames have been taken, and says whether it is time to [`thin`](Self::thin).
    pub fn add(&mut self, segment: Bytes) -> bool {
        self.unseen_bytes += segment.len();
        self.segments.push(segment);
        self.unseen_bytes >= UNSEEN_BYTES_MAX
    }

    /// Lets the emptiest segments go. `entries` are all that are in need.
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

    /// Which of segments with room for ten entries stay, if so many of each are in need.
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
