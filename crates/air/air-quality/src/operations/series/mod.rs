//! Computes what the console's map and charts show, for a network or for some columns of any table or view.
//!
//! - `parameters` finds the quantities of a table, and `scan` renders their stored readings as SQL.
//! - `selection` aggregates those. The nodes do that in parallel, and for the `overview` from summaries.
//! - `checked` reads the views, which are slower, so each of its requests covers one site or a short time.
//!
//! The value of a period is its mean, unless a column `statistic` names another one. Most results are objects with an array
//! for each column. Their times are milliseconds since 1970, and a missing text is empty.

mod checked;
mod overview;
mod parameters;
mod scan;
mod selection;

use futures::future::try_join;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use serde::Deserialize;
use serde_json::{Value, json};

pub use self::overview::SITES_MAX;
pub(super) use self::overview::days_max;
use self::parameters::{Columns, Parameter};
pub use self::selection::STEPS_MAX;
use self::selection::{LABEL_BYTES_MAX, Period, Selection, Step};
use super::cluster::Cluster;
use super::error::Result;

/// A request for one [`Part`]. Each part ignores the fields that it does not need.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Request {
    part: Part,
    /// The columns to read. Without them, the table must have the air-quality views.
    columns: Option<Columns>,
    /// An item of [`Part::Parameters`]. Its name suffices, but then the table may have to be read once more.
    parameter: Parameter,
    step: Step,
    /// The key of a site of [`Part::Overview`].
    site: String,
    /// The limits of the period, whose end is excluded.
    from_ms: Option<f64>,
    to_ms: Option<f64>,
    /// The greatest age of a present reading.
    age_ms: u32,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Part {
    #[default]
    Parameters,
    /// All sites, and the steps that have readings.
    Overview,
    /// The value of each site in each step of the period. In this list of results, a later row replaces an earlier one.
    Frames,
    /// The last stored reading of each site.
    Latest,
    /// The present checked value of each site.
    Current,
    /// The raw means and the checked hours of the site in the period.
    Readings,
    /// Its days, and its means by hour of the day.
    Patterns,
    /// The names by which a flag can cover only some of its readings.
    Channels,
}

impl Request {
    /// Computes the part. `now_ms` is the Unix time, and `memory_bytes_max` the limit of the node's queries.
    ///
    /// # Errors
    /// Fails if the table lacks the columns, the views or the parameter, or if a result has too many rows.
    pub async fn run(self, cluster: &dyn Cluster, table: &str, now_ms: u64, memory_bytes_max: u64) -> Result<Value> {
        let Request { part, columns, mut parameter, step, site, from_ms, to_ms, age_ms } = self;
        if site.len() > LABEL_BYTES_MAX {
            let message = format!("the site {site:.64} has more than {LABEL_BYTES_MAX} bytes; give it a shorter name");
            return Err(Failure::new(Reason::InvalidQuery, message).into());
        }
        let list = || parameters::list(cluster, table, columns.as_ref());
        if part == Part::Parameters {
            return Ok(json!(list().await?));
        }
        if parameter.parts.is_empty() {
            let Some(found) = list().await?.into_iter().find(|other| other.name == parameter.name) else {
                let message = format!("{table} has no parameter {:.64}; request the part parameters", parameter.name);
                return Err(Failure::new(Reason::InvalidQuery, message).into());
            };
            parameter = found;
        }
        let selection = Selection::new(cluster, table, columns.as_ref(), parameter, step, now_ms)?;
        let period = Period { from_ms, to_ms };
        match part {
            Part::Parameters | Part::Overview => Ok(json!(overview::load(&selection, memory_bytes_max).await?)),
            Part::Frames => frames(&selection, period).await,
            Part::Latest => selection.latest(age_ms).await,
            Part::Current => checked::current(&selection, age_ms).await,
            Part::Readings => readings(&selection, &site, period).await,
            Part::Patterns if columns.is_some() => selection.patterns(&site).await,
            Part::Patterns => checked::patterns(&selection, &site, period).await,
            Part::Channels => checked::channels(&selection, &site, period).await,
        }
    }
}

async fn frames(selection: &Selection<'_>, period: Period) -> Result<Value> {
    let layers = if !selection.shows_stored_means() {
        vec![checked::frames(selection, period, "").await?]
    } else if selection.network.is_none() || selection.step == Step::Minute {
        vec![selection.frames(period).await?]
    } else {
        let (stored, flagged) = try_join(selection.frames(period), checked::flagged_hours(selection, period)).await?;
        vec![stored, flagged]
    };
    Ok(Value::Array(layers))
}

/// Returns `raw` and `hours`. Either is null if it does not apply: the checked hours have their own raw means.
async fn readings(selection: &Selection<'_>, site: &str, period: Period) -> Result<Value> {
    let has_hours = selection.network.is_some() && !selection.parameter.is_daily;
    let has_raw = !has_hours || selection.step == Step::Minute || selection.is_published;
    let raw = async { if has_raw { selection.readings(site, period).await } else { Ok(Value::Null) } };
    let hours = async { if has_hours { checked::hours(selection, site, period).await } else { Ok(Value::Null) } };
    let (raw, hours) = try_join(raw, hours).await?;
    Ok(json!({ "raw": raw, "hours": hours, "is_published": selection.is_published }))
}
