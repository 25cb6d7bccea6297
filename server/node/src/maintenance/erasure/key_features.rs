//! Finds the features whose values are keys of an erased entity, so that the state of an erasure can name them.

use std::collections::BTreeSet;

use stoa_catalog::{Catalog, Principal};
use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::erasure::{ErasureScope, Salt};
use stoa_protocol::erasure_work::KeyFeatures;
use stoa_protocol::lookup::KeySource;
use stoa_protocol::{ErrorBody, FeatureGroupId};
use stoa_raft::metadata::ClusterMetadata;

/// A page of statuses repeats the names for each erasure.
const NAMES_MAX: usize = 100;

pub(crate) fn key_features(state: &ClusterMetadata, (who, salt): (Principal, Salt)) -> Result<KeyFeatures, ErrorBody> {
    let (catalog, mut response) = (&state.catalog, KeyFeatures::default());
    let scope = match state.erasures.list(salt) {
        Ok(list) => &list.id().scope,
        Err(_) => return catalog.may_operate(&who).map(|()| response),
    };
    catalog.may_erase(&who, scope)?;
    for (id, at) in &links(catalog, scope) | &namesakes(catalog, scope) {
        let Some(group) = catalog.group(id).map(|known| &known.group) else { continue };
        let name = FullName { project: group.project.clone(), name: group.name.clone(), version: group.version };
        let is_visible = catalog.may_see(&who, &Subject::Project(name.project.clone()));
        match group.features.get(usize::from(at)).filter(|_| is_visible && response.names.len() < NAMES_MAX) {
            Some(feature) => response.names.push(format!("{name}.{}", feature.name)),
            None => response.unnamed += 1,
        }
    }
    Ok(response)
}

/// The features that supply one of the scope's key columns in a chained lookup.
fn links(catalog: &Catalog, scope: &ErasureScope) -> BTreeSet<(FeatureGroupId, u16)> {
    let (mut found, group) = (BTreeSet::new(), |id| Some(&catalog.group(id)?.group));
    for view in catalog.views().map(|known| &known.view).filter(|view| view.has_links()) {
        for (feature, lookup) in view.features.iter().zip(view.lookups(group).unwrap_or_default()) {
            let positions = group(feature.group).and_then(|group| scope.positions(&group.entity));
            for source in positions.into_iter().flatten().filter_map(|at| lookup.keys.get(at)) {
                if let KeySource::Link(at) = source {
                    found.insert((view.features[*at].group, view.features[*at].feature));
                }
            }
        }
    }
    found
}

/// The features that have the name of the scope's only key column. Those of a log are erased if they have its type.
fn namesakes(catalog: &Catalog, scope: &ErasureScope) -> BTreeSet<(FeatureGroupId, u16)> {
    let [column] = &scope.columns[..] else { return BTreeSet::new() };
    let groups = catalog.groups().map(|known| &known.group).filter(|of| !scope.excluded.contains(&of.entity.name));
    let found = groups.filter_map(|group| {
        let (at, _) = group.live_features().find(|(_, feature)| feature.name == column.name)?;
        let is_searched = group.is_log() && scope.positions(&group.erasable_columns()).is_some();
        (!is_searched).then_some((group.id, at))
    });
    found.collect()
}
