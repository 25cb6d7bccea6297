//! The `checks` of a feature group.

use stoa_protocol::checks::{CHECKS_MAX, Check, Checks};

use super::fields::Fields;
use super::node::Content;

const KNOWN: [&str; 4] = ["name", "expression", "mostly", "on_failure"];

/// `None` for an empty list, and after an error.
pub(super) fn checks(fields: &mut Fields<'_, '_, '_>, name: &str) -> Option<Checks> {
    if fields.value(name)?.content == Content::List(Vec::new()) {
        return None;
    }
    let items = fields.list(name, CHECKS_MAX)?.iter().enumerate();
    let parsed =
        items.map(|(at, item)| check(&mut Fields::of(fields.diagnostics, item, format!("{name}[{at}]"), &KNOWN)?));
    Vec::from_iter(parsed).into_iter().collect()
}

fn check(fields: &mut Fields<'_, '_, '_>) -> Option<Check> {
    let name = fields.name("name", "the name of a check");
    let expression = fields.text("expression", "a condition, such as \"price >= 0\"");
    let mut check = Check::new(&name?, expression?);
    if let Some(node) = fields.value("mostly") {
        match node.content {
            Content::Integer(1) | Content::Float(1.0) => {}
            Content::Float(share) if share > 0.0 && share < 1.0 => check.mostly = Some(share),
            _ => fields.error(
                "mostly",
                format!("found {}", node.describe()),
                "expected a share above 0 and up to 1, such as 0.99",
            ),
        }
    }
    match fields.optional_text("on_failure", "reject or warn")? {
        None | Some("reject") => {}
        Some("warn") => check.warns = true,
        Some(other) => fields.error("on_failure", format!("found {other:?}"), "expected reject or warn"),
    }
    Some(check)
}
