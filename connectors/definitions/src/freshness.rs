//! Parses `freshness_share`, and the freshness targets of individual features.

use stoa_protocol::catalog::Definition;
use stoa_protocol::extension::Extension;
use stoa_protocol::freshness::{FeatureFreshness, FreshnessShare};

use super::about::freshness;
use super::fields::Fields;
use super::node::Content;

/// The fields that this adds to a feature.
pub(super) const OF_FEATURES: [&str; 2] = ["freshness", FreshnessShare::NAME];

pub(super) fn share(fields: &mut Fields<'_, '_, '_>, name: &str) -> Option<FreshnessShare> {
    let share = match fields.value(name)?.content {
        Content::Integer(share) => FreshnessShare::new(share as f64),
        Content::Float(share) => FreshnessShare::new(share),
        _ => None,
    };
    if share.is_none() {
        fields.error(name, "invalid fraction", "expected a number from 0 (one row) to 1 (all rows), such as 0.5");
    } else if !fields.has("freshness") {
        fields.error(name, "there is no freshness target", "add `freshness` next to it");
    }
    share
}

pub(super) fn of_features(fields: &mut Fields<'_, '_, '_>, definition: &Definition) -> Option<FeatureFreshness> {
    let Definition::Group(group) = definition else { return None };
    let Content::List(nodes) = &fields.value("features")?.content else { return None };
    let mut found = FeatureFreshness::default();
    for (at, (node, feature)) in nodes.iter().zip(&group.features).enumerate() {
        let mut fields = Fields::known(fields.diagnostics, node, format!("features[{at}]"))?;
        let share = share(&mut fields, FreshnessShare::NAME);
        found.targets.extend(freshness(&mut fields).flatten().map(|us| (feature.name.clone(), (us, share))));
    }
    found.targets.sort_by(|one, other| one.0.cmp(&other.0));
    Some(found).filter(|found| !found.targets.is_empty())
}
