//! Finds, lists and edits sites for `overlay site` and other commands, with the same SQL that a user could write.

use overlay_cluster::tables::{TableEntry, TableVersion};
use overlay_core::site_edits::{self, ROWS_MAX};

use super::cluster::{Cluster, schema_with_views};
pub use crate::model::site_tables::STATUSES;
use crate::model::site_tables::{OUTDOOR, SiteTable};
use crate::sql_text::{identifier, literal};

/// The columns of [`list`].
pub const COLUMNS: [&str; 7] =
    ["site_id", "site_name", "latitude", "longitude", "site_status", "since_utc", "last_seen"];

/// The maximum number of sites or words that a message names.
const NAMED_MAX: usize = 10;

/// A change of a site. A property that is `None` stays as it is.
#[derive(Debug, Default)]
pub struct Edit {
    pub name: Option<String>,
    /// Degrees north and east, as [`parse_position`] returns them.
    pub position: Option<[f64; 2]>,
    /// One of the [`STATUSES`].
    pub status: Option<String>,
    /// A date or a time, in the session time zone unless it states one. `None` corrects the row that is in force.
    pub from: Option<String>,
}

impl Edit {
    /// Returns whether the edit changes no property.
    pub fn is_empty(&self) -> bool {
        self.name.is_none() && self.position.is_none() && self.status.is_none()
    }

    /// Stores the edit of the site with the ID `site`, which need not have readings.
    ///
    /// # Errors
    /// Fails if the table has no views, or already has [`ROWS_MAX`] edits.
    pub async fn store<C: Cluster>(&self, cluster: &C, table: &str, site: &str) -> Result<(), C::Error> {
        schema_with_views(cluster, table)?;
        let site = literal(site);
        let from = match &self.from {
            Some(from) => format!("SELECT {}::timestamptz", literal(from)),
            None => format!("SELECT max(since_utc) FROM {} WHERE site_id = {site}", view(table, "site_details")),
        };
        // This reports a malformed time before anything is created.
        let from = first_column(cluster.run(from).await?).pop().filter(|time| !time.is_empty());

        let name = site_edits::table_name(table);
        let edits = identifier(&name);
        match cluster.schema(&name)? {
            Some(schema) => site_edits::check(schema).map_err(|reason| {
                C::invalid(format!("correct or rename table \"{name}\", which must hold the edits of sites: {reason}"))
            })?,
            None => cluster.create(&name, site_edits::table()).await?,
        }
        if first_column(cluster.run(format!("SELECT count(*) >= {ROWS_MAX} FROM {edits}")).await?) == ["true"] {
            return Err(C::invalid(format!("{name} has {ROWS_MAX} rows, which is the limit; delete some")));
        }
        let [north, east] = [0, 1].map(|axis| self.position.map(|position| position[axis].to_string()));
        let values = [from, self.name.clone(), north, east, self.status.clone()];
        let values = values.map(|value| value.as_deref().map_or("NULL".to_owned(), literal)).join(", ");
        let columns = "site_id, from_utc, site_name, latitude, longitude, site_status, edited_utc";
        cluster.run(format!("INSERT INTO {edits} ({columns}) VALUES ({site}, {values}, now())")).await?;
        Ok(())
    }
}

/// Removes the edits of the site with the ID `site`, or only those that start at `from`. Returns their number.
///
/// # Errors
/// Fails if there are none.
pub async fn reset<C: Cluster>(cluster: &C, table: &str, site: &str, from: Option<&str>) -> Result<usize, C::Error> {
    let name = site_edits::table_name(table);
    let mut edits = format!("{} WHERE site_id::text = {}", identifier(&name), literal(site));
    if let Some(from) = from {
        edits = format!("{edits} AND from_utc = {}::timestamptz", literal(from));
    }
    let count = match cluster.schema(&name)? {
        Some(_) => cluster.run(format!("SELECT site_id FROM {edits}")).await?.len(),
        None => 0,
    };
    if count == 0 {
        return Err(C::invalid(format!("site {site:?} has no such edit in {name}")));
    }
    cluster.run(format!("DELETE FROM {edits}")).await?;
    Ok(count)
}

