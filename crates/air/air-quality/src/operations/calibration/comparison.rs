//! Pairs the hours of a sensor and a reference for the console, which draws them even if they determine no model.

use overlay_air_rules::HOUR_S;
use overlay_air_rules::calibration::report::format_utc;
use overlay_air_rules::calibration::statistics::{Fit, Metrics};
use overlay_air_rules::names::parameter_name;
use overlay_core::quote::literal;
use serde::{Deserialize, Serialize};

use super::hours::{self, HOURS_MAX, Hour, Window};
use super::reference::distance_sql;
use crate::operations::cluster::Cluster;
use crate::operations::error::Result;
use crate::operations::tables::{Tables, view};

/// The hours to compare.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Choice {
    pub site_id: String,
    pub parameter: String,
    /// A date or a time, in the session time zone unless it states one.
    pub from: Option<String>,
    /// A date, which is included, or a time, which is not.
    pub to: Option<String>,
    pub reference_table: String,
    /// An ID; by default the nearest site, unless the table is the sensor's, whose sites are probably sensors too.
    pub reference_site: Option<String>,
}

/// The agreement of a sensor with a reference. Values are in `unit`.
#[derive(Debug, Default, Serialize)]
pub struct Comparison {
    pub unit: String,
    /// The other sites that measured the parameter in the sensor's period, the nearest first.
    pub candidates: Vec<Candidate>,
    /// The ID of the candidate that was compared, if any.
    pub reference_site: Option<String>,
    /// The usable hours of the sensor, in order of time.
    pub hours: Vec<ComparedHour>,
    /// Whether earlier hours may have been omitted, because there are too many.
    pub is_truncated: bool,
    /// The least-squares line through all pairs but outliers.
    pub fit: Option<Fit>,
    /// The metrics without a calibration, with those that are stored, and with `fit`.
    pub raw: Option<Metrics>,
    pub corrected: Option<Metrics>,
    pub fitted: Option<Metrics>,
}

/// A possible reference.
#[derive(Debug, Serialize, Deserialize)]
pub struct Candidate {
    pub site_id: String,
    pub site_name: Option<String>,
    pub distance_km: Option<f64>,
}

/// The values of one hour.
#[derive(Debug, Serialize)]
pub struct ComparedHour {
    /// The start in seconds since 1970.
    pub utc_s: i64,
    pub raw: f64,
    pub corrected: Option<f64>,
    pub reference: Option<f64>,
}

impl Choice {
    /// Compares the site of a table's network with the reference. The result is empty if it has no usable hour.
    ///
    /// # Errors
    /// Fails if either table has no views, or if the units cannot be converted.
    pub async fn compare(&self, cluster: &dyn Cluster, table: &str) -> Result<Comparison> {
        let network = Tables::find(cluster, table)?.name;
        let parameter = parameter_name(&self.parameter);
        let window = Window::parse(cluster, self.from.as_deref(), self.to.as_deref()).await?;
        let rows = hours::read_latest(cluster, &network, &self.site_id, &parameter, window).await?;
        let (Some(first), Some(last)) = (rows.first(), rows.last()) else { return Ok(Comparison::default()) };
        let period_s = [first.utc_s, last.utc_s + HOUR_S];
        let sensor = hours::sensor(&self.site_id, &parameter, &rows)?;

        let shares_sites = Tables::find(cluster, &self.reference_table)?.name == network;
        let mut candidates: Vec<Candidate> = cluster.rows(self.candidates_sql(&parameter, &rows, period_s)).await?;
        if shares_sites {
            candidates.retain(|candidate| candidate.site_id != self.site_id);
        }
        let chosen = match &self.reference_site {
            Some(site_id) => candidates.iter().find(|candidate| candidate.site_id == *site_id),
            None if self.reference_table == network => None,
            None => candidates.first(),
        };
        let reference_site = chosen.map(|candidate| candidate.site_id.clone());
        let mut reference_rows = Vec::new();
        if let Some(site_id) = &reference_site {
            let window = window.within(period_s[0], period_s[1]);
            reference_rows = hours::read_latest(cluster, &self.reference_table, site_id, &parameter, window).await?;
        }
        let reference = hours::series(&reference_rows, |hour| hour.value, &parameter, &sensor.unit)?;
        let corrected = hours::series(&rows, calibrated_value, &parameter, &sensor.unit)?;

        let pairs = sensor.pairs(&reference);
        let fit = if pairs.is_empty() { None } else { Fit::new(&pairs).ok() };
        let hours = sensor.raw.iter().map(|(&utc_s, &raw)| ComparedHour {
            utc_s,
            raw,
            corrected: corrected.get(&utc_s).copied(),
            reference: reference.get(&utc_s).copied(),
        });
        Ok(Comparison {
            candidates,
            reference_site,
            hours: hours.collect(),
            is_truncated: rows.len().max(reference_rows.len()) > HOURS_MAX,
            fit,
            raw: Metrics::new(&sensor.raw, &reference),
            corrected: Metrics::new(&corrected, &reference),
            fitted: fit.and_then(|fit| Metrics::new(&sensor.corrected(&fit), &reference)),
            unit: sensor.unit,
        })
    }

    fn candidates_sql(&self, parameter: &str, sensor: &[Hour], period_s: [i64; 2]) -> String {
        let [from, to] = period_s.map(format_utc);
        format!(
            "SELECT site_id, site_name, {} AS distance_km FROM {}(skip_lost => true)
            WHERE strpos(',' || parameters::text || ',', {}) > 0
                AND last_utc >= '{from}'::timestamptz AND first_utc < '{to}'::timestamptz
            ORDER BY distance_km NULLS LAST, site_id",
            distance_sql(hours::position(sensor)),
            view(&self.reference_table, "site_states"),
            literal(&format!(",{parameter},")),
        )
    }
}

fn calibrated_value(hour: &Hour) -> Option<f64> {
    if hour.is_calibrated { hour.value } else { None }
}
