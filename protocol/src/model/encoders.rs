//! What fitted encoders add to a view: constant tables, hidden on-demand features and the record of the fit.
//!
//! They decide what a view returns, so they are part of its immutable definition. [`OnDemand`] is frozen, so each is an
//! entry of [`OnDemand::features`] whose name has a prefix. A name cannot contain a colon, so earlier releases can copy
//! such a view, but not compile it. The features come first, then the tables, then the record.

use std::collections::BTreeSet;

use crate::model::on_demand::{OnDemand, OnDemandFeature};
use crate::values::value::Value;
use crate::wire::codec::{DecodeError, check_name};
use crate::wire::tagged::Tag;

/// Maximum number of constant tables in a view.
pub const TABLES_MAX: usize = 128;
/// Maximum number of values in a constant table.
pub const TABLE_VALUES_MAX: usize = 10_000;
/// Maximum size of a string in a constant table.
pub const TABLE_STRING_BYTES_MAX: usize = 1_024;
/// Maximum number of values in all tables of a view. Every node and every reader holds them in memory.
pub const VIEW_TABLE_VALUES_MAX: usize = 100_000;
/// Maximum size of all tables of a view, as SQL literals. A definition must fit into one log entry.
pub const VIEW_TABLE_BYTES_MAX: usize = 1 << 20;
/// Maximum number of columns of one `one_hot` call.
pub const ONE_HOT_COLUMNS_MAX: usize = 256;
/// Maximum number of columns of all `one_hot` features of a view. The largest read then has 32 MiB of them.
pub const VIEW_ONE_HOT_COLUMNS_MAX: usize = 2_048;

/// What to do about a vocabulary that exceeds a limit.
pub const LARGE_VOCABULARY_ADVICE: &str =
    "store the codes in a feature group and read them with a chained lookup, or use hashing";

/// The field of a `View` response that names the view's personal features, from
/// [`ENCODERS_VERSION`](crate::versions::ENCODERS_VERSION) on.
pub const PERSONAL: Tag<PersonalFeatures> = Tag::new(191);

const HIDDEN_PREFIX: &str = "hidden:";
const TABLE_PREFIX: &str = "table:";
const FITTED_ON: &str = "fitted_on:";

/// The stored features of a view that are personal. A fit must not copy their values into constants.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PersonalFeatures {
    /// Their names in the view.
    pub names: Vec<String>,
}
crate::wire_struct!(PersonalFeatures { names: list });

/// A named list of constants: the vocabulary of `ordinal` and `one_hot`, or the numbers of `bucket` and
/// `interpolate`.
#[derive(Debug, Clone, PartialEq)]
pub struct ConstantTable {
    name: String,
    values: Vec<Value>,
}

impl ConstantTable {
    /// A table of distinct strings or of distinct numbers. One value can be null.
    ///
    /// # Errors
    /// If the name or a value is invalid, or there are too many values.
    pub fn new(name: &str, values: Vec<Value>) -> Result<Self, DecodeError> {
        check_name("the name of a table", name)?;
        if !(1..=TABLE_VALUES_MAX).contains(&values.len()) {
            let advice = if values.is_empty() { String::new() } else { format!("; {LARGE_VOCABULARY_ADVICE}") };
            let (found, allowed) = (format!("{} ({name})", values.len()), format!("1 to {TABLE_VALUES_MAX}{advice}"));
            return Err(DecodeError::invalid("the number of values in a table", found, allowed));
        }
        let (has_strings, mut seen) = (values.iter().any(|value| matches!(value, Value::String(_))), BTreeSet::new());
        for value in &values {
            let invalid = |allowed: &str| {
                Err(DecodeError::invalid("a value in a table", format!("{:.64} ({name})", literal(value)), allowed))
            };
            match value {
                Value::String(text) if text.len() > TABLE_STRING_BYTES_MAX => {
                    return invalid(&format!("a string of up to {TABLE_STRING_BYTES_MAX} bytes"));
                }
                Value::Int(_) | Value::Float64(_) if has_strings => {
                    return invalid("a string in quotes, because the table has other strings");
                }
                Value::Float64(number) if number.is_finite() => {}
                Value::Null | Value::Int(_) | Value::String(_) => {}
                _ => return invalid("a string, a finite number or null"),
            }
            if !seen.insert(literal(value)) {
                return invalid("each value only once");
            }
        }
        Ok(Self { name: name.to_owned(), values })
    }

