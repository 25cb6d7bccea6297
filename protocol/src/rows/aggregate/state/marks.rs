//! Lists the offset marks of a key.

use super::{MARK_WORDS, Origin, State, int};

impl State<'_> {
    /// The last origin of each stream, and the time of that stream's newest event.
    pub fn marks(&self) -> impl Iterator<Item = (Origin, i64)> {
        let marks = self.words[self.range(self.layout.sections.len())].as_chunks::<MARK_WORDS>().0;
        marks.iter().map(|mark| (Origin { stream: int(mark[0]) as u64, offset: int(mark[1]) as u64 }, int(mark[2])))
    }
}
