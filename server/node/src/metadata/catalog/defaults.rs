//! Validates the default values in definitions.

use stoa_protocol::catalog::Definition;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureType};

/// Checks that the defaults of `Json` features are valid JSON, as their values must be.
pub(crate) fn check_json_defaults(definitions: &[Definition]) -> Result<(), ErrorBody> {
    let groups = definitions.iter().filter_map(|definition| match definition {
        Definition::Group(group) => Some(group),
        _ => None,
    });
    for feature in groups.flat_map(|group| &group.features).filter(|feature| feature.ty == FeatureType::Json) {
        let parsed = feature.default.as_ref().map(|bytes| serde_json::from_slice::<serde::de::IgnoredAny>(bytes));
        if let Some(Err(error)) = parsed {
            let message = format!("the default of feature {}: not JSON: {error}", feature.name);
            return Err(ErrorBody::new(ErrorCode::BadRequest, message));
        }
    }
    Ok(())
}
