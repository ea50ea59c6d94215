//! Issues the tickets of a direct read, in which other engines fetch rows from the replica nodes in parallel.
//!
//! A ticket contains the statement, some partitions of one table version, and the share to bill. It is signed with the
//! cluster key, so no node keeps state for it. A partition's id is a digest of its rows, so a ticket always yields the
//! same rows. [`super::direct_read`] serves it.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use datafusion::datasource::memory::MemorySourceConfig;
use overlay_cluster::routing::TableId;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::pinned_table::{PinnedPartition, PinnedTable};
use overlay_core::{NodeId, PartitionId, TableSchema, Team};
use overlay_engine::exchange::leaf_reader::QueryContext;
use overlay_frontend::direct_read::{Endpoint, endpoints_to_batch};
use overlay_host::os;
use overlay_membership::context::NodeContext;
use overlay_sql::table_references::TableReferences;
use overlay_transport::cluster_key::ClusterKey;
use serde::{Deserialize, Serialize};

use super::planner::ReadyPlan;

/// How long a ticket is valid, and how long one read may take. Engines read lazily and repeat failed tasks.
pub const TICKET_LIFETIME: Duration = Duration::from_secs(3600);

/// The most partitions per ticket, at about 55 bytes each. A ticket must fit in a request.
const PARTITIONS_MAX: usize = 1000;

/// Tickets cover more rows than requested if there would be more than about this many.
const TICKETS_TARGET_MAX: u64 = 512;

/// The permission to run a statement on some partitions.
#[derive(Debug, Serialize, Deserialize)]
pub struct Ticket {
    pub sql: String,
    pub time_zone: String,
    pub table: String,
    pub schema: TableSchema,
    /// The partitions, with their row counts if known.
    pub partitions: Vec<(PartitionId, Option<u64>)>,
    pub query: String,
    pub team: Option<Team>,
    pub client: u64,
    pub weight: u32,
    /// The Unix time from which the ticket is rejected.
    pub expires_at_s: u64,
    /// The reason why the table version is possibly stale.
    pub stale: Option<String>,
}

impl Ticket {
    fn sign(&self, key: &ClusterKey) -> String {
        key.sign_ticket(&serde_json::to_string(self).expect("a ticket has no maps"))
    }

    /// Parses a signed ticket.
    ///
    /// # Errors
    /// `TICKET` if it was changed, is from another cluster, or has expired by the Unix time `now`.
    pub fn verify(signed: &str, key: &ClusterKey, now: Duration) -> Result<Ticket, Failure> {
        let ticket = key.verify_ticket(signed).and_then(|json| serde_json::from_str::<Ticket>(json).ok());
        let message = match ticket {
            Some(ticket) if now.as_secs() < ticket.expires_at_s => return Ok(ticket),
            Some(ticket) => format!("the ticket expired {} s ago", now.as_secs() - ticket.expires_at_s),
            None => "the ticket was changed, or was not signed with this cluster's current key".to_owned(),
        };
        Err(Failure::new(Reason::InvalidTicket, message))
    }
}

/// Replaces the plan of a statement with one that returns its endpoints, each for about `rows` stored rows.
///
/// # Errors
/// `SQL_REFUSED` unless the statement only filters and projects, and `MISSING_PARTITIONS` if one has no live replica.
pub fn issue(
    node: &NodeContext,
    key: &ClusterKey,
    spec: &QuerySpec,
    rows: u64,
    stale: Option<String>,
    ready: ReadyPlan,
) -> Result<ReadyPlan, Failure> {
    let ReadyPlan { snapshot, context, plan, planning_time } = ready;
    let eligible = match &spec.kind {
        QueryKind::Sql(sql) if plan.is_row_wise() && plan.is_repeatable => Some(sql).zip(only_table(sql, &context)),
        _ => None,
    };
    let Some((sql, table)) = eligible else {
        let message = "a direct read can only filter and project one table; remove any view, join, aggregate, window, \
            ORDER BY, LIMIT, now() or random(), or run the statement as an ordinary query";
        return Err(node.fail(Reason::SqlRejected, message));
    };
    if spec.allow_partial {
        return Err(
            node.fail(Reason::InvalidQuery, "a direct read cannot report a partial result; turn allow-partial off")
        );
    }
    let rows = rows.max(snapshot.total_rows(&plan.partitions, &context.coverage.table_ids()) / TICKETS_TARGET_MAX);
    let mut endpoints = Vec::new();
    for (mut nodes, partitions) in by_replica_nodes(node, &context, table, &plan.partitions)? {
        for group in groups(&partitions, rows) {
            let ticket = Ticket {
                sql: sql.clone(),
                time_zone: spec.time_zone.name().to_owned(),
                table: table.name.to_string(),
                schema: table.schema.clone(),
                partitions: group.iter().map(|partition| (partition.id, partition.rows())).collect(),
                query: context.query.to_string(),
                team: context.team.clone(),
                client: context.client,
                weight: context.weight,
                expires_at_s: (os::unix_time() + TICKET_LIFETIME).as_secs(),
                stale: stale.clone(),
            };
            // Clients try the addresses in order.
            let first = endpoints.len() % nodes.len();
            nodes.sort();
            nodes.rotate_left(first);
            let addresses = nodes.iter().filter_map(|id| node.membership.dial_address(id)).collect();
            endpoints.push(Endpoint { ticket: ticket.sign(key), addresses });
        }
    }
    node.membership.catalog().hold_snapshot(Arc::clone(&snapshot.catalog));
    let batch = endpoints_to_batch(&endpoints, &plan.schema())?;
    let schema = batch.schema();
    let statement = Arc::clone(plan.root());
    let root = MemorySourceConfig::try_new_exec(&[vec![batch]], Arc::clone(&schema), None);
    let mut plan = plan.with_root(root.map_err(|error| node.fail(Reason::Plan, error.to_string()))?, statement, schema);
    (plan.is_repeatable, plan.partitions) = (false, Vec::new());
    let context = Arc::new(QueryContext { coverage: Arc::default(), ..QueryContext::clone(&context) });
    Ok(ReadyPlan { snapshot, context, plan, planning_time })
}

