//! Parses arrays in the text formats of various programs.
//!
//! ```text
//! JSON, Python   [1, 2]   ["a", "b"]   ['a', "it's"]   (1, 2)   [np.float32(0.5), np.float32(1.0)]
//! numpy          [0.5 1. ]   ['a' 'b'], over several lines if it is long
//! DuckDB         [a, b c]   ['a, b', c]
//! PostgreSQL     {a,b}   {"a, b",c}
//! ```
//!
//! Text that is not JSON is split at commas or at whitespace. Whitespace does not split unquoted strings or times.

use std::borrow::Cow;
use std::str::Chars;

use stoa_protocol::calendar::DAY_US;
use stoa_protocol::{FeatureType, ItemType, Value};

use super::date_time::{DateOrder, DateTime};
use super::words::is_missing;
use super::{ParseError, Target, ValueFormat, plain};
use crate::csv::Field;

/// NumPy's placeholder for the middle of an array with more than a thousand items.
const ELLIPSIS: &str = "...";

const BRACKETS: [(char, char); 3] = [('[', ']'), ('{', '}'), ('(', ')')];

/// Parses an array of type `ty`.
pub(super) fn parse(ty: FeatureType, text: &str) -> Result<Value, ParseError> {
    if let Some(array) = plain::parse_array(ty, text) {
        return Ok(array);
    }
    let item_type = match ty {
        FeatureType::Array(item) => item,
        _ => ItemType::Float32,
    };
    let items = items(text, item_type).ok_or(ParseError::Invalid)?;
    if items.iter().any(|item| !item.is_quoted && item.text == ELLIPSIS) {
        return Err(ParseError::because("NumPy truncated the array; convert it with tolist() before writing"));
    }
    let value_format = ValueFormat::plain(Target::Feature(item_type.as_feature_type()));
    let values = items.iter().enumerate().map(|(at, item)| {
        item.value(item_type, &value_format).map_err(|why| ParseError::Because(format!("item {}: {why}", at + 1)))
    });
    let values: Vec<Value> = values.collect::<Result<_, _>>()?;
    if let FeatureType::Array(_) = ty {
        return Ok(Value::Array(values));
    }
    let float = |value: Value| match value {
        Value::Float32(float) => float,
        other => unreachable!("{other:?} was read as a Float32"),
    };
    Ok(Value::FixedArray(values.into_iter().map(float).collect()))
}

/// Splits the text between the brackets into items. Returns `None` if it is not a list.
fn items(text: &str, ty: ItemType) -> Option<Vec<Item<'_>>> {
    let inside = BRACKETS.iter().find_map(|(open, close)| text.strip_prefix(*open)?.strip_suffix(*close))?;
    let (mut items, mut rest) = (Vec::new(), inside.trim());
    // All items must have the same separator.
    let mut has_commas = None;
    while !rest.is_empty() {
        let (item, rest_after) = Item::first(rest, ty)?;
        items.push(item);
        let blanks = rest_after.trim_start();
        let (is_comma, next) = match blanks.strip_prefix(',') {
            Some(next) => (true, next.trim_start()),
            None => (false, blanks),
        };
        // A Python tuple with one item has a trailing comma: (1,)
        if next.is_empty() && (!is_comma || items.len() == 1) {
            break;
        }
        let is_separated = is_comma || blanks.len() < rest_after.len();
        if next.is_empty() || !is_separated || *has_commas.get_or_insert(is_comma) != is_comma {
            return None;
        }
        rest = next;
    }
    // Reject nested lists instead of splitting them into fragments.
    if items.iter().any(|item| !item.is_quoted && item.text.starts_with(['[', '{'])) {
        return None;
    }
    let is_loose = |item: &Item<'_>| !item.is_quoted && item.text != ELLIPSIS;
    let is_list = has_commas != Some(false) || !may_have_blanks(ty) || !items.iter().any(is_loose);
    is_list.then_some(items)
}

/// Whether unquoted items of this type can contain whitespace.
fn may_have_blanks(ty: ItemType) -> bool {
    matches!(ty, ItemType::String | ItemType::Date | ItemType::Timestamp)
}

/// An item of an array, without its quotes.
struct Item<'a> {
    text: Cow<'a, str>,
    is_quoted: bool,
}

