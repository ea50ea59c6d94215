//! Lists, adds and removes the rules of `overlay flag`, with the same SQL that a user could write.

use overlay_air_rules::names::parameter_name;
use overlay_core::declaration::Term;
use overlay_core::flags::{self, RULES_MAX};
use overlay_core::plural::plural;
use overlay_core::suggestion::suggestion;
use overlay_core::{Date, TableSchema};

use super::cluster::{Cluster, schema_with_views};
use super::site;
use crate::model::layout::has_views;
use crate::model::sql_layout::{SqlLayout, is_in_range};
use crate::sql_text::{identifier, literal};

/// A rule to add, or the values that rules must have to be listed or removed.
#[derive(Debug, Default)]
pub struct Rule {
    pub table: String,
    /// The ID. [`Rule::resolve`] also accepts a name.
    pub site: Option<String>,
    /// [`Rule::resolve`] also accepts the name of a declared value.
    pub parameter: Option<String>,
    /// A `variant` or a `monitor_id`.
    pub channel: Option<String>,
    /// A date or a time, in the session time zone unless it states one.
    pub from: Option<String>,
    /// A date, which is included, or a time, which is not.
    pub to: Option<String>,
    pub reason: Option<String>,
}

/// The outcome of adding a rule.
pub struct Added {
    pub message: String,
    /// Explain why the rule may not cover the intended readings.
    pub warnings: Vec<String>,
}

/// The columns of a rule, in the order of [`Rule::values`].
pub const COLUMNS: [&str; 6] = ["site_id", "parameter", "from_utc", "to_utc", "reason", flags::CHANNEL];

impl Rule {
    /// Replaces the name of a site by its ID, and that of a declared value by its parameter and channel. Other text is
    /// kept, because rules outlast their readings and their table.
    ///
    /// # Errors
    /// Fails if several sites have the name.
    pub async fn resolve<C: Cluster>(mut self, cluster: &C) -> Result<Rule, C::Error> {
        let Some(schema) = cluster.schema(&self.table)?.filter(|schema| has_views(schema)) else { return Ok(self) };
        self.resolve_value(schema);
        let Some(site) = &self.site else { return Ok(self) };
        // Looking for an ID reads one site, and looking for a name reads all.
        if !cluster.run(format!("SELECT 1 FROM ({}) AS reading LIMIT 1", self.readings(cluster)?)).await?.is_empty() {
            return Ok(self);
        }
        let mut sites = Vec::new();
        for row in cluster.run(site::resolve_sql(&self.table, site)).await? {
            let [id, name] = first_row::<2>(vec![row]);
            sites.push((id, (!name.is_empty()).then_some(name)));
        }
        if !sites.is_empty() {
            self.site = Some(site::choose(&self.table, site, sites).map_err(C::invalid)?);
        }
        Ok(self)
    }

    fn resolve_value(&mut self, schema: &TableSchema) {
        let Some(declaration) = schema.declaration.as_deref() else { return };
        let Some(name) = self.parameter.as_deref() else { return };
        // `pm25` means all channels, even if one of them has that name.
        if declaration.values.iter().any(|value| value.parameter == Term::Constant(parameter_name(name))) {
            return;
        }
        let Some(value) = declaration.values.iter().find(|value| value.column.eq_ignore_ascii_case(name)) else {
            return;
        };
        if let Term::Constant(parameter) = &value.parameter {
            self.parameter = Some(parameter.clone());
            self.channel = self.channel.take().or_else(|| declaration.variant(value).map(str::to_owned));
        }
    }

    /// Returns the [`COLUMNS`] of the matching rules.
    pub async fn list<C: Cluster>(&self, cluster: &C) -> Result<Vec<Vec<String>>, C::Error> {
        let rules = flags::table_name(&self.table);
        let Some(schema) = cluster.schema(&rules)? else {
            return schema_with_views(cluster, &self.table).map(|_| Vec::new());
        };
        let has_channel = has_channel(schema);
        let columns = format!("{}, {} AS channel", COLUMNS[..5].join(", "), channel_sql(has_channel));
        let condition = self.condition(has_channel);
        let order = "site_id, from_utc NULLS FIRST, to_utc, parameter NULLS FIRST, reason, channel NULLS FIRST";
        cluster.run(format!("SELECT {columns} FROM {} WHERE {condition} ORDER BY {order}", identifier(&rules))).await
    }

    /// Removes the matching rules, and returns them.
    ///
    /// # Errors
    /// Fails if there are none.
    pub async fn remove<C: Cluster>(&self, cluster: &C) -> Result<Vec<Vec<String>>, C::Error> {
        let matching = self.list(cluster).await?;
        if matching.is_empty() {
            return Err(C::invalid(format!(
                "no rule has these values; list the rules with `overlay flag {}`",
                self.table
            )));
        }
        let rules = flags::table_name(&self.table);
        let condition = self.condition(cluster.schema(&rules)?.is_some_and(has_channel));
        cluster.run(format!("DELETE FROM {} WHERE {condition}", identifier(&rules))).await?;
        Ok(matching)
    }

