//! Executes the SQL statements that write, on the Leader. `docs/design/sql_writes.md` explains the design.
//!
//! 1. Pause the table's queue and flush its log, unless the statement only adds rows. That also excludes other writes.
//! 2. Run the statement's queries (`recipe`), and store their rows as partitions with the uploads (`sorter`).
//! 3. Take the write lock, and check that the table is still as the queries saw it.
//! 4. Remove and add the rows ([`crate::write::plan::row_changes`]), and commit that as one change with a receipt.
//!
//! A statement is admitted before it waits for a queue or the lock, and its queries run within that admission.

mod recipe;
mod sorter;
mod views;

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use async_trait::async_trait;
use overlay_cluster::tables::{Author, ChangeId, ChangeKind, TableCatalog, TableError, TablePartition, TableVersion};
use overlay_cluster::tokens::AccessRole;
use overlay_columnar::RowSlice;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::write::WriteRequest;
use overlay_core::plural::plural;
use overlay_core::row_counts::RowCounts;
use overlay_core::{Date, PartitionId, Team};
use overlay_sql::write::{Action, ColumnChange, WriteStatement};
use overlay_transport::principal::Principal;
use overlay_transport::services::{TableEdit, TableService};
use overlay_transport::statement_outcome::StatementOutcome;
use tokio::sync::mpsc;

pub use self::recipe::parameter_queries;
use self::recipe::{Effect, Recipe};
use self::sorter::{Sorter, invalid_rows};
use crate::partitions::to_known_partition;
use crate::write::plan::rewriter::{Rewriter, count_rows};
use crate::write::plan::row_changes::RowChange;
use crate::write::queues::changed_meanwhile;
use crate::write::writer::{Plan, TableWriter, WRITE_OPERATION, log_deletion};

/// The number of batches that wait between a query and the sorters.
const QUEUED_BATCHES_MAX: usize = 8;

/// Runs the queries of one statement, with its tables, time zone and deadline.
#[async_trait]
pub trait Queries: Sync {
    /// Returns the columns of a query without running it.
    async fn describe(&self, sql: &str) -> Result<SchemaRef, Failure>;

    /// Sends all rows of a query, or fails. Returns partitions that are known to have contributed none.
    async fn select(&self, sql: &str, rows: mpsc::Sender<RowSlice>) -> Result<BTreeSet<PartitionId>, Failure>;

    /// Announces that the statement may take effect from now on. Fails if it was cancelled.
    fn begin_commit(&self) -> Result<(), Failure>;
}

/// One attempt to execute a statement.
struct Execution<'a> {
    writer: &'a TableWriter,
    statement: &'a WriteStatement,
    change: ChangeId,
    caller: Principal,
    billed_team: Option<&'a Team>,
    queries: &'a dyn Queries,
}

/// The rows of a statement's queries.
#[derive(Default)]
struct Selected {
    removed: Vec<TablePartition>,
    added: Vec<TablePartition>,
    /// The number of rows in the results, including those that repeat a key.
    rows: u64,
    /// See [`Queries::select`].
    unaffected: BTreeSet<PartitionId>,
}

/// Returns the operation that the history shows for a statement that changes rows or columns.
fn change_kind(action: &Action) -> ChangeKind {
    let moves = |change: &ColumnChange| matches!(change, ColumnChange::Rename { .. } | ColumnChange::Drop { .. });
    match action {
        Action::Insert { .. } => ChangeKind::Insert,
        Action::Update { .. } => ChangeKind::Update,
        Action::Delete(_) => ChangeKind::Delete,
        Action::Create(_) => ChangeKind::Create,
        Action::Alter(changes) if changes.len() > 1 && changes.iter().any(moves) => ChangeKind::Restructure,
        _ => ChangeKind::Alter,
    }
}

