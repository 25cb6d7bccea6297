//! Saves one table with every feature type in the ways that people, spreadsheets, databases and data frame libraries
//! do. Each variant must load the same rows, or fail with a message that names the cause and the fix.
#![allow(clippy::unwrap_used)] // a test's helper may fail loudly, as the test itself

use stoa_files::csv::Delimiter;
use stoa_files::{DateOrder, DecimalSign, LoadError, LoadOptions, LoadRow, SourceFile, TextOptions};
use stoa_protocol::FeatureGroup;
use stoa_protocol::key::KeyType;
use stoa_protocol::types::FeatureType;
use stoa_protocol::value::Value;

/// 2026-12-01.
const NOW: i64 = 1_796_083_200_000_000;

const COLUMNS: [(&str, &str); 12] = [
    ("visits", "Int32"),
    ("spent", "Float64"),
    ("share", "Float32"),
    ("balance", "Decimal128(2)"),
    ("active", "Bool"),
    ("town", "String"),
    ("birthday", "Date"),
    ("last_login", "Timestamp"),
    ("doc", "Json"),
    ("photo", "Binary"),
    ("stores", "Array<Int16>"),
    ("taste", "FixedArray<Float32, 2>"),
];

const TABLE: [[&str; 14]; 5] = [
    [
        "1",
        "12",
        "1200.5",
        "0.75",
        "-1234.50",
        "true",
        "Köln",
        "1980-02-29",
        "2026-03-01T08:15:30Z",
        "{\"a\": 1}",
        "00ff",
        "[1, 2]",
        "[0.5, 1]",
        "2026-11-13T00:00:00Z",
    ],
    ["2", "", "", "", "", "", "", "", "", "", "", "", "", "2026-11-14T10:30:00Z"],
    [
        "3",
        "1300",
        "-3.5",
        "1.25",
        "20.05",
        "false",
        "Lyon, \"Vieux\"",
        "2001-11-30",
        "2026-02-28T12:00:00Z",
        "[]",
        "0a",
        "[]",
        "[1, 2]",
        "2026-11-15T00:00:00Z",
    ],
    [
        "4",
        "7",
        "1000000.25",
        "0.5",
        "0.10",
        "true",
        "two\nlines",
        "1999-01-13",
        "2025-12-31T23:59:59Z",
        "{\"b\": \"x\"}",
        "",
        "[3]",
        "[0, 0]",
        "2026-11-13T00:00:00Z",
    ],
    [
        "5",
        "8",
        "12.5",
        "0.125",
        "7.00",
        "false",
        "NA",
        "1975-07-04",
        "2026-01-05T06:07:08Z",
        "2",
        "ff",
        "[-1]",
        "[3, 4]",
        "2026-11-30T23:59:59Z",
    ],
];

fn group() -> FeatureGroup {
    let features: Vec<_> = COLUMNS.iter().map(|(name, ty)| (*name, FeatureType::parse(ty).unwrap())).collect();
    let mut group = FeatureGroup::simple(1, "customers", &[("customer_id", KeyType::Int64)], &features);
    group.event_time = Some("updated_at".into());
    group
}

/// An editable copy of the table.
#[derive(Clone)]
struct Sheet {
    names: Vec<String>,
    rows: Vec<Vec<String>>,
    delimiter: char,
}

impl Sheet {
    fn clean() -> Self {
        let names = ["customer_id"].into_iter().chain(COLUMNS.iter().map(|(name, _)| *name)).chain(["updated_at"]);
        let rows = TABLE.iter().map(|row| row.iter().map(|field| (*field).to_owned()).collect()).collect();
        Self { names: names.map(str::to_owned).collect(), rows, delimiter: ',' }
    }

    /// Transforms the non-empty values of a column.
    fn with(mut self, column: &str, change: impl Fn(&str) -> String) -> Self {
        let at = self.names.iter().position(|name| name == column).expect(column);
        self.rows
            .iter_mut()
            .map(|row| &mut row[at])
            .filter(|field| !field.is_empty())
            .for_each(|field| *field = change(field));
        self
    }

    fn divided_by(mut self, delimiter: char) -> Self {
        self.delimiter = delimiter;
        self
    }