    /// Stores the rule, unless an equal one exists.
    ///
    /// # Errors
    /// Fails if the table has no views, lacks the site, its parameter or its channel, or has [`RULES_MAX`] rules.
    pub async fn add<C: Cluster>(&self, cluster: &C) -> Result<Added, C::Error> {
        let [_, _, from, to, ..] = self.values().map(|value| value.unwrap_or_else(|| "NULL::timestamptz".to_owned()));
        let range = match first_row::<3>(cluster.run(format!("SELECT {from}, {to}, {from} >= {to}")).await?) {
            [from, to, is_empty] if is_empty == "true" => {
                return Err(C::invalid(format!(
                    "--to must be later than --from, but the range is from {from} to {to}"
                )));
            }
            [from, to, _] => [("from", from), ("until just before", to)]
                .into_iter()
                .filter(|(_, time)| !time.is_empty())
                .map(|(word, time)| format!(" {word} {time}"))
                .collect::<String>(),
        };
        let (readings, warning) = self.count(cluster, &from, &to).await?;

        let name = flags::table_name(&self.table);
        let rules = identifier(&name);
        match cluster.schema(&name)? {
            Some(schema) => flags::check(schema).map_err(|reason| {
                C::invalid(format!("correct or rename table \"{name}\", which must hold the flags: {reason}"))
            })?,
            None => cluster.create(&name, flags::table()).await?,
        }
        let mut has_channel = cluster.schema(&name)?.is_none_or(has_channel);
        if !has_channel && self.channel.is_some() {
            cluster.run(format!("ALTER TABLE {rules} ADD COLUMN IF NOT EXISTS {} TEXT", flags::CHANNEL)).await?;
            has_channel = true;
        }
        let columns = if has_channel { &COLUMNS[..] } else { &COLUMNS[..5] };
        let absent = columns.iter().zip(self.values()).filter(|(_, value)| value.is_none());
        let is_equal = absent
            .fold(self.condition(has_channel), |condition, (column, _)| format!("{condition} AND {column} IS NULL"));
        let sql = format!("SELECT count(*) >= {RULES_MAX}, count(*) FILTER (WHERE {is_equal}) > 0 FROM {rules}");
        let [is_full, exists] = first_row::<2>(cluster.run(sql).await?).map(|value| value == "true");
        if !exists && is_full {
            return Err(C::invalid(format!("{name} has {RULES_MAX} rules, which is the limit; remove or join some")));
        }
        if !exists {
            let values = self.values().map(|value| value.unwrap_or_else(|| "NULL".to_owned()));
            let values = values[..columns.len()].join(", ");
            cluster.run(format!("INSERT INTO {rules} ({}) VALUES ({values})", columns.join(", "))).await?;
        }
        let state = if exists { "was already in" } else { "is stored in" };
        let site = self.site.as_deref().unwrap_or_default();
        let channel = self.channel.as_ref().map(|channel| format!(" in channel {channel}")).unwrap_or_default();
        let message =
            format!("flagged {} of site {site}{channel}{range}; the rule {state} {name}", plural(readings, "reading"));
        Ok(Added { message, warnings: warning.into_iter().chain(self.other_midnight(cluster).await).collect() })
    }

    /// Returns a warning if the rule has a date that starts at another time than that day of the site in the views.
    async fn other_midnight<C: Cluster>(&self, cluster: &C) -> Option<String> {
        let date = [&self.from, &self.to].into_iter().flatten().find_map(|text| text.parse::<Date>().ok())?;
        let sql = format!(
            "SELECT (extract(epoch FROM local_time) - extract(epoch FROM utc))::int / 60,
                (extract(epoch FROM '{date}'::timestamp) - extract(epoch FROM '{date}'::timestamptz))::int / 60, time_zone
            FROM {} WHERE site_id = {} AND utc BETWEEN '{date}'::date - 1 AND '{date}'::date + 2 LIMIT 1",
            identifier(&format!("{}_hourly", self.table)),
            literal(self.site.as_deref().unwrap_or_default())
        );
        // The rule is stored, so a stored table that hides the view must not fail the command.
        let [site_min, session_min, zone] = first_row::<3>(cluster.run(sql).await.unwrap_or_default());
        let minutes: i32 = site_min.parse().ok().filter(|_| site_min != session_min)?;
        // The days ignore daylight saving time, as these zones do. Their sign is that of POSIX.
        let zone = if minutes % 60 == 0 { format!("Etc/GMT{:+}", -minutes / 60) } else { zone };
        Some(format!(
            "the site's days start at another time; to flag those, remove the rule and add it with --tz {zone}"
        ))
    }

