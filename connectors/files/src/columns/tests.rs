use super::*;
use crate::options::{ColumnMap, TextOptions};

fn group() -> FeatureGroup {
    let keys = [("id", KeyType::Int64), ("store", KeyType::String)];
    let features = [("a", FeatureType::Int32), ("b", FeatureType::Timestamp)];
    let mut group = FeatureGroup::simple(1, "g", &keys, &features);
    group.event_time = Some("b".into());
    group
}

fn resolve_in(group: &FeatureGroup, names: &[&str], options: &LoadOptions) -> Result<Columns, String> {
    let columns =
        FileColumns { names: names.iter().map(|name| (*name).to_owned()).collect(), ..FileColumns::default() };
    Columns::resolve(Path::new("f.csv"), &columns, group, options).map_err(|error| error.to_string())
}

fn options(unknown_columns: UnknownColumns, map: &[&str]) -> LoadOptions {
    let map: Vec<ColumnMap> = map.iter().map(|map| map.parse().unwrap()).collect();
    LoadOptions { unknown_columns, map, ..LoadOptions::new(0) }
}

fn resolve(names: &str, unknown: UnknownColumns) -> Result<Columns, String> {
    resolve_in(&group(), &names.split(' ').collect::<Vec<_>>(), &options(unknown, &[]))
}

/// The file positions of the keys, the event time and the features.
fn positions(columns: &Columns) -> (Vec<usize>, Option<usize>, Vec<(u16, usize)>) {
    (
        columns.keys.iter().map(|key| key.column).collect(),
        columns.event_time.as_ref().map(|(_, column)| *column),
        columns.features.iter().map(|feature| (feature.feature, feature.column)).collect(),
    )
}

#[test]
fn columns_are_found_by_name_in_any_order() {
    let columns = resolve("b store x id a", UnknownColumns::Ignore).unwrap();
    assert_eq!(positions(&columns), (vec![3, 1], Some(0), vec![(0, 4), (1, 0)]));
    assert_eq!(columns.ignored, ["x"]);
    assert_eq!(columns.read(), [0, 1, 3, 4]);
    assert_eq!(resolve("b store id", UnknownColumns::Refuse).unwrap().features.len(), 1, "a partial row");
}

#[test]
fn aliases_match_columns_and_dropped_features_do_not() {
    let mut group = group();
    group.features[0].aliases.push("aa".into());
    group.features[1].dropped = true;
    group.event_time = None;
    let resolve =
        |names: &str, unknown| resolve_in(&group, &names.split(' ').collect::<Vec<_>>(), &options(unknown, &[]));
    let columns = resolve("id store b aa", UnknownColumns::Ignore).unwrap();
    assert_eq!(positions(&columns).2, [(0, 3)]);
    assert_eq!(columns.ignored, ["b"]);
    assert_eq!(positions(&resolve("id store AA", UnknownColumns::Refuse).unwrap()).2, [(0, 2)]);
    assert_eq!(resolve("id store b aa", UnknownColumns::Refuse).unwrap().extra, ["b"]);
    let message = resolve("id store b", UnknownColumns::Refuse).unwrap_err();
    assert!(message.contains("has no columns b; its columns are id, store, a, aa"), "{message}");
    let message = resolve("id store a aa", UnknownColumns::Refuse).unwrap_err();
    assert!(message.contains("column a or aa appears twice in the file"), "{message}");
}

#[test]
fn names_are_matched_as_people_and_warehouses_spell_them() {
    let keys = [("customer_id", KeyType::Int64)];
    let mut group = FeatureGroup::simple(1, "g", &keys, &[("total_spend", FeatureType::Float64)]);
    group.event_time = Some("event_time".into());
    for names in [
        ["CUSTOMER_ID", "EVENT_TIME", "TOTAL_SPEND"],
        ["Customer ID", "Event Time", "Total Spend"],
        ["customer - id", "event__time", "Total  Spend"],
        [" customer-id", "event_time ", "_total-spend_"],
        ["\u{feff}customer_id", "Event\u{a0}time", "total_spend"],
    ] {
        let columns = resolve_in(&group, &names, &options(UnknownColumns::Refuse, &[])).unwrap();
        assert_eq!(positions(&columns), (vec![0], Some(1), vec![(0, 2)]), "{names:?}");
        assert_eq!(columns.features[0].name, names[2], "messages have the names of the file");
    }
}

#[test]
fn an_exact_name_takes_precedence_over_a_similar_one() {
    let group = FeatureGroup::simple(1, "g", &[("id", KeyType::Int64)], &[("spend", FeatureType::Float64)]);
    let columns = resolve_in(&group, &["Spend", "spend", "id"], &options(UnknownColumns::Ignore, &[])).unwrap();
    assert_eq!((positions(&columns).2, columns.ignored), (vec![(0, 1)], vec!["Spend".to_owned()]));
}

#[test]
fn the_number_of_separators_decides_between_similar_names() {
    let features = [("a_b", FeatureType::Int8), ("a__b", FeatureType::Int8)];
    let group = FeatureGroup::simple(1, "g", &[("id", KeyType::Int64)], &features);
    let resolve = |names: &[&str], map: &[&str]| {
        resolve_in(&group, names, &options(UnknownColumns::Ignore, map)).map(|columns| positions(&columns).2)
    };
    assert_eq!(resolve(&["id", "A__B", "A_B", "a - b"], &[]), Ok(vec![(0, 2), (1, 1)]));
    assert_eq!(resolve(&["id", "A__B"], &[]), Ok(vec![(1, 1)]));
    assert_eq!(resolve(&["id", "x - y"], &["x_y=a_b"]), Ok(vec![(0, 1)]));
    assert!(resolve(&["id", "a - b"], &[]).unwrap_err().contains("matches both a_b and a__b"));
}

