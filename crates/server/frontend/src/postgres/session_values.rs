//! Substitutes what only the session knows: `SHOW`, `pg_settings`, and functions such as `current_setting`.

use overlay_core::api::request::{CATALOG, SCHEMA, SQL_BYTES_MAX};
use overlay_core::quote::literal;

use super::error::{Error, FEATURE_NOT_SUPPORTED, PROGRAM_LIMIT_EXCEEDED, Result};
use super::settings::{SERVER_VERSION, Settings};
use super::statement::{replace, texts, tokenize};

/// The functions to which the session adds a first argument: whether it may write. The engine evaluates them.
const PRIVILEGE_FUNCTIONS: [&str; 6] = [
    "has_any_column_privilege",
    "has_column_privilege",
    "has_database_privilege",
    "has_schema_privilege",
    "has_table_privilege",
    "pg_has_role",
];

/// Returns the query to run for a statement whose parameters are bound.
pub fn substitute(sql: &str, settings: &Settings, process_id: i32, may_write: bool) -> Result<String> {
    let tokens = tokenize(sql)?;
    let words = texts(&tokens);
    let shown = match words[..] {
        ["show", "time", "zone"] => Some("timezone"),
        ["show", "transaction", "isolation", "level"] => Some("transaction_isolation"),
        ["show", name] if !matches!(name, "tables" | "views") => Some(name.trim_matches('"')),
        _ => None,
    };
    if let Some(name) = shown {
        return settings.get(name).map(|(name, value)| format!("SELECT {} AS \"{name}\"", literal(value)));
    }
    let mut edits = Vec::new();
    let mut added_bytes = 0;
    let mut next = 1;
    let mut depth = 0;
    let mut is_in_select_list = false;
    while next < words.len() {
        let start = next;
        let previous = words[next - 1];
        next += 1;
        if matches!(words[..start], [.., function, "("] if PRIVILEGE_FUNCTIONS.contains(&function)) {
            edits.push((tokens[start - 1].bytes.clone(), format!("({may_write},")));
        }
        match previous {
            "(" | "[" => depth += 1,
            ")" | "]" => depth -= 1,
            "select" | "from" | "by" if depth == 0 => is_in_select_list = previous == "select",
            "." | "as" => continue,
            _ => {}
        }
        let name = if matches!(words[start..], ["pg_catalog", ".", _, ..]) { start + 2 } else { start };
        let (length, value) = match words[name..] {
            ["version", "(", ")", ..] => (3, literal(&format!("PostgreSQL {SERVER_VERSION}"))),
            ["current_database", "(", ")", ..] => (3, literal(CATALOG)),
            ["current_catalog", ..] => (1, literal(CATALOG)),
            ["current_schema", "(", ")", ..] => (3, literal(SCHEMA)),
            ["current_schema", ..] => (1, literal(SCHEMA)),
            ["current_user" | "session_user", ..] => (1, literal(settings.get("session_authorization")?.1)),
            ["pg_backend_pid", "(", ")", ..] => (3, format!("CAST({process_id} AS integer)")),
            ["current_setting", "(", "'", ")", ..] => (4, literal(settings.get(&tokens[name + 2].value)?.1)),
            ["current_setting", "(", "'", "::", _, ")", ..] => (6, literal(settings.get(&tokens[name + 2].value)?.1)),
            ["set_config", "(", "'", ",", "'", ",", _, ")", ..] => {
                match Settings::has_effect(&tokens[name + 2].value) {
                    true => {
                        return Err(Error::new(
                            FEATURE_NOT_SUPPORTED,
                            "set_config cannot change this setting; use SET",
                        ));
                    }
                    false => (8, literal(&tokens[name + 4].value)),
                }
            }
            _ => continue,
        };
        added_bytes += value.len();
        if added_bytes > SQL_BYTES_MAX {
            return Err(Error::new(PROGRAM_LIMIT_EXCEEDED, format!("the statement exceeds {SQL_BYTES_MAX} bytes")));
        }
        let end = name + length;
        let is_whole_item = matches!((previous, words.get(end).copied()), ("select" | ",", None | Some("," | "from")));
        let needs_name = is_in_select_list && depth == 0 && is_whole_item;
        let text = if needs_name { format!("{value} AS \"{}\"", words[name]) } else { value };
        edits.push((tokens[start].bytes.start..tokens[end - 1].bytes.end, text));
        next = end + 1;
    }
    let sql = replace(sql, edits);
    if words.first() != Some(&"select") || !words.contains(&"pg_settings") {
        return Ok(sql);
    }
    let rows: Vec<_> = settings.all().map(|(name, value)| format!("('{name}', {})", literal(value))).collect();
    Ok(format!("WITH pg_settings (name, setting) AS (VALUES {}) {sql}", rows.join(", ")))
}
