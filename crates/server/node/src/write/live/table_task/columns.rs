//! Authorizes the requests of a group, and adds or widens the columns that they need.
//!
//! Either change closes the log, so all records of a log have one schema.

use arrow::array::RecordBatch;
use overlay_core::TableSchema;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::{FailureKind, Reason};
use overlay_core::lengths::to_u32;
use overlay_transport::services::{RejectedRows, RowOutcome};

use super::{Authorized, TableTask};
use crate::write::live::CELLS_MAX;
use crate::write::live::commits;
use crate::write::live::points::{extended_schema, is_keyed_by_time};
use crate::write::live::screening::{needs_widening, screen};
use crate::write::live::widening::{WiderColumns, add_wider_columns};
use crate::write::permissions::{authorize_all, check_views_unaffected};
use crate::write::queues::{QueuedWrite, RowWrite, changed_meanwhile};

/// The outcome of an attempt to widen columns.
enum Widening {
    /// No remaining request needs a wider column that the table may accept.
    Needless,
    Committed(TableSchema),
    /// Nothing has changed, and `refused_types` has at least one of the types.
    Refused,
}

impl TableTask {
    /// Creates or extends the table for a group. Replies to the requests that cannot be written, and returns the others.
    pub(super) async fn extend_schema(&mut self, group: Vec<QueuedWrite>) -> Vec<Authorized> {
        let catalog = self.catalog();
        let base = catalog.current_version(&self.queue.table).map(|version| &version.schema);
        let mut schema = base.cloned();
        let mut authorized = Vec::new();
        let mut needs_trial = false;
        for mut queued in group {
            let RowWrite { rows, upload_schema, .. } = &queued.write;
            let caller = match authorize_all(&self.writer.node, &queued.write.token_hashes, &queued.write.table) {
                Ok(caller) => caller,
                Err(failure) => {
                    queued.reply(Err(failure));
                    continue;
                }
            };
            if let Err(failure) = check_views_unaffected(&self.writer.node, &catalog, &caller, &self.queue.table) {
                // The message names one token, so each request must get its own.
                if queued.write.token_hashes.len() > 1 {
                    queued.reply(Ok(RowOutcome::DECLINED));
                    continue;
                }
                // After a denial of the whole request, a collector would repeat it instead of sending newer lines.
                let all =
                    RejectedRows { rows: (0..to_u32(rows.num_rows())).collect(), reason: failure.message.clone() };
                let is_upload = upload_schema.is_some();
                queued.reply(if is_upload {
                    Err(failure)
                } else {
                    Ok(RowOutcome { is_declined: false, rejected: vec![all] })
                });
                continue;
            }
            if upload_schema.is_none() {
                match self.schema_for(&mut queued, schema.as_ref()).await {
                    Ok((extended, may_change_table)) => {
                        schema = Some(extended);
                        needs_trial |= may_change_table;
                    }
                    Err(rejected) => {
                        queued.reply(Ok(RowOutcome { is_declined: false, rejected }));
                        continue;
                    }
                }
            } else if !base.is_some_and(is_keyed_by_time) {
                queued.reply(Ok(RowOutcome::DECLINED));
                continue;
            }
            authorized.push((queued, caller.role()));
        }
        // The group was formed before the table had these columns.
        let mut cells = 0;
        let columns = schema.as_ref().map_or(0, |schema| schema.columns.len());
        let is_excess = |(queued, _): &mut Authorized| {
            cells += queued.write.rows.num_rows() * columns;
            cells > CELLS_MAX
        };
        authorized.extract_if(.., is_excess).for_each(|(queued, _)| queued.reply(Ok(RowOutcome::DECLINED)));
        let changed = match schema {
            // This future is large and rarely needed.
            Some(extended) if needs_trial => Box::pin(self.extend_after_trial(base, &extended, &mut authorized)).await,
            schema => self.change_schema(base, schema).await,
        };
        if let Err(failure) = changed {
            authorized.drain(..).for_each(|(queued, _)| queued.reply(Err(failure.clone())));
        }
        authorized
    }

    /// Removes the rows of a group that would be rejected, and commits those columns of `extended` that the others need.
    async fn extend_after_trial(
        &mut self,
        base: Option<&TableSchema>,
        extended: &TableSchema,
        group: &mut Vec<Authorized>,
    ) -> Result<(), Failure> {
        // The trial reads the tail, which must have the table's schema.
        self.change_schema(base, base.cloned()).await?;
        self.run_trial(base, extended, group).await?;
        // Only the rewrite shows whether a column can be widened, so it precedes all other changes.
        let base = loop {
            match self.try_widening(group).await {
                Widening::Needless => break base.cloned(),
                Widening::Committed(widened) => break Some(widened),
                Widening::Refused => self.run_trial(base, extended, group).await?,
            }
        };
        let mut schema = base.clone();
        for (queued, _) in group.iter().filter(|(queued, _)| queued.write.upload_schema.is_none()) {
            let needed = extended_schema(schema.as_ref(), &queued.write.rows);
            schema = Some(needed.map_err(|reason| Failure::new(Reason::InvalidRows, reason))?);
        }
        self.change_schema(base.as_ref(), schema).await
    }

