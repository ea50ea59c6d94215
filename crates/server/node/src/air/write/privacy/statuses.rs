//! Finds the private statuses in the rows of readings, of a table of sites, or of site edits. Only the views decide which
//! status is in force.

use std::collections::{BTreeMap, BTreeSet};

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, StringArray, TimestampMicrosecondArray, new_null_array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, TimeUnit};
use arrow::error::ArrowError;
use overlay_air_quality::model::layout::Properties;
use overlay_air_quality::model::site_tables::SiteTable;
use overlay_air_rules::site_status::SiteStatus;
use overlay_core::declaration::{STATUS_COLUMN, Term};
use overlay_core::{TableSchema, site_edits};

/// Counts the rows that make a site private, by the site and then by their dates.
#[derive(Default)]
pub struct PrivateRows(BTreeMap<String, BTreeMap<Dates, usize>>);

/// The start and the version of a row, in Unix microseconds. A reading has neither.
type Dates = (Option<i64>, Option<i64>);

/// The indices of the columns in which a table states statuses.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct StatusColumns {
    site: SiteId,
    status: usize,
    start: Option<usize>,
    edited: Option<usize>,
}

/// The source of a row's site ID.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum SiteId {
    Column(usize),
    Constant(String),
}

impl PrivateRows {
    pub fn sites(&self) -> BTreeSet<String> {
        self.0.keys().cloned().collect()
    }

    /// Returns the sites that have a row here which `others` lack.
    pub fn sites_beyond(&self, others: &PrivateRows) -> BTreeSet<String> {
        let mut sites = BTreeSet::new();
        for (site, counts) in &self.0 {
            let known = others.0.get(site);
            if counts.iter().any(|(dates, count)| Some(count) > known.and_then(|known| known.get(dates))) {
                sites.insert(site.clone());
            }
        }
        sites
    }
}

impl StatusColumns {
    /// Describes a declared table, if its readings can have a status.
    pub fn of_readings(schema: &TableSchema) -> Option<StatusColumns> {
        let declaration = schema.declaration.as_deref()?;
        let status = find(schema, &Properties::of_readings(declaration, schema).status?)?;
        Some(StatusColumns { site: SiteId::new(&declaration.site, schema)?, status, start: None, edited: None })
    }

    /// Describes the declared table of sites of `readings`, if it has statuses.
    pub fn of_sites(schema: &TableSchema, readings: &TableSchema) -> Option<StatusColumns> {
        let table = SiteTable::new(readings.sites_table()?, schema, readings).ok()?;
        Some(StatusColumns {
            site: SiteId::Column(find(schema, &table.id)?),
            status: find(schema, &table.properties.status?)?,
            start: table.start.and_then(|start| find(schema, &start.name)),
            edited: None,
        })
    }

    /// Describes a table of site edits, if it has their columns.
    pub fn of_edits(schema: &TableSchema) -> Option<StatusColumns> {
        site_edits::check(schema).ok()?;
        Some(StatusColumns {
            site: SiteId::Column(find(schema, "site_id")?),
            status: find(schema, STATUS_COLUMN)?,
            start: find(schema, "from_utc"),
            edited: find(schema, site_edits::VERSION),
        })
    }

    /// Adds the private ones of `rows`, which may lack the last columns of the table.
    pub(super) fn collect(&self, rows: &RecordBatch, private: &mut PrivateRows) -> Result<(), ArrowError> {
        let words = strings(rows, self.status)?;
        if words.null_count() == words.len() {
            return Ok(());
        }
        let sites = self.site.values(rows)?;
        let starts = times(rows, self.start)?;
        let edited = times(rows, self.edited)?;
        for ((site, word), dates) in sites.iter().zip(&words).zip(starts.iter().zip(&edited)) {
            if let Some(site) = site
                && word.and_then(SiteStatus::from_stored) == Some(SiteStatus::Private)
            {
                *private.0.entry(site.to_owned()).or_default().entry(dates).or_default() += 1;
            }
        }
        Ok(())
    }
}

impl SiteId {
    /// Resolves the site of a declaration, unless `schema` lacks its column.
    fn new(site: &Term, schema: &TableSchema) -> Option<SiteId> {
        match site {
            Term::Column(name) => find(schema, name).map(SiteId::Column),
            Term::Constant(id) => Some(SiteId::Constant(id.clone())),
        }
    }

    /// Returns the ID of each row.
    fn values(&self, rows: &RecordBatch) -> Result<StringArray, ArrowError> {
        match self {
            SiteId::Column(index) => strings(rows, *index),
            SiteId::Constant(id) => Ok(StringArray::from_iter_values(std::iter::repeat_n(id, rows.num_rows()))),
        }
    }
}

fn find(schema: &TableSchema, name: &str) -> Option<usize> {
    schema.columns.iter().position(|column| column.name == name)
}

fn strings(rows: &RecordBatch, index: usize) -> Result<StringArray, ArrowError> {
    Ok(column_as(rows, Some(index), &DataType::Utf8)?.as_string().clone())
}

fn times(rows: &RecordBatch, index: Option<usize>) -> Result<TimestampMicrosecondArray, ArrowError> {
    Ok(column_as(rows, index, &DataType::Timestamp(TimeUnit::Microsecond, None))?.as_primitive().clone())
}

fn column_as(rows: &RecordBatch, index: Option<usize>, data_type: &DataType) -> Result<ArrayRef, ArrowError> {
    match index.and_then(|index| rows.columns().get(index)) {
        Some(column) => cast(column, data_type),
        None => Ok(new_null_array(data_type, rows.num_rows())),
    }
}