    /// Its name in expressions.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its values, in order. Each is `Null`, `Int`, `Float64` or `String`.
    pub fn values(&self) -> &[Value] {
        &self.values
    }

    /// Its entry in [`OnDemand::features`].
    pub fn to_entry(&self) -> OnDemandFeature {
        entry(format!("{TABLE_PREFIX}{}", self.name), Vec::from_iter(self.values.iter().map(literal)).join(","))
    }
}

/// The origin of a view's constants.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FittedOn {
    /// `project/name` of the training set, which may have been dropped since.
    pub training_set: String,
    /// How many of its rows were used.
    pub rows: u64,
    /// The stored features of which the constants contain values, such as categories or a maximum.
    pub values_of: Vec<String>,
}

impl FittedOn {
    /// A record with valid names.
    ///
    /// # Errors
    /// If a name is invalid.
    pub fn new(training_set: &str, rows: u64, values_of: Vec<String>) -> Result<Self, DecodeError> {
        let what = "the name of a training set";
        let without_project = || DecodeError::invalid(what, format!("{training_set:.64}"), "PROJECT/NAME");
        let (project, name) = training_set.split_once('/').ok_or_else(without_project)?;
        [project, name].into_iter().try_for_each(|name| check_name(what, name))?;
        values_of.iter().try_for_each(|name| check_name("the name of a feature", name))?;
        Ok(Self { training_set: training_set.to_owned(), rows, values_of })
    }

    /// Its entry in [`OnDemand::features`].
    pub fn to_entry(&self) -> OnDemandFeature {
        let words = [&[self.training_set.clone(), self.rows.to_string()], &self.values_of[..]].concat();
        entry(FITTED_ON.to_owned(), words.join(" "))
    }

    fn parse(text: &str) -> Result<Self, DecodeError> {
        let mut words = text.split(' ');
        let (name, rows) = (words.next().unwrap_or_default(), words.next().and_then(|rows| rows.parse().ok()));
        let rows = rows.ok_or_else(|| DecodeError::invalid("the number of fitted rows", "missing", "an integer"))?;
        Self::new(name, rows, words.map(str::to_owned).collect())
    }
}

/// The kinds of entries, in their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum EntryKind {
    Feature,
    Table,
    FittedOn,
}

impl OnDemandFeature {
    /// Its name in expressions.
    pub fn plain_name(&self) -> &str {
        self.name.strip_prefix(HIDDEN_PREFIX).unwrap_or(&self.name)
    }

    /// Whether it is computed for later expressions, but not returned.
    pub fn is_hidden(&self) -> bool {
        self.name.starts_with(HIDDEN_PREFIX)
    }

    /// The same feature, hidden.
    #[must_use]
    pub fn hidden(self) -> Self {
        Self { name: format!("{HIDDEN_PREFIX}{}", self.plain_name()), ..self }
    }

    fn kind(&self) -> EntryKind {
        match self.name.as_str() {
            FITTED_ON => EntryKind::FittedOn,
            name if name.starts_with(TABLE_PREFIX) => EntryKind::Table,
            _ => EntryKind::Feature,
        }
    }
}

impl OnDemand {
    /// The entries that have an expression, including hidden features.
    pub fn expressions(&self) -> impl Iterator<Item = &OnDemandFeature> + Clone {
        self.entries(EntryKind::Feature)
    }

    /// The features that reads return. They correspond to [`Program::outputs`](crate::expression::Program::outputs).
    pub fn returned(&self) -> impl Iterator<Item = &OnDemandFeature> + Clone {
        self.expressions().filter(|feature| !feature.is_hidden())
    }

