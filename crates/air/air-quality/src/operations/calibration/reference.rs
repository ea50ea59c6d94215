//! Finds the reference for a sensor: the named site, or the nearest agency monitor that has data in the period.

use overlay_air_rules::calibration::report::{FAR_KM, PAIRS_MIN, Reference};
use overlay_core::quote::literal;

use super::hours::Window;
use crate::operations::cluster::Cluster;
use crate::operations::error::{OperationError, Result};
use crate::operations::site;
use crate::operations::tables::{Tables, network_name, view};

/// The search for the reference of one sensor.
pub struct Search<'a> {
    /// The sensor's network.
    pub network: &'a str,
    /// `TABLE` or `TABLE:SITE`, if the user has named the reference.
    pub named: Option<&'a str>,
    pub parameter: &'a str,
    /// The IDs of the sites that are being calibrated, which are never a reference.
    pub own_sites: &'a [String],
    /// The sensor's latitude and longitude.
    pub position: Option<(f64, f64)>,
    /// The period of the sensor's hours.
    pub window: Window,
}

impl Search<'_> {
    /// Returns the reference, and adds to `warnings` the reasons to doubt it.
    ///
    /// # Errors
    /// Fails if no site qualifies, or if several do and their distances are unknown.
    pub async fn run(&self, cluster: &dyn Cluster, warnings: &mut Vec<String>) -> Result<Reference> {
        let candidates = match self.named {
            Some(name) => self.named(cluster, name).await?,
            None => self.agencies(cluster, warnings).await,
        };
        if candidates.is_empty() {
            return Err(OperationError::NoReference {
                named: self.named.map(str::to_owned),
                parameter: self.parameter.to_owned(),
                period: self.window.to_string(),
            });
        }
        let reference = match nearest(candidates) {
            Some(reference) => reference,
            None if self.position.is_some() => return Err(OperationError::UnplacedReferences),
            None => return Err(OperationError::UnplacedSensor { table: self.network.to_owned() }),
        };
        match reference.distance_km {
            Some(km) if km > FAR_KM => {
                warnings.push(format!("the reference is {km:.1} km away, so it may measure other air"));
            }
            Some(_) => {}
            None => warnings.push("the distance to the reference is unknown, because a site lacks coordinates".into()),
        }
        if !reference.is_agency {
            warnings.push("the reference is not an agency's monitor".into());
        }
        Ok(reference)
    }

    /// Returns the candidates for `TABLE` or `TABLE:SITE`.
    async fn named(&self, cluster: &dyn Cluster, name: &str) -> Result<Vec<Reference>> {
        let (table, site) = name.split_once(':').map_or((name, None), |(table, site)| (table, Some(site)));
        Tables::find(cluster, table)?;
        let Some(site) = site else { return self.candidates(cluster, table, "true").await };
        let site_id = site::resolve(cluster, table, site).await?;
        if network_name(cluster, table) == self.network && self.own_sites.contains(&site_id) {
            return Err(OperationError::OwnReference(site_id));
        }
        self.candidates(cluster, table, &format!("site_id = {}", literal(&site_id))).await
    }

    /// Returns the candidates of all networks. One that fails must not prevent the use of the others.
    async fn agencies(&self, cluster: &dyn Cluster, warnings: &mut Vec<String>) -> Vec<Reference> {
        let mut candidates = Vec::new();
        for table in cluster.table_names() {
            if !Tables::find(cluster, table).is_ok_and(|tables| tables.name == table && tables.may_have_monitors()) {
                continue;
            }
            match self.candidates(cluster, table, "is_agency").await {
                Ok(found) => candidates.extend(found),
                Err(_) => warnings.push(format!("table {table} could not be searched; --reference {table} shows why")),
            }
        }
        candidates
    }

    /// Returns the best two sites of a table that satisfy a SQL condition. The second shows that there is a choice.
    async fn candidates(&self, cluster: &dyn Cluster, table: &str, condition: &str) -> Result<Vec<Reference>> {
        let distance = distance_sql(self.position);
        let mut condition = format!("{condition} AND {}", self.window.condition());
        if network_name(cluster, table) == self.network {
            let own_sites: Vec<String> = self.own_sites.iter().map(|site| literal(site)).collect();
            condition += &format!(" AND site_id NOT IN ({})", own_sites.join(", "));
        }
        let sql = format!(
            r#"SELECT {} AS "table", site_id, max(site_name::text) AS site_name, min({distance}) AS distance_km,
                bool_or(is_agency) AS is_agency
            FROM {} WHERE parameter = {} AND {condition} AND value IS NOT NULL
            GROUP BY site_id HAVING count(*) >= {} ORDER BY 5 DESC, distance_km NULLS LAST, site_id LIMIT 2"#,
            literal(table),
            view(table, "checked"),
            literal(self.parameter),
            2 * PAIRS_MIN
        );
        cluster.rows(sql).await
    }
}

/// Returns the SQL for the kilometres between a row of a view and a position, which is NULL if either is unknown.
pub fn distance_sql(position: Option<(f64, f64)>) -> String {
    match position {
        Some((north, east)) => format!("distance_km(latitude, longitude, '{north}'::float8, '{east}'::float8)"),
        None => "NULL::float8".to_owned(),
    }
}

/// Returns the only candidate or the nearest one. If any is an agency's, the others are ignored.
fn nearest(mut candidates: Vec<Reference>) -> Option<Reference> {
    if candidates.iter().any(|candidate| candidate.is_agency) {
        candidates.retain(|candidate| candidate.is_agency);
    }
    if candidates.len() > 1 {
        candidates.retain(|candidate| candidate.distance_km.is_some());
    }
    candidates.sort_by(|left, right| left.distance_km.unwrap_or(0.0).total_cmp(&right.distance_km.unwrap_or(0.0)));
    candidates.into_iter().next()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(sites: &[(&str, Option<f64>, bool)]) -> Option<String> {
        let candidates = sites.iter().map(|&(site_id, distance_km, is_agency)| Reference {
            site_id: site_id.to_owned(),
            distance_km,
            is_agency,
            ..Reference::default()
        });
        nearest(candidates.collect()).map(|reference| reference.site_id)
    }

    #[test]
    fn prefers_the_nearest_agency_and_does_not_guess() {
        let sites = [("a", None, true), ("b", Some(9.0), true), ("c", Some(0.0), false), ("d", Some(2.0), true)];
        assert_eq!(choose(&sites).as_deref(), Some("d"));
        assert_eq!(choose(&[("a", None, false)]).as_deref(), Some("a"));
        assert_eq!(choose(&[("a", None, true), ("b", None, true)]), None);
    }
}
