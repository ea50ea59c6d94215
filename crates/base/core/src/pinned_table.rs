//! The snapshot of a table that a query reads. The membership builds it, and the engine plans with it.

use std::sync::Arc;

use crate::jurisdiction::Jurisdiction;
use crate::network::Network;
use crate::public_list::PublicList;
use crate::stats::PartitionStats;
use crate::supporting::is_supporting;
use crate::{Date, PartitionId, TableSchema};

/// A partition of the manifest that a query is pinned to.
#[derive(Debug, Clone)]
pub struct PinnedPartition {
    pub id: PartitionId,
    /// The statistics, or `None` if they have not been computed yet.
    pub stats: Option<PartitionStats>,
}

impl PinnedPartition {
    /// Creates a partition of which at most the row count is known. A leaf verifies that count.
    pub fn with_rows(id: PartitionId, rows: Option<u64>) -> PinnedPartition {
        PinnedPartition { id, stats: rows.map(|rows| PartitionStats::new(rows, Vec::new())) }
    }

    /// Returns the row count, if it is known.
    pub fn rows(&self) -> Option<u64> {
        self.stats.as_ref().map(|stats| stats.rows)
    }
}

/// The snapshot of a table that a query is pinned to. Cheap to clone.
#[derive(Debug, Clone)]
pub struct PinnedTable {
    /// The name by which queries refer to the table.
    pub name: Arc<str>,
    /// The name of a [hidden](Self::is_hidden) table or view that other views still read.
    pub supporting_name: Option<Arc<str>>,
    /// The built-in views of a hidden table that queries may read nevertheless.
    pub granted_views: Vec<String>,
    pub schema: TableSchema,
    /// The network of the table, unless that is alone and has no rules.
    pub network: Option<Arc<Network>>,
    /// The public list of that network, if one is stored.
    pub public_list: Option<Arc<PublicList>>,
    /// Whether a range query that names no table reads this one.
    pub is_default: bool,
    /// The version number, if the table was imported.
    pub version: Option<u32>,
    /// The pinned manifest.
    pub partitions: Arc<Vec<PinnedPartition>>,
    /// Placeholders for the days that have no partition. They are pruned like real partitions.
    pub unassigned_days: Arc<Vec<PinnedPartition>>,
    /// The partitions that damage has destroyed, and that describe no site.
    pub lost: Vec<PartitionId>,
}

impl PinnedTable {
    /// Creates a pinned table. Only the time range of an unassigned day is known, so only a time filter can prune it.
    pub fn new(
        name: &str,
        schema: TableSchema,
        partitions: Vec<PinnedPartition>,
        unassigned: impl IntoIterator<Item = Date>,
    ) -> PinnedTable {
        let placeholder = |date: Date| PinnedPartition {
            id: PartitionId { date, digest: 0 },
            stats: Some(PartitionStats::for_date(date)),
        };
        let unassigned_days = Arc::new(unassigned.into_iter().map(placeholder).collect());
        PinnedTable {
            name: name.into(),
            supporting_name: None,
            granted_views: Vec::new(),
            schema,
            network: None,
            public_list: None,
            is_default: false,
            version: None,
            partitions: Arc::new(partitions),
            unassigned_days,
            lost: Vec::new(),
        }
    }

    /// Returns the jurisdiction of the table's network.
    pub fn jurisdiction(&self) -> Jurisdiction {
        self.network.as_ref().map(|network| network.rules.jurisdiction()).unwrap_or_default()
    }

    /// Returns the total rows of the partitions that have statistics.
    pub fn rows(&self) -> u64 {
        self.partitions.iter().filter_map(PinnedPartition::rows).sum()
    }

    /// Returns whether this is a placeholder without a name, which queries can neither list nor read.
    pub fn is_hidden(&self) -> bool {
        self.name.is_empty()
    }

    /// Returns the table as the query of a stored view sees it: under its supporting name, if it has one.
    pub fn revealed(&self) -> PinnedTable {
        let name = Arc::clone(self.supporting_name.as_ref().unwrap_or(&self.name));
        PinnedTable { name, ..self.clone() }
    }

    /// Returns whether this is the current version of a table that is visible and stores rows.
    pub fn is_current_table(&self) -> bool {
        !self.is_hidden() && !self.name.contains('@') && !self.schema.is_view()
    }
}

/// Returns whether lists of tables show this one. They omit versions such as `NAME@2` and supporting tables, which can
/// still be read and described.
pub fn is_listed(name: &str, schema: &TableSchema) -> bool {
    let is_version = name.split_once('@').is_some_and(|(_, version)| version.parse::<u32>().is_ok());
    !is_version && !is_supporting(name, schema)
}
