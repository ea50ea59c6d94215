//! Lists and adds rows of `TABLE_calibrations`, with the same SQL that a user could write.

use overlay_air_rules::calibration::report::{Report, SiteReport};
use overlay_air_rules::names::parameter_name;
use overlay_core::calibrations::{self, ROWS_MAX};
use overlay_core::supporting::CALIBRATIONS;
use serde::{Deserialize, Serialize};

use crate::operations::cluster::Cluster;
use crate::operations::error::{OperationError, Result};
use crate::operations::tables::{SupportingTable, Tables};
use crate::sql_text::{identifier, literal};

/// The columns of a stored calibration.
const COLUMNS: [&str; 14] = [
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

/// A stored calibration. [`calibrations::table`] describes the fields. Times are in RFC 3339.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct Calibration {
    pub site_id: Option<String>,
    pub parameter: Option<String>,
    pub from_utc: Option<String>,
    pub to_utc: Option<String>,
    pub model: Option<String>,
    pub intercept: Option<f64>,
    pub slope: Option<f64>,
    pub humidity_slope: Option<f64>,
    pub raw_min: Option<f64>,
    pub raw_max: Option<f64>,
    pub reference_table: Option<String>,
    pub reference_site: Option<String>,
    pub note: Option<String>,
    pub created_utc: Option<String>,
}

/// Returns the calibrations of a table's network, of one parameter or of all. With `site_id`, returns only those that
/// apply to that site. Of those that cover an hour, the last takes precedence.
///
/// # Errors
/// Fails if the network has no views, or if `TABLE_calibrations` has other columns.
pub async fn list(
    cluster: &dyn Cluster,
    table: &str,
    parameter: Option<&str>,
    site_id: Option<&str>,
) -> Result<Vec<Calibration>> {
    let stored = SupportingTable::find(cluster, table, CALIBRATIONS)?;
    if !stored.exists() {
        return Tables::find(cluster, table).map(|_| Vec::new());
    }
    let mut condition = "true".to_owned();
    if let Some(parameter) = parameter {
        condition += &format!(" AND parameter_name(parameter) = {}", literal(&parameter_name(parameter)));
    }
    if let Some(site_id) = site_id {
        condition += &format!(" AND (site_id IS NULL OR site_id = {})", literal(site_id));
    }
    let sql = format!(
        "SELECT * FROM (SELECT {} FROM {}) AS stored WHERE {condition}
        ORDER BY site_id NULLS FIRST, parameter_name(parameter), from_utc NULLS FIRST, created_utc NULLS FIRST",
        COLUMNS.map(|name| format!("{} AS {name}", stored_value(&stored, name))).join(", "),
        identifier(&stored.name),
    );
    cluster.rows(sql).await
}

/// Returns the SQL that reads one of the [`COLUMNS`] as the views do.
fn stored_value(stored: &SupportingTable, column: &str) -> String {
    match column {
        "model" => "lower(trim(model::text))".to_owned(),
        "from_utc" | "to_utc" | "created_utc" => stored.instant(column),
        "intercept" | "slope" | "humidity_slope" | "raw_min" | "raw_max" => stored.cast(column, "float8"),
        _ => stored.cast(column, "text"),
    }
}

/// Stores the final fit of each site without a refusal, from `from_utc` or else from the site's first pair.
pub async fn apply(cluster: &dyn Cluster, report: &mut Report, from_utc: Option<&str>) -> Result<()> {
    let accepted = report.sites.iter().filter(|site| site.refusal.is_none()).count() as u64;
    if accepted == 0 {
        return Ok(());
    }
    let stored = SupportingTable::find(cluster, &report.table, CALIBRATIONS)?;
    stored.create_if_missing(cluster, calibrations::table()).await?;
    let name = &stored.name;
    let table = identifier(name);
    let mut columns = COLUMNS.to_vec();
    columns.retain(|column| !stored.lacks(column));
    let uses_humidity = report.sites.iter().any(|site| site.final_fit.humidity_slope.is_some());
    check_room(name, &columns, cluster.count(&table).await? + accepted, uses_humidity)?;
    let mut rows = Vec::new();
    for site in &mut report.sites {
        if site.refusal.is_some() {
            continue;
        }
        let from_utc = from_utc.unwrap_or(&site.from_utc).to_owned();
        let later = format!(
            "SELECT min(from_utc) FROM {table}
            WHERE site_id::text = {} AND parameter_name(parameter) = {} AND from_utc > '{from_utc}'::timestamptz",
            literal(&site.site_id),
            literal(&report.parameter)
        );
        if let Some(start) = cluster.value::<String>(later).await? {
            site.warnings.push(format!("another row of {name} takes precedence from {start}"));
        }
        let cells = COLUMNS.iter().zip(values(site, &report.parameter, &from_utc));
        let cells: Vec<String> = cells.filter(|(column, _)| columns.contains(column)).map(|(_, cell)| cell).collect();
        rows.push(format!("({})", cells.join(", ")));
        site.applied_from_utc = Some(from_utc);
    }
    cluster.execute(format!("INSERT INTO {table} ({}) VALUES {}", columns.join(", "), rows.join(", "))).await?;
    Ok(())
}

/// Checks that a table with these columns can hold the new models, and `rows` rows in all.
fn check_room(name: &str, columns: &[&str], rows: u64, uses_humidity: bool) -> Result<()> {
    if rows > ROWS_MAX {
        return Err(OperationError::TooManyCalibrations { table: name.to_owned(), rows });
    }
    if uses_humidity && !columns.contains(&"humidity_slope") {
        return Err(OperationError::NoHumidityColumn(name.to_owned()));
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
