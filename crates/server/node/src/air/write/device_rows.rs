//! Corrects the times of a device's rows, and removes those that exceed its budget.
//!
//! The rows have the form of [`overlay_columnar::line_protocol::TableRows`].

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, TimestampMicrosecondArray, TimestampNanosecondArray};
use arrow::datatypes::{Field, Int32Type, Schema, TimestampNanosecondType};
use arrow::error::ArrowError;
use overlay_columnar::line_protocol::{DATABASE_TAG, MEASUREMENT_TAG, RETENTION_POLICY_TAG};
use overlay_core::TableSchema;
use overlay_core::lengths::to_u32;
use overlay_core::table::{COLUMNS_MAX, Granularity};
use overlay_devices::budget::{Budget, Cost, Excess, RECENT_DAYS, ROW_OVERHEAD_BYTES};
use overlay_devices::clocks::{Correction, agree};
use overlay_devices::{ARRIVAL_COLUMN, DEVICE_TIME_COLUMN, NUMBER_COLUMNS, SITE_BYTES_MAX, SITE_TAG, TEXT_COLUMNS};

use crate::write::live::targets::{Targets, is_tag};

const SECOND_NS: i64 = 1_000_000_000;

/// The arrival of a row in Unix nanoseconds, and the correction of its time.
#[derive(Clone, Copy)]
pub struct Dating {
    pub arrival_ns: i64,
    pub correction: Correction,
}

/// The outcome of [`charge`].
#[derive(Default)]
pub struct Charged {
    pub bytes: u64,
    /// The rows that each limit has refused, counting from the first that was charged.
    pub refused: BTreeMap<Excess, Vec<u32>>,
}

/// Returns the time of each row in Unix nanoseconds.
pub fn times_ns(rows: &RecordBatch) -> &[i64] {
    rows.column(0).as_primitive::<TimestampNanosecondType>().values()
}

/// Groups the `positions` of rows by site, unless none names one. The site is empty for a row without one.
pub fn rows_by_site(rows: &RecordBatch, positions: Range<usize>) -> BTreeMap<&str, Vec<usize>> {
    let mut by_site = BTreeMap::<&str, Vec<usize>>::new();
    if let Some(sites) = rows.column_by_name(SITE_TAG)
        && positions.clone().any(|row| sites.is_valid(row))
    {
        for row in positions {
            by_site.entry(text(sites, row).unwrap_or_default()).or_default().push(row);
        }
    }
    by_site
}

/// Returns the name of the sensor that has taken a row: its site, or else the values of all its tags.
pub fn sensor_of(rows: &RecordBatch, row: usize) -> Cow<'_, str> {
    if let Some(sites) = rows.column_by_name(SITE_TAG)
        && sites.is_valid(row)
        && let Some(site) = text(sites, row)
    {
        return Cow::Borrowed(site);
    }
    let mut tags = BTreeMap::new();
    for (field, values) in rows.schema_ref().fields().iter().zip(rows.columns()) {
        if is_tag(field) {
            tags.extend(text(values, row).map(|value| (field.name(), value)));
        }
    }
    Cow::Owned(Vec::from_iter(tags.into_values()).join(","))
}

/// Applies one of `datings` to each row, and records the arrival and the device's time where they differ from its time.
pub fn date(rows: &RecordBatch, datings: &[Dating], table: Option<&TableSchema>) -> Result<RecordBatch, ArrowError> {
    let mut times = Vec::new();
    let mut arrivals = Vec::new();
    let mut device_times = Vec::new();
    for (&stated_ns, &Dating { arrival_ns, correction }) in times_ns(rows).iter().zip(datings) {
        let blames_device = matches!(correction, Correction::Device(_) | Correction::Fast(_));
        // A message may mix readings that have a time with one that has only its arrival.
        let is_untimed = stated_ns == arrival_ns;
        let time_ns = if blames_device && is_untimed { arrival_ns } else { correction.apply(stated_ns, arrival_ns) };
        let is_replaced = blames_device && time_ns != stated_ns;
        times.push(time_ns);
        arrivals.push((is_replaced || !agree(time_ns, arrival_ns)).then_some(arrival_ns / 1000));
        device_times.push(is_replaced.then_some(stated_ns / 1000));
    }
    if times == times_ns(rows) && arrivals.iter().all(Option::is_none) {
        return Ok(rows.clone());
    }
    let mut fields = rows.schema_ref().fields().to_vec();
    let mut columns = rows.columns().to_vec();
    columns[0] = Arc::new(TimestampNanosecondArray::from(times).with_timezone("UTC"));
    for (name, values) in [(ARRIVAL_COLUMN, arrivals), (DEVICE_TIME_COLUMN, device_times)] {
        let values = TimestampMicrosecondArray::from(values).with_timezone("UTC");
        let field = Field::new(name, values.data_type().clone(), true);
        if values.null_count() < values.len() && table.is_none_or(|table| can_store(table, &field)) {
            // The tag of the database must stay last.
            let index = fields.iter().position(|field| field.name() == DATABASE_TAG).unwrap_or(fields.len());
            fields.insert(index, Arc::new(field));
            columns.insert(index, Arc::new(values));
        }
    }
    RecordBatch::try_new(Arc::new(Schema::new_with_metadata(fields, rows.schema_ref().metadata().clone())), columns)
}

