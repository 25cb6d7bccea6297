//! Feature files as people bring them, on their way into a group: what each column of a file is, and its rows as typed values.
//!
//! A file is opened against a group ([`SourceFile`]), which settles what each of its columns is and refuses what cannot fit; it
//! is read in chunks of rows ([`ColumnChunk`]), in which bad rows stand apart with their reasons.
//!
//! It must never know: clusters, partitions, sockets, clocks. The time of a load is an option. Files belong to the user, not to a
//! node: they are read with `std::fs` or the caller's [`ObjectReader`], not through the node's `Disk`.
//!
//! Start reading at [`SourceFile::open`].

mod ahead;
mod aligned;
mod arrow_rows;
mod columns;
mod convert;
pub mod csv;
mod error;
mod filling;
mod frame;
mod keys;
mod kind;
mod options;
mod origin;
mod parquet_file;
mod parts;
mod remote;
mod row;
mod source;
pub mod spelling;
mod units;

pub use columns::plain as plain_name;
pub use error::LoadError;
pub use frame::Frame;
pub use keys::{KeyLiteral, read_key_column};
pub use options::{ColumnMap, LoadOptions, TextOptions, UnknownColumns};
pub use parquet_file::panic_is_told;
pub use remote::{ObjectReader, Remote, Version};
pub use row::{BadRow, ColumnChunk, LoadRow, ROW_BYTES_MAX, variable_bytes};
pub use source::{CHUNK_ROWS_MAX, Chunk, Chunks, ColumnChunks, SourceColumn, SourceFile};
pub use spelling::{
    DateOrder, DecimalSign, Noted, Number, TimesOf, UnitProblem, UnitSurvey, digits_us, parse_key, parse_value,
};
pub use units::Role;
