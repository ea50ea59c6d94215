//! Remedies the faults of sensors with flags: uses one of two channels, and notes a repair.

use overlay_air_rules::checks::is_particles;
use overlay_air_rules::names::parameter_name;
use overlay_core::quote::{identifier, literal};
use overlay_core::supporting::FLAGS;
use serde::Deserialize;

use super::cluster::Cluster;
use super::error::{OperationError, Result};
use super::flag::{self, Matching, REPAIR, Rule, Series};
use super::tables::{SupportingTable, Tables, constant};
use crate::views::site_readings::Channel;

/// The maximum length of the note of a repair. Every node holds all notes in memory.
const NOTE_BYTES_MAX: usize = 2000;

/// The decision to use only one channel of a sensor.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChannelChoice {
    site_id: String,
    /// The parameter with the fault. One size of particles stands for all, because one counter measures them.
    parameter: String,
    /// The channel that works.
    channel: Channel,
    /// The start of the fault, as [`Rule::from_utc`].
    from_utc: Option<String>,
}

impl ChannelChoice {
    /// Flags the other channel until further notice, in one statement. Returns the rules that are new.
    ///
    /// # Errors
    /// Fails if the site has no such channel, if the chosen one is flagged without an end, or if
    /// the network has too many rules.
    pub async fn store(&self, cluster: &dyn Cluster, table: &str) -> Result<Vec<Rule>> {
        let tables = Tables::find(cluster, table)?;
        let parameter = parameter_name(&self.parameter);
        let failed = if self.channel == Channel::A { Channel::B } else { Channel::A };
        let site = Rule { site_id: Some(self.site_id.clone()), from_utc: self.from_utc.clone(), ..Rule::default() };
        let mut open = flag::covering(cluster, table, Some(&parameter), site.site_id.clone()).await?;
        open.retain(|rule| rule.to_utc.is_none() && rule.channel.is_some());
        let mut rules = Vec::new();
        for series in site.series(cluster, &tables).await? {
            let is_affected =
                series.parameter == parameter || (is_particles(&series.parameter) && is_particles(&parameter));
            let chosen = channel_name(&tables, &series, self.channel);
            if is_affected && open.iter().any(|rule| rule.channel == chosen) {
                return Err(OperationError::FlaggedChannel(self.site_id.clone()));
            }
            let rule = Rule {
                channel: channel_name(&tables, &series, failed),
                parameter: Some(series.parameter),
                reason: Some(format!("channel {failed:?} failed")),
                ..site.clone()
            };
            if is_affected && rule.channel.is_some() && !rules.contains(&rule) {
                rules.push(rule);
            }
        }
        if rules.is_empty() {
            return Err(OperationError::OneChannel { site: self.site_id.clone(), parameter });
        }
        flag::insert_new(cluster, table, rules).await
    }
}

/// Returns the name by which a rule selects `series`, if that is the channel `wanted` of a pair.
fn channel_name(tables: &Tables<'_>, series: &Series, wanted: Channel) -> Option<String> {
    for member in &tables.members {
        for (index, value) in member.layout.values.iter().enumerate() {
            let Some(first) = value.first_channel else { continue };
            let channel = if first == index { Channel::A } else { Channel::B };
            if channel == wanted && value.variant.as_ref().and_then(constant) == series.variant {
                return series.variant.clone();
            }
        }
    }
    series.monitor_id.clone().filter(|monitor| monitor.ends_with(wanted.monitor_suffix()))
}

/// The note that a sensor was repaired.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Repair {
    pub site_id: String,
    /// The description of the repair. It is never published.
    pub note: String,
    /// A date or a time, in the session time zone unless it states one; by default now.
    pub at: Option<String>,
    /// Whether the site's open-ended flags stay open, because a fault remains.
    #[serde(default)]
    pub keeps_flags: bool,
}

impl Repair {
    /// Stores the note, and ends the site's earlier flags that have no end. Returns the number of those.
    ///
    /// # Errors
    /// Fails if the site has no readings, if the note is too long, if the time is malformed, or if
    /// the network has too many rules.
    pub async fn store(&self, cluster: &dyn Cluster, table: &str) -> Result<u64> {
        if self.note.len() > NOTE_BYTES_MAX {
            return Err(OperationError::LongNote { bytes: self.note.len(), max: NOTE_BYTES_MAX });
        }
        let tables = Tables::find(cluster, table)?;
        let site = Rule { site_id: Some(self.site_id.clone()), ..Rule::default() };
        site.series(cluster, &tables).await?;
        let time = self.at.as_deref().map_or("date_trunc('second', now())".to_owned(), flag::start_sql);
        let at: String = cluster.value(format!("SELECT {time}")).await?.unwrap_or_default();
        let note = Rule {
            from_utc: Some(at.clone()),
            to_utc: Some(at.clone()),
            reason: Some(self.note.clone()),
            action: Some(REPAIR.to_owned()),
            ..site.clone()
        };
        flag::insert_new(cluster, table, vec![note]).await?;

        let rules = SupportingTable::find(cluster, table, FLAGS)?;
        if self.keeps_flags || !rules.exists() {
            return Ok(0);
        }
        let name = identifier(&rules.name);
        let is_open = format!(
            "{} AND to_utc IS NULL AND {} IS NULL AND (from_utc IS NULL OR {} < {})",
            site.condition(&rules, Matching::GivenValues),
            rules.cast("action", "text"),
            rules.instant("from_utc"),
            flag::start_sql(&at),
        );
        let count = cluster.count(&format!("{name} WHERE {is_open}")).await?;
        if count > 0 {
            cluster.execute(format!("UPDATE {name} SET to_utc = {} WHERE {is_open}", literal(&at))).await?;
        }
        Ok(count)
    }
}
