//! Rows as columns: how they are encoded in memory, between nodes and to clients.
//!
//! - [`dictionary_column`] is a dictionary column in order of its values, [`zone_rows`] what a zone is held as:
//!   dictionary codes and run-end encoded texts. [`decode_dictionaries`] maps their types to string views.
//! - [`encoding`] turns rows into bytes and back: `packed` is the block that nodes send each other (dictionary, run-end
//!   and frame-of-reference encoded), Arrow IPC and JSON are for everybody else.
//! - [`RowSlice`] are rows as they came, read or not; a [`Chunk`] has some of them.
//! - [`text`] writes them as CSV and JSON, [`parquet_writer`] as Parquet; [`plain_strings`] and [`growing_dictionaries`]
//!   give them the types that every reader of Arrow knows.
//! - [`sql_type`] names their types in SQL; [`interval_text`] formats intervals.
//! - [`float_order`] sorts floats as integers.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod array_size;
mod chunk;
pub mod decode_dictionaries;
pub mod dictionary_column;
pub mod encoding;
pub mod float_order;
pub mod footprint;
pub mod growing_dictionaries;
pub mod interval_text;
pub mod parquet_writer;
pub mod plain_strings;
mod row_slice;
pub mod schema_check;
pub mod sql_type;
pub mod text;
pub mod zone_rows;

pub use chunk::Chunk;
pub use row_slice::RowSlice;
pub use schema_check::OtherColumns;
