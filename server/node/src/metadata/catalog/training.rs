//! The records of training sets and exports, served by the leader of the metadata group.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use stoa_catalog::{Catalog, KnownView, Principal};
use stoa_cluster::records::RecordChange;
use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::message::ViewRequest;
use stoa_protocol::training::{
    ExportKey, TrainingChange, TrainingExport, TrainingExports, TrainingSet, TrainingSetsAnswer, TrainingSetsRequest,
};
use stoa_protocol::{ErrorBody, ErrorCode, Wire};

use super::CatalogRequests;
use super::histories::CatalogRecords;
use crate::metadata::propose::Attempt;

/// A page ends after this many bytes. One record adds at most 260 KiB.
const PAGE_BYTES: usize = 1 << 20;

impl CatalogRequests {
    pub(crate) async fn training_sets(
        &self,
        (who, request): (Principal, TrainingSetsRequest),
        timeout: Duration,
    ) -> Result<Vec<u8>, ErrorBody> {
        let CatalogRecords { catalog, records, .. } = self.metadata.read_metadata(timeout, CatalogRecords::of).await?;
        let is_visible = |set: &&TrainingSet| catalog.may_see(&who, &Subject::View(set.view.clone()));
        let (sets, more) = match request {
            TrainingSetsRequest::Named(name) => {
                let set = records.training_set(&name).filter(is_visible).ok_or_else(|| {
                    let message = format!("there is no training set {name}; see `stoa list --kind training-set`");
                    ErrorBody::new(ErrorCode::NotFound, message)
                })?;
                readable_view(&catalog, &who, &set.view)?;
                (vec![set.clone()], false)
            }
            TrainingSetsRequest::List((view, after)) => {
                let wanted = records.training_sets(after).filter(|set| view.as_ref().is_none_or(|of| set.view == *of));
                page(wanted.filter(is_visible).map(without_profile))
            }
            TrainingSetsRequest::Backup((Some(project), after)) if catalog.is_moving_to(&who, &project) => {
                page(records.training_sets(after).filter(|set| set.view.project == project).cloned())
            }
            TrainingSetsRequest::Backup((project, after)) => {
                catalog.may_back_up(&who, project.as_deref())?;
                // A view may read personal features of another project, which the owner of the view's project may not
                // back up. The profile has statistics of those features, so it is then omitted.
                let copy = |set: &TrainingSet| {
                    let is_allowed =
                        catalog.may_operate(&who).is_ok() || readable_view(&catalog, &who, &set.view).is_ok();
                    if is_allowed { set.clone() } else { without_profile(set) }
                };
                let is_wanted = |set: &&TrainingSet| project.as_ref().is_none_or(|of| set.view.project == *of);
                page(records.training_sets(after).filter(is_wanted).map(copy))
            }
        };
        Ok(TrainingSetsAnswer { sets, more }.to_bytes())
    }

    pub(crate) async fn training_exports(
        &self,
        (who, after): (Principal, Option<ExportKey>),
        timeout: Duration,
    ) -> Result<Vec<u8>, ErrorBody> {
        let CatalogRecords { catalog, records, .. } = self.metadata.read_metadata(timeout, CatalogRecords::of).await?;
        // The access rules of a dropped project are gone, so only operators see its exports.
        let is_visible = |export: &&TrainingExport| match catalog.project(&export.view.project) {
            Some(project) if catalog.is_moving_to(&who, &project.name) => true,
            Some(project) => catalog.may_see(&who, &Subject::Project(project.name.clone())),
            None => catalog.may_operate(&who).is_ok(),
        };
        let (exports, more) = page(records.exports(after).filter(is_visible).cloned());
        Ok(TrainingExports { exports, dropped: records.exports_dropped(), more }.to_bytes())
    }

    pub(crate) async fn change_training(
        &self,
        (who, mut change): (Principal, TrainingChange),
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        let recorded = self.metadata.read_metadata(attempt.timeout, CatalogRecords::of).await?;
        let (what, details) = prepare_change(&recorded, &who, &mut change, self.clock.cluster_time_us())?;
        self.access
            .audited(&who, what, details, self.metadata.propose_record(RecordChange::Training(change), attempt))
            .await
    }
}

