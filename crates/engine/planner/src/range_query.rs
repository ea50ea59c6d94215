//! Translates a range query (parameter, concentration, dates, bounding box and other filters) into a table, a condition
//! and a list of columns. It works on any table that has the columns of the filters in use. The extension translates the
//! filters of a table that has a declaration.

use datafusion::common::Result;
use datafusion::functions::string::expr_fn::{btrim, contains, lower};
use datafusion::logical_expr::{Expr, col, lit};
use datafusion::scalar::ScalarValue;
use overlay_cluster::routing::inventory::TableId;
use overlay_core::api::request::{RangeFilter, default_table};
use overlay_core::api::sql_state::{SqlError, SqlState};
use overlay_core::pinned_table::PinnedTable;
use overlay_core::time_zone::TimeZone;
use overlay_core::view::not_a_table_message;
use overlay_core::{Date, TableSchema, readings};
use overlay_functions::datetime::calendar::SECOND;
use overlay_functions::datetime::call;
use overlay_functions::datetime::time_zone_rules::TimeZoneRules;
use overlay_functions::distance;
use overlay_sql::error::unknown_table;

use crate::error::PlanError;
use crate::extension::Extension;
use crate::tables::table_query::TableQuery;
use crate::views::stored::with_built_in;

/// A range query that fits its table.
pub(crate) enum Resolved {
    Table(Box<TableQuery>),
    Sql(String),
}

/// Resolves a range query against the tables. Dates and the hour are in `time_zone`.
///
/// # Errors
/// [`PlanError::Invalid`] if the table or a column does not exist, or a column is listed twice.
pub(crate) fn resolve(
    filter: &RangeFilter,
    tables: &[PinnedTable],
    time_zone: TimeZone,
    extension: &Extension,
) -> Result<Resolved, PlanError> {
    let (table_id, table) = resolve_table(filter, tables, extension)?;
    let schema = table.schema.arrow();
    let mut columns = Vec::new();
    for name in &filter.columns {
        let column = schema.index_of(name).map_err(|_| {
            let available = schema.fields().iter().map(|field| field.name().as_str()).collect::<Vec<_>>().join(", ");
            let message = format!("column {name:?} does not exist; available columns are {available}");
            PlanError::Invalid(SqlError::new(SqlState::UndefinedColumn, message))
        })?;
        if columns.contains(&column) {
            let message = format!("column {name:?} specified more than once");
            return Err(PlanError::Invalid(SqlError::new(SqlState::DuplicateColumn, message)));
        }
        columns.push(column);
    }
    if columns.is_empty() {
        columns.extend(0..schema.fields().len());
    }
    if let Some(statement) = extension.range_statement
        && table.schema.declaration.is_some()
    {
        return statement(filter, table, time_zone).map(Resolved::Sql).map_err(PlanError::Invalid);
    }
    let condition = filter_expr(filter, table, time_zone)?;
    let used_columns = condition.iter().flat_map(Expr::column_refs).map(|column| &column.name);
    if let Some(column) = used_columns.filter(|column| schema.index_of(column).is_err()).min() {
        return Err(PlanError::Invalid(missing_column(column, &table.name)));
    }
    Ok(Resolved::Table(Box::new(TableQuery { table_id, condition, columns })))
}

/// Returns the error for a filter whose column a table lacks.
pub fn missing_column(column: &str, table: &str) -> SqlError {
    let message =
        format!("this filter needs a column {column:?}, which table {table:?} does not have; use SQL instead");
    SqlError::new(SqlState::UndefinedColumn, message)
}

/// Chooses the default among tables of which none is configured: the only one, or else `observations`, or else the only
/// one that has built-in views.
pub fn default_among<'a>(tables: &[(&'a str, &TableSchema)], extension: &Extension) -> Option<&'a str> {
    let names = Vec::from_iter(tables.iter().map(|(name, _)| *name));
    let default = default_table(&names);
    if names.contains(&default) {
        return Some(default);
    }
    let has_views = |schema: &TableSchema| extension.views.iter().any(|view| (view.applies_to)(schema));
    let mut candidates = tables.iter().filter(|(name, schema)| !name.contains('@') && has_views(schema));
    let (first, _) = candidates.next()?;
    candidates.next().is_none().then_some(*first)
}

