//! The views of a network, such as `NAME_sites`, `NAME_hourly`, `NAME_checked` and `NAME_daily`.
//!
//! - `sites`, `current` and [`health`] are defined in SQL. `plans` has the scans of the others, and their `arguments`.
//! - `summaries` makes those scans read segments of hours, which end at the `boundaries` that the view needs.
//! - `averaging` reduces a series to hours and days without checks, apart from the `dependent_hours`.
//! - `site_readings` divides the rows of a site into series, and `instruments` checks and calibrates them, for
//!   `checked_hours`, `checked_days` and `checked_years`. It applies the `verdicts` of their neighbours. `latest` adds the level of the last minutes.
//!
//! The console also reads views that are not listed, so that it has no rules of its own.

mod arguments;
mod averaging;
mod boundaries;
mod checked_days;
mod checked_hours;
mod checked_years;
pub mod current;
mod dependent_hours;
pub mod health;
mod instruments;
mod latest;
mod plans;
pub(crate) mod site_readings;
pub(crate) mod sites;
mod summaries;
mod verdicts;

use std::sync::{Arc, LazyLock};

use arrow::datatypes::DataType;
use overlay_air_rules::checks::LOOK_BACK_S;
use overlay_air_rules::limits::Limits;
use overlay_air_rules::{DAY_S, HOUR_S};
use overlay_core::api::sql_state::SqlError;
use overlay_core::jurisdiction::Jurisdiction;
use overlay_core::table::{ColumnDef, ColumnRole, Granularity, TableDefinition, dictionary_type};
use overlay_core::{TableSchema, readings};
use overlay_engine::series::reduction::Reducer;
use overlay_functions::datetime::calendar::SECOND;
use overlay_functions::datetime::text::parse_timestamp;
use overlay_functions::datetime::time_zone_rules::TimeZoneRules;
use overlay_planner::extension::{Extension, STATEMENT_TIME, View, ViewArguments, ViewDefinition};
use overlay_planner::tables::query_tables::{QueryTable, QueryTables};
use overlay_sql::extension::SqlExtension;

use self::averaging::{Daily, Hourly};
use self::checked_days::CheckedDays;
use self::checked_hours::CheckedHours;
use self::checked_years::{CheckedYears, period_of_year};
use self::dependent_hours::DependentHours;
use self::plans::{HOUR_MARGIN_S, Plans};
use self::sites::{CLOCK_LEAD_MAX_S, Sites};
pub use self::verdicts::comparing_statements;
use crate::functions::scalar::{WALL_CLOCK_TYPE, instant_type};
use crate::functions::{parse_standard, sql_extension};
use crate::model::layout::{has_views, missing_views_message};
use crate::model::network::PinnedNetwork;
use crate::model::range_query::range_statement;

/// Returns the air-quality functions and views, for [`Planner::new`](overlay_planner::session::Planner::new).
pub fn extension() -> Extension {
    let sql = SqlExtension { explain_missing_view: Some(explain_missing_view), ..sql_extension() };
    Extension { sql, views: &VIEWS, range_statement: Some(range_statement) }
}

/// The columns of the views whose scale depends on the index.
pub const INDEX_COLUMNS: [&str; 4] = ["aqi", "warning_aqi", "category", "category_name"];

