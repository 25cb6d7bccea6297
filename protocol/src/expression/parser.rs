//! A precedence-climbing parser. Its output is a flat list, so no later stage needs recursion.

use super::lexer::{Names, Token, TokenKind, tokenize};
use super::{EXPRESSION_BYTES_MAX, EXPRESSION_DEPTH_MAX, ExpressionError};
use crate::values::value::Value;

/// The name of the cast that makes a result `Float32`.
pub(super) const CAST_FLOAT32: &str = "CAST AS Float32";

const RESERVED: [&str; 11] = ["AND", "AS", "BETWEEN", "ELSE", "END", "IN", "IS", "NOT", "OR", "THEN", "WHEN"];

// Precedence levels, from loosest to tightest.
const ANY: u8 = 0;
const OR: u8 = 1;
const AND: u8 = 2;
const NOT: u8 = 3;
const COMPARISON: u8 = 4;
const CONCAT: u8 = 5;
const SUM: u8 = 6;
const PRODUCT: u8 = 7;
const ZONE: u8 = 8;

pub(super) struct Node {
    /// The byte offset that errors about this node point to.
    pub offset: usize,
    pub kind: NodeKind,
}

impl Node {
    pub fn as_call(&self) -> Option<(&str, &[usize])> {
        if let NodeKind::Call(name, arguments) = &self.kind { Some((name, arguments)) } else { None }
    }
}

pub(super) enum NodeKind {
    Literal(Value),
    Name(String),
    /// A function (lowercase) or operator (symbol or uppercase), with the indexes of earlier nodes as its arguments.
    Call(String, Vec<usize>),
}

/// Returns the nodes in evaluation order. The last one is the root.
pub(super) fn parse(text: &str) -> Result<Vec<Node>, ExpressionError> {
    parse_with(text, Names::Columns)
}

pub(super) fn parse_with(text: &str, names: Names) -> Result<Vec<Node>, ExpressionError> {
    if text.len() > EXPRESSION_BYTES_MAX {
        let message = format!("it has {} bytes; the limit is {EXPRESSION_BYTES_MAX}", text.len());
        return Err(ExpressionError::at(text, 0, message));
    }
    let mut parser = Parser { text, names, tokens: tokenize(text, names)?, next: 0, depth: 0, nodes: Vec::new() };
    parser.expression(ANY)?;
    match parser.peek().kind {
        TokenKind::End => Ok(parser.nodes),
        _ => Err(parser.expected("an operator", parser.peek())),
    }
}

struct Parser<'a> {
    text: &'a str,
    names: Names,
    tokens: Vec<Token<'a>>,
    next: usize,
    depth: usize,
    nodes: Vec<Node>,
}

type Parsed<T = usize> = Result<T, ExpressionError>;

impl<'a> Parser<'a> {
    /// Parses an operand and the operators after it that bind tighter than `outer`.
    fn expression(&mut self, outer: u8) -> Parsed {
        if self.depth == EXPRESSION_DEPTH_MAX {
            let message =
                format!("nested more than {EXPRESSION_DEPTH_MAX} levels deep; split it into several features");
            return Err(ExpressionError::at(self.text, self.peek().offset, message));
        }
        self.depth += 1;
        let mut left = self.operand()?;
        loop {
            let operator = self.peek().text.to_ascii_uppercase();
            let level = match operator.as_str() {
                "OR" => OR,
                "AND" => AND,
                "=" | "<>" | "!=" | "<" | "<=" | ">" | ">=" | "IS" | "IN" | "BETWEEN" | "NOT" => COMPARISON,
                "||" => CONCAT,
                "+" | "-" => SUM,
                "*" | "/" | "%" => PRODUCT,
                "AT" => ZONE,
                _ => ANY,
            };
            if level <= outer {
                break;
            }
            left = if level == COMPARISON && self.peek().kind == TokenKind::Word {
                self.predicate(left)?
            } else if level == ZONE {
                let token = self.advance();
                self.require("TIME")?;
                self.require("ZONE")?;
                let zone = self.expression(ZONE)?;
                self.call(token, "timezone", &[zone, left])
            } else {
                let (token, right) = (self.advance(), self.expression(level)?);
                self.call(token, &operator, &[left, right])
            };
        }
        self.depth -= 1;
        Ok(left)
    }

    /// `IS [NOT] NULL`, `[NOT] BETWEEN` or `[NOT] IN`.
    fn predicate(&mut self, value: usize) -> Parsed {
        let token = self.peek();
        let (is_null_test, is_negated) = (self.accept("IS"), self.accept("NOT"));
        let test = if is_null_test {
            self.require("NULL")?;
            self.call(token, "IS NULL", &[value])
        } else if self.accept("BETWEEN") {
            let low = self.expression(COMPARISON)?;
            self.require("AND")?;
            let high = self.expression(COMPARISON)?;
            let bounds = [self.call(token, ">=", &[value, low]), self.call(token, "<=", &[value, high])];
            self.call(token, "AND", &bounds)
        } else {
            self.require("IN")?;
            self.require("(")?;
            let tests: Vec<_> = self.list()?.into_iter().map(|item| self.call(token, "=", &[value, item])).collect();
            tests[1..].iter().fold(tests[0], |any, test| self.call(token, "OR", &[any, *test]))
        };
        Ok(if is_negated { self.call(token, "NOT", &[test]) } else { test })
    }

