//! Executes the SQL statements that write, on the Leader. `docs/design/sql_writes.md` explains the design.
//!
//! 1. Pause the table's queue and flush its log, unless the statement only adds rows. That also excludes other writes.
//! 2. Run the statement's queries (`recipe`), and store their rows as partitions with the uploads (`sorter`).
//! 3. Begin a transaction, and check that the table is still as the queries saw it.
//! 4. Remove and add the rows, and commit that as one change with a receipt.
//!
//! A statement is admitted before it waits for a queue or a lock, and its queries run within that admission.

mod recipe;
mod sorter;
mod views;

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use futures::future::BoxFuture;
use overlay_cluster::tables::{
    ChangeId, ChangeKind, TableCatalog, TableEntry, TableError, TablePartition, TableVersion,
};
use overlay_cluster::tokens::AccessRole;
use overlay_columnar::RowSlice;
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::Reason;
use overlay_core::api::sql_state::SqlState;
use overlay_core::api::write::WriteRequest;
use overlay_core::plural::plural;
use overlay_core::row_counts::RowCounts;
use overlay_core::site_edits;
use overlay_core::{Date, PartitionId, TableSchema, Team};
use overlay_sql::write::{Action, ColumnChange, WriteStatement};
use overlay_transport::principal::Principal;
use overlay_transport::services::TableEdit;
use overlay_transport::statement_outcome::StatementOutcome;
use tokio::sync::mpsc;

pub use self::recipe::parameter_queries;
use self::recipe::{Effect, Recipe};
use self::sorter::{Sorter, invalid_rows};
use super::tables::TableApi;
use crate::air::write::privacy::Purpose;
use crate::partitions::to_known_partition;
use crate::write::adoption::{Target, configuration_author, is_configured};
use crate::write::permissions::{authorize, is_caretakers_table};
use crate::write::plan::rewriter::{Rewriter, count_rows, ids};
use crate::write::plan::row_changes::{RowChange, change_rows};
use crate::write::queues::changed_meanwhile;
use crate::write::transaction::{Change, Committed, Plan, Transaction, outcome_of};
use crate::write::workspace::Workspace;
use crate::write::writer::{JobSize, TableWriter, WRITE_OPERATION};

/// Statements change the table that queries see, and keep its rows.
const TARGET: Target = Target::Visible { keeps_rows: true };
/// The number of batches that wait between a query and the sorters.
const QUEUED_BATCHES_MAX: usize = 8;

/// Runs the queries of one statement, with its tables, time zone and deadline.
pub trait Queries: Sync {
    /// Returns the columns of a query without running it.
    fn describe<'a>(&'a self, sql: &'a str) -> BoxFuture<'a, Result<SchemaRef, Failure>>;

    /// Sends all rows of a query, or fails. Returns partitions that are known to have contributed none.
    fn select<'a>(
        &'a self,
        sql: &'a str,
        rows: mpsc::Sender<RowSlice>,
    ) -> BoxFuture<'a, Result<BTreeSet<PartitionId>, Failure>>;

    /// Announces that the statement may take effect from now on. Fails if it was cancelled.
    fn begin_commit(&self) -> Result<(), Failure>;
}

/// One attempt to execute a statement.
struct Execution<'a> {
    api: &'a TableApi,
    writer: &'a TableWriter,
    statement: &'a WriteStatement,
    id: ChangeId,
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

/// Returns whether the caller's role permits a statement. A caretaker can only change the rows of supporting tables, and
/// add columns to them.
fn may_execute(caller: &Principal, statement: &WriteStatement, catalog: &TableCatalog) -> bool {
    if caller.role() >= AccessRole::Write {
        return true;
    }
    let Some(version) = catalog.current_version(&statement.table) else { return false };
    let keeps_columns = match &statement.action {
        Action::Insert { .. } | Action::Update { .. } | Action::Delete(_) => true,
        Action::Alter(changes) => changes.iter().all(|change| matches!(change, ColumnChange::Add { .. })),
        _ => false,
    };
    keeps_columns && is_caretakers_table(caller, &statement.table, &version.schema)
}

/// Returns the column and the value that order a new row after the others, if the table holds site edits.
fn version_of_edit(table: &str, version: &TableVersion) -> Option<(usize, String)> {
    table.strip_suffix(site_edits::SUFFIX)?;
    let stats = version.partitions.iter().filter_map(|partition| partition.metadata.stats.as_ref());
    site_edits::next_version(&version.schema, stats)
}

