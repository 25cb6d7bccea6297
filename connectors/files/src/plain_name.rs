//! The rule by which column names are matched.

/// A name without what people and programs spell differently.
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
