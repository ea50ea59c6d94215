//! Chooses the runtime for each stage of a query. [`super::runner`] explains the choices.

use overlay_runtime::sql_threads::SqlThreads;
use tokio::runtime::Handle;

/// The runtimes on which queries are planned and executed.
///
/// Invariant: SQL is planned on its own threads, so a statement that blocks them cannot delay range queries.
pub struct QueryRuntimes {
    /// Plans and executes range queries.
    cpu: Handle,
    sql: SqlThreads,
    /// Receives and sends rows.
    io: Handle,
    /// Whether this node also scans. If so, plans stay off the I/O runtime, which must not wait for scans.
    stores_data: bool,
}

impl QueryRuntimes {
    /// Uses the current runtime for I/O.
    pub fn new(cpu: Handle, sql: SqlThreads, stores_data: bool) -> QueryRuntimes {
        QueryRuntimes { cpu, sql, io: Handle::current(), stores_data }
    }

    /// Returns the runtime for the task that drives a query from start to end. That of a SQL query only waits for the
    /// SQL threads, so it stays with the connection that waits for it.
    pub fn for_query_tasks(&self, is_sql_query: bool) -> &Handle {
        if self.stores_data && !is_sql_query { &self.cpu } else { &self.io }
    }

    /// Returns whether a pass-through plan runs in its query's task.
    pub fn relays_in_query_task(&self, is_sql: bool) -> bool {
        !(self.stores_data && is_sql)
    }

    /// Returns the only runtime that can drive connections.
    pub fn for_connections(&self) -> &Handle {
        &self.io
    }

    /// Returns the runtime for planning and for executing CPU-intensive plans.
    pub fn for_plans(&self, is_sql: bool) -> Handle {
        if is_sql { self.sql.handle() } else { self.cpu.clone() }
    }

    /// Returns whether a query's task already runs on the runtime that plans it.
    pub fn plans_in_query_task(&self, is_sql: bool) -> bool {
        self.stores_data && !is_sql
    }

    /// Returns the number of unfinished tasks on the runtimes for plans.
    pub fn plan_task_count(&self) -> usize {
        self.cpu.metrics().num_alive_tasks() + self.sql.task_count()
    }

    /// Returns the threads for SQL.
    pub fn sql(&self) -> &SqlThreads {
        &self.sql
    }
}
