//! Finds, lists and edits sites for `overlay site` and other commands, with the same SQL that a user could write.
//!
//! The sites belong to a network. Any of its tables stands for it.

use std::collections::BTreeMap;

use overlay_cluster::tables::{TableEntry, TableVersion};
use overlay_core::api::reason::Reason;
use overlay_core::quote::{identifier, literal};
use overlay_core::site_edits::{self, ROWS_MAX};
use overlay_core::supporting::SITE_EDITS;
use serde::{Deserialize, Deserializer, Serialize};

use super::cluster::Cluster;
use super::error::{OperationError, PositionError, Result, enumerate};
use super::tables::{SupportingTable, Tables};
use crate::model::site_tables::OUTDOOR;
pub use crate::model::site_tables::STATUSES;

/// The present state of a site. Times are in RFC 3339.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Site {
    pub site_id: String,
    pub site_name: Option<String>,
    /// Degrees north and east.
    pub latitude: Option<f64>,
    pub longitude: Option<f64>,
    pub site_status: String,
    /// `None` for an indoor site that has been neither accepted nor private.
    pub listing: Option<Listing>,
    /// Whether the site is listed and outdoor.
    pub is_public: bool,
    /// Whether its last status other than indoor and retired is private.
    pub is_private: bool,
    /// Whether the network's public list has been started.
    pub has_list: bool,
    /// The parameters that have valid readings.
    #[serde(default, deserialize_with = "split_at_commas")]
    pub parameters: Vec<String>,
    /// The time of the last dated change.
    pub since_utc: Option<String>,
    pub first_utc: Option<String>,
    pub last_seen: Option<String>,
    /// Whether the network has lost readings, which may have had other sites, times or properties.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_partial: bool,
}

/// The place of a site on the public list of its network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Listing {
    /// Someone has accepted the site, or its source publishes it.
    Listed,
    Waiting,
    /// The site is private, or has not been accepted since it was.
    Withdrawn,
}

impl Listing {
    /// Returns the word in the column `listing`.
    pub fn name(self) -> &'static str {
        match self {
            Listing::Listed => "listed",
            Listing::Waiting => "waiting",
            Listing::Withdrawn => "withdrawn",
        }
    }
}

fn split_at_commas<'de, D: Deserializer<'de>>(text: D) -> Result<Vec<String>, D::Error> {
    Ok(String::deserialize(text)?.split_terminator(',').map(str::to_owned).collect())
}

/// A change of a site. A property that is `None` stays as it is.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Edit {
    /// The site need not have readings.
    pub site_id: String,
    pub name: Option<String>,
    /// Degrees north and east.
    pub position: Option<[f64; 2]>,
    /// One of the [`STATUSES`].
    pub status: Option<String>,
    /// `now`, a date or a time, in the session time zone unless it states one. `None` corrects the row in force.
    pub from: Option<String>,
}

impl Edit {
    /// Returns whether the edit changes no property.
    pub fn is_empty(&self) -> bool {
        self.name.is_none() && self.position.is_none() && self.status.is_none()
    }

    /// Stores the edit. The status outdoor puts a withdrawn site back on the public list, if the caller may accept sites.
    ///
    /// # Errors
    /// Fails if the edit is invalid, or if the network has no views or already has [`ROWS_MAX`] edits.
    pub async fn store(&self, cluster: &dyn Cluster, table: &str) -> Result<()> {
        Tables::find(cluster, table)?;
        self.store_in_advance(cluster, table).await?;
        if self.status.as_deref() != Some(OUTDOOR) {
            return Ok(());
        }
        let sites = list(cluster, table, Some(&self.site_id)).await?;
        if sites.iter().any(|site| site.listing == Some(Listing::Withdrawn) && !site.is_private)
            && let Err(failure) = cluster.accept(table.to_owned(), vec![self.site_id.clone()]).await
            && failure.reason != Some(Reason::Forbidden)
        {
            return Err(failure.into());
        }
        Ok(())
    }

