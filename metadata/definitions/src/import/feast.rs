//! A registry of Feast: its feature views become groups, and its feature services views.

use std::collections::BTreeSet;

use serde_json::{Value as Json, json};
use stoa_protocol::about::{FullName, TAG_BYTES_MAX, TAGS_MAX};

use super::draft::{Draft, Keys, Pick};
use super::{fit, is_set, list, text};

/// The entity that Feast gives to feature views without one.
const NO_ENTITY: &str = "__dummy";
const WITHOUT_COUNTERPART: [&str; 6] =
    ["onDemandFeatureViews", "labelViews", "savedDatasets", "validationReferences", "permissions", "dataSources"];

/// Converts Feast registry dumps into definitions.
pub fn take(registries: &[Json], project: Option<&str>) -> Draft {
    let mut draft = Draft::default();
    for registry in registries {
        let specs = |kind: &str| list(&registry[kind]).iter().map(|one| one.get("spec").unwrap_or(one));
        let project = |spec: &Json| {
            fit(spec["project"].as_str().or(registry["project"].as_str()).or(project).unwrap_or_default())
        };
        for spec in specs("featureViews").chain(specs("streamFeatureViews")) {
            draft.attempt(&format!("feature view {}", text(&spec["name"])), |draft, of| {
                group(draft, of, project(spec), spec)
            });
        }
        for spec in specs("featureServices") {
            draft.attempt(&format!("feature service {}", text(&spec["name"])), |draft, of| {
                view(draft, of, project(spec), spec)
            });
        }
        for spec in specs("entities") {
            draft.pass_over(&format!("entity {}", text(&spec["name"])), spec, &["description", "owner", "tags"]);
        }
        for kind in WITHOUT_COUNTERPART {
            specs(kind).for_each(|spec| {
                draft.note(&format!("{kind} {}", text(&spec["name"])), "skipped: Stoa has no equivalent")
            });
        }
    }
    draft
}

fn group(draft: &mut Draft, of: &str, project: String, spec: &Json) -> Result<(), String> {
    let mut entities: Vec<_> = list(&spec["entities"]).iter().map(text).filter(|name| *name != NO_ENTITY).collect();
    if spec["online"] != true {
        return Err("it is not online".into());
    }
    if entities.is_empty() {
        return Err("it has no entity".into());
    }
    let key = |key: &Json| Ok((draft.name(of, text(&key["name"])), type_of(key)?));
    let mut keys: Keys = list(&spec["entityColumns"]).iter().map(key).collect::<Result<_, String>>()?;
    // Feast keeps no order of them.
    keys.sort();
    entities.sort_unstable();
    let mut features = Vec::new();
    for feature in list(&spec["features"]) {
        draft.attempt(&format!("{of}, feature {}", text(&feature["name"])), |draft, of| {
            let mut fields = about(draft, of, feature);
            (fields["type"], fields["name"]) =
                (type_of(feature)?.into(), draft.name(of, text(&feature["name"])).into());
            draft.pass_over(of, feature, &["vectorIndex"]);
            features.push(fields);
            Ok(())
        });
    }
    let (source, mut fields) = (&spec["batchSource"], about(draft, of, spec));
    fields["features"] = features.into();
    fields["event_time"] =
        json!(spec["timestampField"].as_str().or(source["timestampField"].as_str()).unwrap_or("none"));
    fields["ttl"] = json!(spec["ttl"].as_str().filter(|ttl| *ttl != "0s"));
    fields["sources"] =
        json!([source, &spec["streamSource"]].iter().filter_map(|of| of["name"].as_str()).collect::<BTreeSet<_>>());
    draft.pass_over(of, spec, &["aggregations", "featureTransformation", "userDefinedFunction"]);
    draft.pass_over(of, source, &["fieldMapping", "createdTimestampColumn"]);
    let name = FullName { project, name: draft.name(of, text(&spec["name"])), version: 1 };
    draft.group(name, &entities.join("_"), keys, fields)
}

fn view(draft: &mut Draft, of: &str, project: String, spec: &Json) -> Result<(), String> {
    let all = list(&spec["features"])
        .iter()
        .flat_map(|part| list(&part["featureColumns"]).iter().map(move |of| (part, text(&of["name"]))));
    let all: Vec<_> = all.collect();
    // Feast serves such a one with `full_feature_names` alone.
    let has_twins = all.iter().map(|(_, name)| name).collect::<BTreeSet<_>>().len() < all.len();
    let pick = |(part, feature): &(&Json, &str)| {
        let group = text(&part["featureViewName"]);
        let full = format!("{}__{feature}", part["featureViewNameAlias"].as_str().unwrap_or(group));
        Pick {
            group: FullName { project: project.clone(), name: fit(group), version: 1 },
            feature: fit(feature),
            name: fit(if has_twins { &full } else { feature }),
            keys: part["joinKeyMap"]
                .as_object()
                .into_iter()
                .flatten()
                .map(|(key, given)| (fit(key), fit(text(given))))
                .collect(),
        }
    };
    let picks: Vec<_> = all.iter().map(pick).collect();
    draft.pass_over(of, spec, &["loggingConfig"]);
    let name = FullName { project, name: draft.name(of, text(&spec["name"])), version: 1 };
    let fields = about(draft, of, spec);
    draft.view(of, name, &picks, fields)
}

fn about(draft: &mut Draft, of: &str, spec: &Json) -> Json {
    let mut tags = Vec::new();
    for (key, value) in spec["tags"].as_object().into_iter().flatten() {
        let tag = format!("{key}={}", text(value));
        match tag.len() <= TAG_BYTES_MAX && tags.len() < TAGS_MAX {
            true => tags.push(tag),
            false => draft.note(
                of,
                format!("the tag {key} is not imported: the limit is {TAGS_MAX} tags of {TAG_BYTES_MAX} bytes each"),
            ),
        }
    }
    json!({"description": draft.description(of, spec), "owner": spec["owner"], "tags": tags})
}

fn type_of(field: &Json) -> Result<String, String> {
    let ty = text(&field["valueType"]);
    let item = ty.strip_suffix("_LIST").or(ty.strip_suffix("_SET"));
    let own = match item.unwrap_or(ty) {
        "FLOAT" if item.is_some() && is_set(&field["vectorLength"]) => {
            return Ok(format!("FixedArray<Float32, {}>", field["vectorLength"]));
        }
        "MAP" | "JSON" | "STRUCT" => return Ok("Json".into()),
        "BOOL" => "Bool",
        "INT32" => "Int32",
        "INT64" => "Int64",
        "FLOAT" => "Float32",
        "DOUBLE" => "Float64",
        "STRING" | "UUID" | "TIME_UUID" => "String",
        "UNIX_TIMESTAMP" => "Timestamp",
        "BYTES" if item.is_none() => "Binary",
        _ => return Err(format!("Stoa has no type for {ty:?}")),
    };
    Ok(item.map_or(own.into(), |_| format!("Array<{own}>")))
}