    /// The constant tables.
    ///
    /// # Errors
    /// If one is invalid, or they exceed a limit together.
    pub fn tables(&self) -> Result<Vec<ConstantTable>, DecodeError> {
        let limit = |what, found: usize, max: usize| match found <= max {
            true => Ok(()),
            false => Err(DecodeError::invalid(what, found, format!("at most {max}; {LARGE_VOCABULARY_ADVICE}"))),
        };
        let entries = self.entries(EntryKind::Table);
        limit("the number of tables", entries.clone().count(), TABLES_MAX)?;
        let bytes = entries.clone().map(|entry| entry.expression.len()).sum();
        limit("the size of the view's tables in bytes", bytes, VIEW_TABLE_BYTES_MAX)?;
        let parse = |entry: &OnDemandFeature| {
            let values = parse_literals(&entry.expression);
            let values = values.ok_or_else(|| DecodeError::invalid("a table", "malformed", "a list of literals"))?;
            ConstantTable::new(&entry.name[TABLE_PREFIX.len()..], values)
        };
        let tables: Vec<_> = entries.map(parse).collect::<Result<_, _>>()?;
        let values = tables.iter().map(|table| table.values.len()).sum();
        limit("the number of values in the view's tables", values, VIEW_TABLE_VALUES_MAX).map(|()| tables)
    }

    /// The record of the fit, if there is a valid one.
    pub fn fitted_on(&self) -> Option<FittedOn> {
        FittedOn::parse(&self.entries(EntryKind::FittedOn).next()?.expression).ok()
    }

    /// Whether it has an entry other than a returned feature.
    pub(crate) fn has_prefixed_entries(&self) -> bool {
        self.returned().count() < self.features.len()
    }

    /// Checks the order of the entries and the record of the fit.
    pub(crate) fn check_entries(&self) -> Result<(), DecodeError> {
        let mut others = self.features.iter().filter(|entry| entry.kind() != EntryKind::Feature);
        if !self.features.is_sorted_by_key(OnDemandFeature::kind)
            || self.entries(EntryKind::FittedOn).count() > 1
            || others.any(|entry| !entry.description.is_empty())
        {
            let allowed = "features, then tables, then at most one record of a fit";
            return Err(DecodeError::invalid("the list of on-demand features", "malformed", allowed));
        }
        self.entries(EntryKind::FittedOn).try_for_each(|entry| FittedOn::parse(&entry.expression).map(drop))
    }

    fn entries(&self, kind: EntryKind) -> impl Iterator<Item = &OnDemandFeature> + Clone {
        self.features.iter().filter(move |entry| entry.kind() == kind)
    }
}

/// A value of a table as a SQL literal.
pub fn literal(value: &Value) -> String {
    match value {
        Value::Null => "NULL".into(),
        Value::Int(number) => number.to_string(),
        Value::Float64(number) => format!("{number:?}"),
        Value::String(text) => format!("'{}'", text.replace('\'', "''")),
        other => format!("{other:?}"),
    }
}

/// The inverse of [`literal`], for a list with commas between its values.
fn parse_literals(text: &str) -> Option<Vec<Value>> {
    let mut is_quoted = false;
    let items = text.split(|letter: char| {
        is_quoted ^= letter == '\'';
        letter == ',' && !is_quoted
    });
    let parse = |item: &str| match item.strip_prefix('\'') {
        Some(rest) => {
            let value = Value::String(rest.strip_suffix('\'')?.replace("''", "'"));
            (literal(&value) == item).then_some(value)
        }
        None if item == "NULL" => Some(Value::Null),
        None if item.contains(['.', 'e']) => item.parse().ok().map(Value::Float64),
        None => item.parse().ok().map(Value::Int),
    };
    items.map(parse).collect()
}

fn entry(name: String, expression: String) -> OnDemandFeature {
    OnDemandFeature { name, expression, description: String::new() }
}
