//! Removes from a key's state what a cluster with a partial grant may not see.

use super::{Kind, LargeSums, OLDEST_WORD, Operation, State};
use crate::model::feature::Feature;

impl State<'_> {
    /// Keeps only what is needed to read the aggregates that are not dropped in `features`. Do not add events
    /// afterwards.
    pub fn redact(&mut self, features: &[Feature]) {
        let layout = self.layout;
        let results = &features[usize::from(layout.feature) - layout.outputs.len()..];
        let kept = layout.outputs.iter().zip(results).filter(|(_, result)| !result.dropped).map(|(output, _)| output);
        self.large_sums = LargeSums::default();
        self.words.truncate(self.range(layout.sections.len()).start);
        for (number, section) in layout.sections.iter().enumerate() {
            let (readers, range) = (kept.clone().filter(|output| output.section == number), self.range(number));
            if readers.clone().next().is_none() {
                self.resize(number, range, 0);
            } else if let Kind::Tiles(accumulators) = &section.kind {
                let is_read = |at| readers.clone().any(|output| at == output.count || at == output.value);
                for one in accumulators.iter().filter(|one| !(section.is_lifetime() && one.at == OLDEST_WORD)) {
                    let hidden = match one.operation {
                        _ if !is_read(one.at) => one.words(),
                        // A standard deviation does not reveal the mean.
                        Operation::Moments => one.at + 1..one.words().end - 1,
                        _ => continue,
                    };
                    let tiles = self.words[range.clone()].chunks_exact_mut(section.stride);
                    tiles.for_each(|tile| tile[hidden.clone()].fill([0; 8]));
                }
            }
        }
    }
}
