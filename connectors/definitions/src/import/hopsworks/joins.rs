//! The joins in the query of a feature view, and where their keys come from.
//!
//! Callers pass the serving keys of the root and of its direct joins. A nested join follows columns of its parent,
//! which becomes a chained lookup.

use std::collections::BTreeMap;

use serde_json::Value as Json;
use stoa_protocol::lookup::ROUNDS_MAX;

use super::type_of;
use crate::import::{is_set, list, sanitize, text};

/// A feature, by the position of its join and its name in the feature group.
pub(super) type Column = (usize, String);

/// A group in the query of a view.
#[derive(Default)]
pub(super) struct Join<'a> {
    pub group: &'a Json,
    pub prefix: &'a str,
    /// The serving key for each key column that callers pass.
    pub keys: BTreeMap<String, String>,
    /// The feature that supplies each of the other key columns.
    pub links: BTreeMap<String, Column>,
    /// Its serving keys as Hopsworks spells them. It generates prefixes such as `0_`, which Stoa does not allow.
    pub original_names: Vec<String>,
    /// Its query, type and conditions. For the root, this is the view.
    exported: &'a Json,
    /// For a nested join, the position of its parent.
    nested: Option<usize>,
    /// Required serving keys that its parent now supplies.
    ignored_keys: Vec<String>,
    round: usize,
}

/// The joins of a view, each after its parent. `groups` has the complete feature groups by ID.
pub(super) fn joins<'a>(view: &'a Json, groups: &BTreeMap<u64, &'a Json>) -> Result<Vec<Join<'a>>, String> {
    let (query, keys) = (&view["query"], list(&view["servingKeys"]));
    if keys.is_empty() || !is_set(&query["leftFeatureGroup"]) {
        return Err("the export lacks its query or its servingKeys".into());
    }
    let (mut joins, mut open) = (Vec::new(), vec![(0, view)]);
    while let Some((parent, join)) = open.pop() {
        let group = &join["query"]["leftFeatureGroup"];
        open.extend(list(&join["query"]["joins"]).iter().rev().map(|child| (joins.len(), child)));
        joins.push(Join {
            group: group["id"].as_u64().and_then(|id| groups.get(&id).copied()).unwrap_or(group),
            prefix: text(&join["prefix"]),
            exported: join,
            nested: (parent > 0).then_some(parent),
            ..Join::default()
        });
    }
    keys.iter().try_for_each(|key| add_serving_key(&mut joins, key))?;
    for at in 0..joins.len() {
        let (earlier, rest) = joins.split_at_mut(at);
        let join = &mut rest[0];
        join.follow_parent(earlier).map_err(|why| format!("its nested join of {} {why}", text(&join.group["name"])))?;
    }
    Ok(joins)
}

