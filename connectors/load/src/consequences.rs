//! The [consequences](stoa_protocol::consequence) of loads that remove rows or values.

use stoa_client::Group;
use stoa_env::Transport;
use stoa_files::TableRead;
use stoa_protocol::FeatureGroup;
use stoa_protocol::consequence::{Accepted, Consequence, ConsequenceKind};

use super::{InputStats, LoadFailure, Replaced, TableInput};

/// The default for the fraction of its rows that a feature group may lose in one load.
pub const MAX_SHRINK: f64 = 0.5;

/// What a load may remove.
#[derive(Debug, Clone, Copy)]
pub struct Tolerance {
    /// Losing up to this fraction of the rows is no consequence.
    pub max_shrink: f64,
    /// The consequences that the caller accepts.
    pub accepted: Accepted,
}

impl Default for Tolerance {
    fn default() -> Self {
        Self { max_shrink: MAX_SHRINK, accepted: Accepted::default() }
    }
}

impl Tolerance {
    /// Checks the changes of a table. They are compared with the table itself, which has none of the rows that have
    /// expired or come from other writers.
    ///
    /// # Errors
    /// If they remove too many keys. An interrupted load of them has passed this check, and must be completed.
    pub fn check_changes(self, group: &FeatureGroup, table: &TableInput, read: TableRead) -> Result<(), LoadFailure> {
        let is_resumed = table.position.as_ref().is_some_and(|position| position.pending == Some(read.version));
        let before = read.rows_left + read.rows_removed;
        let effect = format!("the changes remove {} of the table's {before} rows", read.rows_removed);
        let shrink = self.shrink(group, (read.rows_removed, before), &effect).filter(|_| !is_resumed);
        Ok(self.accepted.check(&shrink)?)
    }

    /// Checks the numbers of rows around a replacement.
    pub(super) fn check_rows(self, group: &FeatureGroup, replaced: Replaced) -> Result<(), LoadFailure> {
        Ok(self.accepted.check(&self.replacement_shrink(group, replaced))?)
    }

    /// Checks that a replacement leaves values in each feature that has some. A refusal for that also has the loss of
    /// rows that `expected` estimates, so that one acceptance is enough.
    pub(super) async fn check_features<T: Transport>(
        self,
        group: &Group<T>,
        input: &InputStats,
        expected: Replaced,
    ) -> Result<(), LoadFailure> {
        let definition = group.definition();
        let (positions, names): (Vec<u16>, Vec<&str>) = definition
            .writable_features()
            .filter(|(position, _)| !input.features.contains(position))
            .map(|(position, feature)| (position, feature.name.as_str()))
            .unzip();
        // An empty input deletes rows instead.
        if positions.is_empty() || input.rows == 0 || self.accepted.contains(ConsequenceKind::ClearFeatures) {
            return Ok(());
        }
        let counted = group.count_rows_with_values(&positions).await;
        let rows = match &counted {
            Ok(0) => return Ok(()),
            Ok(rows) => format!("{rows} live rows"),
            Err(error) => format!("an unknown number of rows ({error})"),
        };
        let message = format!("the input has no values for {}, which clears them in {rows}", names.join(", "));
        let cleared = consequence(ConsequenceKind::ClearFeatures, definition, counted.ok(), message);
        Ok(self.accepted.check([cleared].iter().chain(&self.replacement_shrink(definition, expected)))?)
    }

    fn replacement_shrink(self, group: &FeatureGroup, replaced: Replaced) -> Option<Consequence> {
        let Replaced { rows_before, rows_after } = replaced;
        let effect = format!("the input replaces {rows_before} live rows with {rows_after}");
        self.shrink(group, (rows_before.saturating_sub(rows_after), rows_before), &effect)
    }

    fn shrink(self, group: &FeatureGroup, (lost, before): (u64, u64), effect: &str) -> Option<Consequence> {
        (lost > 0 && lost as f64 / before as f64 > self.max_shrink).then(|| {
            let enough = (lost * 100).div_ceil(before) as f64 / 100.0;
            consequence(
                ConsequenceKind::DeleteRows,
                group,
                Some(lost),
                format!("{effect} (--max-shrink {enough} allows that)"),
            )
        })
    }
}

pub(super) fn consequence(
    kind: ConsequenceKind,
    group: &FeatureGroup,
    count: Option<u64>,
    message: String,
) -> Consequence {
    Consequence { kind, subject: format!("group {}", group.full_name()), count, message }
}
