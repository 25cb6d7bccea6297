//! Imports the feature groups and feature views of Hopsworks. Tags preserve what its clients expect of a feature vector
//! (docs/guides/hopsworks.md).

mod joins;
mod statistics;
mod transformations;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value as Json, json};
use stoa_protocol::FeatureType;
use stoa_protocol::about::FullName;

use self::joins::{Column, Join, join_of, joins};
use self::transformations::Transformed;
use super::draft::{Draft, Pick, feature_names};
use super::{expectations, list, sanitize, text};

/// Converts Hopsworks exports into definitions.
pub fn take(exports: &[Json], project: Option<&str>) -> Draft {
    let (mut export, mut draft) = (Export { project, ..Export::default() }, Draft::default());
    exports.iter().for_each(|json| export.gather(json));
    let called = |kind, json: &Json| format!("feature {kind} {}@{}", text(&json["name"]), json["version"]);
    for group in export.groups.values() {
        draft.attempt(&called("group", group), |draft, of| export.group(draft, of, group));
    }
    for view in &export.views {
        draft.attempt(&called("view", view), |draft, of| export.view(draft, of, view));
    }
    draft
}

#[derive(Default)]
struct Export<'a> {
    project: Option<&'a str>,
    stores: BTreeMap<u64, &'a str>,
    groups: BTreeMap<u64, &'a Json>,
    views: Vec<&'a Json>,
}

impl<'a> Export<'a> {
    /// Collects feature groups at any depth, because exported views embed theirs.
    fn gather(&mut self, json: &'a Json) {
        for (id, name) in [("featurestoreId", "featurestoreName"), ("featureStoreId", "featureStoreName")] {
            self.stores.extend(json[id].as_u64().zip(json[name].as_str()));
        }
        let kind = text(&json["type"]).to_ascii_lowercase();
        if kind == "featureviewdto" {
            self.views.push(json);
        } else if let Some(id) = json["id"].as_u64().filter(|_| kind.ends_with("featuregroupdto")) {
            let known = self.groups.entry(id).or_insert(json);
            if list(&known["features"]).len() < list(&json["features"]).len() {
                *known = json;
            }
        }
        let members = json.as_object().into_iter().flat_map(|all| all.values());
        members.chain(list(json)).for_each(|inner| self.gather(inner));
    }

    fn name(&self, json: &Json) -> Result<FullName, String> {
        let store = json["featurestoreId"].as_u64().and_then(|id| self.stores.get(&id).copied()).or(self.project);
        let store = store.ok_or("the export does not name its feature store; specify --project")?;
        let version =
            json["version"].as_u64().and_then(|version| version.try_into().ok()).ok_or("it has no version")?;
        Ok(FullName {
            project: sanitize(store.strip_suffix("_featurestore").unwrap_or(store)),
            name: sanitize(text(&json["name"])),
            version,
        })
    }

    fn group(&self, draft: &mut Draft, of: &str, group: &Json) -> Result<(), String> {
        if group["spine"] == true {
            return Err("it is a spine group; pass its rows as the labels of a training set".into());
        }
        let is_online = group["onlineEnabled"] == true;
        let is_external = text(&group["type"]).eq_ignore_ascii_case("onDemandFeaturegroupDTO");
        if list(&group["features"]).is_empty() {
            return Err("the export lacks its features; export it with fs.get_feature_group(name, version)".into());
        }
        let (mut keys, mut features) = (Vec::new(), Vec::new());
        for feature in list(&group["features"]) {
            let (name, ty) =
                (draft.name(of, text(&feature["name"])), type_of(&text(&feature["type"]).to_ascii_lowercase()));
            if feature["primary"] == true {
                keys.push((name, ty?));
                continue;
            }
            draft.attempt(&format!("{of}, feature {name}"), |draft, of| {
                if is_online && feature["offlineOnly"] == true {
                    return Err("it is not online".into());
                }
                features.push(json!({"name": name, "type": ty?, "description": draft.description(of, feature)}));
                draft.note_ignored(of, feature, &["defaultValue"]);
                Ok(())
            });
        }
        let ignored = ["transformationFunctions", "embeddingIndex", "notificationTopicName", "deprecated", "tags"];
        draft.note_ignored(of, group, &ignored);
        if is_external {
            draft.note(of, "an external table is not read in place; copy it with `stoa load`");
        }
        let fields = json!({
            "description": draft.description(of, group),
            "event_time": group["eventTime"].as_str().unwrap_or("none"),
            "ttl": group["ttl"].as_u64().filter(|_| group["ttlEnabled"] != false).map(|seconds| format!("{seconds}s")),
            "tags": [format!("rondb:id={}", group["id"])],
            "checks": expectations::checks(draft, of, &group["expectationSuite"], &features),
            "features": features,
            // In Hopsworks, every feature group has an offline table to train on, whatever its time travel format.
            "history": true,
            "online": is_online,
        });
        let entity = keys.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join("_");
        draft.group(self.name(group)?, &format!("{:.60}", sanitize(&entity)), keys, fields)
    }

