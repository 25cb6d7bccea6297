//! Expands `${NAME}` and `${NAME:-default}` in the values of a YAML document.
//!
//! The YAML parser locates the scalars, and each one with a reference is replaced by a single escaped, double-quoted
//! scalar. A variable therefore cannot change the document's structure, and line numbers stay the same. The
//! interpolation of `serde_saphyr` is not enough: by default it skips quoted scalars, the only kind that JSON has.

use std::env::VarError;

use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};

/// Unicode noncharacters that replace the braces of a reference during parsing, so that `{node: ${N}}` is valid YAML.
const OPEN: char = '\u{FDD0}';
const CLOSE: char = '\u{FDD1}';

type Lookup<'a> = &'a dyn Fn(&str) -> Result<String, VarError>;

/// The options for parsing an expanded document, in which a number or a boolean may be quoted.
pub(super) fn yaml_options() -> serde_saphyr::Options {
    serde_saphyr::options! { with_snippet: false, coerce_quoted_scalars: true }
}

/// Returns the document with all references expanded, or a message that names the line at fault.
pub(super) fn expand(text: &str, lookup: Lookup<'_>) -> Result<String, String> {
    if !text.contains("${") {
        return Ok(text.to_owned());
    }
    let text = mask_braces(text.trim_start_matches('\u{FEFF}'));
    let (mut output, mut copied) = (String::new(), 0);
    // One entry per open collection: for a mapping, whether its next node is a key.
    let mut expects_key: Vec<Option<bool>> = Vec::new();
    for event in Parser::new_from_str(&text) {
        let (event, span) = event.map_err(|error| error.to_string())?;
        let is_key = expects_key.last() == Some(&Some(true));
        if matches!(
            event,
            Event::Scalar { .. } | Event::Alias { .. } | Event::MappingStart { .. } | Event::SequenceStart { .. }
        ) && let Some(Some(next)) = expects_key.last_mut()
        {
            *next = !*next;
        }
        match event {
            Event::MappingStart { .. } => expects_key.push(Some(true)),
            Event::SequenceStart { .. } => expects_key.push(None),
            Event::MappingEnd { .. } | Event::SequenceEnd { .. } => drop(expects_key.pop()),
            Event::Scalar { value: masked, style, .. } => {
                let scalar = masked.replace(OPEN, "{").replace(CLOSE, "}");
                let at_line = |message: &str| format!("line {}: {message}", span.start.line());
                let value = substitute(&scalar, lookup).map_err(|message| at_line(&message))?;
                if value == masked {
                    continue;
                }
                if is_key || matches!(style, ScalarStyle::Literal { .. } | ScalarStyle::Folded { .. }) {
                    return Err(at_line("variables are not allowed in keys or in block scalars (`|`, `>`)"));
                }
                let range = span.byte_range().expect("string input has byte offsets");
                output += &text[copied..range.start];
                copied = range.end;
                if value.is_empty() && matches!(style, ScalarStyle::Plain { .. }) {
                    output += "null";
                } else {
                    // Escaped line breaks add nothing to the value.
                    let line_break = format!("\\\n{}", " ".repeat(span.start.col() + 1));
                    let line_breaks = line_break.repeat(text[range].matches('\n').count());
                    output += &format!("\"{}{line_breaks}\"", escape(&value));
                }
            }
            _ => {}
        }
    }
    Ok(output + &text[copied..])
}

fn starts_with_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
}

fn mask_braces(text: &str) -> String {
    let mut parts = text.split("${");
    let mut masked = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        masked += &match part.split_once('}') {
            Some((body, rest)) if starts_with_name(body) && !body.contains(['\n', '\r', '"', '\'']) => {
                format!("${OPEN}{body}{CLOSE}{rest}")
            }
            _ => format!("${{{part}"),
        };
    }
    masked
}

