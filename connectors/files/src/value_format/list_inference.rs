//! Infers the type of a text column of lists or JSON objects.

use serde_json::Value as Json;
use stoa_protocol::limits::FIXED_ARRAY_ITEMS_MAX;
use stoa_protocol::{FeatureType, ItemType, Value};

use super::lists;
use super::type_inference::{EXACT_DIGITS, Guess};

/// Shorter lists of floats may be of one length by chance.
const EMBEDDING_ITEMS_MIN: usize = 8;
/// In order of preference.
const ITEMS: [ItemType; 4] = [ItemType::String, ItemType::Bool, ItemType::Int64, ItemType::Float64];

#[derive(Debug, Clone, Default)]
pub(crate) struct ListInference {
    /// In the order of [`ITEMS`].
    fails: [bool; 4],
    pub has_non_json: bool,
    exceeds_float32: bool,
    lengths: Lengths,
}

/// The shortest and the longest list.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Lengths(Option<(usize, usize)>);

impl Lengths {
    pub fn observe(&mut self, length: usize) {
        self.0 = Some(self.0.map_or((length, length), |(min, max)| (min.min(length), max.max(length))));
    }

    /// The type of lists with these lengths.
    pub fn guess(self, item: ItemType) -> Guess {
        let same = self.0.filter(|(min, max)| min == max).map(|(items, _)| items);
        let Some(items) = same.filter(|items| (EMBEDDING_ITEMS_MIN..=FIXED_ARRAY_ITEMS_MAX).contains(items)) else {
            return (FeatureType::Array(item), None);
        };
        let fixed = FeatureType::FixedArray { items: items as u16 };
        if item == ItemType::Float32 {
            return (fixed, Some(format!("guessed to be an embedding, because every list has {items} floats")));
        }
        let advice = format!("if it is an embedding, {fixed} takes half the memory, but rounds the values");
        (FeatureType::Array(item), (item == ItemType::Float64).then_some(advice))
    }
}

impl ListInference {
    /// Whether a type remains that all values fit.
    pub fn observe(&mut self, text: &str) -> bool {
        if !text.starts_with(['[', '{']) {
            return false;
        }
        let json = serde_json::from_str::<Json>(text).ok();
        self.has_non_json |= json.is_none();
        for (fails, item) in self.fails.iter_mut().zip(ITEMS).filter(|(fails, _)| !**fails) {
            let parsed = looks_like(item, text, json.as_ref()).then(|| lists::parse(FeatureType::Array(item), text));
            let Some(Ok(Value::Array(values))) = parsed else {
                *fails = true;
                continue;
            };
            self.lengths.observe(values.len());
            self.exceeds_float32 = self.exceeds_float32 || values.iter().any(exceeds_float32);
        }
        !self.has_non_json || self.fails.contains(&false)
    }

    pub fn merge(&mut self, later: &Self) {
        self.fails.iter_mut().zip(later.fails).for_each(|(mine, later)| *mine |= later);
        self.has_non_json |= later.has_non_json;
        self.exceeds_float32 |= later.exceeds_float32;
        later.lengths.0.into_iter().flat_map(<[usize; 2]>::from).for_each(|length| self.lengths.observe(length));
    }

    pub fn finish(&self) -> Guess {
        let embedding = self.lengths.guess(ItemType::Float32);
        match self.fails.iter().position(|fails| !fails).map(|at| ITEMS[at]) {
            Some(ItemType::Float64) if !self.exceeds_float32 && embedding.1.is_some() => embedding,
            Some(item) if self.lengths.0 == Some((0, 0)) => {
                let ty = FeatureType::Array(item);
                (ty, Some(format!("its lists are empty, so {ty} is a guess")))
            }
            Some(item) => self.lengths.guess(item),
            None => (if self.has_non_json { FeatureType::String } else { FeatureType::Json }, None),
        }
    }
}

/// The loader is more lenient: it would take `["007"]` for integers and `[draft]` for strings.
fn looks_like(item: ItemType, text: &str, json: Option<&Json>) -> bool {
    let integers = || text.split(['[', ']', ',', ' ']).map(|one| one.trim_start_matches('-')).filter(is_digits);
    let all = |is: fn(&Json) -> bool| json.map(|json| json.as_array().is_some_and(|items| items.iter().all(is)));
    let has_numbers = || {
        let is_plain = |byte: u8| byte.is_ascii_digit() || b"[]+-.,eE \r\n".contains(&byte);
        (text.bytes().all(is_plain) || text.starts_with("[np."))
            && !integers().any(|digits| digits.len() > 1 && digits.starts_with('0'))
    };
    match item {
        ItemType::String => all(Json::is_string).unwrap_or_else(|| text.starts_with("['") || text.starts_with("[\"")),
        ItemType::Bool => all(Json::is_boolean).unwrap_or_else(|| text.contains("True") || text.contains("False")),
        ItemType::Int64 => all(Json::is_i64).unwrap_or_else(|| has_numbers() && !text.contains('.')),
        _ => has_numbers() && integers().all(|digits| digits.len() <= EXACT_DIGITS),
    }
}

fn is_digits(text: &&str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether a value is neither a Float32 nor the shortest form of one. The JSON parser can be off in the last bits.
fn exceeds_float32(value: &Value) -> bool {
    let Value::Float64(double) = *value else { return false };
    let is_same = |other: f64| (other - double).abs() <= double.abs() * 2.0 * f64::EPSILON;
    !is_same((double as f32).into()) && !(double as f32).to_string().parse().is_ok_and(is_same)
}