impl TableApi {
    /// Executes a statement, or returns its outcome if the change of `request` was already made.
    pub(crate) async fn execute(
        &self,
        statement: &WriteStatement,
        request: &WriteRequest,
        billed_team: Option<&Team>,
        queries: &dyn Queries,
    ) -> Result<StatementOutcome, Failure> {
        let writer = &self.writer;
        writer.node.ensure_synchronized_leader(WRITE_OPERATION).await?;
        let caller = authorize(&writer.node, request.token_hash.as_deref(), &statement.table)?;
        if !may_execute(&caller, statement, &writer.current_catalog()) {
            return Err(caller.deny(&format!("change the table {} with SQL", statement.table)));
        }
        let id = ChangeId(request.change);
        let execution = Execution { api: self, writer, statement, id, caller, billed_team, queries };
        let Some(Committed { summary, .. }) = execution.run().await? else { return Ok(StatementOutcome::default()) };
        let RowCounts { inserted, updated, unchanged } = summary.written;
        let rows = (inserted + updated + unchanged + summary.rows_removed()).cast_signed();
        Ok(StatementOutcome { rows, version: (summary.version > 0).then_some(summary.version.into()) })
    }
}

impl Execution<'_> {
    /// Commits the statement. Like the methods for each kind, returns `None` if `IF [NOT] EXISTS` skips it.
    async fn run(&self) -> Result<Option<Committed>, Failure> {
        if self.writer.current_catalog().receipt(self.id).is_some() {
            return self.earlier_outcome().await;
        }
        self.check_target()?;
        self.check_readers()?;
        match &self.statement.action {
            Action::CreateView(view) => self.change_view(Some(view)).await,
            Action::DropView(_) => self.change_view(None).await,
            Action::Drop(_) => self.edit(TableEdit::Remove).await,
            Action::Rename(new_name) => {
                self.caller.check_table(new_name)?;
                self.edit(TableEdit::Rename(new_name.clone())).await
            }
            _ => self.change_table().await,
        }
    }

    /// Returns the outcome of the earlier attempt that has committed the statement.
    async fn earlier_outcome(&self) -> Result<Option<Committed>, Failure> {
        self.queries.begin_commit()?;
        outcome_of(self.writer, self.id).await.map(Some)
    }

    /// Drops or renames the table.
    async fn edit(&self, edit: TableEdit) -> Result<Option<Committed>, Failure> {
        let Execution { api, writer, statement: WriteStatement { table, is_conditional, .. }, .. } = *self;
        let Some(catalog) = self.catalog_without_lock().await? else { return self.earlier_outcome().await };
        if *is_conditional && catalog.is_absent(table) && !is_configured(&writer.node, &catalog, table) {
            return Ok(None);
        }
        self.queries.begin_commit()?;
        api.edit_table(table, &edit, self.id, &self.caller).await.map(Some)
    }

    /// Commits a statement that changes rows or columns.
    async fn change_table(&self) -> Result<Option<Committed>, Failure> {
        let Execution { writer, statement: WriteStatement { table, is_conditional, action }, queries, .. } = *self;
        self.api.reconciler.reconcile(table).await?;
        let only_adds = matches!(action, Action::Insert { on_conflict: None, .. } | Action::Create(_));
        let pause = if only_adds { None } else { Some(writer.queues.pause(table).await?) };
        let Some(catalog) = self.catalog_without_lock().await? else { return self.earlier_outcome().await };
        let catalog = TARGET.resolve(&writer.node, catalog, table, &configuration_author(&writer.node))?;
        let base = catalog.get(table).map_err(|error| writer.rejection_failure(&error))?.and_then(TableEntry::current);
        if !matches!(action, Action::Create(_)) {
            catalog.check_not_view(table).map_err(|error| writer.rejection_failure(&error))?;
        }
        let recipe = match (action, base.map(|version| &version.schema)) {
            (Action::Create(new_table), None) => {
                writer.check_name(table)?;
                Recipe::create(new_table, queries).await?
            }
            (Action::Insert { columns, source, on_conflict }, Some(schema)) => {
                let default = base.and_then(|version| version_of_edit(table, version));
                Recipe::insert(schema, default, columns, source, on_conflict.as_ref(), queries).await?
            }
            (Action::Update { rows, assignments }, Some(schema)) => {
                Recipe::update(schema, rows, assignments, queries).await?
            }
            (Action::Delete(rows), Some(schema)) => Recipe::delete(schema, rows),
            (Action::Alter(changes), Some(schema)) => Recipe::alter(table, schema, changes, queries).await?,
            _ if *is_conditional => return Ok(None),
            (_, Some(_)) => return Err(writer.rejection_failure(&TableError::AlreadyExists(table.clone()))),
            (_, None) => return Err(writer.rejection_failure(&TableError::Unknown(table.clone()))),
        };
        let workspace = Workspace::new(writer);
        let mut rewriter = Rewriter::by_key(&workspace, &recipe.schema, self.billed_team);
        rewriter.fixed_columns.clone_from(&recipe.fixed_columns);
        let selected = self.select(&recipe, &rewriter).await.map_err(|failure| writer.redirect_if_full(failure))?;

        let pause = match pause {
            Some(pause) => pause,
            None => writer.queues.pause(table).await?,
        };
        let change = Change {
            kind: Some(change_kind(action)),
            pause: Some(&pause),
            ..Change::requested(self.id, &self.caller, table, TARGET)
        };
        let Some(transaction) = Transaction::begin(writer, change).await? else { return self.earlier_outcome().await };
        if !only_adds {
            transaction.check_no_gap()?;
        }
        // Compaction changes none of these. Expiry, a removal and another Leader do not wait for the queue.
        let state =
            |version: &TableVersion| (version.schema.clone(), (!only_adds).then(|| (version.number, version.rows())));
        if transaction.version()?.map(state) != base.map(state) {
            return Err(changed_meanwhile(table));
        }
        let plan = plan(&transaction, &recipe, &rewriter, selected).await?;
        queries.begin_commit()?;
        transaction.commit(plan).await.map(Some)
    }

    /// Returns a catalog that has every acknowledged change, or `None` if this one is among them.
    async fn catalog_without_lock(&self) -> Result<Option<Arc<TableCatalog>>, Failure> {
        self.writer.node.ensure_writable(WRITE_OPERATION).await?;
        let catalog = self.writer.current_catalog();
        Ok(catalog.receipt(self.id).is_none().then_some(catalog))
    }

    /// Runs the queries, and stores their rows with the uploads.
    async fn select(&self, recipe: &Recipe, rewriter: &Rewriter<'_>) -> Result<Selected, Failure> {
        let Execution { writer, billed_team, queries, .. } = *self;
        let dir = writer.node.membership.state_dir().imports_dir();
        let keeps_first = recipe.effect == Effect::InsertNew;
        let mut sorters = Vec::new();
        for layout in [&recipe.removed, &recipe.added] {
            let origin = writer.node.new_query_id()?.0;
            sorters.push(
                layout
                    .clone()
                    .map(|layout| Sorter::new(recipe.schema.clone(), layout, keeps_first, origin, dir.clone())),
            );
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
                sorters = writer.run_job(billed_team, JobSize::Large, push).await??;
            }
            Ok::<_, Failure>(rows)
        };
        let (unaffected, rows) = futures::try_join!(produce, consume)?;
        let mut selected = Selected { rows, unaffected, ..Selected::default() };
        for (mut sorter, partitions) in sorters.into_iter().zip([&mut selected.removed, &mut selected.added]) {
            while let Some(mut moved) = sorter.take() {
                let next = move || Ok(moved.next_partition().map(|replica| replica.zip(Some(moved))));
                if let Some((replica, returned)) = writer.run_job(billed_team, JobSize::Large, next).await?? {
                    let partition = TablePartition::new(to_known_partition(replica.entry()));
                    partitions.push(rewriter.store(&partition, replica).await?);
                    sorter = Some(returned);
                }
            }
        }
        Ok(selected)
    }
}

