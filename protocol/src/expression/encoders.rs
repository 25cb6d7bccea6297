//! The functions that encoders need: lookups in [constant tables](ConstantTable), and hashing. Only views have them.

use std::io::Write;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::vector::{Vector, finite};
use crate::model::encoders::{ConstantTable, LARGE_VOCABULARY_ADVICE, ONE_HOT_COLUMNS_MAX};
use crate::values::types::FeatureType as T;
use crate::values::value::Value;

/// The functions that take a value, followed by names of tables.
pub(super) const TABLE_FUNCTIONS: [&str; 4] = ["bucket", "interpolate", ONE_HOT, "ordinal"];
pub(super) const ONE_HOT: &str = "one_hot";
pub(super) const HASH_BUCKET: &str = "hash_bucket";

/// Up to this number, every bucket is a different `Float32`.
pub(super) const HASH_BUCKETS_MAX: u32 = 1 << f32::MANTISSA_DIGITS;

/// A function with its constant argument.
#[derive(Debug, Clone)]
pub(super) enum Encoder {
    Ordinal(Arc<Vocabulary>),
    /// With `n` zeros, a one and `n - 1` zeros as `Float32`, so that every result is a slice of them.
    OneHot(Arc<Vocabulary>, Vec<u8>),
    Bucket(Arc<[f64]>),
    /// From the first numbers to the second.
    Interpolate(Arc<[f64]>, Arc<[f64]>),
    Hash(u32),
}

impl Encoder {
    /// Binds one of [`TABLE_FUNCTIONS`] to its tables, for a value of type `ty`.
    pub fn with_tables(function: &str, tables: &[&Table], ty: T) -> Result<Self, String> {
        let numbers = |Table { name, edges, .. }: &Table| match (ty, edges) {
            (T::Int64 | T::Float64, Some(edges)) => Ok(edges.clone()),
            (_, Some(_)) => Err(format!("`{function}` takes a number, not {ty}")),
            (_, None) => Err(format!("`{function}` needs ascending numbers without null, which table {name} is not")),
        };
        match (function, tables) {
            ("bucket", [edges]) => numbers(edges).map(Self::Bucket),
            ("interpolate", [from, to]) => match (numbers(from)?, numbers(to)?) {
                (from, to) if from.len() == to.len() => Ok(Self::Interpolate(from, to)),
                _ => Err(format!("tables {} and {} must have the same length", from.name, to.name)),
            },
            (ONE_HOT | "ordinal", [table]) => Self::with_vocabulary(function, table, ty),
            _ => Err(usage(function)),
        }
    }

    fn with_vocabulary(function: &str, Table { name, vocabulary, .. }: &Table, ty: T) -> Result<Self, String> {
        let vocabulary = vocabulary.as_ref().filter(|vocabulary| vocabulary.fits(ty)).ok_or_else(|| {
            format!(
                "`{function}` cannot look up {ty} in table {name}; it takes a String with a table of strings, or an \
                 integer with a table of integers"
            )
        })?;
        match (function, vocabulary.len) {
            (ONE_HOT, columns @ ..=ONE_HOT_COLUMNS_MAX) => {
                let mut cells = vec![0; 8 * columns];
                cells[4 * columns..][..4].copy_from_slice(&1_f32.to_le_bytes());
                Ok(Self::OneHot(vocabulary.clone(), cells))
            }
            (ONE_HOT, columns) => Err(format!(
                "table {name} has {columns} values, and `one_hot` takes up to {ONE_HOT_COLUMNS_MAX}; use `ordinal`, \
                 or {LARGE_VOCABULARY_ADVICE}"
            )),
            _ => Ok(Self::Ordinal(vocabulary.clone())),
        }
    }

    pub fn result_type(&self) -> T {
        match self {
            Self::OneHot(vocabulary, _) => T::FixedArray { items: vocabulary.len as u16 },
            Self::Interpolate(..) => T::Float64,
            _ => T::Int64,
        }
    }

    /// The type that a value of type `given` is converted to.
    pub fn argument_type(&self, given: T) -> T {
        if matches!(self, Self::Bucket(_) | Self::Interpolate(..)) { T::Float64 } else { given }
    }

    pub fn apply<'a>(&'a self, values: &Vector<'_>) -> Vector<'a> {
        match (self, values) {
            (Self::Ordinal(vocabulary), _) => {
                Vector::Int(vocabulary.map(values, None, |at| Some(at.map_or(-1, i64::from))))
            }
            (Self::OneHot(vocabulary, cells), _) => {
                let bytes = cells.len() / 2;
                let row = |at: Option<u16>| Some(&cells[at.map_or(0, |at| bytes - 4 * usize::from(at))..][..bytes]);
                Vector::Bytes(vocabulary.map(values, row(None), row))
            }
            (Self::Bucket(edges), Vector::Float(numbers)) => {
                let bucket = |number: &f64| edges.partition_point(|edge| edge <= number) as i64;
                Vector::Int(numbers.iter().map(|number| (!number.is_nan()).then(|| bucket(number))).collect())
            }
            (Self::Interpolate(from, to), Vector::Float(numbers)) => {
                Vector::Float(numbers.iter().map(|number| interpolate(*number, from, to)).collect())
            }
            (Self::Hash(buckets), Vector::Bytes(texts)) => {
                Vector::Int(texts.iter().map(|text| Some(hash_bucket((*text)?, *buckets))).collect())
            }
            (Self::Hash(buckets), Vector::Int(numbers)) => {
                let mut digits = Vec::new();
                let of_digits = |number: &Option<i64>| {
                    digits.clear();
                    write!(digits, "{}", (*number)?).expect("a vector grows");
                    Some(hash_bucket(&digits, *buckets))
                };
                Vector::Int(numbers.iter().map(of_digits).collect())
            }
            _ => unreachable!("the expression was type-checked"),
        }
    }
}

