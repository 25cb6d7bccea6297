//! Compiles `.proto` files, and finds the message type of a record.

use std::collections::HashMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use prost_reflect::prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorProto, UninterpretedOption};
use prost_reflect::{FileDescriptor, MessageDescriptor};
use protox::file::{File, FileResolver, GoogleFileResolver};

use super::built_in::BUILT_IN;
use crate::cursor::Cursor;
use crate::render::list;
use crate::tape::DEPTH_MAX;

const ROOT_FILE: &str = "stoa-record-schema.proto";

/// A compiled `.proto` file.
#[derive(Debug)]
pub struct ProtoSchema(FileDescriptor);

impl ProtoSchema {
    /// `imports` are the names and texts of other files. A text may also be a file descriptor in base64.
    pub fn compile(text: &str, imports: &[(&str, &str)]) -> Result<Self, String> {
        let files = imports.iter().copied().chain([(ROOT_FILE, text)]);
        let files =
            files.map(|(name, text)| Ok((name.to_owned(), parse(name, text)?))).collect::<Result<_, String>>()?;
        let mut compiler = protox::Compiler::with_file_resolver(Files(files));
        compiler.open_file(ROOT_FILE).map_err(|error| error.to_string())?;
        Ok(Self(compiler.descriptor_pool().get_file_by_name(ROOT_FILE).expect("it has been compiled")))
    }

    /// The message with this name, with or without the file's package; by default the first one.
    pub fn message(&self, name: Option<&str>) -> Result<MessageDescriptor, String> {
        let Some(name) = name else { return self.0.messages().next().ok_or_else(|| "it has no message".to_owned()) };
        let (pool, package) = (self.0.parent_pool(), self.0.package_name());
        pool.get_message_by_name(&format!("{package}.{name}")).or_else(|| pool.get_message_by_name(name)).ok_or_else(
            || {
                let messages: Vec<_> = self.0.messages().collect();
                format!("it has no message {name}; found {}", list(messages.iter().map(MessageDescriptor::full_name)))
            },
        )
    }

    /// The message at these indexes: of a top-level message, and then of the ones nested in it.
    pub fn message_at(&self, indexes: &[usize]) -> Result<MessageDescriptor, String> {
        let top = self.0.messages().nth(indexes.first().copied().unwrap_or(0));
        // Serializers count the entry types of map fields as nested messages.
        let nested = |outer: MessageDescriptor, index: &usize| {
            outer.child_messages().nth(*index).filter(|inner| !inner.is_map_entry())
        };
        let message = top.and_then(|top| indexes.iter().skip(1).try_fold(top, nested));
        message.ok_or_else(|| format!("the schema has no message at the indexes {indexes:?}"))
    }
}

/// Reads a count and as many indexes, all zigzag integers. No indexes mean the first message.
pub fn message_indexes(input: &mut Cursor<'_>) -> Result<Vec<usize>, String> {
    let mut next = || usize::try_from(input.zigzag().ok()?).ok();
    let count = next().filter(|count| *count <= DEPTH_MAX);
    count.and_then(|count| (0..count).map(|_| next()).collect()).ok_or_else(|| "invalid message indexes".to_owned())
}

struct Files(HashMap<String, FileDescriptorProto>);

impl FileResolver for Files {
    /// An unknown import is empty. That suffices for the many that only define options; a missing type is an error.
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        if let Ok(file) = GoogleFileResolver::new().open_file(name) {
            return Ok(file);
        }
        if let Some(file) = self.0.get(name) {
            return Ok(File::from_file_descriptor_proto(file.clone()));
        }
        let built_in = BUILT_IN.iter().find(|(file, ..)| *file == name);
        let body = built_in.map(|(_, package, body)| format!("package {package}; {body}")).unwrap_or_default();
        File::from_source(name, &format!(r#"syntax = "proto3"; {body}"#))
    }
}

fn parse(name: &str, text: &str) -> Result<FileDescriptorProto, String> {
    let file = match BASE64.decode(text) {
        Ok(bytes) => File::decode_file_descriptor_proto(bytes.as_slice()).map_err(|error| error.to_string())?,
        Err(_) if nesting(text) > DEPTH_MAX / 2 => return Err("it has more than 50 levels of nesting".to_owned()),
        // The `Debug` form has the line and column.
        Err(_) => File::from_source(name, text).map_err(|error| format!("{error:?}").replace(ROOT_FILE, "line"))?,
    };
    let mut file = FileDescriptorProto { name: Some(name.to_owned()), ..file.file_descriptor_proto().clone() };
    (file.options, file.service, file.extension) = Default::default();
    file.message_type.iter_mut().for_each(strip_message);
    file.enum_type.iter_mut().for_each(strip_enum);
    Ok(file)
}

/// The depth of braces outside comments and strings. The parser recurses without a limit of its own.
fn nesting(text: &str) -> usize {
    let (mut rest, mut depth, mut deepest) = (text.as_bytes(), 0_usize, 0);
    while let Some(first) = rest.split_off_first() {
        let closer: &[u8] = match (first, rest.first()) {
            (b'/', Some(b'/')) => b"\n",
            (b'/', Some(b'*')) => b"*/",
            (b'"' | b'\'', _) => std::slice::from_ref(first),
            _ => {
                depth = (depth + usize::from(*first == b'{')).saturating_sub(usize::from(*first == b'}'));
                deepest = deepest.max(depth);
                continue;
            }
        };
        let is_string = *first != b'/';
        rest = &rest[usize::from(!is_string)..];
        while !rest.is_empty() && !rest.starts_with(closer) {
            rest = rest.get(if is_string && rest[0] == b'\\' { 2 } else { 1 }..).unwrap_or_default();
        }
        rest = rest.get(closer.len()..).unwrap_or_default();
    }
    deepest
}

/// Removes custom options. They do not affect decoding, and their definitions are often not available.
fn strip_message(message: &mut DescriptorProto) {
    message.extension.clear();
    message.options.iter_mut().for_each(|options| options.uninterpreted_option.retain(is_standard));
    for options in message.field.iter_mut().filter_map(|field| field.options.as_mut()) {
        options.uninterpreted_option.retain(is_standard);
    }
    message.oneof_decl.iter_mut().for_each(|oneof| oneof.options = None);
    message.nested_type.iter_mut().for_each(strip_message);
    message.enum_type.iter_mut().for_each(strip_enum);
}

fn strip_enum(definition: &mut EnumDescriptorProto) {
    definition.options.iter_mut().for_each(|options| options.uninterpreted_option.retain(is_standard));
    definition.value.iter_mut().for_each(|value| value.options = None);
}

fn is_standard(option: &UninterpretedOption) -> bool {
    !option.name.iter().any(|part| part.is_extension)
}
