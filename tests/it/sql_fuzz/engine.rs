//! Runs statements on the engine over the test data, without a network.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::time::Duration;

use overlay_core::api::request::QueryKind;
use overlay_core::table::ColumnDef;
use overlay_engine::message::ScanPath;
use overlay_node::query::local::LocalQueryEngine;
use tokio::runtime::Runtime;

use super::distributed::{distribute, distribute_over_six};
use super::results::ComparableResult;
use crate::engine::random_schemas::assert_plans_use_fast_paths;
use crate::engine::scan_paths::{SingleNodeFixture, planner};
use crate::support::stored_table::StoredTable;

/// A query takes milliseconds, so one that takes this long has hung.
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The engine under test.
pub struct EngineUnderTest {
    node: SingleNodeFixture,
    runtime: Runtime,
    /// The last statement and its outcome, cached because several checks run the same statement.
    last_query: RefCell<Option<(String, QueryOutcome)>>,
}

/// A result, or an error message.
pub type QueryOutcome = Result<Rc<ComparableResult>, String>;

impl EngineUnderTest {
    pub fn new(table: &StoredTable) -> EngineUnderTest {
        EngineUnderTest::from_node(SingleNodeFixture::from_table(table.store(|index| index % 3 == 2), table.pinned()))
    }

    /// Returns an engine whose rows are stored on six other nodes.
    pub fn on_six_nodes(table: &StoredTable) -> EngineUnderTest {
        let mut engine = EngineUnderTest::new(table);
        distribute_over_six(&mut engine.node, table);
        engine
    }

    fn from_node(node: SingleNodeFixture) -> EngineUnderTest {
        EngineUnderTest { node, runtime: runtime(), last_query: RefCell::default() }
    }

    /// Returns an engine over the same rows whose planner lacks the given optimizer rules.
    pub fn without_rules(&self, rules: &[String]) -> EngineUnderTest {
        EngineUnderTest::from_node(self.node.with_planner(planner().without_rules(rules)))
    }

    /// Moves the rows to a random tree of other nodes; see [`distribute`].
    pub fn distribute_randomly(&mut self, table: &StoredTable, seed: u64, kill_one: bool) -> bool {
        self.last_query.take();
        distribute(&mut self.node, table, seed, kill_one)
    }

    /// Asserts that the plans of simple statements on a column use the fast paths.
    pub fn assert_fast_paths(&self, column: &ColumnDef) {
        self.runtime.block_on(assert_plans_use_fast_paths(&self.node, column));
    }

    pub fn query(&self, sql: &str) -> QueryOutcome {
        if let Some((_, outcome)) = self.last_query.borrow().as_ref().filter(|(cached_sql, _)| cached_sql == sql) {
            return outcome.clone();
        }
        let outcome = self.execute(sql).map(|result| Rc::new(result.without_time_types()));
        self.last_query.replace(Some((sql.to_owned(), outcome.clone())));
        outcome
    }

    /// Runs a statement in a session time zone. The result keeps the types of its dates and times.
    pub fn query_in_time_zone(&mut self, time_zone: &str, sql: &str) -> Result<ComparableResult, String> {
        self.last_query.take();
        self.node.time_zone = time_zone.parse().expect("the time zone is valid");
        self.execute(sql)
    }

    fn execute(&self, sql: &str) -> Result<ComparableResult, String> {
        let query = async {
            let batches = self.node.batches(sql, ScanPath::Any);
            tokio::time::timeout(QUERY_TIMEOUT, batches).await.unwrap_or_else(|_| Err("the query timed out".to_owned()))
        };
        let outcome = catch_unwind(AssertUnwindSafe(|| self.runtime.block_on(query)));
        let (batches, _) = outcome.unwrap_or_else(|_| Err("the query panicked".to_owned()))?;
        Ok(ComparableResult::from_batches(&batches))
    }
}

/// The engine that `--local` uses, which scans on all cores.
pub struct LocalEngine {
    local: LocalQueryEngine,
    runtime: Runtime,
}

impl LocalEngine {
    pub fn new(table: &StoredTable) -> LocalEngine {
        LocalEngine {
            local: LocalQueryEngine::from_store(
                table.store(|_| false),
                vec![table.pinned()],
                64 << 20,
                overlay_air_quality::extension(),
            )
            .expect("the threads start"),
            runtime: runtime(),
        }
    }

    pub fn query(&self, sql: &str) -> QueryOutcome {
        let kind = QueryKind::Sql(sql.to_owned());
        let mut batches = Vec::new();
        let outcome = self.local.query(&kind, None, QUERY_TIMEOUT, |_, batch| {
            batches.extend(batch);
            Ok(())
        });
        let footer = self.runtime.block_on(outcome).map_err(|failure| failure.to_string())?;
        assert!(footer.coverage.is_complete(), "{sql}: {:?}", footer.coverage);
        Ok(Rc::new(ComparableResult::from_batches(&batches).without_time_types()))
    }
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_time().build().expect("the runtime can be created")
}