impl<'a> Item<'a> {
    /// Parses the first item of a non-empty text, and returns it with the rest.
    fn first(text: &'a str, ty: ItemType) -> Option<(Self, &'a str)> {
        // Python prints the NumPy scalars in a list with their types.
        if let Some(inside) = text.strip_prefix("np.str_(") {
            let (item, rest_after) = Self::quoted(inside)?;
            return Some((item, rest_after.strip_prefix(')')?));
        }
        if text.starts_with(['\'', '"']) {
            return Self::quoted(text);
        }
        let has_blanks = may_have_blanks(ty) && !text.starts_with(ELLIPSIS);
        let is_end = |letter: char| letter == ',' || (letter.is_whitespace() && !has_blanks);
        let (item, rest_after) = text.split_at(text.find(is_end).unwrap_or(text.len()));
        let item = item.trim_end();
        let of_numpy = item.strip_prefix("np.").filter(|_| !has_blanks).and_then(|call| call.split_once('('));
        let item = of_numpy.and_then(|(_, number)| number.strip_suffix(')')).unwrap_or(item);
        (!item.is_empty()).then_some((Self { text: Cow::Borrowed(item), is_quoted: false }, rest_after))
    }

    /// Parses a leading quoted string, and returns it with the rest.
    fn quoted(text: &'a str) -> Option<(Self, &'a str)> {
        let mut letters = text.chars();
        let quote = letters.next().filter(|first| matches!(first, '\'' | '"'))?;
        let mut inside = String::new();
        loop {
            match letters.next()? {
                '\\' => inside.push(escaped(&mut letters)?),
                letter if letter == quote => {
                    return Some((Self { text: Cow::Owned(inside), is_quoted: true }, letters.as_str()));
                }
                letter => inside.push(letter),
            }
        }
    }

    /// Parses the item. `value_format` is used for numbers and booleans.
    fn value(&self, ty: ItemType, value_format: &ValueFormat) -> Result<Value, String> {
        let (text, null) = (self.text.trim(), || Err("array items cannot be null".to_owned()));
        match ty {
            ItemType::String if !self.is_quoted && matches!(text, "NULL" | "null" | "None") => null(),
            ItemType::String => Ok(Value::String(self.text.clone().into_owned())),
            ItemType::Date | ItemType::Timestamp if is_missing(text) => null(),
            // Only ISO 8601 is accepted, because the date order is not inferred for list items.
            ItemType::Date | ItemType::Timestamp => {
                let date_time = DateTime::iso(text)
                    .ok_or_else(|| format!("{text:?} is not a valid date or time, such as 2026-12-24"))?;
                let us = date_time.us(DateOrder::DayFirst).map_err(|why| why.to_string())?;
                match ty {
                    ItemType::Timestamp => Ok(Value::Timestamp(us)),
                    _ if us % DAY_US == 0 => Ok(Value::Date((us / DAY_US) as i32)),
                    _ => Err(format!("{text:?} has a time of day, which a Date cannot store")),
                }
            }
            _ => match value_format.value(&Field::quoted(text))? {
                Value::Null => null(),
                value => Ok(value),
            },
        }
    }
}