/// Where a feature of a view comes from, and its name there.
pub(super) fn join_of(joins: &[Join<'_>], feature: &Json) -> Result<Column, String> {
    let (name, declared) = (text(&feature["name"]), feature["featureGroupFeatureName"].as_str());
    let of_group: Vec<_> =
        (0..joins.len()).filter(|at| joins[*at].group["id"] == feature["featuregroup"]["id"]).collect();
    if let ([only], Some(own)) = (&of_group[..], declared) {
        return Ok((*only, sanitize(own)));
    }
    let fitting = of_group.iter().filter_map(|at| Some((*at, name.strip_prefix(joins[*at].prefix)?)));
    match fitting.filter(|(_, own)| declared.is_none_or(|declared| declared == *own)).collect::<Vec<_>>()[..] {
        [(join, own)] => Ok((join, sanitize(own))),
        _ => Err(format!("the export does not specify which join {name} belongs to")),
    }
}

fn add_serving_key(joins: &mut [Join<'_>], key: &Json) -> Result<(), String> {
    // The server uses camel case, and the Python client snake case.
    let either = |camel: &str, snake: &str| key.pointer(camel).unwrap_or(&key[snake]);
    let (own, prefix) = (text(either("/featureName", "feature_name")), text(&key["prefix"]));
    let (index, group) = (either("/joinIndex", "join_index"), either("/featureGroup/id", "feature_group_id"));
    // Hopsworks does not document how it numbers nested joins, so there the feature group and prefix decide.
    let is_numbered = *index == 0 || joins.iter().all(|join| join.nested.is_none());
    let mut fitting = Vec::from_iter((0..joins.len()).filter(|at| joins[*at].group["id"] == *group));
    fitting.retain(|at| if is_numbered { *index == *at } else { *at > 0 });
    if fitting.len() > 1 {
        // Hopsworks puts this before the prefix of a key whose name is taken.
        let prefix = prefix.strip_prefix(&format!("fgId_{group}_{index}_")).unwrap_or(prefix);
        fitting.retain(|at| joins[*at].prefix == prefix);
    }
    let [at] = fitting[..] else {
        let count = if fitting.is_empty() { "none" } else { "several" };
        return Err(format!("its serving key {own} matches {count} of its joins"));
    };
    let given = match key["required"] == false {
        true if joins[at].nested.is_some() => return Ok(()),
        true => text(either("/joinOn", "join_on")).to_owned(),
        false => format!("{prefix}{own}"),
    };
    joins[at].keys.insert(sanitize(own), sanitize(&given));
    joins[at].original_names.push(given);
    Ok(())
}

impl Join<'_> {
    /// How the imported join differs from the original. Not for the root.
    pub fn differences(&self) -> Vec<String> {
        let (name, kind) = (text(&self.group["name"]), text(&self.exported["type"]));
        let mut found = Vec::new();
        if !matches!(kind, "" | "LEFT") {
            found.push(format!("the {kind} join of {name} becomes a left join, so rows without a match get nulls"));
        }
        if is_set(&self.exported["query"]["filter"]) {
            found.push(format!("the filter on {name} is not imported"));
        }
        let ignored = |key| format!("the serving key {key} is ignored, because {name} is looked up through its parent");
        found.extend(self.ignored_keys.iter().map(ignored));
        found
    }

    /// Takes the keys of a nested join from its parent.
    fn follow_parent(&mut self, earlier: &[Self]) -> Result<(), String> {
        let Some(at) = self.nested else { return Ok(()) };
        let (parent, primary_key) = (&earlier[at], self.primary_key());
        if let Some(key) = parent.unset_key() {
            return Err(format!("starts from {}, which has no serving key for {key}", text(&parent.group["name"])));
        }
        for (left, right) in self.conditions(parent) {
            if !primary_key.contains(&right) {
                return Err(format!("is on {right}, which is not part of the primary key"));
            }
            if let Some(given) = parent.keys.get(&left) {
                self.ignored_keys.extend(self.keys.insert(right, given.clone()).filter(|own| own != given));
                continue;
            }
            if parent.key_class(&left) != self.key_class(&right) {
                return Err(format!("is on {left} and {right}, which have different types"));
            }
            let link = parent.links.get(&left).cloned().unwrap_or((at, left));
            self.round = self.round.max(earlier[link.0].round + 1);
            self.ignored_keys.extend(self.keys.remove(&right));
            self.links.insert(right, link);
        }
        if self.round >= ROUNDS_MAX {
            return Err(format!("needs more than {ROUNDS_MAX} rounds of reads"));
        }
        self.unset_key().map_or(Ok(()), |key| Err(format!("has no condition or serving key for {key}")))
    }

    fn unset_key(&self) -> Option<String> {
        self.primary_key().into_iter().find(|key| !self.keys.contains_key(key) && !self.links.contains_key(key))
    }

    /// Pairs of a column of the parent and one of its own. The default is the primary key columns that both have.
    fn conditions(&self, parent: &Self) -> Vec<(String, String)> {
        let names = |member: &str| list(&self.exported[member]).iter().map(|feature| sanitize(text(&feature["name"])));
        let given = Vec::from_iter(names("leftOn").zip(names("rightOn")).chain(names("on").zip(names("on"))));
        let shared = self.primary_key().into_iter().filter(|key| parent.primary_key().contains(key));
        if given.is_empty() { shared.map(|key| (key.clone(), key)).collect() } else { given }
    }

    fn primary_key(&self) -> Vec<String> {
        let keys = list(&self.group["features"]).iter().filter(|feature| feature["primary"] == true);
        keys.map(|feature| sanitize(text(&feature["name"]))).collect()
    }

    /// The type of a column, without the width of an integer.
    fn key_class(&self, name: &str) -> Option<String> {
        let feature = list(&self.group["features"]).iter().find(|feature| sanitize(text(&feature["name"])) == name)?;
        let ty = type_of(&text(&feature["type"]).to_ascii_lowercase()).ok()?;
        Some(if ty.starts_with("Int") { "Int".to_owned() } else { ty })
    }
}
