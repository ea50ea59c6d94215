//! Extracts the statuses from the rows of readings, of a table of sites, or of site edits. Only the views decide which
//! of them is in force.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, StringArray, TimestampMicrosecondArray, new_null_array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, TimeUnit};
use arrow::error::ArrowError;
use overlay_air_quality::model::layout::Properties;
use overlay_air_quality::model::site_tables::SiteTable;
use overlay_air_rules::site_status::SiteStatus;
use overlay_core::declaration::{STATUS_COLUMN, Term};
use overlay_core::{TableSchema, site_edits};

/// Identifies a row that gives a status to a site. The times are in Unix microseconds.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct StatusRow {
    pub site: String,
    /// `None` for a reading, and for an undated row.
    pub start_us: Option<i64>,
    /// `None` for all but an edit. As an edit, such a row yields to those that an operator has made.
    pub edited_us: Option<i64>,
}

/// The distinct rows that have a status.
#[derive(Default)]
pub struct Statuses {
    pub private: BTreeSet<StatusRow>,
    pub others: BTreeSet<StatusRow>,
    /// Those of `others` that can end the privacy of a site.
    outdoor: BTreeSet<StatusRow>,
}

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
pub enum SiteId {
    Column(usize),
    Constant(String),
}

impl Statuses {
    /// Returns the sites with a private row, unless an outdoor edit in force was made after it and starts no earlier.
    pub fn possibly_private(&self, now_us: i64) -> BTreeSet<String> {
        let started = self.outdoor.iter().filter(|row| row.start_us <= Some(now_us));
        let latest = BTreeMap::from_iter(started.map(|row| (&row.site, row)));
        let mut sites = BTreeSet::new();
        for row in &self.private {
            let edit = latest.get(&row.site);
            if edit.is_none_or(|edit| edit.edited_us <= row.edited_us || edit.start_us < row.start_us) {
                sites.insert(row.site.clone());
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
            edited: find(schema, "edited_utc"),
        })
    }

    /// Adds the statuses in `rows`, which may lack the last columns of the table.
    pub fn collect(&self, rows: &RecordBatch, statuses: &mut Statuses) -> Result<(), ArrowError> {
        let words = strings(rows, self.status)?;
        if words.null_count() == words.len() {
            return Ok(());
        }
        let sites = self.site.values(rows)?;
        let starts = times(rows, self.start)?;
        let edited = times(rows, self.edited)?;
        let mut previous = None;
        for row in sites.iter().zip(&words).zip(starts.iter().zip(&edited)) {
            // The readings of a site are usually adjacent.
            if previous.replace(row) == Some(row) {
                continue;
            }
            let ((Some(site), Some(word)), (start_us, edited_us)) = row else { continue };
            let Some(status) = SiteStatus::from_stored(word) else { continue };
            let stated = StatusRow { site: site.to_owned(), start_us, edited_us };
            if status == SiteStatus::Outdoor {
                statuses.outdoor.insert(stated.clone());
            }
            let set = if status == SiteStatus::Private { &mut statuses.private } else { &mut statuses.others };
            set.insert(stated);
        }
        Ok(())
    }
}

impl SiteId {
    /// Resolves the site of a declaration, unless `schema` lacks its column.
    pub fn new(site: &Term, schema: &TableSchema) -> Option<SiteId> {
        match site {
            Term::Column(name) => find(schema, name).map(SiteId::Column),
            Term::Constant(id) => Some(SiteId::Constant(id.clone())),
        }
    }

    /// Returns the ID of each row.
    pub fn values(&self, rows: &RecordBatch) -> Result<StringArray, ArrowError> {
        match self {
            SiteId::Column(index) => strings(rows, *index),
            SiteId::Constant(id) => Ok(StringArray::from_iter_values(std::iter::repeat_n(id, rows.num_rows()))),
        }
    }
}

/// Returns site edits that make the sites of `rows` private.
pub fn private_edits(rows: &BTreeSet<StatusRow>) -> RecordBatch {
    let starts = TimestampMicrosecondArray::from_iter(rows.iter().map(|row| row.start_us));
    let edited = TimestampMicrosecondArray::from_iter(rows.iter().map(|row| row.edited_us));
    let columns: [(&str, ArrayRef); 4] = [
        ("site_id", Arc::new(StringArray::from_iter_values(rows.iter().map(|row| &row.site)))),
        ("from_utc", Arc::new(starts)),
        (STATUS_COLUMN, Arc::new(StringArray::from(vec![SiteStatus::Private.name(); rows.len()]))),
        ("edited_utc", Arc::new(edited)),
    ];
    RecordBatch::try_from_iter(columns).expect("the columns have the same length")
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
