//! The expressions of sources. Their names are paths in a Kafka record, whose types can differ from record to record.

use std::collections::BTreeSet;

use super::ExpressionError;
use super::compiler::{bind, mismatch};
use super::functions::{Parameter, VARIADIC, canonical, overloads};
use super::lexer::{Names, number_length};
use super::parser::{NodeKind, parse_with};
use super::scalar::{Scalar, TimeParser, call};
use crate::model::field_path::{FieldPath, PathRoot, PathStep};
use crate::values::types::FeatureType as T;
use crate::values::value::Value;

/// A compiled `filter` or computed column.
#[derive(Debug, Clone, Default)]
pub struct RecordExpression {
    inputs: Vec<(String, RecordInput)>,
    /// Each with its type, unless that depends on the record. The last one is the result.
    steps: Vec<(Step, Option<T>)>,
}

/// What a name in a [`RecordExpression`] reads.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum RecordInput {
    /// The value at a path.
    Field(FieldPath),
    /// `$type`: the name of the Avro record or Protobuf message at a path.
    Type(FieldPath),
    /// `$full_type`: the same with its namespace.
    FullType(FieldPath),
    /// `$index`: the position of the exploded element, from 0.
    Index,
    /// `$op`: the operation of a Debezium change event.
    Operation,
}

#[derive(Debug, Clone)]
enum Step {
    Constant(Scalar<'static>),
    Input(usize),
    Call(String, Vec<usize>),
}

impl RecordExpression {
    /// Parses an expression, and checks the types that do not depend on the record.
    ///
    /// # Errors
    /// The first problem in it.
    pub fn compile(text: &str) -> Result<Self, ExpressionError> {
        let (mut this, mut steps) = (Self::default(), Vec::new());
        for node in parse_with(text, Names::Paths)? {
            let step = match node.kind {
                NodeKind::Literal(value) => Ok(this.literal(value, &text[node.offset..])),
                NodeKind::Name(name) => this.input(name),
                NodeKind::Call(name, nodes) => this.call(&name, &Vec::from_iter(nodes.iter().map(|at| steps[*at]))),
            };
            steps.push(step.map_err(|message| ExpressionError::at(text, node.offset, message))?);
        }
        Ok(this)
    }

    /// The distinct names in it, each with its meaning.
    pub fn inputs(&self) -> &[(String, RecordInput)] {
        &self.inputs
    }

    /// For each input, those that `coalesce` prefers to it in every use.
    pub fn preferred_inputs(&self) -> Vec<BTreeSet<usize>> {
        let mut read: Vec<BTreeSet<usize>> = Vec::new();
        for (step, _) in &self.steps {
            read.push(match step {
                Step::Constant(_) => BTreeSet::new(),
                Step::Input(at) => [*at].into(),
                Step::Call(_, steps) => steps.iter().flat_map(|at| &read[*at]).copied().collect(),
            });
        }
        let (mut of_steps, mut of_inputs) = (vec![None; self.steps.len()], vec![None; self.inputs.len()]);
        let narrow = |known: &mut Option<BTreeSet<usize>>, to: &BTreeSet<usize>| {
            *known = Some(known.as_ref().unwrap_or(to) & to);
        };
        for (at, (step, _)) in self.steps.iter().enumerate().rev() {
            let mut preferred = of_steps[at].take().unwrap_or_default();
            match step {
                Step::Constant(_) => {}
                Step::Input(input) => narrow(&mut of_inputs[*input], &preferred),
                Step::Call(name, steps) => {
                    for argument in steps {
                        narrow(&mut of_steps[*argument], &preferred);
                        preferred.extend(read[*argument].iter().filter(|_| name == "coalesce"));
                    }
                }
            }
        }
        of_inputs.into_iter().map(Option::unwrap_or_default).collect()
    }

    /// Whether an input is tested with `IS NULL`, which says that records may lack it.
    pub fn expects_null(&self, input: usize) -> bool {
        let operand = |at: usize, function| match &self.steps.get(at)?.0 {
            Step::Call(name, steps) if name == function => Some(steps[0]),
            _ => None,
        };
        (0..self.steps.len())
            .filter(|at| operand(at + 1, "NOT") != Some(*at))
            .filter_map(|at| operand(at, "IS NULL"))
            .any(|at| matches!(self.steps[at].0, Step::Input(tested) if tested == input))
    }

    /// The type of its result, unless that depends on the record. `Int64` and `Float64` stand for any number.
    pub fn result_type(&self) -> Option<T> {
        self.steps.last()?.1
    }

