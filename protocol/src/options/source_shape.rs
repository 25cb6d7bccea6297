//! The options that turn a [source's](crate::source) records into rows: `filter`, `explode`, `computed` and `absent`.

use std::collections::BTreeSet;

use crate::expression::versions::source_version;
use crate::expression::{RecordExpression, RecordInput};
use crate::model::catalog::{Definition, FeatureGroup};
use crate::model::field_path::{FieldPath, PathRoot};
use crate::model::item_kind::ItemKind;
use crate::model::source::{Deletes, RecordFormat, SourceDefinition};
use crate::options::extension::{Extension, Extensions};
use crate::values::types::FeatureType as T;
use crate::wire::codec::{DecodeError, check_column_name};
use crate::wire::versions::STREAMS_VERSION;

/// Maximum number of elements in an exploded array. All rows of a record are in memory together.
pub const ELEMENTS_MAX: usize = 4_096;
/// Maximum number of computed columns of a source. It bounds the work for each row.
pub const COMPUTED_MAX: usize = 100;

/// `filter`: only rows for which a condition is true are written.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SourceFilter {
    /// A [`RecordExpression`].
    pub condition: String,
}
crate::wire_struct!(SourceFilter { condition });

impl SourceFilter {
    /// A filter with this condition.
    pub fn new(condition: &str) -> Self {
        Self { condition: condition.to_owned() }
    }
}

impl Extension for SourceFilter {
    const TAG: u16 = 25;
    const NAME: &str = "filter";
    const VERSION: u32 = STREAMS_VERSION;
    const KINDS: &[ItemKind] = &[ItemKind::Source];

    fn check(&self, _: &Definition) -> Result<(), DecodeError> {
        let problem = match RecordExpression::compile(&self.condition).map(|compiled| compiled.result_type()) {
            Ok(None | Some(T::Bool)) => return Ok(()),
            Ok(Some(ty)) => format!("of type {ty}"),
            Err(error) => format!("invalid ({error})"),
        };
        Err(DecodeError::invalid("the filter", problem, "a condition such as type = 'order'"))
    }

    fn to_json(&self) -> String {
        json_string(&self.condition)
    }

    fn required_version(&self) -> u32 {
        source_version([&self.condition])
    }
}

/// `explode`: each element of an array becomes a row, in which the array's path means that element.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Explode {
    /// The [path](FieldPath) of the array.
    pub path: String,
}
crate::wire_struct!(Explode { path });

impl Explode {
    /// Explodes the array at this path.
    pub fn new(path: &str) -> Self {
        Self { path: path.to_owned() }
    }
}

impl Extension for Explode {
    const TAG: u16 = 26;
    const NAME: &str = "explode";
    const VERSION: u32 = STREAMS_VERSION;
    const KINDS: &[ItemKind] = &[ItemKind::Source];

    fn check(&self, _: &Definition) -> Result<(), DecodeError> {
        match FieldPath::parse(&self.path)?.root {
            PathRoot::Value => Ok(()),
            _ => Err(DecodeError::invalid("the array", &self.path, "a path in the record's value")),
        }
    }

    fn to_json(&self) -> String {
        json_string(&self.path)
    }
}

/// `computed`: columns whose values are the results of expressions.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Computed {
    /// Features, key columns or the event time column, each with a [`RecordExpression`].
    pub columns: Vec<(String, String)>,
}
crate::wire_struct!(Computed { columns: list });

impl Computed {
    /// These columns and expressions.
    pub fn new(columns: Vec<(String, String)>) -> Self {
        Self { columns }
    }
}

impl Extension for Computed {
    const TAG: u16 = 27;
    const NAME: &str = "computed";
    const VERSION: u32 = STREAMS_VERSION;
    const KINDS: &[ItemKind] = &[ItemKind::Source];

    fn check(&self, _: &Definition) -> Result<(), DecodeError> {
        if !(1..=COMPUTED_MAX).contains(&self.columns.len()) {
            let allowed = format!("1 to {COMPUTED_MAX}");
            return Err(DecodeError::invalid("the number of computed columns", self.columns.len(), allowed));
        }
        self.columns.iter().try_for_each(|(name, text)| {
            check_column_name("a column", name)?;
            RecordExpression::compile(text).map(drop).map_err(|error| {
                let problem = format!("invalid ({name}, {error})");
                DecodeError::invalid("a computed column", problem, "an expression such as price * qty")
            })
        })
    }

    fn to_json(&self) -> String {
        let columns = self.columns.iter().map(|(name, text)| format!("{}: {}", json_string(name), json_string(text)));
        format!("{{{}}}", Vec::from_iter(columns).join(", "))
    }

    fn required_version(&self) -> u32 {
        source_version(self.columns.iter().map(|(_, text)| text))
    }
}

/// `absent: "null"`: a feature that a record lacks becomes null, instead of keeping its value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AbsentIsNull {}

crate::wire_struct!(AbsentIsNull {});

