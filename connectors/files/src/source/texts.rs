//! Tests for CSV text that is easy to misinterpret.

use super::tests::{NOW, group, write};
use super::*;
use stoa_protocol::key::{KeyType, decode_key};

/// Describes the result of reading a CSV file: its rows, row errors and notes, or why it is rejected.
fn outcome(key: (&str, KeyType), features: &[(&str, &str)], event_time: Option<&str>, text: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let (path, group) = (write(&dir, "f.csv", text), group(&[key], features, event_time));
    let source = match SourceFile::open(&path, &group, LoadOptions::new(NOW)) {
        Ok(source) => source,
        Err(error) => return error.to_string(),
    };
    let mut outcome = Vec::new();
    for chunk in source.chunks(100).unwrap().map(Result::unwrap) {
        let key = |row: &crate::LoadRow| decode_key(&group.entity.key_types(), &row.key).unwrap().remove(0);
        outcome.extend(chunk.rows.iter().map(|row| format!("{:?} {:?}", key(row), row.values)));
        outcome.extend(chunk.bad.iter().map(|bad| format!("line {}: {}", bad.line, bad.reason)));
    }
    outcome.extend(source.notes().iter().map(|note| format!("note: {note}")));
    outcome.join("\n")
}

#[test]
fn invalid_and_spreadsheet_rounded_numbers_make_bad_rows() {
    let (id, cut) = (("id", KeyType::Int64), "it appears to have been rounded by a spreadsheet");
    for (ty, event_time, text, wanted) in [
        ("Int64", None, "id,a\n1,100-249\n", "line 2: column a: \"100-249\" is not a value of type Int64"),
        ("Int64", None, "id,a\n12-345,1\n", "line 2: key column id: \"12-345\" is not a key of type Int64"),
        ("Int64", Some("at"), "id,a,at\n1,5,1.59934E+12\n", cut),
        ("Timestamp", None, "id,a\n1,1.59934E+12\n", cut),
        ("Decimal128(2)", None, "id,a\n1,1.59934E+12\n", cut),
        ("Timestamp", None, "id,a\n1,1.5993E12\n", "Int(1) [Timestamp(1599300000000000)]"),
        ("Float64", None, "id,a\n1,\"1,789\"\n2,\"1,659\"\n", "\"1,789\" could be 1789 or 1.789; specify --decimal"),
        ("Date", None, "id,a\n1,1-10-2024\n2,2-11-2024\n", "specify --dates day-first or month-first"),
        ("Date", None, "id,a\n1,23/01/01\n2,23/02/01\n3,24/03/01\n", "--dates"),
        ("Binary", None, "id,a\n1,\\x\n2,\\x0a\n3,\n", "Int(1) [Binary([])]\nInt(2) [Binary([10])]\nInt(3) [Null]"),
    ] {
        let outcome = outcome(id, &[("a", ty)], event_time, text);
        assert!(outcome.contains(wanted), "{text}{outcome}\nshould have\n{wanted}");
    }
}

#[test]
fn texts_keep_their_blanks_unless_the_header_has_them_too() {
    let (key, features) = (("name", KeyType::String), [("a", "Int64"), ("b", "String")]);
    for (text, wanted) in [
        (
            "name,a,b\r\nAnn , 1, x\r\nAnn,2 ,x \r\n",
            "String(\"Ann \") [Int(1), String(\" x\")]\nString(\"Ann\") [Int(2), String(\"x \")]",
        ),
        (
            "name, a, b\nAnn , 1, x \n",
            "String(\"Ann \") [Int(1), String(\"x \")]\nnote: whitespace around fields is trimmed, because the column \
             names are padded too",
        ),
        // If every field is quoted, the quotes do not distinguish empty strings from nulls.
        ("\"name\",\"a\",\"b\"\n\"Ann\",\"1\",\"\"\n", "String(\"Ann\") [Int(1), Null]"),
        ("\"name\",\"a\",\"b\"\n\"Ann\",1,\"\"\n", "String(\"Ann\") [Int(1), String(\"\")]"),
    ] {
        assert_eq!(outcome(key, &features, None, text), wanted, "{text}");
    }
}