    /// Returns the schema that the valid points of a request need, and whether they may extend or widen `current`.
    ///
    /// # Errors
    /// Returns the rejections if no point is valid.
    async fn schema_for(
        &self,
        queued: &mut QueuedWrite,
        current: Option<&TableSchema>,
    ) -> Result<(TableSchema, bool), Vec<RejectedRows>> {
        let extended = extend_or_reject(current, &queued.write.rows)?;
        if current == Some(&extended) && !needs_widening(&extended, &queued.write.rows) {
            return Ok((extended, false));
        }
        let table = &self.queue.table;
        let expired_before_s = self.writer.incoming_limit_s(table, self.catalog().latest(table)).await;
        let Some((rows, screening)) = screen(&extended, &queued.write.rows, expired_before_s) else {
            return Ok((extended, true));
        };
        if screening.positions.is_empty() {
            return Err(screening.rejected);
        }
        queued.keep(rows, screening);
        Ok((extend_or_reject(current, &queued.write.rows)?, true))
    }

    /// Commits `schema` if it differs from the table's, which is `base`. Closes a log that has another one.
    async fn change_schema(&mut self, base: Option<&TableSchema>, schema: Option<TableSchema>) -> Result<(), Failure> {
        let Some(schema) = schema else { return Ok(()) };
        if self.log.as_ref().is_some_and(|log| log.schema != schema) {
            self.stop_appending();
            self.flush_all().await?;
        }
        match base {
            Some(base) if *base == schema => Ok(()),
            Some(base) => commits::commit_schema(&self.writer, &self.queue.table, base, schema).await,
            // The table was just removed. The next group drops its log.
            None if self.log.is_some() => Err(changed_meanwhile(&self.queue.table)),
            None => Box::pin(self.open_log(schema, None)).await,
        }
    }

    /// Widens the columns that are still too narrow for a group, such as those that it has just added.
    pub(super) async fn widen_for(&mut self, group: &mut Vec<Authorized>) {
        while let Widening::Refused = self.try_widening(group).await {}
    }

    /// Widens all columns that a group needs, or none. If that fails for now, so do the requests that need it.
    async fn try_widening(&mut self, group: &mut Vec<Authorized>) -> Widening {
        let Some(schema) = self.catalog().current_version(&self.queue.table).map(|version| version.schema.clone())
        else {
            return Widening::Needless;
        };
        let columns = self.columns_to_widen(&schema, group);
        if columns.is_empty() {
            return Widening::Needless;
        }
        // This future is large and rarely needed.
        match Box::pin(self.widen(&schema, columns)).await {
            Ok(outcome) => outcome,
            Err(failure) => {
                let affected =
                    group.extract_if(.., |request| !wider_columns(&schema, std::slice::from_ref(request)).is_empty());
                affected.for_each(|(queued, _)| queued.reply(Err(failure.clone())));
                Widening::Needless
            }
        }
    }

    /// Returns the wider columns that a group needs, without the types that the table has refused.
    pub(super) fn columns_to_widen(&self, schema: &TableSchema, group: &[Authorized]) -> WiderColumns {
        let mut columns = wider_columns(schema, group);
        columns.retain(|index, column| self.refused_types.get(index) != Some(&*column));
        columns
    }

    /// Closes the log, and commits `columns` unless one of them would change a stored value.
    async fn widen(&mut self, schema: &TableSchema, columns: WiderColumns) -> Result<Widening, Failure> {
        self.stop_appending();
        self.flush_all().await?;
        // Its times are in the unit of the time column.
        self.index = None;
        let table = &self.queue.table;
        match commits::widen_columns(&self.writer, table, schema, &columns, self.billed_team.clone()).await {
            Ok(widened) => Ok(Widening::Committed(widened)),
            Err(failure) if failure.kind != FailureKind::InvalidArgument => Err(failure),
            Err(failure) => {
                tracing::warn!(table, error = %failure, "cannot widen a column; rejecting the lines that need it");
                let refused = self.refused_columns(schema, columns).await?;
                self.refused_types.extend(refused);
                Ok(Widening::Refused)
            }
        }
    }

    /// Returns those of `columns` that prevent widening them together, which is at least one.
    async fn refused_columns(&self, schema: &TableSchema, columns: WiderColumns) -> Result<WiderColumns, Failure> {
        if columns.len() == 1 {
            return Ok(columns);
        }
        let mut refused = WiderColumns::new();
        for column in columns.clone() {
            let alone = WiderColumns::from([column]);
            let team = self.billed_team.clone();
            match commits::check_widening(&self.writer, &self.queue.table, schema, &alone, team).await {
                Ok(()) => {}
                Err(failure) if failure.kind == FailureKind::InvalidArgument => refused.extend(alone),
                Err(failure) => return Err(failure),
            }
        }
        Ok(if refused.is_empty() { columns } else { refused })
    }
}

fn wider_columns(schema: &TableSchema, requests: &[Authorized]) -> WiderColumns {
    let mut columns = WiderColumns::new();
    for (queued, _) in requests.iter().filter(|(queued, _)| queued.write.upload_schema.is_none()) {
        add_wider_columns(schema, &queued.write.rows, &mut columns);
    }
    columns
}

fn extend_or_reject(table: Option<&TableSchema>, points: &RecordBatch) -> Result<TableSchema, Vec<RejectedRows>> {
    extended_schema(table, points)
        .map_err(|reason| vec![RejectedRows { rows: (0..to_u32(points.num_rows())).collect(), reason }])
}
