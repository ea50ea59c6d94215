//! Keeps the input of a view on disk while memory is short.
//!
//! A view holds all of its input before it computes a series, and has no other plan that could spill. Each batch
//! becomes a few blocks of a file. Partitions are sorted by series, so a pass reads little more than its own rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;
use arrow::ipc::CompressionType;
use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::{IpcWriteOptions, StreamWriter};
use datafusion::common::{Result, internal_err};
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::MemoryPool;
use overlay_columnar::zone_rows::gather::{PlacedSpan, SelectedRows, Span};
use overlay_core::lengths::to_u32;

use crate::execution::spill::{BlockFile, BlockFiles, KEPT_ROWS_PERCENT, is_used_beyond};

/// The rows from which a block ends with its series. A smaller one would consist mostly of its header.
const BLOCK_ROWS_MIN: usize = 512;

/// The sources of one input that are on disk.
pub(super) struct SpilledSources {
    files: Arc<BlockFiles>,
    pool: Arc<dyn MemoryPool>,
    compression: Option<CompressionType>,
    /// The file, and the empty rows that take the place of its sources. Both are created for the first block.
    opened: Option<(Box<dyn BlockFile>, SelectedRows)>,
    /// The blocks by their source and their first row in it.
    blocks: BTreeMap<(u32, u32), usize>,
}

impl SpilledSources {
    /// Returns `None` if the statement may not spill.
    pub fn new(context: &TaskContext, is_compressible: bool) -> Option<SpilledSources> {
        let files = context.session_config().get_extension::<BlockFiles>()?;
        Some(SpilledSources {
            files,
            pool: Arc::clone(context.memory_pool()),
            compression: is_compressible.then_some(CompressionType::LZ4_FRAME),
            opened: None,
            blocks: BTreeMap::new(),
        })
    }

    /// Returns whether further rows belong on disk.
    pub fn is_memory_short(&self) -> bool {
        is_used_beyond(&*self.pool, KEPT_ROWS_PERCENT)
    }

    pub fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// Writes the rows of `source`, given the number of the series of each. Returns the empty rows that take its place.
    pub fn write(&mut self, source: u32, batch: &RecordBatch, series: &[u32]) -> Result<SelectedRows> {
        let create_file = &self.files.0;
        let (file, placeholder) = self.opened.get_or_insert_with(|| {
            (create_file(), SelectedRows::from_batch(&RecordBatch::new_empty(batch.schema()), false))
        });
        let mut start = 0;
        let mut end = 0;
        for run in series.chunk_by(u32::eq) {
            end += run.len();
            if end - start >= BLOCK_ROWS_MIN || end == series.len() {
                let options = IpcWriteOptions::default().try_with_compression(self.compression)?;
                let mut writer = StreamWriter::try_new_with_options(Vec::new(), batch.schema_ref(), options)?;
                writer.write(&batch.slice(start, end - start))?;
                self.blocks.insert((source, to_u32(start)), file.append_block(&writer.into_inner()?)?);
                start = end;
            }
        }
        Ok(placeholder.clone())
    }

    /// Returns sources and spans that select the same rows as the arguments, and are all in memory.
    pub fn load(&self, sources: &[SelectedRows], spans: &[PlacedSpan]) -> Result<(Vec<SelectedRows>, Vec<PlacedSpan>)> {
        let mut by_source = BTreeMap::<(u32, u32), Vec<PlacedSpan>>::new();
        for (span, at) in spans {
            let block = self.blocks.range((span.source, 0)..=(span.source, span.start)).next_back();
            by_source.entry(block.map_or((span.source, 0), |(key, _)| *key)).or_default().push((*span, *at));
        }
        let mut loaded = Vec::with_capacity(by_source.len());
        let mut placed = Vec::with_capacity(spans.len());
        for ((source, first_row), spans) in by_source {
            let number = to_u32(loaded.len());
            let Some(block) = self.blocks.get(&(source, first_row)) else {
                loaded.push(sources[source as usize].clone());
                for (mut span, at) in spans {
                    span.source = number;
                    placed.push((span, at));
                }
                continue;
            };
            // The rows of other series are dropped, because the pass has not reserved memory for them.
            let mut rows = Vec::<u32>::new();
            for (span, at) in spans {
                placed.push((Span::of_batch(number, rows.len()..rows.len() + span.len as usize), at));
                rows.extend(span.start - first_row..span.start - first_row + span.len);
            }
            let mut batch = self.read(*block)?;
            if !rows.iter().copied().eq(0..to_u32(batch.num_rows())) {
                batch = take_record_batch(&batch, &UInt32Array::from(rows))?;
            }
            loaded.push(SelectedRows::from_batch(&batch, false));
        }
        Ok((loaded, placed))
    }

    fn read(&self, block: usize) -> Result<RecordBatch> {
        let Some((file, _)) = &self.opened else { return internal_err!("no rows were spilled") };
        let content = file.read_block(block)?;
        let mut reader = StreamReader::try_new(&content[..], None)?;
        match reader.next() {
            Some(batch) => Ok(batch?),
            None => internal_err!("a spilled block has no rows"),
        }
    }
}
