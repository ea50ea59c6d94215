//! `overlay get`: fetches rows by key. Builds a SQL statement and runs it through [`query`].

use overlay_config::DEFAULT_TABLE;
use overlay_core::api::request::{QueryKind, RangeFilter};
use overlay_core::quote::{identifier, literal};

use super::query;
use crate::cli::arguments::{GetArgs, GlobalArgs};
use crate::cli::empty_result::QueryExecutor;
use crate::cli::error::{CliError, Exit};
use crate::cli::target;

/// Maximum number of keys per request. More would exceed the statement length limit.
const KEYS_MAX: usize = 500;

/// The keys of a lookup, used to report those that matched no rows.
pub struct KeySearch {
    pub keys: Vec<String>,
    /// A query that returns the keys that have rows.
    pub found_keys_query: QueryKind,
}

/// Runs `overlay get`.
pub fn run(global_args: &GlobalArgs, arguments: GetArgs) -> Result<Exit, CliError> {
    let GetArgs { all: _, keys, prefix, by, table, options } = arguments;
    if keys.is_empty() && prefix.is_none() {
        return query::run(
            global_args,
            QueryKind::Range(RangeFilter { table, ..RangeFilter::default() }),
            None,
            options,
        );
    }
    let table = match table.or_else(|| target::configured_table(global_args)) {
        Some(table) => table,
        None if options.local => DEFAULT_TABLE.to_owned(),
        None => super::with_leader(global_args, async |client| {
            Ok(QueryExecutor::Leader(client, options.time_zone).default_table().await)
        })?,
    };
    let table = identifier(&table);
    if let Some(prefix) = prefix {
        let sql = format!("SELECT * FROM {table} WHERE starts_with({by}, {})", literal(&prefix));
        return query::run(global_args, QueryKind::Sql(sql), None, options);
    }
    let mut unique_keys: Vec<String> = Vec::new();
    for key in keys {
        if !unique_keys.contains(&key) {
            unique_keys.push(key);
        }
    }
    if unique_keys.len() > KEYS_MAX {
        let message = format!("too many keys: {} (the limit is {KEYS_MAX})", unique_keys.len());
        return Err(CliError::new(Exit::USAGE, message)
            .hint("split the request, or use --prefix or --all, which have no limit"));
    }
    let literals: Vec<String> = unique_keys.iter().map(|key| literal(key)).collect();
    let value_rows: Vec<String> = literals.iter().enumerate().map(|(index, key)| format!("({key}, {index})")).collect();
    let predicate = format!("{by} IN ({})", literals.join(", "));
    let sql = format!(
        "SELECT o.* FROM {table} AS o JOIN (VALUES {}) AS wanted (key, place) ON o.{by} = wanted.key \
         WHERE o.{predicate} ORDER BY place, utc, parameter",
        value_rows.join(", ")
    );
    let found_keys_query = QueryKind::Sql(format!("SELECT DISTINCT {by} FROM {table} WHERE {predicate}"));
    query::run(global_args, QueryKind::Sql(sql), Some(KeySearch { keys: unique_keys, found_keys_query }), options)
}