/// Returns the [`COLUMNS`] that all sites have now, or the one with the ID `site`. It includes sites without readings.
///
/// # Errors
/// Fails if the table has no views.
pub async fn list<C: Cluster>(cluster: &C, table: &str, site: Option<&str>) -> Result<Vec<Vec<String>>, C::Error> {
    schema_with_views(cluster, table)?;
    let condition = site.map_or("true".to_owned(), |site| format!("site_id = {}", literal(site)));
    let properties = "site_id::text AS site_id, site_name::text AS site_name, latitude, longitude, site_status";
    let [name, north, east, status] = ["site_name", "latitude", "longitude", "site_status"]
        .map(|column| format!("coalesce(described.{column}, measured.{column})"));
    let sql = format!(
        "SELECT coalesce(described.site_id, measured.site_id) AS id, {name} AS name, {north} AS north, {east} AS east,
            coalesce({status}, '{OUTDOOR}') AS status, since_utc, last_seen
        FROM (
            SELECT DISTINCT ON (site_id) * FROM (SELECT {properties}, last_seen FROM {} WHERE {condition}) AS sources
            ORDER BY site_id, last_seen DESC NULLS LAST
        ) AS measured
        FULL JOIN (SELECT {properties}, since_utc FROM {} WHERE {condition}) AS described
            ON described.site_id = measured.site_id
        ORDER BY id",
        view(table, "sites"),
        view(table, "site_details"),
    );
    cluster.run(sql).await
}

/// Returns the ID of the site that a user has named.
///
/// # Errors
/// Fails if the table has no views, or as [`choose`] does.
pub async fn resolve<C: Cluster>(cluster: &C, table: &str, name_or_id: &str) -> Result<String, C::Error> {
    schema_with_views(cluster, table)?;
    let ids = first_column(cluster.run(resolve_sql(table, name_or_id)).await?);
    choose(table, name_or_id, ids.into_iter().map(|id| (id, None)).collect()).map_err(C::invalid)
}

/// Selects `site_id` and `site_name` of the site with this ID, or else of the sites that have this name now, ignoring
/// case. A site need not have readings.
pub fn resolve_sql(table: &str, name_or_id: &str) -> String {
    let given = literal(name_or_id);
    let [measured, described] = ["sites", "site_details"].map(|suffix| {
        format!("SELECT site_id::text AS site_id, site_name::text AS site_name FROM {}", view(table, suffix))
    });
    format!(
        "SELECT site_id, site_name FROM (
            SELECT site_id, max(site_name) AS site_name, rank() OVER (ORDER BY site_id <> {given}) AS preference
            FROM ({measured} UNION ALL {described}) AS known
            WHERE site_id = {given} OR lower(trim(site_name)) = lower(trim({given})) GROUP BY site_id
        ) AS matching WHERE preference = 1 ORDER BY site_id"
    )
}

/// Returns the ID in the one row of [`resolve_sql`].
///
/// # Errors
/// Returns a message if there is no row, or if there are several.
pub fn choose(table: &str, name_or_id: &str, rows: Vec<(String, Option<String>)>) -> Result<String, String> {
    let mut ids: Vec<String> = rows.into_iter().map(|(id, _)| id).collect();
    if ids.len() > 1 {
        return Err(format!("{} sites are named {name_or_id:?}; use one of the IDs {}", ids.len(), enumerate(&ids)));
    }
    ids.pop()
        .ok_or_else(|| format!("table {table} has no site {name_or_id:?}; list its sites with `overlay site {table}`"))
}

/// Parses `LATITUDE,LONGITUDE` in degrees.
///
/// # Errors
/// Returns a message if that is not a position, or is 0, 0, which the views take for none.
pub fn parse_position(text: &str) -> Result<[f64; 2], String> {
    let numbers: Vec<_> = text.split(',').map(|number| number.trim().parse::<f64>()).collect();
    let [Ok(north), Ok(east)] = numbers[..] else {
        return Err("expected degrees north and east, as in 42.19,-122.71".to_owned());
    };
    if !(-90.0..=90.0).contains(&north) || !(-180.0..=180.0).contains(&east) {
        return Err("the latitude comes first and must be within ±90 degrees, and the longitude within ±180".to_owned());
    }
    if north == 0.0 && east == 0.0 {
        return Err("0,0 stands for an unknown position".to_owned());
    }
    Ok([north, east])
}

/// A mistake in a table that describes sites.
pub struct Problem {
    pub text: String,
    pub remedy: String,
}

