//! A whole answer in the host's cache: its key, and its bytes there. The Leader writes it, and reads it as clients do.
//!
//! Rows lie in the blocks in which they came, so one entry serves every encoding. Layout: version of the tables, schema,
//! coverage as JSON, and the blocks, each behind its length; before a block stand its rows, and from which on how many
//! are meant. Numbers are u32, the low byte first.

use arrow::datatypes::SchemaRef;
use bytes::{Buf, Bytes};
use overlay_columnar::RowSlice;
use overlay_columnar::encoding::row_block::RowBlock;
use overlay_columnar::encoding::schema::{decode_schema, encode_schema};
use overlay_core::api::request::{Ask, BoundingBox, QuerySpec, RangeFilter};
use overlay_core::api::response::CoverageSummary;
use overlay_core::lengths::in_32_bits;
use overlay_host::{CacheKey, EntryKind};
use serde_json::json;

/// Rows of a block that is made of a batch. A client may decode all of a block for each chunk that it has rows of.
const BLOCK_ROWS: usize = 1_000;

/// An answer that has ended, and lacks nothing.
#[derive(Debug, Clone)]
pub struct CachedAnswer {
    pub schema: SchemaRef,
    pub coverage: CoverageSummary,
    /// Identifies the tables that the query read.
    pub tables_version: u128,
    /// In their order.
    pub rows: Vec<RowSlice>,
}

impl CachedAnswer {
    /// Of what is asked, and of the version of the data. Every field is named, so that a new one cannot be forgotten.
    pub fn key(spec: &QuerySpec, data_version: u128) -> CacheKey {
        let QuerySpec {
            ask,
            time_zone,
            limit,
            fixed_order,
            parameters_only,
            team: _,
            encoding: _,
            time_left: _,
            allow_partial: _,
            cancel_on_disconnect: _,
            wait: _,
            in_parts: _,
        } = spec;
        let ask = match ask {
            Ask::Sql(sql) => json!(sql.trim_ascii()),
            Ask::Range(RangeFilter {
                table,
                parameter,
                min,
                max,
                dates,
                bbox,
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
                json!([table, parameter, bounds, dates, bbox, agency, site_contains, hour, aqi_min, columns])
            }
        };
        let asked = json!([ask, time_zone.name(), limit, fixed_order, parameters_only]).to_string();
        CacheKey::of(EntryKind::Answer, &[asked.as_bytes(), &data_version.to_le_bytes()])
    }

    /// In pieces, of which blocks are not copied. `None` if some rows cannot be packed.
    pub fn encode(&self) -> Option<Vec<Bytes>> {
        let mut pieces = Vec::new();
        let mut put = |numbers: &[usize], bytes: Bytes| {
            let numbers = numbers.iter().copied().chain([bytes.len()]);
            pieces.extend([numbers.flat_map(|number| in_32_bits(number).to_le_bytes()).collect(), bytes]);
        };
        put(&[], Bytes::copy_from_slice(&self.tables_version.to_le_bytes()));
        put(&[], encode_schema(&self.schema).ok()?.into());
        put(&[], serde_json::to_vec(&self.coverage).ok()?.into());
        for slice in self.rows.iter().flat_map(by_block) {
            let (block, from) = match &slice {
                RowSlice::Packed { block, from, .. } => (block.clone(), *from),
                RowSlice::Batch(batch) => (RowBlock::of_batch(batch).ok()?, 0),
            };
            let block = block.in_schema(&self.schema)?;
            put(&[block.rows(), from, slice.rows()], block.bytes().clone());
        }
        Some(pieces)
    }

    /// From bytes that have passed their checksum. The rows stay where they lie.
    pub fn decode(mut entry: Bytes) -> Option<CachedAnswer> {
        let number = |entry: &mut Bytes| entry.try_get_u32_le().ok().map(|number| number as usize);
        let part = |entry: &mut Bytes| {
            number(entry).filter(|length| *length <= entry.len()).map(|length| entry.split_to(length))
        };
        let tables_version = u128::from_le_bytes(part(&mut entry)?[..].try_into().ok()?);
        let schema = decode_schema(&part(&mut entry)?).ok()?;
        let coverage = serde_json::from_slice(&part(&mut entry)?).ok()?;
        let mut slices = Vec::new();
        while !entry.is_empty() {
            let (all, from, rows) = (number(&mut entry)?, number(&mut entry)?, number(&mut entry)?);
            let block = RowBlock::reopen(part(&mut entry)?, &schema, all);
            slices.push((from + rows <= all).then_some(RowSlice::Packed { block, from, rows })?);
        }
        Some(CachedAnswer { schema, coverage, tables_version, rows: slices })
    }
}

fn by_block(slice: &RowSlice) -> impl Iterator<Item = RowSlice> {
    let step = if matches!(slice, RowSlice::Batch(_)) { BLOCK_ROWS } else { usize::MAX };
    (0..slice.rows()).step_by(step).map(move |from| slice.slice(from, step.min(slice.rows() - from)))
}
