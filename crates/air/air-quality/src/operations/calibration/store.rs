//! Lists and adds rows of `TABLE_calibrations`, with the same SQL that a user could write.

use std::collections::BTreeSet;

use overlay_air_rules::calibration::report::Report;
use overlay_air_rules::calibration::statistics::Fit;
use overlay_air_rules::calibration::uncertainty::Errors;
use overlay_air_rules::names::parameter_name;
use overlay_core::calibrations::{self, ROWS_MAX};
use overlay_core::quote::{identifier, literal};
use overlay_core::supporting::CALIBRATIONS;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::model::makes::KIND_MODEL;
use crate::operations::cluster::Cluster;
use crate::operations::error::{OperationError, Result};
use crate::operations::tables::{SupportingTable, Tables};
use crate::views::health::calibrations::VIEW;

/// The number of rows of one statement, whose text is limited to 64 KiB.
const INSERTED_ROWS_MAX: usize = 100;

const TEXT: &str = "text";
const NUMBER: &str = "float8";
const TIME: &str = "timestamptz";

/// The columns of a stored calibration, and their types.
const COLUMNS: [(&str, &str); 17] = [
    ("site_id", TEXT),
    ("parameter", TEXT),
    ("from_utc", TIME),
    ("to_utc", TIME),
    ("model", TEXT),
    ("intercept", NUMBER),
    ("slope", NUMBER),
    ("humidity_slope", NUMBER),
    ("raw_min", NUMBER),
    ("raw_max", NUMBER),
    ("reference_table", TEXT),
    ("reference_site", TEXT),
    ("note", TEXT),
    ("created_utc", TIME),
    ("make", TEXT),
    ("error_low", NUMBER),
    ("error_high", NUMBER),
];

/// A stored calibration. [`calibrations::table`] describes the fields. Times are in RFC 3339.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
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
    pub make: Option<String>,
    pub error_low: Option<f64>,
    pub error_high: Option<f64>,
    /// The sites at which it has become worse than none. It is not stored; [`list_retested`] sets it.
    #[serde(default)]
    pub worse_at: Vec<String>,
}

/// A row of `TABLE_retests`.
#[derive(Deserialize)]
struct Worse {
    site_id: String,
    parameter: String,
    make: Option<String>,
    /// The start of the last tested hour, in RFC 3339.
    last_utc: String,
}

impl Calibration {
    /// Returns the row of a fit, for all sites and times.
    pub fn linear(parameter: &str, fit: &Fit, errors: Option<Errors>) -> Calibration {
        Calibration {
            parameter: Some(parameter.to_owned()),
            model: Some("linear".to_owned()),
            intercept: Some(fit.intercept),
            slope: Some(fit.slope),
            humidity_slope: fit.humidity_slope,
            raw_min: Some(fit.raw_min),
            raw_max: Some(fit.raw_max),
            error_low: errors.map(|errors| errors.low),
            error_high: errors.map(|errors| errors.high),
            ..Calibration::default()
        }
    }

    /// Returns whether the row has a reference, and covers the last hour of a test.
    fn covers(&self, test: &Worse) -> bool {
        let is_in_scope = match &self.site_id {
            Some(site_id) => *site_id == test.site_id,
            None => self.make.is_none() || self.make == test.make,
        };
        // Times in one zone sort as their text does.
        is_in_scope
            && self.reference_table.is_some()
            && self.from_utc.as_ref().is_none_or(|from| *from <= test.last_utc)
            && self.to_utc.as_ref().is_none_or(|to| *to > test.last_utc)
            && self.parameter.as_deref().is_some_and(|name| parameter_name(name) == test.parameter)
    }
}

/// Acts as [`list`], and marks the calibrations that have become worse than none. Of the other rows of a make, it
/// returns only the newest.
///
/// # Errors
/// Fails as [`list`] does.
pub async fn list_retested(
    cluster: &dyn Cluster,
    table: &str,
    parameter: Option<&str>,
    site_id: Option<&str>,
) -> Result<Vec<Calibration>> {
    let mut rows = list(cluster, table, parameter, site_id).await?;
    if rows.iter().any(|row| row.reference_table.is_some()) {
        let view = identifier(&format!("{}{}", Tables::find(cluster, table)?.name, VIEW.suffix));
        let sql = format!("SELECT site_id, parameter, make, last_utc FROM {view} ORDER BY site_id");
        // An invalid row makes the views fail, and the list is needed to find it.
        for test in cluster.rows::<Worse>(sql).await.unwrap_or_default() {
            if site_id.is_none_or(|site_id| site_id == test.site_id)
                && let Some(row) = rows.iter_mut().rfind(|row| row.covers(&test))
            {
                row.worse_at.push(test.site_id);
            }
        }
    }
    let mut makes = BTreeSet::new();
    rows.reverse();
    rows.retain(|row| {
        let is_of_make = row.site_id.is_none() && row.make.is_some();
        !is_of_make || makes.insert((row.parameter.clone(), row.make.clone())) || !row.worse_at.is_empty()
    });
    rows.reverse();
    Ok(rows)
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
    let mut condition = format!("(model IS NULL OR model <> '{KIND_MODEL}')");
    if let Some(parameter) = parameter {
        condition += &format!(" AND parameter_name(parameter) = {}", literal(&parameter_name(parameter)));
    }
    if let Some(site_id) = site_id {
        condition += &format!(" AND (site_id IS NULL OR site_id = {})", literal(site_id));
    }
    let sql = format!(
        "SELECT * FROM (SELECT {} FROM {}) AS stored WHERE {condition}
        ORDER BY site_id NULLS FIRST, parameter_name(parameter), make NULLS FIRST, from_utc NULLS FIRST,
            created_utc NULLS FIRST",
        COLUMNS.map(|(name, sql_type)| format!("{} AS {name}", stored_value(&stored, name, sql_type))).join(", "),
        identifier(&stored.name),
    );
    cluster.rows(sql).await
}