pub static VIEWS: [View; 11] = [
    health::calibrations::VIEW,
    health::VIEW,
    View {
        suffix: "_sites",
        applies_to: has_views,
        listed_schema: Some(|| SITES.clone()),
        parameters: &["hours"],
        define: sites,
    },
    View {
        suffix: "_site_states",
        applies_to: has_views,
        listed_schema: None,
        parameters: &["hours", "skip_lost"],
        define: site_states,
    },
    View { suffix: "_site_details", applies_to: has_views, listed_schema: None, parameters: &[], define: site_details },
    View {
        suffix: "_hourly",
        applies_to: has_views,
        listed_schema: Some(|| HOURLY.clone()),
        parameters: &[],
        define: hourly,
    },
    View {
        suffix: "_checked",
        applies_to: has_views,
        listed_schema: Some(|| CHECKED.clone()),
        parameters: &["neighbours"],
        define: checked,
    },
    View {
        suffix: "_recent",
        applies_to: has_views,
        listed_schema: None,
        parameters: &["hours", "at", "neighbours"],
        define: recent,
    },
    View {
        suffix: "_daily",
        applies_to: has_views,
        listed_schema: Some(|| DAILY.clone()),
        parameters: &["hours_min", "standard", "neighbours", "jurisdiction"],
        define: daily,
    },
    View {
        suffix: "_annual",
        applies_to: has_views,
        listed_schema: Some(|| ANNUAL.clone()),
        parameters: &["year", "jurisdiction", "neighbours"],
        define: annual,
    },
    View {
        suffix: "_current",
        applies_to: has_views,
        listed_schema: Some(current_schema),
        parameters: current::PARAMETERS,
        define: |table, _, arguments| {
            let index = table.table.pinned().jurisdiction().index();
            Ok(ViewDefinition::OfViews(current::query(&table.name, index, arguments)?))
        },
    },
];

/// The columns that identify a series. Values in different units are never averaged.
const SERIES: [&str; 6] = ["source", "site_id", "monitor_id", "parameter", "unit", "variant"];
/// The columns that describe a site.
const SITE: [&str; 5] = ["site_name", "latitude", "longitude", "time_zone", "site_status"];

/// The default and the greatest number of hours of `TABLE_recent`.
const RECENT_HOURS_DEFAULT: i64 = 24;
const RECENT_HOURS_MAX: i64 = 366 * 24;

static SITES: LazyLock<TableSchema> = LazyLock::new(|| {
    let computed = vec![
        field("parameters", dictionary_type(), "parameters that have a valid reading, separated by commas"),
        field("first_utc", instant_type(), "start of the first reading, valid or not"),
        field("last_utc", instant_type(), "start of the last reading, valid or not"),
        field("readings", DataType::Int64, "number of valid readings"),
        flagged(),
        field("last_seen", instant_type(), "start of the last reading that has a value, even a flagged one"),
        field("state_code", dictionary_type(), "two-digit FIPS code of the state, if site_id is an AQS ID"),
        field("county_code", dictionary_type(), "three-digit FIPS code of the county, if site_id is an AQS ID"),
    ];
    schema([copied(&SERIES[..2]), copied(&SITE), computed].concat())
});

static HOURLY: LazyLock<TableSchema> = LazyLock::new(|| {
    series_schema(vec![
        ColumnDef::new("utc", instant_type(), ColumnRole::Time).described("start of the hour"),
        field("local_time", WALL_CLOCK_TYPE, "start of the hour in local standard time"),
        field("readings", DataType::Int64, "number of valid readings"),
        field("value", DataType::Float64, "mean of the valid readings; for rain, their sum"),
    ])
});

static CHECKED: LazyLock<TableSchema> = LazyLock::new(|| schema(checked_columns(ColumnRole::Time)));

/// Has no time column, because its hours depend on the last reading. A condition on `utc` must not limit the scan.
static RECENT: LazyLock<TableSchema> = LazyLock::new(|| {
    let mut columns = checked_columns(ColumnRole::Field);
    columns.push(field("hours_ago", DataType::Int64, "0 for the newest hour of the site and parameter"));
    columns.push(field("last_utc", instant_type(), "start of the last reading of the site and parameter"));
    columns.push(latest());
    schema(columns)
});

