//! The feature group for a Feast feature view, as in `_definitions.py` and `_columns.py` of the plugin.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value as Json, json};
use stoa_files::plain_name;
use stoa_protocol::about::FullName;
use stoa_protocol::limits::{FIXED_ARRAY_ITEMS_MAX, TTL_US_MAX};

use super::names::{hashed, name_for, noted_name};
use super::{is_importable, is_line, metadata};
use crate::import::draft::{Draft, Keys};
use crate::import::{list, text};

/// The join key that Feast gives to feature views without an entity.
const NO_KEY: &str = "__dummy_id";
/// The start of the entry in `sources` that lets the plugin change and drop a feature group.
const SOURCE_PREFIX: &str = "feast:";
/// For the project and the view in that entry, so that together they stay within the limit of a source.
const SOURCE_PART_BYTES_MAX: usize = 120;

/// For each feature or join key, its column in Stoa or in the batch source.
pub(super) type Columns<'a> = BTreeMap<&'a str, String>;

/// Adds the feature group to the draft and returns the columns of its features.
pub(super) fn define<'a>(draft: &mut Draft, of: &str, project: &str, spec: &'a Json) -> Result<Columns<'a>, String> {
    if spec["online"] != true {
        return Err("it is not online".into());
    }
    if spec["disabled"] == true {
        return Err("it is disabled".into());
    }
    let source = &spec["batchSource"];
    let mapping: BTreeMap<_, _> = source["fieldMapping"].as_object().into_iter().flatten().collect();
    let in_source: Columns = mapping.into_iter().map(|(column, field)| (text(field), column.clone())).collect();
    let keys = keys(draft, of, spec, &in_source)?;
    let (features, columns) = features(draft, of, spec, &keys, &in_source);
    let time = spec["timestampField"].as_str().or(source["timestampField"].as_str()).unwrap_or("event_timestamp");
    let mut fields = metadata(draft, of, spec);
    fields["features"] = features.into();
    fields["event_time"] = json!({"column": in_source.get(time).map_or(time, String::as_str)});
    fields["ttl"] = json!(ttl(draft, of, spec));
    fields["sources"] = json!(sources(draft, of, project, spec));
    draft.note_ignored(of, spec, &["aggregations", "featureTransformation", "userDefinedFunction"]);
    draft.note_ignored(of, source, &["createdTimestampColumn"]);
    let name = noted_name(draft, of, text(&spec["name"]));
    let name = FullName { project: noted_name(draft, of, project), name, version: 1 };
    draft.group(name, &entity_name(&keys), keys, fields)?;
    Ok(columns)
}

fn sources(draft: &mut Draft, of: &str, project: &str, spec: &Json) -> BTreeSet<String> {
    let part = |name: &str| if is_line(name, SOURCE_PART_BYTES_MAX) { name.to_owned() } else { hashed(name, "") };
    let manager = format!("{SOURCE_PREFIX}{}/{}", part(project), part(text(&spec["name"])));
    let names = ["batchSource", "streamSource"].into_iter().map(|kind| text(&spec[kind]["name"]));
    let names = names.filter(|name| !name.trim().is_empty() && !name.starts_with(SOURCE_PREFIX));
    let names = names.filter(|name| is_importable(draft, of, "the name of a data source", name));
    names.map(str::to_owned).chain([manager]).collect()
}

/// Sorted by name, because Feast keeps no order.
fn keys(draft: &mut Draft, of: &str, spec: &Json, in_source: &Columns) -> Result<Keys, String> {
    let fields = list(&spec["entityColumns"]);
    if fields.iter().all(|key| key["name"] == NO_KEY) {
        return Err("it has no entity".into());
    }
    let mut keys = Keys::new();
    for key in fields {
        let (given, ty) = (text(&key["name"]), key_type(text(&key["valueType"]))?);
        let (name, column) = (noted_name(draft, of, given), in_source.get(given).map_or(given, String::as_str));
        if plain_name(column) != plain_name(&name) {
            draft.note(of, format!("to load its source, use --map \"{column}={name}\""));
        }
        keys.push((name, ty.to_owned()));
    }
    keys.sort();
    Ok(keys)
}

/// Entities belong to all projects, so the name depends on the keys alone.
fn entity_name(keys: &Keys) -> String {
    let (names, typed): (Vec<_>, Vec<_>) =
        keys.iter().map(|(name, ty)| (name.as_str(), format!("{name} {ty}"))).unzip();
    hashed(&names.join("_"), &typed.join(","))
}

