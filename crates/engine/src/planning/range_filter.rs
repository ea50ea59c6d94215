//! Translates a range query's filters (parameter, concentration, dates, bounding box and others) into an expression.

use datafusion::common::Result;
use datafusion::functions::string::expr_fn::{btrim, contains, lower};
use datafusion::logical_expr::{Expr, col, lit};
use datafusion::scalar::ScalarValue;
use overlay_core::Date;
use overlay_core::api::request::RangeFilter;
use overlay_core::time_zone::TimeZone;

use crate::exchange::leaf_reader::PinnedTable;
use crate::functions::datetime::calendar::SECOND;
use crate::functions::datetime::call;
use crate::functions::datetime::zone_rules::ZoneRules;

/// Returns the conditions as one expression, or `None` when every row matches. Dates and the hour are in `zone`.
pub fn filter_expr(filter: &RangeFilter, table: &PinnedTable, zone: TimeZone) -> Result<Option<Expr>> {
    let mut conditions = Vec::new();
    if let Some(parameter) = &filter.parameter {
        conditions.push(parameter_condition(parameter, table));
    }
    if let Some(min) = filter.min {
        conditions.push(col("concentration").gt_eq(lit(min)));
    }
    if let Some(max) = filter.max {
        conditions.push(col("concentration").lt_eq(lit(max)));
    }
    if let Some(dates) = filter.dates {
        let start_of = |date: Date| {
            let seconds = ZoneRules::from(zone).to_first_instant(date.unix_seconds() * SECOND) / SECOND;
            lit(ScalarValue::TimestampSecond(Some(seconds), Some("UTC".into())))
        };
        conditions.push(col("utc").gt_eq(start_of(dates.from)));
        conditions.push(col("utc").lt(start_of(dates.to.next())));
    }
    if let Some(bbox) = filter.bbox {
        conditions.push(col("latitude").between(lit(bbox.south), lit(bbox.north)));
        let longitude = |west: f64, east: f64| col("longitude").between(lit(west), lit(east));
        conditions.push(match bbox.west > bbox.east {
            false => longitude(bbox.west, bbox.east),
            true => longitude(bbox.west, 180.0).or(longitude(-180.0, bbox.east)),
        });
    }
    if let Some(agency) = &filter.agency {
        // Some agency names in the dataset have a trailing space.
        conditions.push(lower(btrim(vec![col("agency")])).eq(lit(agency.trim().to_lowercase())));
    }
    if let Some(substring) = &filter.site_contains {
        conditions.push(contains(lower(col("site_name")), lit(substring.to_lowercase())));
    }
    if let Some(hour) = filter.hour {
        conditions.push(call("date_part", vec![lit("hour"), col("utc"), lit(zone.name())])?.eq(lit(f64::from(hour))));
    }
    if let Some(min) = filter.aqi_min {
        conditions.push(col("aqi").gt_eq(lit(min)));
    }
    Ok(conditions.into_iter().reduce(Expr::and))
}

/// Builds a case-insensitive comparison with `parameter`.
///
/// If every partition lists its parameters, compares with the spellings that occur, so that statistics can prune.
/// Otherwise, converts each value to lower case, which prevents pruning.
fn parameter_condition(parameter: &str, table: &PinnedTable) -> Expr {
    let column = table.schema.arrow().index_of("parameter").ok();
    let lowercase = parameter.to_lowercase();
    let mut spellings = Vec::new();
    for partition in table.partitions.iter() {
        let Some(names) = partition.stats.as_ref().and_then(|stats| stats.strings(column?)) else {
            return lower(col("parameter")).eq(lit(lowercase));
        };
        spellings.extend(names.iter().filter(|name| name.to_lowercase() == lowercase));
    }
    spellings.sort_unstable();
    spellings.dedup();
    let condition = spellings.iter().map(|name| col("parameter").eq(lit(name.as_str()))).reduce(Expr::or);
    // If no partition has the parameter, still compare with it instead of returning `false`. The plan then keeps its
    // leaf, whose coverage reports all partitions as pruned.
    condition.unwrap_or_else(|| col("parameter").eq(lit(parameter)))
}
