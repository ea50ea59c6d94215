//! Parses downloaded files with their presets.

use std::io::Cursor;
use std::sync::Arc;

use arrow::array::RecordBatch;
use bytes::Bytes;
use overlay_air_quality::feeds::rows::concat;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_import::{ErrorKind, ImportSpec, Input, Options, PresetChoice};

use super::FeedError;
use crate::import_select::EnginePlanner;

/// The maximum size of a file after decompression.
pub const INPUT_BYTES_MAX: usize = 64 << 20;

/// Reads a file with a preset, on a blocking thread. `name` appears in errors.
pub async fn parse(
    name: &str,
    content: Bytes,
    preset: &'static str,
    spec: ImportSpec,
) -> Result<RecordBatch, FeedError> {
    let input = Input::Reader { name: name.to_owned(), reader: Box::new(Cursor::new(content)) };
    tokio::task::spawn_blocking(move || read(input, preset, spec)).await?
}

fn read(input: Input, preset: &'static str, spec: ImportSpec) -> Result<RecordBatch, FeedError> {
    let options = Options {
        spec,
        preset: PresetChoice::Named(preset),
        planner: Some(Arc::new(EnginePlanner(overlay_air_quality::extension()))),
        input_bytes_max: Some(INPUT_BYTES_MAX as u64),
        ..Options::default()
    };
    // The library's hints name flags that do not apply here.
    let prepared = overlay_import::prepare(vec![input], &options).map_err(|error| match error.kind {
        ErrorKind::Storage => FeedError::Cluster(Failure::new(Reason::Storage, error.message)),
        _ => FeedError::Malformed(error.message),
    })?;
    let mut batches = Vec::new();
    for entry in &prepared.partition_dir.manifest().partitions {
        batches.push(prepared.partition_dir.load(entry)?.batch);
    }
    Ok(concat(&batches)?)
}
