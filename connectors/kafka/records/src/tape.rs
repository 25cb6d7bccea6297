//! The decoded values of one record, in flat buffers that are reused from record to record.
//!
//! Nodes are stored in document order. An object or array is followed by its descendants and knows where they end.

use stoa_protocol::field_path::PathStep;

/// Nesting depth of a record. It bounds the recursion of every reader.
pub const DEPTH_MAX: usize = 100;
/// Values in a record: as many as fit into JSON of 1 MiB, Kafka's default limit. Bounds a tape's nodes at 20 MiB.
const NODES_MAX: usize = 1 << 19;
/// Bytes of a record, and of its decoded strings and field names.
pub const BYTES_MAX: usize = 16 << 20;
/// Buffers above this size are freed, so that one large record does not hold memory for ever.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// Checks the size of a key or value before it is read.
pub fn check_size(bytes: &[u8]) -> Result<(), &'static str> {
    if bytes.len() > BYTES_MAX { Err("it is larger than 16 MiB") } else { Ok(()) }
}

/// The position of a node on its tape.
pub type NodeId = usize;

/// A range in the text or the bytes of a tape.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Span {
    start: u32,
    end: u32,
}

impl Span {
    pub fn new(start: usize, end: usize) -> Self {
        Self { start: start as u32, end: end as u32 }
    }
}

/// A value, with as much of its type as the format tells.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Datum {
    /// A Protobuf field that is not set.
    Absent,
    Null,
    Bool(bool),
    Int(i64),
    Float32(f32),
    Float64(f64),
    /// A number in JSON syntax that is not an `Int`. It stays text so that decimals are exact.
    Number(Span),
    Text(Span),
    /// Text that the schema declares to be JSON.
    Json(Span),
    Bytes(Span),
    /// 16 bytes.
    Uuid(Span),
    /// A big-endian two's complement integer, times 10 to the minus `scale`.
    Decimal {
        bytes: Span,
        scale: i32,
    },
    /// Days since 1970.
    Date(i32),
    /// Microseconds since 1970.
    Timestamp(i64),
    Enum {
        name: Span,
        number: i32,
    },
    Object,
    Array,
    /// Another name for an earlier field of the same object.
    Alias(NodeId),
    /// A value that makes the record unusable only if a column needs it.
    Invalid(&'static str),
}

/// What a schema says about a field, beyond the type of its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Declared {
    Nothing,
    /// The field is nullable, and its value is its default.
    Default,
    /// The field is not nullable, and its value is its default. Only for Kafka Connect's schemas.
    RequiredDefault,
    /// The field is nullable, and its value is not its default. Only for Kafka Connect's schemas.
    Nullable,
    /// The field is an array or a struct, and has no value. In Protobuf, that is an empty repeated field.
    NullCollection,
    /// A Protobuf field that can be unset.
    Presence,
    /// A Protobuf field that has its zero value if it is not set.
    NoPresence,
}

#[derive(Debug, Clone, Copy)]
struct Node {
    name: Span,
    datum: Datum,
    declared: Declared,
    /// The node after its last descendant.
    end: u32,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub struct Tape {
    nodes: Vec<Node>,
    text: String,
    bytes: Vec<u8>,
    /// The full type names of objects, in the order of their nodes. Kept only if an expression reads them.
    types: Option<Vec<(NodeId, Span)>>,
}

impl Tape {
    /// A tape that keeps type names.
    pub fn with_types() -> Self {
        Self { types: Some(Vec::new()), ..Self::default() }
    }

    pub fn clear(&mut self) {
        if self.nodes.len() * size_of::<Node>() + self.text.len() + self.bytes.len() > KEPT_BYTES_MAX {
            *self = if self.types.is_some() { Self::with_types() } else { Self::default() };
        }
        self.nodes.clear();
        self.text.clear();
        self.bytes.clear();
        self.types.iter_mut().for_each(Vec::clear);
    }

    /// Runs a reader. If it fails, removes what it added.
    pub fn attempt<E>(&mut self, read: impl FnOnce(&mut Self) -> Result<NodeId, E>) -> Result<NodeId, E> {
        let (nodes, text, bytes) = (self.nodes.len(), self.text.len(), self.bytes.len());
        read(self).inspect_err(|_| {
            self.nodes.truncate(nodes);
            self.text.truncate(text);
            self.bytes.truncate(bytes);
            self.types.iter_mut().for_each(|types| types.retain(|(id, _)| *id < nodes));
        })
    }

    /// Appends a node. The items of an object or array follow it, and then a call of [`Tape::close`].
    #[inline]
    pub fn push(&mut self, name: Span, datum: Datum) -> Result<NodeId, &'static str> {
        let id = self.nodes.len();
        if id >= NODES_MAX || self.text.len() + self.bytes.len() > BYTES_MAX {
            return Err("it decodes to more than 524,288 values or 16 MiB");
        }
        self.nodes.push(Node { name, datum, declared: Declared::Nothing, end: id as u32 + 1 });
        Ok(id)
    }

