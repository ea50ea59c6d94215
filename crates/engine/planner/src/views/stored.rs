//! Plans the views that a statement reads: those of `CREATE VIEW`, and through [`super::built_in`] the built-in ones.
//!
//! Each is registered in the query's session, and DataFusion inlines its plan like that of a subquery. The optimizer
//! and the coverage therefore see only the tables below it. Tables that are hidden from the statement have names only
//! while its views are planned; see `grants`.

use std::sync::Arc;

use datafusion::catalog::{SchemaProvider, TableProvider};
use datafusion::common::TableReference;
use datafusion::datasource::ViewTable;
use datafusion::error::Result;
use datafusion::execution::SessionState;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder};
use datafusion::sql::parser::Statement;
use overlay_core::TableSchema;
use overlay_core::api::sql_state::{SqlError, SqlState};
use overlay_core::pinned_table::PinnedTable;
use overlay_core::table::TableDefinition;
use overlay_core::view::ViewQuery;
use overlay_sql::semantics::output_names::with_unique_names;
use overlay_sql::syntax::column_scope::strip_position_tag;
use overlay_sql::upstream::cast_labels;
use overlay_sql::views::{ParsedView, resolve};
use overlay_sql::{NamedSchema, policy};

use crate::error::PlanError;
use crate::extension::Extension;
use crate::logical_plan::{StringRepresentation, plan_unchecked, with_strings};
use crate::tables::query_tables::QueryTables;
use crate::views::built_in::{self, Author, ViewCall};
use crate::views::grants::{explain_denied, reads_hidden, with_barrier};

/// Returns `tables`, followed by their built-in views, which are marked as views.
pub fn with_built_in(mut tables: Vec<NamedSchema>, extension: &Extension) -> Vec<NamedSchema> {
    let marked = built_in::list(&tables, extension).into_iter().filter_map(|(name, schema)| {
        let definition = TableDefinition { view: Some(ViewQuery::default()), ..TableDefinition::clone(&schema) };
        Some((name, TableSchema::new(definition).ok()?))
    });
    tables.extend(marked);
    tables
}

/// The views that a statement reads, directly or through other views.
#[derive(Default)]
pub(crate) struct ReadViews {
    pub stored: Vec<NamedSchema>,
    pub built_in: Vec<ViewCall>,
    /// Whether a stored view reads a table or view that the statement may not.
    pub has_hidden: bool,
}

/// Adds views to the session of one query.
pub(crate) struct ViewPlanner<'a> {
    pub session: &'a mut SessionState,
    pub pinned: &'a [PinnedTable],
    pub tables: &'a QueryTables,
    pub extension: &'a Extension,
    pub representation: StringRepresentation,
}