/// Returns the table of the statement, unless it names none, several, a stored view, or a view of a hidden table.
fn only_table<'a>(sql: &str, context: &'a QueryContext) -> Option<&'a PinnedTable> {
    let references = TableReferences::of(sql).ok()?;
    let scanned = context.coverage.table_ids();
    let is_named = |table: &PinnedTable| references.names.contains(&*table.name);
    let mut tables = TableId::enumerate(&context.tables).filter(|(id, table)| scanned.contains(id) || is_named(table));
    let (_, table) = tables.next()?;
    (tables.next().is_none() && !table.schema.is_view() && !table.is_hidden()).then_some(table)
}

/// Sorts the partitions by the live nodes that store them. If there are none, this node serves the empty result.
fn by_replica_nodes<'a>(
    node: &NodeContext,
    context: &QueryContext,
    table: &'a PinnedTable,
    ids: &[PartitionId],
) -> Result<BTreeMap<Vec<NodeId>, Vec<&'a PinnedPartition>>, Failure> {
    let snapshot = context.cluster.snapshot();
    let ids = HashSet::<_>::from_iter(ids);
    let mut lists: BTreeMap<Vec<NodeId>, Vec<_>> = BTreeMap::new();
    for partition in table.partitions.iter().filter(|partition| ids.contains(&partition.id)) {
        let nodes =
            snapshot.nodes.iter().filter(|(_, view)| view.is_alive && view.loaded_partitions.contains(&partition.id));
        lists.entry(nodes.map(|(id, _)| id.clone()).collect()).or_default().push(partition);
    }
    if let Some(missing) = lists.get(&Vec::new()) {
        let label = |partition: &&PinnedPartition| partition.id.span_label(partition.stats.as_ref(), &table.schema);
        let dates: Vec<String> = missing.iter().map(label).collect();
        let failure = node.fail(Reason::MissingPartitions, format!("no live node stores {}", dates.join(" ")));
        return Err(Failure { dates, ..failure });
    }
    Ok(if lists.is_empty() { [(vec![node.me().clone()], Vec::new())].into() } else { lists })
}

/// Divides `partitions` into at least one group. A group ends once it has `rows` rows.
fn groups<'a>(partitions: &[&'a PinnedPartition], rows: u64) -> Vec<Vec<&'a PinnedPartition>> {
    let mut groups = Vec::new();
    let mut group = Vec::new();
    let mut group_rows = 0;
    for partition in partitions {
        if !group.is_empty() && group_rows >= rows || group.len() == PARTITIONS_MAX {
            groups.push(std::mem::take(&mut group));
            group_rows = 0;
        }
        group.push(*partition);
        group_rows += partition.rows().unwrap_or(0);
    }
    groups.push(group);
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticket_is_valid_only_unchanged_in_its_cluster_and_until_it_expires() {
        let [key, other_key] = ["a", "b"].map(|digit| ClusterKey::parse(&digit.repeat(64)).unwrap());
        let schema = overlay_core::observations::table();
        let team = Some("green".into());
        let ticket = Ticket {
            sql: Default::default(),
            time_zone: Default::default(),
            table: Default::default(),
            schema,
            partitions: Default::default(),
            query: Default::default(),
            team,
            client: Default::default(),
            weight: Default::default(),
            expires_at_s: 100,
            stale: None,
        };
        let is_valid = |signed: &str, key, now| Ticket::verify(signed, key, Duration::from_secs(now)).is_ok();
        let signed = ticket.sign(&key);
        assert!(is_valid(&signed, &key, 99));
        assert!(!is_valid(&signed, &key, 100));
        assert!(!is_valid(&signed, &other_key, 99));
        assert!(!is_valid(&signed.replace("green", "pink"), &key, 99));
    }

    #[test]
    fn groups_end_at_their_rows_or_at_the_partition_limit() {
        let partition =
            PinnedPartition::with_rows(PartitionId { date: "20200810".parse().unwrap(), digest: 1 }, Some(10));
        let sizes = |count, rows| Vec::from_iter(groups(&vec![&partition; count], rows).iter().map(Vec::len));
        assert_eq!(sizes(0, 1), [0]);
        assert_eq!(sizes(5, 20), [2, 2, 1]);
        assert_eq!(sizes(1001, u64::MAX), [1000, 1]);
    }
}