    /// Formats the table, and quotes fields only where necessary.
    fn text(&self) -> String {
        let special = [self.delimiter, '"', '\n', '\r'];
        self.written(|field| match field.contains(special) {
            true => format!("\"{}\"", field.replace('"', "\"\"")),
            false => field.to_owned(),
        })
    }

    fn written(&self, field: impl Fn(&str) -> String) -> String {
        let lines = [&self.names].into_iter().chain(&self.rows);
        let lines = lines
            .map(|fields| fields.iter().map(|one| field(one)).collect::<Vec<_>>().join(&self.delimiter.to_string()));
        lines.collect::<Vec<_>>().join("\n") + "\n"
    }
}

fn load(bytes: &[u8], text: TextOptions) -> Result<(Vec<LoadRow>, Vec<String>), String> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("t.csv");
    std::fs::write(&path, bytes).unwrap();
    let options = LoadOptions { text, ..LoadOptions::new(NOW) };
    let describe = |error: LoadError| error.to_string().replace(path.to_str().unwrap(), "t.csv");
    let source = SourceFile::open(&path, &group(), options).map_err(describe)?;
    let mut rows = Vec::new();
    for chunk in source.chunks(2).map_err(describe)? {
        let chunk = chunk.map_err(describe)?;
        if let Some(bad) = chunk.bad.first() {
            return Err(format!("line {}: {}", bad.line, bad.reason));
        }
        rows.extend(chunk.rows);
    }
    Ok((rows, source.notes().to_vec()))
}

/// Loads the rows, with their line numbers cleared.
fn rows(bytes: &[u8]) -> Result<Vec<LoadRow>, String> {
    let (mut rows, _) = load(bytes, TextOptions::default())?;
    rows.iter_mut().for_each(|row| row.line = 0);
    Ok(rows)
}

/// Checks that every form gives the rows of the clean table.
fn all_equal(forms: impl IntoIterator<Item = (&'static str, Vec<u8>)>) {
    let clean = rows(Sheet::clean().text().as_bytes()).unwrap();
    assert_eq!(clean.len(), 5);
    assert_eq!(clean[4].values[5], Value::String("NA".into()));
    for (form, bytes) in forms {
        assert_eq!(rows(&bytes).as_ref(), Ok(&clean), "{form}");
    }
}

fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(to_bytes).collect()
}

#[test]
fn a_table_is_the_same_in_every_encoding_and_with_every_line_end() {
    let text = Sheet::clean().text();
    let latin = |text: &str| text.chars().map(|letter| u8::try_from(u32::from(letter)).unwrap()).collect::<Vec<u8>>();
    // Classic Mac OS used only carriage returns, even inside strings.
    let returns = Sheet::clean().with("town", |town| town.replace('\n', "\r")).text().replace('\n', "\r");
    all_equal([
        ("with a byte order mark", [b"\xef\xbb\xbf", text.as_bytes()].concat()),
        ("UTF-16 of Windows", utf16(&format!("\u{feff}{text}"), u16::to_le_bytes)),
        ("UTF-16, big end first", utf16(&format!("\u{feff}{text}"), u16::to_be_bytes)),
        ("UTF-16 without a mark", utf16(&text, u16::to_le_bytes)),
        ("Latin-1", latin(&text)),
        ("Windows line ends", text.replace('\n', "\r\n").replace("two\r\n", "two\n").into_bytes()),
        ("no end of the last line", text.trim_end().as_bytes().to_vec()),
    ]);
    let (read, _) = load(returns.as_bytes(), TextOptions::default()).unwrap();
    assert_eq!(read.len(), 5);
    assert_eq!(read[3].values[5], Value::String("two\rlines".into()));
    let (_, notes) = load(&latin(&text), TextOptions::default()).unwrap();
    assert_eq!(
        notes,
        ["the file is not UTF-8 and is read as Windows-1252, for example \"Köln\" in line 2; use --encoding to \
             override"]
    );
}

