//! Parses one definition file.

use std::collections::btree_map::{BTreeMap, Entry};
use std::convert::Infallible;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use stoa_protocol::catalog::Definition;
use stoa_protocol::extension::Extended;

use super::about::{about, location};
use super::error::{DefinitionError, DefinitionErrors};
use super::extensions::extensions;
use super::fields::Diagnostics;
use super::kinds::{definition, history};
use super::node::Position;
use super::omissions::omissions;
use super::size::{ParsedSize, parse_document};

/// The maximum size of a definition file, enough for tens of thousands of features with descriptions.
pub const DEFINITIONS_BYTES_MAX: usize = 4 << 20;

/// The maximum number of documents in a definition file.
pub const DOCUMENTS_MAX: usize = 4_096;

/// Reads and parses a definition file. The path `-` does not mean standard input.
pub fn load_definitions(path: &Path) -> Result<Vec<Definition>, DefinitionErrors> {
    without_extensions(&path.display().to_string(), load_extended(path)?)
}

pub(super) fn load_extended(path: &Path) -> Result<Extended<Vec<Definition>>, DefinitionErrors> {
    let name = path.display().to_string();
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(DEFINITIONS_BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
    if let Err(error) = read {
        return Err(file_error(
            &name,
            format!("the file cannot be read: {error}"),
            "expected a file of YAML documents",
        ));
    }
    match std::str::from_utf8(&bytes) {
        Ok(text) => parse_extended(&name, text),
        // Truncation at the limit can split a character, but the size is the error that the user needs to see.
        Err(_) if bytes.len() > DEFINITIONS_BYTES_MAX => Err(too_large(&name)),
        Err(error) => {
            Err(file_error(&name, format!("the file is not UTF-8 at byte {}", error.valid_up_to()), "save it as UTF-8"))
        }
    }
}

/// Parses definitions, and returns them in file order. `file` names the text in messages. On failure, the error lists
/// all problems. Options that are stored as extensions are errors too: use [`parse_extended`] for those.
///
/// ```
/// let found = stoa_definitions::parse_definitions("shop.yaml", "kind: project\nname: shop\n").unwrap();
/// assert_eq!(found.len(), 1);
/// let errors = stoa_definitions::parse_definitions("shop.yaml", "kind: project\nnmae: shop\n").unwrap_err();
/// assert!(errors.to_string().starts_with("shop.yaml:2:1: document 1, nmae: unknown field"));
/// ```
pub fn parse_definitions(file: &str, text: &str) -> Result<Vec<Definition>, DefinitionErrors> {
    without_extensions(file, parse_extended(file, text)?)
}

/// As [`parse_definitions`], with extensions.
pub fn parse_extended(file: &str, text: &str) -> Result<Extended<Vec<Definition>>, DefinitionErrors> {
    let Ok(parsed) = parse_admitted(file, text, |_| Ok::<_, Infallible>(()));
    parsed
}

/// As [`parse_extended`], for a server. Before each step that needs more memory, `admit` receives the total and can
/// stop the parser with an error. Aliases can make that total far larger than the text.
pub fn parse_admitted<E>(
    file: &str,
    text: &str,
    mut admit: impl FnMut(ParsedSize) -> Result<(), E>,
) -> Result<Result<Extended<Vec<Definition>>, DefinitionErrors>, E> {
    if text.len() > DEFINITIONS_BYTES_MAX {
        return Ok(Err(too_large(file)));
    }
    // YAML accepts all three line endings.
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let documents = split_documents(&text);
    if documents.len() > DOCUMENTS_MAX {
        let problem = format!("the file has {} documents", documents.len());
        return Ok(Err(file_error(file, problem, &format!("the limit is {DOCUMENTS_MAX}; split it"))));
    }
    if documents.is_empty() {
        let expected = "expected documents with `kind`, separated by `---`";
        return Ok(Err(file_error(file, "the file has no definitions".into(), expected)));
    }
    let mut yaml_bytes = 0;
    let mut errors = Vec::new();
    let mut definitions: Vec<Definition> = Vec::new();
    let mut parsed = Extended::<()>::default();
    // The document that first defined each name, to report duplicates.
    let mut first: BTreeMap<String, usize> = BTreeMap::new();
    for (at, (lines_before, text)) in documents.into_iter().enumerate() {
        let mut diagnostics = Diagnostics { file, document: at + 1, lines_before, errors: &mut errors };
        let node = match parse_document(text, &mut yaml_bytes, &mut admit)? {
            Ok(node) => node,
            Err(error) => {
                let position = error.location().map_or(Position { line: 1, column: 1 }, Position::from);
                // Drop the parser's line number, which is relative to the document.
                let error = error.to_string();
                let why = error.rsplit_once(" at line ").map_or(error.as_str(), |(why, _)| why);
                diagnostics.add(position, "", format!("invalid YAML: {why}"), "");
                continue;
            }
        };
        if let Some(position) = node.find_overflow(&Vec::from_iter(text.lines())) {
            diagnostics.add(position, "", "the number is too large", "write .inf for infinity, or quote a string");
            continue;
        }
        let Some(found) = definition(&mut diagnostics, &node) else { continue };
        let metadata = about(&mut diagnostics, &node, &found);
        let history = history(&mut diagnostics, &node, &found);
        let location = location(&mut diagnostics, &node, &found);
        parsed.extensions.extend(found.subject().zip(extensions(&mut diagnostics, &node, &found)));
        parsed.omissions.extend(omissions(&node, &found));
        match first.entry(identity(&found)) {
            Entry::Occupied(first) => {
                let problem = format!("{} is already defined in document {}", first.key(), first.get());
                diagnostics.add(node.position, "name", problem, "define it once");
            }
            Entry::Vacant(new) => {
                new.insert(at + 1);
                definitions.push(found);
                definitions.extend(metadata.map(Definition::About));
                definitions.extend(history.map(Definition::History));
                definitions.extend(location.map(Definition::Location));
            }
        }
    }
    Ok(if errors.is_empty() { Ok(parsed.map(|()| definitions)) } else { Err(DefinitionErrors { errors }) })
}

/// Fails rather than lose options that the caller has no place for.
pub(super) fn without_extensions(
    file: &str,
    all: Extended<Vec<Definition>>,
) -> Result<Vec<Definition>, DefinitionErrors> {
    let Some((subject, extensions)) = all.extensions.first_key_value() else { return Ok(all.base) };
    let names = Vec::from_iter(extensions.fields().map(|(name, _)| name)).join(", ");
    Err(file_error(file, format!("{subject} has options ({names}) that this program cannot apply"), "use `stoa apply`"))
}

/// The name that must be unique within a file, as it appears in messages.
fn identity(definition: &Definition) -> String {
    match definition {
        Definition::Project(x) => format!("project {}", x.name),
        Definition::Entity(x) => format!("entity {}", x.name),
        Definition::Group(x) => format!("feature group {}/{}@{}", x.project, x.name, x.version),
        Definition::Grant(x) => {
            let features = x.features.join(", ");
            format!("the grant of {features} of {}/{}@{} to {}", x.project, x.group, x.version, x.to)
        }
        Definition::View(x) => format!("feature view {}/{}@{}", x.project, x.name, x.version),
        Definition::OnDemandView(x) => format!("feature view {}/{}@{}", x.view.project, x.view.name, x.view.version),
        Definition::Source(x) => format!("source {}", x.full_name()),
        Definition::About(x) => format!("metadata of {}", x.subject),
        Definition::Location(x) => format!("location of project {}", x.project),
        Definition::History(x) => format!("history of feature group {}", x.group),
    }
}

/// Splits a text into documents, each with the number of lines before it. Documents with only comments are dropped.
///
/// Each is parsed separately, so that an error in one does not hide those in the next. Splitting by lines is correct
/// because YAML forbids content, even in quotes, with a line that starts with `---` and whitespace (YAML 1.2.2, 9.1.2).
fn split_documents(text: &str) -> Vec<(usize, &str)> {
    let mut documents = Vec::new();
    let (mut start, mut start_line, mut at) = (0, 0, 0);
    for (line, content) in text.split_inclusive('\n').enumerate() {
        if content == "---" || content.strip_prefix("---").is_some_and(|rest| rest.starts_with([' ', '\t', '\r', '\n']))
        {
            documents.push((start_line, &text[start..at]));
            (start, start_line) = (at, line);
        }
        at += content.len();
    }
    documents.push((start_line, &text[start..]));
    documents.retain(|(_, text)| {
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        let text = text.strip_prefix("---").unwrap_or(text);
        text.lines().any(|line| !matches!(line.trim(), "" | "...") && !line.trim().starts_with('#'))
    });
    documents
}

fn too_large(file: &str) -> DefinitionErrors {
    file_error(file, "the file is too large".into(), &format!("the limit is {DEFINITIONS_BYTES_MAX} bytes; split it"))
}

fn file_error(file: &str, problem: String, expected: &str) -> DefinitionErrors {
    let (file, expected) = (file.to_owned(), expected.to_owned());
    let error =
        DefinitionError { file, document: 0, line: 0, column: 0, field: String::new(), problem, right: expected };
    DefinitionErrors { errors: vec![error] }
}

#[cfg(test)]
mod tests {
    use super::*;
    use stoa_protocol::catalog::{KeyGiven, OnExpired, Ttl};
    use stoa_protocol::key::KeyType;
    use stoa_protocol::limits::LATE_HORIZON_US_DEFAULT;
    use stoa_protocol::storage::Storage;
    use stoa_protocol::types::FeatureType;
    use stoa_protocol::unit::Unit;
    use stoa_protocol::value::Value;

    const GOOD: &str = r#"# the shop
kind: project
name: shop
description: optional
---
kind: entity
name: product_store
keys: [{name: product_id, type: Int64}, {name: store_id, type: Int64}]
partition_by: [product_id]
---
# only a comment
---
kind: feature_group
project: shop
name: product_activity
version: 1
description: what sells
entity: product_store
event_time: event_time
ttl: 30d
on_expired: serve_last
late_horizon: 1d
features:
  - {name: units_7d, type: Int32, description: units}
  - {name: department_share, type: "FixedArray<Float32, 16>"}
---
kind: grant
project: customers
group: household_profile@1
features: [age, income]
to: shop
--- # the view
kind: feature_view
project: shop
name: rank_products
version: 1
entities: [household, product_store]
features:
  - {group: shop/product_catalog@1, feature: department}
  - {group: customers/household_profile@1, feature: age, as: household_age}
"#;

    #[test]
    fn a_file_of_every_kind_is_read_in_order() {
        let found = parse_definitions("shop.yaml", GOOD).unwrap();
        let [
            Definition::Project(project),
            Definition::Entity(entity),
            Definition::Group(group),
            Definition::Grant(grant),
            Definition::View(view),
        ] = &found[..]
        else {
            panic!("{found:?}")
        };
        assert_eq!((project.name.as_str(), project.description.as_str()), ("shop", "optional"));
        assert_eq!((entity.partition_by, entity.key_types()), (1, vec![KeyType::Int64, KeyType::Int64]));
        assert_eq!((group.event_time.as_deref(), group.late_horizon_us), (Some("event_time"), 86_400_000_000));
        assert_eq!(group.ttl, Some(Ttl { after_us: 30 * 86_400_000_000, on_expired: OnExpired::ServeLast }));
        assert_eq!(group.features[1].ty, FeatureType::FixedArray { items: 16 });
        assert_eq!((grant.group.as_str(), grant.version, grant.features.len()), ("household_profile", 1, 2));
        assert_eq!(view.features[1].alias.as_deref(), Some("household_age"));
    }

    #[test]
    fn numeric_time_columns_can_declare_a_unit() {
        let text = "kind: feature_group\nproject: p\nname: g\nversion: 1\nentity: e\nevent_time: {column: Event Time, unit: ms}\n\
                    features:\n- {name: seen, type: Timestamp, unit: date}\n- {name: n, type: Int64}\n";
        let found = parse_definitions("x", text).unwrap();
        let [Definition::Group(group)] = &found[..] else { panic!("{found:?}") };
        assert_eq!((group.event_time.as_deref(), group.event_time_unit), (Some("Event Time"), Some(Unit::Millis)));
        assert_eq!([group.features[0].unit, group.features[1].unit], [Some(Unit::Date), None]);
        let found = parse_definitions("x", &text.replace(", unit: ms", "")).unwrap();
        let Definition::Group(group) = &found[0] else { panic!("{found:?}") };
        assert_eq!((group.event_time.as_deref(), group.event_time_unit), (Some("Event Time"), None));
        for (old, new, wanted) in [
            ("unit: ms", "unit: hours", "event_time.unit: the time unit is \"hours\"; expected s, ms, us, ns or date"),
            ("column: Event Time, ", "", "event_time.column: the field is missing; expected the name of a file column"),
            ("unit: ms", "units: ms", "event_time.units: unknown field; valid fields are column, unit"),
            (
                "type: Int64",
                "type: Int64, unit: s",
                "the unit of a feature is s of n, which is Int64; expected a unit only on a Timestamp feature",
            ),
        ] {
            let message = parse_definitions("x", &text.replace(old, new)).unwrap_err().to_string();
            assert!(message.contains(wanted), "{message}\nshould have\n{wanted}");
        }
    }

    #[test]
    fn entities_of_a_view_have_roles_and_features_say_whose_they_are() {
        let text = r#"
kind: feature_view
project: shop
name: order
version: 1
entities:
  - product
  - {entity: user, as: buyer}
  - entity: user
    as: seller
    keys: {user_id: seller_id}
features:
  - {group: shop/stats@1, feature: rating, of: buyer, as: buyer_rating}
  - {group: shop/stats@1, feature: rating, of: seller, as: seller_rating}
  - {group: shop/stock@1, feature: pieces}
"#;
        let found = parse_definitions("x", text).unwrap();
        let [Definition::View(view)] = &found[..] else { panic!("{found:?}") };
        let names: Vec<&str> = view.entities.iter().map(|entity| entity.name()).collect();
        assert_eq!(names, ["product", "buyer", "seller"]);
        let given = KeyGiven { key: "user_id".into(), given: "seller_id".into() };
        assert_eq!((&view.entities[1].keys, &view.entities[2].keys), (&vec![], &vec![given]));
        let of: Vec<_> = view.features.iter().map(|feature| feature.of.as_deref()).collect();
        assert_eq!(of, [Some("buyer"), Some("seller"), None]);
        for (old, new, wanted) in [
            (
                "as: buyer}\n",
                "as: product}\n",
                "entities[1]: product is listed twice; list it once, or give each occurrence its own role",
            ),
            ("  - product\n", "  - 7\n", "entities[0]: found the number 7; expected a mapping with entity, as, keys"),
            ("  - product\n", "  - Product\n", "entities[0]: the name of an entity is \"Product\""),
            (
                "{user_id: seller_id}",
                "[user_id]",
                "entities[2].keys: found a list of 1 items; expected a mapping from the entity's key columns",
            ),
            ("{user_id: seller_id}", "{user_id: 7}", "keys.user_id: found the number 7"),
            ("{user_id: seller_id}", "{user_id: Seller ID}", "keys.user_id: the name of a key column is \"Seller ID\""),
            ("of: seller", "of: [seller]", "features[1].of: found a list of 1 items"),
        ] {
            let message = parse_definitions("x", &text.replacen(old, new, 1)).unwrap_err().to_string();
            assert!(message.contains(wanted), "{message}\nshould have\n{wanted}");
        }
    }

    #[test]
    fn optional_fields_have_defaults() {
        let text = "kind: entity\nname: e\nkeys:\n- name: a\n  type: String\n- name: b\n  type: Date\n---\nkind: \
                    feature_group\nproject: p\nname: g\nversion: 1\nentity: e\nevent_time: none\nfeatures: [{name: x, \
                    type: Bool}]\n...\n";
        let found = parse_definitions("x", text).unwrap();
        let [Definition::Entity(entity), Definition::Group(group)] = &found[..] else { panic!("{found:?}") };
        assert_eq!(entity.partition_by, 2);
        assert_eq!((&group.event_time, group.late_horizon_us), (&None, LATE_HORIZON_US_DEFAULT));
        assert_eq!(group.ttl, None);
        let found = parse_definitions("x", &text.replace("event_time: none", "ttl: 1h")).unwrap();
        let Definition::Group(group) = &found[1] else { panic!("{found:?}") };
        assert_eq!(group.ttl, Some(Ttl { after_us: 3_600_000_000, on_expired: OnExpired::Expire }));
    }

    #[test]
    fn nan_and_infinities_have_their_yaml_spellings_and_no_number_overflows() {
        let default = |ty: &str, literal: &str| {
            let head = "kind: feature_group\nproject: p\nname: g\nversion: 1\nentity: e\nfeatures:\n";
            let text = format!("{head}  - {{name: x, description: é, type: '{ty}', default: {literal}}}");
            let found = parse_definitions("f.yaml", &text).ok()?;
            let [Definition::Group(group)] = &found[..] else { panic!("{found:?}") };
            let feature = &group.features[0];
            Some(Value::decode(feature.ty, feature.default.as_ref().unwrap()).unwrap().to_string())
        };
        for (ty, literal, expected) in [
            ("Float64", ".nan", Some("NaN")),
            ("Float32", ".inf", Some("inf")),
            ("Float64", "-.Inf", Some("-inf")),
            ("Float64", "&top +.inf", Some("inf")),
            // The default of an array is JSON, which has no such numbers.
            ("Array<Float64>", "[.NAN]", None),
            ("Int64", ".inf", None),
            ("Json", ".nan", None),
            ("Float64", "1e999", None),
            ("Float64", "&low -.5e999", None),
            ("String", "12e34567", None),
        ] {
            assert_eq!(default(ty, literal).as_deref(), expected, "{ty} {literal}");
        }
    }

    #[test]
    fn aliases_storage_and_defaults_of_every_type_are_parsed() {
        let text = r#"
kind: feature_group
project: p
name: g
version: 1
entity: e
features:
  - {name: a, type: Int16, default: -5, aliases: [aa, "A (in EUR)", A]}
  - {name: b, type: Float32, default: 0.1}
  - {name: c, type: String, default: ""}
  - {name: d, type: Date, default: "1970-01-02"}
  - {name: e, type: "FixedArray<Float32, 2>", default: [0, 1.5]}
  - {name: f, type: "Array<String>", default: [x, "y"]}
  - {name: g, type: Json, default: "{}"}
  - {name: h, type: "Decimal128(2)", default: 1.25}
  - {name: i, type: Bool, default: false}
  - {name: j, type: Bool, dropped: true}
  - {name: k, type: Float32, storage: float16, default: 0.1}
  - {name: l, type: "FixedArray<Float32, 2>", storage: int8_scaled}
  - {name: m, type: "FixedArray<Float32, 2>", storage: float16}
"#;
        let found = parse_definitions("x", text).unwrap();
        let [Definition::Group(group)] = &found[..] else { panic!("{found:?}") };
        let defaults = group.features.iter().filter_map(|feature| {
            let bytes = feature.default.as_ref()?;
            Some(Value::decode(feature.ty, bytes).unwrap().to_string())
        });
        assert!(defaults.eq([
            "-5",
            "0.1",
            "",
            "1970-01-02",
            "[0, 1.5]",
            "[\"x\", \"y\"]",
            "{}",
            "125",
            "false",
            "0.1"
        ]));
        let storages: Vec<_> = group.features[9..].iter().map(|feature| feature.storage).collect();
        assert_eq!(storages, [None, Some(Storage::Float16), Some(Storage::Int8Scaled), Some(Storage::Float16)]);
        assert_eq!(group.features[0].aliases, ["aa", "A (in EUR)", "A"]);
        assert_eq!(group.features.iter().filter(|feature| feature.dropped).count(), 1);
    }

    #[test]
    fn lines_may_end_as_on_any_system() {
        let text = "kind: project\nname: shop\n---\nkind: project\nname: crm\n";
        for end in ["\r\n", "\r"] {
            assert_eq!(
                parse_definitions("f.yaml", &text.replace('\n', end)).unwrap(),
                parse_definitions("f.yaml", text).unwrap()
            );
        }
    }

    #[test]
    fn all_errors_of_a_file_are_reported_with_document_line_and_field() {
        let text = "kind: table\nname: x\n---\nkind: entity\nname: Bad\nkeys: [{name: a, type: Float32}, {name: b}]\n---\nkind: \
                    project\nnam: shop\n---\nkind: [\n---\nkind: project\nname: 7\n";
        let errors = parse_definitions("f.yaml", text).unwrap_err();
        let messages: Vec<String> = errors.errors.iter().map(ToString::to_string).collect();
        let wanted = [
            "f.yaml:1:7: document 1, kind: the string \"table\" is not a valid kind; expected project, entity",
            "f.yaml:5:7: document 2, name: the name of an entity is \"Bad\"; expected 1 to 64 characters (a-z",
            "f.yaml:6:24: document 2, keys[0].type: a key column's type is \"Float32\"; expected Bool, Int8",
            "f.yaml:6:34: document 2, keys[1].type: the field is missing; expected Bool, Int8",
            "f.yaml:9:1: document 3, nam: unknown field; valid fields are kind, name, description",
            "f.yaml:8:1: document 3, name: the field is missing; expected a string",
            "document 4: invalid YAML",
            "f.yaml:14:7: document 5, name: found the number 7; expected a string",
        ];
        assert_eq!(messages.len(), wanted.len(), "{messages:#?}");
        for (messages, wanted) in messages.iter().zip(wanted) {
            assert!(messages.contains(wanted), "{messages}\nshould have\n{wanted}");
        }
    }

    #[test]
    fn each_error_says_what_was_expected() {
        let group = |changes: &str| {
            format!(
                "kind: feature_group\nproject: p\nname: g\nversion: 1\nentity: e\nfeatures: [{{name: x, type: Bool}}]\n{changes}"
            )
        };
        let view = |feature: &str| {
            format!("kind: feature_view\nproject: p\nname: v\nversion: 1\nentities: [e]\nfeatures:\n- {feature}\n")
        };
        let two_keys = "kind: entity\nname: e\nkeys: [{name: a, type: Int64}, {name: b, type: Int64}]\n";
        let cases = [
            (
                format!("{two_keys}partition_by: [b]\n"),
                "[b] is not a prefix of the key columns; expected the leading columns of [a, b]",
            ),
            (format!("{two_keys}partition_by: []\n"), "found a list of 0 items; expected a list of 1 to 8 items"),
            (two_keys.replace("name: b", "name: a"), "a key column is a; expected a unique name"),
            (group("late_horizon: 7\n"), "found the number 7; expected an integer followed by s, m, h or d"),
            (group("late_horizon: 7w\n"), "found the string \"7w\""),
            (
                group("ttl: 0s\n"),
                "ttl: found the string \"0s\"; expected an integer followed by s, m, h or d, from 1s to 3650d",
            ),
            (group("ttl: 3651d\n"), "ttl: found the string \"3651d\""),
            (group("ttl: 7\n"), "ttl: found the number 7"),
            (group("ttl: 7d\non_expired: keep\n"), "on_expired: found the string \"keep\"; expected expire"),
            (
                group("on_expired: expire\n"),
                "on_expired: the feature group has no ttl, so rows never expire; set a ttl",
            ),
            (group("").replace("version: 1", "version: 0"), "found the number 0; expected a positive integer"),
            (group("").replace("Bool", "Boolean"), "a feature type is \"Boolean\""),
            (group("").replace("Bool", "\"FixedArray<Float32, 0>\""), "the length of a FixedArray is 0"),
            (group("").replace("x, type: Bool", "x, type: Bool}, {name: x, type: Bool"), "x is listed twice"),
            (group("").replace("Bool", "Int8, default: 300"), "features[0].default"),
            (
                group("").replace("Bool", "Bool, default: {a: 1}"),
                "found a mapping of 1 fields; expected a value of type Bool",
            ),
            (group("").replace("Bool", "Json, default: '{'"), "is not valid JSON; expected a value of type Json"),
            (group("").replace("Bool", "Int32, default: ''"), "found the string \"\"; expected a value of type Int32"),
            (group("").replace("Bool", "Bool, dropped: 1"), "found the number 1; expected true or false"),
            (
                group("").replace("Bool", "Float32, storage: half"),
                "features[0].storage: the storage format is \"half\"; expected float16 or int8_scaled",
            ),
            (group("").replace("Bool", "Float32, storage: 16"), "found the number 16; expected float16 or int8_scaled"),
            (
                group("").replace("Bool", "Float64, storage: float16"),
                "the storage of a feature is float16 for Float64; expected a feature of type Float32 or FixedArray",
            ),
            (
                group("").replace("Bool", "Float32, storage: int8_scaled"),
                "int8_scaled for Float32; expected a feature of type FixedArray with at least 2 items",
            ),
            (
                group("").replace("Bool", "Float32, storage: float16, default: 70000"),
                "features[0].default: the value is 70000.0, but float16 only stores values up to 65504.0",
            ),
            (group("").replace("Bool", "Bool, aliases: [x]"), "a feature is x; expected a unique name"),
            (
                group("").replace("Bool", "Bool, aliases: [Total Spend, TOTAL]}, {name: total, type: Bool"),
                "a feature is total; expected a unique name (case-insensitive)",
            ),
            (group("").replace("Bool", "Bool, aliases: [' ']"), "a feature alias is \" \"; expected a string of 1 to"),
            (
                group("").replace("name: x", "name: TOTAL_SPEND"),
                "features[0].name: the name of a feature is \"TOTAL_SPEND\", but names may contain only \
                 a-z, 0-9 and _; use `name: total_spend`",
            ),
            (group("").replace("name: x", "name: Total Spend"), "also matches a file column named \"Total Spend\""),
            (group("").replace("name: x", "name: 7_days"), "is \"7_days\"; expected 1 to 64 characters (a-z"),
            (two_keys.replace("name: b", "name: Customer ID"), "use `name: customer_id`"),
            (group("").replace("entity: e\n", ""), "entity: the field is missing"),
            (view("{group: g@1, feature: f}"), "project/name@version"),
            (view("{group: p/g@1, feature: f, as: F}"), "features[0].as"),
            (view("{group: p/g@1, feature: f}\n- {group: q/g@1, feature: f}"), "rename it with `as`"),
            ("kind: grant\nproject: p\ngroup: g\nfeatures: [f]\nto: q\n".into(), "name@version"),
            ("kind: grant\nproject: p\ngroup: g@1\nfeatures: [f, f]\nto: q\n".into(), "f is listed twice"),
            (
                "kind: project\nname: a\n---\nkind: project\nname: a\n".into(),
                "project a is already defined in document 1",
            ),
            ("kind: project\nname: a\nname: b\n".into(), "duplicate"),
            ("- kind\n".into(), "the document is a list"),
            ("name: x\n".into(), "kind: the field is missing"),
            ("# nothing\n".into(), "the file has no definitions"),
        ];
        for (text, wanted) in cases {
            let message = parse_definitions("f.yaml", &text).expect_err(&text).to_string();
            assert!(message.contains(wanted), "{message}\nshould have\n{wanted}");
        }
    }

    #[test]
    fn a_row_that_is_too_wide_is_refused() {
        let features: Vec<String> =
            (0..5).map(|n| format!("{{name: f{n}, type: \"FixedArray<Float32, 4096>\"}}")).collect();
        let text = format!(
            "kind: feature_group\nproject: p\nname: g\nversion: 1\nentity: e\nfeatures: [{}]\n",
            features.join(", ")
        );
        let message = parse_definitions("f.yaml", &text).unwrap_err().to_string();
        assert!(message.contains("the row size in bytes is 81920"), "{message}");
    }

    #[test]
    fn size_documents_and_errors_are_bounded() {
        let large = " ".repeat(DEFINITIONS_BYTES_MAX + 1);
        assert!(parse_definitions("f", &large).unwrap_err().to_string().contains("too large"));
        let many = "---\nkind: x\n".repeat(DOCUMENTS_MAX + 1);
        assert!(parse_definitions("f", &many).unwrap_err().to_string().contains("4097 documents"));
        let wrong = "---\nkind: x\n".repeat(500);
        assert_eq!(parse_definitions("f", &wrong).unwrap_err().errors.len(), 100);
    }

    #[test]
    fn a_file_that_cannot_be_read_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x.yaml");
        assert!(load_definitions(&path).unwrap_err().to_string().contains("x.yaml: the file cannot be read"));
        std::fs::write(&path, b"kind: \xff").unwrap();
        assert!(load_definitions(&path).unwrap_err().to_string().contains("not UTF-8 at byte 6"));
        std::fs::write(&path, GOOD).unwrap();
        assert_eq!(load_definitions(&path).unwrap().len(), 5);
    }
}
