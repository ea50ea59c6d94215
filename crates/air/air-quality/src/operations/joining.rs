//! The statements that keep flags, calibrations and time zones right when a table joins or leaves a network.

use overlay_columnar::sql_type::sql_type;
use overlay_core::TableSchema;
use overlay_core::quote::identifier;

/// Gives the readings of presets in `table` that have neither a position nor a time zone that of their site in `network`.
/// Their days would otherwise begin at another hour than those of the site's other readings.
pub fn adopt_time_zones(table: &str, network: &str) -> String {
    format!(
        "UPDATE {} AS stored SET time_zone = known.zone
        FROM (SELECT site_id, time_zone_at(latitude, longitude) AS zone FROM {}(skip_lost => true)) AS known
        WHERE stored.site_id = known.site_id AND stored.latitude IS NULL AND stored.time_zone = 'UTC' AND known.zone <> 'UTC'",
        identifier(table),
        identifier(&format!("{network}_site_states"))
    )
}

/// Returns the statements that give the table `target`, which has `schema`, the columns of `source` that it lacks. The
/// supporting tables of earlier releases have fewer.
pub fn add_missing_columns(source: &TableSchema, target: &str, schema: &TableSchema) -> Vec<String> {
    let target = identifier(target);
    let mut statements = Vec::new();
    for column in &source.columns {
        if schema.columns.iter().all(|other| other.name != column.name)
            && let Some(data_type) = sql_type(&column.data_type)
        {
            let name = identifier(&column.name);
            statements.push(format!("ALTER TABLE {target} ADD COLUMN IF NOT EXISTS {name} {data_type}"));
        }
    }
    statements
}

/// The rows of one supporting table that another of the same kind lacks.
pub struct MissingRows {
    target: String,
    columns: String,
    select: String,
}

impl MissingRows {
    /// Describes the rows of `source`, which has `schema`, that are not in `target`. The statements fail if that lacks a
    /// column, because omitting one could widen a rule.
    pub fn new(source: &str, schema: &TableSchema, target: &str) -> MissingRows {
        let columns = Vec::from_iter(schema.columns.iter().map(|column| identifier(&column.name))).join(", ");
        let target = identifier(target);
        let select = format!("SELECT {columns} FROM {} EXCEPT SELECT {columns} FROM {target}", identifier(source));
        MissingRows { target, columns, select }
    }

    /// Leaves out the calibrations of whole makes. Those are named after sources, which change when a table leaves.
    pub fn omit_makes(&mut self, schema: &TableSchema) {
        if schema.columns.iter().any(|column| column.name == "make") {
            self.select =
                format!("SELECT * FROM ({}) AS lacking WHERE site_id IS NOT NULL OR make IS NULL", self.select);
        }
    }

    /// Selects `total`, the size of the target with these rows, and `general`, the number of them without a site.
    pub fn count(&self) -> String {
        let MissingRows { target, select, .. } = self;
        format!(
            "SELECT count(*) + (SELECT count(*) FROM {target}) AS total, count(*) - count(site_id) AS general
            FROM ({select}) AS missing"
        )
    }

    /// Inserts the rows. Repeating the statement changes nothing.
    pub fn insert(&self) -> String {
        format!("INSERT INTO {} ({}) {}", self.target, self.columns, self.select)
    }
}
