//! Stores result rows in memory, and spills the excess to files ([`super::spill_files`]). The result store decides
//! which rows to spill.

use std::io;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use overlay_columnar::encoding::size::{Portion, PortionError, split_into_portions};
use overlay_columnar::encoding::{self, Encoding};
use overlay_columnar::{Chunk, RowSlice};
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::QuerySpec;
use overlay_core::moment::Moment;
use overlay_delivery::result::ChunkingParams;
use overlay_delivery::spill::SpillRows;
use overlay_delivery::store::SpillCandidate;
use overlay_delivery::{ChunkPlan, SpillReadCache};
use overlay_engine::execution::result_reservations::{Reservation, ResultReservations};
use overlay_membership::context::NodeContext;
use overlay_scheduler::chunking::Chunking;
use overlay_scheduler::guarded_state::GuardedState;
use overlay_scheduler::meter::{Meter, Usage};
use overlay_scheduler::share::Flow;
use parking_lot::Mutex;

use crate::query_registry::QueryRegistry;
use crate::spill_files::{SpillDirectory, SpillFileWriter, write_error_reason};

/// Stores the rows of results in the registry, and spills them to disk when memory is full.
///
/// Invariant: the registry's lock is never held during disk I/O, and one task at a time moves rows out of memory.
pub struct ResultWriter {
    node: Arc<NodeContext>,
    registry: Arc<GuardedState<QueryRegistry>>,
    files: SpillDirectory,
    /// The strategy for new results.
    pub chunking: Mutex<Arc<dyn Chunking>>,
    reservations: ResultReservations,
}

impl ResultWriter {
    /// Creates a writer that stores rows in `registry`, and spills them to `files`.
    pub fn new(
        node: Arc<NodeContext>,
        registry: Arc<GuardedState<QueryRegistry>>,
        files: SpillDirectory,
        chunking: Arc<dyn Chunking>,
    ) -> ResultWriter {
        let limits = &node.membership.config().limits;
        let reservations =
            ResultReservations::new(limits.result_bytes_max.saturating_add(limits.result_disk_bytes_max));
        ResultWriter { node, registry, files, chunking: Mutex::new(chunking), reservations }
    }

    /// Waits for space for an estimated number of rows, and reserves it until the returned value is dropped.
    pub async fn reserve(
        &self,
        spec: &QuerySpec,
        rows: Option<u64>,
        schema: &SchemaRef,
        deadline: Moment,
    ) -> Option<Reservation> {
        self.reservations.reserve(rows, schema, &Flow(spec.team.clone()), deadline.since(self.node.now())).await
    }

    /// Returns the space that is reserved for the estimated results of queries.
    pub fn reserved_bytes(&self) -> u64 {
        self.reservations.reserved_bytes()
    }

    /// Removes all files when the node stops.
    pub fn clear(&self) {
        self.files.clear();
    }

    /// Opens the result of a query for rows, and returns the encoding in which they will be sent.
    pub async fn open(
        &self,
        id: QueryId,
        spec: &QuerySpec,
        schema: SchemaRef,
        rows_estimate: Option<u64>,
        meter: &Meter,
    ) -> Result<Arc<dyn Encoding>, Failure> {
        let unknown_encoding = || self.node.fail(Reason::Encoding, format!("unknown encoding {}", spec.encoding));
        let encoding: Arc<dyn Encoding> =
            encoding::by_name(spec.encoding).map(Arc::from).ok_or_else(unknown_encoding)?;
        let chunking = ChunkingParams {
            strategy: Arc::clone(&self.chunking.lock()),
            rows_estimate: rows_estimate.unwrap_or(0),
            limit: spec.limit,
            chunk_size: self.node.membership.config().strategies.chunk_size as usize,
            chunk_rows_max: self.node.membership.config().limits.chunk_rows_max as usize,
            encoding: Arc::clone(&encoding),
        };
        self.free_memory(id, meter).await;
        self.registry.lock().open_result(id, schema, chunking, self.node.now())?;
        Ok(encoding)
    }

