//! Type-checks expressions and turns them into steps.

use std::collections::{BTreeMap, BTreeSet};

use super::comparison::{Comparison, Side, accepted_by, constant};
use super::cost::Work;
use super::encoders::{Encoder, HASH_BUCKET, HASH_BUCKETS_MAX, ONE_HOT, TABLE_FUNCTIONS, Table, usage};
use super::functions::{INT_TO_FLOAT, Implementation, Parameter, VARIADIC, canonical, is_null, names, overloads};
use super::lists::{self, item_type, scalar_type};
use super::math::ROUND_DECIMAL;
use super::parser::{CAST_FLOAT32, Node, NodeKind, parse};
use super::program::{Output, Source, Step};
use super::scaling::Scaling;
use super::time::check_zones;
use super::{ExpressionError, ITEMS_PER_OPERATION, OPERATIONS_MAX, STRING_COMPARISON_OPERATIONS};
use crate::model::encoders::VIEW_ONE_HOT_COLUMNS_MAX;
use crate::model::on_demand::OnDemandFeature;
use crate::values::types::{FeatureType as T, ItemType};
use crate::values::value::Value;

/// A comparison with a literal up to this long counts as one operation.
const SHORT_LITERAL_BYTES_MAX: usize = 128;

/// The step that computes a value, and the value's type. `None` is the literal `NULL`, which fits every type.
type Operand = Option<(usize, T)>;

#[derive(Default)]
pub(super) struct Compiler<'a> {
    /// Keys, stored features and inputs by name, with their declared types.
    pub names: BTreeMap<&'a str, (Source, T)>,
    pub tables: BTreeMap<&'a str, Table>,
    /// The tables and on-demand features that an expression has referred to.
    pub used: BTreeSet<String>,
    pub steps: Vec<Step>,
    /// The on-demand features, including hidden ones.
    pub outputs: Vec<Output>,
    /// The number of steps that build strings.
    pub buffers: usize,
    /// Whether `IS NULL` is applied to an `Array`.
    pub tests_array_for_null: bool,
    /// The steps whose timestamps come from dates, or whose floats come from decimals.
    converted: BTreeSet<usize>,
    /// The step that loads each source.
    loaded: BTreeMap<Source, usize>,
    /// The sources of the current expression.
    sources: BTreeSet<Source>,
    /// The extra cost of operations on arrays and strings, which counts toward the limit in addition to their steps.
    extra_operations: usize,
    one_hot_columns: usize,
}

/// The type that a column has in expressions, if it can be used. Widening a feature does not change it.
pub(super) fn expression_type(ty: T) -> Option<T> {
    match ty {
        T::Int8 | T::Int16 | T::Int32 | T::Int64 => Some(T::Int64),
        T::Float32 | T::Float64 | T::Decimal128 { .. } => Some(T::Float64),
        T::Date | T::Timestamp => Some(T::Timestamp),
        T::Bool | T::String | T::Array(_) | T::FixedArray { .. } => Some(ty),
        T::Binary | T::Json => None,
    }
}

