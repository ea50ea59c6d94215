//! The key and byte layout of a complete result in the host cache. The Leader writes entries; both the Leader and
//! clients read them.
//!
//! Rows stay in their original blocks, so one entry serves every encoding. An entry consists of the table version, the
//! schema, the coverage as JSON, and the blocks, each prefixed with its length. A block is also preceded by its total
//! row count and by the offset and number of the rows that belong to the result. All numbers are little-endian `u32`.

use arrow::datatypes::SchemaRef;
use bytes::{Buf, Bytes};
use overlay_columnar::RowSlice;
use overlay_columnar::encoding::row_block::RowBlock;
use overlay_columnar::encoding::schema::{decode_schema, encode_schema};
use overlay_core::api::request::{BoundingBox, Circle, QueryKind, QuerySpec, RangeFilter};
use overlay_core::api::response::CoverageSummary;
use overlay_core::lengths::to_u32;
use overlay_host::{CacheKey, EntryKind};
use serde_json::json;

/// Rows per block when a batch is packed. Blocks are small because a client may decode a whole block for each chunk
/// that overlaps it.
const BLOCK_ROWS: usize = 1_000;

/// A finished result with no missing data.
#[derive(Debug, Clone)]
pub struct CachedResult {
    pub schema: SchemaRef,
    pub coverage: CoverageSummary,
    /// The combined version of the tables that the query read.
    pub tables_version: u128,
    /// The rows, in result order.
    pub rows: Vec<RowSlice>,
}

impl CachedResult {
    /// Returns the cache key for a query and data version. `spec` is destructured exhaustively so that a new field
    /// cannot be overlooked.
    pub fn key(spec: &QuerySpec, data_version: u128) -> CacheKey {
        let QuerySpec {
            kind,
            time_zone,
            limit,
            fixed_order,
            parameters_only,
            dialect,
            ticket_rows,
            tables,
            team: _,
            encoding: _,
            time_left: _,
            allow_partial: _,
            require_current: _,
            cancel_on_disconnect: _,
            wait_for_totals: _,
            is_read_in_parts: _,
            // The result of a write is never stored.
            write: _,
        } = spec;
        let query = match kind {
            QueryKind::Sql(sql) => json!(sql.trim_ascii()),
            QueryKind::Range(RangeFilter {
                table,
                parameter,
                min,
                max,
                dates,
                bbox,
                near,
                agency,
                site_contains,
                hour,
                aqi_min,
                columns,
            }) => {
                // JSON has no infinity.
                let bounds = [min, max].map(|bound| bound.map(f64::to_bits));
                let bbox =
                    bbox.map(|BoundingBox { south, west, north, east }| [south, west, north, east].map(f64::to_bits));
                let near = near.map(|Circle { latitude, longitude, radius_km }| [latitude, longitude, radius_km]);
                json!([table, parameter, bounds, dates, bbox, near, agency, site_contains, hour, aqi_min, columns])
            }
        };
        let dialect = *dialect as u8;
        let request =
            json!([query, time_zone.name(), limit, fixed_order, parameters_only, dialect, ticket_rows, tables])
                .to_string();
        CacheKey::new(EntryKind::Query, &[request.as_bytes(), &data_version.to_le_bytes()])
    }

    /// Serializes the result into fragments without copying its blocks. Returns `None` if some rows cannot be packed.
    pub fn encode(&self) -> Option<Vec<Bytes>> {
        let mut fragments = Vec::new();
        let mut write_section = |numbers: &[usize], bytes: Bytes| {
            let numbers = numbers.iter().copied().chain([bytes.len()]);
            fragments.extend([numbers.flat_map(|number| to_u32(number).to_le_bytes()).collect(), bytes]);
        };
        write_section(&[], Bytes::copy_from_slice(&self.tables_version.to_le_bytes()));
        write_section(&[], encode_schema(&self.schema).ok()?.into());
        write_section(&[], serde_json::to_vec(&self.coverage).ok()?.into());
        for slice in self.rows.iter().flat_map(split_into_blocks) {
            let (block, from) = match &slice {
                RowSlice::Packed { block, from, .. } => (block.clone(), *from),
                RowSlice::Batch(batch) => (RowBlock::from_batch(batch).ok()?, 0),
            };
            let block = block.with_schema(&self.schema)?;
            write_section(&[block.rows(), from, slice.rows()], block.bytes().clone());
        }
        Some(fragments)
    }

    /// Deserializes an entry whose checksum has been verified. The rows are not copied.
    pub fn decode(mut entry: Bytes) -> Option<CachedResult> {
        let read_u32 = |entry: &mut Bytes| entry.try_get_u32_le().ok().map(|number| number as usize);
        let read_section = |entry: &mut Bytes| {
            read_u32(entry).filter(|length| *length <= entry.len()).map(|length| entry.split_to(length))
        };
        let tables_version = u128::from_le_bytes(read_section(&mut entry)?[..].try_into().ok()?);
        let schema = decode_schema(&read_section(&mut entry)?).ok()?;
        let coverage = serde_json::from_slice(&read_section(&mut entry)?).ok()?;
        let mut slices = Vec::new();
        while !entry.is_empty() {
            let block_rows = read_u32(&mut entry)?;
            let from = read_u32(&mut entry)?;
            let rows = read_u32(&mut entry)?;
            let block = RowBlock::open_unchecked(read_section(&mut entry)?, &schema, block_rows);
            slices.push((from + rows <= block_rows).then_some(RowSlice::Packed { block, from, rows })?);
        }
        Some(CachedResult { schema, coverage, tables_version, rows: slices })
    }
}

fn split_into_blocks(slice: &RowSlice) -> impl Iterator<Item = RowSlice> {
    let step = if matches!(slice, RowSlice::Batch(_)) { BLOCK_ROWS } else { usize::MAX };
    (0..slice.rows()).step_by(step).map(move |from| slice.slice(from, step.min(slice.rows() - from)))
}
