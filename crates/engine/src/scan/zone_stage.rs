//! What a holder does with the rows of a zone that match, before they leave ([`PartialStage`]).

use arrow::array::{BooleanBufferBuilder, UInt32Array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{SortColumn, SortOptions, lexsort_to_indices};
use arrow::datatypes::SchemaRef;
use datafusion::common::plan_err;
use datafusion::error::Result;
use datafusion::execution::TaskContext;
use overlay_columnar::zone_rows::{ColumnOfZone, ZoneRows};
use overlay_core::plural::plural;

use super::predicate::Matches;
use super::zone_groups::ZoneGroups;
use crate::message::{PartialStage, TopRows};

/// A stage, ready to be applied to zones.
pub enum ZoneStage {
    Groups(ZoneGroups),
    Top(TopRows),
}

impl ZoneStage {
    /// For a table of this schema.
    ///
    /// # Errors
    /// For what no reader of ours would ask; a holder does not rely on it.
    pub fn new(stage: &PartialStage, functions: &TaskContext, table: &SchemaRef) -> Result<ZoneStage> {
        match stage {
            PartialStage::Aggregate(aggregate) => {
                Ok(ZoneStage::Groups(ZoneGroups::new(aggregate.open(functions, table)?, table)?))
            }
            PartialStage::Top(top) => {
                let columns = table.fields().len();
                let is_known = top.order.iter().all(|order| order.column < columns);
                if !is_known || top.order.is_empty() || top.order.len() > columns {
                    return plan_err!(
                        "rows cannot be put in order by {:?} of {}",
                        top.order,
                        plural(columns, "column")
                    );
                }
                Ok(ZoneStage::Top(top.clone()))
            }
        }
    }
}

/// Rows that match, among them the first in this order: where what decides first is kept in codes, few are left to be
/// sorted.
fn candidates(top: &TopRows, zone: &ZoneRows, matches: Matches) -> Matches {
    let Some(order) = top.order.first() else { return matches };
    let ColumnOfZone::Coded(coded, rows) = zone.column(order.column) else { return matches };
    let (codes, values) = (coded.codes(rows), coded.value_count());
    // Its place among the values in this order; nulls come before or after all of them.
    let rank = |code: u16| match usize::from(code) {
        none if none == values => {
            if order.nulls_first {
                0
            } else {
                values + 1
            }
        }
        code if order.descending => values - code,
        code => code + 1,
    };
    let mut rows_of_rank = vec![0_usize; values + 2];
    matches.each_span(zone, |span| codes[span].iter().for_each(|code| rows_of_rank[rank(*code)] += 1));
    let mut rows = 0;
    let last = rows_of_rank.iter().position(|count| {
        rows += count;
        rows >= top.count
    });
    // One more: the two zeros stand side by side, in either order.
    let last = last.map_or(values + 1, |last| last + 1);
    let first = BooleanBuffer::collect_bool(zone.len(), |row| rank(codes[row]) <= last);
    Matches::of(match matches.kept() {
        Some(kept) => kept & &first,
        None => first,
    })
}

/// Of the rows that match the first in this order.
pub(super) fn top_matches(top: &TopRows, zone: &ZoneRows, matches: Matches) -> Result<Matches> {
    if matches.rows <= top.count {
        return Ok(matches);
    }
    let matches = candidates(top, zone, matches);
    let columns: Vec<usize> = top.order.iter().map(|order| order.column).collect();
    let values = zone.select(&columns, matches.kept())?;
    let by = values.columns().iter().zip(&top.order).map(|(values, order)| SortColumn {
        values: values.clone(),
        options: Some(SortOptions { descending: order.descending, nulls_first: order.nulls_first }),
    });
    let first: UInt32Array = lexsort_to_indices(&by.collect::<Vec<_>>(), Some(top.count))?;
    let places: Option<Vec<usize>> = matches.kept().map(|kept| kept.set_indices().collect());
    let mut mask = BooleanBufferBuilder::new(zone.len());
    mask.append_n(zone.len(), false);
    for row in first.values() {
        let row = *row as usize;
        mask.set_bit(places.as_ref().map_or(row, |places| places[row]), true);
    }
    Ok(Matches::of(mask.finish()))
}