impl Compiler<'_> {
    pub fn add(&mut self, feature: &OnDemandFeature) -> Result<(), ExpressionError> {
        let text = &feature.expression;
        let (nodes, mut operands) = (parse(text)?, Vec::<Operand>::new());
        check_zones(text, &nodes)?;
        let table_calls = nodes.iter().filter_map(Node::as_call).filter(|call| TABLE_FUNCTIONS.contains(&call.0));
        let table_names = BTreeSet::from_iter(table_calls.flat_map(|call| call.1.iter().skip(1).copied()));
        for (at, node) in nodes.iter().enumerate() {
            let operand = match &node.kind {
                NodeKind::Name(_) if table_names.contains(&at) => Ok(None),
                NodeKind::Call(name, arguments) if TABLE_FUNCTIONS.contains(&name.as_str()) => {
                    self.table_call(name, arguments, &nodes, &operands)
                }
                NodeKind::Literal(value) => Ok(self.literal(value)),
                NodeKind::Name(name) => self.name(name),
                NodeKind::Call(name, nodes) => self.call(name, &Vec::from_iter(nodes.iter().map(|at| operands[*at]))),
            };
            operands.push(operand.map_err(|message| ExpressionError::at(text, node.offset, message))?);
            if self.steps.len() + self.extra_operations > OPERATIONS_MAX {
                let message = format!("the view's expressions exceed the limit of {OPERATIONS_MAX} operations");
                return Err(ExpressionError::at(text, node.offset, message));
            }
        }
        self.compare_decimals_exactly(text, &nodes, &operands);
        self.fuse_scaling(&nodes, &operands);
        let is_one_hot = matches!(nodes.last().and_then(Node::as_call), Some((ONE_HOT, _)));
        let Some((step, ty)) = operands.pop().flatten().filter(|(_, ty)| is_one_hot || item_type(*ty).is_none()) else {
            return Err(ExpressionError::at(text, 0, "the result must be a number, Bool, String or Timestamp"));
        };
        let ty = match nodes.last().map(|root| &root.kind) {
            Some(NodeKind::Call(name, _)) if name == CAST_FLOAT32 => T::Float32,
            _ => ty,
        };
        let (name, sources) = (feature.plain_name().to_owned(), std::mem::take(&mut self.sources));
        self.outputs.push(Output { name, ty, sources, step });
        Ok(())
    }

    /// Replaces the steps that are a [`Comparison`]. Their number stays, and so does what fits the limit.
    fn compare_decimals_exactly(&mut self, text: &str, nodes: &[Node], operands: &[Operand]) {
        for (node, result) in nodes.iter().zip(operands) {
            let side = |at: usize| match (constant(text, nodes, at), operands[at]?) {
                (Some(number), _) => Some(Side::Constant(number)),
                (_, (step, T::Int64)) => Some(Side::Integer(step)),
                (_, (step, _)) => {
                    matches!(self.steps[step], Step::Load(_, T::Decimal128 { .. })).then_some(Side::Decimal(step))
                }
            };
            if let (Some((operator, &[left, right])), &Some((step, _))) = (node.as_call(), result)
                && let (Some(accepts), Some(left), Some(right)) = (accepted_by(operator), side(left), side(right))
                && [left, right].iter().any(|side| matches!(side, Side::Decimal(_)))
                && let Step::Call(_, [first, second, _], _) = self.steps[step]
            {
                let comparison = Comparison { accepts, floats: [first, second], sides: [left, right] };
                self.steps[step] = Step::Compare(Box::new(comparison));
            }
        }
    }

    /// Replaces the last step if the expression is a [`Scaling`]. The others stay, and count toward the limit.
    fn fuse_scaling(&mut self, nodes: &[Node], operands: &[Operand]) {
        let constant = |node: usize| match operands[node]? {
            (step, T::Float64) => self.number_at(step).map(f64::from_le_bytes),
            _ => None,
        };
        if let Some((node, scaling)) = Scaling::recognize(nodes, constant)
            && let (Some((argument, T::Int64 | T::Float64)), Some(&Some((last, _)))) = (operands[node], operands.last())
        {
            self.steps[last] = Step::Scale(scaling, argument);
        }
    }

    fn table_call(
        &mut self,
        function: &str,
        arguments: &[usize],
        nodes: &[Node],
        operands: &[Operand],
    ) -> Result<Operand, String> {
        let (step, ty) = arguments.first().and_then(|value| operands[*value]).ok_or_else(|| usage(function))?;
        let mut tables = Vec::new();
        for argument in &arguments[1..] {
            let NodeKind::Name(name) = &nodes[*argument].kind else { return Err(usage(function)) };
            tables
                .push(self.tables.get(name.as_str()).ok_or_else(|| format!("{}, not `{name:.64}`", usage(function)))?);
            self.used.insert(name.clone());
        }
        let encoder = Encoder::with_tables(function, &tables, ty)?;
        if let T::FixedArray { items } = encoder.result_type() {
            self.one_hot_columns += usize::from(items);
        }
        if self.one_hot_columns > VIEW_ONE_HOT_COLUMNS_MAX {
            return Err(format!("the view exceeds the limit of {VIEW_ONE_HOT_COLUMNS_MAX} one-hot columns"));
        }
        let step = self.convert(Some((step, ty)), encoder.argument_type(ty));
        Ok(self.encode(encoder, step))
    }

    fn hash_call(&mut self, arguments: &[Operand]) -> Result<Operand, String> {
        if let &[Some((value, T::String | T::Int64)), Some((buckets, T::Int64))] = arguments
            && let Some(Ok(buckets @ 1..=HASH_BUCKETS_MAX)) =
                self.number_at(buckets).map(|bytes| u32::try_from(i64::from_le_bytes(bytes)))
        {
            return Ok(self.encode(Encoder::Hash(buckets), value));
        }
        Err(format!("`{HASH_BUCKET}` takes a String or an integer, and a literal from 1 to {HASH_BUCKETS_MAX}"))
    }

    fn encode(&mut self, encoder: Encoder, argument: usize) -> Operand {
        let ty = encoder.result_type();
        Some((self.push(Step::Encode(encoder, argument)), ty))
    }

    fn literal(&mut self, value: &Value) -> Operand {
        let (ty, bytes) = match value {
            Value::Bool(value) => (T::Bool, vec![u8::from(*value)]),
            Value::Int(value) => (T::Int64, value.to_le_bytes().to_vec()),
            Value::Float64(value) => (T::Float64, value.to_le_bytes().to_vec()),
            Value::String(value) => (T::String, value.clone().into_bytes()),
            _ => return None,
        };
        Some((self.push(Step::Constant(ty, Some(bytes))), ty))
    }

    fn name(&mut self, name: &str) -> Result<Operand, String> {
        if let Some(earlier) = self.outputs.iter().find(|output| output.name == name) {
            self.sources.extend(&earlier.sources);
            self.used.insert(name.to_owned());
            return Ok(expression_type(earlier.ty).map(|ty| (earlier.step, ty)));
        }
        if self.tables.contains_key(name) {
            return Err(format!("table {name} can only follow the value in {}", TABLE_FUNCTIONS.join(", ")));
        }
        let &(source, ty) = self.names.get(name).ok_or_else(|| {
            format!("`{name:.64}` is not a stored feature, a key, an input or an earlier on-demand feature of the view")
        })?;
        let step = self.load(source, ty);
        if matches!(ty, T::Date | T::Array(ItemType::Date) | T::Decimal128 { .. }) {
            self.converted.insert(step);
        }
        let ty = expression_type(ty).ok_or_else(|| format!("`{name}` has type {ty}, which expressions cannot use"))?;
        Ok(Some((step, ty)))
    }

    fn call(&mut self, name: &str, arguments: &[Operand]) -> Result<Operand, String> {
        match (name, arguments) {
            ("now", []) => return Ok(Some((self.load(Source::Now, T::Timestamp), T::Timestamp))),
            (HASH_BUCKET, _) => return self.hash_call(arguments),
            ("pi", []) => return Ok(self.literal(&Value::Float64(std::f64::consts::PI))),
            ("IS NULL", &[Some((step, T::Array(_)))]) => {
                self.tests_array_for_null = true;
                return Ok(Some((self.push(Step::Call(is_null, [step; 3], Work::ARITHMETIC)), T::Bool)));
            }
            ("-", &[Some((step, T::Float64))]) if let Some(bytes) = self.number_at(step) => {
                return Ok(self.literal(&Value::Float64(-f64::from_le_bytes(bytes))));
            }
            ("timezone", [_, Some((step, T::Timestamp))]) if self.converted.contains(step) => {
                return Err("a Date has no time zone; use its calendar parts directly, as in day(d)".into());
            }
            _ => {}
        }
        if VARIADIC.contains(&name) && arguments.len() > 2 {
            return arguments[1..].iter().try_fold(arguments[0], |left, right| self.call(name, &[left, *right]));
        }
        let function = canonical(name);
        let result = self.scalar_call(function, arguments).or_else(|| self.list_call(function, arguments).map(Some));
        let Some((step, ty)) = result.ok_or_else(|| mismatch(name, arguments))? else { return Ok(None) };
        let passes_on =
            |(from, of): &(usize, T)| self.converted.contains(from) && scalar_type(*of).unwrap_or(*of) == ty;
        if !name.starts_with("CAST") && arguments.iter().flatten().any(passes_on) {
            self.converted.insert(step);
        }
        Ok(Some((step, ty)))
    }

    /// `None` if no signature fits.
    fn scalar_call(&mut self, name: &str, arguments: &[Operand]) -> Option<Operand> {
        for (_, parameters, result, implementation) in overloads(name) {
            let Some(generic) = bind(parameters, arguments) else { continue };
            if generic.is_none() && result == Parameter::AnyScalar {
                return Some(None);
            }
            let type_of = |parameter: &Parameter, argument: Operand| match parameter {
                Parameter::StringOrInt => argument.map_or(T::String, |(_, ty)| ty),
                Parameter::Exact(ty) => *ty,
                _ => generic.unwrap_or(T::Bool),
            };
            let mut steps = [0; 3];
            for ((step, argument), parameter) in steps.iter_mut().zip(arguments).zip(parameters) {
                *step = self.convert(*argument, type_of(parameter, *argument));
            }
            if let ("dot", Some(T::FixedArray { items })) = (name, generic) {
                self.extra_operations += usize::from(items) / ITEMS_PER_OPERATION;
            }
            let compares_strings = generic == Some(T::String) && !matches!(name, "IS NULL" | "CASE" | "coalesce");
            // The limit on built strings bounds the work of the other builders.
            let scans = matches!(implementation, Implementation::Scan(_)) || name == "replace";
            if scans || (compares_strings && !steps[..2].iter().any(|step| is_short_literal(&self.steps[*step]))) {
                self.extra_operations += STRING_COMPARISON_OPERATIONS - 1;
            }
            let (steps, ty) = ([0, 1, 2].map(|at| steps[at % arguments.len()]), type_of(&result, None));
            let step = match implementation {
                _ if (name, arguments.len()) == ("round", 2) && self.converted.contains(&steps[0]) => {
                    Step::Call(ROUND_DECIMAL, steps, Work::LONG_DIVISION)
                }
                Implementation::Columns(kernel) | Implementation::Scan(kernel) => {
                    Step::Call(kernel, steps, Work::of(name, implementation, generic, ty))
                }
                Implementation::Build(builder, growth) => {
                    self.buffers += 1;
                    Step::Build(builder, steps, self.buffers - 1, growth)
                }
            };
            return Some(Some((self.push(step), ty)));
        }
        None
    }

    /// `None` if no signature fits.
    fn list_call(&mut self, name: &str, arguments: &[Operand]) -> Option<(usize, T)> {
        let &(_, second, result, kernel) = lists::FUNCTIONS.iter().find(|function| function.0 == name)?;
        let last_type = second.bind(&Vec::from_iter(arguments.iter().map(|of| of.map(|(_, ty)| ty))))?;
        let ((list, ty), mut last) = (arguments[0]?, self.convert(*arguments.last()?, last_type));
        // As in DuckDB, a literal or decimal takes the type of the items. No `Float32` equals the `Float64` 0.1.
        if (item_type(ty)?, last_type) == (ItemType::Float32, T::Float64)
            && (self.number_at(last).is_some() || self.converted.contains(&last))
        {
            last = self.scalar_call(CAST_FLOAT32, &[Some((last, T::Float64))])??.0;
        }
        self.extra_operations += match ty {
            T::FixedArray { items } => usize::from(items) / ITEMS_PER_OPERATION,
            _ => STRING_COMPARISON_OPERATIONS - 1,
        };
        let items = [item_type(ty)?, item_type(last_type).or(item_type(ty))?];
        Some((self.push(Step::List(kernel, [list, last, last], items)), result.or(scalar_type(ty))?))
    }

    /// Applies a conversion that [`bind`] has allowed.
    fn convert(&mut self, operand: Operand, wanted: T) -> usize {
        match operand {
            None => self.push(Step::Constant(wanted, None)),
            Some((step, ty)) if ty == wanted => step,
            Some((step, _)) => self.push(match self.number_at(step) {
                Some(bytes) => Step::Constant(wanted, Some((i64::from_le_bytes(bytes) as f64).to_le_bytes().into())),
                None => Step::Call(INT_TO_FLOAT, [step; 3], Work::ARITHMETIC),
            }),
        }
    }

    /// The value of a numeric step, if it is a constant.
    fn number_at(&self, step: usize) -> Option<[u8; 8]> {
        if let Step::Constant(_, Some(bytes)) = &self.steps[step] { bytes.first_chunk().copied() } else { None }
    }

    fn load(&mut self, source: Source, ty: T) -> usize {
        self.sources.insert(source);
        let step = self.loaded.get(&source).copied().unwrap_or_else(|| self.push(Step::Load(source, ty)));
        self.loaded.insert(source, step);
        step
    }

    fn push(&mut self, step: Step) -> usize {
        self.steps.push(step);
        self.steps.len() - 1
    }
}

