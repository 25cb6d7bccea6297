//! Functions of `Array` and `FixedArray` values. They read the encoded items in place.

use super::compiler::expression_type;
use super::functions::{Arguments, Bool, Bytes, Element, Int, binary, dot, unary, zip_with};
use super::vector::{Vector, finite};
use crate::values::calendar::DAY_US;
use crate::values::types::{FeatureType as T, ItemType};
use crate::values::value::array_items;

/// A kernel that also receives the item types of its first two arguments.
pub(super) type ListKernel = for<'v, 'a> fn(Arguments<'v, 'a>, [ItemType; 2]) -> Vector<'a>;

/// The parameter that follows a function's array.
#[derive(Clone, Copy)]
pub(super) enum Second {
    Nothing,
    Item,
    Position,
    Numbers,
}

/// Name, second parameter, result unless that is an item, and implementation.
pub(super) const FUNCTIONS: &[(&str, Second, Option<T>, ListKernel)] = &[
    ("length", Second::Nothing, Some(T::Int64), length),
    ("list_contains", Second::Item, Some(T::Bool), |v, [item, _]| search(v, item, |at| Some(at.is_some()))),
    ("list_position", Second::Item, Some(T::Int64), |v, [item, _]| search(v, item, |at| Some(at? as i64 + 1))),
    ("list_extract", Second::Position, None, extract),
    ("list_cosine_similarity", Second::Numbers, Some(T::Float64), |v, items| pairs(v, items, cosine_similarity)),
    ("list_dot_product", Second::Numbers, Some(T::Float64), |v, items| pairs(v, items, dot_product)),
    ("list_distance", Second::Numbers, Some(T::Float64), |v, items| pairs(v, items, distance)),
];

impl Second {
    /// The type that the last argument is converted to, if the arguments fit. `None` among them is `NULL`.
    pub fn bind(self, arguments: &[Option<T>]) -> Option<T> {
        let list = (*arguments.first()?)?;
        let (item, is_numeric) = (scalar_type(list)?, |ty| matches!(scalar_type(ty), Some(T::Int64 | T::Float64)));
        match (self, &arguments[1..]) {
            (Self::Nothing, []) => Some(list),
            (Self::Item, [Some(T::Int64)]) if item == T::Float64 => Some(item),
            (Self::Item, [given]) if given.is_none_or(|ty| ty == item) => Some(item),
            (Self::Position, [None | Some(T::Int64)]) => Some(T::Int64),
            (Self::Numbers, &[Some(other)]) if is_numeric(list) && is_numeric(other) => {
                (list == other || matches!(list, T::Array(_)) || matches!(other, T::Array(_))).then_some(other)
            }
            _ => None,
        }
    }

    pub fn signature(self) -> &'static str {
        match self {
            Self::Nothing => "an array",
            Self::Item => "an array and a value of its item type",
            Self::Position => "an array and an integer",
            Self::Numbers => "two arrays of numbers with the same length",
        }
    }
}

pub(super) fn item_type(ty: T) -> Option<ItemType> {
    match ty {
        T::Array(item) => Some(item),
        T::FixedArray { .. } => Some(ItemType::Float32),
        _ => None,
    }
}

/// The type that the items of an array have in expressions.
pub(super) fn scalar_type(ty: T) -> Option<T> {
    expression_type(item_type(ty)?.as_feature_type())
}

/// Position 1 is the first item, and -1 the last.
pub(super) fn item_at<I: Iterator + Clone>(mut items: I, position: i64) -> Option<I::Item> {
    let index = if position < 0 { items.clone().count() as i64 + position } else { position - 1 };
    items.nth(index.try_into().ok()?)
}

/// An encoded array.
#[derive(Clone, Copy)]
struct List<'a>(ItemType, &'a [u8]);

impl<'a> List<'a> {
    fn items(self) -> impl Iterator<Item = &'a [u8]> + Clone {
        array_items(self.0, self.1).flatten()
    }

    fn len(self) -> usize {
        self.0.width().map_or_else(|| self.items().count(), |width| self.1.len() / width)
    }

    fn integers(self) -> impl Iterator<Item = i64> {
        self.1.chunks_exact(self.0.width().expect("the items are not strings")).map(|bytes| match *bytes {
            [a] => i8::from_le_bytes([a]).into(),
            [a, b] => i16::from_le_bytes([a, b]).into(),
            [a, b, c, d] => i32::from_le_bytes([a, b, c, d]).into(),
            _ => i64::from_le_bytes(bytes.try_into().expect("the widest item has 8 bytes")),
        })
    }

    fn floats(self) -> impl Iterator<Item = f64> {
        self.integers().map(move |bits| match self.0 {
            ItemType::Float32 => f32::from_bits(bits as u32).into(),
            ItemType::Float64 => f64::from_bits(bits as u64),
            _ => bits as f64,
        })
    }
}

fn length<'a>(v: Arguments<'_, 'a>, [item, _]: [ItemType; 2]) -> Vector<'a> {
    unary(v, |list: Bytes<'a>| Some(List(item, list?).len() as i64))
}

/// `result` gets the index of the first match. Nulls propagate, except that nothing is in an empty array.
fn search<'a, R: Element<'a>>(v: Arguments<'_, 'a>, item: ItemType, result: fn(Option<usize>) -> R) -> Vector<'a> {
    macro_rules! find {
        ($ty:ty, $items:ident, $convert:expr) => {
            zip_with(v, |list: Bytes<'a>, wanted: $ty| match list.filter(|list| list.is_empty() || !wanted.is_null()) {
                Some(list) => result(List(item, list).$items().map($convert).position(|found| found == wanted)),
                None => R::NULL,
            })
        };
    }
    match item {
        ItemType::String => find!(Bytes<'a>, items, Some),
        ItemType::Bool => find!(Bool, integers, |byte| Some(byte == 1)),
        ItemType::Float32 | ItemType::Float64 => find!(f64, floats, finite),
        ItemType::Date => find!(Int, integers, |days| days.checked_mul(DAY_US)),
        _ => find!(Int, integers, Some),
    }
}

fn extract<'a>(v: Arguments<'_, 'a>, [item, _]: [ItemType; 2]) -> Vector<'a> {
    let rows = Bytes::of(v[0]).iter().zip(Int::of(v[1]));
    Vector::decode(item.as_feature_type(), rows.map(|(&list, &at)| item_at(List(item, list?).items(), at?)))
}

fn pairs<'a>(v: Arguments<'_, 'a>, items: [ItemType; 2], measure: fn(List<'_>, List<'_>) -> f64) -> Vector<'a> {
    binary(v, |a: Bytes<'a>, b| {
        let lists = a.zip(b).map(|(a, b)| (List(items[0], a), List(items[1], b)));
        lists.filter(|(a, b)| a.len() == b.len()).map_or(f64::NULL, |(a, b)| finite(measure(a, b)))
    })
}

fn dot_product(a: List<'_>, b: List<'_>) -> f64 {
    match (a.0, b.0) {
        (ItemType::Float32, ItemType::Float32) => dot(Some(a.1), Some(b.1)),
        _ => a.floats().zip(b.floats()).fold(0.0, |sum, (a, b)| sum + a * b),
    }
}

fn cosine_similarity(a: List<'_>, b: List<'_>) -> f64 {
    finite(dot_product(a, b) / finite(dot_product(a, a) * dot_product(b, b)).sqrt()).clamp(-1.0, 1.0)
}

fn distance(a: List<'_>, b: List<'_>) -> f64 {
    a.floats().zip(b.floats()).fold(0.0, |sum, (a, b)| sum + (a - b) * (a - b)).sqrt()
}
