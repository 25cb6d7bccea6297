//! Validates views with [chained lookups and hidden features](stoa_protocol::lookup).
//!
//! Links and hidden features are stored features of their view, so its grants and permissions cover them.

use std::collections::BTreeSet;

use stoa_protocol::expression::{Program, Source};
use stoa_protocol::lookup::{Hidden, Lookup};
use stoa_protocol::{ErrorBody, FeatureView};

use crate::error::{bad_request, name_list};
use crate::state::{Catalog, KnownView};

impl KnownView {
    /// The number of stored features that are not hidden.
    pub fn returned_features(&self) -> usize {
        self.definition.features.iter().filter(|feature| !feature.is_hidden()).count()
    }
}

impl Catalog {
    /// The hidden features of a view.
    pub fn hidden_features(&self, view: &FeatureView) -> Hidden {
        self.view(view.id).map(|known| known.definition.hidden()).unwrap_or_default()
    }

    /// Validates the links and hidden features of a view. `program` has its on-demand features.
    pub(crate) fn check_lookups(&self, known: &KnownView, program: Option<&Program>) -> Result<(), ErrorBody> {
        let KnownView { definition, view, .. } = known;
        let reject = |why: String| bad_request(format!("view {}: {why}", view.full_name()));
        let links = BTreeSet::from_iter(definition.links());
        let stored = view.features.iter().map(|feature| feature.name.as_str());
        if let Some(link) = links.iter().find(|link| !stored.clone().any(|name| name == **link)) {
            return reject(format!(
                "link {link} is not one of its stored features ({}); add it to `features`, with `hidden: true` if \
                 callers do not need it",
                name_list(stored)
            ));
        }
        if !links.is_empty() {
            self.lookups(view).map(drop).or_else(reject)?;
        }
        if program.is_none() && definition.features.iter().all(|feature| feature.is_hidden()) {
            return reject("all of its features are hidden, so it would return nothing".into());
        }
        for (at, feature) in definition.features.iter().enumerate() {
            let (name, is_link) = (feature.name(), links.contains(feature.name()));
            if (is_link || feature.is_hidden()) && view.keys.iter().any(|key| key.name == name) {
                return reject(format!(
                    "{name} is both a feature and a key that callers pass; take it from the feature in every entity \
                     that has this key column, or rename the feature with `as`"
                ));
            }
            let mut outputs = program.into_iter().flat_map(Program::outputs);
            if feature.is_hidden() && !is_link && !outputs.any(|output| output.sources.contains(&Source::Stored(at))) {
                return reject(format!("no key or expression uses hidden feature {name}; remove it or its `hidden`"));
            }
        }
        Ok(())
    }

    /// The links that the selected features depend on, directly or not, each with the role whose key it supplies.
    pub(crate) fn links_behind<'v>(
        &self,
        view: &'v FeatureView,
        selected: impl Iterator<Item = usize>,
    ) -> BTreeSet<(usize, &'v str)> {
        let Some(Ok(lookups)) = view.has_links().then(|| self.lookups(view)) else { return BTreeSet::new() };
        let (roles, mut open, mut found) = (view.roles_by_feature(), Vec::from_iter(selected), BTreeSet::new());
        while let Some(at) = open.pop() {
            let Some(role) = roles[at] else { continue };
            open.extend(lookups[at].links().filter(|link| found.insert((*link, role.name.as_str()))));
        }
        found
    }

    fn lookups(&self, view: &FeatureView) -> Result<Vec<Lookup>, String> {
        view.lookups(|id| Some(&self.group(id)?.group))
    }
}