/// Plans the change of the table, and checks that it has the effect that the statement describes.
async fn plan<'a>(
    transaction: &Transaction<'a>,
    recipe: &'a Recipe,
    rewriter: &Rewriter<'_>,
    Selected { removed, added, rows: selected_rows, unaffected }: Selected,
) -> Result<Plan<'a>, Failure> {
    let table = transaction.table();
    let Recipe { effect, ref schema, .. } = *recipe;
    let empty = TableVersion { number: 0, created_at: 0, schema: schema.clone(), partitions: Vec::new() };
    let version = match transaction.version()? {
        Some(version) => version,
        None if added.is_empty() => {
            return Ok(Plan::new(move |catalog, author| catalog.create(table, schema.clone(), author)));
        }
        None => &empty,
    };
    if matches!(effect, Effect::Insert | Effect::InsertNew | Effect::InsertOrUpdate) {
        check_not_expired(transaction, schema, &added).await?;
    }
    if effect == Effect::InsertOrUpdate && repeats_key(rewriter, &added, selected_rows).await? {
        let failure = invalid_rows("ON CONFLICT DO UPDATE cannot affect a row a second time; propose each key once");
        return Err(failure.with_state(SqlState::CardinalityViolation));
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
    let (mut write, removed_rows) = change_rows(rewriter, version, change).await?;
    if removed_rows < rows_to_remove {
        let failure = invalid_rows("a row matches several rows of the joined tables; use a subquery instead");
        return Err(failure.with_state(SqlState::CardinalityViolation));
    }
    let expected_rows = match effect {
        Effect::Update | Effect::Rewrite { .. } => Some(version.rows()),
        Effect::Create => Some(selected_rows),
        _ => None,
    };
    if let Some(expected) = expected_rows.filter(|expected| *expected != count_rows(&write.partitions)) {
        let key: Vec<&str> = schema.sort_columns().iter().map(|key| schema.columns[*key].name.as_str()).collect();
        let rows = plural(expected.abs_diff(count_rows(&write.partitions)), "row");
        let failure = invalid_rows(format!("{rows} would have the same key ({}) as another row", key.join(", ")));
        return Err(failure.with_state(SqlState::UniqueViolation));
    }
    match effect {
        Effect::Update => write.written = RowCounts { updated: updated_rows, ..RowCounts::default() },
        Effect::InsertNew => write.written.unchanged = 0,
        Effect::Rewrite { .. } => write.written = RowCounts::default(),
        _ => {}
    }
    let is_deletion = matches!(effect, Effect::Delete | Effect::DeleteAll) && removed_rows > 0;
    write.forgets_sources = is_deletion;
    let new = ids(write.partitions.iter().filter(|partition| version.find(partition).is_none()));
    let mut plan = Plan::new(move |catalog, author| catalog.write(table, write.clone(), author)).replicating(new);
    if *schema != version.schema {
        // The log is empty, but flushing it would restore its schema.
        plan = plan.leaving_log(None);
    }
    if effect == Effect::Insert {
        plan = plan.with_purpose(Purpose::WriteRows);
    }
    Ok(if is_deletion { plan.deleting("DELETE") } else { plan })
}