impl Extension for AbsentIsNull {
    const TAG: u16 = 28;
    const NAME: &str = "absent";
    const VERSION: u32 = STREAMS_VERSION;
    const KINDS: &[ItemKind] = &[ItemKind::Source];

    fn check(&self, _: &Definition) -> Result<(), DecodeError> {
        Ok(())
    }

    fn to_json(&self) -> String {
        json_string("null")
    }
}

/// The compiled options of one source.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Shape {
    /// See [`SourceFilter`].
    pub filter: Option<RecordExpression>,
    /// See [`Explode`].
    pub explode: Option<String>,
    /// See [`Computed`].
    pub computed: Vec<(String, RecordExpression)>,
    /// See [`AbsentIsNull`].
    pub absent_is_null: bool,
}

impl Shape {
    /// Compiles the options of a source.
    ///
    /// # Errors
    /// If one is unknown to this release, or they do not fit each other, the source or its feature group.
    pub fn new(source: &SourceDefinition, options: &Extensions, group: &FeatureGroup) -> Result<Self, String> {
        const CHECKED: &str = "the options were checked";
        options.check(&Definition::Source(source.clone())).map_err(|error| error.to_string())?;
        let compile = |text: &str| RecordExpression::compile(text).expect(CHECKED);
        let computed = options.value::<Computed>().expect(CHECKED).into_iter().flat_map(|of| of.columns);
        let shape = Self {
            filter: options.value::<SourceFilter>().expect(CHECKED).map(|filter| compile(&filter.condition)),
            explode: options.value::<Explode>().expect(CHECKED).map(|explode| explode.path),
            computed: computed.map(|(name, text)| (name, compile(&text))).collect(),
            absent_is_null: options.has::<AbsentIsNull>(),
        };
        let follows_table =
            source.format == RecordFormat::Debezium && source.deletes != Deletes::Ignore && !group.has_aggregates();
        if shape.explode.is_some() && follows_table {
            return Err("`explode` cannot delete the rows of elements that a change event removes; set `deletes: \
                        ignore` to keep those rows"
                .into());
        }
        shape.check_inputs(source.format)?;
        shape.check_columns(source, group)?;
        Ok(shape)
    }

    /// The inputs of all its expressions.
    pub fn inputs(&self) -> impl Iterator<Item = &(String, RecordInput)> {
        self.filter.iter().chain(self.computed.iter().map(|(_, of)| of)).flat_map(RecordExpression::inputs)
    }

    fn check_inputs(&self, format: RecordFormat) -> Result<(), String> {
        self.inputs().try_for_each(|(name, input)| match input {
            RecordInput::Index if self.explode.is_none() => Err(format!("{name} requires `explode`")),
            RecordInput::Operation if format != RecordFormat::Debezium => {
                Err(format!("{name} requires `format: debezium`"))
            }
            RecordInput::Type(path) | RecordInput::FullType(path)
                if format == RecordFormat::Json && path.root != PathRoot::Key =>
            {
                Err(format!("{name} requires Avro or Protobuf; for a JSON field with that name, write $['$type']"))
            }
            _ => Ok(()),
        })
    }

    fn check_columns(&self, source: &SourceDefinition, group: &FeatureGroup) -> Result<(), String> {
        if self.computed.is_empty() {
            return Ok(());
        }
        let feature = |name: &str| group.writable_features().map(|(_, of)| of).find(|of| of.is_called(name));
        let column = |name: &String| feature(name).map_or(name, |of| &of.name).clone();
        let mut mapped: BTreeSet<_> = source.fields.iter().map(|(name, _)| column(name)).collect();
        for (name, expression) in &self.computed {
            if !mapped.insert(column(name)) {
                return Err(format!("{name} is set more than once in `fields` and `computed`"));
            }
            let is_known = group.entity.keys.iter().any(|key| key.name == *name)
                || (source.event_time.is_none() && group.event_time.as_ref() == Some(name))
                // Dropping a feature must not stop the sources that computed it.
                || group.features.iter().any(|of| of.dropped && of.is_called(name));
            match (feature(name).map(|of| of.ty), expression.result_type()) {
                (None, _) if !is_known => {
                    let group = group.full_name();
                    return Err(format!("`computed` sets {name}, which is not a key column or feature of {group}"));
                }
                (Some(ty), Some(result)) if !converts(result, ty) => {
                    return Err(format!("{name} has type {ty}, but its expression has type {result}"));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

fn converts(result: T, column: T) -> bool {
    match column {
        T::String | T::Json => true,
        T::Binary | T::Array(_) | T::FixedArray { .. } => result == T::String,
        T::Date | T::Timestamp => result != T::Bool,
        _ => result != T::String,
    }
}

pub(crate) fn json_string(text: &str) -> String {
    let escape = |letter| match letter {
        '"' | '\\' => format!("\\{letter}"),
        '\n' => "\\n".to_owned(),
        ..' ' => format!("\\u{:04x}", u32::from(letter)),
        _ => letter.to_string(),
    };
    format!("\"{}\"", String::from_iter(text.chars().map(escape)))
}
