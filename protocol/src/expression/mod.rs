//! The SQL expressions of on-demand features: parser, type checker and columnar evaluator.
//!
//! The catalog stores expressions as text and compiles them when it applies a definition. What compiles is therefore
//! part of the replicated state machine: new syntax, functions or limits need a new cluster version.
//!
//! Start reading at [`Program`]. `functions.rs` lists every operator and function. Sources use the same language
//! through [`RecordExpression`].
//!
//! Every function must be linear in the size of its arguments and result, because [`Program::cost`] relies on that.

mod char_set;
mod comparison;
mod compiler;
pub(crate) mod cost;
mod decimal;
#[cfg(test)]
mod encoder_tests;
mod encoders;
mod filter;
mod functions;
mod lexer;
mod lists;
mod math;
mod parser;
pub(crate) mod predicate;
mod program;
mod record;
mod scalar;
mod scaling;
mod strings;
#[cfg(test)]
mod tests;
mod time;
mod vector;
pub(crate) mod versions;

pub use cost::Cost;
pub use decimal::Decimal;
pub use filter::{FILTER_BYTES_MAX, Filter};
pub use program::{CompileError, EvaluationError, Output, Program, ResultTooLarge, Source};
pub use record::{RecordExpression, RecordInput};
pub use scalar::{Scalar, TimeParser};
pub use vector::{OutputColumn, Vector};

/// Maximum length of an expression.
pub const EXPRESSION_BYTES_MAX: usize = 4_096;
/// Maximum nesting depth of an expression. It bounds the parser's stack.
pub const EXPRESSION_DEPTH_MAX: usize = 32;
/// Maximum number of operations in all expressions of a view. It bounds the time and memory of a read.
pub const OPERATIONS_MAX: usize = 1_024;
/// A function of a `FixedArray` counts as one more operation for every this many items.
pub const ITEMS_PER_OPERATION: usize = 32;
/// The number of operations that a comparison of two strings counts as, because its cost grows with their length. It
/// does not apply if one is a short literal. Functions that scan a string or an `Array` count the same.
pub const STRING_COMPARISON_OPERATIONS: usize = 32;
/// Maximum total size of the `String` results of one evaluation, which can repeat a long value in every row. The
/// strings that functions build on the way have the same limit.
pub const STRING_RESULT_BYTES_MAX: usize = 32 << 20;

/// An error at a position in an expression.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, column {column} of the expression: {message}")]
pub struct ExpressionError {
    /// The line, from 1.
    pub line: usize,
    /// The column in characters, from 1.
    pub column: usize,
    /// What is wrong.
    pub message: String,
}

impl ExpressionError {
    fn at(text: &str, offset: usize, message: impl Into<String>) -> Self {
        let before = &text[..offset];
        Self {
            line: before.matches('\n').count() + 1,
            column: before.chars().rev().take_while(|letter| *letter != '\n').count() + 1,
            message: message.into(),
        }
    }
}

/// Checks an expression without knowing the names and types of its view.
///
/// # Errors
/// The first syntax error, or an exceeded limit on length or depth.
pub fn check_syntax(text: &str) -> Result<(), ExpressionError> {
    parser::parse(text).map(drop)
}
