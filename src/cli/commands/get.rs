//! `overlay get`: rows by their key. It writes a statement, and `overlay query` does the rest.

use overlay_core::api::request::{Ask, RangeFilter};

use super::query;
use crate::cli::arguments::{Common, GetArgs};
use crate::cli::error::{CliError, Exit};
use crate::cli::output::empty_result::AnswerSource;
use crate::cli::target;
use crate::config::DEFAULT_TABLE;

/// More keys make a statement longer than any that is taken.
const KEYS_MAX: usize = 500;

/// Rows that were asked for by their keys: who has none is to be named.
pub struct KeySearch {
    pub keys: Vec<String>,
    /// The keys that have rows.
    pub found: Ask,
}

/// `overlay get`.
pub fn run(common: &Common, arguments: GetArgs) -> Result<Exit, CliError> {
    let GetArgs { all: _, keys, prefix, by, table, answer } = arguments;
    if keys.is_empty() && prefix.is_none() {
        return query::run(common, Ask::Range(RangeFilter { table, ..RangeFilter::default() }), None, answer);
    }
    let table = match table.or_else(|| target::configured_table(common)) {
        Some(table) => table,
        None if answer.local => DEFAULT_TABLE.to_owned(),
        None => {
            let runtime = target::runtime()?;
            let client = target::leader(common, &runtime)?;
            runtime.block_on(AnswerSource::Leader(&client, answer.time_zone).default_table())
        }
    };
    let table = quoted(&table, '"');
    if let Some(prefix) = prefix {
        let sql = format!("SELECT * FROM {table} WHERE starts_with({by}, {})", quoted(&prefix, '\''));
        return query::run(common, Ask::Sql(sql), None, answer);
    }
    let mut wanted: Vec<String> = Vec::new();
    for key in keys {
        if !wanted.contains(&key) {
            wanted.push(key);
        }
    }
    if wanted.len() > KEYS_MAX {
        let what = format!("{} keys; at most {KEYS_MAX} can be asked for at a time", wanted.len());
        return Err(CliError::new(Exit::USAGE, what).hint("--prefix and --all take any number"));
    }
    let texts: Vec<String> = wanted.iter().map(|key| quoted(key, '\'')).collect();
    let places: Vec<String> = texts.iter().enumerate().map(|(place, key)| format!("({key}, {place})")).collect();
    let is_wanted = format!("{by} IN ({})", texts.join(", "));
    let sql = format!(
        "SELECT o.* FROM {table} AS o JOIN (VALUES {}) AS wanted (key, place) ON o.{by} = wanted.key \
         WHERE o.{is_wanted} ORDER BY place, utc, parameter",
        places.join(", ")
    );
    let found = Ask::Sql(format!("SELECT DISTINCT {by} FROM {table} WHERE {is_wanted}"));
    query::run(common, Ask::Sql(sql), Some(KeySearch { keys: wanted, found }), answer)
}

/// As SQL takes it for one name or text.
fn quoted(text: &str, mark: char) -> String {
    format!("{mark}{}{mark}", text.replace(mark, &format!("{mark}{mark}")))
}
