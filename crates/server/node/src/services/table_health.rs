//! Counts the missing and under-replicated partitions of each table, and those that await compaction.
//!
//! Counting visits every partition. It therefore runs outside the membership lock, and only if the catalog or the
//! replicas have changed.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use overlay_cluster::routing::Replicas;
use overlay_core::api::metrics::TableMetrics;
use overlay_core::{PartitionId, Team};
use overlay_membership::Membership;
use overlay_membership::catalog_snapshot::CatalogSnapshot;
use parking_lot::Mutex;

/// A cache of the metrics of all tables.
#[derive(Default)]
pub struct TableHealth(Mutex<Counted>);

#[derive(Default)]
struct Counted {
    /// Also identifies the members, because the catalog is rebuilt when they change.
    catalog: Weak<CatalogSnapshot>,
    /// The sorted partitions of each reachable node.
    served: Vec<Arc<Vec<PartitionId>>>,
    tables: Vec<TableMetrics>,
}

impl TableHealth {
    /// Returns the metrics of the current version of each table.
    pub fn metrics(&self, membership: &Membership, catalog: &Arc<CatalogSnapshot>) -> Vec<TableMetrics> {
        let served: Vec<_> = membership.with_announcements(|announcements| {
            let reachable = announcements.iter().filter(|peer| announcements.is_reachable(&peer.origin));
            reachable.map(|peer| Arc::clone(&peer.loaded_partitions)).collect()
        });
        let mut counted = self.0.lock();
        if !counted.catalog.ptr_eq(&Arc::downgrade(catalog)) || counted.served != served {
            let tables = count(catalog, &served, &replicas_wanted(membership), membership);
            *counted = Counted { catalog: Arc::downgrade(catalog), served, tables };
        }
        counted.tables.clone()
    }
}

/// Returns how many replicas the partitions of each team, or of no team, have while all members are alive. The
/// placement cannot tell, because it settles for fewer replicas when too few members remain.
fn replicas_wanted(membership: &Membership) -> BTreeMap<Option<Team>, usize> {
    let limit = match membership.config().effective_replicas(&membership.joined_nodes()) {
        Replicas::Count(count) => count as usize,
        Replicas::All => usize::MAX,
    };
    let mut wanted = BTreeMap::new();
    for owner in membership.topology().data_members().into_values().flat_map(|team| [Some(team), None]) {
        let replicas = wanted.entry(owner).or_insert(0);
        *replicas = limit.min(*replicas + 1);
    }
    wanted
}

fn count(
    catalog: &CatalogSnapshot,
    served: &[Arc<Vec<PartitionId>>],
    wanted: &BTreeMap<Option<Team>, usize>,
    membership: &Membership,
) -> Vec<TableMetrics> {
    let imported = membership.catalog().current();
    let teams = membership.config().team_ranges();
    let mut replicas: Vec<&PartitionId> = served.iter().flat_map(|ids| ids.iter()).collect();
    // The stable sort merges the nodes' sorted lists.
    replicas.sort();
    let tables = catalog.tables().iter().zip(catalog.partitions_by_table());
    let current = tables.filter(|(table, _)| table.is_current_table());
    let metrics = current.map(|(table, table_partitions)| {
        let mut metrics = TableMetrics { table: table.name.to_string(), ..TableMetrics::default() };
        if table.version.is_some() {
            let jobs = imported.compaction_jobs(&table.name, &teams);
            metrics.compaction_debt = jobs.iter().map(|job| job.inputs.len() as u64).sum();
        }
        let gaps = catalog.gaps().iter().filter(|(table_id, _)| catalog.table_name(*table_id) == metrics.table);
        metrics.partitions_missing = gaps.count() as u64;
        let mut newest_s = None;
        for (id, entry) in &table_partitions.partitions {
            let first = replicas.partition_point(|replica| *replica < id);
            let found = replicas[first..].iter().take_while(|replica| **replica == id).count();
            metrics.partitions += 1;
            metrics.partitions_missing += u64::from(found == 0);
            metrics.partitions_under_replicated +=
                u64::from(found > 0 && wanted.get(&entry.team).is_some_and(|wanted| found < *wanted));
            let bounds = entry.partition.stats.as_ref().and_then(|stats| stats.time_bounds(&table.schema));
            newest_s = newest_s.max(bounds.map(|bounds| bounds.max));
        }
        TableMetrics { newest_timestamp_ms: newest_s.map(|seconds| seconds as f64 * 1e3), ..metrics }
    });
    metrics.collect()
}