    /// Computes the result. `input` returns the value of one of [`Self::inputs`].
    pub fn evaluate<'a>(&'a self, input: impl Fn(usize) -> Scalar<'a>, times: TimeParser) -> Scalar<'a> {
        let mut values: Vec<Scalar<'a>> = Vec::with_capacity(self.steps.len());
        for (step, _) in &self.steps {
            values.push(match step {
                Step::Constant(Scalar::Text(text)) => Scalar::Text(text.as_ref().into()),
                Step::Constant(value) => value.clone(),
                Step::Input(at) => input(*at),
                Step::Call(name, steps) => {
                    call(name, &[0, 1, 2].map(|at| &values[steps[at % steps.len()]])[..steps.len()], times)
                }
            });
        }
        values.pop().unwrap_or(Scalar::Null)
    }

    /// `text` starts with the literal. A fraction is parsed again, to keep all of its digits.
    fn literal(&mut self, value: Value, text: &str) -> usize {
        let (value, ty) = match value {
            Value::Bool(value) => (Scalar::Bool(value), Some(T::Bool)),
            Value::Int(value) => (Scalar::Exact(value.into()), Some(T::Int64)),
            Value::Float64(value) => {
                let exact = Scalar::number(&text[..number_length(text.as_bytes())]);
                (exact.unwrap_or(Scalar::Float(value)), Some(T::Float64))
            }
            Value::String(text) => (Scalar::Text(text.into()), Some(T::String)),
            _ => (Scalar::Null, None),
        };
        self.push(Step::Constant(value), ty)
    }

    fn input(&mut self, name: String) -> Result<usize, String> {
        let path = |text| FieldPath::parse(text).map_err(|error| error.to_string());
        let (input, ty) = match name.rsplit_once('.').unwrap_or(("$", &name)) {
            ("$", "$index") => (RecordInput::Index, Some(T::Int64)),
            ("$", "$op") => (RecordInput::Operation, Some(T::String)),
            (parent, "$type") => (RecordInput::Type(path(parent)?), Some(T::String)),
            (parent, "$full_type") => (RecordInput::FullType(path(parent)?), Some(T::String)),
            _ => (RecordInput::Field(path(&name)?), None),
        };
        let at = self.inputs.iter().position(|(_, known)| *known == input).unwrap_or(self.inputs.len());
        if at == self.inputs.len() {
            self.inputs.push((name, input));
        }
        Ok(self.push(Step::Input(at), ty))
    }

    fn call(&mut self, name: &str, arguments: &[usize]) -> Result<usize, String> {
        if VARIADIC.contains(&name) && arguments.len() > 2 {
            return arguments[1..].iter().try_fold(arguments[0], |left, right| self.call(name, &[left, *right]));
        }
        // Like NULL, a value of unknown type fits every parameter.
        let operands = Vec::from_iter(arguments.iter().map(|at| Some((*at, self.steps[*at].1?))));
        let function = canonical(name);
        let ty = match function {
            "now" => return Err("`now` would change when a record is read again; use $timestamp".into()),
            "pi" if arguments.is_empty() => {
                return Ok(self.push(Step::Constant(Scalar::Float(std::f64::consts::PI)), Some(T::Float64)));
            }
            "timezone" => return Err("time zones are not available in sources; use an on-demand feature".into()),
            _ if function == "dot" || function.starts_with("list_") || name == "array_length" => {
                return Err(format!("`{name:.64}` is not available in sources"));
            }
            "round" if bind(&[T::Float64, T::Int64].map(Parameter::Exact), &operands).is_some() => Some(T::Float64),
            _ => {
                match overloads(function).find_map(|of| Some((of.2, bind(of.1, &operands)?))) {
                    // Like a field, it may stand for a number or time, as in `split_part(id, '-', 2)`.
                    Some((Parameter::Exact(T::String), _)) => None,
                    Some((Parameter::Exact(ty), _)) => Some(ty),
                    // A string beside a field may stand for a number or time, as in `nullif(price, '')`.
                    Some((_, generic)) => generic.filter(|ty| *ty != T::String || !operands.contains(&None)),
                    None => return Err(mismatch(name, &operands)),
                }
            }
        };
        Ok(self.push(Step::Call(function.to_owned(), arguments.to_vec()), ty))
    }

    fn push(&mut self, step: Step, ty: Option<T>) -> usize {
        self.steps.push((step, ty));
        self.steps.len() - 1
    }
}

impl RecordInput {
    /// The steps of its path, if that starts in this part of the record.
    pub fn steps_in(&self, root: PathRoot) -> Option<&[PathStep]> {
        match self {
            Self::Field(path) | Self::Type(path) | Self::FullType(path) if path.root == root => Some(&path.steps),
            _ => None,
        }
    }
}
