//! Builds the one list of a node's problems: those that its components have raised, and those of the cluster.
//!
//! The latter follow from the node's present view, so nothing has to clear them.

use overlay_core::api::metrics::Metrics;
use overlay_core::plural::plural;
use overlay_membership::context::NodeContext;
use overlay_runtime::problems::{PROBLEMS_PER_KIND_MAX, Problem, ProblemKind};

/// Returns the problems, the most urgent first. It uses the counts of `metrics`.
pub(super) fn list(node: &NodeContext, metrics: &Metrics) -> Vec<Problem> {
    let mut problems = node.problems().current();
    let mut add = |kind, subject: &str, message: String, remedy: &str| {
        if problems.iter().filter(|problem| problem.kind == kind).count() < PROBLEMS_PER_KIND_MAX {
            problems.push(Problem::new(kind, subject, message, remedy));
        }
    };
    let reconnect = "Start or reconnect the nodes that `overlay status` cannot reach.";
    if let Some(reason) = node.no_majority() {
        let message = format!("There is no majority, so writes fail and results are possibly stale: {reason}.");
        let remedy = format!("{reconnect} If they are lost, see `overlay cluster force-majority`.");
        add(ProblemKind::Leader, "", message, &remedy);
    } else if !metrics.has_leader {
        add(ProblemKind::Leader, "", "There is no Leader.".to_owned(), reconnect);
    }
    if metrics.tables_in_conflict > 0 {
        let message = format!("There is a conflict in {}.", plural(metrics.tables_in_conflict, "table"));
        add(ProblemKind::Conflict, "", message, "Run `overlay table conflicts`.");
    }
    if metrics.members_unreported > 0 {
        let message = format!("The partitions of {} are unknown.", plural(metrics.members_unreported, "member"));
        add(ProblemKind::Missing, "", message, reconnect);
    }
    // No member can return with the rows that a single node has lost. Failing for ever would hide its next fault.
    let are_losses_final = metrics.members == 1 && metrics.state == "ready";
    for table in &metrics.tables {
        let name = &table.table;
        if table.partitions_missing > 0 {
            let message = format!("The table {name} lacks {}.", plural(table.partitions_missing, "partition"));
            let remedy = "Run `overlay doctor` to see where they were stored.";
            if !are_losses_final {
                add(ProblemKind::Missing, name, message, remedy);
            } else if !node.problems().has(ProblemKind::Damage) {
                add(ProblemKind::Replicas, name, message, remedy);
            }
        } else if table.partitions_under_replicated > 0 {
            let partitions = plural(table.partitions_under_replicated, "partition");
            let message = format!("The table {name} has too few replicas of {partitions}.");
            add(ProblemKind::Replicas, name, message, "Repair needs enough live nodes and disk space.");
        }
    }
    let topology = node.membership.topology();
    node.membership.with_announcements(|announcements| {
        for id in topology.members.keys().filter(|id| *id != node.me()) {
            if !announcements.is_reachable(id) {
                let remedy = "Check its power and its network, or remove it with `overlay cluster leave ID` if it is gone for good.";
                add(ProblemKind::Member, id.as_str(), format!("Node {id} does not respond."), remedy);
            } else if announcements.get(id).is_some_and(|member| member.is_disk_full || member.refuses_readings) {
                let remedy = "Check its disk, and see its own problems in `overlay doctor`.";
                add(ProblemKind::Member, id.as_str(), format!("Node {id} cannot store readings."), remedy);
            }
        }
    });
    problems.sort_by_key(|problem| problem.kind);
    problems
}
