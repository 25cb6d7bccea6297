//! Reads users' CSV files, Parquet files, Delta tables and data frames as typed rows of a feature group.
//!
//! Opening a [`SourceFile`] maps its columns to a feature group, infers their formats, and rejects an input that cannot
//! match. It is then read in chunks ([`ColumnChunk`]), which list invalid rows separately, with their errors.
//!
//! This crate must not know about clusters, partitions, sockets or clocks: the load time is an option. The files belong
//! to the user rather than to a node, so they are read with `std::fs` or the caller's [`ObjectReader`], not through the
//! node's `Disk`.
//!
//! Start reading at [`SourceFile::open`].

// Value parsing has helpers that only the readers call.
#![cfg_attr(not(feature = "readers"), allow(dead_code, unused_imports))]

#[cfg(feature = "readers")]
mod aligned;
#[cfg(feature = "readers")]
mod arrow_rows;
#[cfg(feature = "readers")]
mod builder;
#[cfg(feature = "readers")]
mod column_formats;
#[cfg(feature = "readers")]
mod columns;
mod compat;
#[cfg(feature = "readers")]
mod convert;
#[cfg(feature = "readers")]
pub mod csv;
#[cfg(feature = "readers")]
mod csv_parts;
#[cfg(feature = "readers")]
mod error;
#[cfg(feature = "readers")]
mod frame;
#[cfg(feature = "readers")]
mod infer;
#[cfg(feature = "readers")]
mod keys;
#[cfg(feature = "readers")]
mod kind;
#[cfg(feature = "readers")]
mod options;
#[cfg(feature = "readers")]
mod origin;
#[cfg(feature = "readers")]
mod parquet_file;
#[cfg(feature = "readers")]
mod parts;
mod plain_name;
#[cfg(feature = "readers")]
mod read_ahead;
#[cfg(feature = "readers")]
mod remote;
#[cfg(feature = "readers")]
mod row;
#[cfg(feature = "readers")]
mod source;
#[cfg(feature = "readers")]
mod table;
pub mod value_format;

#[cfg(feature = "readers")]
pub use column_formats::Role;
#[cfg(feature = "readers")]
pub use convert::arrow_type;
#[cfg(feature = "readers")]
pub use error::LoadError;
#[cfg(feature = "readers")]
pub use frame::Frame;
#[cfg(feature = "readers")]
pub use infer::{InferInput, InferOptions, Inferred, infer};
#[cfg(feature = "readers")]
pub use keys::{KeyLiteral, read_key_column};
#[cfg(feature = "readers")]
pub use options::{ColumnMap, LoadOptions, TextOptions, UnknownColumns};
#[cfg(feature = "readers")]
pub use parquet_file::is_panic_caught;
pub use plain_name::{normalized as normalized_name, plain as plain_name};
#[cfg(feature = "readers")]
pub use remote::{ObjectReader, Remote, Version};
#[cfg(feature = "readers")]
pub use row::{BadRow, ColumnChunk, LoadRow, variable_bytes};
#[cfg(feature = "readers")]
pub use source::{
    CHUNK_ROWS_MAX, Chunk, Chunks, ColumnChunks, CsvLabels, LabelColumn, OrderCheck, SourceColumn, SourceFile,
    parse_label_columns,
};
#[cfg(feature = "readers")]
pub use table::{RELOAD_TABLE, Since, Table, TableRead, TableRows, Tally};
pub use value_format::{
    DateOrder, DecimalSign, Number, Sample, TimesOf, UnitInference, UnitProblem, digits_us, parse_key, parse_value,
};

/// The maximum total size of a row's key and variable-width values. It is half a batch, so that any row fits in one.
pub const ROW_BYTES_MAX: usize = stoa_protocol::limits::BATCH_BYTES_MAX / 2;

/// The CSV types that value parsing needs.
#[cfg(not(feature = "readers"))]
pub mod csv {
    mod dialect;
    mod field;

    pub use self::dialect::Delimiter;
    pub use self::field::Field;
    pub(crate) use self::field::shown;
}
