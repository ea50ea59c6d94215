//! Keeps the rows of results: in memory, and beyond that in files ([`super::spill_files`]). Which rows go there is the
//! store's decision.

use std::io;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use overlay_columnar::encoding::size::{Portion, TooLarge, portions};
use overlay_columnar::encoding::{self, Encoding};
use overlay_columnar::{Chunk, RowSlice};
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::QuerySpec;
use overlay_core::moment::Moment;
use overlay_engine::execution::result_reservations::{Reservation, ResultReservations};
use overlay_scheduler::chunking::Chunking;
use overlay_scheduler::guarded_state::GuardedState;
use overlay_scheduler::meter::{Meter, Usage};
use overlay_scheduler::share::Flow;

use super::spill_files::{Spool, SpoolWriter};
use crate::delivery::result::ChunkingParams;
use crate::delivery::spill::SpillRows;
use crate::delivery::store::ToMove;
use crate::delivery::{ChunkPlan, SpillReadCache};
use crate::leader::query_registry::QueryRegistry;
use crate::node::runtime::context::NodeContext;

/// Stores the rows of results in the registry, and spills them to disk when memory is full.
///
/// Invariant: the registry's lock is never held during disk I/O, and one task at a time moves rows out of memory.
pub struct ResultSpool {
    node: Arc<NodeContext>,
    registry: Arc<GuardedState<QueryRegistry>>,
    files: Spool,
    chunking: Arc<dyn Chunking>,
    reservations: ResultReservations,
}

impl ResultSpool {
    pub fn new(
        node: Arc<NodeContext>,
        registry: Arc<GuardedState<QueryRegistry>>,
        files: Spool,
        chunking: Arc<dyn Chunking>,
    ) -> ResultSpool {
        let limits = &node.membership.config().limits;
        let reservations =
            ResultReservations::new(limits.result_bytes_max.saturating_add(limits.result_disk_bytes_max));
        ResultSpool { node, registry, files, chunking, reservations }
    }

    /// Waits for space for an estimated number of rows, and reserves it until the returned value is dropped.
    pub(crate) async fn reserve(
        &self,
        spec: &QuerySpec,
        rows: Option<u64>,
        schema: &SchemaRef,
        deadline: Moment,
    ) -> Option<Reservation> {
        self.reservations.wait_for(rows, schema, &Flow(spec.team.clone()), deadline.since(self.node.now())).await
    }

    pub(crate) fn reserved_bytes(&self) -> u64 {
        self.reservations.reserved_bytes()
    }

    /// Removes all files when the node stops.
    pub(crate) fn clear(&self) {
        self.files.clear();
    }

    /// Opens the result of a query for rows, and returns the encoding in which they will be sent.
    pub(crate) async fn open(
        &self,
        id: QueryId,
        spec: &QuerySpec,
        schema: SchemaRef,
        rows_estimate: Option<u64>,
        meter: &Meter,
    ) -> Result<Arc<dyn Encoding>, Failure> {
        let unknown = || self.node.fail(Reason::Encoding, format!("no encoding {}", spec.encoding));
        let encoding: Arc<dyn Encoding> = encoding::by_name(spec.encoding).map(Arc::from).ok_or_else(unknown)?;
        let chunking = ChunkingParams {
            strategy: Arc::clone(&self.chunking),
            estimate: rows_estimate.unwrap_or(0),
            limit: spec.limit,
            base: self.node.membership.config().strategies.chunk_size as usize,
            chunk_rows_max: self.node.membership.config().limits.chunk_rows_max as usize,
            encoding: Arc::clone(&encoding),
        };
        self.make_way(id, meter).await;
        self.registry.lock().open_result(id, schema, chunking, self.node.now())?;
        Ok(encoding)
    }