#[test]
fn ambiguous_matches_are_rejected() {
    let features = [("unit_price", FeatureType::Float64), ("unit__price", FeatureType::Float64)];
    let one = FeatureGroup::simple(1, "g", &[("id", KeyType::Int64)], &features[..1]);
    let none = options(UnknownColumns::Refuse, &[]);
    let message = resolve_in(&one, &["id", "Unit Price", "UNIT_PRICE"], &none).unwrap_err();
    let wanted = "columns \"Unit Price\" and \"UNIT_PRICE\" both match unit_price; choose one with --map \"Unit \
         Price=unit_price\"";
    assert!(message.contains(wanted), "{message}");
    let specified = options(UnknownColumns::Ignore, &["UNIT_PRICE=unit_price"]);
    assert_eq!(positions(&resolve_in(&one, &["id", "Unit Price", "UNIT_PRICE"], &specified).unwrap()).2, [(0, 2)]);
    let mut two = one.clone();
    two.features[0].aliases.push("price".into());
    two.entity.keys[0].name = "Price".into();
    let message = resolve_in(&two, &["PRICE"], &none).unwrap_err();
    assert!(message.contains("column \"PRICE\" matches both Price and price; choose one"), "{message}");
}

#[test]
fn a_unit_applies_only_to_time_columns_under_either_name() {
    let resolve = |units: &[&str]| {
        let mut options = options(UnknownColumns::Refuse, &["Seen at=b"]);
        options.text.units = units.iter().map(|unit| TextOptions::parse_unit(unit).unwrap()).collect();
        resolve_in(&group(), &["id", "store", "a", "Seen at"], &options)
    };
    for name in ["Seen at=ms", "seen_at=ms", "b=ms"] {
        let columns = resolve(&[name]).unwrap();
        let specified = Some(DeclaredUnit::ByCaller(Unit::Millis));
        assert_eq!((columns.event_time_unit, columns.features[1].unit), (specified, specified));
    }
    for (units, wanted) in [
        (&["a=ms"][..], "--unit \"a=ms\": not a date or timestamp column; expected one of: Seen at"),
        (&["seenat=s"], "--unit \"seenat=s\": not a date or timestamp column (did you mean Seen at?)"),
        (&["b=s", "Seen at=ms"], "--unit \"Seen at=ms\": conflicts with unit s, also specified for this column"),
    ] {
        let message = resolve(units).unwrap_err();
        assert!(message.contains(wanted), "{message}");
    }
}

#[test]
fn a_mapping_takes_precedence_over_the_column_name() {
    let resolve = |map: &[&str]| {
        resolve_in(&group(), &["Kunde", "store", "b", "a", "old a"], &options(UnknownColumns::Ignore, map))
    };
    let columns = resolve(&["kunde=id", "old a=a"]).unwrap();
    assert_eq!(positions(&columns), (vec![0, 1], Some(2), vec![(0, 4), (1, 2)]));
    assert_eq!(columns.ignored, ["a"]);
    for (map, wanted) in [
        (&["Kunde=ids"][..], "test/g@1 has no column ids (did you mean id?); its columns are id, store, b, a, b"),
        (
            &["Kunden=id"],
            "the file has no column Kunden (did you mean Kunde?); its columns are Kunde, store, b, a, old a",
        ),
        (&["Kunde=id", "a=id"], "--map \"a=id\": another column is already mapped to id"),
    ] {
        let message = resolve(map).unwrap_err();
        assert!(message.contains(wanted), "{message}\nshould have\n{wanted}");
    }
    let strict = options(UnknownColumns::Refuse, &["b net=b"]);
    let message = resolve_in(&group(), &["id", "store", "b", "b net"], &strict).unwrap_err();
    assert!(message.contains("has no columns b (--map assigns that name to b net); its columns are"), "{message}");
}

#[test]
fn columns_that_tools_add_are_ignored_silently() {
    let names = ["", "id", "store", "b", "__index_level_0__", "a"].map(str::to_owned).to_vec();
    let columns = FileColumns { names, added: [4].into(), ..FileColumns::default() };
    let found = Columns::resolve(Path::new("f"), &columns, &group(), &LoadOptions::new(0)).unwrap();
    assert_eq!(found.ignored, ["column 1 (unnamed)", "__index_level_0__"]);
    assert!(found.extra.is_empty());
    let keyed = FileColumns { added: [1, 2].into(), ..columns };
    let found = Columns::resolve(Path::new("f"), &keyed, &group(), &LoadOptions::new(0)).unwrap();
    assert_eq!(found.extra, ["__index_level_0__"]);
}

#[test]
fn wrong_columns_are_named() {
    for (names, wanted) in [
        ("id a b", "key column store is missing; the columns of the file are id, a, b"),
        ("id shop_store a b", "id, shop_store, a, b. If it is one of them, use --map \"COLUMN=store\""),
        ("id stores a b", ". If you meant stores, use --map \"stores=store\""),
        ("id store a", "event time column b is missing"),
        ("id store b c", "test/g@1 has no columns c; its columns are id, store, b, a, b"),
        ("id store b store_", "test/g@1 has no columns store_ (did you mean store?); its columns are"),
        ("id store a b a", "column a appears twice in the file"),
    ] {
        let message = resolve(names, UnknownColumns::Refuse).unwrap_err();
        assert!(message.contains(wanted), "{message}\nshould have\n{wanted}");
    }
    let mut group = group();
    group.event_time = None;
    let message = resolve_in(&group, &["id", "store"], &options(UnknownColumns::Refuse, &[])).unwrap_err();
    assert!(message.contains("no features of test/g@1; expected at least one of: a, b"), "{message}");
}
