//! Applies [`overlay_air_rules::health`] to the rows of a site, for `TABLE_health`.
//!
//! The window function `site_problems` takes rows that join a site with its days and its compared days, in any order. It
//! gives each of the first rows one problem, as a struct, and NULL to the others. A site has no more problems than rows.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, StructArray, new_null_array};
use arrow::compute::{concat, filter_record_batch, is_not_null};
use arrow::datatypes::{DataType, Field, Fields, Schema};
use arrow::error::ArrowError;
use arrow::json::ReaderBuilder;
use datafusion::common::Result;
use datafusion::logical_expr::WindowUDF;
use overlay_air_rules::health::{ComparedDay, Day, Problem, Site};
use overlay_functions::sql_error;
use serde::de::DeserializeOwned;

use super::records;
use super::window::{self, Arguments};

const NAME: &str = "site_problems";

/// The arguments: the fields of [`Site`], [`Day`] and [`ComparedDay`]. The first of each is NULL in a row without one.
const SITE: &str = "at_s began_s seen_s network_seen_s interval_s parameters is_ambient";
const DAY: &str = "age parameter unit is_agency first_s last_s reported expected hourly_readings complete \
    without_humidity stuck out_of_range disagreeing newly_faulty newly_stuck first_fault_s faulty_raw faulty_a faulty_b \
    a b last_pair_s first_lone_s lone_a lone_b assumed_humidity one_channel unconfirmed first_unconfirmed_s unconfirmed_raw";
const COMPARED_DAY: &str = "age neighbours pm_blocks pm their_pm their_low their_high calibrated their_calibrated \
    pm_range their_pm_range correlation temperature_blocks temperature_range their_temperature_range humidity_blocks \
    humidity_range their_humidity_range humidity";

/// Returns the function, for registration in a session.
pub fn function() -> Arc<WindowUDF> {
    let arguments = [SITE, DAY, COMPARED_DAY].into_iter().flat_map(str::split_whitespace).count();
    window::function(NAME, Arguments::Any(arguments), DataType::Struct(problem_fields()), evaluate)
}

/// Returns SQL that calls the function with the columns of three relations.
pub fn call(sites: &str, days: &str, compared_days: &str) -> String {
    let mut arguments = Vec::new();
    for (relation, columns) in [(sites, SITE), (days, DAY), (compared_days, COMPARED_DAY)] {
        arguments.extend(columns.split_whitespace().map(|column| format!("{relation}.{column}")));
    }
    format!("{NAME}({})", arguments.join(", "))
}

fn evaluate(arguments: &[ArrayRef], rows: usize) -> Result<ArrayRef> {
    let problems = find_problems(arguments).map_err(|error| {
        sql_error!(InvalidParameterValue, "invalid arguments of {NAME} ({error}); select from TABLE_health instead")
    })?;
    let mut decoder = ReaderBuilder::new(Arc::new(Schema::new(problem_fields()))).build_decoder()?;
    decoder.serialize(&problems)?;
    let nulls = new_null_array(&DataType::Struct(problem_fields()), rows);
    let Some(found) = decoder.flush()? else { return Ok(nulls) };
    Ok(concat(&[&StructArray::from(found), &nulls])?.slice(0, rows))
}

fn find_problems(arguments: &[ArrayRef]) -> Result<Vec<Problem>, ArrowError> {
    let mut arguments = arguments.iter().cloned();
    let Some(site) = read::<Site>(SITE, &mut arguments)?.pop() else { return Ok(Vec::new()) };
    let days = read::<Day>(DAY, &mut arguments)?;
    let mut compared = read::<ComparedDay>(COMPARED_DAY, &mut arguments)?;
    // The join repeats a compared day for each pollutant.
    compared.sort_by_key(|day| day.age);
    compared.dedup_by_key(|day| day.age);
    Ok(site.problems(days, compared))
}

/// Reads the next `arguments` as the `fields` of a struct, in the rows that have one.
fn read<T: DeserializeOwned>(fields: &str, arguments: impl Iterator<Item = ArrayRef>) -> Result<Vec<T>, ArrowError> {
    let rows = RecordBatch::try_from_iter(fields.split_whitespace().zip(arguments))?;
    records::read(&filter_record_batch(&rows, &is_not_null(rows.column(0))?)?)
}

/// Returns the fields of [`Problem`].
fn problem_fields() -> Fields {
    use DataType::{Boolean, Int64, Utf8};
    let fields =
        [("parameter", Utf8), ("fault", Utf8), ("reason", Utf8), ("since_s", Int64), ("removes_values", Boolean)];
    fields.into_iter().map(|(name, data_type)| Field::new(name, data_type, true)).collect()
}