    fn view(&self, draft: &mut Draft, of: &str, view: &Json) -> Result<(), String> {
        let (joins, mut selected, mut tags) = (joins(view, &self.groups)?, Vec::new(), BTreeSet::new());
        let (labels, mut served): (Vec<_>, Vec<_>) =
            list(&view["features"]).iter().partition(|feature| feature["label"] == true);
        served.sort_by_key(|feature| feature["index"].as_u64());
        for (place, feature) in served.into_iter().enumerate() {
            let (at, own) = join_of(&joins, feature)?;
            let name = sanitize(text(&feature["name"]));
            match joins[at].keys.get(&own) {
                Some(given) => {
                    // A name that is another key's would echo that one.
                    let is_taken = joins.iter().any(|join| join.keys.values().any(|key| *key == name));
                    tags.insert(format!("rondb:{place}={}", if is_taken { given } else { &name }));
                    tags.extend((!is_taken).then(|| format!("rondb:{name}={given}")));
                }
                // The key of a nested join has the value of its link.
                None => selected.push((joins[at].links.get(&own).cloned().unwrap_or((at, own)), name)),
            }
        }
        let picks = self.picks(&joins, selected)?;
        let original_names: BTreeSet<_> = joins.iter().flat_map(|join| &join.original_names).collect();
        for original in original_names {
            // Clients keep sending the original name.
            let given = draft.name(of, original);
            let is_derived = joins.iter().all(|join| join.keys.values().all(|key| *key != given));
            tags.extend((given != *original || is_derived).then(|| format!("rondb:{original}={given}")));
        }
        for join in &joins {
            for (own, given) in &join.keys {
                let (prefixed, is_read) = (
                    sanitize(&format!("{}{own}", join.prefix)),
                    picks.iter().any(|pick| pick.keys.values().any(|key| key == given)),
                );
                tags.extend(
                    (!join.prefix.is_empty() && prefixed != *given).then(|| format!("rondb:{prefixed}={given}")),
                );
                tags.extend((!is_read).then(|| format!("rondb:{given}={given}")));
            }
        }
        labels.iter().for_each(|label| draft.note(of, format!("the label {} is not served", text(&label["name"]))));
        draft.note_ignored(of, view, &["loggingEnabled", "maxFeatureAgeSecs", "tags"]);
        draft.note_ignored(of, &view["query"], &["filter"]);
        joins[1..].iter().flat_map(Join::differences).for_each(|difference| draft.note(of, difference));
        let fields = json!({"description": draft.description(of, view), "tags": tags});
        let name = self.name(view)?;
        draft.view(of, name.clone(), &picks, fields)?;
        if !list(&view["transformationFunctions"]).is_empty() {
            draft
                .attempt(&format!("{of}, transformations"), |draft, of| transformed_view(draft, of, view, name, picks));
        }
        Ok(())
    }

    /// The selected features with their names, followed by the links that were not selected, which are hidden.
    fn picks(&self, joins: &[Join<'_>], mut columns: Vec<(Column, String)>) -> Result<Vec<Pick>, String> {
        let (mut picks, selected) = (Vec::new(), columns.len());
        while let Some(((at, feature), name)) = columns.get(picks.len()).cloned() {
            let (join, mut links) = (&joins[at], BTreeMap::new());
            for (key, link) in &join.links {
                let position = columns.iter().position(|(column, _)| column == link).unwrap_or(columns.len());
                if position == columns.len() {
                    columns.push((link.clone(), sanitize(&format!("{}{}", joins[link.0].prefix, link.1))));
                }
                links.insert(key.clone(), position);
            }
            let (group, is_hidden) = (self.name(join.group)?, picks.len() >= selected);
            picks.push(Pick { group, feature, name, keys: join.keys.clone(), links, is_hidden });
        }
        Ok(picks)
    }
}

/// Adds a second view, because the clients of Hopsworks expect the untransformed values from the first.
fn transformed_view(
    draft: &mut Draft,
    of: &str,
    view: &Json,
    name: FullName,
    mut picks: Vec<Pick>,
) -> Result<(), String> {
    if let Some((pick, _)) =
        picks.iter().zip(feature_names(&picks)).find(|(of, name)| !of.is_hidden && of.name != *name)
    {
        return Err(format!("{} had to be renamed; fit encoders on a training set instead", pick.name));
    }
    let Transformed { on_demand, tables, replaced, notes, .. } =
        Transformed::of(view, feature_names(&picks).into_iter())?;
    notes.iter().for_each(|note| draft.note(of, note));
    if on_demand.is_empty() {
        return Ok(());
    }
    picks.iter_mut().for_each(|pick| pick.is_hidden |= replaced.contains(&pick.name));
    let name = FullName { name: format!("{:.52}_transformed", name.name), ..name };
    let fields = json!({"description": draft.description(of, view), "on_demand": on_demand, "tables": tables});
    draft.view(of, name.clone(), &picks, fields)?;
    draft.note(of, format!("view {name} returns them; check its constants for personal values"));
    Ok(())
}

fn type_of(hive: &str) -> Result<String, String> {
    let (outer, inner) = hive.trim_end_matches([')', '>']).split_once(['(', '<']).unwrap_or((hive, ""));
    Ok(String::from(match outer.trim() {
        "boolean" => "Bool",
        "tinyint" => "Int8",
        "smallint" => "Int16",
        "int" | "integer" => "Int32",
        "bigint" => "Int64",
        "float" => "Float32",
        "double" => "Float64",
        "date" => "Date",
        "timestamp" => "Timestamp",
        "string" | "varchar" | "char" => "String",
        "binary" => "Binary",
        "struct" | "map" => "Json",
        "decimal" => {
            return Ok(format!("Decimal128({})", inner.split_once(',').map_or("0", |(_, scale)| scale.trim())));
        }
        "array" if inner.contains('<') => "Json",
        "array" => {
            return Ok(FeatureType::parse(&format!("Array<{}>", type_of(inner)?))
                .unwrap_or(FeatureType::Json)
                .to_string());
        }
        _ => return Err(format!("Stoa has no type for {hive:?}")),
    }))
}
