//! Helpers that build the errors for rejected requests.

use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup};

pub(crate) fn refuse<T>(code: ErrorCode, message: impl Into<String>) -> Result<T, ErrorBody> {
    Err(ErrorBody::new(code, message))
}

pub(crate) fn bad<T>(error: impl ToString) -> Result<T, ErrorBody> {
    refuse(ErrorCode::BadRequest, error.to_string())
}

/// Joins names for an error message, abbreviating long lists.
pub(crate) fn named<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    const NAMED_MAX: usize = 20;
    let mut names = names.into_iter();
    let first = names.by_ref().take(NAMED_MAX).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// A `NotFound` error for a missing or dropped feature, which lists the existing features.
pub(crate) fn no_feature<T>(group: &FeatureGroup, name: &str) -> Result<T, ErrorBody> {
    let known = named(group.live_features().map(|(_, feature)| feature.name.as_str()));
    let gone = group.features.iter().any(|feature| feature.is_called(name));
    let why = if gone { format!("{name} was dropped") } else { format!("there is no feature {name}") };
    refuse(ErrorCode::NotFound, format!("feature group {}: {why}; it has: {known}", group.full_name()))
}