    /// Stores the edit, even if a device has yet to create or declare the table. It accepts no site.
    pub async fn store_in_advance(&self, cluster: &dyn Cluster, table: &str) -> Result<()> {
        self.check()?;
        let edits = SupportingTable::find(cluster, table, SITE_EDITS)?;
        let name = identifier(&edits.name);
        let site = literal(&self.site_id);
        let start = match (&self.from, Tables::find(cluster, table)) {
            (Some(from), _) if from == "now" => "SELECT date_trunc('second', now())".to_owned(),
            (Some(from), _) => format!("SELECT {}::timestamptz", literal(from)),
            (None, Ok(tables)) => {
                format!("SELECT max(since_utc) FROM {} WHERE site_id = {site}", tables.view("site_details"))
            }
            (None, Err(_)) if edits.exists() => {
                format!("SELECT max(from_utc) FROM {name} WHERE site_id::text = {site} AND from_utc <= now()")
            }
            (None, Err(_)) => "SELECT NULL::timestamptz".to_owned(),
        };
        // This reports a malformed time before anything is created.
        let from: Option<String> = cluster.value(start).await?;

        edits.create_if_missing(cluster, site_edits::table()).await?;
        if cluster.count(&name).await? >= ROWS_MAX {
            return Err(OperationError::TooManyEdits(edits.name));
        }
        let [north, east] = [0, 1].map(|axis| self.position.map(|position| position[axis].to_string()));
        let values = [from, self.name.clone(), north, east, self.status.clone()];
        let values = values.map(|value| value.as_deref().map_or("NULL".to_owned(), literal)).join(", ");
        let columns = "site_id, from_utc, site_name, latitude, longitude, site_status";
        Ok(cluster.execute(format!("INSERT INTO {name} ({columns}) VALUES ({site}, {values})")).await?)
    }

    fn check(&self) -> Result<()> {
        if let Some(position) = self.position {
            check_position(position)?;
        }
        match self.status.clone() {
            Some(status) if !STATUSES.contains(&status.as_str()) => {
                Err(OperationError::UnknownStatus { status, known: &STATUSES })
            }
            _ => Ok(()),
        }
    }
}

/// Puts the sites with these IDs on the public list, or none of them.
///
/// # Errors
/// Fails if one is unknown or private, or if the list would be too long.
pub async fn accept(cluster: &dyn Cluster, table: &str, ids: Vec<String>) -> Result<()> {
    let sites = list(cluster, table, None).await?;
    let is_private = BTreeMap::from_iter(sites.iter().map(|site| (&site.site_id, site.is_private)));
    for id in &ids {
        match is_private.get(id) {
            None => return Err(OperationError::UnknownSite { table: table.to_owned(), site: id.clone() }),
            Some(true) => return Err(OperationError::PrivateSite(id.clone())),
            Some(false) => {}
        }
    }
    Ok(cluster.accept(table.to_owned(), ids).await?)
}

/// Removes the edits of the site with the ID `site`, or only those that start at `from`. Returns their number.
/// A private site keeps the statuses in them, even if it has since been retired or moved indoors.
///
/// # Errors
/// Fails if there are none.
pub async fn reset(cluster: &dyn Cluster, table: &str, site: &str, from: Option<&str>) -> Result<u64> {
    let edits = SupportingTable::find(cluster, table, SITE_EDITS)?;
    let name = identifier(&edits.name);
    let mut condition = format!("site_id::text = {}", literal(site));
    if let Some(from) = from {
        condition = format!("{condition} AND from_utc = {}::timestamptz", literal(from));
    }
    let count = if edits.exists() { cluster.count(&format!("{name} WHERE {condition}")).await? } else { 0 };
    if count == 0 {
        return Err(OperationError::NoSuchEdit { table: edits.name, site: site.to_owned() });
    }
    let details = Tables::find(cluster, table)?.view("site_details");
    let private_row = format!("{details} WHERE stays_private AND site_id = {}", literal(site));
    if cluster.count(&private_row).await? > 0 {
        let properties = "site_name = NULL, latitude = NULL, longitude = NULL";
        cluster.execute(format!("UPDATE {name} SET {properties} WHERE {condition}")).await?;
        condition = format!("{condition} AND site_status IS NULL");
    }
    cluster.execute(format!("DELETE FROM {name} WHERE {condition}")).await?;
    Ok(count)
}

/// Returns all sites, or the one with the ID `site`. It includes sites without readings.
///
/// # Errors
/// Fails if the network has no views.
pub async fn list(cluster: &dyn Cluster, table: &str, site: Option<&str>) -> Result<Vec<Site>> {
    let columns = "site_id, site_name, latitude, longitude, site_status, listing, is_public, is_private, has_list, \
        since_utc, first_utc, last_seen, parameters";
    let condition = site.map_or("true".to_owned(), |site| format!("site_id = {}", literal(site)));
    let (mut sites, loss) = cluster.surviving_rows::<Site>(state_queries(cluster, table, columns, &condition)?).await?;
    sites.iter_mut().for_each(|site| site.is_partial = loss.is_some());
    match loss {
        Some(failure) if sites.is_empty() && site.is_none() => Err(failure.into()),
        _ => Ok(sites),
    }
}

