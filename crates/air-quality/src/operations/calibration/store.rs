//! Lists and adds rows of `TABLE_calibrations`, with the same SQL that a user could write.

use overlay_air_rules::calibration::report::{Report, SiteReport};
use overlay_air_rules::names::parameter_name;
use overlay_core::TableSchema;
use overlay_core::calibrations::{self, ROWS_MAX};

use crate::operations::cluster::{Cluster, schema_with_views};
use crate::sql_text::{identifier, literal};

/// The columns of a stored calibration.
pub const COLUMNS: [&str; 14] = [
    "site_id",
    "parameter",
    "from_utc",
    "to_utc",
    "model",
    "intercept",
    "slope",
    "humidity_slope",
    "raw_min",
    "raw_max",
    "reference_table",
    "reference_site",
    "note",
    "created_utc",
];

/// Returns the [`COLUMNS`] of a table's calibrations, of one parameter or of all. NULL is an empty string.
///
/// # Errors
/// Fails if the table has no views, or if `TABLE_calibrations` has other columns.
pub async fn list<C: Cluster>(cluster: &C, table: &str, parameter: Option<&str>) -> Result<Vec<Vec<String>>, C::Error> {
    let name = calibrations::table_name(table);
    let Some(schema) = stored_schema(cluster, &name)? else {
        return schema_with_views(cluster, table).map(|_| Vec::new());
    };
    let columns =
        COLUMNS.map(|column| if has_column(schema, column) { column.to_owned() } else { format!("'' AS {column}") });
    let condition = match parameter {
        Some(parameter) => format!("parameter_name(parameter) = {}", literal(&parameter_name(parameter))),
        None => "true".to_owned(),
    };
    let order = "site_id NULLS FIRST, parameter, from_utc NULLS FIRST, created_utc NULLS FIRST";
    let columns = columns.join(", ");
    cluster.run(format!("SELECT {columns} FROM {} WHERE {condition} ORDER BY {order}", identifier(&name))).await
}

/// Stores the final fit of each site without a refusal, from `from_utc` or else from the site's first pair.
pub async fn apply<C: Cluster>(cluster: &C, report: &mut Report, from_utc: Option<&str>) -> Result<(), C::Error> {
    let name = calibrations::table_name(&report.table);
    let table = identifier(&name);
    let accepted = report.sites.iter().filter(|site| site.refusal.is_none()).count() as u64;
    if accepted == 0 {
        return Ok(());
    }
    let mut columns = COLUMNS.to_vec();
    if let Some(schema) = stored_schema(cluster, &name)? {
        columns.retain(|column| has_column(schema, column));
        let count = cluster.run(format!("SELECT count(*) FROM {table}")).await?;
        let stored = count.iter().flatten().find_map(|cell| cell.parse::<u64>().ok()).unwrap_or(0);
        let uses_humidity = report.sites.iter().any(|site| site.final_fit.humidity_slope.is_some());
        check_room(&name, &columns, stored + accepted, uses_humidity).map_err(C::invalid)?;
    } else {
        cluster.create(&name, calibrations::table()).await?;
    }
    let mut rows = Vec::new();
    for site in report.sites.iter_mut().filter(|site| site.refusal.is_none()) {
        let from_utc = from_utc.unwrap_or(&site.from_utc).to_owned();
        let later = format!(
            "SELECT min(from_utc) FROM {table}
            WHERE site_id::text = {} AND parameter_name(parameter) = {} AND from_utc > '{from_utc}'::timestamptz",
            literal(&site.site_id),
            literal(&report.parameter)
        );
        if let Some(start) = cluster.run(later).await?.into_iter().flatten().find(|start| !start.is_empty()) {
            site.warnings.push(format!("another row of {name} takes precedence from {start}"));
        }
        let cells = COLUMNS.iter().zip(values(site, &report.parameter, &from_utc));
        let cells: Vec<String> = cells.filter(|(column, _)| columns.contains(column)).map(|(_, cell)| cell).collect();
        rows.push(format!("({})", cells.join(", ")));
        site.applied_from_utc = Some(from_utc);
    }
    cluster.run(format!("INSERT INTO {table} ({}) VALUES {}", columns.join(", "), rows.join(", "))).await?;
    Ok(())
}

/// Checks that a table with these columns can hold the new models, and `rows` rows in all.
fn check_room(name: &str, columns: &[&str], rows: u64, uses_humidity: bool) -> Result<(), String> {
    if rows > ROWS_MAX {
        return Err(format!("{name} would have {rows} rows, but the limit is {ROWS_MAX}; delete some"));
    }
    if uses_humidity && !columns.contains(&"humidity_slope") {
        return Err(format!("{name} lacks a column; run ALTER TABLE {name} ADD COLUMN humidity_slope DOUBLE"));
    }
    Ok(())
}

/// Returns the [`COLUMNS`] of a site's row as SQL.
fn values(site: &SiteReport, parameter: &str, from_utc: &str) -> [String; 14] {
    let fit = &site.final_fit;
    [
        literal(&site.site_id),
        literal(parameter),
        format!("'{from_utc}'::timestamptz"),
        "NULL".to_owned(),
        literal("linear"),
        float(fit.intercept),
        float(fit.slope),
        fit.humidity_slope.map_or("NULL".to_owned(), float),
        float(fit.raw_min),
        float(fit.raw_max),
        literal(&site.reference.table),
        literal(&site.reference.site_id),
        literal(&format!("fitted to {} hours from {} to {}", fit.pairs, site.from_utc, site.to_utc)),
        "now()".to_owned(),
    ]
}

/// Returns SQL for exactly this number. Without quotes it would be a decimal, whose digits are limited.
fn float(value: f64) -> String {
    format!("'{value:?}'::float8")
}

fn stored_schema<'a, C: Cluster>(cluster: &'a C, name: &str) -> Result<Option<&'a TableSchema>, C::Error> {
    let Some(schema) = cluster.schema(name)? else { return Ok(None) };
    calibrations::check(schema).map_err(|reason| {
        C::invalid(format!("correct or rename table \"{name}\", which must hold the calibrations: {reason}"))
    })?;
    Ok(Some(schema))
}

fn has_column(schema: &TableSchema, name: &str) -> bool {
    schema.columns.iter().any(|column| column.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_model_needs_a_free_row_and_its_columns() {
        assert!(check_room("air_calibrations", &COLUMNS, ROWS_MAX, true).is_ok());
        assert!(check_room("air_calibrations", &COLUMNS, ROWS_MAX + 1, true).is_err());
        assert!(check_room("air_calibrations", &COLUMNS[..7], 1, false).is_ok());
        assert!(check_room("air_calibrations", &COLUMNS[..7], 1, true).is_err());
    }
}
