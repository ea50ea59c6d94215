//! Applies [`overlay_air_rules::warning`] to the sites of a network, for `TABLE_current`.
//!
//! The window function `index_warning` takes the rows of one parameter, in any order. It gives each a struct, whose fields
//! are NULL unless the site has a warning.

use std::sync::Arc;

use arrow::array::{ArrayRef, Float64Array, Int32Array, RecordBatch, StringArray, StructArray};
use arrow::datatypes::{DataType, Field, Fields};
use arrow::error::ArrowError;
use datafusion::common::Result;
use datafusion::logical_expr::WindowUDF;
use overlay_air_rules::warning::{SiteLevel, Warning, warnings};
use overlay_core::air_index::AirIndex;
use overlay_functions::{sql_err, sql_error};
use serde::Deserialize;

use super::records;
use super::window::{self, Arguments};

const NAME: &str = "index_warning";
/// The fields of [`Subject`] and [`SiteLevel`].
const ARGUMENTS: [&str; 9] =
    ["index", "parameter", "latitude", "longitude", "is_public", "unit", "value", "category", "latest"];
/// The greatest number of rows. The time is quadratic in the number of sites at a similar latitude.
const SITES_MAX: usize = 50_000;

/// The arguments that are equal in all rows.
#[derive(Deserialize)]
struct Subject {
    index: AirIndex,
    parameter: String,
}

/// Returns the function, for registration in a session.
pub fn function() -> Arc<WindowUDF> {
    window::function(NAME, Arguments::Any(ARGUMENTS.len()), DataType::Struct(warning_fields()), evaluate)
}

fn evaluate(arguments: &[ArrayRef], rows: usize) -> Result<ArrayRef> {
    if rows > SITES_MAX {
        return sql_err!(
            InvalidParameterValue,
            "warnings are computed for at most {SITES_MAX} sites, not {rows}; select other columns, or divide the network"
        );
    }
    let found = find_warnings(arguments).map_err(|error| {
        sql_error!(InvalidParameterValue, "invalid arguments of {NAME} ({error}); select from TABLE_current instead")
    })?;
    let kinds: StringArray = found.iter().map(|warning| warning.map(|it| it.kind.name())).collect();
    let values: Float64Array = found.iter().map(|warning| warning.map(|it| it.value)).collect();
    let indices: Int32Array = found.iter().map(|warning| warning.map(|it| it.aqi)).collect();
    let columns: Vec<ArrayRef> = vec![Arc::new(kinds), Arc::new(values), Arc::new(indices)];
    Ok(Arc::new(StructArray::try_new(warning_fields(), columns, None)?))
}

fn find_warnings(arguments: &[ArrayRef]) -> Result<Vec<Option<Warning>>, ArrowError> {
    let rows = RecordBatch::try_from_iter(ARGUMENTS.into_iter().zip(arguments.iter().cloned()))?;
    let first = rows.slice(0, rows.num_rows().min(1));
    let Some(Subject { index, parameter }) = records::read::<Subject>(&first)?.pop() else { return Ok(Vec::new()) };
    Ok(warnings(index, &parameter, &records::read::<SiteLevel>(&rows)?))
}

fn warning_fields() -> Fields {
    let fields = [("kind", DataType::Utf8), ("value", DataType::Float64), ("aqi", DataType::Int32)];
    fields.into_iter().map(|(name, data_type)| Field::new(name, data_type, true)).collect()
}