    /// Who writes rows of this result to disk.
    pub(crate) fn writer(&self, id: QueryId) -> SpoolWriter<'_> {
        SpoolWriter::new(&self.files, id)
    }

    /// Moves rows of any results to disk until memory has room for a small one. If that is not possible, the store
    /// evicts, or refuses.
    async fn make_way(&self, id: QueryId, meter: &Meter) {
        if self.registry.lock().to_move(id).is_none() {
            return;
        }
        let _alone = self.files.moving.lock().await;
        loop {
            let Some(ToMove { id: from, end, portion }) = self.registry.lock().to_move(id) else { return };
            let start = self.node.now();
            let payload = SpillRows::of(&portion);
            meter.add(Usage { cpu: self.node.now().since(start), ..Usage::default() });
            let written = match payload {
                Ok(payload) => self.writer(from).write(payload).await,
                Err(error) => Err(io::Error::other(error)),
            };
            match written {
                Ok(Some(batch)) => self.registry.lock().moved(from, end, batch),
                Ok(None) => return,
                Err(error) => {
                    tracing::warn!(%error, folder = %self.files.folder.display(), "rows could not be moved to disk");
                    return;
                }
            }
        }
    }

    /// Keeps rows that were accepted, in memory or on disk. None of them if one is too large to be delivered.
    pub(crate) async fn keep_rows(
        &self,
        arrived: RowSlice,
        partial: bool,
        encoding: &dyn Encoding,
        writer: &mut SpoolWriter<'_>,
        meter: &Meter,
    ) -> Result<(), Failure> {
        let start = self.node.now();
        let portions = portions(arrived, encoding).map_err(|error| self.too_large(&error))?;
        meter.add(Usage { cpu: self.node.now().since(start), ..Usage::default() });
        for portion in portions {
            self.keep_portion(portion, partial, writer, meter).await?;
        }
        Ok(())
    }

    async fn keep_portion(
        &self,
        portion: Portion,
        partial: bool,
        writer: &mut SpoolWriter<'_>,
        meter: &Meter,
    ) -> Result<(), Failure> {
        let id = writer.id;
        self.make_way(id, meter).await;
        let Some(portion) = self.registry.lock().append(id, portion, partial)? else { return Ok(()) };
        let start = self.node.now();
        let payload = SpillRows::of(&portion).map_err(|error| self.node.fail(Reason::Encoding, error.to_string()))?;
        meter.add(Usage { cpu: self.node.now().since(start), ..Usage::default() });
        match writer.write(payload).await {
            Ok(Some(batch)) => self.registry.lock().append_spooled(id, batch),
            Ok(None) => self.registry.lock().append_in_memory(id, portion),
            Err(error) => Err(self.spool_failure(&error)),
        }
    }

    fn too_large(&self, error: &TooLarge) -> Failure {
        match error {
            TooLarge::Row { .. } => self.node.fail(Reason::RowBytes, error.to_string()),
            _ => self.node.fail(Reason::Encoding, error.to_string()),
        }
    }

    /// Rows that could not be written. The query cannot go on; others may hold theirs in memory.
    fn spool_failure(&self, error: &io::Error) -> Failure {
        tracing::warn!(%error, folder = %self.files.folder.display(), "rows could not be written to disk");
        let reason = match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Reason::SpoolFull,
            _ => Reason::Spool,
        };
        let message = format!(
            "rows beyond limits.result_bytes_max could not be written below state_dir: {error}; \
             free space there, or set limits.result_disk_bytes_max to 0"
        );
        self.node.fail(reason, message)
    }

    /// The chunk with all its rows, read from disk where they are not in memory.
    pub(crate) async fn load_chunk(
        &self,
        cut: ChunkPlan,
        mut last: SpillReadCache,
    ) -> Result<(Chunk, SpillReadCache), Failure> {
        if cut.is_in_memory() {
            let chunk = cut.load(&mut last).map_err(|error| self.not_loaded(&error))?;
            return Ok((chunk, last));
        }
        let read = self.files.runtime.spawn_blocking(move || cut.load(&mut last).map(|chunk| (chunk, last)));
        match read.await {
            Ok(loaded) => loaded.map_err(|error| self.not_loaded(&error)),
            // Its threads end, and so does the node.
            Err(_) => Err(self.node.fail(Reason::Ending, format!("{} is ending", self.node.me()))),
        }
    }

    fn not_loaded(&self, error: &dyn std::error::Error) -> Failure {
        tracing::warn!(%error, folder = %self.files.folder.display(), "rows could not be read from disk");
        self.node.fail(Reason::SpoolDamaged, error.to_string())
    }
}