/// Returns the table that a range query reads.
///
/// If the query names no table, this is the first configured table, or else the [`default_among`] the others.
fn resolve_table<'a>(
    filter: &RangeFilter,
    tables: &'a [PinnedTable],
    extension: &Extension,
) -> Result<(TableId, &'a PinnedTable), PlanError> {
    let visible_tables =
        || TableId::enumerate(tables).filter(|(_, table)| !table.is_hidden() && !table.schema.is_view());
    let table_names = || visible_tables().map(|(_, table)| &*table.name).collect::<Vec<_>>();
    let find = |name: &str| visible_tables().find(|(_, table)| *table.name == *name);
    match &filter.table {
        Some(name) => find(name).ok_or_else(|| {
            let schemas = tables.iter().filter(|table| !table.is_hidden());
            let schemas = schemas.map(|table| (table.name.clone(), table.schema.clone())).collect();
            let is_view = with_built_in(schemas, extension).iter().any(|(view, _)| **view == **name);
            PlanError::Invalid(if is_view {
                SqlError::new(SqlState::WrongObjectType, not_a_table_message(name))
            } else {
                unknown_table(name, &table_names())
            })
        }),
        None => {
            let configured = visible_tables().find(|(_, table)| table.is_default);
            let schemas = || Vec::from_iter(visible_tables().map(|(_, table)| (&*table.name, &table.schema)));
            configured.or_else(|| find(default_among(&schemas(), extension)?)).ok_or_else(|| {
                let table_names = table_names();
                let message = format!(
                    "no default table; choose one of {} with --table (HTTP: table=NAME)",
                    table_names.join(", ")
                );
                // The only table may be listed as the sides of a split.
                let missing = table_names.iter().find(|name| name.contains('@'));
                PlanError::Invalid(SqlError::undefined_table(missing.unwrap_or(&default_table(&table_names)), message))
            })
        }
    }
}