/// If the arguments fit the parameters, returns the type of the generic ones, which is `None` if all are `NULL`.
pub(super) fn bind(parameters: &[Parameter], arguments: &[Operand]) -> Option<Option<T>> {
    let converts = |from, to| from == to || (from, to) == (T::Int64, T::Float64);
    let mut generic = None;
    for (parameter, argument) in parameters.iter().zip(arguments) {
        let Some((_, ty)) = *argument else { continue };
        match *parameter {
            Parameter::Exact(wanted) => converts(ty, wanted).then_some(())?,
            Parameter::StringOrInt => matches!(ty, T::String | T::Int64).then_some(())?,
            // The text of `dot(a, b)` would not show that it needs a newer cluster version.
            _ if matches!(ty, T::Array(_)) => return None,
            _ if generic.is_none_or(|earlier| converts(earlier, ty)) => generic = Some(ty),
            _ => converts(ty, generic?).then_some(())?,
        }
    }
    let has_right_shape = generic.is_some_and(is_array) == parameters.contains(&Parameter::AnyArray);
    (parameters.len() == arguments.len() && has_right_shape).then_some(generic)
}

fn is_short_literal(step: &Step) -> bool {
    matches!(step, Step::Constant(_, bytes) if bytes.as_ref().map_or(0, Vec::len) <= SHORT_LITERAL_BYTES_MAX)
}