#[test]
fn data_rows_are_never_skipped_as_annotations() {
    let (id, features) = (("id", KeyType::Int64), [("a", "Int64"), ("b", "String")]);
    let null = "key column id: the key is null";
    for (text, wanted) in [
        ("id,a\n1,5\n,6\n,7\n", format!("Int(1) [Int(5)]\nline 3: {null}\nline 4: {null}")),
        ("id,a\n,6\n,7\n1,5\n", format!("Int(1) [Int(5)]\nline 2: {null}\nline 3: {null}")),
        ("id,a\n,6\n,7\n", format!("line 2: {null}\nline 3: {null}")),
        (
            "id,a\n,EUR\n1,5\n,5\n",
            "Int(1) [Int(5)]\nnote: skipped line 2 above the data rows: \"EUR\"\nnote: skipped line 4 below the data \
             rows: \"5\""
                .into(),
        ),
        // A second header in concatenated files.
        (
            "id,a\n1,5\n2,6\nid,a,b\n3,7,Graz\n",
            "Int(1) [Int(5)]\nInt(2) [Int(6)]\nline 5: 3 fields where the header has 2".into(),
        ),
        ("id,a\nid,a,b\n3,7,Graz\n", "Int(3) [Int(7), String(\"Graz\")]\nnote: skipped line 1 above".into()),
        (
            "id,a,\n1,5,checked by Bob\n2,6,\n",
            "Int(1) [Int(5)]\nInt(2) [Int(6)]\nnote: line 2 has a value in an unnamed column, which is ignored: \
             \"checked by Bob\""
                .into(),
        ),
        ("id,a,\n1,5,6,\n", "line 2: 4 fields where the header has 2".into()),
        ("1,5,x\n2,6,y\n", "None of them is a column of test/g@1: if they are values, the file has no header".into()),
    ] {
        let outcome = outcome(id, &features, None, text);
        assert!(outcome.contains(&wanted), "{text}{outcome}\nshould have\n{wanted}");
    }
}

#[test]
fn a_row_without_a_key_is_distinguished_from_totals_and_notes() {
    let (id, features) = (("id", KeyType::Int64), [("brand", "String"), ("price", "Float64")]);
    let null = "key column id: the key is null";
    for (text, wanted) in [
        ("id,brand\n1,Acme\n,Bosch\n", format!("Int(1) [String(\"Acme\")]\nline 3: {null}")),
        ("id,brand\n,Acme\n1,Bosch\n", format!("Int(1) [String(\"Bosch\")]\nline 2: {null}")),
        ("id;brand;price\n1;Acme;2,5\n;Bosch;3,5\n", format!("line 3: {null}")),
        ("id,brand,price\n1,Acme,2.5\n,,2.5\n", "note: skipped line 3 below the data rows: \"2.5\"".into()),
        ("id,brand,price\n,text,EUR\n1,Acme,2.5\n", "note: skipped line 2 above the data rows: \"text, EUR\"".into()),
        (
            "id,brand,price\n1,Acme,2.5\n,Total:,2.5\n",
            "note: skipped line 3 below the data rows: \"Total:, 2.5\"".into(),
        ),
        (
            "brand,id\nAcme,1\nSource: the shop\n",
            "note: skipped line 3 below the data rows: \"Source: the shop\"".into(),
        ),
    ] {
        let outcome = outcome(id, &features, None, text);
        assert!(outcome.contains(&wanted), "{text}{outcome}\nshould have\n{wanted}");
    }
}

#[test]
fn a_continuation_line_is_not_a_key() {
    // An unquoted string contains a line break.
    let text = "sku,comment\na,first line\nsecond line\nb,x\n";
    let outcome = outcome(("sku", KeyType::String), &[("comment", "String")], None, text);
    assert!(outcome.contains("line 3: 1 fields where the header has 2"), "{outcome}");
}

