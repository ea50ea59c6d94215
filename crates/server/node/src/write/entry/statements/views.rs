//! Executes `CREATE VIEW` and `DROP VIEW`, and keeps the other statements away from views.

use std::sync::Arc;

use overlay_cluster::tables::{PartitionWrite, TableError};
use overlay_core::TableSchema;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::sql_state::SqlState;
use overlay_planner::views::stored::with_built_in;
use overlay_sql::views;
use overlay_sql::write::{Action, NewView, Readers, WriteStatement};

use super::{Execution, TARGET};
use crate::write::transaction::{Change, Committed, Plan, Transaction};

impl Execution<'_> {
    /// Fails if the statement names a view that it cannot change.
    pub(super) fn check_target(&self) -> Result<(), Failure> {
        let Execution { writer, statement: WriteStatement { table, action, .. }, .. } = *self;
        let snapshot = writer.node.membership.catalog().snapshot();
        let stored = snapshot.tables().iter().filter(|stored| !stored.is_hidden() && table.starts_with(&*stored.name));
        let stored = stored.map(|stored| (Arc::clone(&stored.name), stored.schema.clone())).collect();
        let candidates = with_built_in(stored, &writer.extension);
        let Some((_, view)) = candidates.iter().find(|(name, schema)| **name == **table && schema.is_view()) else {
            return Ok(());
        };
        let is_stored = view.view_sql().is_some();
        let message = match action {
            Action::Create(_) => return Ok(()),
            Action::CreateView(_) | Action::DropView(_) | Action::Rename(_) if is_stored => return Ok(()),
            Action::Drop(_) if is_stored => format!("{table:?} is a view; use DROP VIEW"),
            Action::CreateView(_) => format!("{table:?} is a built-in view; choose another name"),
            Action::Drop(_) | Action::DropView(_) | Action::Rename(_) => {
                format!("{table:?} is a built-in view, which exists as long as its table does")
            }
            _ => TableError::IsView(table.clone()).to_string(),
        };
        let state =
            if matches!(action, Action::CreateView(_)) { SqlState::DuplicateTable } else { SqlState::WrongObjectType };
        Err(writer.invalid_request(message).with_state(state))
    }

    /// Fails if the statement is `DROP … RESTRICT`, and a stored view reads its target.
    pub(super) fn check_readers(&self) -> Result<(), Failure> {
        let Execution { writer, statement: WriteStatement { table, action, .. }, .. } = *self;
        if !matches!(action, Action::Drop(Readers::Restrict) | Action::DropView(Readers::Restrict)) {
            return Ok(());
        }
        let snapshot = writer.node.membership.catalog().snapshot();
        if !snapshot.tables().iter().any(|stored| *stored.name == **table) {
            return Ok(());
        }
        for stored in snapshot.tables().iter().filter(|stored| !stored.is_hidden()) {
            if let Some(sql) = stored.schema.view_sql()
                && views::names_read(sql, &[]).is_ok_and(|names| names.contains(table))
            {
                return Err(writer.invalid_request(format!("a view reads {table:?}; drop it first, or omit RESTRICT")));
            }
        }
        Ok(())
    }

    /// Creates or replaces the view, or drops it if `new` is `None`.
    pub(super) async fn change_view(&self, new: Option<&NewView>) -> Result<Option<Committed>, Failure> {
        let Execution { writer, statement: WriteStatement { table, is_conditional, .. }, queries, .. } = *self;
        self.api.reconciler.reconcile(table).await?;
        let new = match new {
            Some(view) => Some((view, self.view_schema(view).await?)),
            None => None,
        };
        let change = Change::requested(self.id, &self.caller, table, TARGET);
        let Some(transaction) = Transaction::begin(writer, change).await? else { return self.earlier_outcome().await };
        let is_view = transaction.version()?.map(|version| version.schema.is_view());
        let refuse = |state: SqlState, problem: &str| {
            Err(writer.invalid_request(format!("{table:?} {problem}")).with_state(state))
        };
        let plan = match (new, is_view) {
            (None, Some(true)) => Plan::new(|catalog, author| catalog.remove(table, author)),
            (None, Some(false)) => return refuse(SqlState::WrongObjectType, "is a table; use DROP TABLE"),
            (None, None) | (Some(_), Some(_)) if *is_conditional => return Ok(None),
            (None, None) => {
                return Err(writer
                    .invalid_request(format!("view {table:?} does not exist; see SHOW VIEWS"))
                    .with_state(SqlState::UndefinedTable));
            }
            (Some((view, _)), Some(false)) => {
                let state = if view.replaces { SqlState::WrongObjectType } else { SqlState::DuplicateTable };
                return refuse(state, "is a table, which already exists; choose another name");
            }
            (Some((view, _)), Some(true)) if !view.replaces => {
                return refuse(SqlState::DuplicateTable, "already exists; use CREATE OR REPLACE VIEW");
            }
            (Some((view, schema)), _) => Plan::new(move |catalog, author| {
                // Under the lock of the catalog, two statements cannot each add one half of a cycle.
                let snapshot = writer.node.membership.catalog().snapshot();
                views::check_definition(table, &view.query, snapshot.tables())
                    .map_err(|rejection| rejection.to_failure().with_node(writer.node.me()))?;
                let schema = schema.clone();
                let proposal = match is_view {
                    None => catalog.create(table, schema, author),
                    _ => catalog.write(table, PartitionWrite { replace: true, ..PartitionWrite::new(schema) }, author),
                };
                proposal.map_err(Failure::from)
            }),
        };
        queries.begin_commit()?;
        transaction.commit(plan).await.map(Some)
    }

    /// Plans the query with the caller's permissions, and returns the view's schema.
    async fn view_schema(&self, NewView { columns, query, .. }: &NewView) -> Result<TableSchema, Failure> {
        self.writer.check_name(&self.statement.table)?;
        let result = self.queries.describe(query).await?;
        if self.caller.is_restricted() {
            // A name that is a built-in view for the caller may be a stored table for the view.
            let snapshot = self.writer.node.membership.catalog().snapshot();
            for name in views::names_read(query, &[]).map_err(|rejection| rejection.to_failure())? {
                if snapshot.tables().iter().any(|table| *table.name == *name) {
                    self.caller.check_table(&name)?;
                }
            }
        }
        views::schema(query, columns, &result)
            .map_err(|error| error.into_failure(Reason::InvalidQuery).with_node(self.writer.node.me()))
    }
}