fn is_array(ty: T) -> bool {
    matches!(ty, T::FixedArray { .. })
}

/// Explains why no function fits a call.
pub(super) fn mismatch(name: &str, arguments: &[Operand]) -> String {
    const ARGUMENTS_SHOWN: usize = 8;
    let tuple = |types: Vec<String>| format!("({})", types.join(", "));
    let has_array = arguments.iter().any(|argument| matches!(argument, Some((_, T::Array(_)))));
    let function = match canonical(name) {
        "now" | "pi" => return format!("`{name}` takes no arguments"),
        "dot" if has_array => return "`dot` takes two FixedArray values; for an Array, use list_dot_product".into(),
        function => function,
    };
    let mut expected =
        Vec::from_iter(overloads(function).map(|of| tuple(of.1.iter().map(ToString::to_string).collect())));
    expected.extend(lists::FUNCTIONS.iter().filter(|of| of.0 == function).map(|of| of.1.signature().to_owned()));
    if expected.is_empty() {
        let names: BTreeSet<_> = names().filter(|name| name.starts_with(char::is_lowercase)).collect();
        return format!("unknown function `{name:.64}`; the functions are {}", Vec::from_iter(names).join(", "));
    }
    let given = arguments.iter().map(|argument| argument.map_or("NULL".into(), |(_, ty)| ty.to_string()));
    let (given, expected) = (tuple(given.take(ARGUMENTS_SHOWN).collect()), expected.join(" or "));
    let note = if expected.ends_with("T)") { " for one scalar type T" } else { "" };
    format!("`{name}` cannot be applied to {given}; it takes {expected}{note}")
}