static DAILY: LazyLock<TableSchema> = LazyLock::new(|| {
    series_schema(vec![
        ColumnDef::new("day", DataType::Date32, ColumnRole::Time).described("date in local standard time"),
        field("hours", DataType::Int32, "hours with a value; null for a reading that was published as daily"),
        field(
            "complete",
            DataType::Boolean,
            "whether the day has the hours that its jurisdiction requires, or hours_min",
        ),
        field(
            "value",
            DataType::Float64,
            "the statistic, with the jurisdiction's precision; for a gas usually a maximum",
        ),
        field("aqi", DataType::Int32, "the jurisdiction's index of the day; null if it has none"),
        field("category", DataType::Int8, "category of aqi, from 1"),
        field("statistic", dictionary_type(), "mean, sum, or a maximum such as max 8-hour mean"),
        field("mean", DataType::Float64, "mean of the hours, not truncated; null if only a maximum was published"),
        field("duration", DataType::Int64, "86400 seconds, unless a published reading has another length"),
        field("value_low", DataType::Float64, "the statistic of the hours' value_low; null unless all have one"),
        field("value_high", DataType::Float64, "the statistic of the hours' value_high; null unless all have one"),
        field("partial_value", DataType::Float64, "the statistic of an incomplete day, which has no value in Canada"),
        field("max_hour", DataType::Float64, "highest hour, not truncated"),
        field("periods", DataType::Int32, "number of hours or valid 8-hour means from which value is computed"),
    ])
});

static ANNUAL: LazyLock<TableSchema> = LazyLock::new(|| {
    let computed = vec![
        field("year", DataType::Int32, "calendar year in local standard time; the last, for a mean of several"),
        field("statistic", dictionary_type(), "annual mean, or a statistic that a limit names"),
        field("value", DataType::Float64, "the statistic, rounded as the rules require"),
        field("unit", dictionary_type(), "unit of value and limit_value; hours or days for a count"),
        field("limit_value", DataType::Float64, "greatest value that meets the limit"),
        field("verdict", dictionary_type(), "met or exceeded; null if there is a reason"),
        field("reason", dictionary_type(), "the reason why there is no verdict"),
        field("completeness", DataType::Float64, "valid percentage of the hours or days that the rules expect"),
        field("complete", DataType::Boolean, "whether there are as many as the rules require"),
        field("samples", DataType::Int32, "number of valid hours or days"),
        field("years", DataType::Int32, "number of years over which the statistic is averaged"),
        field("unrounded", DataType::Float64, "the statistic before it is rounded; a year's count of unrounded values"),
        field("at_least", DataType::Float64, "lower bound of the statistic, if only that exceeds the limit"),
        field("level", DataType::Float64, "the limit's concentration, above which a count includes an hour or day"),
        field("level_unit", dictionary_type(), "unit of level"),
        field("limit_name", dictionary_type(), "name of the limit"),
        field("limit_source", dictionary_type(), "document that sets the limit"),
        field("jurisdiction", dictionary_type(), "the rules that were applied"),
        field("indicative", DataType::Boolean, "whether the readings are a sensor's, not an agency's"),
    ];
    schema([copied(&SERIES[..4]), computed, copied(&SITE)].concat())
});

/// Explains that `name` does not exist if it would be a view of one of `tables`.
fn explain_missing_view(name: &str, tables: &[String]) -> Option<String> {
    let table = VIEWS.iter().find_map(|view| name.strip_suffix(view.suffix))?;
    let message = || format!("table \"{name}\" does not exist; {}", missing_views_message(table));
    tables.iter().any(|stored| stored == table).then(message)
}

fn sites(table: &QueryTable, tables: &QueryTables, arguments: &ViewArguments) -> Result<ViewDefinition, SqlError> {
    Ok(ViewDefinition::Sql(Sites::new(PinnedNetwork::of(table, tables)?, hours_argument(arguments)?)?.by_source()))
}

fn site_states(
    table: &QueryTable,
    tables: &QueryTables,
    arguments: &ViewArguments,
) -> Result<ViewDefinition, SqlError> {
    let skips_lost = match arguments.get("skip_lost").map(String::as_str) {
        None | Some("false") => false,
        Some("true") => true,
        Some(other) => return Err(format!("skip_lost must be true or false, not {other}").into()),
    };
    let sites = Sites::new(PinnedNetwork::of(table, tables)?, hours_argument(arguments)?)?;
    Ok(ViewDefinition::Sql(sites.states(skips_lost)))
}