impl TableWriter {
    /// Executes a statement, or returns its outcome if the change of `request` was already made.
    pub(crate) async fn execute(
        &self,
        statement: &WriteStatement,
        request: &WriteRequest,
        billed_team: Option<&Team>,
        queries: &dyn Queries,
    ) -> Result<StatementOutcome, Failure> {
        self.node.ensure_synchronized_leader(WRITE_OPERATION).await?;
        let caller = self.authorize(request.token_hash.as_deref(), &statement.table)?;
        if caller.role() < AccessRole::Write {
            return Err(caller.deny(&format!("change the table {} with SQL", statement.table)));
        }
        let change = ChangeId(request.change);
        let execution = Execution { writer: self, statement, change, caller, billed_team, queries };
        let is_repeated = self.node.membership.catalog().current().receipt(change).is_some();
        if !is_repeated {
            execution.check_target()?;
        }
        let has_receipt = match &statement.action {
            _ if is_repeated => true,
            Action::CreateView(view) => execution.change_view(Some(view)).await?,
            Action::DropView => execution.change_view(None).await?,
            Action::Drop => execution.edit(TableEdit::Remove).await?,
            Action::Rename(new_name) => {
                execution.caller.check_table(new_name)?;
                execution.edit(TableEdit::Rename(new_name.clone())).await?
            }
            _ => execution.change_table().await?,
        };
        if !has_receipt {
            return Ok(StatementOutcome::default());
        }
        queries.begin_commit()?;
        let (summary, _) = self.acknowledge(change).await?;
        let RowCounts { inserted, updated, unchanged } = summary.written;
        let rows = (inserted + updated + unchanged + summary.rows_removed()).cast_signed();
        Ok(StatementOutcome { rows, version: (summary.version > 0).then_some(summary.version.into()) })
    }
}

