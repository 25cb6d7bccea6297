//! Samples of a feature group's values, from which statistics are computed.
//!
//! A sample has no keys, and its features are sorted independently. A sample of one row still reveals that row.

use crate::values::key::partition_hash;
use crate::wire::ids::{FeatureGroupId, PartitionId};
use crate::wire::tagged::Tag;

/// Maximum number of rows in one sample. A share is then accurate to 2 percentage points with 99% confidence.
pub const SAMPLE_ROWS_MAX: u32 = 4_096;

/// Maximum number of features in one request, so that the response fits in a frame.
pub const SAMPLE_FEATURES_MAX: usize = 64;

/// The number of leading characters that identify a string's category.
pub const CATEGORY_CHARS_MAX: usize = 64;

/// Maximum number of features with details in one request, so that the response fits in a frame.
pub const DETAILED_FEATURES_MAX: usize = 32;

/// The dimensions that a vector's direction is projected to.
pub const DIRECTION_DIMENSIONS: usize = 16;

/// The field of a [`SampleRequest`] that asks for [`DETAILS`]. Nodes before cluster version 18 ignore it.
pub const WANTED_DETAILS: Tag<WantedDetails> = Tag::new(96);

/// The field of a [`SampleAnswer`] that has the details.
pub const DETAILS: Tag<SampleDetails> = Tag::new(96);

/// Asks a node for a sample of the rows in some of its partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SampleRequest {
    /// The feature group.
    pub group: FeatureGroupId,
    /// The positions of up to [`SAMPLE_FEATURES_MAX`] features.
    pub features: Vec<u16>,
    /// The partitions. Each contributes in proportion to its rows.
    pub partitions: Vec<PartitionId>,
    /// The sample size over all of these partitions, up to [`SAMPLE_ROWS_MAX`].
    pub rows: u32,
}
crate::wire_struct!(SampleRequest { group, features: list, partitions: list, rows });

/// A sample of some partitions.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct SampleAnswer {
    /// The requested partitions that the node could sample.
    pub partitions: Vec<PartitionId>,
    /// The rows that they store, including expired rows that have not been removed.
    pub stored: u64,
    /// The rows in the sample.
    pub sampled: u32,
    /// The rows that were drawn and left out, because they have expired and reads return no values for them.
    pub expired: u32,
    /// The requested features that the caller may read.
    pub features: Vec<FeatureSample>,
}
crate::wire_struct!(SampleAnswer { partitions: list, stored, sampled, expired, features: list });

/// The sampled values of one feature.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct FeatureSample {
    /// Its position in the feature group.
    pub feature: u16,
    /// Rows without a value.
    pub nulls: u32,
    /// NaN and infinite values.
    pub non_finite: u32,
    /// In ascending order: finite numbers, days or microseconds since 1970, or the lengths of arrays, JSON and binary
    /// values.
    pub numbers: Vec<f64>,
    /// The values of a Bool or String feature.
    pub categories: Vec<Category>,
}
crate::wire_struct!(FeatureSample { feature, nulls, non_finite, numbers: list, categories: list });

/// A distinct value of a Bool or String feature.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Category {
    /// The [`category_hash`] of its text.
    pub hash: u32,
    /// Rows that have it.
    pub count: u32,
    /// Its text, if it is among the most frequent and occurs more than once.
    pub text: Option<String>,
}
crate::wire_struct!(Category { hash, count, text });

/// Identifies a category across nodes, without its text.
pub fn category_hash(text: &str) -> u32 {
    partition_hash(text.as_bytes()) as u32
}

/// The output of SplitMix64 for a seed. Stored profiles depend on it.
pub fn mix(seed: u64) -> u64 {
    let state = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let state = (state ^ state >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let state = (state ^ state >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    state ^ state >> 31
}

/// Selects the features that get [`FeatureDetails`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct WantedDetails {
    /// Up to [`DETAILED_FEATURES_MAX`] positions.
    pub features: Vec<u16>,
}
crate::wire_struct!(WantedDetails { features: list });

/// What drift detection needs in addition to a [`SampleAnswer`].
#[derive(Debug, Clone, PartialEq, Default)]
#[non_exhaustive]
pub struct SampleDetails {
    /// The selected features that the caller may read.
    pub features: Vec<FeatureDetails>,
    /// The sampled features that are in the feature group's `ignore_drift`.
    pub ignored: Vec<u16>,
}
crate::wire_struct!(SampleDetails { features: list, ignored: list });

/// Measures of a feature's non-null values, as `docs/internals/profiles.md` defines them.
#[derive(Debug, Clone, PartialEq, Default)]
#[non_exhaustive]
pub struct FeatureDetails {
    /// Its position in the feature group.
    pub feature: u16,
    /// One item of each list. The next three fields then describe these items.
    pub items: FeatureSample,
    /// Integers as categories.
    pub codes: FeatureSample,
    /// The number of characters in strings and integers.
    pub lengths: FeatureSample,
    /// The character classes of those strings and integers.
    pub shapes: FeatureSample,
    /// The root mean square of each array of floats.
    pub norms: FeatureSample,
    /// For each such array that is finite and not zero, [`DIRECTION_DIMENSIONS`] signed bytes in units of 1/127.
    pub directions: Vec<u8>,
}
crate::wire_struct!(FeatureDetails { feature, items, codes, lengths, shapes, norms, directions });