/// Expands the references in one scalar. The values of variables are not expanded again.
fn substitute(mut rest: &str, lookup: Lookup<'_>) -> Result<String, String> {
    const INVALID: &str = "invalid variable reference; use ${NAME}, ${NAME:-default}, or $${NAME} for the literal text";
    let mut output = String::new();
    while let Some((before, after)) = rest.split_once("${") {
        output += before;
        rest = after;
        if !starts_with_name(after) {
            output += "${";
            continue;
        }
        if before.ends_with('$') {
            output.push('{');
            continue;
        }
        let (body, after) = after.split_once('}').ok_or(INVALID)?;
        rest = after;
        let (name, default) = body.split_once(":-").map_or((body, None), |(name, default)| (name, Some(default)));
        if body.contains("${") || !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
            return Err(INVALID.into());
        }
        output += match (lookup(name).as_deref(), default) {
            (Ok("") | Err(VarError::NotPresent), Some(default)) => default,
            (Ok(value), _) => value,
            (Err(VarError::NotUnicode(_)), _) => return Err(format!("environment variable {name} is not valid UTF-8")),
            (Err(VarError::NotPresent), None) => {
                return Err(format!(
                    "environment variable {name} is not set; set it, add a default with ${{{name}:-default}}, or \
                     write $${{{name}}} for the literal text"
                ));
            }
        };
    }
    Ok(output + rest)
}

/// Escapes text for a double-quoted scalar.
fn escape(text: &str) -> String {
    let escape = |c: char| match c {
        ' '..='~' if c != '"' && c != '\\' => c.to_string(),
        _ => format!("\\U{:08X}", u32::from(c)),
    };
    text.chars().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};
    use xxhash_rust::xxh3::xxh3_64_with_seed;

    use super::*;

    /// Parses a document in an environment whose only variable is `V`.
    fn parse<T: DeserializeOwned>(text: &str, value: &str) -> Result<T, String> {
        let text = expand(text, &|name| if name == "V" { Ok(value.into()) } else { Err(VarError::NotPresent) })?;
        serde_saphyr::from_str_with_options(&text, yaml_options()).map_err(|error| error.to_string())
    }

    #[test]
    fn defaults_escapes_and_other_dollar_signs() {
        for (text, value, expected) in [
            ("${V:-d}/${UNSET:-e:1}", "x", "x/e:1"),
            ("${V:-d}", "", "d"),
            ("'${V}'", "", ""),
            ("${V}", "${V}", "${V}"),
            ("$${UNSET}${V}", "x", "${UNSET}x"),
            ("$V $$ ${} ${1} $${2}", "x", "$V $$ ${} ${1} $${2}"),
            ("\u{FEFF}\"${UNSET:-it's}\" # ${UNSET}", "", "it's"),
        ] {
            assert_eq!(parse::<String>(text, value).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn values_take_the_type_of_their_field() {
        let parsed = parse("[${V}, \"${V}\", ${V}, ${UNSET:-true}, ${UNSET:-}]", "17");
        assert_eq!(parsed, Ok((17_u64, Some(17_u16), "17".to_owned(), true, None::<u64>)));
    }

    #[test]
    fn errors_name_the_line() {
        for (text, expected) in [
            ("a: 1\nb: ${UNSET}", "line 2: environment variable UNSET is not set"),
            ("a: ${V", "line 1: invalid variable reference"),
            ("a: ${V-d}", "line 1: invalid variable reference"),
            ("a: ${UNSET:-${V}}", "line 1: invalid variable reference"),
            ("a: [1]\n${V}: 1", "line 2: variables are not allowed in keys"),
            ("a: |\n  ${V}\n", "block scalars"),
            ("a: x\n  ${V}\na: duplicate", "line 3"),
        ] {
            let error = parse::<Value>(text, "x\ny\nz").unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn any_value_arrives_unchanged_and_cannot_alter_the_structure() {
        const TEXT: &str = "# é ${UNSET}\nplain: &a ${V} # ${UNSET}\nalias: *a\nflow: {k: ${V}, l: [${V}, 'it''s ${V}']}\n\
                            list:\n  - \"#\\t${V}\"  # ${\r\n  - two\n    ${V}\nlast: 1\n";
        let pieces: Vec<_> =
            "\n;\r;\t; ;\";';\\;: ;- ; #;,;{;};[;];&a;*a;!!int ;|;>;---;<<;null;~;true;007;${V};$;x: 1;é;\
                              \u{1};\u{7F};\u{85};\u{2028};\u{FEFF};\u{FDD0};😀"
                .split(';')
                .collect();
        for seed in 0..2_000 {
            let piece = |index| pieces[xxh3_64_with_seed(&[index as u8], seed) as usize % pieces.len()];
            let v: String = (0..=seed % 8).map(piece).collect();
            let expected = json!({
                "plain": v, "alias": v, "flow": {"k": v, "l": [v, format!("it's {v}")]},
                "list": [format!("#\t{v}"), format!("two {v}")], "last": 1,
            });
            assert_eq!(parse(TEXT, &v), Ok(expected), "seed {seed}");
        }
    }
}