/// Returns whether a table takes one of the two added times. A reading must not be refused for them.
fn can_store(table: &TableSchema, field: &Field) -> bool {
    match table.columns.iter().find(|column| column.name == *field.name()) {
        Some(column) => column.data_type == *field.data_type(),
        None => table.columns.len() + 2 <= COLUMNS_MAX,
    }
}

/// Returns the positions of the columns that the table lacks, and that are not among those that devices share.
pub fn own_new_columns(rows: &RecordBatch, table: Option<&TableSchema>) -> Vec<usize> {
    let targets = table.map(|table| Targets::new(table));
    let added = [SITE_TAG, ARRIVAL_COLUMN, DEVICE_TIME_COLUMN, DATABASE_TAG, MEASUREMENT_TAG, RETENTION_POLICY_TAG];
    let mut positions = Vec::new();
    for (position, field) in rows.schema_ref().fields().iter().enumerate().skip(1) {
        let name = field.name().as_str();
        let is_shared = added.contains(&name) || TEXT_COLUMNS.contains(&name) || NUMBER_COLUMNS.contains(field.name());
        if !is_shared && targets.as_ref().is_none_or(|targets| targets.find(field).is_none()) {
            positions.push(position);
        }
    }
    positions
}

/// Charges the rows at `positions` in order. Of their columns, only those listed in `new` count. A time is recent if it
/// is near one of the Unix times `present_ns`. If `has_many_sites`, each site is limited too.
pub fn charge(
    budget: &mut Budget,
    rows: &RecordBatch,
    positions: Range<usize>,
    new: &[usize],
    table: Option<&TableSchema>,
    present_ns: [i64; 2],
    has_many_sites: bool,
) -> Charged {
    let granularity = table.and_then(|table| table.granularity).unwrap_or(Granularity::Month);
    let table_columns = table.map_or(0, |table| table.columns.len());
    let mut charged = Charged::default();
    for (index, row) in positions.enumerate() {
        let sensor = sensor_of(rows, row);
        let mut cost = Cost { table_columns, bytes: ROW_OVERHEAD_BYTES, ..Cost::default() };
        if has_many_sites && sensor.len() <= SITE_BYTES_MAX {
            cost.site = Some(&*sensor);
        }
        for values in rows.columns().iter().filter(|values| values.is_valid(row)) {
            cost.bytes += text(values, row).map_or(size_of::<f64>(), str::len) as u64;
        }
        for position in new.iter().filter(|position| rows.column(**position).is_valid(row)) {
            let field = rows.schema_ref().field(*position);
            cost.new_columns.push((field.name().as_str(), is_tag(field)));
        }
        let time_s = times_ns(rows)[row].div_euclid(SECOND_NS);
        if present_ns.iter().all(|now_ns| time_s.abs_diff(now_ns / SECOND_NS) > RECENT_DAYS * 86_400) {
            cost.old_partition = granularity.start(time_s);
        }
        match budget.charge(&cost) {
            Ok(()) => charged.bytes += cost.bytes,
            Err(excess) => charged.refused.entry(excess).or_default().push(to_u32(index)),
        }
    }
    charged
}

/// Returns the value of a tag or of a string field.
pub fn text(values: &ArrayRef, row: usize) -> Option<&str> {
    match values.as_dictionary_opt::<Int32Type>() {
        Some(tags) => text(tags.values(), tags.key(row)?),
        None => Some(values.as_string_opt::<i32>()?.value(row)),
    }
}