fn hours_argument(arguments: &ViewArguments) -> Result<Option<i64>, String> {
    let Some(text) = arguments.get("hours") else { return Ok(None) };
    match text.parse::<i64>() {
        Ok(hours) if (1..=RECENT_HOURS_MAX).contains(&hours) => Ok(Some(hours)),
        _ => Err(format!("hours must be a whole number from 1 to {RECENT_HOURS_MAX}, not {text}")),
    }
}

fn site_details(table: &QueryTable, tables: &QueryTables, _: &ViewArguments) -> Result<ViewDefinition, SqlError> {
    Ok(ViewDefinition::Sql(Sites::new(PinnedNetwork::of(table, tables)?, None)?.details()))
}

fn hourly(table: &QueryTable, tables: &QueryTables, _: &ViewArguments) -> Result<ViewDefinition, SqlError> {
    let network = PinnedNetwork::of(table, tables)?;
    let dependent = |reader| Arc::new(DependentHours::new(reader)) as Arc<dyn Reducer>;
    let parts = Plans::new(&network, HOUR_MARGIN_S)?.by_series(Arc::new(Hourly), &dependent, LOOK_BACK_S);
    Ok(ViewDefinition::Series { parts, schema: HOURLY.clone() })
}

/// Adds the verdicts of the neighbours to `plans`, unless the argument `neighbours` is false.
fn with_neighbours<'a>(plans: Plans<'a>, arguments: &ViewArguments) -> Result<Plans<'a>, SqlError> {
    match arguments.get("neighbours").map(String::as_str) {
        None | Some("true") => plans.with_neighbours(),
        Some("false") => Ok(plans),
        Some(other) => Err(format!("neighbours must be true or false, not {other}").into()),
    }
}

fn checked(table: &QueryTable, tables: &QueryTables, arguments: &ViewArguments) -> Result<ViewDefinition, SqlError> {
    let reducer = |reader| Arc::new(CheckedHours { reader, recent_from: None }) as Arc<dyn Reducer>;
    let network = PinnedNetwork::of(table, tables)?;
    let parts = with_neighbours(Plans::new(&network, HOUR_MARGIN_S)?, arguments)?.by_site(&reducer, LOOK_BACK_S);
    Ok(ViewDefinition::Series { parts, schema: CHECKED.clone() })
}

fn recent(table: &QueryTable, tables: &QueryTables, arguments: &ViewArguments) -> Result<ViewDefinition, SqlError> {
    let hours = hours_argument(arguments)?.unwrap_or(RECENT_HOURS_DEFAULT);
    let given = arguments.get("at");
    let invalid =
        || format!("at must be a time such as '2024-06-01 12:00Z', not {}", given.map_or("missing", String::as_str));
    let at: Option<i64> = match given {
        Some(text) => parse_timestamp(text, Some(TimeZoneRules::Fixed(0))).ok().map(|time| time.div_euclid(SECOND)),
        None => arguments.get(STATEMENT_TIME).and_then(|now| now.parse().ok()),
    };
    let at = at.ok_or_else(invalid)?;
    let from = at - hours * HOUR_S;
    let network = PinnedNetwork::of(table, tables)?;
    let plans = Plans::new(&network, 0)?.recent(from, at + CLOCK_LEAD_MAX_S);
    let reducer = |reader| Arc::new(CheckedHours { reader, recent_from: Some(from) }) as Arc<dyn Reducer>;
    let parts = with_neighbours(plans.ok_or_else(invalid)?, arguments)?.by_site(&reducer, 0);
    Ok(ViewDefinition::Series { parts, schema: RECENT.clone() })
}

/// Returns the jurisdiction that the arguments name, or else that of the network.
fn jurisdiction_argument(network: &PinnedNetwork<'_>, arguments: &ViewArguments) -> Result<Jurisdiction, String> {
    match arguments.get("jurisdiction") {
        Some(name) => name.parse(),
        None => Ok(network.jurisdiction()),
    }
}