impl ViewPlanner<'_> {
    /// Prepares the session for planning `statement`, whose text is `sql`.
    pub async fn register(mut self, sql: &str, statement: &mut Statement) -> Result<ReadViews, PlanError> {
        let mut read = ReadViews::default();
        let views = resolve(sql, statement, self.pinned)?;
        read.has_hidden = views.iter().any(|view| reads_hidden(view, self.pinned, self.extension));
        if !read.has_hidden {
            for view in views {
                let name = Arc::clone(&view.name);
                self.register_stored(view, false, &mut read).await.map_err(|error| in_view(&name, error))?;
            }
        } else if matches!(statement, Statement::Explain(_)) {
            return Err(explain_denied());
        } else {
            self.register_granted(views, &mut read).await?;
        }
        self.prepare(statement, &mut read).await?;
        Ok(read)
    }

    /// Plans `views` with access to all tables, and leaves only those registered that the statement may read.
    async fn register_granted(&mut self, views: Vec<ParsedView>, read: &mut ReadViews) -> Result<(), PlanError> {
        let schema = self.default_schema()?;
        for entry in self.tables.hidden() {
            let table = with_strings(&entry.name, Arc::clone(&entry.table) as _, self.representation)?;
            schema.register_table(entry.name.to_string(), table)?;
        }
        let pinned: Vec<PinnedTable> = self.pinned.iter().map(PinnedTable::revealed).collect();
        let tables = self.tables.revealed();
        let ViewPlanner { pinned: visible, extension, representation, .. } = *self;
        let is_visible = |name: &str| visible.iter().any(|table| *table.name == *name);
        let mut owner =
            ViewPlanner { session: &mut *self.session, pinned: &pinned, tables: &tables, extension, representation };
        for view in views {
            let has_barrier = is_visible(&view.name) && reads_hidden(&view, visible, extension);
            // The cause would name hidden tables and columns.
            owner.register_stored(view, has_barrier, read).await.map_err(|error| match error {
                PlanError::Invalid(cause) => {
                    let message = "a view no longer fits its tables; to see why, query it with a token for them";
                    PlanError::Invalid(SqlError { message: message.to_owned(), missing_table: None, ..cause })
                }
                other => other,
            })?;
        }
        for name in schema.table_names() {
            if !is_visible(&name) {
                schema.deregister_table(&name)?;
            }
        }
        Ok(())
    }

    async fn register_stored(
        &mut self,
        view: ParsedView,
        has_barrier: bool,
        read: &mut ReadViews,
    ) -> Result<(), PlanError> {
        let ParsedView { name, schema, mut statement, .. } = view;
        read.stored.push((Arc::clone(&name), schema.clone()));
        let Some(definition) = &schema.view else { return Ok(()) };
        // The reader has labelled its own casts if it uses another representation.
        if let Some(query) = policy::query_of(&mut statement)
            && (self.representation != StringRepresentation::Dictionary || cast_labels::groups_by_value_and_cast(query))
        {
            cast_labels::label(query);
        }
        self.prepare(&mut statement, read).await?;
        // The plan is lowered and checked as a part of its reader's.
        let names = self.tables.names();
        let plan = plan_unchecked(self.session, &self.extension.sql, &names, &definition.sql, statement).await?;
        let plan = with_declared_columns(plan, &schema, definition)?;
        let view: Arc<dyn TableProvider> =
            if has_barrier { with_barrier(&name, plan)? } else { Arc::new(ViewTable::new(plan, None)) };
        self.default_schema()?.register_table(name.to_string(), view)?;
        Ok(())
    }

    /// Registers the built-in views that a statement names.
    async fn prepare(&mut self, statement: &mut Statement, read: &mut ReadViews) -> Result<(), PlanError> {
        let schema = self.default_schema()?;
        let views =
            built_in::create(statement, Author::User, self.tables, self.session, self.extension, &mut read.built_in);
        for (name, view) in views.await? {
            if !schema.table_exist(&name) && self.pinned.iter().all(|stored| *stored.name != *name) {
                let view = with_strings(&name, view, self.representation)?;
                schema.register_table(name, view)?;
            }
        }
        Ok(())
    }

    fn default_schema(&self) -> Result<Arc<dyn SchemaProvider>> {
        self.session.schema_for_ref(TableReference::bare(""))
    }
}

/// Adds the name of the view that could not be planned to an error.
fn in_view(name: &str, error: PlanError) -> PlanError {
    let PlanError::Invalid(cause) = error else { return error };
    let message =
        format!("cannot read view {name:?}: {cause}\nIf its tables have changed, use CREATE OR REPLACE VIEW.");
    PlanError::Invalid(SqlError { message, ..cause })
}

/// Selects the columns that the view had when it was created, under the names that it gave them.
fn with_declared_columns(plan: LogicalPlan, schema: &TableSchema, view: &ViewQuery) -> Result<LogicalPlan, PlanError> {
    let columns = plan.schema().columns();
    let current = with_unique_names(plan.schema().inner());
    // A table of a join has gained a column with the name of another, so the name no longer identifies the old one.
    for (column, field) in columns.iter().zip(current.fields()) {
        let name = strip_position_tag(&column.name);
        if name != field.name() && !view.columns.contains(field.name()) && view.columns.iter().any(|old| old == name) {
            let message = format!("its query now has another column {name:?}");
            return Err(PlanError::Invalid(SqlError::new(SqlState::AmbiguousColumn, message)));
        }
    }
    let mut selected = Vec::new();
    for (source, declared) in view.columns.iter().zip(&schema.columns) {
        let missing = |_| {
            let message = format!("its query no longer has the column {source:?}");
            PlanError::Invalid(SqlError::new(SqlState::UndefinedColumn, message))
        };
        let column = &columns[current.index_of(source).map_err(missing)?];
        let value = Expr::Column(column.clone());
        selected.push(if column.name == declared.name { value } else { value.alias(&declared.name) });
    }
    Ok(LogicalPlanBuilder::from(plan).project(selected)?.build()?)
}
