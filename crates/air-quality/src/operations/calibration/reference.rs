//! Finds the reference for a sensor: the named site, or the nearest agency monitor that has data in the period.

use overlay_air_rules::calibration::report::{PAIRS_MIN, Reference};
use overlay_core::TableSchema;

use super::hours::{Window, checked_view, number};
use super::{Request, non_empty};
use crate::model::layout::has_views;
use crate::operations::cluster::{Cluster, schema_with_views};
use crate::operations::site;
use crate::sql_text::literal;

/// The distance beyond which a reference causes a warning. It is the largest extent of the neighbourhood scale, on which
/// most monitors represent the air (40 CFR 58, appendix D, 1.2).
const FAR_KM: f64 = 4.0;

/// The search for the reference of one sensor.
pub struct Search<'a> {
    pub request: &'a Request,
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
    pub async fn run<C: Cluster>(&self, cluster: &C, warnings: &mut Vec<String>) -> Result<Reference, C::Error> {
        let candidates = match &self.request.reference {
            Some(name) => self.named(cluster, name).await?,
            None => self.agencies(cluster, warnings).await,
        };
        if candidates.is_empty() {
            let subject = match &self.request.reference {
                Some(name) => format!("the reference {name} has no other site with"),
                None => "no agency monitor has".to_owned(),
            };
            return Err(C::invalid(format!(
                "{subject} at least {} usable hours of {} in the sensor's period, {}; import a monitor's data for that \
                 period, or name a reference with --reference TABLE:SITE",
                2 * PAIRS_MIN,
                self.parameter,
                self.window
            )));
        }
        let reference = nearest(candidates).map_err(|mut message| {
            if self.position.is_none() {
                let table = &self.request.table;
                message += &format!(", or place the sensor with `overlay site {table} SITE --position LAT,LON`");
            }
            C::invalid(message)
        })?;
        match reference.distance_km {
            Some(km) if km > FAR_KM => {
                warnings.push(format!("the reference is {km:.1} km away, so it may measure other air"));
            }
            Some(_) => {}
            None => warnings.push("the distance to the reference is unknown, because a site lacks coordinates".into()),
        }
        if !reference.is_agency {
            warnings.push("the reference is not an agency's monitor; if it is, declare it with --checked".into());
        }
        Ok(reference)
    }

    /// Returns the candidates for `TABLE` or `TABLE:SITE`.
    async fn named<C: Cluster>(&self, cluster: &C, name: &str) -> Result<Vec<Reference>, C::Error> {
        let (table, site) = name.split_once(':').map_or((name, None), |(table, site)| (table, Some(site)));
        schema_with_views(cluster, table)?;
        let Some(site) = site else { return self.candidates(cluster, table, "true").await };
        let site_id = site::resolve(cluster, table, site).await?;
        if table == self.request.table && self.own_sites.contains(&site_id) {
            return Err(C::invalid(format!("site {site_id} cannot be its own reference; name another one")));
        }
        self.candidates(cluster, table, &format!("site_id = {}", literal(&site_id))).await
    }

    /// Returns the candidates of all tables. A table that fails must not prevent the use of the others.
    async fn agencies<C: Cluster>(&self, cluster: &C, warnings: &mut Vec<String>) -> Vec<Reference> {
        let mut candidates = Vec::new();
        for table in &self.request.tables {
            if !matches!(cluster.schema(table), Ok(Some(schema)) if may_have_agency_data(schema)) {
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
    async fn candidates<C: Cluster>(
        &self,
        cluster: &C,
        table: &str,
        condition: &str,
    ) -> Result<Vec<Reference>, C::Error> {
        let distance = match self.position {
            Some((latitude, longitude)) => {
                format!("distance_km(latitude, longitude, '{latitude}'::float8, '{longitude}'::float8)")
            }
            None => "NULL::float8".to_owned(),
        };
        let mut condition = format!("{condition} AND {}", self.window.condition());
        if table == self.request.table {
            let own_sites: Vec<String> = self.own_sites.iter().map(|site| literal(site)).collect();
            condition += &format!(" AND site_id NOT IN ({})", own_sites.join(", "));
        }
        let sql = format!(
            "SELECT site_id, max(site_name::text) AS name, min({distance}) AS km, bool_or(is_agency) AS of_agency
            FROM {} WHERE parameter = {} AND {condition} AND value IS NOT NULL
            GROUP BY site_id HAVING count(*) >= {} ORDER BY of_agency DESC, km NULLS LAST, site_id LIMIT 2",
            checked_view(table),
            literal(self.parameter),
            2 * PAIRS_MIN
        );
        let mut candidates = Vec::new();
        for row in cluster.run(sql).await? {
            if let [site_id, name, km, is_agency] = row.as_slice() {
                candidates.push(Reference {
                    table: table.to_owned(),
                    site_id: site_id.clone(),
                    site_name: non_empty(name),
                    distance_km: number(km),
                    is_agency: is_agency == "true",
                });
            }
        }
        Ok(candidates)
    }
}

fn may_have_agency_data(schema: &TableSchema) -> bool {
    match &schema.declaration {
        Some(declaration) => declaration.is_checked,
        None => has_views(schema),
    }
}

/// Returns the only candidate or the nearest one. If any is an agency's, the others are ignored.
fn nearest(mut candidates: Vec<Reference>) -> Result<Reference, String> {
    if candidates.iter().any(|candidate| candidate.is_agency) {
        candidates.retain(|candidate| candidate.is_agency);
    }
    if candidates.len() > 1 {
        candidates.retain(|candidate| candidate.distance_km.is_some());
    }
    candidates.sort_by(|left, right| left.distance_km.unwrap_or(0.0).total_cmp(&right.distance_km.unwrap_or(0.0)));
    candidates.into_iter().next().ok_or_else(|| {
        "the nearest reference is unknown, because the sites lack coordinates; name one with --reference TABLE:SITE"
            .to_owned()
    })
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
        nearest(candidates.collect()).ok().map(|reference| reference.site_id)
    }

    #[test]
    fn prefers_the_nearest_agency_and_does_not_guess() {
        let sites = [("a", None, true), ("b", Some(9.0), true), ("c", Some(0.0), false), ("d", Some(2.0), true)];
        assert_eq!(choose(&sites).as_deref(), Some("d"));
        assert_eq!(choose(&[("a", None, false)]).as_deref(), Some("a"));
        assert_eq!(choose(&[("a", None, true), ("b", None, true)]), None);
    }
}