/// A constant table, indexed for each use that its values allow.
pub(super) struct Table {
    name: String,
    vocabulary: Option<Arc<Vocabulary>>,
    edges: Option<Arc<[f64]>>,
}

impl Table {
    pub fn new(table: &ConstantTable) -> Self {
        let number = |value: &Value| match *value {
            Value::Int(number) => Some(number as f64),
            Value::Float64(number) => Some(number),
            _ => None,
        };
        let edges: Option<Arc<[f64]>> = table.values().iter().map(number).collect();
        Self {
            name: table.name().to_owned(),
            vocabulary: Vocabulary::new(table.values()).map(Arc::new),
            edges: edges.filter(|edges| edges.is_sorted_by(|a, b| a < b)),
        }
    }
}

/// The positions of strings or integers in a table.
#[derive(Debug)]
pub(super) struct Vocabulary {
    len: usize,
    null: Option<u16>,
    /// Ascending.
    integers: Vec<(i64, u16)>,
    /// A hash table. Each slot is sorted, so a lookup stays logarithmic even if all strings collide.
    strings: Vec<Vec<(Box<[u8]>, u16)>>,
}

impl Vocabulary {
    /// `None` if a value is a float.
    fn new(values: &[Value]) -> Option<Self> {
        let has_strings = values.iter().any(|value| matches!(value, Value::String(_)));
        let slots = if has_strings { values.len().next_power_of_two() } else { 0 };
        let mut this = Self { len: values.len(), null: None, integers: Vec::new(), strings: vec![Vec::new(); slots] };
        for (at, value) in (0..).zip(values) {
            match value {
                Value::Null => this.null = Some(at),
                Value::Int(number) => this.integers.push((*number, at)),
                Value::String(text) => this.strings[slot(text.as_bytes(), slots)].push((text.as_bytes().into(), at)),
                _ => return None,
            }
        }
        this.integers.sort_unstable();
        for slot in &mut this.strings {
            slot.sort_unstable();
            slot.shrink_to_fit();
        }
        Some(this)
    }

    fn fits(&self, ty: T) -> bool {
        (ty == T::String && self.integers.is_empty()) || (ty == T::Int64 && self.strings.is_empty())
    }

    /// `result` gets each value's position, or `None` if it is unknown. A null that the table lacks gives `for_null`.
    fn map<R: Copy>(&self, values: &Vector<'_>, for_null: R, result: impl Fn(Option<u16>) -> R) -> Vec<R> {
        let for_null = if self.null.is_some() { result(self.null) } else { for_null };
        match values {
            Vector::Int(all) => all.iter().map(|of| of.map_or(for_null, |of| result(self.integer(of)))).collect(),
            Vector::Bytes(all) => all.iter().map(|of| of.map_or(for_null, |of| result(self.string(of)))).collect(),
            _ => unreachable!("the expression was type-checked"),
        }
    }

    fn integer(&self, number: i64) -> Option<u16> {
        self.integers.binary_search_by_key(&number, |entry| entry.0).ok().map(|at| self.integers[at].1)
    }

    fn string(&self, text: &[u8]) -> Option<u16> {
        match self.strings.get(slot(text, self.strings.len()))?.as_slice() {
            [(only, at)] => (**only == *text).then_some(*at),
            slot => slot.binary_search_by(|entry| (*entry.0).cmp(text)).ok().map(|at| slot[at].1),
        }
    }
}

/// What one of [`TABLE_FUNCTIONS`] takes.
pub(super) fn usage(function: &str) -> String {
    let names = if function == "interpolate" { "names of two" } else { "name of one" };
    format!("`{function}` takes a value and the {names} of the view's `tables`")
}

/// Linear between the points, and constant beyond them.
fn interpolate(number: f64, from: &[f64], to: &[f64]) -> f64 {
    match from.partition_point(|point| *point <= number) {
        _ if number.is_nan() => number,
        0 => to[0],
        next if next == from.len() => to[next - 1],
        next => {
            let slope = (to[next] - to[next - 1]) / finite(from[next] - from[next - 1]);
            finite(slope * (number - from[next - 1]) + to[next - 1])
        }
    }
}

/// `slots` is a power of two, or zero.
fn slot(text: &[u8], slots: usize) -> usize {
    xxh3_64(text) as usize & slots.wrapping_sub(1)
}

/// The column that scikit-learn's `FeatureHasher` chooses. Trained models depend on it, so it must never change.
fn hash_bucket(text: &[u8], buckets: u32) -> i64 {
    (murmur3(text).cast_signed().unsigned_abs() % buckets).into()
}

/// The 32-bit MurmurHash3 with seed 0.
fn murmur3(bytes: &[u8]) -> u32 {
    let scramble = |word: u32| word.wrapping_mul(0xcc9e_2d51).rotate_left(15).wrapping_mul(0x1b87_3593);
    let (words, rest) = bytes.as_chunks();
    let mut hash = words.iter().fold(0, |hash: u32, word| {
        (hash ^ scramble(u32::from_le_bytes(*word))).rotate_left(13).wrapping_mul(5).wrapping_add(0xe654_6b64)
    });
    hash ^= scramble(rest.iter().rev().fold(0, |word, byte| word << 8 | u32::from(*byte))) ^ bytes.len() as u32;
    hash = (hash ^ hash >> 16).wrapping_mul(0x85eb_ca6b);
    hash = (hash ^ hash >> 13).wrapping_mul(0xc2b2_ae35);
    hash ^ hash >> 16
}
