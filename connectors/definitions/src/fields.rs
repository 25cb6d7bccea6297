//! Reads the fields of a YAML mapping, and collects errors. An accessor that finds an error records it and returns
//! `None`, so that parsing can continue and report all errors at once.

use std::collections::BTreeSet;

use stoa_protocol::codec::{DecodeError, check_name};
use stoa_protocol::limits::DESCRIPTION_BYTES_MAX;

use super::error::{DefinitionError, ERRORS_MAX};
use super::node::{Content, Node, Position};

const EXPECTED_NAME: &str = "a string of 1 to 64 characters from a-z, 0-9 and _, starting with a letter";

/// Collects the errors of one document.
#[derive(Debug)]
pub(super) struct Diagnostics<'a> {
    pub file: &'a str,
    pub document: usize,
    /// The number of lines in the file before the document.
    pub lines_before: usize,
    pub errors: &'a mut Vec<DefinitionError>,
}

impl Diagnostics<'_> {
    /// Records an error at a position relative to the document.
    pub fn add(
        &mut self,
        position: Position,
        field: impl Into<String>,
        problem: impl Into<String>,
        expected: impl Into<String>,
    ) {
        if self.errors.len() < ERRORS_MAX {
            self.errors.push(DefinitionError {
                file: self.file.to_owned(),
                document: self.document,
                line: self.lines_before + position.line,
                column: position.column,
                field: field.into(),
                problem: problem.into(),
                right: expected.into(),
            });
        }
    }

    /// Records a validation error from the protocol crate.
    pub fn add_decode(&mut self, position: Position, field: impl Into<String>, error: &DecodeError) {
        match error {
            DecodeError::Invalid { field: what, value, allowed } => {
                self.add(position, field, format!("{what} is {value}"), format!("expected {allowed}"));
            }
            other => self.add(position, field, other.to_string(), ""),
        }
    }
}

/// The fields of one mapping.
pub(super) struct Fields<'n, 'a, 'e> {
    pub diagnostics: &'n mut Diagnostics<'e>,
    /// Where the mapping starts.
    pub position: Position,
    /// Its path in the document, such as `features[2]`. It is empty at the top level.
    path: String,
    fields: &'a [(String, Position, Node)],
}

impl<'n, 'a, 'e> Fields<'n, 'a, 'e> {
    /// Opens a mapping, and records an error for each field that is not `known`. Records an error and returns `None` if
    /// `node` is not a mapping.
    pub fn of(diagnostics: &'n mut Diagnostics<'e>, node: &'a Node, path: String, known: &[&str]) -> Option<Self> {
        let Content::Mapping(fields) = &node.content else {
            diagnostics.add(
                node.position,
                path,
                format!("found {}", node.describe()),
                list_of("expected a mapping with", known),
            );
            return None;
        };
        let this = Self { diagnostics, position: node.position, path, fields };
        for (name, position, _) in fields {
            if !known.contains(&name.as_str()) {
                let field = this.path_of(name);
                this.diagnostics.add(*position, field, "unknown field", list_of("valid fields are", known));
            }
        }
        Some(this)
    }

    /// Opens a mapping whose field names were already checked.
    pub fn known(diagnostics: &'n mut Diagnostics<'e>, node: &'a Node, path: String) -> Option<Self> {
        let Content::Mapping(fields) = &node.content else { return None };
        Some(Self { diagnostics, position: node.position, path, fields })
    }

    /// The path of a field in the document.
    pub fn path_of(&self, name: &str) -> String {
        if self.path.is_empty() { name.to_owned() } else { format!("{}.{name}", self.path) }
    }

    /// Records an error at a field, or at the mapping if the field is absent.
    pub fn error(&mut self, name: &str, problem: impl Into<String>, expected: impl Into<String>) {
        let position = self.find(name).map_or(self.position, |node| node.position);
        let field = self.path_of(name);
        self.diagnostics.add(position, field, problem, expected);
    }

    /// Reports that the field `name` holds `node`, and not what is `expected`.
    pub fn unexpected<T>(&mut self, name: &str, node: &Node, expected: impl std::fmt::Display) -> Option<T> {
        self.error(name, format!("found {}", node.describe()), format!("expected {expected}"));
        None
    }

