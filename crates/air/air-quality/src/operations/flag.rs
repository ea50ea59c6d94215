//! Lists, adds and removes the rules of `overlay flag`, with the same SQL that a user could write.
//!
//! The rules belong to a network. Any of its tables stands for it.

use std::collections::BTreeSet;

use overlay_air_rules::names::parameter_name;
use overlay_core::Date;
use overlay_core::flags::{self, RULES_MAX};
use overlay_core::plural::plural;
use overlay_core::quote::{identifier, literal};
use overlay_core::supporting::FLAGS;
use serde::{Deserialize, Serialize};

use super::cluster::Cluster;
use super::error::{OperationError, Result};
use super::site;
use super::tables::{SupportingTable, Tables};
use crate::model::lookups::covers_channel;
use crate::model::sql_layout::is_in_range;

/// The action of a row that notes a repair. Its range is empty, so it excludes no reading.
pub const REPAIR: &str = "repair";

/// A rule, or the values that rules must have to be listed or removed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    /// [`Rule::resolve`] also accepts a name.
    pub site_id: Option<String>,
    /// [`Rule::resolve`] also accepts the name of a declared value.
    pub parameter: Option<String>,
    /// A date or a time, in the session time zone unless it states one.
    pub from_utc: Option<String>,
    /// A date, which is included, or a time, which is not.
    pub to_utc: Option<String>,
    pub reason: Option<String>,
    /// A `variant` or a `monitor_id`.
    pub channel: Option<String>,
    /// [`flags::CONFIRM`], [`REPAIR`], or `None` to exclude the readings.
    pub action: Option<String>,
}

/// The way in which a [`Rule`] selects stored rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Matching {
    /// An absent value matches any.
    GivenValues,
    /// An absent value matches only NULL.
    AllValues,
}

/// The outcome of adding a rule.
#[derive(Serialize)]
pub struct Added {
    pub message: String,
    /// Explain why the rule may not cover the intended readings.
    pub warnings: Vec<String>,
}

/// The columns of a rule, in the order of [`Rule::values`].
const COLUMNS: [&str; 7] = ["site_id", "parameter", "from_utc", "to_utc", "reason", flags::CHANNEL, flags::ACTION];

/// The readings of a site that have one parameter and channel.
#[derive(Deserialize)]
pub(super) struct Series {
    pub parameter: String,
    pub variant: Option<String>,
    pub monitor_id: Option<String>,
    /// The number of valid readings in the range of the rule.
    covered: u64,
    /// Whether the network has lost readings, which these figures omit.
    #[serde(skip)]
    is_partial: bool,
    /// The times of the first and the last reading of the whole site.
    first_utc: String,
    last_utc: String,
}

impl Series {
    fn channels(&self) -> impl Iterator<Item = &String> {
        self.variant.iter().chain(&self.monitor_id)
    }
}

impl Rule {
    /// Replaces the name of a site by its ID, and that of a declared value by its parameter and channel. Other text is
    /// kept, because rules outlast their readings.
    ///
    /// # Errors
    /// Fails if several sites have the name.
    pub async fn resolve(mut self, cluster: &dyn Cluster, table: &str) -> Result<Rule> {
        let tables = match Tables::find(cluster, table) {
            Err(OperationError::UnknownTable(_) | OperationError::NoViews(_)) => return Ok(self),
            found => found?,
        };
        if let Some((parameter, variant)) = self.parameter.as_deref().and_then(|name| tables.named_value(name)) {
            self.parameter = Some(parameter);
            self.channel = self.channel.or(variant);
        }
        let Some(site) = &self.site_id else { return Ok(self) };
        // Looking for an ID reads one site, and looking for a name reads all.
        let sql = format!("SELECT true FROM ({}) AS reading LIMIT 1", tables.readings_of(cluster, site, true)?);
        if cluster.value::<bool>(sql).await?.is_none() {
            match site::resolve(cluster, table, site).await {
                Err(OperationError::UnknownSite { .. } | OperationError::LostSite { .. }) => {}
                found => self.site_id = Some(found?),
            }
        }
        Ok(self)
    }

