//! Reduces sampled feature values to numbers and categories, as `docs/internals/profiles.md` specifies.
//! `python/package/stoa/offline/_training/profile.py` computes the same measures for training sets.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use stoa_protocol::sample::{
    CATEGORY_CHARS_MAX, Category, DIRECTION_DIMENSIONS, FeatureDetails, FeatureSample, category_hash, mix,
};
use stoa_protocol::types::ItemType;
use stoa_protocol::value::array_items;
use stoa_protocol::{FeatureType, Value};

/// Only this many of a feature's most frequent categories are returned with their text. The others have only a hash.
const TEXTS_MAX: usize = 64;
/// Only this many leading characters of a string, and items of a vector, are measured. Stored profiles depend on both.
const TEXT_CHARS_MAX: usize = 256;
const VECTOR_ITEMS_MAX: usize = 2_048;

/// Measures valid encoded values from elsewhere, as a node measures a sample of its rows.
pub fn measure_values<'a>(
    ty: FeatureType,
    values: impl Iterator<Item = Option<&'a [u8]>>,
) -> (FeatureSample, FeatureDetails) {
    let (mut tally, mut details) = (Tally::default(), DetailTally::default());
    for value in values {
        tally.add(ty, value);
        if let Some(bytes) = value {
            details.add(ty, bytes);
        }
    }
    (tally.finish(0), details.finish(0))
}

/// Builds a [`FeatureSample`].
#[derive(Default)]
pub(crate) struct Tally {
    sample: FeatureSample,
    counts: BTreeMap<String, u32>,
}

impl Tally {
    pub fn add(&mut self, ty: FeatureType, value: Option<&[u8]>) {
        match value.and_then(|bytes| measure(ty, bytes)) {
            None => self.sample.nulls += 1,
            Some(Measure::Number(number)) => self.add_number(number),
            Some(Measure::Category(text)) => self.add_category(text),
        }
    }

    pub fn finish(mut self, feature: u16) -> FeatureSample {
        self.sample.numbers.sort_unstable_by(f64::total_cmp);
        let mut counts: Vec<_> =
            self.counts.into_iter().map(|(text, count)| (count, category_hash(&text), text)).collect();
        counts.sort_unstable_by_key(|(count, hash, _)| (Reverse(*count), *hash));
        // Omit the text of a string that only one row has, because it may identify that row, as an email address does.
        let category = |(rank, (count, hash, text))| Category {
            hash,
            count,
            text: (rank < TEXTS_MAX && count > 1).then_some(text),
        };
        FeatureSample { feature, categories: counts.into_iter().enumerate().map(category).collect(), ..self.sample }
    }

    fn add_number(&mut self, number: f64) {
        match number.is_finite() {
            true => self.sample.numbers.push(number),
            false => self.sample.non_finite += 1,
        }
    }

    fn add_category(&mut self, text: String) {
        *self.counts.entry(text).or_default() += 1;
    }
}

/// Builds [`FeatureDetails`].
#[derive(Default)]
pub(crate) struct DetailTally {
    lists: u64,
    items: Tally,
    /// Integers, treated as categories.
    codes: Tally,
    lengths: Tally,
    /// The character classes in each string, as a bit mask.
    shapes: Tally,
    norms: Tally,
    /// Each vector, normalized and projected to a few dimensions.
    directions: Vec<[u8; DIRECTION_DIMENSIONS]>,
}

impl DetailTally {
    pub fn add(&mut self, ty: FeatureType, bytes: &[u8]) {
        match ty {
            FeatureType::FixedArray { .. } => self.add_vector(ItemType::Float32, bytes),
            FeatureType::Array(item) => self.add_list(item, bytes),
            FeatureType::String => self.add_text(&String::from_utf8_lossy(bytes)),
            _ => {
                if let Ok(Value::Int(code)) = Value::decode(ty, bytes) {
                    let text = code.to_string();
                    self.add_text(&text);
                    self.codes.add_category(text);
                }
            }
        }
    }

