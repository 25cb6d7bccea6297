//! The compiled on-demand features of a view.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use super::comparison::Comparison;
use super::compiler::{Compiler, expression_type};
use super::cost::{Cost, Growth, Work, estimate};
use super::encoders::{Encoder, Table};
use super::functions::{Arguments, Kernel};
use super::lists::ListKernel;
use super::scaling::Scaling;
use super::strings::{Builder, Strings};
use super::vector::{OutputColumn, Vector};
use super::{ExpressionError, STRING_RESULT_BYTES_MAX};
use crate::model::catalog::{KeyColumn, check_description};
use crate::model::encoders::ConstantTable;
use crate::model::on_demand::{INPUTS_MAX, ON_DEMAND_FEATURES_MAX, OnDemand, OnDemandFeature, RequestInput};
use crate::values::types::{FeatureType, ItemType};
use crate::wire::codec::{DecodeError, check_name};

/// The rows that a string or array function computes between two checks for an interruption. With the longest stored
/// values, they take about 0.2 s.
pub(super) const ROWS_PER_POLL: usize = 256;

/// Type-checked expressions, as a list of steps that each compute one column from earlier ones.
#[derive(Debug)]
pub struct Program {
    definition: OnDemand,
    keys: Vec<KeyColumn>,
    pub(super) steps: Vec<Step>,
    /// The number of steps that build strings.
    buffers: usize,
    tests_array_for_null: bool,
    outputs: Vec<Output>,
}

/// A column that the caller of [`Program::evaluate`] provides.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// A stored feature, by its index in the view.
    Stored(usize),
    /// A request input, by its index. The [keys](Program::key) of [`Program::compile_with_keys`] follow the inputs.
    Input(usize),
    /// The value of `now()`, a `Timestamp`.
    Now,
}

/// A compiled on-demand feature.
#[derive(Debug)]
pub struct Output {
    /// Its name.
    pub name: String,
    /// The type of its values.
    pub ty: FeatureType,
    /// The columns that it reads, directly or through earlier on-demand features.
    pub sources: BTreeSet<Source>,
    pub(super) step: usize,
}

#[derive(Debug)]
pub(super) enum Step {
    Load(Source, FeatureType),
    Constant(FeatureType, Option<Vec<u8>>),
    Call(Kernel, [usize; 3], Work),
    Compare(Box<Comparison>),
    List(ListKernel, [usize; 3], [ItemType; 2]),
    /// With the index of its buffer.
    Build(Builder, [usize; 3], usize, Growth),
    Encode(Encoder, usize),
    Scale(Scaling, usize),
    /// No result depends on it.
    Skip,
}

/// Why on-demand features are invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CompileError {
    /// A name, count, description or input type is invalid.
    #[error(transparent)]
    Definition(#[from] DecodeError),
    /// The expression of the named feature is invalid.
    #[error("on-demand feature {0}, {1}")]
    Expression(String, ExpressionError),
}

/// The results exceed [`STRING_RESULT_BYTES_MAX`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the on-demand String features exceed the limit of {STRING_RESULT_BYTES_MAX} bytes per read")]
pub struct ResultTooLarge;

/// Why [`Program::evaluate_until`] has no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EvaluationError {
    /// The strings are too large.
    #[error(transparent)]
    TooLarge(#[from] ResultTooLarge),
    /// The caller stopped it.
    #[error("the on-demand features were not computed in time; request fewer rows or allow more time")]
    Interrupted,
}

impl Program {
    /// Compiles on-demand features over the names and types of a view's stored features.
    ///
    /// # Errors
    /// The first problem in the definition.
    pub fn compile<'a>(
        definition: &'a OnDemand,
        stored: impl IntoIterator<Item = (&'a str, FeatureType)>,
    ) -> Result<Self, CompileError> {
        Self::compile_with_keys(definition, stored, &[])
    }

    /// As [`Self::compile`], with the key columns that callers give. Any other column hides a key of the same name.
    ///
    /// # Errors
    /// The first problem in the definition.
    pub fn compile_with_keys<'a>(
        definition: &'a OnDemand,
        stored: impl IntoIterator<Item = (&'a str, FeatureType)>,
        keys: &'a [KeyColumn],
    ) -> Result<Self, CompileError> {
        let mut compiler = Compiler::default();
        compiler.names.extend(stored.into_iter().enumerate().map(|(at, (name, ty))| (name, (Source::Stored(at), ty))));
        let tables = definition.tables()?;
        check(definition, &tables, compiler.names.keys().copied().collect())?;
        compiler.tables.extend(tables.iter().map(|table| (table.name(), Table::new(table))));
        for (at, input) in definition.inputs.iter().enumerate() {
            compiler.names.insert(&input.name, (Source::Input(at), input.ty));
        }
        for (at, key) in (definition.inputs.len()..).zip(keys) {
            compiler.names.entry(&key.name).or_insert((Source::Input(at), key.ty.as_feature_type()));
        }
        for feature in definition.expressions() {
            compiler.add(feature).map_err(|error| CompileError::Expression(feature.plain_name().into(), error))?;
        }
        let Compiler { mut steps, buffers, tests_array_for_null, mut outputs, used, .. } = compiler;
        let hidden = definition.expressions().filter(|of| of.is_hidden()).map(OnDemandFeature::plain_name);
        let mut needed = tables.iter().map(ConstantTable::name).chain(hidden.clone());
        if let Some(unused) = needed.find(|name| !used.contains(*name)) {
            let what = "a table or hidden on-demand feature";
            return Err(DecodeError::invalid(what, format!("unused ({unused})"), "that an expression uses it").into());
        }
        outputs.retain(|output| hidden.clone().all(|name| name != output.name));
        skip_unused(&mut steps, &outputs);
        Ok(Self { definition: definition.clone(), keys: keys.to_vec(), steps, buffers, tests_array_for_null, outputs })
    }