    fn operand(&mut self) -> Parsed {
        let token = self.advance();
        let kind = match (token.kind, token.text.to_ascii_uppercase().as_str()) {
            (_, "(") => {
                let inner = self.expression(ANY)?;
                return self.require(")").map(|()| inner);
            }
            (_, "CASE") => return self.case(),
            (_, "CAST") if self.accept("(") => self.cast()?,
            (_, "-") => NodeKind::Call("-".into(), vec![self.expression(PRODUCT)?]),
            (_, "NOT") => NodeKind::Call("NOT".into(), vec![self.expression(NOT)?]),
            (_, "NULL") => NodeKind::Literal(Value::Null),
            (_, "TRUE" | "FALSE") => NodeKind::Literal(Value::Bool(token.is("TRUE"))),
            (TokenKind::Number, _) => NodeKind::Literal(self.number(token)?),
            (TokenKind::String, _) => NodeKind::Literal(Value::String(token.unquoted())),
            (TokenKind::QuotedName, _) if self.names == Names::Paths => {
                NodeKind::Name(format!("[\"{}\"]", token.unquoted()))
            }
            (TokenKind::QuotedName, _) => NodeKind::Name(token.unquoted()),
            (TokenKind::Word, word) if !RESERVED.contains(&word) => {
                let name = word.to_ascii_lowercase();
                match self.accept("(") {
                    true => NodeKind::Call(name, if self.accept(")") { Vec::new() } else { self.list()? }),
                    false if self.names == Names::Paths => NodeKind::Name(token.text.into()),
                    false => NodeKind::Name(name),
                }
            }
            _ => return Err(self.expected("a value", token)),
        };
        Ok(self.push(token, kind))
    }

    fn number(&self, token: Token<'_>) -> Parsed<Value> {
        let value = match token.text.bytes().all(|byte| byte.is_ascii_digit()) {
            true => token.text.parse().ok().map(Value::Int),
            false => token.text.parse().ok().filter(|number: &f64| number.is_finite()).map(Value::Float64),
        };
        value.ok_or_else(|| self.expected("an Int64 or Float64 number", token))
    }

    fn case(&mut self) -> Parsed {
        let subject = if self.peek().is("WHEN") { None } else { Some(self.expression(ANY)?) };
        let mut branches = Vec::new();
        while branches.is_empty() || self.peek().is("WHEN") {
            let token = self.peek();
            self.require("WHEN")?;
            let when = self.expression(ANY)?;
            let condition = subject.map_or(when, |subject| self.call(token, "=", &[subject, when]));
            self.require("THEN")?;
            branches.push((token, condition, self.expression(ANY)?));
        }
        let mut result = match self.accept("ELSE") {
            true => self.expression(ANY)?,
            false => self.push(self.peek(), NodeKind::Literal(Value::Null)),
        };
        self.require("END")?;
        for (token, condition, then) in branches.into_iter().rev() {
            result = self.call(token, "CASE", &[condition, then, result]);
        }
        Ok(result)
    }

    fn cast(&mut self) -> Parsed<NodeKind> {
        let value = self.expression(ANY)?;
        self.require("AS")?;
        let ty = self.advance();
        let name = match ty.text.to_ascii_uppercase().as_str() {
            "BOOL" | "BOOLEAN" => "CAST AS Bool",
            "INT64" | "BIGINT" => "CAST AS Int64",
            "FLOAT32" | "REAL" => CAST_FLOAT32,
            "FLOAT64" | "DOUBLE" => "CAST AS Float64",
            _ => return Err(self.expected("Bool, Int64, Float32 or Float64", ty)),
        };
        self.require(")")?;
        Ok(NodeKind::Call(name.into(), vec![value]))
    }

    /// One or more expressions and the closing parenthesis.
    fn list(&mut self) -> Parsed<Vec<usize>> {
        let mut items = vec![self.expression(ANY)?];
        while self.accept(",") {
            items.push(self.expression(ANY)?);
        }
        self.require(")").map(|()| items)
    }

    fn call(&mut self, token: Token<'_>, name: &str, arguments: &[usize]) -> usize {
        self.push(token, NodeKind::Call(name.into(), arguments.to_vec()))
    }

    fn push(&mut self, token: Token<'_>, kind: NodeKind) -> usize {
        self.nodes.push(Node { offset: token.offset, kind });
        self.nodes.len() - 1
    }

    fn peek(&self) -> Token<'a> {
        self.tokens[self.next]
    }

    fn advance(&mut self) -> Token<'a> {
        let token = self.peek();
        self.next += usize::from(token.kind != TokenKind::End);
        token
    }

    fn accept(&mut self, text: &str) -> bool {
        let is_next = self.peek().is(text);
        self.next += usize::from(is_next);
        is_next
    }

    fn require(&mut self, text: &str) -> Parsed<()> {
        if self.accept(text) { Ok(()) } else { Err(self.expected(&format!("`{text}`"), self.peek())) }
    }

    fn expected(&self, what: &str, found: Token<'_>) -> ExpressionError {
        let shown = if found.kind == TokenKind::End { "the end".into() } else { format!("`{:.64}`", found.text) };
        ExpressionError::at(self.text, found.offset, format!("expected {what}, found {shown}"))
    }
}