fn daily(table: &QueryTable, tables: &QueryTables, arguments: &ViewArguments) -> Result<ViewDefinition, SqlError> {
    let hours_min = arguments.get("hours_min").map(|text| {
        let hours = text.parse::<usize>().ok().filter(|hours| (1..=24).contains(hours));
        hours.ok_or_else(|| format!("hours_min must be a whole number from 1 to 24, not {text}"))
    });
    let standard = arguments
        .get("standard")
        .map(|name| parse_standard(name).map_err(|_| format!("standard must be '2012' or '2024', not {name}")));
    let network = PinnedNetwork::of(table, tables)?;
    let jurisdiction = jurisdiction_argument(&network, arguments)?;
    if standard.is_some() && jurisdiction != Jurisdiction::Us {
        return Err(
            format!("standard applies only to the US AQI, not to {jurisdiction}; add jurisdiction => 'us'").into()
        );
    }
    let daily = Daily { hours_min: hours_min.transpose()?, standard: standard.transpose()?, jurisdiction };
    // The last 8-hour mean ends 31 hours after midnight, and a time zone is less than a day from UTC. The first one
    // starts 7 hours before midnight, so this also covers the look-back of its checks.
    let margin_s = 31 * HOUR_S + DAY_S;
    let plans = with_neighbours(Plans::new(&network, margin_s)?, arguments)?;
    let reducer = |reader| Arc::new(CheckedDays { reader, daily }) as Arc<dyn Reducer>;
    let parts = match &network.members[..] {
        // Without checks, calibrations and overlaps, each series can be read and computed by itself, which is faster.
        [only] if only.is_validated() && network.calibrations.is_none() => {
            plans.by_series(Arc::new(daily.with_interval(only.layout.interval_s)), &reducer, 0)
        }
        _ => plans.by_site(&reducer, 0),
    };
    Ok(ViewDefinition::Series { parts, schema: DAILY.clone() })
}

fn annual(table: &QueryTable, tables: &QueryTables, arguments: &ViewArguments) -> Result<ViewDefinition, SqlError> {
    let network = PinnedNetwork::of(table, tables)?;
    let limits = Limits::new(jurisdiction_argument(&network, arguments)?, network.own_limits());
    let limits = Arc::new(limits.map_err(|error| format!("the limits of {} are invalid: {error}", table.name))?);
    let mut plans = Plans::new(&network, 0)?;
    let mut year = None;
    if let Some(text) = arguments.get("year") {
        let invalid = || format!("year must be a year such as 2024, not {text}");
        year = text.parse::<i32>().ok();
        let period = year.and_then(|year| period_of_year(year, &limits, &network)).ok_or_else(invalid)?;
        plans = plans.between(*period.start(), *period.end()).ok_or_else(invalid)?;
    }
    let now = arguments.get(STATEMENT_TIME).and_then(|now| now.parse::<i64>().ok()).unwrap_or_default();
    let reducer =
        |reader| Arc::new(CheckedYears { reader, limits: Arc::clone(&limits), year, now }) as Arc<dyn Reducer>;
    let parts = with_neighbours(plans, arguments)?.by_site(&reducer, 0);
    Ok(ViewDefinition::Series { parts, schema: ANNUAL.clone() })
}

fn current_schema() -> TableSchema {
    let computed = vec![
        field("last_utc", instant_type(), "start of the pollutant's last reading"),
        field("raw", DataType::Float64, "mean of the newest hour, before checks and calibration"),
        field("value", DataType::Float64, "checked concentration, averaged as the index requires; null if unusable"),
        field("value_low", DataType::Float64, "lower end of the 90% interval of value; null if its error is unknown"),
        field("value_high", DataType::Float64, "upper end of that interval"),
        field("status", dictionary_type(), "ok, extrapolated, one channel, or the reason why there is no index"),
        field("calibration", dictionary_type(), "calibration of the newest hour"),
        field("aqi", DataType::Int32, "index of value, by the jurisdiction or the argument index"),
        field("category", DataType::Int8, "category of aqi, from 1"),
        field("category_name", dictionary_type(), "name of the category"),
        latest(),
        field("warning", dictionary_type(), "rising or nearby, if the latest readings are much worse than aqi"),
        field("warning_value", DataType::Float64, "level of those readings in µg/m³"),
        field("warning_aqi", DataType::Int32, "index that this level would have if it lasted"),
    ];
    let states = vec![
        field("site_status", dictionary_type(), "outdoor, indoor, private or retired"),
        field("is_stale", DataType::Boolean, "whether the last reading is too old to describe the present"),
    ];
    let series = copied(&["site_id", "parameter", "unit"]);
    schema([series, computed, copied(&["site_name", "latitude", "longitude"]), states].concat())
}