    pub fn finish(mut self, feature: u16) -> FeatureDetails {
        // Sort for privacy: in row order, the directions could be linked to those of another feature.
        self.directions.sort_unstable();
        let mut details = FeatureDetails::default();
        (details.feature, details.directions) = (feature, self.directions.concat());
        [details.items, details.codes, details.lengths, details.shapes, details.norms] =
            [self.items, self.codes, self.lengths, self.shapes, self.norms].map(|tally| tally.finish(feature));
        details
    }

    /// Measures one pseudorandom item of a list. The items of one list are correlated, so the others are skipped.
    fn add_list(&mut self, item: ItemType, bytes: &[u8]) {
        self.lists += 1;
        let mut items = array_items(item, bytes).flatten();
        let position = mix(self.lists) % items.clone().count().max(1) as u64;
        let Some(chosen) = items.nth(position as usize) else { return };
        self.items.add(item.as_feature_type(), Some(chosen));
        match item {
            ItemType::Float32 | ItemType::Float64 => self.add_vector(item, bytes),
            _ => self.add(item.as_feature_type(), chosen),
        }
    }

    fn add_text(&mut self, text: &str) {
        let characters = || text.chars().take(TEXT_CHARS_MAX);
        let class = |character| match character {
            'a'..='z' => 1,
            'A'..='Z' => 2,
            '0'..='9' => 4,
            ' ' => 8,
            _ => 16_u8,
        };
        self.lengths.add_number(characters().count() as f64);
        self.shapes.add_category(characters().map(class).fold(0, |all, one| all | one).to_string());
    }

    fn add_vector(&mut self, item: ItemType, bytes: &[u8]) {
        let items: Vec<f64> = match item {
            ItemType::Float32 => {
                bytes.as_chunks().0.iter().take(VECTOR_ITEMS_MAX).map(|of| f32::from_le_bytes(*of).into()).collect()
            }
            _ => bytes.as_chunks().0.iter().take(VECTOR_ITEMS_MAX).map(|of| f64::from_le_bytes(*of)).collect(),
        };
        if items.iter().any(|item| !item.is_finite()) {
            return self.norms.add_number(f64::NAN);
        }
        // Dividing by the largest item keeps the squares from overflowing or vanishing.
        let largest = items.iter().fold(0.0, |largest, item| item.abs().max(largest));
        if largest == 0.0 {
            return self.norms.add_number(0.0);
        }
        let (mut squares, mut projected) = (0.0, [0.0; DIRECTION_DIMENSIONS]);
        for (at, item) in items.iter().map(|item| item / largest).enumerate() {
            squares += item * item;
            projected[at % DIRECTION_DIMENSIONS] += if mix(at as u64) & 1 == 0 { item } else { -item };
        }
        self.norms.add_number(largest * (squares / items.len() as f64).sqrt());
        self.directions
            .push(projected.map(|sum| ((sum / squares.sqrt()).clamp(-1.0, 1.0) * 127.0).round() as i8 as u8));
    }
}

enum Measure {
    Number(f64),
    Category(String),
}

fn measure(ty: FeatureType, bytes: &[u8]) -> Option<Measure> {
    let number = match ty {
        FeatureType::String => {
            return Some(Measure::Category(
                std::str::from_utf8(bytes).ok()?.chars().take(CATEGORY_CHARS_MAX).collect(),
            ));
        }
        FeatureType::Binary | FeatureType::Json => bytes.len() as f64,
        FeatureType::Array(item) => array_items(item, bytes).count() as f64,
        FeatureType::FixedArray { items } => items.into(),
        _ => match (ty, Value::decode(ty, bytes).ok()?) {
            (_, Value::Bool(value)) => return Some(Measure::Category(value.to_string())),
            (_, Value::Int(value) | Value::Timestamp(value)) => value as f64,
            (_, Value::Float32(value)) => value.into(),
            (_, Value::Float64(value)) => value,
            (_, Value::Date(days)) => days.into(),
            // Parsing rounds correctly, as the engines that profile training sets do.
            (FeatureType::Decimal128 { scale }, Value::Decimal128(unscaled)) => {
                format!("{unscaled}e-{scale}").parse().ok()?
            }
            _ => return None,
        },
    };
    Some(Measure::Number(number))
}
