//! Records the kind of each device in `TABLE_calibrations`. Different makes may write the same column, and a reading
//! does not name its sender. The record also outlives the device.

use std::collections::BTreeMap;

use overlay_core::quote::{identifier, literal};
use overlay_core::supporting::CALIBRATIONS;
use serde::Deserialize;

use super::request::Request;
use crate::model::makes::{self, KIND_MODEL};
use crate::operations::calibration::store::Calibration;
use crate::operations::cluster::Cluster;
use crate::operations::error::Result;
use crate::operations::tables::{SupportingTable, network_name};

/// The kinds of the sites that have one.
#[derive(Default)]
pub struct Kinds {
    by_site: BTreeMap<String, String>,
    /// The rows for the devices whose sites had none.
    pub new_rows: Vec<Calibration>,
}

#[derive(Deserialize)]
struct StoredKind {
    site_id: String,
    kind: String,
}

impl Kinds {
    /// Reads the stored kinds, and adds those of the devices at other sites.
    pub async fn read(cluster: &dyn Cluster, request: &Request) -> Result<Kinds> {
        let mut kinds = Kinds::default();
        let stored = SupportingTable::find(cluster, &request.table, CALIBRATIONS)?;
        if stored.exists() && !stored.lacks("make") {
            let sql = format!(
                "SELECT site_id::text AS site_id, max(make::text) AS kind FROM {}
                WHERE lower(model) = '{KIND_MODEL}' AND parameter_name(parameter) = {}
                    AND site_id IS NOT NULL AND make IS NOT NULL GROUP BY 1",
                identifier(&stored.name),
                literal(&request.parameter)
            );
            for StoredKind { site_id, kind } in cluster.rows::<StoredKind>(sql).await? {
                kinds.by_site.insert(site_id, kind);
            }
        }
        for [table, site_id, kind] in &request.devices {
            if network_name(cluster, table) != request.table || kinds.by_site.contains_key(site_id) {
                continue;
            }
            kinds.by_site.insert(site_id.clone(), kind.clone());
            kinds.new_rows.push(Calibration {
                site_id: Some(site_id.clone()),
                parameter: Some(request.parameter.clone()),
                model: Some(KIND_MODEL.to_owned()),
                make: Some(kind.clone()),
                ..Calibration::default()
            });
        }
        Ok(kinds)
    }

    /// Returns the make that the views give a site once [`Self::new_rows`] are stored, given its `present` one.
    pub fn make_of(&self, site_id: &str, present: &str) -> String {
        match self.by_site.get(site_id) {
            Some(kind) => makes::with_kind(present, kind),
            None => present.to_owned(),
        }
    }
}