#[test]
fn totals_are_skipped_in_any_language() {
    let (id, name) = (("id", KeyType::Int64), ("id", KeyType::String));
    let below = |text: &str| format!("note: skipped line 3 below the data rows: {text:?}");
    for (key, event_time, text, wanted) in [
        (id, Some("at"), "id,a,at\n1,5,2020-01-01\nGesamtergebnis,5,\n", below("Gesamtergebnis, 5")),
        (id, Some("at"), "id,a,at\n1,5,2020-01-01\nDurchschnitt,5,\n", below("Durchschnitt, 5")),
        (
            name,
            Some("at"),
            "id,a,at\nx,5,2020-01-01\nTotal g\u{e9}n\u{e9}ral,5,\n",
            below("Total g\u{e9}n\u{e9}ral, 5"),
        ),
        (id, None, "id,a\n1,5\nCelkem,5\n", below("Celkem, 5")),
        // Anything that could be a data row is treated as one.
        (name, Some("at"), "id,a,at\nx,5,2020-01-01\ny,5,\n", "line 3: column at: the event time is null".into()),
        (id, Some("at"), "id,a,at\n1,5,2020-01-01\n2,5,\n", "line 3: column at: the event time is null".into()),
        (id, None, "id,a\n1,5\nx,5\n", "line 3: key column id: \"x\" is not a key of type Int64".into()),
        (name, None, "id,a\nx,5\nTotal,5\n", "String(\"Total\") [Int(5)]".into()),
    ] {
        let outcome = outcome(key, &[("a", "Int64")], event_time, text);
        assert!(outcome.contains(&wanted), "{text}{outcome}\nshould have\n{wanted}");
    }
}

#[test]
fn rows_may_lack_their_last_fields_unless_the_file_was_cut_off_in_them() {
    let (id, features) = (("id", KeyType::Int64), [("a", "Int64"), ("b", "String")]);
    let short = "note: line 2 has 2 fields where the header has 3; missing fields are treated as empty";
    for (event_time, text, wanted) in [
        (None, "id,a,b\n1,5\n2,6,x\n", format!("Int(1) [Int(5), Null]\nInt(2) [Int(6), String(\"x\")]\n{short}")),
        (None, "id,a,b\n1,5,x\n2,6", "line 3: 2 fields where the header has 3, and the file ends without".into()),
        (None, "id,a,b\n1,5,x\n2,6,y", "Int(1) [Int(5), String(\"x\")]\nInt(2) [Int(6), String(\"y\")]".into()),
        (Some("at"), "id,at,a,b\n1,2020-01-01\n", "Int(1) [Null, Null]".into()),
        (Some("at"), "id,a,b,at\n1,5,x,2020-01-01\n2,6\n", "line 3: 2 fields where the header has 4".into()),
    ] {
        let outcome = outcome(id, &features, event_time, text);
        assert!(
            outcome.starts_with(&wanted) || outcome.contains(&format!("\n{wanted}")),
            "{text}{outcome}\nshould have\n{wanted}"
        );
    }
}