#[test]
fn a_table_is_the_same_whatever_divides_and_quotes_its_fields() {
    let clean = Sheet::clean();
    let quoted = |field: &str| format!("\"{}\"", field.replace('"', "\"\""));
    let spark = |field: &str| match field.contains(['"', ',', '\n']) {
        true => format!("\"{}\"", field.replace('\\', "\\\\").replace('"', "\\\"")),
        false => field.to_owned(),
    };
    let blanks = clean.written(|field| match field.contains([',', '"', '\n']) {
        true => format!(" \"{}\" ", field.replace('"', "\"\"")),
        false => format!(" {field} "),
    });
    let trailing = clean.text().replace("updated_at\n", "updated_at,\n").replace("Z\n", "Z,\n");
    all_equal([
        ("semicolons", clean.clone().divided_by(';').text().into_bytes()),
        ("tabs", clean.clone().divided_by('\t').text().into_bytes()),
        ("pipes", clean.clone().divided_by('|').text().into_bytes()),
        ("a line for Excel", format!("sep=;\r\n{}", clean.clone().divided_by(';').text()).into_bytes()),
        ("a line for Excel with a tab", format!("sep=\t\n{}", clean.clone().divided_by('\t').text()).into_bytes()),
        ("every field in quotes", clean.written(quoted).into_bytes()),
        ("quotes behind backslashes", clean.written(spark).into_bytes()),
        ("whitespace around fields", blanks.into_bytes()),
        ("a separator at the end of each line", trailing.into_bytes()),
    ]);
}

#[test]
fn titles_units_totals_and_notes_are_skipped() {
    let text = Sheet::clean().text();
    let (header, below) = text.split_once('\n').unwrap();
    let commas = ",".repeat(13);
    all_equal([
        ("a title", format!("Customers of 2026{commas}\n{commas}\n{text}").into_bytes()),
        ("details of an export", format!("# Exported: 2026-11-30\n# visits by customer\n\n{text}").into_bytes()),
        ("names of groups above the header", format!("Who,How often,How much,,,,,,,,,,,\n{text}").into_bytes()),
        ("units below the header", format!("{header}\n,-,EUR,%,EUR,,,,,,,,,\n{below}").into_bytes()),
        ("a sum", format!("{text}Total,1327,999209.75,,,,,,,,,,,\n").into_bytes()),
        ("a sum without a word", format!("{text},1327,999209.75,,,,,,,,,,,\n").into_bytes()),
        ("a note", format!("{text}\nSource: the shop\n").into_bytes()),
        ("empty lines", format!("\n\n{header}\n   \n{commas}\n{below}\n\n{commas}\n{commas}\n").into_bytes()),
        ("the header once more", format!("{text}{header}\n").into_bytes()),
        ("a fence of Markdown", format!("```csv\n{text}```\n").into_bytes()),
    ]);
    let (_, notes) =
        load(format!("Customers\n{text}Total,1327{}\n", ",".repeat(12)).as_bytes(), TextOptions::default()).unwrap();
    assert_eq!(
        notes,
        ["skipped line 1 above the header: \"Customers\"", "skipped line 9 below the data rows: \"Total, 1327\""]
    );
    let middle = text.replace("\n2,", "\nTotal,12,,,,,,,,,,,,\n2,");
    assert!(
        load(middle.as_bytes(), TextOptions::default())
            .unwrap_err()
            .contains("line 3: key column customer_id: \"Total\"")
    );
}

/// Formats a number with the given thousands and decimal separators.
fn grouped(number: &str, between: &str, decimal: &str) -> String {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let (sign, digits) = if let Some(digits) = whole.strip_prefix('-') { ("-", digits) } else { ("", whole) };
    let groups: Vec<&str> =
        digits.as_bytes().rchunks(3).rev().map(|group| std::str::from_utf8(group).unwrap()).collect();
    let point = if fraction.is_empty() { "" } else { decimal };
    format!("{sign}{}{point}{fraction}", groups.join(between))
}

