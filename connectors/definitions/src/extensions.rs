//! Parses the fields of a document that are stored as [extensions](stoa_protocol::extension).

use stoa_protocol::catalog::Definition;
use stoa_protocol::drift::{DriftInterval, IgnoreDrift};
use stoa_protocol::extension::options::{AllowOverlap, Documentation, OfflineOnly, StreamName};
use stoa_protocol::extension::{Extension, Extensions};
use stoa_protocol::limits::VIEW_FEATURES_MAX;
use stoa_protocol::source_shape::{AbsentIsNull, Explode, SourceFilter};

use super::fields::{Diagnostics, Fields};
use super::node::Node;
use super::sources;

/// The extensions of a document, if it has any. Errors go to `diagnostics`.
pub(super) fn extensions(
    diagnostics: &mut Diagnostics<'_>,
    node: &Node,
    definition: &Definition,
) -> Option<Extensions> {
    let fields = Fields::known(diagnostics, node, String::new())?;
    let mut parser = Parser { fields, definition, found: Extensions::default() };
    parser.option(|fields, name| fields.text(name, "a URL").map(Documentation::new));
    parser.option(super::freshness::share);
    if let Some(targets) = super::freshness::of_features(&mut parser.fields, definition) {
        parser.found.set(&targets);
    }
    parser.option(|fields, name| fields.texts(name, VIEW_FEATURES_MAX, |_| Ok(())).map(IgnoreDrift::new));
    parser.option(drift_interval);
    parser.option(super::logging::logging);
    parser.option(|fields, name| fields.text(name, "a name").map(StreamName::new));
    parser.option(|fields, name| fields.flag(name)?.then(AllowOverlap::default));
    parser.option(|fields, name| (!fields.flag(name)?).then(OfflineOnly::default));
    parser.option(|fields, name| fields.text(name, "a condition such as type = 'order'").map(SourceFilter::new));
    parser.option(|fields, name| fields.text(name, "the path of an array").map(Explode::new));
    parser.option(super::about::memory_quota);
    parser.option(sources::computed);
    parser.option(super::checks::checks);
    if AbsentIsNull::applies_to(definition) && sources::absent_is_null(&mut parser.fields, AbsentIsNull::NAME) {
        parser.found.set(&AbsentIsNull::default());
    }
    Some(parser.found).filter(|found| !found.is_empty())
}

struct Parser<'n, 'a, 'e> {
    fields: Fields<'n, 'a, 'e>,
    definition: &'a Definition,
    found: Extensions,
}

impl Parser<'_, '_, '_> {
    /// Calls `parse` if the field is present. It returns `None` after an error, and for the option's default value.
    fn option<E: Extension>(&mut self, parse: impl FnOnce(&mut Fields<'_, '_, '_>, &str) -> Option<E>) {
        if self.fields.has(E::NAME)
            && E::applies_to(self.definition)
            && let Some(value) = parse(&mut self.fields, E::NAME)
            && self.fields.checked(E::NAME, value.check(self.definition)).is_some()
        {
            self.found.set(&value);
        }
    }
}

fn drift_interval(fields: &mut Fields<'_, '_, '_>, name: &str) -> Option<DriftInterval> {
    let expected = "never, or a positive integer followed by s, m, h or d, such as 1h";
    let text = fields.text(name, expected)?;
    let seconds = super::kinds::parse_duration_us(text).and_then(|us| u32::try_from(us / 1_000_000).ok());
    let seconds = seconds.filter(|seconds| *seconds > 0).or((text == "never").then_some(0));
    if seconds.is_none() {
        fields.error(name, format!("found the string {text:?}"), format!("expected {expected}"));
    }
    seconds.map(DriftInterval::new).filter(|interval| *interval != DriftInterval::DEFAULT)
}
