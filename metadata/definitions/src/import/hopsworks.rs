//! Feature groups and feature views of Hopsworks. Tags keep what its clients expect of a vector (docs/guides/hopsworks.md).

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value as Json, json};
use stoa_protocol::FeatureType;
use stoa_protocol::about::FullName;

use super::draft::{Draft, Pick};
use super::{expectations, fit, is_set, list, text};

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
    /// Groups are found wherever they stand, since views bring theirs along.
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
            project: fit(store.strip_suffix("_featurestore").unwrap_or(store)),
            name: fit(text(&json["name"])),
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
                draft.pass_over(of, feature, &["defaultValue"]);
                Ok(())
            });
        }
        let passed = ["transformationFunctions", "embeddingIndex", "notificationTopicName", "deprecated", "tags"];
        draft.pass_over(of, group, &passed);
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
        draft.group(self.name(group)?, &format!("{:.60}", fit(&entity)), keys, fields)
    }

    fn view(&self, draft: &mut Draft, of: &str, view: &Json) -> Result<(), String> {
        let (joins, mut picks, mut tags) = (joins(view)?, Vec::new(), BTreeSet::new());
        let (labels, mut served): (Vec<_>, Vec<_>) =
            list(&view["features"]).iter().partition(|feature| feature["label"] == true);
        served.sort_by_key(|feature| feature["index"].as_u64());
        for (place, feature) in served.into_iter().enumerate() {
            let (join, own) = join_of(&joins, feature)?;
            let name = fit(text(&feature["name"]));
            match join.keys.get(&own) {
                Some(given) => {
                    // A name that is another key's would echo that one.
                    let is_taken = joins.iter().any(|join| join.keys.values().any(|key| *key == name));
                    tags.insert(format!("rondb:{place}={}", if is_taken { given } else { &name }));
                    tags.extend((!is_taken).then(|| format!("rondb:{name}={given}")));
                }
                None => picks.push(Pick { group: self.name(join.group)?, feature: own, name, keys: join.keys.clone() }),
            }
        }
        let spellings: BTreeSet<_> = joins.iter().flat_map(|join| &join.spellings).collect();
        for original in spellings {
            // Clients go on sending the original name.
            let given = draft.name(of, original);
            tags.extend((given != *original).then(|| format!("rondb:{original}={given}")));
        }
        for join in &joins {
            for (own, given) in &join.keys {
                let (prefixed, is_read) = (
                    fit(&format!("{}{own}", join.prefix)),
                    picks.iter().any(|pick| pick.keys.values().any(|key| key == given)),
                );
                tags.extend(
                    (!join.prefix.is_empty() && prefixed != *given).then(|| format!("rondb:{prefixed}={given}")),
                );
                tags.extend((!is_read).then(|| format!("rondb:{given}={given}")));
            }
        }
        labels.iter().for_each(|label| draft.note(of, format!("the label {} is not served", text(&label["name"]))));
        draft.pass_over(of, view, &["transformationFunctions", "loggingEnabled", "maxFeatureAgeSecs", "tags"]);
        draft.pass_over(of, &view["query"], &["filter"]);
        let fields = json!({"description": draft.description(of, view), "tags": tags});
        draft.view(of, self.name(view)?, &picks, fields)
    }
}

/// A group in the query of a view.
struct Join<'a> {
    group: &'a Json,
    prefix: &'a str,
    /// The serving key for each of its key columns.
    keys: BTreeMap<String, String>,
    /// These serving keys as Hopsworks spells them. It generates prefixes such as `0_`, which Stoa does not allow.
    spellings: Vec<String>,
}

fn joins(view: &Json) -> Result<Vec<Join<'_>>, String> {
    let (query, keys) = (&view["query"], list(&view["servingKeys"]));
    if keys.is_empty() || !is_set(&query["leftFeatureGroup"]) {
        return Err("the export lacks its query or its servingKeys".into());
    }
    if list(&query["joins"]).iter().any(|join| is_set(&join["query"]["joins"])) {
        return Err("it has nested joins".into());
    }
    let all = std::iter::once((query, ""))
        .chain(list(&query["joins"]).iter().map(|join| (&join["query"], text(&join["prefix"]))));
    let all = all.map(|(query, prefix)| Join {
        group: &query["leftFeatureGroup"],
        prefix,
        keys: BTreeMap::new(),
        spellings: Vec::new(),
    });
    let mut joins: Vec<_> = all.collect();
    for key in keys {
        // The server spells them in one way, and the Python client in another.
        let either = |camel: &str, snake: &str| key.pointer(camel).unwrap_or(&key[snake]);
        let own = text(either("/featureName", "feature_name"));
        let join = either("/joinIndex", "join_index").as_u64().and_then(|at| joins.get_mut(at as usize));
        let join = join.filter(|join| join.group["id"] == *either("/featureGroup/id", "feature_group_id"));
        let given = match key["required"] == false {
            true => text(either("/joinOn", "join_on")).to_owned(),
            false => format!("{}{own}", text(&key["prefix"])),
        };
        let join = join.ok_or_else(|| format!("its serving key {own} matches none of its joins"))?;
        join.keys.insert(fit(own), fit(&given));
        join.spellings.push(given);
    }
    Ok(joins)
}

/// Where a feature of a view comes from, and its name there.
fn join_of<'a>(joins: &'a [Join<'a>], feature: &Json) -> Result<(&'a Join<'a>, String), String> {
    let (name, said) = (text(&feature["name"]), feature["featureGroupFeatureName"].as_str());
    let of_group: Vec<_> = joins.iter().filter(|join| join.group["id"] == feature["featuregroup"]["id"]).collect();
    if let ([only], Some(own)) = (&of_group[..], said) {
        return Ok((only, fit(own)));
    }
    let fitting = of_group.iter().filter_map(|join| Some((*join, name.strip_prefix(join.prefix)?)));
    match fitting.filter(|(_, own)| said.is_none_or(|said| said == *own)).collect::<Vec<_>>()[..] {
        [(join, own)] => Ok((join, fit(own))),
        _ => Err(format!("the export does not specify which join {name} belongs to")),
    }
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