#[test]
fn numbers_are_the_same_in_every_country_and_program() {
    let numbers = |change: &dyn Fn(&str) -> String, delimiter: char| {
        let sheet =
            Sheet::clean().with("visits", change).with("spent", change).with("balance", change).with("share", change);
        sheet.divided_by(delimiter).text().into_bytes()
    };
    let negative =
        |write: fn(&str) -> String| move |number: &str| number.strip_prefix('-').map_or(number.to_owned(), write);
    let floats =
        Sheet::clean().with("customer_id", |id| format!("{id}.0")).with("visits", |visits| format!("{visits}.0"));
    all_equal([
        ("decimal commas", numbers(&|number| number.replace('.', ","), ';')),
        ("decimal commas in quotes", numbers(&|number| number.replace('.', ","), ',')),
        ("thousands with commas", numbers(&|number| grouped(number, ",", "."), ',')),
        ("thousands with points", numbers(&|number| grouped(number, ".", ","), ';')),
        ("thousands with blanks that do not break", numbers(&|number| grouped(number, "\u{a0}", ","), ';')),
        ("thousands with narrow blanks", numbers(&|number| grouped(number, "\u{202f}", ","), '\t')),
        ("thousands with apostrophes", numbers(&|number| grouped(number, "'", "."), ',')),
        ("brackets of accountants", numbers(&negative(|number| format!("({number})")), ',')),
        ("the sign behind", numbers(&negative(|number| format!("{number}-")), ',')),
        ("the sign of typesetters", numbers(&negative(|number| format!("\u{2212}{number}")), ',')),
        (
            "exponents",
            Sheet::clean().with("spent", |number| format!("{:e}", number.parse::<f64>().unwrap())).text().into_bytes(),
        ),
        ("a currency", Sheet::clean().with("balance", |number| format!("€{number}")).text().into_bytes()),
        ("integers that became floats", floats.text().into_bytes()),
    ]);
}

#[test]
fn arrays_are_the_same_from_every_program() {
    let lists = |change: &dyn Fn(&str) -> String| {
        Sheet::clean().with("stores", change).with("taste", change).text().into_bytes()
    };
    all_equal([
        ("numpy", lists(&|list| list.replace(", ", " "))),
        ("numpy, over several lines", lists(&|list| list.replace(", ", "\n  "))),
        ("tuples of Python", lists(&|list| list.replace('[', "(").replace(']', ")"))),
        ("PostgreSQL", lists(&|list| list.replace('[', "{").replace(']', "}").replace(", ", ","))),
    ]);
}

#[test]
fn null_markers_and_boolean_words_are_recognized() {
    let clean = Sheet::clean();
    let missing = |word: &'static str| {
        let mut sheet = clean.clone();
        // All features of row 2 except the string column, where such a word is a value.
        for at in (1..13).filter(|at| *at != 6) {
            sheet.rows[1][at] = word.into();
        }
        sheet.text().into_bytes()
    };
    let words = |yes: &'static str, no: &'static str| {
        clean.clone().with("active", |active| if active == "true" { yes.into() } else { no.into() }).text().into_bytes()
    };
    all_equal([
        ("NULL", missing("NULL")),
        ("None", missing("None")),
        ("\\N", missing("\\N")),
        ("NA", missing("NA")),
        ("#N/A", missing("#N/A")),
        ("<NA>", missing("<NA>")),
        ("t and f", words("t", "f")),
        ("1 and 0", words("1", "0")),
        ("1.0 and 0.0", words("1.0", "0.0")),
        ("Yes and No", words("Yes", "No")),
        ("WAHR and FALSCH", words("WAHR", "FALSCH")),
        ("VRAI and FAUX", words("VRAI", "FAUX")),
    ]);
    let text = clean.text().replace("2,,,,,,,", "2,,nan,NaN,,,\"\",");
    let (rows, _) = load(text.as_bytes(), TextOptions::default()).unwrap();
    assert!(
        matches!(rows[1].values[..], [Value::Null, Value::Float64(a), Value::Float32(b), ..] if a.is_nan() && b.is_nan())
    );
    assert_eq!(rows[1].values[5], Value::String(String::new()), "an empty text in quotes is one");
}

/// The parts of 2026-11-13T00:00:00Z: year, month, day, and the time.
fn parts(instant: &str) -> (&str, &str, &str, &str) {
    (&instant[..4], &instant[5..7], &instant[8..10], instant.get(11..19).unwrap_or_default())
}