/// Decodes the escape sequence that follows a backslash.
fn escaped(letters: &mut Chars<'_>) -> Option<char> {
    let digits = match letters.next()? {
        'n' => return Some('\n'),
        'r' => return Some('\r'),
        't' => return Some('\t'),
        'x' => 2,
        'u' => 4,
        'U' => 8,
        itself @ ('\'' | '"' | '\\') => return Some(itself),
        _ => return None,
    };
    let code = (0..digits).try_fold(0, |code: u32, _| Some(code << 4 | letters.next()?.to_digit(16)?))?;
    char::from_u32(code)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(ty: &str, text: &str) -> Result<Value, String> {
        parse(FeatureType::parse(ty).unwrap(), text).map_err(|why| why.to_string())
    }

    #[test]
    fn one_array_is_read_from_what_each_program_writes() {
        let texts = |texts: &[&str]| Value::Array(texts.iter().map(|text| Value::String((*text).into())).collect());
        for (text, wanted) in [
            (r#"["a", "b c"]"#, &["a", "b c"][..]),
            ("['a', 'b c']", &["a", "b c"]),
            (r#"['a', "it's"]"#, &["a", "it's"]),
            (r"['a\n', 'it\'s', '\xa0\u20ac']", &["a\n", "it's", "\u{a0}\u{20ac}"]),
            ("['a' 'b c'\n 'd']", &["a", "b c", "d"]),
            ("[np.str_('a'), np.str_('b, c')]", &["a", "b, c"]),
            ("('a',)", &["a"]),
            ("[a, b c]", &["a", "b c"]),
            ("[b c]", &["b c"]),
            ("[1, 2]", &["1", "2"]),
            ("['a, b', c]", &["a, b", "c"]),
            ("{a,b}", &["a", "b"]),
            (r#"{"a b",c:d,"NULL"}"#, &["a b", "c:d", "NULL"]),
            (r#"{"say \"a\\b\""}"#, &["say \"a\\b\""]),
            ("{}", &[]),
            ("[ ]", &[]),
        ] {
            assert_eq!(read("Array<String>", text), Ok(texts(wanted)), "{text}");
        }
        for nested in ["[[1, 2], [3, 4]]", "{{a,b},{c,d}}"] {
            assert!(read("Array<String>", nested).is_err(), "a list of lists has no pieces: {nested}");
        }
        let floats = Value::FixedArray(vec![0.5, 1.0, -2.0]);
        for text in [
            "[0.5, 1, -2.0]",
            "[0.5 1. -2. ]",
            "[ 0.5\n  1.\n -2.e+00]",
            "{0.5,1,-2}",
            "(0.5, 1.0, -2.0)",
            "[np.float32(0.5), np.float32(1.0), np.float32(-2.0)]",
        ] {
            assert_eq!(read("FixedArray<Float32, 3>", text).as_ref(), Ok(&floats), "{text}");
        }
        let ints = |ints: &[i64]| Ok(Value::Array(ints.iter().map(|int| Value::Int(*int)).collect()));
        assert_eq!(read("Array<Int16>", "[1 2]"), ints(&[1, 2]));
        assert_eq!(read("Array<Int16>", "[1.0, 2.0]"), ints(&[1, 2]));
        assert_eq!(read("Array<Bool>", "{t,f}"), Ok(Value::Array(vec![Value::Bool(true), Value::Bool(false)])));
        for text in ["[1970-01-02 00:00:00, 1970-01-03]", "['1970-01-02' '1970-01-03T00:00:00.000000000']"] {
            assert_eq!(read("Array<Date>", text), Ok(Value::Array(vec![Value::Date(1), Value::Date(2)])), "{text}");
        }
        let second = Ok(Value::Array(vec![Value::Timestamp(1_000_000)]));
        assert_eq!(read("Array<Timestamp>", "{\"1970-01-01 00:00:01+00\"}"), second);
    }

    #[test]
    fn invalid_arrays_and_null_items_are_reported() {
        for (ty, text, wanted) in [
            ("Array<String>", "{\"a b\",NULL}", "item 2: array items cannot be null"),
            ("Array<Float64>", "[1.0, None]", "item 2: array items cannot be null"),
            ("Array<Int8>", "[1, 2.5]", "item 2: \"2.5\" is not a value of type Int8"),
            ("Array<Date>", "[3/4/2026]", "item 1: \"3/4/2026\" is not a valid date or time, such as"),
            ("FixedArray<Float32, 3>", "[0. 1. 2. ... 7. 8. 9.]", "NumPy truncated the array"),
            ("Array<String>", "['a' 'b' ... 'y' 'z']", "NumPy truncated the array"),
        ] {
            let message = read(ty, text).unwrap_err();
            assert!(message.contains(wanted), "{text}: {message}");
        }
        for text in
            ["", "a", "[a", "[a,,b]", "[a,b,]", "['a'b]", "['a' b c]", "['a' 'b', 'c']", "{\"a\": 1}", "['a", r"['\q']"]
        {
            assert_eq!(read("Array<String>", text), Err("invalid value".into()), "{text}");
        }
        assert_eq!(read("Array<Int8>", "[1, 2 3]"), Err("invalid value".into()));
    }

    proptest! {
        #[test]
        fn strings_round_trip_through_every_list_format(texts in proptest::collection::vec("[a '\",{}\\\\\n\u{e9}]{1,6}", 0..5)) {
            let wanted = Value::Array(texts.iter().cloned().map(Value::String).collect());
            let quoted = texts.iter().map(|text| format!("'{}'", text.replace('\\', "\\\\").replace('\'', "\\'")));
            let quoted: Vec<String> = quoted.collect();
            for list in [format!("[{}]", quoted.join(", ")), format!("[{}]", quoted.join(" ")), format!("{{{}}}", quoted.join(","))] {
                prop_assert_eq!(read("Array<String>", &list), Ok(wanted.clone()), "{}", list);
            }
        }

        #[test]
        fn no_text_makes_the_reader_panic(text in "[\\[{(][a1.' \",\\\\nux()np-]{0,20}[\\]})]") {
            for ty in ["Array<String>", "Array<Timestamp>", "FixedArray<Float32, 2>"] {
                let _ = read(ty, &text);
            }
        }
    }
}