    /// Returns whether the rule overrules the neighbours instead of excluding readings.
    pub fn is_confirmation(&self) -> bool {
        self.action.as_deref() == Some(flags::CONFIRM)
    }

    /// Returns the matching rules.
    pub async fn list(&self, cluster: &dyn Cluster, table: &str, matching: Matching) -> Result<Vec<Rule>> {
        let rules = SupportingTable::find(cluster, table, FLAGS)?;
        if !rules.exists() {
            return Tables::find(cluster, table).map(|_| Vec::new());
        }
        let sql = format!(
            "SELECT * FROM (SELECT {} FROM {} WHERE {}) AS rules
            ORDER BY site_id, from_utc NULLS FIRST, to_utc, parameter NULLS FIRST, reason, channel NULLS FIRST, action",
            COLUMNS.map(|name| format!("{} AS {name}", stored_value(&rules, name))).join(", "),
            identifier(&rules.name),
            self.condition(&rules, matching),
        );
        cluster.rows(sql).await
    }

    /// Removes the matching rules, and returns them.
    ///
    /// # Errors
    /// Fails if there are none.
    pub async fn remove(&self, cluster: &dyn Cluster, table: &str, matching: Matching) -> Result<Vec<Rule>> {
        let removed = self.list(cluster, table, matching).await?;
        if removed.is_empty() {
            return Err(OperationError::NoSuchRule(table.to_owned()));
        }
        let rules = SupportingTable::find(cluster, table, FLAGS)?;
        let condition = self.condition(&rules, matching);
        cluster.execute(format!("DELETE FROM {} WHERE {condition}", identifier(&rules.name))).await?;
        Ok(removed)
    }

    /// Stores the rule, unless an equal one exists.
    ///
    /// # Errors
    /// Fails if the network has no views, lacks the site, its parameter or its channel, or has [`RULES_MAX`] rules.
    /// Also fails if the action is unknown, or is limited to a channel.
    pub async fn add(&self, cluster: &dyn Cluster, table: &str) -> Result<Added> {
        if let Some(action) = &self.action
            && (!self.is_confirmation() || self.channel.is_some())
        {
            return Err(OperationError::InvalidAction(action.clone()));
        }
        let range = self.describe_range(cluster).await?;
        let tables = Tables::find(cluster, table)?;
        let series = self.series(cluster, &tables).await?;
        let rules = SupportingTable::find(cluster, table, FLAGS)?;
        let is_new = !insert_new(cluster, table, vec![self.clone()]).await?.is_empty();

        let site = self.site();
        let readings: u64 = series.iter().map(|series| series.covered).sum();
        let mut warnings = Vec::new();
        if series.iter().any(|series| series.is_partial) {
            warnings.push("some readings are lost, and the count omits any in this range".to_owned());
        } else if readings == 0
            && let Some(Series { first_utc, last_utc, .. }) = series.first()
        {
            warnings.push(format!(
                "the range has no valid readings yet; those of site {site} are from {first_utc} to {last_utc}"
            ));
        }
        warnings.extend(self.other_midnight(cluster, &tables).await);
        let state = if is_new { "is stored in" } else { "was already in" };
        let channel = self.channel.as_ref().map(|channel| format!(" in channel {channel}")).unwrap_or_default();
        let readings = plural(readings, "reading");
        let verb = if self.is_confirmation() { "confirmed" } else { "flagged" };
        let message = format!("{verb} {readings} of site {site}{channel}{range}; the rule {state} {}", rules.name);
        Ok(Added { message, warnings })
    }

