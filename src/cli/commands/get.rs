//! `overlay get`: fetches rows by key. Builds a SQL statement and runs it through [`query`].

use overlay_air_quality::model::layout::Layout;
use overlay_air_quality::model::sql_layout::SqlLayout;
use overlay_client::Client;
use overlay_config::DEFAULT_TABLE;
use overlay_core::api::request::{QueryKind, RangeFilter};
use overlay_core::quote::{identifier, literal};
use overlay_planner::range_query::default_among;

use super::query;
use crate::cli::arguments::{GetArgs, GlobalArgs};
use crate::cli::error::{CliError, Exit, to_cli_error};
use crate::cli::target;

/// Maximum number of keys per request. More would exceed the statement length limit.
const KEYS_MAX: usize = 500;

/// The keys of a lookup, used to report those that matched no rows.
pub struct KeySearch {
    pub keys: Vec<String>,
    /// A query that returns the keys that have rows.
    pub found_keys_query: QueryKind,
}

/// The parts of the statement that depend on the table, as SQL.
struct Lookup {
    table: String,
    site_id: String,
    /// The order of a site's rows.
    order: String,
}

impl Lookup {
    fn of_observations(table: &str) -> Lookup {
        Lookup { table: identifier(table), site_id: "full_aqs_id".to_owned(), order: "utc, parameter".to_owned() }
    }

    /// Describes `table`, or the default table. The statement will report a table that does not exist.
    async fn find(client: &Client, table: Option<&str>) -> Result<Lookup, CliError> {
        let (entries, _) = client.list_tables().await.map_err(to_cli_error(client))?;
        let schemas = entries.iter().filter_map(|(name, entry)| Some((name.as_str(), &entry.current()?.schema)));
        let schemas = Vec::from_iter(schemas.filter(|(_, schema)| !schema.is_view()));
        let table = table.or(default_among(&schemas, &overlay_air_quality::extension())).unwrap_or(DEFAULT_TABLE);
        let current = table.split_once('@').map_or(table, |(name, _)| name);
        let layout = schemas.iter().find(|(name, _)| *name == current).and_then(|(_, schema)| Layout::of(schema));
        let Some(layout) = layout else { return Ok(Lookup::of_observations(table)) };
        let sql = SqlLayout::render(table, layout, &[]).map_err(|error| CliError::from_error(Exit::FAILED, &error))?;
        let parameter = sql.layout.values[0].definition.parameter.column().map(identifier);
        let order = Vec::from_iter([sql.time].into_iter().chain(parameter)).join(", ");
        Ok(Lookup { table: sql.table, site_id: sql.site_id, order })
    }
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
    let Lookup { table, site_id, order } = match (table, target::configured_table(global_args)) {
        (None, Some(configured)) => Lookup::of_observations(&configured),
        (table, _) if options.local => Lookup::of_observations(table.as_deref().unwrap_or(DEFAULT_TABLE)),
        (table, _) => super::with_leader(global_args, async |client| Lookup::find(client, table.as_deref()).await)?,
    };
    let by = by.unwrap_or(site_id);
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
        r#"SELECT o.* FROM {table} AS o JOIN (VALUES {}) AS wanted ("wanted key", "wanted place") ON {by} = "wanted key"
        WHERE {predicate} ORDER BY "wanted place", {order}"#,
        value_rows.join(", ")
    );
    let found_keys_query = QueryKind::Sql(format!("SELECT DISTINCT {by} FROM {table} WHERE {predicate}"));
    query::run(global_args, QueryKind::Sql(sql), Some(KeySearch { keys: unique_keys, found_keys_query }), options)
}
