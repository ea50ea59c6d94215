//! Runs a statement that writes as an admitted query. [`crate::write::entry::statements`] makes the change, and calls back for
//! its queries. The result is one row.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{Schema, SchemaRef};
use futures::future::BoxFuture;
use overlay_columnar::RowSlice;
use overlay_core::PartitionId;
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::Reason;
use overlay_core::api::request::{QueryKind, QuerySpec};
use overlay_core::api::response::{CoverageSummary, Footer};
use overlay_core::moment::Moment;
use overlay_scheduler::cancellation::CancelToken;
use overlay_scheduler::meter::Meter;
use overlay_sql::write::{self, WriteStatement};
use tokio::sync::mpsc;

use super::execution::{Destination, Executed, execute};
use super::failure::plan_failure;
use super::planner::ReadyPlan;
use super::runner::QueryRunner;
use crate::write::entry::statements::{Queries, parameter_queries};
use crate::write::fence::Fence;

/// A statement that writes, from its admission on.
pub struct RunningStatement<'a> {
    pub runner: &'a Arc<QueryRunner>,
    pub id: QueryId,
    pub spec: &'a QuerySpec,
    pub cancel: &'a CancelToken,
    pub deadline: Moment,
}

impl RunningStatement<'_> {
    /// Executes the statement or infers its parameters, and stores the result.
    pub async fn run(&self, sql: &str) -> Result<Footer, Failure> {
        let RunningStatement { runner, spec, .. } = *self;
        let statement = write::parse(sql).map_err(|rejection| plan_failure(rejection.into(), runner.node.me()))?;
        let Some(request) = spec.write.as_ref().filter(|_| !spec.parameters_only) else {
            return self.store(RecordBatch::new_empty(self.parameters(&statement).await?)).await;
        };
        let tables = runner.tables.get().expect("a node sets this before it serves requests");
        let submitted_at = runner.registry().submitted_at(self.id);
        let fence = Fence::Arrival(submitted_at.unwrap_or(Moment::START));
        let outcome = fence.around(tables.execute(&statement, request, spec.team.as_ref(), self)).await?;
        self.store(outcome.to_batch()).await.map_err(|failure| {
            let message = format!("the statement was applied, but its result cannot be stored: {failure}");
            runner.node.fail(Reason::OutcomeUnknown, message)
        })
    }

    /// Returns a column for each parameter whose type can be inferred.
    async fn parameters(&self, statement: &WriteStatement) -> Result<SchemaRef, Failure> {
        let catalog = self.runner.node.membership.catalog().snapshot();
        let is_target = |name: &str| name == statement.table && self.spec.tables.includes(name);
        let schema = catalog.tables().iter().find(|table| is_target(&table.name)).map(|table| &table.schema);
        let mut fields = BTreeMap::new();
        for query in parameter_queries(&statement.action, schema)? {
            let parameters = self.describe(&query).await?;
            fields.extend(parameters.fields().iter().map(|field| (field.name().clone(), Arc::clone(field))));
        }
        Ok(Arc::new(Schema::new(Vec::from_iter(fields.into_values()))))
    }

    async fn store(&self, rows: RecordBatch) -> Result<Footer, Failure> {
        let RunningStatement { runner, id, spec, .. } = *self;
        let meter = Meter::default();
        let encoding = runner.results.open(id, spec, rows.schema(), Some(1), &meter).await?;
        if rows.num_rows() > 0 {
            runner.results.store_rows(rows.into(), false, &*encoding, &mut runner.results.writer(id), &meter).await?;
        }
        let manifest_version = format!("{:032x}", runner.planner.tails.snapshot(true).version());
        let coverage = CoverageSummary { manifest_version, ..CoverageSummary::default() };
        Ok(Footer { is_cached: false, ..Footer::cached(id, coverage) })
    }

    /// Returns the specification of one of the statement's queries, which must yield all its rows.
    fn query_spec(&self, sql: &str) -> QuerySpec {
        QuerySpec {
            time_zone: self.spec.time_zone,
            team: self.spec.team.clone(),
            tables: self.spec.tables.clone(),
            parameters_only: self.spec.parameters_only,
            // Stored rows cannot be marked as stale.
            require_current: true,
            ..QuerySpec::new(QueryKind::Sql(sql.to_owned()))
        }
    }
}

/// Plans a query that is part of a write.
async fn plan(
    runner: &QueryRunner,
    id: QueryId,
    spec: &QuerySpec,
    cancel: &CancelToken,
    deadline: Moment,
) -> Result<ReadyPlan, Failure> {
    let ready = runner.planner.plan_when_settled(id, spec, cancel, deadline).await?;
    match ready.plan.is_explain() {
        true => Err(runner.node.fail(Reason::SqlRejected, "EXPLAIN cannot be a part of a write; run it by itself")),
        false => Ok(ready),
    }
}

impl Queries for RunningStatement<'_> {
    fn describe<'a>(&'a self, sql: &'a str) -> BoxFuture<'a, Result<SchemaRef, Failure>> {
        Box::pin(async move {
            let RunningStatement { id, deadline, .. } = *self;
            let runner = Arc::clone(self.runner);
            let spec = self.query_spec(sql);
            let cancel = self.cancel.clone();
            let describe = async move { Ok(plan(&runner, id, &spec, &cancel, deadline).await?.plan.schema()) };
            self.runner.run_on(&self.runner.runtimes.for_plans(true), describe).await
        })
    }

    fn select<'a>(
        &'a self,
        sql: &'a str,
        rows: mpsc::Sender<RowSlice>,
    ) -> BoxFuture<'a, Result<BTreeSet<PartitionId>, Failure>> {
        Box::pin(async move {
            let RunningStatement { id, deadline, .. } = *self;
            let runner = Arc::clone(self.runner);
            let spec = self.query_spec(sql);
            let cancel = self.cancel.clone();
            let abort_token = CancelToken::default();
            let _cancel_on_drop = abort_token.cancel_on_drop();
            let select = async move {
                let ready_plan = plan(&runner, id, &spec, &cancel, deadline).await?;
                let table_ids = ready_plan.context.coverage.table_ids();
                let total_rows = ready_plan.snapshot.total_rows(&ready_plan.plan.partitions, &table_ids);
                runner.registry().record_plan(id, total_rows, Arc::clone(&ready_plan.context.meter), None);
                let Executed { context, coverage, .. } =
                    execute(&runner, &spec, ready_plan, Destination::Write(rows), None, abort_token).await?;
                match coverage.is_complete() {
                    true => Ok(context.coverage.partitions_without_rows()),
                    false => Err(runner.node.fail(Reason::MissingPartitions, "some partitions could not be read")),
                }
            };
            self.runner.run_on(&self.runner.runtimes.for_plans(true), select).await
        })
    }

    fn begin_commit(&self) -> Result<(), Failure> {
        self.runner.registry().begin_commit(self.id)
    }
}
