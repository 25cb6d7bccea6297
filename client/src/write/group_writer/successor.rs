//! Following a feature group's name after its ID was dropped, replaced by a restore, or lost in a rebuild or rollback.

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};

use stoa_env::Transport;
use stoa_protocol::ErrorCode;

use super::{BatchResult, GroupWriter, WriteRow, has_code, rounds};
use crate::error::WriteError;
use crate::write::writer::OnLostAnswer;

impl<T: Transport> GroupWriter<T> {
    /// Writes to the latest known feature group of this name. Rows that fail because it is gone go to its successor.
    pub(super) async fn write_by_name(&self, rows: &[WriteRow]) -> Result<Vec<BatchResult>, WriteError> {
        let mut latest = self.successor.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let known = latest.as_deref().unwrap_or(self);
        // After a rebuild or rollback, the old feature group's partitions may be gone too, so look up the name first.
        if known.group.client.is_outdated() {
            latest = Box::pin(self.find_successor(known)).await.or(latest);
        }
        let used = latest.as_deref().unwrap_or(self);
        let results = used.write_to_own_group(rows).await?;
        if !results.iter().any(|batch| used.is_refused(batch)) {
            return Ok(results);
        }
        Ok(Box::pin(self.write_refused(used, rows, results)).await)
    }

    /// Resends to the successor the rows that failed because the feature group of `used` is gone, and those that were
    /// skipped in the same partitions. Returns `results` with the new outcomes, or unchanged if it cannot resend.
    async fn write_refused(&self, used: &Self, rows: &[WriteRow], mut results: Vec<BatchResult>) -> Vec<BatchResult> {
        let Some(successor) = self.find_successor(used).await else { return results };
        let refused: BTreeSet<_> = results.iter().filter(|of| used.is_refused(of)).map(|of| of.partition).collect();
        let is_resent = |batch: &BatchResult| {
            let is_skipped = matches!(batch.result, Err(WriteError::Skipped { .. }));
            !batch.rows.is_empty() && (used.is_refused(batch) || (is_skipped && refused.contains(&batch.partition)))
        };
        let mut row_indexes: Vec<u32> =
            results.iter().filter(|of| is_resent(of)).flat_map(|of| &of.rows).copied().collect();
        row_indexes.sort_unstable();
        let maybe_applied =
            results.iter().any(|of| is_resent(of) && of.result.as_ref().is_err_and(WriteError::may_have_happened));
        let again: Vec<_> = row_indexes.iter().map(|at| rows[*at as usize].clone()).collect();
        let Ok(written) = successor.write_to_own_group(&again).await else { return results };
        results.retain(|batch| !is_resent(batch));
        results.extend(written.into_iter().map(|BatchResult { partition, rows, result }| BatchResult {
            partition,
            rows: rows.iter().map(|at| row_indexes[*at as usize]).collect(),
            result: if maybe_applied { result.map_err(rounds::as_outcome_unknown) } else { result },
        }));
        results
    }

    /// Whether a batch failed because the feature group is gone, and may be sent to another.
    fn is_refused(&self, batch: &BatchResult) -> bool {
        let may_repeat = || {
            (self.options.session, self.options.on_lost_answer) == (None, OnLostAnswer::Resend)
                && !self.group.definition().has_aggregates()
        };
        let error = batch.result.as_ref().err().filter(|error| has_code(error, ErrorCode::NotFound));
        error.is_some_and(|error| !error.may_have_happened() || may_repeat())
    }

    /// A writer for what the name means now, if that differs from `used` and has this writer's keys and features.
    async fn find_successor(&self, used: &Self) -> Option<Arc<Self>> {
        let group = stoa_env::timeout(self.options.deadline, self.group.reopen()).await.ok()?.ok()?;
        let (old, new) = (self.group.definition(), group.definition());
        let written = || self.features.iter().map(|at| &old.features[usize::from(*at)]);
        let names: Vec<_> = written().map(|feature| feature.name.as_str()).collect();
        let mut successor = group.writer(&names, self.options).ok()?;
        let types = successor.features.iter().map(|at| new.features[usize::from(*at)].ty);
        let fits = old.entity.keys == new.entity.keys
            && old.has_aggregates() == new.has_aggregates()
            && written().map(|feature| feature.ty).eq(types);
        let is_same = |other: &Self| other.group.definition().id == new.id && !other.group.client.is_outdated();
        if !fits || is_same(used) {
            return None;
        }
        // A session has one sequence per partition, whatever the feature group, unless the partitions were rolled back.
        if !used.group.client.is_outdated() {
            successor.sessions = used.sessions.clone();
        }
        let mut latest = self.successor.lock().unwrap_or_else(PoisonError::into_inner);
        latest.take_if(|known| !is_same(known));
        Some(latest.get_or_insert_with(|| Arc::new(successor)).clone())
    }
}