/// Checks a change and fills in the fields that the cluster sets. Returns its audit event.
fn prepare_change(
    CatalogRecords { catalog, records, .. }: &CatalogRecords,
    who: &Principal,
    change: &mut TrainingChange,
    now_us: i64,
) -> Result<(&'static str, Value), ErrorBody> {
    Ok(match change {
        TrainingChange::Save(set) => {
            readable_view(catalog, who, &set.view)?;
            catalog.check_accepts_writes(&set.view.project)?;
            set.check()?;
            (set.created_us, set.created_by) = (now_us, who.to_string());
            ("training set", json!({"saved": set.name, "view": set.view.to_string(), "location": set.location}))
        }
        TrainingChange::Drop((name, created_us)) => {
            let set = records.training_set(name).filter(|set| set.created_us == *created_us);
            if let Some(set) = set.filter(|set| set.created_by != who.to_string()) {
                catalog.may_define(who, &set.view.project).map_err(|_| {
                    let (creator, project) = (&set.created_by, &set.view.project);
                    let message =
                        format!("only {creator} or an owner of project {project} may drop training set {name}");
                    ErrorBody::new(ErrorCode::Forbidden, message)
                })?;
            }
            ("training set", json!({"dropped": name}))
        }
        TrainingChange::Export(export) => {
            let mut entities = exported_entities(catalog, who, &export.view)?;
            export.check()?;
            (export.created_us, export.created_by) = (now_us, who.to_string());
            // If a training set takes its labels from a feature group's history, its export is recorded first for that
            // feature group, then for a log if it has one, then for the view. Keep the entities of the earlier records.
            let earlier = records.exports(None).find(|of| of.path == export.path && of.key() == export.key());
            let earlier = earlier.filter(|of| group_entity(catalog, who, &of.view).is_some());
            entities.extend(earlier.into_iter().flat_map(|of| of.entities.clone()));
            export.entities = Vec::from_iter(entities);
            let view = export.view.to_string();
            ("training export", json!({"view": view, "path": export.path, "training_set": export.training_set}))
        }
        TrainingChange::Restore(saved) => {
            catalog.may_operate(who)?;
            saved.sets.iter().try_for_each(TrainingSet::check)?;
            saved.exports.iter().try_for_each(TrainingExport::check)?;
            ("restore training sets", json!({"training_sets": saved.sets.len(), "exports": saved.exports.len()}))
        }
    })
}

/// The entities whose data an export holds, so that an erasure can find it. `name` is a view, or a feature group whose
/// history was exported. If both have that name, the entities of both are returned.
fn exported_entities(catalog: &Catalog, who: &Principal, name: &FullName) -> Result<BTreeSet<String>, ErrorBody> {
    let mut entities = BTreeSet::from_iter(group_entity(catalog, who, name));
    match readable_view(catalog, who, name) {
        Ok(view) => entities.extend(view.definition.entities.iter().map(|of| of.entity.clone())),
        Err(error) if entities.is_empty() => return Err(error),
        Err(_) => {}
    }
    Ok(entities)
}

/// The entity of a feature group, if the caller has a role in its project.
fn group_entity(catalog: &Catalog, who: &Principal, name: &FullName) -> Option<String> {
    let known = catalog.group_named(&name.project, &name.name, name.version)?;
    catalog.role(who, &name.project).map(|_| known.group.entity.name.clone())
}

pub(crate) fn readable_view<'a>(
    catalog: &'a Catalog,
    who: &Principal,
    name: &FullName,
) -> Result<&'a KnownView, ErrorBody> {
    let FullName { project, name, version } = name.clone();
    let id = catalog.open_view(who, &ViewRequest { project, name, version })?.view.id;
    let known = catalog.view(id).expect("it was just opened");
    catalog.may_read_view(who, &known.view).map(|()| known)
}

fn without_profile(set: &TrainingSet) -> TrainingSet {
    let TrainingSet { name, view, location, created_by, .. } = set;
    let (name, view, location, created_by) = (name.clone(), view.clone(), location.clone(), created_by.clone());
    TrainingSet { name, view, location, created_by, profile: String::new(), ..*set }
}

/// The first items, and whether more follow.
fn page<T: Wire>(items: impl Iterator<Item = T>) -> (Vec<T>, bool) {
    let (mut items, mut page, mut bytes) = (items.peekable(), Vec::new(), 0);
    while let Some(item) = items.next_if(|_| bytes < PAGE_BYTES) {
        bytes += item.to_bytes().len();
        page.push(item);
    }
    (page, items.peek().is_some())
}