fn features<'a>(
    draft: &mut Draft,
    of: &str,
    spec: &'a Json,
    keys: &Keys,
    in_source: &Columns,
) -> (Vec<Json>, Columns<'a>) {
    let mut preferred_counts = BTreeMap::<String, usize>::new();
    for feature in list(&spec["features"]) {
        *preferred_counts.entry(name_for(text(&feature["name"]))).or_default() += 1;
    }
    let mut taken: BTreeSet<String> = keys.iter().map(|(name, _)| name.clone()).collect();
    let (mut features, mut columns) = (Vec::new(), Columns::new());
    for feature in list(&spec["features"]) {
        let given = text(&feature["name"]);
        draft.attempt(&format!("{of}, feature {given}"), |draft, of| {
            let (ty, preferred) = (feature_type(feature)?, name_for(given));
            let name = match preferred_counts[&preferred] {
                _ if taken.contains(&preferred) => hashed(given, &ty),
                1 => preferred,
                _ => hashed(given, ""),
            };
            let mut fields = metadata(draft, of, feature);
            (fields["name"], fields["type"]) = (json!(name), json!(ty));
            draft.note_ignored(of, feature, &["vectorIndex"]);
            columns.insert(given, draft.rename(of, given, name));
            features.push((given, fields));
            Ok(())
        });
    }
    taken.extend(columns.values().cloned());
    for (given, fields) in &mut features {
        // `stoa load` finds the column by these.
        let (column, name) = (in_source.get(given).map_or(*given, String::as_str), &columns[given]);
        let aliases: Vec<_> = [column, given].into_iter().filter(|alias| taken.insert(alias.to_lowercase())).collect();
        if !aliases.contains(&column) && !column.eq_ignore_ascii_case(name) {
            draft.note(of, format!("to load its source, use --map \"{column}={name}\""));
        }
        fields["aliases"] = json!(aliases);
    }
    (features.into_iter().map(|(_, fields)| fields).collect(), columns)
}

fn ttl(draft: &mut Draft, of: &str, spec: &Json) -> Option<String> {
    let seconds = text(&spec["ttl"]).strip_suffix('s')?.parse::<f64>().ok()?.ceil();
    if seconds > (TTL_US_MAX / 1_000_000) as f64 {
        draft.note(of, "its ttl is over ten years, so its rows do not expire");
        return None;
    }
    (seconds > 0.0).then(|| format!("{seconds}s"))
}

fn key_type(ty: &str) -> Result<&'static str, String> {
    Ok(match ty {
        "BOOL" => "Bool",
        "INT32" | "INT64" => "Int64",
        "STRING" | "UUID" | "TIME_UUID" => "String",
        "BYTES" => "Binary",
        "UNIX_TIMESTAMP" => "Timestamp",
        _ => return Err(format!("Stoa has no key type for {ty:?}")),
    })
}

fn feature_type(field: &Json) -> Result<String, String> {
    // Feast's protobuf enum has no names for PDF_BYTES and IMAGE_BYTES.
    let ty = if matches!(field["valueType"].as_u64(), Some(30 | 31)) { "BYTES" } else { text(&field["valueType"]) };
    let item = ty.strip_suffix("_LIST").or(ty.strip_suffix("_SET"));
    let length = field["vectorLength"].as_u64().unwrap_or(0);
    let own = match item.unwrap_or(ty) {
        "FLOAT" if item.is_some() && (1..=FIXED_ARRAY_ITEMS_MAX as u64).contains(&length) => {
            return Ok(format!("FixedArray<Float32, {length}>"));
        }
        "MAP" | "SCALAR_MAP" | "STRUCT" | "JSON" | "VALUE" => return Ok("Json".into()),
        "BYTES" if item.is_some() => return Ok("Json".into()),
        "BOOL" => "Bool",
        "INT32" => "Int32",
        "INT64" => "Int64",
        "FLOAT" => "Float32",
        "DOUBLE" => "Float64",
        // A Feast decimal has no fixed scale, and a Stoa timestamp has no zone.
        "STRING" | "UUID" | "TIME_UUID" | "DECIMAL" | "ZONED_TIMESTAMP" => "String",
        "UNIX_TIMESTAMP" => "Timestamp",
        "BYTES" => "Binary",
        _ => return Err(format!("Stoa has no type for {ty:?}")),
    };
    Ok(item.map_or(own.into(), |_| format!("Array<{own}>")))
}
