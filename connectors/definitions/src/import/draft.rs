//! Collects imported definitions. Each goes through the definition parser, so the output is known to be valid.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value as Json, json};
use stoa_catalog::json_as_yaml;
use stoa_protocol::about::FullName;
use stoa_protocol::limits::DESCRIPTION_BYTES_MAX;

use super::{is_set, list, sanitize, text};
use crate::{parse_extended, write_extended};

/// The names and types of key columns.
pub(super) type Keys = Vec<(String, String)>;

#[derive(Default)]
pub struct Draft {
    projects: BTreeMap<String, String>,
    entities: BTreeMap<String, (Keys, String)>,
    groups: BTreeMap<FullName, Group>,
    /// The features of a group that the views of another project read.
    grants: BTreeMap<(FullName, String), BTreeSet<String>>,
    views: BTreeMap<FullName, String>,
    /// Names that several groups would have, so that a view could read the wrong one.
    contested: BTreeSet<FullName>,
    notes: Vec<String>,
}

struct Group {
    entity: String,
    features: BTreeSet<String>,
    yaml: String,
}

/// A feature of a view.
pub(super) struct Pick {
    pub group: FullName,
    pub feature: String,
    pub name: String,
    /// For key columns of the feature group, the names under which callers pass them.
    pub keys: BTreeMap<String, String>,
    /// For key columns that come from features, the positions of those in the view.
    pub links: BTreeMap<String, usize>,
    pub is_hidden: bool,
}

impl Draft {
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// The definitions as YAML, or `None` if no feature group was imported.
    pub fn yaml(&self) -> Option<String> {
        let grants = self.grants.iter().map(|((of, to), features)| {
            let group = format!("{}@{}", of.name, of.version);
            let grant = json!({"kind": "grant", "project": of.project, "group": group, "features": features, "to": to});
            render(grant).expect("its names have passed in a view")
        });
        let first = self.projects.values().chain(self.entities.values().map(|(_, yaml)| yaml));
        let first = first.chain(self.groups.values().map(|group| &group.yaml)).cloned();
        let all: Vec<_> = first.chain(grants).chain(self.views.values().cloned()).collect();
        (!self.groups.is_empty()).then(|| all.join("---\n"))
    }

    pub(super) fn note(&mut self, of: &str, what: impl std::fmt::Display) {
        // Notes are printed to a terminal, so control characters are removed.
        self.notes.push(format!("{of}: {what}").replace(char::is_control, " "));
    }

    /// Adds a note for each of these JSON members that is set, since they are not imported.
    pub(super) fn note_ignored(&mut self, of: &str, json: &Json, members: &[&str]) {
        for member in members.iter().filter(|member| is_set(&json[**member])) {
            self.note(of, format!("{member} is not imported"));
        }
    }

    /// Runs one import step, and adds a note if it fails.
    pub(super) fn attempt(&mut self, of: &str, take: impl FnOnce(&mut Self, &str) -> Result<(), String>) {
        if let Err(why) = take(self, of) {
            self.note(of, format!("skipped: {why}"));
        }
    }

    pub(super) fn name(&mut self, of: &str, name: &str) -> String {
        self.rename(of, name, sanitize(name))
    }

    pub(super) fn rename(&mut self, of: &str, old: &str, new: String) -> String {
        if new != old {
            self.note(of, format!("{old} is renamed to {new}"));
        }
        new
    }