/// Returns the SQL that reads one of the [`COLUMNS`] as the views do.
fn stored_value(stored: &SupportingTable, column: &str, sql_type: &str) -> String {
    match (column, sql_type) {
        ("model", _) => "lower(trim(model::text))".to_owned(),
        (_, TIME) => stored.instant(column),
        _ => stored.cast(column, sql_type),
    }
}

/// Stores the tested fit of each site without a refusal, from `from_utc` or else from the site's first pair.
pub async fn apply(cluster: &dyn Cluster, report: &mut Report, from_utc: Option<&str>) -> Result<()> {
    let stored = SupportingTable::find(cluster, &report.table, CALIBRATIONS)?;
    let name = &stored.name;
    let mut rows = Vec::new();
    for site in &mut report.sites {
        if site.refusal.is_some() {
            continue;
        }
        let from_utc = from_utc.unwrap_or(&site.from_utc).to_owned();
        let later = format!(
            "SELECT min(from_utc) FROM {}
            WHERE site_id::text = {} AND parameter_name(parameter) = {} AND from_utc > '{from_utc}'::timestamptz",
            identifier(name),
            literal(&site.site_id),
            literal(&report.parameter)
        );
        if stored.exists()
            && let Some(start) = cluster.value::<String>(later).await?
        {
            site.warnings.push(format!("another row of {name} takes precedence from {start}"));
        }
        let fit = &site.tested_fit;
        rows.push(Calibration {
            site_id: Some(site.site_id.clone()),
            from_utc: Some(from_utc.clone()),
            reference_table: Some(site.reference.table.clone()),
            reference_site: Some(site.reference.site_id.clone()),
            note: Some(format!("fitted to {} hours from {}, tested until {}", fit.pairs, site.from_utc, site.to_utc)),
            ..Calibration::linear(&report.parameter, fit, site.errors)
        });
        site.applied_from_utc = Some(from_utc);
    }
    insert(cluster, &report.table, &rows).await
}

/// Adds rows to the calibrations of a network, in order. It first creates the table, or its missing columns.
///
/// # Errors
/// Fails if the table would have more than [`ROWS_MAX`] rows.
pub async fn insert(cluster: &dyn Cluster, network: &str, rows: &[Calibration]) -> Result<()> {
    if rows.is_empty() {
        return Ok(());
    }
    let stored = SupportingTable::find(cluster, network, CALIBRATIONS)?;
    stored.create_if_missing(cluster, calibrations::table()).await?;
    let table = identifier(&stored.name);
    let count = cluster.count(&table).await?;
    check_room(&stored.name, count + rows.len() as u64)?;
    for (column, sql_type) in COLUMNS {
        if stored.lacks(column) {
            cluster.execute(format!("ALTER TABLE {table} ADD COLUMN IF NOT EXISTS {column} {sql_type}")).await?;
        }
    }
    let columns = COLUMNS.map(|(column, _)| column).join(", ");
    let cells = COLUMNS.map(|(column, sql_type)| inserted_value(column, sql_type)).join(", ");
    for chunk in rows.chunks(INSERTED_ROWS_MAX) {
        let tuples = chunk.iter().map(tuple).collect::<Result<Vec<String>>>()?.join(", ");
        let sql = format!("INSERT INTO {table} ({columns}) SELECT {cells} FROM (VALUES {tuples}) AS added ({columns})");
        cluster.execute(sql).await?;
    }
    Ok(())
}

/// Returns the SQL that converts a column of the [`tuple()`]s. A cast in each would exceed the limit of operators.
fn inserted_value(column: &str, sql_type: &str) -> String {
    if column == "created_utc" { "now()".to_owned() } else { format!("{column}::{sql_type}") }
}

fn check_room(name: &str, rows: u64) -> Result<()> {
    if rows > ROWS_MAX {
        return Err(OperationError::TooManyCalibrations { table: name.to_owned(), rows });
    }
    Ok(())
}

/// Returns the [`COLUMNS`] of a new row as SQL.
fn tuple(row: &Calibration) -> Result<String> {
    let fields = serde_json::to_value(row)?;
    let cells = COLUMNS.map(|(column, _)| match &fields[column] {
        Value::String(text) => literal(text),
        // Without quotes it would be a decimal, whose digits are limited.
        Value::Number(number) => format!("'{number}'"),
        _ => "NULL".to_owned(),
    });
    Ok(format!("({})", cells.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_model_needs_a_free_row() {
        assert!(check_room("air_calibrations", ROWS_MAX).is_ok());
        assert!(check_room("air_calibrations", ROWS_MAX + 1).is_err());
    }
}