/// Returns a query of the states of the sites, and the same query without lost readings.
fn state_queries(cluster: &dyn Cluster, table: &str, columns: &str, condition: &str) -> Result<[String; 2]> {
    let states = Tables::find(cluster, table)?.view("site_states");
    let calls = ["", "(skip_lost => true)"];
    Ok(calls.map(|call| format!("SELECT {columns} FROM {states}{call} WHERE {condition} ORDER BY site_id")))
}

/// Returns the ID of the site that has this ID, or else this name now, ignoring case. It need not have readings.
///
/// # Errors
/// Fails if the network has no views, or unless exactly one site matches.
pub async fn resolve(cluster: &dyn Cluster, table: &str, name_or_id: &str) -> Result<String> {
    #[derive(Deserialize)]
    struct Row {
        site_id: Option<String>,
    }
    let given = literal(name_or_id);
    let condition = format!("site_id = {given} OR lower(trim(site_name)) = lower(trim({given}))");
    let (rows, loss) = cluster.surviving_rows::<Row>(state_queries(cluster, table, "site_id", &condition)?).await?;
    if rows.is_empty() && loss.is_some() {
        return Err(OperationError::LostSite { table: table.to_owned(), site: name_or_id.to_owned() });
    }
    choose(table, name_or_id.to_owned(), rows.into_iter().filter_map(|row| row.site_id).collect())
}

fn choose(table: &str, given: String, mut ids: Vec<String>) -> Result<String> {
    if ids.contains(&given) {
        return Ok(given);
    }
    if ids.len() > 1 {
        return Err(OperationError::AmbiguousSite { name: given, ids });
    }
    ids.pop().ok_or_else(|| OperationError::UnknownSite { table: table.to_owned(), site: given })
}

/// Parses `LATITUDE,LONGITUDE` in degrees.
///
/// # Errors
/// Fails if that is not a position, or is 0, 0, which the views take for none.
pub fn parse_position(text: &str) -> Result<[f64; 2], PositionError> {
    let numbers: Vec<_> = text.split(',').map(|number| number.trim().parse::<f64>()).collect();
    let [Ok(north), Ok(east)] = numbers[..] else { return Err(PositionError::Malformed) };
    check_position([north, east])?;
    Ok([north, east])
}

fn check_position([north, east]: [f64; 2]) -> Result<(), PositionError> {
    if !(-90.0..=90.0).contains(&north) || !(-180.0..=180.0).contains(&east) {
        return Err(PositionError::OutOfRange);
    }
    if north == 0.0 && east == 0.0 {
        return Err(PositionError::Origin);
    }
    Ok(())
}

/// A mistake in a table that describes sites.
pub struct Problem {
    pub text: String,
    pub remedy: String,
}

/// Finds contradictory rows and ignored statuses in the declared table of sites of `table`, and unknown statuses there
/// and in its edits.
pub async fn problems(cluster: &dyn Cluster, table: &str) -> Result<Vec<Problem>> {
    let mut problems = Vec::new();
    for sites in Tables::find(cluster, table)?.site_tables(cluster)? {
        let name = &sites.name;
        if sites.edited.is_none() {
            let ids: Vec<String> = cluster.values(sites.contradictions()).await?;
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
            let words: Vec<String> = cluster.values(sites.unknown_statuses()).await?;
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

/// Checks that a file can be added to the table `name`, one of `tables`, without repeating sites.
///
/// # Errors
/// Fails if that is a declared table of sites that has rows and no key. Its rows have no order, so the views
/// could not tell an edited row from the one that it replaces.
pub fn check_append(name: &str, tables: &[(&str, &TableEntry)]) -> Result<()> {
    let is_keyless = |version: &TableVersion| !version.schema.has_unique_key && !version.partitions.is_empty();
    if !tables.iter().any(|(table, entry)| *table == name && entry.current().is_some_and(is_keyless)) {
        return Ok(());
    }
    for (table, entry) in tables {
        let declaration = entry.current().and_then(|version| version.schema.declaration.as_ref());
        let Some(sites) = declaration.and_then(|declaration| declaration.sites.as_ref()) else { continue };
        if sites.table == name && *table != name {
            return Err(OperationError::KeylessSites { table: name.to_owned(), key: sites.site.clone() });
        }
    }
    Ok(())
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
    fn an_id_takes_precedence_and_a_name_must_be_unique() {
        let ids = ["s1", "s2"].map(str::to_owned);
        assert_eq!(choose("air", "s2".into(), ids.to_vec()).unwrap(), "s2");
        assert_eq!(choose("air", "Park".into(), ids[..1].to_vec()).unwrap(), "s1");
        std::assert_matches!(choose("air", "Park".into(), ids.to_vec()), Err(OperationError::AmbiguousSite { .. }));
        std::assert_matches!(choose("air", "Park".into(), Vec::new()), Err(OperationError::UnknownSite { .. }));
    }
}
