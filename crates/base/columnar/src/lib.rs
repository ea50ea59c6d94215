//! Columnar data formats: how Overlay stores rows in memory and sends them between nodes and to clients.
//!
//! This crate builds on Arrow and `overlay-core`. It deliberately does not depend on DataFusion or gRPC, so the client
//! and the query engine can both use it.
//!
//! - [`zone_rows`] stores zones in memory, using run-end encoding, the sorted dictionaries of [`dictionary_column`]
//!   and the offsets of `packed_column`. [`vectorized`] speeds up the loops over them, and [`key_set`] filters them.
//!   [`decode_dictionaries`] maps dictionary types to string views.
//! - [`encoding`] converts rows to bytes and back. Nodes exchange `packed` blocks (dictionary, run-end and
//!   frame-of-reference encoded); other clients use Arrow IPC or JSON.
//! - A [`RowSlice`] holds result rows, either decoded or still packed, and a [`Chunk`] groups such slices.
//!   [`footprint`] measures their memory, and [`schema_check`] verifies their columns.
//! - [`row_writer`] writes results for users: CSV and JSON with [`text`], Parquet with [`parquet_writer`], Excel
//!   workbooks with `xlsx_writer`, and Arrow.
//!   [`plain_strings`] and [`growing_dictionaries`] convert rows to types that every Arrow reader supports.
//! - [`line_protocol`] converts the lines that sensors send to batches.
//! - [`sql_type`] and [`postgres_type`] name types for clients, and [`interval_text`] formats intervals.
//! - [`ordered`] maps the values of all ordered types to sortable integers, using [`float_order`] for floats.
//!
//! # Example
//!
//! ```
//! use std::sync::Arc;
//!
//! use arrow::array::{ArrayRef, Int64Array, RecordBatch};
//! use overlay_columnar::encoding::row_block::RowBlock;
//!
//! let aqi: ArrayRef = Arc::new(Int64Array::from_iter_values(0..200));
//! let batch = RecordBatch::try_from_iter([("aqi", aqi)])?;
//!
//! // The values span less than 256, so each takes one byte instead of eight.
//! let block = RowBlock::from_batch(&batch)?;
//! assert!(block.bytes().len() < 300);
//!
//! let received = RowBlock::open(block.bytes().clone(), &batch.schema())?;
//! assert_eq!(received.to_batch()?, batch);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod array_size;
mod chunk;
pub mod decode_dictionaries;
pub mod dictionary_column;
pub mod encoding;
pub mod float_order;
pub mod footprint;
pub mod growing_dictionaries;
pub mod interval_text;
pub mod key_set;
pub mod line_protocol;
pub mod ordered;
mod packed_column;
pub mod parquet_writer;
pub mod plain_strings;
pub mod postgres_type;
mod row_slice;
pub mod row_writer;
pub mod schema_check;
pub mod sql_type;
pub mod text;
pub mod vectorized;
mod xlsx_writer;
pub mod zone_rows;

pub use chunk::Chunk;
pub use row_slice::RowSlice;
pub use schema_check::ColumnMismatch;
