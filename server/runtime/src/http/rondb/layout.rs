//! The layout of a feature vector. Hopsworks clients address features by position, expect keys among the features, and
//! identify feature groups by their Hopsworks IDs. Tags record all of that (docs/guides/hopsworks.md), and `stoa
//! import` writes them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value as Json;
use stoa_catalog::Catalog;
use stoa_client::plan::{KeyPart, ViewPlan};
use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::{FeatureGroup, FeatureType};

use super::error::{Reason, RondbError};
use crate::http::api::parse::{Keys, is_null_key};

pub(super) struct Layout<'a> {
    pub plan: &'a ViewPlan,
    pub slots: Vec<Slot<'a>>,
    /// The ID that callers know for each feature group of the plan.
    pub group_ids: Vec<u64>,
    /// The names of each key, in order of precedence. The plan's keys come first; the remaining keys are not used for
    /// reading.
    keys: Vec<Vec<&'a str>>,
    /// Key columns of feature groups that are read in several roles. An entry may have them, but they stand for no role.
    shared_columns: Vec<&'a str>,
}

/// One position in a vector.
pub(super) struct Slot<'a> {
    pub name: &'a str,
    /// `None` for a key that is not used for reading.
    pub ty: Option<FeatureType>,
    pub source: Source,
}

#[derive(Clone, Copy)]
pub(super) enum Source {
    Key(usize),
    Column(usize),
}

impl<'a> Layout<'a> {
    pub fn new(catalog: &'a Catalog, view: FullName, plan: &'a ViewPlan) -> Result<Self, RondbError> {
        if catalog.view_named(&view.project, &view.name, view.version).is_none() {
            return Err(Reason::NoView.of(format!("view {view} was dropped")));
        }
        let slots = plan.columns.iter().enumerate();
        let slots =
            slots.map(|(at, of)| Slot { name: &of.name, ty: Some(of.ty), source: Source::Column(at) }).collect();
        let keys = plan.keys.iter().map(|key| vec![key.name.as_str()]).collect();
        let mut layout = Self { plan, slots, group_ids: Vec::new(), keys, shared_columns: Vec::new() };
        let mut positions = BTreeMap::new();
        let wrong =
            |position, why| Reason::Layout.of(format!("invalid tags on view {}: position {position} {why}", plan.name));
        for (left, right) in tags(catalog, &Subject::View(view)) {
            match left.parse::<usize>() {
                Ok(position) if positions.insert(position, right).is_some() => {
                    return Err(wrong(position, "is used twice"));
                }
                Ok(_) => {}
                Err(_) => layout.add_name(left, right),
            }
        }
        for (position, name) in positions {
            let key = layout.key_named(name).ok_or_else(|| wrong(position, "does not refer to a key"))?;
            if position > layout.slots.len() {
                return Err(wrong(position, "is past the end of the vector"));
            }
            let ty = plan.keys.get(key).and_then(|key| FeatureType::parse(&key.ty.to_string()).ok());
            layout.slots.insert(position, Slot { name, ty, source: Source::Key(key) });
        }
        let mut roles = BTreeMap::<&str, BTreeSet<usize>>::new();
        for read in &plan.groups {
            let known =
                catalog.group(read.id).ok_or_else(|| Reason::NoGroup.of(format!("{} was dropped", read.name)))?;
            layout.group_ids.push(group_id(catalog, &known.group)?);
            for (part, own) in read.key().iter().zip(&known.group.entity.keys) {
                if let KeyPart::Given(at) = part {
                    roles.entry(&own.name).or_default().insert(*at);
                }
            }
        }
        for (column, mut keys) in roles {
            keys.extend(layout.key_named(column));
            // A missing serving key falls back to its column's name, unless that could be the key of another role.
            match keys.first() {
                Some(&at) if keys.len() == 1 => layout.keys[at].push(column),
                _ => layout.shared_columns.push(column),
            }
        }
        Ok(layout)
    }

    /// An entry's value for each key.
    pub fn keys_of<'e>(&self, entry: &'e Keys) -> Result<Vec<Option<&'e Json>>, RondbError> {
        let right = || {
            format!(
                "the serving keys of {} are {}",
                self.plan.name,
                self.keys.iter().map(|names| names[0]).collect::<Vec<_>>().join(", ")
            )
        };
        if entry.is_empty() {
            return Err(Reason::NoKey.of(format!("the entry has no keys; {}", right())));
        }
        let is_known = |name: &str| self.key_named(name).is_some() || self.shared_columns.contains(&name);
        if let Some(name) = entry.keys().find(|name| !is_known(name)) {
            return Err(Reason::Key.of(format!("{name:.64} is not a serving key; {}", right())));
        }
        let given =
            |names: &Vec<&str>| names.iter().find_map(|name| entry.get(*name)).filter(|json| !is_null_key(json));
        Ok(self.keys.iter().map(given).collect())
    }

    fn key_named(&self, name: &str) -> Option<usize> {
        let first = self.keys.iter().position(|names| names[0] == name);
        first.or_else(|| self.keys.iter().position(|names| names.contains(&name)))
    }

    fn add_name(&mut self, name: &'a str, key: &'a str) {
        match self.keys.iter_mut().find(|names| names[0] == key) {
            Some(names) => names.push(name),
            None => self.keys.push(vec![key, name]),
        }
    }
}

fn group_id(catalog: &Catalog, group: &FeatureGroup) -> Result<u64, RondbError> {
    let name = FullName { project: group.project.clone(), name: group.name.clone(), version: group.version };
    let subject = Subject::Group(name);
    let tagged = tags(catalog, &subject).find(|(left, _)| *left == "id");
    tagged
        .map_or(Ok(group.id.0), |(_, id)| id.parse())
        .map_err(|_| Reason::Layout.of(format!("the tag rondb:id of {subject} is not a number")))
}

/// The two sides of each tag of the form `rondb:LEFT=RIGHT`.
fn tags<'a>(catalog: &'a Catalog, of: &Subject) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
    let all = catalog.about(of).into_iter().flat_map(|about| &about.tags);
    all.filter_map(|tag| tag.strip_prefix("rondb:")?.split_once('='))
}