    /// Appends a node without a name.
    pub fn push_root(&mut self, datum: Datum) -> Result<NodeId, &'static str> {
        self.push(Span::default(), datum)
    }

    /// Names the Avro or Protobuf type of the last node.
    #[inline]
    pub fn name_type(&mut self, full_name: &str) {
        if let Some(types) = &mut self.types {
            types.push((self.nodes.len() - 1, Span::new(self.text.len(), self.text.len() + full_name.len())));
            self.text.push_str(full_name);
        }
    }

    /// The name of a node's type, without and with its namespace.
    pub fn type_names(&self, id: NodeId) -> Option<(Span, Span)> {
        let types = self.types.as_ref()?;
        let full = types[types.binary_search_by_key(&id, |(id, _)| *id).ok()?].1;
        let start = full.start + self.text(full).rfind('.').map_or(0, |dot| dot as u32 + 1);
        Some((Span { start, ..full }, full))
    }

    pub fn close(&mut self, id: NodeId) {
        self.nodes[id].end = self.nodes.len() as u32;
    }

    pub fn set(&mut self, id: NodeId, datum: Datum) {
        self.nodes[id].datum = datum;
    }

    pub fn declare(&mut self, id: NodeId, declared: Declared) {
        self.nodes[id].declared = declared;
    }

    pub fn declared(&self, id: NodeId) -> Declared {
        self.nodes[id].declared
    }

    #[inline]
    pub fn add_text(&mut self, text: &str) -> Span {
        self.text.push_str(text);
        Span::new(self.text.len() - text.len(), self.text.len())
    }

    pub fn add_bytes(&mut self, bytes: &[u8]) -> Span {
        self.bytes.extend_from_slice(bytes);
        Span::new(self.bytes.len() - bytes.len(), self.bytes.len())
    }

    /// Where the next added text starts.
    pub fn text_end(&self) -> usize {
        self.text.len()
    }

    #[inline]
    pub fn text(&self, span: Span) -> &str {
        &self.text[span.start as usize..span.end as usize]
    }

    pub fn bytes(&self, span: Span) -> &[u8] {
        &self.bytes[span.start as usize..span.end as usize]
    }

    #[inline]
    pub fn datum(&self, id: NodeId) -> Datum {
        self.nodes[id].datum
    }

    #[inline]
    pub fn name(&self, id: NodeId) -> &str {
        self.text(self.nodes[id].name)
    }

    /// The number of nodes in a value.
    pub fn size(&self, id: NodeId) -> usize {
        self.nodes[id].end as usize - id
    }

    /// The fields of an object including aliases, or the items of an array.
    pub fn children(&self, id: NodeId) -> impl Iterator<Item = NodeId> {
        let (mut next, end) = (id + 1, self.nodes[id].end as usize);
        std::iter::from_fn(move || {
            let child = (next < end).then_some(next)?;
            next = self.nodes[child].end as usize;
            Some(child)
        })
    }

    /// The fields of an object that have a value or null.
    pub fn fields(&self, id: NodeId) -> impl Iterator<Item = NodeId> {
        self.children(id).filter(|field| !matches!(self.datum(*field), Datum::Absent | Datum::Alias(_)))
    }

    /// A field of an object, by its name or else an alias.
    pub fn field(&self, id: NodeId, name: &str) -> Option<NodeId> {
        if self.datum(id) != Datum::Object {
            return None;
        }
        let mut aliased = None;
        for field in self.children(id).filter(|field| self.name(*field) == name) {
            let Datum::Alias(target) = self.datum(field) else { return Some(field) };
            aliased = Some(target);
        }
        aliased
    }

    /// The value of a field that is a string.
    pub fn text_field(&self, id: NodeId, name: &str) -> Option<&str> {
        match self.datum(self.field(id, name)?) {
            Datum::Text(text) | Datum::Enum { name: text, .. } => Some(self.text(text)),
            _ => None,
        }
    }

    /// The value of a field that is an integer.
    pub fn int_field(&self, id: NodeId, name: &str) -> Option<i64> {
        match self.datum(self.field(id, name)?) {
            Datum::Int(number) => Some(number),
            _ => None,
        }
    }

    /// Follows a path. Everything inside a null is null, and everything inside an invalid value is invalid.
    pub fn follow(&self, from: NodeId, steps: &[PathStep]) -> Option<NodeId> {
        steps.iter().try_fold(from, |id, step| match (self.datum(id), step) {
            (Datum::Null | Datum::Absent | Datum::Invalid(_), _) => Some(id),
            (Datum::Object, PathStep::Field(name)) => self.field(id, name),
            (Datum::Array, PathStep::Index(index)) => self.children(id).nth(*index),
            _ => None,
        })
    }
}