    /// Returns a writer that spills the rows of this result.
    pub fn writer(&self, id: QueryId) -> SpillFileWriter<'_> {
        SpillFileWriter::new(&self.files, id)
    }

    /// Spills rows of any results until there is memory for a small result. If that is not possible, the store evicts
    /// results or rejects the new one.
    async fn free_memory(&self, id: QueryId, meter: &Meter) {
        if self.registry.lock().next_spill(id).is_none() {
            return;
        }
        let _guard = self.files.spill_lock.lock().await;
        loop {
            let Some(SpillCandidate { id: source_id, end, portion }) = self.registry.lock().next_spill(id) else {
                return;
            };
            let start = self.node.now();
            let payload = SpillRows::new(&portion);
            meter.add(Usage { cpu: self.node.now().since(start), ..Usage::default() });
            let write_result = match payload {
                Ok(payload) => self.writer(source_id).write(payload).await,
                Err(error) => Err(io::Error::other(error)),
            };
            match write_result {
                Ok(Some(batch)) => self.registry.lock().mark_spilled(source_id, end, batch),
                Ok(None) => return,
                Err(error) => {
                    tracing::warn!(%error, folder = %self.files.dir.display(), "cannot spill result rows to disk");
                    return;
                }
            }
        }
    }

    /// Stores rows in memory or on disk. Stores none of them if any row is too large to deliver.
    pub async fn store_rows(
        &self,
        rows: RowSlice,
        partial: bool,
        encoding: &dyn Encoding,
        writer: &mut SpillFileWriter<'_>,
        meter: &Meter,
    ) -> Result<(), Failure> {
        let start = self.node.now();
        let portions = split_into_portions(rows, encoding).map_err(|error| self.too_large_failure(&error))?;
        meter.add(Usage { cpu: self.node.now().since(start), ..Usage::default() });
        for portion in portions {
            self.store_portion(portion, partial, writer, meter).await?;
        }
        Ok(())
    }

    async fn store_portion(
        &self,
        portion: Portion,
        partial: bool,
        writer: &mut SpillFileWriter<'_>,
        meter: &Meter,
    ) -> Result<(), Failure> {
        let id = writer.id;
        self.free_memory(id, meter).await;
        let Some(portion) = self.registry.lock().append(id, portion, partial)? else { return Ok(()) };
        let start = self.node.now();
        let payload = SpillRows::new(&portion).map_err(|error| self.node.fail(Reason::Encoding, error.to_string()))?;
        meter.add(Usage { cpu: self.node.now().since(start), ..Usage::default() });
        match writer.write(payload).await {
            Ok(Some(batch)) => self.registry.lock().append_spilled(id, batch),
            Ok(None) => self.registry.lock().append_in_memory(id, portion),
            Err(error) => Err(self.write_failure(&error)),
        }
    }

    fn too_large_failure(&self, error: &PortionError) -> Failure {
        match error {
            PortionError::Row { .. } => self.node.fail(Reason::RowBytes, error.to_string()),
            _ => self.node.fail(Reason::Encoding, error.to_string()),
        }
    }

    /// Converts a write error. It fails only this query; other results may fit in memory.
    fn write_failure(&self, error: &io::Error) -> Failure {
        tracing::warn!(%error, folder = %self.files.dir.display(), "cannot write result rows to disk");
        let message = format!(
            "cannot spill rows in excess of limits.result_bytes_max to state_dir: {error}; free disk space \
                 there, or set limits.result_disk_bytes_max to 0"
        );
        self.node.fail(write_error_reason(error), message)
    }

    /// Loads a chunk, reading any spilled rows from disk.
    pub async fn load_chunk(
        &self,
        plan: ChunkPlan,
        mut cache: SpillReadCache,
    ) -> Result<(Chunk, SpillReadCache), Failure> {
        if plan.is_in_memory() {
            let chunk = plan.load(&mut cache).map_err(|error| self.load_failure(&error))?;
            return Ok((chunk, cache));
        }
        let read_task = self.files.runtime.spawn_blocking(move || plan.load(&mut cache).map(|chunk| (chunk, cache)));
        match read_task.await {
            Ok(loaded) => loaded.map_err(|error| self.load_failure(&error)),
            // The runtime is shutting down with the node.
            Err(_) => Err(self.node.fail(Reason::ShuttingDown, format!("{} is shutting down", self.node.me()))),
        }
    }

    fn load_failure(&self, error: &dyn std::error::Error) -> Failure {
        tracing::warn!(%error, folder = %self.files.dir.display(), "cannot read spilled rows from disk");
        self.node.fail(Reason::SpillCorrupt, error.to_string())
    }
}