/// Finds contradictory rows and ignored statuses in the declared table of sites of `table`, and unknown statuses there
/// and in its edits.
pub async fn problems<C: Cluster>(cluster: &C, table: &str) -> Result<Vec<Problem>, C::Error> {
    let mut problems = Vec::new();
    for sites in site_tables(cluster, table)? {
        let name = &sites.name;
        if sites.edited.is_none() {
            let ids = first_column(cluster.run(sites.contradictions()).await?);
            if !ids.is_empty() {
                problems.push(Problem {
                    text: format!("{name} has contradictory rows for these sites of {table}: {}", enumerate(&ids)),
                    remedy: format!("import the right rows with `--table {name} --replace --key {}`", sites.id),
                });
            }
        }
        let mut columns = cluster.schema(name)?.into_iter().flat_map(|schema| &schema.columns);
        if sites.properties.status.is_none()
            && let Some(column) = columns.find(|column| column.name.eq_ignore_ascii_case("status"))
        {
            problems.push(Problem {
                text: format!(
                    "the column {} of {name} is not declared, so it keeps no site of {table} private",
                    column.name
                ),
                remedy: format!("add --site-status {} to `overlay table declare {table}`, or rename it", column.name),
            });
        }
        if sites.properties.status.is_some() {
            let words = first_column(cluster.run(sites.unknown_statuses()).await?);
            if !words.is_empty() {
                problems.push(Problem {
                    text: format!("these statuses in {name} are unknown, and count as private: {}", enumerate(&words)),
                    remedy: format!("change each to one of {}", STATUSES.join(", ")),
                });
            }
        }
    }
    Ok(problems)
}

/// Returns the tables that describe the sites of `table`, of those that exist.
pub(crate) fn site_tables<C: Cluster>(cluster: &C, table: &str) -> Result<Vec<SiteTable>, C::Error> {
    let readings = schema_with_views(cluster, table)?;
    let edits = site_edits::table_name(table);
    let mut tables = Vec::new();
    for name in readings.sites_table().into_iter().chain([edits.as_str()]) {
        if let Some(schema) = cluster.schema(name)? {
            tables.push(SiteTable::new(name, schema, readings).map_err(C::invalid)?);
        }
    }
    Ok(tables)
}

/// Checks that a file can be added to the table `name`, one of `tables`, without repeating sites.
///
/// # Errors
/// Returns a message if that is a declared table of sites that has rows and no key. Its rows have no order, so the views
/// could not tell an edited row from the one that it replaces.
pub fn check_append(name: &str, tables: &[(&str, &TableEntry)]) -> Result<(), String> {
    let is_keyless = |version: &TableVersion| !version.schema.has_unique_key && !version.partitions.is_empty();
    if !tables.iter().any(|(table, entry)| *table == name && entry.current().is_some_and(is_keyless)) {
        return Ok(());
    }
    for (table, entry) in tables {
        let declaration = entry.current().and_then(|version| version.schema.declaration.as_ref());
        let Some(sites) = declaration.and_then(|declaration| declaration.sites.as_ref()) else { continue };
        if sites.table == name && *table != name {
            return Err(format!(
                "nothing was added: table {name:?} describes sites and has no key, so an edited row would not replace \
                 the old one; import the list of all sites with --replace --key {}, after which imports update it",
                sites.site
            ));
        }
    }
    Ok(())
}

fn view(table: &str, suffix: &str) -> String {
    identifier(&format!("{table}_{suffix}"))
}

fn first_column(rows: Vec<Vec<String>>) -> Vec<String> {
    rows.into_iter().filter_map(|row| row.into_iter().next()).collect()
}

fn enumerate(words: &[String]) -> String {
    if words.len() > NAMED_MAX {
        format!("{} and {} more", words[..NAMED_MAX].join(", "), words.len() - NAMED_MAX)
    } else {
        words.join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_is_two_numbers_in_range() {
        assert_eq!(parse_position("-33.9, 151.2"), Ok([-33.9, 151.2]));
        assert_eq!(parse_position("0,-180"), Ok([0.0, -180.0]));
        for text in ["", "42.1", "42,1,-122,7", "-122.7,42.1", "1,180.1", "NaN,1", "1,inf", "0,0", "42N,122W"] {
            assert!(parse_position(text).is_err(), "{text}");
        }
    }

    #[test]
    fn ambiguous_name_lists_at_most_ten_ids() {
        let rows = |count: usize| Vec::from_iter((1..=count).map(|number| (format!("s{number}"), None)));
        assert_eq!(choose("air", "Park", rows(1)), Ok("s1".to_owned()));
        assert!(choose("air", "Park", rows(0)).is_err());
        assert!(choose("air", "Park", rows(10)).unwrap_err().ends_with("s9, s10"));
        assert!(choose("air", "Park", rows(11)).unwrap_err().ends_with("s9, s10 and 1 more"));
    }
}
