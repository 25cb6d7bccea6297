//! The options that refine a feature group's `freshness`, and the samples of event times that measure it.

use crate::model::catalog::Definition;
use crate::model::item_kind::ItemKind;
use crate::options::extension::Extension;
use crate::wire::codec::DecodeError;
use crate::wire::ids::{FeatureGroupId, PartitionId};
use crate::wire::versions::QUALITY_VERSION;

const MILLION: u32 = 1_000_000;

/// `freshness_share`: the share of the rows that must meet a freshness target. With 0, one row is enough.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct FreshnessShare {
    millionths: u32,
}
crate::wire_struct!(FreshnessShare { millionths });

impl FreshnessShare {
    /// The share with this value, if it is from 0 to 1.
    pub fn new(share: f64) -> Option<Self> {
        (0.0..=1.0).contains(&share).then(|| Self { millionths: (share * f64::from(MILLION)).round() as u32 })
    }

    /// The share, from 0 to 1.
    pub fn value(self) -> f64 {
        f64::from(self.millionths) / f64::from(MILLION)
    }
}

impl Extension for FreshnessShare {
    const TAG: u16 = 43;
    const NAME: &str = "freshness_share";
    const VERSION: u32 = QUALITY_VERSION;
    const KINDS: &[ItemKind] = &[ItemKind::Group];

    fn check(&self, _: &Definition) -> Result<(), DecodeError> {
        match self.millionths <= MILLION {
            true => Ok(()),
            false => Err(DecodeError::invalid("the freshness share", self.value(), "a number from 0 to 1")),
        }
    }

    fn to_json(&self) -> String {
        self.value().to_string()
    }
}

/// The `freshness` and `freshness_share` of individual features. A document has them in its list of features.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeatureFreshness {
    /// Each feature's name, target in microseconds, and share. Names that the feature group lacks have no effect.
    pub targets: Vec<(String, (i64, Option<FreshnessShare>))>,
}
crate::wire_struct!(FeatureFreshness { targets: list });

impl Extension for FeatureFreshness {
    const TAG: u16 = 44;
    const NAME: &str = "features.freshness";
    const VERSION: u32 = QUALITY_VERSION;
    const KINDS: &[ItemKind] = &[ItemKind::Group];

    fn check(&self, definition: &Definition) -> Result<(), DecodeError> {
        for (name, (target_us, share)) in &self.targets {
            crate::wire::codec::check_column_name("the name of a feature", name)?;
            share.iter().try_for_each(|share| share.check(definition))?;
            if *target_us < i64::from(MILLION) {
                return Err(DecodeError::invalid("the freshness", format!("{target_us} us"), "at least 1s"));
            }
        }
        Ok(())
    }

    fn to_json(&self) -> String {
        let targets = self.targets.iter().map(|(name, (us, _))| format!("{name:?}: \"{}s\"", us / i64::from(MILLION)));
        format!("{{{}}}", Vec::from_iter(targets).join(", "))
    }
}

/// The metadata leader's request for the event times in some of a node's replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TimesRequest {
    /// The partitions to sample.
    pub partitions: Vec<PartitionId>,
    /// The feature groups to sample in each of them.
    pub groups: Vec<GroupProbe>,
}
crate::wire_struct!(TimesRequest { partitions: list, groups: list });

/// What to sample of one feature group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupProbe {
    /// Its current generation.
    pub group: FeatureGroupId,
    /// The rows to sample per partition.
    pub rows: u32,
    /// For each target: its feature, or none for whole rows, and how many of the newest times to return.
    pub targets: Vec<(Option<u16>, u32)>,
}
crate::wire_struct!(GroupProbe { group, rows, targets: list });

impl GroupProbe {
    /// A probe with these fields.
    pub fn new(group: FeatureGroupId, rows: u32, targets: Vec<(Option<u16>, u32)>) -> Self {
        Self { group, rows, targets }
    }
}

/// The response to a [`TimesRequest`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TimesAnswer {
    /// The requested partitions that the node could sample.
    pub partitions: Vec<PartitionId>,
    /// The result for each feature group, in request order.
    pub groups: Vec<GroupTimes>,
}
crate::wire_struct!(TimesAnswer { partitions: list, groups: list });

/// The result of a [`GroupProbe`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupTimes {
    /// Whether any row is stored.
    pub has_rows: bool,
    /// The sample for each target, in the order of the probe.
    pub targets: Vec<TimeSample>,
}
crate::wire_struct!(GroupTimes { has_rows, targets: list });

impl GroupTimes {
    /// Adds the result from other partitions.
    pub fn add(&mut self, other: Self, probe: &GroupProbe) {
        self.has_rows |= other.has_rows;
        self.targets.resize_with(probe.targets.len(), TimeSample::default);
        for ((ours, theirs), (_, keep)) in self.targets.iter_mut().zip(other.targets).zip(&probe.targets) {
            ours.sampled = ours.sampled.saturating_add(theirs.sampled);
            ours.newest_us = ours.newest_us.max(theirs.newest_us);
            ours.times_us.extend(theirs.times_us);
            ours.times_us.sort_by(|one, other| other.cmp(one));
            ours.times_us.truncate(*keep as usize);
        }
    }
}

/// Event times of rows, or of one feature's values.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TimeSample {
    /// The sampled rows that have such a time.
    pub sampled: u32,
    /// Their times. [`GroupTimes::add`] keeps the newest, in descending order.
    pub times_us: Vec<i64>,
    /// The newest time that is known, which may be of a row outside the sample.
    pub newest_us: Option<i64>,
}
crate::wire_struct!(TimeSample { sampled, times_us: list, newest_us });