    /// The key column that a source stands for, if it is one.
    pub fn key(&self, source: Source) -> Option<&KeyColumn> {
        let Source::Input(at) = source else { return None };
        self.keys.get(at.checked_sub(self.definition.inputs.len())?)
    }

    /// Whether it applies `IS NULL` to an `Array`. That needs [`RANKING_VERSION`](crate::versions::RANKING_VERSION),
    /// which [`version_of`](crate::requirements::version_of) cannot tell without the types of the stored features.
    pub fn tests_array_for_null(&self) -> bool {
        self.tests_array_for_null
    }

    /// The definition that it was compiled from.
    pub fn definition(&self) -> &OnDemand {
        &self.definition
    }

    /// The [returned](OnDemand::returned) features, in the order of the definition.
    pub fn outputs(&self) -> &[Output] {
        &self.outputs
    }

    /// An upper estimate for [`Self::evaluate`] with the same arguments. It calls `load` only for `String` and `Array`
    /// sources, and reads only the lengths of their values.
    pub fn cost<'a>(&self, rows: usize, load: impl FnMut(Source) -> Vector<'a>) -> Cost {
        estimate(&self.steps, &self.outputs, rows as u64, load)
    }

    /// Computes every feature. `load` is called once for each source that is used.
    ///
    /// # Errors
    /// If the strings in the result are too large.
    ///
    /// # Panics
    /// If `load` does not return `rows` values, decoded from the source's type or a wider one.
    pub fn evaluate<'a>(
        &'a self,
        rows: usize,
        load: impl FnMut(Source) -> Vector<'a>,
    ) -> Result<Vec<OutputColumn>, ResultTooLarge> {
        self.evaluate_until(rows, load, &|| false).map_err(|_| ResultTooLarge)
    }

    /// As [`Self::evaluate`], but it stops once `is_interrupted` returns true. That is called before each operation,
    /// and every few hundred rows of a string or array function.
    ///
    /// # Errors
    /// If the strings in the result are too large, or it was interrupted.
    pub fn evaluate_until<'a>(
        &'a self,
        rows: usize,
        mut load: impl FnMut(Source) -> Vector<'a>,
        is_interrupted: &dyn Fn() -> bool,
    ) -> Result<Vec<OutputColumn>, EvaluationError> {
        let buffers = Vec::from_iter((0..self.buffers).map(|_| OnceCell::new()));
        let mut bytes_left = STRING_RESULT_BYTES_MAX;
        let mut vectors: Vec<Vector<'_>> = Vec::with_capacity(self.steps.len());
        let mut decimals = BTreeMap::new();
        for (at, step) in self.steps.iter().enumerate() {
            if is_interrupted() {
                return Err(EvaluationError::Interrupted);
            }
            vectors.push(match step {
                Step::Load(source, _) => {
                    let loaded = load(*source);
                    match loaded.rounded() {
                        Some(floats) => {
                            decimals.insert(at, loaded);
                            floats
                        }
                        None => loaded,
                    }
                }
                Step::Compare(comparison) => comparison.evaluate(&vectors, &decimals),
                Step::Constant(ty, value) => Vector::repeat(*ty, value.as_deref(), rows),
                Step::Call(kernel, arguments, Work::Scan | Work::Slice) => {
                    scan(arguments.map(|at| &vectors[at]), &|v| kernel(v), is_interrupted)?
                }
                Step::Call(kernel, arguments, _) => kernel(arguments.map(|at| &vectors[at])),
                Step::List(kernel, arguments, items) => {
                    scan(arguments.map(|at| &vectors[at]), &|v| kernel(v, *items), is_interrupted)?
                }
                Step::Build(builder, arguments, buffer, _) => {
                    let arguments = arguments.map(|at| &vectors[at]);
                    let strings = Strings::build(*builder, arguments, &mut bytes_left, is_interrupted)?;
                    buffers[*buffer].get_or_init(|| strings).vector()
                }
                Step::Encode(encoder, argument) => {
                    scan([&vectors[*argument]; 3], &|v| encoder.apply(v[0]), is_interrupted)?
                }
                Step::Scale(scaling, argument) => scaling.apply(&vectors[*argument]),
                Step::Skip => Vector::Bool(Vec::new()),
            });
        }
        let string_bytes = self.outputs.iter().map(|output| match &vectors[output.step] {
            Vector::Bytes(values) if output.ty == FeatureType::String => {
                values.iter().flatten().map(|value| value.len()).sum()
            }
            _ => 0,
        });
        if string_bytes.sum::<usize>() > STRING_RESULT_BYTES_MAX {
            return Err(ResultTooLarge.into());
        }
        Ok(self.outputs.iter().map(|output| OutputColumn::encode(output.ty, &vectors[output.step])).collect())
    }
}

