//! A Feast registry: its feature views become feature groups, and its feature services become views.
//!
//! The Feast plugin (python/feast-stoa) defines the same feature groups, so that either can come first.
//! python/tests/test_feast_import.py compares the two.

mod group;
mod names;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value as Json, json};
use stoa_protocol::about::{ABOUT_TEXT_BYTES_MAX, FullName, TAG_BYTES_MAX, TAGS_MAX};

use self::group::Columns;
use self::names::{name_for, noted_name};
use super::draft::{Draft, Pick};
use super::{list, text};

const WITHOUT_COUNTERPART: [&str; 6] =
    ["onDemandFeatureViews", "labelViews", "savedDatasets", "validationReferences", "permissions", "dataSources"];

/// The imported feature views, by the Feast names of their project and of themselves.
type Imported<'a> = BTreeMap<(&'a str, &'a str), Columns<'a>>;

/// Converts Feast registry dumps into definitions.
pub fn take(registries: &[Json], project: Option<&str>) -> Draft {
    let (mut draft, mut imported) = (Draft::default(), Imported::new());
    for registry in registries {
        let specs = |kind: &str| {
            let specs = list(&registry[kind]).iter().map(|one| one.get("spec").unwrap_or(one));
            specs.map(|spec| {
                let project = spec["project"].as_str().or(registry["project"].as_str()).or(project);
                (project.unwrap_or("x"), text(&spec["name"]), spec)
            })
        };
        for (project, name, spec) in specs("featureViews").chain(specs("streamFeatureViews")) {
            draft.attempt(&format!("feature view {name}"), |draft, of| {
                imported.insert((project, name), group::define(draft, of, project, spec)?);
                Ok(())
            });
        }
        for (project, name, spec) in specs("featureServices") {
            draft.attempt(&format!("feature service {name}"), |draft, of| view(draft, of, project, spec, &imported));
        }
        for (_, name, spec) in specs("entities") {
            draft.note_ignored(&format!("entity {name}"), spec, &["description", "owner", "tags"]);
        }
        for kind in WITHOUT_COUNTERPART {
            specs(kind)
                .for_each(|(_, name, _)| draft.note(&format!("{kind} {name}"), "skipped: Stoa has no equivalent"));
        }
    }
    draft
}

fn view(draft: &mut Draft, of: &str, project: &str, spec: &Json, imported: &Imported) -> Result<(), String> {
    let all = list(&spec["features"])
        .iter()
        .flat_map(|part| list(&part["featureColumns"]).iter().map(move |of| (part, text(&of["name"]))));
    let all: Vec<_> = all.collect();
    // Feast can serve a service with duplicate feature names only with `full_feature_names`.
    let has_duplicates = all.iter().map(|(_, name)| name).collect::<BTreeSet<_>>().len() < all.len();
    let pick = |(part, feature): &(&Json, &str)| {
        let group = text(&part["featureViewName"]);
        let column = imported.get(&(project, group)).and_then(|columns| columns.get(feature));
        let column = column.ok_or_else(|| format!("it reads {feature} of {group}, which is not imported"))?;
        let full = format!("{}__{feature}", part["featureViewNameAlias"].as_str().unwrap_or(group));
        let keys = part["joinKeyMap"].as_object().into_iter().flatten();
        Ok(Pick {
            group: FullName { project: name_for(project), name: name_for(group), version: 1 },
            feature: column.clone(),
            name: if has_duplicates { name_for(&full) } else { column.clone() },
            keys: keys.map(|(key, given)| (name_for(key), name_for(text(given)))).collect(),
            links: Default::default(),
            is_hidden: false,
        })
    };
    let picks: Vec<_> = all.iter().map(pick).collect::<Result<_, String>>()?;
    draft.note_ignored(of, spec, &["loggingConfig"]);
    let name = FullName { project: name_for(project), name: noted_name(draft, of, text(&spec["name"])), version: 1 };
    let fields = metadata(draft, of, spec);
    draft.view(of, name, &picks, fields)
}

fn metadata(draft: &mut Draft, of: &str, spec: &Json) -> Json {
    // Feast keeps the details of struct and list types in tags with this prefix.
    let given = spec["tags"].as_object().into_iter().flatten().filter(|(key, _)| !key.starts_with("feast:"));
    let mut tags = Vec::new();
    for (key, value) in given.collect::<BTreeMap<_, _>>() {
        let tag = format!("{key}={}", text(value));
        match is_line(&tag, TAG_BYTES_MAX) && tags.len() < TAGS_MAX {
            true => tags.push(tag),
            false => draft.note(
                of,
                format!("the tag {key} is not imported: the limit is {TAGS_MAX} lines of {TAG_BYTES_MAX} bytes each"),
            ),
        }
    }
    let owner = spec["owner"].as_str().filter(|owner| is_importable(draft, of, "the owner", owner));
    json!({"description": draft.description(of, spec), "owner": owner, "tags": tags})
}

/// Whether an owner or the name of a data source is within Stoa's limit. Adds a note if not.
fn is_importable(draft: &mut Draft, of: &str, what: &str, text: &str) -> bool {
    let fits = is_line(text, ABOUT_TEXT_BYTES_MAX);
    if !fits {
        draft.note(of, format!("{what} is not imported: the limit is one line of {ABOUT_TEXT_BYTES_MAX} bytes"));
    }
    fits
}

fn is_line(text: &str, bytes_max: usize) -> bool {
    text.len() <= bytes_max && !text.contains(char::is_control)
}