    pub(super) fn description<'a>(&mut self, of: &str, json: &'a Json) -> &'a str {
        let whole = text(&json["description"]);
        if whole.len() > DESCRIPTION_BYTES_MAX {
            self.note(of, format!("a description is truncated to {DESCRIPTION_BYTES_MAX} bytes"));
        }
        &whole[..whole.floor_char_boundary(DESCRIPTION_BYTES_MAX)]
    }

    /// Adds a feature group. `fields` has its definition, without names and entity. The entity is named `entity`, with
    /// a suffix if an entity with other keys has that name.
    pub(super) fn group(&mut self, name: FullName, entity: &str, keys: Keys, mut fields: Json) -> Result<(), String> {
        if self.groups.contains_key(&name) {
            self.contested.insert(name.clone());
            return Err(format!("the name {name} is already in use"));
        }
        let entity = free_name(entity, |name| self.entities.get(name).is_none_or(|(known, _)| *known == keys));
        let columns: Vec<_> = keys.iter().map(|(name, ty)| json!({"name": name, "type": ty})).collect();
        let of_entity = render(json!({"kind": "entity", "name": entity, "keys": columns}))?;
        let features = list(&fields["features"]).iter().map(|feature| text(&feature["name"]).to_owned()).collect();
        fields["entity"] = json!(entity);
        let yaml = self.define("feature_group", &name, fields)?;
        self.entities.insert(entity.clone(), (keys, of_entity));
        self.groups.insert(name, Group { entity, features, yaml });
        Ok(())
    }

    /// Adds a view with all its features or not at all, because a model cannot use a subset of them.
    pub(super) fn view(&mut self, of: &str, name: FullName, picks: &[Pick], mut fields: Json) -> Result<(), String> {
        if self.views.contains_key(&name) {
            return Err(format!("the name {name} is already in use"));
        }
        let (mut roles, mut features, names) = (Vec::new(), Vec::new(), feature_names(picks));
        for (pick, called) in picks.iter().zip(&names) {
            let role = self.role(pick, &names, &mut roles)?;
            if *called != pick.name && !pick.is_hidden {
                self.note(of, format!("{} of {} is renamed to {called}", pick.name, pick.group));
            }
            let (group, alias) = (pick.group.to_string(), (*called != pick.feature).then_some(called));
            features.push(
                json!({"group": group, "feature": pick.feature, "of": role, "as": alias, "hidden": pick.is_hidden}),
            );
        }
        roles.iter_mut().filter(|role| role["as"] == role["entity"]).for_each(|role| role["as"] = Json::Null);
        (fields["entities"], fields["features"]) = (roles.into(), features.into());
        let yaml = self.define("feature_view", &name, fields)?;
        for pick in picks.iter().filter(|pick| pick.group.project != name.project) {
            self.grants.entry((pick.group.clone(), name.project.clone())).or_default().insert(pick.feature.clone());
        }
        self.views.insert(name, yaml);
        Ok(())
    }

    /// The name of the role by whose key a feature is read, which is added if it is new.
    fn role(&self, pick: &Pick, names: &[String], roles: &mut Vec<Json>) -> Result<Json, String> {
        if self.contested.contains(&pick.group) {
            return Err(format!("it reads {}, and several feature groups map to that name", pick.group));
        }
        let group = self.groups.get(&pick.group).filter(|group| group.features.contains(&pick.feature));
        let entity =
            &group.ok_or_else(|| format!("it reads {} of {}, which is not imported", pick.feature, pick.group))?.entity;
        let renamed = self.entities[entity].0.iter().filter_map(|(key, _)| pick.keys.get_key_value(key));
        let mut keys = json!(renamed.filter(|(key, given)| key != given).collect::<BTreeMap<_, _>>());
        for (key, link) in &pick.links {
            keys[key] = json!({"feature": names[*link]});
        }
        if let Some(known) = roles.iter().find(|role| role["entity"] == *entity && role["keys"] == keys) {
            return Ok(known["as"].clone());
        }
        let name = free_name(entity, |name| roles.iter().all(|role| role["as"] != name));
        roles.push(json!({"entity": entity, "as": name, "keys": keys}));
        Ok(name.into())
    }

    fn define(&mut self, kind: &str, full: &FullName, mut fields: Json) -> Result<String, String> {
        let FullName { project, name, version } = full;
        (fields["kind"], fields["project"]) = (json!(kind), json!(project));
        (fields["name"], fields["version"]) = (json!(name), json!(version));
        let yaml = render(fields)?;
        if self.projects.insert(project.clone(), render(json!({"kind": "project", "name": project}))?).is_none() {
            self.note(
                &format!("project {project}"),
                "rows, permissions and API keys are not imported; without `access` a new project is unrestricted",
            );
        }
        Ok(yaml)
    }
}

/// Distinct names for the features of a view. A link must also differ from the keys that callers pass.
pub(super) fn feature_names(picks: &[Pick]) -> Vec<String> {
    let links = BTreeSet::from_iter(picks.iter().flat_map(|pick| pick.links.values()));
    let keys = BTreeSet::from_iter(picks.iter().flat_map(|pick| pick.keys.values()).map(String::as_str));
    let mut taken = BTreeSet::new();
    let name = |(at, pick): (usize, &Pick)| {
        let name =
            free_name(&pick.name, |name| !(taken.contains(name) || (links.contains(&at) && keys.contains(name))));
        taken.insert(name.clone());
        name
    };
    picks.iter().enumerate().map(name).collect()
}

pub(super) fn free_name(preferred: &str, is_free: impl Fn(&str) -> bool) -> String {
    let mut names =
        std::iter::once(preferred.to_owned()).chain((2..u32::MAX).map(|number| format!("{preferred:.60}_{number}")));
    names.find(|name| is_free(name)).expect("there are fewer definitions than numbers")
}

fn render(mut document: Json) -> Result<String, String> {
    prune(&mut document);
    let parsed = parse_extended("", &json_as_yaml(&format!("{document:#}"))).map_err(|all| {
        let each = all.errors.iter().map(|error| format!("{}: {}; {}", error.field, error.problem, error.right));
        each.collect::<Vec<_>>().join(". ")
    })?;
    Ok(write_extended(&parsed).into_iter().map(|(_, text)| text).collect())
}

fn prune(json: &mut Json) {
    match json {
        Json::Array(all) => all.iter_mut().for_each(prune),
        Json::Object(all) => {
            // `online` is the only flag that is true by default.
            all.retain(|name, member| is_set(member) || name == "online");
            all.values_mut().for_each(prune);
        }
        _ => {}
    }
}