impl Execution<'_> {
    /// Drops or renames the table. Returns false if `IF EXISTS` skips it.
    async fn edit(&self, edit: TableEdit) -> Result<bool, Failure> {
        let Execution { writer, statement: WriteStatement { table, is_conditional, .. }, .. } = *self;
        let Some(catalog) = self.catalog_without_lock().await? else { return Ok(true) };
        if *is_conditional && catalog.is_absent(table) && writer.check_not_configured(&catalog, table).is_ok() {
            return Ok(false);
        }
        self.queries.begin_commit()?;
        writer.edit(table, edit, self.change, &self.caller).await.map(|_| true)
    }

    /// Commits a statement that changes rows or columns. Returns false if `IF [NOT] EXISTS` skips it.
    async fn change_table(&self) -> Result<bool, Failure> {
        let Execution { writer, statement: WriteStatement { table, is_conditional, action }, queries, .. } = *self;
        writer.reconcile(table).await?;
        let only_adds = matches!(action, Action::Insert { .. } | Action::Create(_));
        let pause = if only_adds { None } else { Some(writer.queues.pause(table).await?) };
        let Some(catalog) = self.catalog_without_lock().await? else { return Ok(true) };
        let (_, base) = self.current_version(&catalog, &writer.configuration_author())?;
        if !matches!(action, Action::Create(_)) {
            catalog.check_not_view(table).map_err(|error| writer.rejection_failure(&error))?;
        }
        let recipe = match (action, base.as_ref().map(|version| &version.schema)) {
            (Action::Create(new_table), None) => {
                writer.check_name(table)?;
                Recipe::create(new_table, queries).await?
            }
            (Action::Insert { columns, source }, Some(schema)) => {
                Recipe::insert(schema, columns, source, queries).await?
            }
            (Action::Update { rows, assignments }, Some(schema)) => {
                Recipe::update(schema, rows, assignments, queries).await?
            }
            (Action::Delete(rows), Some(schema)) => Recipe::delete(schema, rows),
            (Action::Alter(changes), Some(schema)) => Recipe::alter(table, schema, changes, queries).await?,
            _ if *is_conditional => return Ok(false),
            (_, Some(_)) => return Err(writer.rejection_failure(&TableError::AlreadyExists(table.clone()))),
            (_, None) => return Err(writer.rejection_failure(&TableError::Unknown(table.clone()))),
        };
        let mut rewriter = Rewriter::by_key(&recipe.schema, &writer.transfers.uploads, self.billed_team);
        rewriter.unstated.clone_from(&recipe.unstated);
        let selected = self.select(&recipe, &rewriter).await.map_err(|failure| writer.redirect_if_full(failure))?;

        let pause = match pause {
            Some(pause) => pause,
            None => writer.queues.pause(table).await?,
        };
        let _guard = writer.write_lock.lock().await;
        let Some((catalog, author)) = writer.begin_write(self.change).await? else { return Ok(true) };
        let author = author.by(self.caller.name()).doing(change_kind(action));
        writer.check_token(&self.caller)?;
        pause.check(&catalog)?;
        let (adopted, current) = self.current_version(&catalog, &author)?;
        // Compaction changes none of these. Expiry, a removal and another Leader do not wait for the queue.
        let state =
            |version: &TableVersion| (version.schema.clone(), (!only_adds).then(|| (version.number, version.rows())));
        if current.as_ref().map(state) != base.as_ref().map(state) {
            return Err(changed_meanwhile(table));
        }
        let plan = self.plan(&adopted, current, &recipe, &rewriter, selected, &author).await;
        let plan = plan.map_err(|failure| writer.redirect_if_full(failure))?;
        queries.begin_commit()?;
        rewriter.finish(&plan.1);
        writer.apply(&catalog, plan).await?;
        writer.discard_uploads(&catalog, &[]);
        Ok(true)
    }

    /// Returns a catalog that has every acknowledged change, or `None` if this one is among them.
    async fn catalog_without_lock(&self) -> Result<Option<Arc<TableCatalog>>, Failure> {
        self.writer.node.ensure_writable(WRITE_OPERATION).await?;
        let catalog = self.writer.node.membership.catalog().current();
        Ok(catalog.receipt(self.change).is_none().then_some(catalog))
    }

    /// Returns the catalog in which the table is adopted if it is a configured one, and its version if it exists.
    fn current_version(
        &self,
        catalog: &TableCatalog,
        author: &Author,
    ) -> Result<(TableCatalog, Option<TableVersion>), Failure> {
        let table = &self.statement.table;
        self.writer.check_not_hidden(catalog, table)?;
        let adopted = self.writer.with_adopted(catalog, table, true, author)?;
        let entry = adopted.get(table).map_err(|error| self.writer.rejection_failure(&error))?;
        let version = entry.and_then(|entry| entry.current()).cloned();
        Ok((adopted, version))
    }

    /// Runs the queries, and stores their rows with the uploads.
    async fn select(&self, recipe: &Recipe, rewriter: &Rewriter<'_>) -> Result<Selected, Failure> {
        let Execution { writer, billed_team, queries, .. } = *self;
        let dir = writer.node.membership.state_dir().imports_dir();
        let mut sorters = Vec::new();
        for layout in [&recipe.removed, &recipe.added] {
            let origin = writer.node.new_query_id()?.0;
            sorters.push(layout.clone().map(|layout| Sorter::new(recipe.schema.clone(), layout, origin, dir.clone())));
        }
        let (sender, mut receiver) = mpsc::channel::<RowSlice>(QUEUED_BATCHES_MAX);
        let produce = async move {
            let mut unaffected = BTreeSet::new();
            for query in &recipe.queries {
                unaffected = queries.select(query, sender.clone()).await?;
            }
            Ok::<_, Failure>(unaffected)
        };
        let consume = async {
            let mut rows = 0;
            let mut slices = Vec::new();
            while receiver.recv_many(&mut slices, QUEUED_BATCHES_MAX).await > 0 {
                let slices = std::mem::take(&mut slices);
                rows += slices.iter().map(|slice| slice.rows() as u64).sum::<u64>();
                let mut moved = std::mem::take(&mut sorters);
                let push = move || {
                    let pushed = slices.iter().try_for_each(|slice| {
                        let batch = slice.to_batch().map_err(invalid_rows)?;
                        moved.iter_mut().flatten().try_for_each(|sorter| sorter.push(&batch))
                    });
                    Ok(pushed.map(|()| moved))
                };
                sorters = writer.run_job(billed_team, usize::MAX, push).await??;
            }
            Ok::<_, Failure>(rows)
        };
        let (unaffected, rows) = futures::try_join!(produce, consume)?;
        let mut selected = Selected { rows, unaffected, ..Selected::default() };
        for (mut sorter, partitions) in sorters.into_iter().zip([&mut selected.removed, &mut selected.added]) {
            while let Some(mut moved) = sorter.take() {
                let next = move || Ok(moved.next_partition().map(|replica| replica.zip(Some(moved))));
                if let Some((replica, returned)) = writer.run_job(billed_team, usize::MAX, next).await?? {
                    let partition = TablePartition::new(to_known_partition(replica.entry()));
                    partitions.push(writer.store(rewriter, &partition, replica).await?);
                    sorter = Some(returned);
                }
            }
        }
        Ok(selected)
    }

    /// Plans the change of `current`, and checks that it has the effect that the statement describes.
    async fn plan(
        &self,
        catalog: &TableCatalog,
        current: Option<TableVersion>,
        recipe: &Recipe,
        rewriter: &Rewriter<'_>,
        Selected { removed, added, rows: selected_rows, unaffected }: Selected,
        author: &Author,
    ) -> Result<Plan, Failure> {
        let Execution { writer, statement: WriteStatement { table, .. }, .. } = *self;
        let Recipe { effect, ref schema, .. } = *recipe;
        let rejected = |error: TableError| writer.rejection_failure(&error);
        let version = match current {
            Some(version) => version,
            None if added.is_empty() => {
                return Ok((catalog.create(table, schema.clone(), author).map_err(rejected)?, BTreeSet::new()));
            }
            None => TableVersion { number: 0, created_at: 0, schema: schema.clone(), partitions: Vec::new() },
        };
        if effect == Effect::Insert {
            self.check_not_expired(catalog, rewriter, &added).await?;
        }
        let rows_to_remove = count_rows(&removed);
        let updates_in_place = effect == Effect::Update && recipe.removed.is_none();
        let updated_rows = if updates_in_place { count_rows(&added) } else { rows_to_remove };
        let change = RowChange {
            removed,
            removes_all: matches!(effect, Effect::DeleteAll | Effect::Rewrite { .. }),
            added,
            may_repeat_keys: schema.has_unique_key
                && !updates_in_place
                && effect != Effect::Rewrite { converts_key: false },
            without_added: if updates_in_place { unaffected.clone() } else { BTreeSet::new() },
            without_removed: unaffected,
        };
        let (mut write, removed_rows) = writer.change_rows(rewriter, &version, change).await?;
        if removed_rows < rows_to_remove {
            return Err(invalid_rows("a row matches several rows of the joined tables; use a subquery instead"));
        }
        let expected_rows = match effect {
            Effect::Update | Effect::Rewrite { .. } => Some(version.rows()),
            Effect::Create => Some(selected_rows),
            _ => None,
        };
        if let Some(expected) = expected_rows.filter(|expected| *expected != count_rows(&write.partitions)) {
            let key: Vec<&str> = schema.sort_columns().iter().map(|key| schema.columns[*key].name.as_str()).collect();
            let rows = plural(expected.abs_diff(count_rows(&write.partitions)), "row");
            return Err(invalid_rows(format!("{rows} would have the same key ({}) as another row", key.join(", "))));
        }
        match effect {
            Effect::Update => write.written = RowCounts { updated: updated_rows, ..RowCounts::default() },
            Effect::Rewrite { .. } => write.written = RowCounts::default(),
            _ => {}
        }
        let is_deletion = matches!(effect, Effect::Delete | Effect::DeleteAll) && removed_rows > 0;
        write.forgets_sources = is_deletion;
        write.removes_data = removed_rows > 0;
        let new = write.partitions.iter().filter(|partition| version.find(partition).is_none());
        let ids = new.map(|partition| partition.metadata.id).collect();
        let mut proposal = catalog.write(table, write, author).map_err(rejected)?;
        if *schema != version.schema {
            // The log is empty, but flushing it would restore its schema.
            proposal.set_log(None);
        }
        if is_deletion {
            log_deletion(catalog, &proposal, table, "DELETE");
        }
        Ok((proposal, ids))
    }

    /// Fails if one of the rows is older than the table's retention period.
    async fn check_not_expired(
        &self,
        catalog: &TableCatalog,
        rewriter: &Rewriter<'_>,
        added: &[TablePartition],
    ) -> Result<(), Failure> {
        let table = &self.statement.table;
        let limit_s = self.writer.incoming_limit_s(table, catalog.entry(table)).await;
        let is_expired = |limit_s: &i64| added.iter().any(|new| new.has_rows_before(rewriter.schema, *limit_s));
        let Some(limit_s) = limit_s.filter(is_expired) else { return Ok(()) };
        let message = format!(
            "nothing was changed: the retention period of table {table:?} begins on {}; omit the older rows, or extend \
             the period with `overlay table retain`",
            Date::from_unix_seconds(limit_s).unwrap_or(Date::NONE),
        );
        Err(self.writer.node.fail(Reason::InvalidRows, message))
    }
}