/// Skips the constants and operations that a [`Scaling`] has replaced.
fn skip_unused(steps: &mut [Step], outputs: &[Output]) {
    let mut needed = BTreeSet::from_iter(outputs.iter().map(|output| output.step));
    for (at, step) in steps.iter_mut().enumerate().rev() {
        match step {
            Step::Constant(..) | Step::Call(..) if !needed.contains(&at) => *step = Step::Skip,
            Step::Call(_, arguments, _) | Step::List(_, arguments, _) | Step::Build(_, arguments, ..) => {
                needed.extend(*arguments);
            }
            Step::Compare(comparison) => needed.extend(comparison.arguments()),
            Step::Encode(_, argument) | Step::Scale(_, argument) => _ = needed.insert(*argument),
            Step::Load(..) | Step::Constant(..) | Step::Skip => {}
        }
    }
}

/// Applies a function whose cost grows with its arguments. It is computed once if all rows have the same arguments.
fn scan<'a>(
    v: Arguments<'_, 'a>,
    kernel: &dyn Fn(Arguments<'_, 'a>) -> Vector<'a>,
    is_interrupted: &dyn Fn() -> bool,
) -> Result<Vector<'a>, EvaluationError> {
    let rows = v[0].rows();
    let part = |start: usize, count: usize| kernel(v.map(|of| of.slice(start..rows.min(start + count))).each_ref());
    if rows > 1 && v.iter().all(|of| of.is_uniform()) {
        return Ok(part(0, 1).repeat_first(rows));
    }
    if rows <= ROWS_PER_POLL {
        return Ok(kernel(v));
    }
    let mut result = part(0, 1).repeat_first(rows);
    for start in (1..rows).step_by(ROWS_PER_POLL) {
        if is_interrupted() {
            return Err(EvaluationError::Interrupted);
        }
        result.copy_from(start, &part(start, ROWS_PER_POLL));
    }
    Ok(result)
}

/// Checks everything except the expressions. `names` are those of the stored features.
fn check<'a>(
    definition: &'a OnDemand,
    tables: &'a [ConstantTable],
    mut names: BTreeSet<&'a str>,
) -> Result<(), DecodeError> {
    definition.check_entries()?;
    let (inputs, features) = (&definition.inputs, Vec::from_iter(definition.expressions()));
    let values_of = definition.fitted_on().map(|fit| fit.values_of).unwrap_or_default();
    if let Some(unknown) = values_of.iter().find(|name| !names.contains(name.as_str())) {
        return Err(DecodeError::invalid("a name in `values_of`", unknown, "a stored feature of the view"));
    }
    if !(1..=ON_DEMAND_FEATURES_MAX).contains(&features.len()) {
        let allowed = format!("1 to {ON_DEMAND_FEATURES_MAX}");
        return Err(DecodeError::invalid("the number of on-demand features", features.len(), allowed));
    }
    if inputs.len() > INPUTS_MAX {
        return Err(DecodeError::invalid("the number of inputs", inputs.len(), format!("at most {INPUTS_MAX}")));
    }
    for name in inputs.iter().map(|input| input.name.as_str()).chain(features.iter().map(|of| of.plain_name())) {
        let what = "the name of an input or on-demand feature";
        check_name(what, name)?;
        if !names.insert(name) {
            return Err(DecodeError::invalid(what, name, "a name that is unique in the view"));
        }
    }
    if let Some(table) = tables.iter().find(|table| !names.insert(table.name())) {
        return Err(DecodeError::invalid("the name of a table", table.name(), "a name that is unique in the view"));
    }
    for RequestInput { name, ty } in inputs {
        if expression_type(*ty).is_none() || matches!(ty, FeatureType::Decimal128 { .. }) {
            let allowed = "Bool, an integer or float type, Date, Timestamp, String, Array or FixedArray";
            return Err(DecodeError::invalid("the type of an input", format!("{ty} ({name})"), allowed));
        }
    }
    features.iter().try_for_each(|feature| check_description(&feature.description))
}