    /// Returns a description of the range, or fails if it is malformed or empty.
    async fn describe_range(&self, cluster: &dyn Cluster) -> Result<String> {
        #[derive(Default, Deserialize)]
        struct Range {
            from: Option<String>,
            to: Option<String>,
            is_empty: Option<bool>,
        }
        let [from, to] = self.range();
        let sql = format!(r#"SELECT {from} AS "from", {to} AS "to", {from} >= {to} AS is_empty"#);
        let range: Range = cluster.rows(sql).await?.pop().unwrap_or_default();
        match (range.from, range.to) {
            (Some(from), Some(to)) if range.is_empty == Some(true) => Err(OperationError::EmptyRange { from, to }),
            (Some(from), Some(to)) => Ok(format!(" from {from} until just before {to}")),
            (Some(from), None) => Ok(format!(" from {from}")),
            (None, Some(to)) => Ok(format!(" until just before {to}")),
            (None, None) => Ok(String::new()),
        }
    }

    /// Returns a warning if the rule has a date that starts at another time than that day of the site in the views.
    async fn other_midnight(&self, cluster: &dyn Cluster, tables: &Tables<'_>) -> Option<String> {
        #[derive(Deserialize)]
        struct Offsets {
            site_min: i32,
            session_min: i32,
            time_zone: String,
        }
        let date = self.from_utc.iter().chain(&self.to_utc).find_map(|text| text.parse::<Date>().ok())?;
        let sql = format!(
            "SELECT time_zone, (extract(epoch FROM local_time) - extract(epoch FROM utc))::int / 60 AS site_min,
                (extract(epoch FROM '{date}'::timestamp) - extract(epoch FROM '{date}'::timestamptz))::int / 60 AS session_min
            FROM {} WHERE site_id = {} AND utc BETWEEN '{date}'::date - 1 AND '{date}'::date + 2 LIMIT 1",
            tables.view("hourly"),
            literal(self.site())
        );
        // The rule is stored, so a stored table that hides the view must not fail the command.
        let Offsets { site_min, session_min, time_zone } = cluster.rows(sql).await.ok()?.pop()?;
        if site_min == session_min {
            return None;
        }
        // The days ignore daylight saving time, as these zones do. Their sign is that of POSIX.
        let zone = if site_min % 60 == 0 { format!("Etc/GMT{:+}", -site_min / 60) } else { time_zone };
        Some(format!(
            "the site's days start at another time; to flag those, remove the rule and add it with --tz {zone}"
        ))
    }

    /// Returns the series that have the rule's site, parameter and channel, or fails if there are none.
    pub(super) async fn series(&self, cluster: &dyn Cluster, tables: &Tables<'_>) -> Result<Vec<Series>> {
        let site = self.site().to_owned();
        let [from_s, to_s] = self.range().map(|time| format!("to_unixtime({time})"));
        let columns = format!(
            "parameter_name(parameter) AS parameter, variant, monitor_id,
                count(*) FILTER (WHERE is_valid AND {}) AS covered,
                to_timestamp_seconds(min(min(start_s)) OVER ()) AS first_utc,
                to_timestamp_seconds(max(max(start_s)) OVER ()) AS last_utc",
            is_in_range("start_s", &from_s, &to_s),
        );
        // Old damage must not keep a site from being flagged.
        let readings = [tables.readings_of(cluster, &site, false)?, tables.readings_of(cluster, &site, true)?];
        let queries = readings.map(|rows| {
            format!("SELECT {columns} FROM ({rows}) AS reading WHERE parameter IS NOT NULL GROUP BY 1, 2, 3")
        });
        let (mut found, loss) = cluster.surviving_rows::<Series>(queries).await?;
        found.iter_mut().for_each(|series| series.is_partial = loss.is_some());
        if found.is_empty() && loss.is_some() {
            return Err(OperationError::LostSite { table: tables.name.clone(), site });
        }
        if found.is_empty() {
            return Err(OperationError::UnknownSite { table: tables.name.clone(), site });
        }
        if let Some(parameter) = self.parameter.as_deref().map(parameter_name) {
            let known = BTreeSet::from_iter(found.iter().map(|series| series.parameter.clone()));
            if !known.contains(&parameter) {
                return Err(OperationError::UnknownParameter { site, parameter, known: Vec::from_iter(known) });
            }
            found.retain(|series| series.parameter == parameter);
        }
        if let Some(channel) = self.channel.clone() {
            let known = BTreeSet::from_iter(found.iter().flat_map(Series::channels).cloned());
            found.retain(|series| covers_channel(&channel, [series.monitor_id.as_deref(), series.variant.as_deref()]));
            if found.is_empty() {
                return Err(OperationError::UnknownChannel { site, channel, known: Vec::from_iter(known) });
            }
        }
        Ok(found)
    }

    fn site(&self) -> &str {
        self.site_id.as_deref().unwrap_or_default()
    }

    /// Returns the start and the end as SQL.
    fn range(&self) -> [String; 2] {
        let [_, _, from, to, ..] = self.values();
        [from, to].map(|time| time.unwrap_or_else(|| "NULL::timestamptz".to_owned()))
    }

    /// Returns the given ones of the [`COLUMNS`] as SQL.
    fn values(&self) -> [Option<String>; 7] {
        [
            self.site_id.as_deref().map(literal),
            self.parameter.as_deref().map(|name| literal(&parameter_name(name))),
            self.from_utc.as_deref().map(start_sql),
            self.to_utc.as_deref().map(end_sql),
            self.reason.as_deref().map(literal),
            self.channel.as_deref().map(literal),
            self.action.as_deref().map(literal),
        ]
    }

    pub(super) fn condition(&self, rules: &SupportingTable, matching: Matching) -> String {
        let mut condition = "true".to_owned();
        for (column, value) in COLUMNS.into_iter().zip(self.values()) {
            let stored = stored_value(rules, column);
            match value {
                Some(value) => condition += &format!(" AND {stored} = {value}"),
                None if matching == Matching::AllValues => condition += &format!(" AND {stored} IS NULL"),
                None => {}
            }
        }
        condition
    }
}

/// Stores those of `rules` that the network lacks, and returns them. All must have values in the same columns.
pub(super) async fn insert_new(cluster: &dyn Cluster, table: &str, rules: Vec<Rule>) -> Result<Vec<Rule>> {
    let mut new = Vec::new();
    let mut tuples = Vec::new();
    for rule in rules {
        if rule.list(cluster, table, Matching::AllValues).await?.is_empty() {
            tuples.push(format!("({})", Vec::from_iter(rule.values().into_iter().flatten()).join(", ")));
            new.push(rule);
        }
    }
    let Some(values) = new.first().map(Rule::values) else { return Ok(new) };
    let stored = SupportingTable::find(cluster, table, FLAGS)?;
    let name = identifier(&stored.name);
    stored.create_if_missing(cluster, flags::table()).await?;
    if cluster.count(&name).await? + new.len() as u64 > RULES_MAX {
        return Err(OperationError::TooManyRules(stored.name));
    }
    let mut columns = Vec::new();
    for (column, value) in COLUMNS.into_iter().zip(values) {
        if value.is_none() {
            continue;
        }
        if stored.lacks(column) {
            cluster.execute(format!("ALTER TABLE {name} ADD COLUMN IF NOT EXISTS {column} TEXT")).await?;
        }
        columns.push(column);
    }
    cluster.execute(format!("INSERT INTO {name} ({}) VALUES {}", columns.join(", "), tuples.join(", "))).await?;
    Ok(new)
}

/// Returns the rules that apply to a parameter and a site, or to any. They include the rules for all parameters. Notes
/// of repairs apply to no parameter.
pub async fn covering(
    cluster: &dyn Cluster,
    table: &str,
    parameter: Option<&str>,
    site_id: Option<String>,
) -> Result<Vec<Rule>> {
    let mut rules = Rule { site_id, ..Rule::default() }.list(cluster, table, Matching::GivenValues).await?;
    if let Some(parameter) = parameter.map(parameter_name) {
        rules.retain(|rule| rule.action.as_deref() != Some(REPAIR));
        rules.retain(|rule| rule.parameter.as_ref().is_none_or(|name| *name == parameter));
    }
    Ok(rules)
}

/// Returns the SQL that reads one of the [`COLUMNS`] as the views do.
fn stored_value(rules: &SupportingTable, column: &str) -> String {
    match column {
        "parameter" => "parameter_name(parameter::text)".to_owned(),
        "from_utc" | "to_utc" => rules.instant(column),
        _ => rules.cast(column, "text"),
    }
}

pub(super) fn start_sql(text: &str) -> String {
    format!("{}::timestamptz", literal(text))
}

fn end_sql(text: &str) -> String {
    match text.parse::<Date>() {
        Ok(date) => format!("('{date}'::date + 1)::timestamptz"),
        Err(_) => start_sql(text),
    }
}
