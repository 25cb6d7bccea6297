//! The rule by which column names are matched.

/// Converts a name to lowercase, replaces dashes and whitespace with underscores, and trims those from the ends.
pub fn plain(name: &str) -> String {
    let mut plain = String::with_capacity(name.len());
    for char in name.chars() {
        match char {
            '_' | '-' | '\u{feff}' => plain.push('_'),
            blank if blank.is_whitespace() => plain.push('_'),
            other => plain.extend(other.to_lowercase()),
        }
    }
    plain.trim_matches('_').to_owned()
}

/// A name in lowercase, with one underscore for each run of separators and none at the ends. Names can match only if
/// this form is equal.
pub fn normalized(name: &str) -> String {
    Vec::from_iter(plain(name).split('_').filter(|word| !word.is_empty())).join("_")
}

/// The position of a name, or else of the first name with the same [`normalized`] form.
pub(crate) fn position(names: &[String], name: &str) -> Option<usize> {
    let alike = || names.iter().position(|other| normalized(other) == normalized(name));
    names.iter().position(|other| other == name).or_else(alike)
}
