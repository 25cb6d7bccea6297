//! The options of drift monitoring.

use crate::model::catalog::Definition;
use crate::model::item_kind::ItemKind;
use crate::options::extension::Extension;
use crate::wire::codec::DecodeError;
use crate::wire::versions::QUALITY_VERSION;

/// `ignore_drift`: features of a feature group or view whose drift is not a problem.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct IgnoreDrift {
    /// The names of the features, as in the definition.
    pub features: Vec<String>,
}
crate::wire_struct!(IgnoreDrift { features: list });

impl IgnoreDrift {
    /// The option with these features.
    pub fn new(features: Vec<String>) -> Self {
        Self { features }
    }
}

impl Extension for IgnoreDrift {
    const TAG: u16 = 46;
    const NAME: &str = "ignore_drift";
    const VERSION: u32 = QUALITY_VERSION;
    const KINDS: &[ItemKind] = &[ItemKind::Group, ItemKind::View];

    fn check(&self, definition: &Definition) -> Result<(), DecodeError> {
        let known: std::collections::BTreeSet<&str> = match (definition, definition.view()) {
            (Definition::Group(group), _) => {
                group.features.iter().flat_map(|of| of.aliases.iter().chain([&of.name])).map(String::as_str).collect()
            }
            (_, Some(view)) => view.features.iter().map(|of| of.name()).collect(),
            _ => return Ok(()),
        };
        if self.features.is_empty() {
            return Err(DecodeError::invalid("ignore_drift", "empty", "at least one feature"));
        }
        self.features.iter().find(|name| !known.contains(name.as_str())).map_or(Ok(()), |name| {
            Err(DecodeError::invalid(
                "a name in ignore_drift",
                format!("{name:?}"),
                "a stored feature of this definition",
            ))
        })
    }

    fn to_json(&self) -> String {
        // Rust and JSON quote feature names alike.
        format!("{:?}", self.features)
    }
}

/// `drift_interval`: how often a view is compared with its newest named training set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct DriftInterval {
    /// 0 for never.
    pub seconds: u32,
}
crate::wire_struct!(DriftInterval { seconds });

impl DriftInterval {
    /// The interval of a view without this option.
    pub const DEFAULT: Self = Self { seconds: 600 };

    /// The option with this value.
    pub fn new(seconds: u32) -> Self {
        Self { seconds }
    }
}

impl Extension for DriftInterval {
    const TAG: u16 = 47;
    const NAME: &str = "drift_interval";
    const VERSION: u32 = QUALITY_VERSION;
    const KINDS: &[ItemKind] = &[ItemKind::View];

    fn check(&self, _: &Definition) -> Result<(), DecodeError> {
        Ok(())
    }

    fn to_json(&self) -> String {
        let mut units = [(86_400, 'd'), (3_600, 'h'), (60, 'm')].into_iter();
        let (size, unit) = units.find(|(size, _)| self.seconds.is_multiple_of(*size)).unwrap_or((1, 's'));
        if self.seconds == 0 { "\"never\"".into() } else { format!("\"{}{unit}\"", self.seconds / size) }
    }
}
