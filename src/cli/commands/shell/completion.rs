//! Completes keywords and the names of tables, columns and functions.

use std::collections::BTreeSet;
use std::time::Duration;

use datafusion::sql::sqlparser::keywords::{ALL_KEYWORDS, ALL_KEYWORDS_INDEX, RESERVED_FOR_COLUMN_ALIAS};
use overlay_client::Client;
use overlay_core::api::request::QueryKind;
use overlay_core::quote::identifier;
use overlay_core::time_zone::TimeZone;
use overlay_sql::limits::allow_list;
use rustyline::completion::Completer;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::validate::Validator;
use rustyline::{Context, Helper};
use tokio::runtime::Runtime;

use crate::cli::arguments::GlobalArgs;
use crate::cli::empty_result::QueryExecutor;
use crate::cli::error::{CliError, to_cli_error};
use crate::cli::target;

/// How long a key press waits for the names of tables and columns.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// The maximum number of columns that are looked up.
const NAMES_MAX: u64 = 20_000;

const KEYWORDS: &str = "AND AS ASC ASOF BETWEEN BY CASE CAST CROSS DESC DESCRIBE DISTINCT ELSE END EXCEPT EXISTS EXPLAIN \
    FILTER FROM FULL GROUP HAVING ILIKE INNER INTERSECT INTERVAL JOIN LEFT LIKE LIMIT NOT NULL OFFSET ORDER OVER PARTITION \
    QUALIFY RIGHT SELECT SHOW TABLES THEN TIMESTAMP UNION USING WHEN WHERE WINDOW WITH";

/// The line editor's source of completions. It looks names up on each key press, so new tables appear at once.
pub struct Completion {
    client: Client,
    runtime: Runtime,
}

impl Completion {
    /// Fails if the cluster cannot be reached, so that this is reported before the first prompt.
    pub fn connect(global: &GlobalArgs) -> Result<Completion, CliError> {
        let runtime = target::io_runtime()?;
        let client = target::leader_client(global, &runtime)?;
        let status = runtime.block_on(client.status(LOOKUP_TIMEOUT * 5));
        status.map_err(to_cli_error(&client))?;
        Ok(Completion { client, runtime })
    }

    /// Returns `[table, column]` for every column, or nothing if the cluster does not respond in time.
    fn columns(&self) -> Vec<Vec<String>> {
        let query = QueryKind::Sql("SELECT table_name, column_name FROM information_schema.columns".to_owned());
        let rows = QueryExecutor::Leader(&self.client, TimeZone::UTC).query_rows(query, NAMES_MAX);
        self.runtime
            .block_on(async { tokio::time::timeout(LOOKUP_TIMEOUT, rows).await })
            .ok()
            .flatten()
            .unwrap_or_default()
    }
}

impl Completer for Completion {
    type Candidate = String;

    fn complete(&self, line: &str, position: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<String>)> {
        Ok(candidates(line, position, &self.columns()))
    }
}

impl Hinter for Completion {
    type Hint = String;
}

impl Highlighter for Completion {}

impl Validator for Completion {}

impl Helper for Completion {}

/// Returns the start of the word that ends at `position`, and its replacements.
fn candidates(line: &str, position: usize, columns: &[Vec<String>]) -> (usize, Vec<String>) {
    let is_separator = |c: char| !(c.is_alphanumeric() || c == '_');
    let before = line[..position].trim_end_matches(|c| !is_separator(c));
    let prefix = line[before.len()..position].to_lowercase();
    let before = before.strip_suffix('"').unwrap_or(before);
    let previous_word = before.split_whitespace().next_back().unwrap_or_default().to_lowercase();

    let pairs = || columns.iter().filter_map(|row| Some((row.first()?, row.get(1)?)));
    let has_prefix = |name: &&str| name.to_lowercase().starts_with(&prefix);
    let mut names: BTreeSet<String> = pairs().map(|(table, _)| table.as_str()).filter(has_prefix).map(quote).collect();
    if !["from", "join", "describe", "view", "\\d"].contains(&previous_word.as_str()) {
        let is_mentioned = |table: &str| line.split(is_separator).any(|word| word.eq_ignore_ascii_case(table));
        let mentions_table = pairs().any(|(table, _)| is_mentioned(table));
        let in_scope = pairs().filter(|(table, _)| !mentions_table || is_mentioned(table));
        names = in_scope.map(|(_, column)| column.as_str()).filter(has_prefix).map(quote).collect();
        // Without a prefix, the columns would be lost among hundreds of other words.
        if !prefix.is_empty() {
            let extension = overlay_air_quality::extension();
            let functions = allow_list::listed_function_names().chain(extension.sql.function_names());
            names.extend(functions.filter(has_prefix).map(|function| format!("{function}(")));
            let is_lower_case = line[before.len()..position].starts_with(char::is_lowercase);
            let in_typed_case = |word: &str| if is_lower_case { word.to_lowercase() } else { word.to_owned() };
            names.extend(KEYWORDS.split_whitespace().filter(has_prefix).map(in_typed_case));
        }
    }
    (before.len(), names.into_iter().collect())
}

/// Quotes a name unless it means the same without quotes.
fn quote(name: &str) -> String {
    let keyword = ALL_KEYWORDS.binary_search(&name.to_uppercase().as_str()).ok().map(|index| ALL_KEYWORDS_INDEX[index]);
    let is_plain = !name.starts_with(|c: char| c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_')
        && !keyword.is_some_and(|keyword| RESERVED_FOR_COLUMN_ALIAS.contains(&keyword));
    if is_plain { name.to_owned() } else { identifier(name) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Completes the word before `|`.
    fn complete(line: &str) -> Vec<String> {
        let columns = [["sensors", "pm2.5 (µg)"], ["sensors", "order"], ["sites", "pm_class"]];
        let columns = columns.map(|row| row.map(str::to_owned).to_vec());
        let position = line.find('|').unwrap();
        let line = line.replace('|', "");
        let (start, words) = candidates(&line, position, &columns);
        words.iter().map(|word| format!("{}{word}", &line[..start])).collect()
    }

    #[test]
    fn completes_by_context_and_quotes_names() {
        assert_eq!(complete("SELECT 'µ' FROM se|"), ["SELECT 'µ' FROM sensors"]);
        assert_eq!(complete("SELECT pm| FROM sites"), ["SELECT pm_class"]);
        assert_eq!(complete("SELECT \"PM|"), ["SELECT \"pm2.5 (µg)\"", "SELECT pm_class"]);
        assert_eq!(complete("SELECT | FROM sensors"), ["SELECT \"order\"", "SELECT \"pm2.5 (µg)\""]);
        assert_eq!([complete("sel|"), complete("SEL|"), complete("nowc|")].concat(), ["select", "SELECT", "nowcast("]);
    }
}