/// Returns whether two of the `rows` that were sorted into `added` had the same key.
async fn repeats_key(rewriter: &Rewriter<'_>, added: &[TablePartition], rows: u64) -> Result<bool, Failure> {
    if count_rows(added) < rows {
        return Ok(true);
    }
    // The partitions of one time range are adjacent, and are sorted separately.
    let mut range_start = 0;
    for (index, partition) in added.iter().enumerate() {
        if !rewriter.share_range(&added[range_start], partition) {
            range_start = index;
        }
        let earlier = &added[range_start..index];
        let rest = rewriter.subtract(&rewriter.match_columns, earlier, std::slice::from_ref(partition)).await?;
        if count_rows(&rest) < count_rows(earlier) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Fails if one of the rows is older than the table's retention period.
async fn check_not_expired(
    transaction: &Transaction<'_>,
    schema: &TableSchema,
    added: &[TablePartition],
) -> Result<(), Failure> {
    let writer = transaction.writer;
    let table = transaction.table();
    let Some(limit_s) = writer.incoming_limit_s(table, transaction.catalog().entry(table)).await else { return Ok(()) };
    if !added.iter().any(|new| new.has_rows_before(schema, limit_s)) {
        return Ok(());
    }
    let message = format!(
        "nothing was changed: the retention period of table {table:?} begins on {}; omit the older rows, or extend \
         the period with `overlay table retain`",
        Date::from_unix_seconds(limit_s).unwrap_or(Date::NONE),
    );
    Err(writer.node.fail(Reason::InvalidRows, message))
}