    /// Returns the number of valid readings that the rule covers, and a warning if that is 0.
    async fn count<C: Cluster>(&self, cluster: &C, from: &str, to: &str) -> Result<(u64, Option<String>), C::Error> {
        let table = &self.table;
        let site = self.site.as_deref().unwrap_or_default();
        let readings = self.readings(cluster)?;
        let mut is_covered = is_in_range("start_s", &format!("to_unixtime({from})"), &format!("to_unixtime({to})"));
        if let Some(channel) = self.channel.as_deref().map(literal) {
            is_covered = format!("{is_covered} AND (monitor_id = {channel} OR variant = {channel})");
        }
        let sql = format!(
            "SELECT parameter_name(parameter), count(*) FILTER (WHERE is_valid AND {is_covered}),
                to_timestamp_seconds(min(min(start_s)) OVER ()), to_timestamp_seconds(max(max(start_s)) OVER ())
            FROM ({readings}) AS reading WHERE parameter IS NOT NULL GROUP BY 1 ORDER BY 1"
        );
        let mut rows = cluster.run(sql).await?;
        let [_, _, first, last] = first_row::<4>(rows.clone());
        if rows.is_empty() {
            let listing = format!("overlay sql \"SELECT * FROM {table}_sites\"");
            return Err(C::invalid(format!("table {table} has no site {site:?}; list its sites with `{listing}`")));
        }
        if let Some(parameter) = self.parameter.as_deref().map(parameter_name) {
            let names: Vec<&str> = rows.iter().filter_map(|row| row.first()).map(String::as_str).collect();
            if !names.contains(&parameter.as_str()) {
                return Err(C::invalid(format!(
                    "site {site:?} has no {parameter}; {}",
                    suggestion(&parameter, &names)
                )));
            }
            rows.retain(|row| row.first() == Some(&parameter));
        }
        self.check_channel(cluster, &readings).await?;
        let count = rows.iter().filter_map(|row| row.get(1)?.parse::<u64>().ok()).sum();
        let warning = format!("the range has no valid readings yet; those of site {site} are from {first} to {last}");
        Ok((count, (count == 0).then_some(warning)))
    }

    /// Fails if the rule has a channel that none of the site's `readings` of its parameter has.
    async fn check_channel<C: Cluster>(&self, cluster: &C, readings: &str) -> Result<(), C::Error> {
        let Some(channel) = self.channel.as_deref() else { return Ok(()) };
        let mut sql = format!("SELECT DISTINCT variant, monitor_id FROM ({readings}) AS reading");
        if let Some(parameter) = &self.parameter {
            sql = format!("{sql} WHERE parameter_name(parameter) = {}", literal(&parameter_name(parameter)));
        }
        let rows = cluster.run(sql).await?;
        let mut names: Vec<&str> = rows.iter().flatten().map(String::as_str).filter(|name| !name.is_empty()).collect();
        if names.contains(&channel) {
            return Ok(());
        }
        names.sort_unstable();
        names.dedup();
        let site = self.site.as_deref().unwrap_or_default();
        Err(C::invalid(format!("site {site:?} has no channel {channel:?}; its channels are {}", names.join(", "))))
    }

    /// Returns the query of the readings of the rule's site.
    fn readings<C: Cluster>(&self, cluster: &C) -> Result<String, C::Error> {
        let schema = schema_with_views(cluster, &self.table)?;
        let sites = site::site_tables(cluster, &self.table)?;
        let layout = SqlLayout::new(&self.table, schema, &sites).map_err(C::invalid)?;
        Ok(layout.readings_of(self.site.as_deref().unwrap_or_default()))
    }

    /// Returns the given ones of the [`COLUMNS`] as SQL.
    fn values(&self) -> [Option<String>; 6] {
        let time = |text: &str| format!("{}::timestamptz", literal(text));
        let end = |text: &str| match text.parse::<Date>() {
            Ok(date) => format!("('{date}'::date + 1)::timestamptz"),
            Err(_) => time(text),
        };
        [
            self.site.as_deref().map(literal),
            self.parameter.as_deref().map(|name| literal(&parameter_name(name))),
            self.from.as_deref().map(time),
            self.to.as_deref().map(end),
            self.reason.as_deref().map(literal),
            self.channel.as_deref().map(literal),
        ]
    }

    fn condition(&self, has_channel: bool) -> String {
        let columns =
            ["site_id::text", "parameter_name(parameter)", "from_utc", "to_utc", "reason", channel_sql(has_channel)];
        let given = columns.into_iter().zip(self.values()).filter_map(|(column, value)| Some((column, value?)));
        given.fold("true".to_owned(), |condition, (column, value)| format!("{condition} AND {column} = {value}"))
    }
}

/// Returns whether a table of rules has the optional column for a channel.
fn has_channel(rules: &TableSchema) -> bool {
    rules.columns.iter().any(|column| column.name == flags::CHANNEL)
}

fn channel_sql(has_channel: bool) -> &'static str {
    if has_channel { "channel::text" } else { "NULL::text" }
}

fn first_row<const N: usize>(rows: Vec<Vec<String>>) -> [String; N] {
    let mut cells = rows.into_iter().take(1).flatten();
    std::array::from_fn(|_| cells.next().unwrap_or_default())
}