/// Returns the conditions as one expression, or `None` when every row matches. Dates and the hour are in `time_zone`.
fn filter_expr(filter: &RangeFilter, table: &PinnedTable, time_zone: TimeZone) -> Result<Option<Expr>> {
    let mut conditions = Vec::new();
    let value = || col(if readings::is_table(&table.schema) { "value" } else { "concentration" });
    if let Some(parameter) = &filter.parameter {
        conditions.push(parameter_condition(parameter, table));
    }
    if let Some(min) = filter.min {
        conditions.push(value().gt_eq(lit(min)));
    }
    if let Some(max) = filter.max {
        conditions.push(value().lt_eq(lit(max)));
    }
    if readings::is_table(&table.schema) && filter.min.or(filter.max).is_some() {
        conditions.push(col("valid"));
    }
    if let Some(dates) = filter.dates {
        let start_of = |date: Date| {
            let seconds = TimeZoneRules::from(time_zone).to_first_instant(date.unix_seconds() * SECOND) / SECOND;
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
    if let Some(near) = filter.near {
        let points = vec![col("latitude"), col("longitude"), lit(near.latitude), lit(near.longitude)];
        conditions.push(distance::function().call(points).lt_eq(lit(near.radius_km)));
    }
    if let Some(agency) = &filter.agency {
        // Some agency names in the dataset have a trailing space.
        conditions.push(lower(btrim(vec![col("agency")])).eq(lit(agency.trim().to_lowercase())));
    }
    if let Some(substring) = &filter.site_contains {
        conditions.push(contains(lower(col("site_name")), lit(substring.to_lowercase())));
    }
    if let Some(hour) = filter.hour {
        conditions
            .push(call("date_part", vec![lit("hour"), col("utc"), lit(time_zone.name())])?.eq(lit(f64::from(hour))));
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use datafusion::common::ToDFSchema;
    use datafusion::physical_expr::PhysicalExpr;
    use datafusion::prelude::SessionContext;
    use overlay_core::DateRange;
    use overlay_core::api::request::{BoundingBox, RangeFilter};
    use overlay_core::observations;
    use overlay_core::pinned_table::PinnedPartition;
    use overlay_core::stats::{Bounds, ColumnStats, PartitionStats};
    use overlay_engine::scan::predicate::build_pruning_predicate;
    use overlay_engine::storage::statistics::PartitionBounds;

    use super::*;

    fn physical_predicate(filter: &RangeFilter, partitions: &[PinnedPartition]) -> Arc<dyn PhysicalExpr> {
        let schema = Arc::clone(observations::table().arrow()).to_dfschema().unwrap();
        let table = PinnedTable::new("t", observations::table(), partitions.to_vec(), []);
        let expr = filter_expr(filter, &table, Default::default()).unwrap().unwrap();
        SessionContext::new().create_physical_expr(expr, &schema).unwrap()
    }

    fn partition(day: u8, parameters: &[&str], concentration: (f64, f64)) -> PinnedPartition {
        let date = overlay_core::Date::new(2020, 8, day).unwrap();
        let stats = PartitionStats::from_columns(
            10,
            [
                (3, (ColumnStats::Texts(parameters.iter().map(|name| (*name).to_owned()).collect()))),
                (2, (ColumnStats::Integers(Bounds { min: date.unix_seconds(), max: date.unix_seconds() + 82_800 }))),
                (4, (ColumnStats::Floats(Bounds { min: concentration.0, max: concentration.1 }))),
            ],
        );
        PinnedPartition { id: overlay_core::PartitionId { date, digest: 0 }, stats: Some(stats) }
    }

    #[test]
    fn statistics_prune_partitions() {
        let mut partitions = vec![
            partition(10, &["CO", "PM2.5"], (0.0, 20.0)),
            partition(14, &["CO", "pm2.5"], (0.0, 90.0)),
            partition(15, &["CO"], (0.0, 90.0)),
        ];
        let check = |filter: &RangeFilter, partitions: &[PinnedPartition], expected: &[bool]| {
            let predicate = physical_predicate(filter, partitions);
            let schema = Arc::clone(observations::table().arrow());
            let pruning = build_pruning_predicate(&predicate, &schema).expect("the predicate supports pruning");
            let partitions = partitions.iter().map(|partition| partition.stats.as_ref()).collect();
            let bounds = PartitionBounds { schema: &schema, partitions };
            assert_eq!(pruning.prune(&bounds).unwrap(), expected, "{predicate}");
        };
        let range = |min, max| RangeFilter { min: Some(min), max: Some(max), ..RangeFilter::default() };
        check(&range(30.0, 40.0), &partitions, &[false, true, true]);
        check(&range(20.0, 20.0), &partitions, &[true, true, true]);
        check(&range(95.0, 99.0), &partitions, &[false, false, false]);
        let parameter = RangeFilter { parameter: Some("Pm2.5".into()), ..RangeFilter::default() };
        check(&parameter, &partitions, &[true, true, false]);
        let parse_date = |text: &str| text.parse().unwrap();
        let dates = DateRange { from: parse_date("20200814"), to: parse_date("20200814") };
        check(&RangeFilter { dates: Some(dates), ..RangeFilter::default() }, &partitions, &[false, true, false]);
        partitions[0].stats = None;
        check(&range(95.0, 99.0), &partitions, &[true, false, false]);
    }

    #[test]
    fn bounding_box_across_antimeridian_matches_both_sides() {
        let partitions = [(165.0, 179.0), (-180.0, -170.0), (-124.5, -67.0), (-124.5, 178.0)].map(|(min, max)| {
            let mut partition = partition(10, &["CO"], (0.0, 20.0));
            let stats = partition.stats.take().unwrap();
            let existing = stats.columns().map(|(column, stats)| (column, stats.clone()));
            let longitude = (1, (ColumnStats::Floats(Bounds { min, max })));
            partition.stats = Some(PartitionStats::from_columns(stats.rows, existing.chain([longitude])));
            partition
        });
        let bbox = BoundingBox { south: 50.0, west: 170.0, north: 55.0, east: -170.0 };
        let predicate = physical_predicate(&RangeFilter { bbox: Some(bbox), ..RangeFilter::default() }, &partitions);
        let schema = Arc::clone(observations::table().arrow());
        let partitions = partitions.iter().map(|partition| partition.stats.as_ref()).collect();
        let bounds = PartitionBounds { schema: &schema, partitions };
        let pruning = build_pruning_predicate(&predicate, &schema).expect("the predicate supports pruning");
        assert_eq!(pruning.prune(&bounds).unwrap(), [true, true, false, true], "{predicate}");
    }
}