#[test]
fn a_split_number_is_distinguished_from_a_trailing_delimiter() {
    let (id, features) = (("id", KeyType::Int64), [("amount", "Float64"), ("note", "String")]);
    for (text, wanted) in [
        (
            "id,amount,note\n1,12,50,\n2,5,\n",
            "Int(2) [Float64(5.0), Null]\nline 2: 4 fields where the header has 3: 12,50 looks like a single number \
             and must be quoted",
        ),
        // Some programs end every row with a delimiter.
        (
            "id,amount,note\n1,12,x,\n2,5,y,\n",
            "Int(1) [Float64(12.0), String(\"x\")]\nInt(2) [Float64(5.0), String(\"y\")]",
        ),
        (
            "id,amount,note\n1,12,50,\n2,5,25,\n",
            "Int(1) [Float64(12.0), String(\"50\")]\nInt(2) [Float64(5.0), String(\"25\")]\nnote: line 2 has an extra \
             empty field compared to the header; if 12,50 is a single number, it must be quoted",
        ),
        (
            "id,amount,note\n1,12,50,\n2,5.5,x\n",
            "Int(2) [Float64(5.5), String(\"x\")]\nline 2: 4 fields where the header has 3: 12,50 looks like a single \
             number and must be quoted",
        ),
        (
            "id,note,amount\n1,a,1,\n2,b,2\n3,c,3,\n",
            "Int(1) [Float64(1.0), String(\"a\")]\nInt(2) [Float64(2.0), String(\"b\")]\nInt(3) [Float64(3.0), String(\"c\")]",
        ),
        (
            "id,note,amount\n1,Main Street, 12,\n2,x,5\n",
            "Int(2) [Float64(5.0), String(\"x\")]\nline 2: 4 fields where the header has 3: quote a value that contains \
             the delimiter, or remove the delimiter at the end",
        ),
        ("id,amount,note,\n1,12,50,\n", "Int(1) [Float64(12.0), String(\"50\")]"),
    ] {
        assert_eq!(outcome(id, &features, None, text), wanted, "{text}");
    }
}

#[test]
fn null_markers_in_numeric_columns_apply_to_strings() {
    let (id, name) = (("id", KeyType::Int64), ("id", KeyType::String));
    let features = [("a", "Int64"), ("b", "String")];
    for (key, text, wanted) in [
        (
            id,
            "id,a,b\n1,NULL,NULL\n2,5,\\N\n3,6,\"NULL\"\n4,7,None\n",
            "Int(1) [Null, Null]\nInt(2) [Int(5), Null]\nInt(3) [Int(6), String(\"NULL\")]\nInt(4) [Int(7), String(\"None\")]",
        ),
        (
            id,
            "id,a,b\n1,,NULL\n2,,\\N\n",
            "Int(1) [Null, String(\"NULL\")]\nInt(2) [Null, Null]\nnote: column b: \"NULL\" in line 2 is read as a \
             string, because no numeric column uses such a null marker; use an empty field for a null string",
        ),
        (
            name,
            "id,a,b\nNULL,NULL,x\n\\N,5,x\nNA,5,x\n",
            "String(\"NA\") [Int(5), String(\"x\")]\nline 2: key column id: the key is null\nline 3: key column id: the key is null",
        ),
    ] {
        assert_eq!(outcome(key, &features, None, text), wanted, "{text}");
    }
}

#[test]
fn rounded_numbers_are_rejected_as_string_keys_and_noted_elsewhere() {
    let (sku, features) = (("sku", KeyType::String), [("ean", "String")]);
    let cut =
        "appears to have been rounded by a spreadsheet; format the column to show all digits and save the file again";
    for (text, wanted) in [
        (
            "sku,ean\n4.00638E+12,x\n\"4.00638E+12\",4.00638E+12\n",
            format!(
                "String(\"4.00638E+12\") [String(\"4.00638E+12\")]\nline 2: key column sku: \"4.00638E+12\" is not a \
                 key of type String: it {cut}, or write the value in full; if the key is correct, quote it\nnote: \
                 column ean: \"4.00638E+12\" in line 3 {cut}"
            ),
        ),
        (
            "sku,ean\n1.0,x\n2.0,y\n",
            "String(\"1.0\") [String(\"x\")]\nString(\"2.0\") [String(\"y\")]\nnote: column sku: all values look like \
             integers converted to floats, such as \"1.0\" in line 2; they are loaded unchanged, and \"1\" is a \
             different key"
                .into(),
        ),
    ] {
        assert_eq!(outcome(sku, &features, None, text), wanted, "{text}");
    }
}

#[test]
fn a_header_may_start_with_the_magic_of_another_format() {
    for name in ["PARENT_ID", "PAR1", "ORCID", "SEQ", "FEA1", "BZh", "ARROW1", "id_name_DUCK"] {
        let outcome = outcome((name, KeyType::Int64), &[("a", "Int64")], None, &format!("{name},a\n1,5\n"));
        assert_eq!(outcome, "Int(1) [Int(5)]", "{name}");
    }
}
