//! Names and comments use the standard terms of the field.

use stoa_tests::repository;

use super::{identifiers, rust_files};

/// Words that names and comments must not use, in lower case, each with its replacement.
const BANNED: &[(&str, &str)] = &[
    ("anew", "again, or rebuild"),
    ("courier couriers", "message batcher"),
    ("errand errands", "request on a shared task"),
    ("fate fates", "key status"),
    ("haste", "urgency"),
    ("lesson lessons teach teaches taught", "schema propagation"),
    ("lull lulls", "idle backoff"),
    ("mailbox", "queue"),
    ("patience", "timeout"),
    ("pulse pulses", "coalesced heartbeat"),
    ("seam", "recovery consistency check"),
    ("shelf shelves", "reader cache"),
    ("sieve", "filter"),
    ("stranger strangers", "node of another cluster"),
    ("thaw thaws thawed thawing", "hydrate"),
    ("tidy tidied untidy", "compact"),
    ("trash", "garbage"),
    ("vouch vouches vouched witness witnesses", "disk rollback check"),
];

/// Released names that cannot have an alias: variants, fields, trait methods, JSON fields and features of the demo.
const FROZEN: &[&str] =
    &["Fates", "Pulse", "Strangers", "Witness", "fates", "haste", "shelf_value", "shelf_value_28d", "thaw_ms"];

#[test]
fn names_and_comments_use_standard_terms() -> anyhow::Result<()> {
    let (root, mut problems) = (repository(""), Vec::new());
    for file in rust_files(&root)? {
        let path = file.strip_prefix(&root)?;
        // Compatibility code exists to name the old words.
        if path.with_extension("").iter().any(|part| part == "compat") || path.ends_with(file!()) {
            continue;
        }
        let found = banned_words(&std::fs::read_to_string(&file)?);
        problems.extend(found.into_iter().map(|problem| format!("{}:{problem}", path.display())));
    }
    assert!(problems.is_empty(), "\n{}", problems.join("\n"));
    Ok(())
}

#[test]
fn parts_of_names_and_comments_are_checked_but_strings_are_not() {
    let source = "struct IdleLull; // A \"\nfn f() { g('\"', \"a \\\" lull\n thaw\", THAW_MAX, cathaw) } // Thawed.";
    let expected =
        ["1: `IdleLull`: use \"idle backoff\"", "3: `THAW_MAX`: use \"hydrate\"", "3: `Thawed`: use \"hydrate\""];
    assert_eq!(banned_words(source), expected);
}

fn banned_words(source: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (number, line) in (1..).zip(without_strings(source).lines()).filter(|(_, line)| !line.contains("use compat::"))
    {
        for name in identifiers(line).filter(|name| !FROZEN.contains(name)) {
            let lower = snake_case(name);
            let uses = |words: &str| words.split(' ').any(|word| lower.split('_').any(|part| part == word));
            let banned = BANNED.iter().find(|(words, _)| uses(words));
            found.extend(banned.map(|(_, term)| format!("{number}: `{name}`: use \"{term}\"")));
        }
    }
    found
}

fn snake_case(name: &str) -> String {
    let (mut lower, mut follows_lower) = (String::new(), false);
    for c in name.chars() {
        if c.is_uppercase() && follows_lower {
            lower.push('_');
        }
        lower.push(c.to_ascii_lowercase());
        follows_lower = c.is_lowercase();
    }
    lower
}

/// Removes the content of string literals, which can be file names, metrics or test data. Lines keep their numbers.
fn without_strings(mut source: &str) -> String {
    let mut kept = String::new();
    while let Some(at) = source.find(['"', '/', '\'']) {
        let (before, rest) = source.split_at(at);
        kept += before;
        let end = if let Some(content) = rest.strip_prefix('"') {
            let end = 1 + string_length(content, before);
            kept.extend(rest[..end].matches('\n'));
            kept.push(' ');
            end
        } else if rest.starts_with("//") {
            let end = rest.find('\n').unwrap_or(rest.len());
            kept += &rest[..end];
            end
        } else {
            kept.push(' ');
            ["'\"'", "'\\\"'"].iter().find(|quote| rest.starts_with(**quote)).map_or(1, |quote| quote.len())
        };
        source = &rest[end..];
    }
    kept + source
}

/// The length of a string literal after its opening quote. `before` is the code that precedes that quote.
fn string_length(content: &str, before: &str) -> usize {
    let prefix = before.trim_end_matches('#');
    if prefix.ends_with('r') {
        let closing = format!("\"{}", &before[prefix.len()..]);
        return content.find(&closing).map_or(content.len(), |at| at + closing.len());
    }
    let mut is_escaped = false;
    let is_closing = |(_, c): &(usize, char)| {
        let was_escaped = is_escaped;
        is_escaped = *c == '\\' && !was_escaped;
        *c == '"' && !was_escaped
    };
    content.char_indices().find(is_closing).map_or(content.len(), |(at, _)| at + 1)
}