#[test]
fn dates_and_times_are_the_same_in_every_country_and_program() {
    let times = |write: &dyn Fn(&str, &str, &str, &str) -> String| {
        let write = |instant: &str| {
            let (year, month, day, time) = parts(instant);
            write(year, month, day, time)
        };
        Sheet::clean().with("updated_at", write).with("last_login", write).text().into_bytes()
    };
    let days = |write: &dyn Fn(&str, &str, &str) -> String| {
        let write = |date: &str| {
            let (year, month, day, _) = parts(date);
            write(year, month, day)
        };
        Sheet::clean().with("birthday", write).text().into_bytes()
    };
    let short = |number: &str| number.trim_start_matches('0').to_owned();
    let half = |time: &str| {
        let hour: u32 = time[..2].parse().unwrap();
        format!(
            "{}{} {}",
            if hour.is_multiple_of(12) { 12 } else { hour % 12 },
            &time[2..],
            if hour < 12 { "AM" } else { "PM" }
        )
    };
    all_equal([
        ("PostgreSQL", times(&|y, m, d, t| format!("{y}-{m}-{d} {t}+00"))),
        ("BigQuery", times(&|y, m, d, t| format!("{y}-{m}-{d} {t} UTC"))),
        ("polars", times(&|y, m, d, t| format!("{y}-{m}-{d}T{t}.000000+0000"))),
        ("pandas", times(&|y, m, d, t| format!("{y}-{m}-{d} {t}+00:00"))),
        ("Spark", times(&|y, m, d, t| format!("{y}-{m}-{d}T{t}.000Z"))),
        ("without an offset", times(&|y, m, d, t| format!("{y}-{m}-{d} {t}"))),
        ("Excel in Germany", times(&|y, m, d, t| format!("{d}.{m}.{y} {t}"))),
        ("Excel in France", times(&|y, m, d, t| format!("{d}/{m}/{y} {t}"))),
        ("Excel in the United States", times(&|y, m, d, t| format!("{}/{}/{y} {}", short(m), short(d), half(t)))),
        ("digits alone", times(&|y, m, d, t| format!("{y}{m}{d}{}", t.replace(':', "")))),
        ("dates with slashes, day first", days(&|y, m, d| format!("{d}/{m}/{y}"))),
        ("dates with slashes, month first", days(&|y, m, d| format!("{}/{}/{y}", short(m), short(d)))),
        ("dates with points", days(&|y, m, d| format!("{d}.{m}.{y}"))),
        ("dates with the year first", days(&|y, m, d| format!("{y}/{m}/{d}"))),
        ("dates as digits", days(&|y, m, d| format!("{y}{m}{d}"))),
        ("dates with a midnight", days(&|y, m, d| format!("{y}-{m}-{d} 00:00:00"))),
    ]);
}

#[test]
fn one_unit_is_found_for_the_numbers_of_a_column() {
    let clean = Sheet::clean();
    let seconds = |instant: &str| {
        let (year, month, day, time) = parts(instant);
        let day = stoa_protocol::calendar::day_of(year.parse().unwrap(), month.parse().unwrap(), day.parse().unwrap())
            .unwrap();
        let time: Vec<i64> = time.split(':').map(|part| part.parse().unwrap()).collect();
        i64::from(day) * 86_400 + time[0] * 3_600 + time[1] * 60 + time[2]
    };
    let numbers = |write: &dyn Fn(i64) -> String| {
        let write = |instant: &str| write(seconds(instant));
        clean.clone().with("updated_at", write).with("last_login", write).text().into_bytes()
    };
    all_equal([
        ("seconds", numbers(&|s| s.to_string())),
        ("seconds as floats", numbers(&|s| format!("{s}.000"))),
        ("milliseconds", numbers(&|s| format!("{s}000"))),
        ("microseconds", numbers(&|s| format!("{s}000000"))),
        ("nanoseconds", numbers(&|s| format!("{s}000000000"))),
    ]);
}