fn checked_columns(utc_role: ColumnRole) -> Vec<ColumnDef> {
    let computed = vec![
        ColumnDef::new("utc", instant_type(), utc_role).described("start of the hour"),
        field("local_time", WALL_CLOCK_TYPE, "start of the hour in local standard time"),
        field("raw", DataType::Float64, "mean of the readings that are not flagged"),
        field("value", DataType::Float64, "checked and calibrated mean; null if the hour has failed a check"),
        field("status", dictionary_type(), "ok, extrapolated, or the first check that failed"),
        field("calibration", dictionary_type(), "the calibration of value, if any"),
        field("uncalibrated", DataType::Float64, "checked mean before the calibration"),
        field("readings", DataType::Int64, "number of readings that are not flagged"),
        field("expected", DataType::Int64, "number of readings in a full hour; null if the interval is unknown"),
        flagged(),
        field("channel_a", DataType::Float64, "raw mean of the first channel"),
        field("channel_b", DataType::Float64, "raw mean of the second channel"),
        field("humidity", DataType::Float64, "mean relative humidity, if value or baseline needs it"),
        field("is_agency", DataType::Boolean, "whether the readings are from an agency's monitor"),
        field("make", dictionary_type(), "the group of sensors that can share a calibration; null for an agency"),
        field("value_low", DataType::Float64, "lower end of the 90% interval of value; null if the error is unknown"),
        field("value_high", DataType::Float64, "upper end of that interval"),
        field("baseline", DataType::Float64, "the value without a stored calibration"),
        field("correction", dictionary_type(), "atm or cf_1, if baseline has that form of EPA's correction"),
        field("reference", dictionary_type(), "TABLE:SITE or TABLE, to which the calibration was fitted"),
    ];
    [copied(&["source", "site_id", "parameter", "unit"]), computed, copied(&SITE)].concat()
}

fn latest() -> ColumnDef {
    field("latest", DataType::Float64, "calibrated level of PM2.5 or PM10 in the last minutes, or in the newest hour")
}

fn flagged() -> ColumnDef {
    field("flagged", DataType::Int64, "number of readings that would be valid without the rules in TABLE_flags")
}

fn field(name: &str, data_type: DataType, description: &str) -> ColumnDef {
    ColumnDef::new(name, data_type, ColumnRole::Field).described(description)
}

/// Returns columns of a reading and of its site.
fn copied(names: &[&str]) -> Vec<ColumnDef> {
    let status = ColumnDef::new("site_status", dictionary_type(), ColumnRole::Tag)
        .described("outdoor, indoor, private or retired");
    let columns = readings::columns().iter().chain([&status]).filter(|column| names.contains(&column.name.as_str()));
    columns.map(|column| ColumnDef { nullable: true, ..column.clone() }).collect()
}

fn series_schema(computed: Vec<ColumnDef>) -> TableSchema {
    schema([copied(&SERIES[..4]), computed, copied(&SERIES[4..]), copied(&SITE), vec![flagged()]].concat())
}

fn schema(columns: Vec<ColumnDef>) -> TableSchema {
    let definition = TableDefinition { columns, ..TableDefinition::default() };
    let granularity = definition.time_column().map(|_| Granularity::Day);
    TableSchema::new(TableDefinition { granularity, ..definition }).expect("the definition is valid")
}
