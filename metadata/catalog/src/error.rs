//! Helpers that build the errors for rejected requests.

use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup};

pub(crate) fn reject<T>(code: ErrorCode, message: impl Into<String>) -> Result<T, ErrorBody> {
    Err(ErrorBody::new(code, message))
}

pub(crate) fn bad_request<T>(error: impl ToString) -> Result<T, ErrorBody> {
    reject(ErrorCode::BadRequest, error.to_string())
}

/// Joins names for an error message, abbreviating long lists.
pub(crate) fn name_list<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    const NAMES_MAX: usize = 20;
    let mut names = names.into_iter();
    let first = names.by_ref().take(NAMES_MAX).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// A `NotFound` error for a missing or dropped feature, which lists the existing features.
pub(crate) fn no_feature<T>(group: &FeatureGroup, name: &str) -> Result<T, ErrorBody> {
    let known = name_list(group.live_features().map(|(_, feature)| feature.name.as_str()));
    let was_dropped = group.features.iter().any(|feature| feature.is_called(name));
    let why = if was_dropped { format!("{name} was dropped") } else { format!("there is no feature {name}") };
    reject(ErrorCode::NotFound, format!("feature group {}: {why}; it has: {known}", group.full_name()))
}