#[test]
fn ambiguities_are_reported_and_options_resolve_them() {
    let clean = Sheet::clean();
    let slashes = clean.clone().with("birthday", |date| format!("0{}/04/{}", (&date[3..4]).max("1"), &date[..4]));
    let amounts =
        clean.clone().with("spent", |_| "1.234".into()).with("share", |_| "1".into()).with("balance", |_| "2".into());
    let option = TextOptions::default;
    let cases: [(&str, String, &str, TextOptions); 5] = [
        (
            "dates",
            slashes.text(),
            "t.csv: column birthday: line 2: \"01/04/1980\" could be 1 April or 4 January; specify --dates day-first \
             or month-first",
            TextOptions { dates: Some(DateOrder::MonthFirst), ..option() },
        ),
        (
            "thousands",
            amounts.divided_by(';').text(),
            "t.csv: column spent: line 2: \"1.234\" could be 1234 or 1.234; specify --decimal point or comma",
            TextOptions { decimal: Some(DecimalSign::Comma), ..option() },
        ),
        (
            "units",
            clean.clone().with("updated_at", |_| "864000".into()).text(),
            "t.csv: column updated_at: line 2: the number 864000 is not a plausible time in any unit: \
             1970-01-11T00:00:00Z in seconds, 1970-01-01T00:14:24Z in milliseconds; specify the unit with --unit \
             \"updated_at=s\", or ms, us, ns or date",
            TextOptions { units: vec![("updated_at".into(), stoa_protocol::Unit::Seconds)], ..option() },
        ),
        (
            "a separator that is not there",
            clean.clone().divided_by(';').text(),
            "",
            TextOptions { delimiter: Some(Delimiter::Semicolon), ..option() },
        ),
        ("an encoding", clean.text(), "", TextOptions { encoding: Some("utf-8".into()), ..option() }),
    ];
    for (form, text, wanted, options) in cases {
        if !wanted.is_empty() {
            assert_eq!(load(text.as_bytes(), TextOptions::default()).unwrap_err(), wanted, "{form}");
        }
        assert_eq!(load(text.as_bytes(), options).map(|(rows, _)| rows.len()), Ok(5), "{form}");
    }
}

#[test]
fn what_cannot_be_read_is_refused_with_its_cause() {
    let clean = Sheet::clean();
    let text = clean.text();
    let cases: [(&str, Vec<u8>, &str); 12] = [
        (
            "a workbook",
            b"PK\x03\x04\x14\0\x06\0[Content_Types].xml".to_vec(),
            "t.csv: expected CSV or Parquet, but this is an Excel workbook; save the sheet as CSV",
        ),
        (
            "day numbers",
            clean.clone().with("birthday", |_| "29280".into()).text().into_bytes(),
            "looks like a spreadsheet serial date for 1980-02-29",
        ),
        (
            "a share",
            clean.clone().with("share", |_| "12%".into()).text().into_bytes(),
            "line 2: column share: \"12%\" is not a value of type Float32: it could mean a fraction",
        ),
        (
            "an error of a formula",
            text.replace(",12,", ",#DIV/0!,").into_bytes(),
            "column visits: \"#DIV/0!\" is a spreadsheet error",
        ),
        (
            "half a visit",
            text.replace(",12,", ",5.5,").into_bytes(),
            "column visits: \"5.5\" is not a value of type Int32: it is not an integer",
        ),
        (
            "an id that was cut",
            text.replace("\n5,", "\n1.23457E+11,").into_bytes(),
            "appears to have been rounded by a spreadsheet",
        ),
        (
            "two currencies",
            text.replace("-1234.50", "$5").replace("20.05", "€5").into_bytes(),
            "it is in €, but the first amount in the column is in $",
        ),
        (
            "a zone by name",
            text.replace("2026-11-13T00:00:00Z", "2026-11-13 00:00:00 CET").into_bytes(),
            "unsupported time zone CET",
        ),
        (
            "a comma without quotes",
            text.replace(",Köln,", ",Köln, Deutz,").into_bytes(),
            "line 2: 15 fields where the header has 14",
        ),
        ("a quote that stays open", text.replace(",Köln,", ",\"Köln,").into_bytes(), "quote"),
        ("no header", text.split_once('\n').unwrap().1.as_bytes().to_vec(), "key column customer_id is missing"),
        (
            "Cyrillic without a mark",
            [text.split_once('\n').unwrap().0.as_bytes(), b"\n1,\xcc\xee\xf1\xea\xe2\xe0"].concat(),
            "--encoding",
        ),
    ];
    for (form, bytes, wanted) in cases {
        let message = load(&bytes, TextOptions::default()).unwrap_err();
        assert!(message.contains(wanted), "{form}: {message}");
    }
    let semicolons = clean.divided_by(';').text();
    let message = load(semicolons.as_bytes(), TextOptions { delimiter: Some(Delimiter::Comma), ..Default::default() })
        .unwrap_err();
    assert_eq!(message, "t.csv: the file is delimited by semicolons, not by commas; load it without --delimiter");
}
