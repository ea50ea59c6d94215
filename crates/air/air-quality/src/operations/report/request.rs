//! The options of a report.

use overlay_air_rules::kind::Kind;
use overlay_air_rules::limits::DailyLimit;
use overlay_air_rules::month::Month;
use overlay_air_rules::names::parameter_name;
use overlay_cluster::publications::Publication;
use overlay_core::api::request::Circle;
use overlay_core::jurisdiction::Jurisdiction;

use crate::operations::cluster::Cluster;
use crate::operations::error::{OperationError, Result};
use crate::operations::site;
use crate::operations::tables::{Tables, network_name};

/// The subject of a report.
#[derive(Debug, Clone, Default)]
pub struct Request {
    pub table: String,
    /// If it is empty, the report has every pollutant with a limit.
    pub parameter: String,
    /// The names or IDs of the only sites that count; by default all.
    pub sites: Vec<String>,
    /// The circle in which a site must also be.
    pub near: Option<Circle>,
    /// By default the last month that is over and has a complete day, or else the present one.
    pub month: Option<Month>,
    /// By default those of the jurisdiction, and for a month also WHO's.
    pub limits: Vec<DailyLimit>,
    /// Whether indoor, private and retired sites count too.
    pub has_all_sites: bool,
    /// Whether sites are numbered instead of named, and the reasons of flags are withheld.
    pub is_anonymous: bool,
    /// By default that of the network.
    pub jurisdiction: Option<Jurisdiction>,
    /// The public pages of the cluster, whose grid a map must keep. There is no map if they are unknown.
    pub pages: Option<Vec<Publication>>,
    /// The network's own limits as CSV. Running the request sets them.
    pub own_limits: String,
}

impl Request {
    /// Returns the jurisdiction of a request that has been resolved.
    pub(super) fn jurisdiction(&self) -> Jurisdiction {
        self.jurisdiction.unwrap_or_default()
    }

    /// Replaces the names by those of the views, adds the network's rules, and returns its tables.
    pub(super) async fn resolve<'a>(&mut self, cluster: &'a dyn Cluster) -> Result<Tables<'a>> {
        let tables = Tables::find(cluster, &self.table)?;
        self.table.clone_from(&tables.name);
        self.jurisdiction = self.jurisdiction.or(Some(tables.jurisdiction()));
        self.own_limits = tables.own_limits().to_owned();
        self.parameter = parameter_name(&self.parameter);
        if Kind::of(&self.parameter, "") == Kind::Direction {
            return Err(OperationError::Direction(self.parameter.clone()));
        }
        // The page of a network is not found by the name of an added table.
        if network_name(cluster, &self.table) != self.table {
            self.pages = None;
        }
        for site in &mut self.sites {
            *site = site::resolve(cluster, &self.table, site).await?;
        }
        Ok(tables)
    }
}