    /// Reads a required string.
    pub fn text(&mut self, name: &str, expected: &str) -> Option<&'a str> {
        let node = self.required(name, expected)?;
        match &node.content {
            Content::Text(text) => Some(text),
            _ => self.unexpected(name, node, expected),
        }
    }

    /// Reads an optional string. Returns `Some(None)` if it is absent, and `None` on an error.
    pub fn optional_text(&mut self, name: &str, expected: &str) -> Option<Option<&'a str>> {
        match self.find(name).map(|node| &node.content) {
            None | Some(Content::Null) => Some(None),
            Some(_) => self.text(name, expected).map(Some),
        }
    }

    /// Reads a required string that must be a valid name.
    pub fn name(&mut self, name: &str, what: &'static str) -> Option<String> {
        let text = self.text(name, EXPECTED_NAME)?;
        self.checked(name, check_name(what, text))?;
        Some(text.to_owned())
    }

    /// Reads the description, which is empty if absent.
    pub fn description(&mut self) -> Option<String> {
        let expected = format!("a string of up to {DESCRIPTION_BYTES_MAX} bytes");
        let text = self.optional_text("description", &expected)?.unwrap_or_default();
        if text.len() > DESCRIPTION_BYTES_MAX {
            self.error("description", format!("it is {} bytes long", text.len()), format!("expected {expected}"));
            return None;
        }
        Some(text.to_owned())
    }

    /// Reads the required version, which must be positive.
    pub fn version(&mut self) -> Option<u32> {
        let expected = "a positive integer";
        let node = self.required("version", expected)?;
        match node.content {
            Content::Integer(v) if v >= 1 && v <= i128::from(u32::MAX) => Some(v as u32),
            _ => self.unexpected("version", node, expected),
        }
    }

    /// Reads a required list of 1 to `limit` items.
    pub fn list(&mut self, name: &str, limit: usize) -> Option<&'a [Node]> {
        let expected = format!("a list of 1 to {limit} items");
        let node = self.required(name, &expected)?;
        match &node.content {
            Content::List(items) if !items.is_empty() && items.len() <= limit => Some(items),
            _ => self.unexpected(name, node, expected),
        }
    }

    /// Reads the name of a feature or key column. File columns can have names that are invalid here, so the error
    /// suggests a valid name that matches the same column.
    pub fn column_name(&mut self, what: &'static str) -> Option<String> {
        let text = self.text("name", EXPECTED_NAME)?;
        let Err(error) = check_name(what, text) else { return Some(text.to_owned()) };
        match name_for(text) {
            Some(name) => self.error(
                "name",
                format!("{what} is {text:?}, but names may contain only a-z, 0-9 and _"),
                format!(
                    "use `name: {name}`, which also matches a file column named {text:?}. List other \
                     column names for a feature in its `aliases`"
                ),
            ),
            None => _ = self.checked::<()>("name", Err(error)),
        }
        None
    }

    /// Reads a required list of 1 to `limit` distinct names.
    pub fn names(&mut self, name: &str, what: &'static str, limit: usize) -> Option<Vec<String>> {
        self.texts(name, limit, |text| check_name(what, text))
    }

    /// Reads a required list of 1 to `limit` distinct strings.
    pub fn texts(
        &mut self,
        name: &str,
        limit: usize,
        check: impl Fn(&str) -> Result<(), DecodeError>,
    ) -> Option<Vec<String>> {
        let items = self.list(name, limit)?;
        let (mut names, mut given) = (Vec::with_capacity(items.len()), BTreeSet::new());
        for (at, item) in items.iter().enumerate() {
            let field = format!("{}[{at}]", self.path_of(name));
            match &item.content {
                Content::Text(text) => match check(text) {
                    Ok(()) if !given.insert(text) => {
                        self.diagnostics.add(
                            item.position,
                            field,
                            format!("{text} is listed twice"),
                            "remove the duplicate",
                        );
                    }
                    Ok(()) => names.push(text.clone()),
                    Err(error) => self.diagnostics.add_decode(item.position, field, &error),
                },
                _ => {
                    self.diagnostics.add(item.position, field, format!("found {}", item.describe()), "expected a name")
                }
            }
        }
        (names.len() == items.len()).then_some(names)
    }

    /// Returns the value of a validation result, or records its error at the field.
    pub fn checked<T>(&mut self, name: &str, result: Result<T, DecodeError>) -> Option<T> {
        let position = self.find(name).map_or(self.position, |node| node.position);
        let field = self.path_of(name);
        result.inspect_err(|error| self.diagnostics.add_decode(position, field, error)).ok()
    }

    /// Reads a boolean, which is false if absent.
    pub fn flag(&mut self, name: &str) -> Option<bool> {
        match self.value(name) {
            None => Some(false),
            Some(Node { content: Content::Bool(flag), .. }) => Some(*flag),
            Some(node) => self.unexpected(name, node, "true or false"),
        }
    }

    /// The value of a field, unless it is absent or null.
    pub fn value(&self, name: &str) -> Option<&'a Node> {
        self.find(name).filter(|node| node.content != Content::Null)
    }

    /// Whether the field is present and not null.
    pub fn has(&self, name: &str) -> bool {
        self.find(name).is_some_and(|node| node.content != Content::Null)
    }

    fn required(&mut self, name: &str, expected: &str) -> Option<&'a Node> {
        let node = self.find(name);
        if node.is_none() {
            let field = self.path_of(name);
            self.diagnostics.add(self.position, field, "the field is missing", format!("expected {expected}"));
        }
        node
    }

    /// The value of a field, even if it is null.
    pub fn find(&self, name: &str) -> Option<&'a Node> {
        self.fields.iter().find(|(field, _, _)| field == name).map(|(_, _, node)| node)
    }
}

/// The name that the loader would match with this file column, if it is valid: lowercase, with underscores between
/// words.
fn name_for(column: &str) -> Option<String> {
    let lower = column.to_lowercase();
    let name = lower.split(|c: char| c == '_' || c == '-' || c.is_whitespace()).filter(|word| !word.is_empty());
    let name = name.collect::<Vec<_>>().join("_");
    check_name("", &name).is_ok().then_some(name)
}

fn list_of(before: &str, names: &[&str]) -> String {
    format!("{before} {}", names.join(", "))
}
