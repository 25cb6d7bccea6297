//! Deletes the online rows of erasures whose keys are listed: those that a caller left behind, and those that came from
//! a restore, another cluster or an older client.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::Context;
use stoa_catalog::ErasureRecord;
use stoa_cluster::erasures::Treatment;
use stoa_protocol::erasure::ErasureChange;
use stoa_protocol::erasure_status::ErasureStep;
use stoa_protocol::erasure_work::{RowScan, UNAPPLIED_MAX};
use stoa_protocol::versions::RECOVERY_VERSION;
use stoa_raft::metadata::ClusterMetadata;

use super::Client;

/// The erasures of one list share a scan of its feature groups.
pub(super) async fn delete(
    client: &Client,
    state: &ClusterMetadata,
    records: &[Arc<ErasureRecord>],
) -> anyhow::Result<()> {
    // This makes the client, and so the partition leaders, catch up with the list.
    client.erasure_scopes().await?;
    if state.cluster_version < RECOVERY_VERSION {
        return delete_by_cutoffs(client, state, records).await;
    }
    let records = &records[..records.len().min(UNAPPLIED_MAX)];
    let list = &records[0].list;
    // Keys that were merged from another list have their final cutoffs.
    let unapplied = records.iter().filter(|of| of.progress.lease_us > 0 || of.progress.is_adopted);
    let unapplied_us = Vec::from_iter(unapplied.map(|record| record.request.erased_us));
    // So do erasures with a marker. Their aggregates are still examined, because the partitions may have lost deletes.
    let marked = records.iter().filter(|record| state.has_erasure_marker(record));
    let final_us = BTreeSet::from_iter(marked.map(|record| record.request.erased_us));
    let (mut treatments, mut undecided, mut later) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
    // A feature group that fails must not leave the rows of the others readable.
    let mut outcome = Ok(());
    for group in Vec::from_iter(state.catalog.groups_in(&list.scope)) {
        let entity = &group.entity.name;
        let most_cautious = || records.iter().map(|record| state.treatment(record, entity)).max();
        let is_dry_run = match treatments.entry(entity).or_insert_with(most_cautious) {
            Some(Treatment::Erase) => false,
            Some(Treatment::Keep) => continue,
            _ => true,
        };
        let prepare = |scan: &mut RowScan| (scan.unapplied_us, scan.is_dry_run) = (unapplied_us.clone(), is_dry_run);
        let mut scanned = client.scan_erased_rows(list.salt, group, prepare).await;
        if let Ok(scanned) = &mut scanned {
            scanned.later.retain(|(_, erasure)| !final_us.contains(&erasure.erased_us));
        }
        match scanned {
            Ok(scanned) if !is_dry_run => later.extend(scanned.later),
            Ok(scanned) if scanned.rows > 0 || !scanned.later.is_empty() => {
                _ = undecided.insert(entity, group.full_name())
            }
            Ok(_) => {}
            Err(error) => outcome = outcome.and(Err(error).with_context(|| format!("retrying {}", group.full_name()))),
        }
    }
    if !later.is_empty() {
        // The records stay due, and the next scan deletes up to the new cutoffs.
        client.change_erasures(&ErasureChange { list: list.clone(), erased: later, lifted: Vec::new() }).await?;
        return outcome;
    }
    outcome?;
    for record in records {
        let step = match undecided.iter().find(|(of, _)| state.treatment(record, of) == Treatment::Undecided) {
            None => ErasureStep::Scanned(record.progress.ticket),
            Some((entity, group)) => ErasureStep::Failed(format!(
                "{group} has erased keys, but of an entity that no erasure has named; run `stoa forget purge \
                 --include {entity}` if it identifies the same people, or `stoa forget purge --exclude-history \
                 {entity}` to keep its rows and history; until you decide, a recovery or a volume rollback can erase them"
            )),
        };
        client.advance_erasure(record.request.id, step).await?;
    }
    Ok(())
}

/// Whether the last scan has left a record to its user's decision.
pub(super) fn is_undecided(state: &ClusterMetadata, record: &ErasureRecord) -> bool {
    let is_undecided = |entity| state.treatment(record, entity) == Treatment::Undecided;
    record.progress.failure.contains("--include") && record.progress.unconfirmed.iter().any(is_undecided)
}

async fn delete_by_cutoffs(
    client: &Client,
    state: &ClusterMetadata,
    records: &[Arc<ErasureRecord>],
) -> anyhow::Result<()> {
    let (list, mut outcome) = (&records[0].list, Ok(0));
    for group in Vec::from_iter(state.catalog.groups_in(&list.scope).map(|group| group.full_name())) {
        outcome = outcome.and(client.purge_erased(list, &group).await.with_context(|| format!("retrying {group}")));
    }
    outcome?;
    for record in records {
        client.advance_erasure(record.request.id, ErasureStep::RowsDeleted).await?;
    }
    Ok(())
}
