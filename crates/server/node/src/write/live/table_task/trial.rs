//! Decides on a group as if the table had its columns already, and writes nothing.
//!
//! This finds the rows that conflict with others or exceed a limit, before a column is added or widened for them.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::buffer::BooleanBuffer;
use overlay_cluster::tables::TableVersion;
use overlay_core::TableSchema;
use overlay_core::api::failure::Failure;

use super::group::{access, cost_cells};
use super::{Authorized, TableTask};
use crate::write::live::classify::{Classifier, Decision};
use crate::write::live::key_index::KeyIndex;
use crate::write::live::screening::{remove_rejected, widened_schema};
use crate::write::queues::changed_meanwhile;
use crate::write::writer::JobSize;

impl TableTask {
    /// Removes the rows that would be rejected after the table's schema, `base`, was `extended` and widened for the
    /// group. Replies to the requests that have no row left.
    pub(super) async fn run_trial(
        &self,
        base: Option<&TableSchema>,
        extended: &TableSchema,
        group: &mut Vec<Authorized>,
    ) -> Result<(), Failure> {
        let wider = self.columns_to_widen(extended, group);
        if wider.is_empty() && base == Some(extended) {
            return Ok(());
        }
        let widens = !wider.is_empty();
        let Some(schema) = widened_schema(extended, wider) else { return Ok(()) };
        let name = &self.queue.table;
        let catalog = self.catalog();
        let version = catalog.current_version(name);
        if version.map(|version| &version.schema) != base {
            return Err(changed_meanwhile(name));
        }
        let empty = TableVersion { number: 0, created_at: 0, schema: schema.clone(), partitions: Vec::new() };
        let version = version.unwrap_or(&empty);
        let expired_before_s = self.writer.incoming_limit_s(name, catalog.latest(name)).await;
        let mut classifier = Classifier {
            schema: schema.clone(),
            expired_before_s,
            teams_down: self.writer.node.membership.placement().teams_down(),
            // Changing the columns starts a new log.
            time_ranges: BTreeSet::new(),
            catalog: Arc::clone(&catalog),
        };
        let mut index = self.index.as_ref().map_or_else(|| KeyIndex::new(version), |(index, _)| index.clone());
        let writes = Vec::from_iter(group.iter().map(|request| (request.0.write.clone(), access(request))));
        let cells = cost_cells(&writes);
        let decide = move || {
            let decisions = writes.into_iter().map(|(write, access)| classifier.decide(&mut index, write, access));
            Ok(decisions.collect::<Result<Vec<Decision>, _>>()?)
        };
        let mut decisions = self.writer.run_job(self.billed_team.as_ref(), JobSize::Cells(cells), decide).await?;
        if widens {
            // The index does not recognise a key in a wider type.
            for decision in &mut decisions {
                decision.is_late = BooleanBuffer::new_set(decision.is_late.len());
            }
        }
        if decisions.iter().any(Decision::has_late_rows) {
            let closed_logs = catalog.get_existing(name).map(|entry| entry.closed_logs.as_slice()).unwrap_or_default();
            (decisions, _) = self.apply_to_stored(schema, version, closed_logs, decisions, cells).await?;
        }
        *group = std::mem::take(group).into_iter().zip(decisions).filter_map(keep_accepted).collect();
        Ok(())
    }
}

/// Returns a request without its rejected rows, or replies to it if it would write nothing.
fn keep_accepted((request, decision): (Authorized, Decision)) -> Option<Authorized> {
    let (mut queued, role) = request;
    let Decision { outcome, failure, rows, .. } = decision;
    let rejected_count: usize = outcome.rejected.iter().map(|group| group.rows.len()).sum();
    if rows.positions.is_empty() || rejected_count == queued.write.rows.num_rows() {
        queued.reply(failure.map_or(Ok(outcome), Err));
        return None;
    }
    if let Some((rows, screening)) = remove_rejected(&queued.write.rows, outcome.rejected) {
        queued.keep(rows, screening);
    }
    Some((queued, role))
}
