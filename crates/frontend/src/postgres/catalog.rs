//! Translates questions about the session and the catalog into queries that the engine can run.
//!
//! `pg_catalog` is not imitated. The statements with which known clients list tables and columns are recognized, and
//! replaced by queries on `information_schema`. In any other statement, only session functions such as `version()` and
//! the names in [`RELATIONS`] are replaced; all else reaches the engine as written.

use overlay_core::api::request::SQL_BYTES_MAX;
use overlay_core::api::request::{CATALOG, SCHEMA};
use pgwire::api::Type;

use super::error::{Error, PROGRAM_LIMIT_EXCEEDED, Result};
use super::settings::{SERVER_VERSION, Settings};
use super::statement::{Lexeme, replace, texts, tokenize};

const TABLES: &str = "information_schema.tables";
const COLUMNS: &str = "information_schema.columns";
const NO_ROWS: &str = "SELECT '' AS name WHERE false";
/// The kind of a table, as `pg_class` abbreviates it.
const KIND: &str = "CASE table_type WHEN 'VIEW' THEN 'v' ELSE 'r' END";

/// The schema, name and definition of the relations that a `SELECT` can read in addition to the engine's.
const RELATIONS: [(&str, &str, &str); 5] = [
    ("information_schema", "schemata", "SELECT 'overlay' AS catalog_name, 'public' AS schema_name"),
    ("pg_catalog", "pg_database", "SELECT 'overlay' AS datname, false AS datistemplate, true AS datallowconn"),
    ("pg_catalog", "pg_extension", "SELECT '' AS extname, '' AS extversion WHERE false"),
    (
        "pg_catalog",
        "pg_tables",
        "SELECT table_schema AS schemaname, table_name AS tablename FROM information_schema.tables \
         WHERE table_type <> 'VIEW'",
    ),
    (
        "pg_catalog",
        "pg_views",
        "SELECT table_schema AS schemaname, table_name AS viewname, view_definition AS definition \
         FROM information_schema.views",
    ),
];

/// The names of types in `information_schema` and in PostgreSQL. All other types are listed as text.
const TYPES: [(&str, &str, Type); 13] = [
    ("BOOLEAN", "boolean", Type::BOOL),
    ("TINYINT", "smallint", Type::INT2),
    ("SMALLINT", "smallint", Type::INT2),
    ("INTEGER", "integer", Type::INT4),
    ("BIGINT", "bigint", Type::INT8),
    ("REAL", "real", Type::FLOAT4),
    ("DOUBLE", "double precision", Type::FLOAT8),
    ("DECIMAL", "numeric", Type::NUMERIC),
    ("DATE", "date", Type::DATE),
    ("TIME", "time without time zone", Type::TIME),
    ("TIMESTAMP", "timestamp without time zone", Type::TIMESTAMP),
    ("TIMESTAMP WITH TIME ZONE", "timestamp with time zone", Type::TIMESTAMPTZ),
    ("INTERVAL", "interval", Type::INTERVAL),
];

/// Returns the query to run for a statement whose parameters are bound.
pub fn translate(sql: &str, settings: &Settings) -> Result<String> {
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
    if words.iter().any(|word| word.starts_with("pg_") || *word == "quote_ident") {
        let outline = Outline { text: words.concat(), tokens: &tokens };
        if let Some(query) = [psql, grafana, drivers].iter().find_map(|client| client(&outline)) {
            return Ok(query);
        }
    }
    replace_names(sql, &tokens, settings)
}

/// Replaces session functions by their values, and defines the [`RELATIONS`] that the statement reads.
fn replace_names(sql: &str, tokens: &[Lexeme], settings: &Settings) -> Result<String> {
    let words = texts(tokens);
    let mut edits = Vec::new();
    let mut definitions = Vec::new();
    let mut added_bytes = 0;
    let mut next = 1;
    let mut depth = 0;
    let mut is_in_select_list = false;
    while next < words.len() {
        let start = next;
        let previous = words[next - 1];
        next += 1;
        match previous {
            "(" | "[" => depth += 1,
            ")" | "]" => depth -= 1,
            "select" | "from" | "by" if depth == 0 => is_in_select_list = previous == "select",
            "." | "as" => continue,
            _ => {}
        }
        let (schema, name) = match words[start..] {
            [schema @ ("pg_catalog" | "information_schema"), ".", _, ..] => (schema, start + 2),
            _ => ("pg_catalog", start),
        };
        if let Some((.., query)) = RELATIONS.iter().find(|relation| (relation.0, relation.1) == (schema, words[name]))
            && matches!((words[0], previous), ("select", "from" | "join"))
        {
            definitions.push(format!("{} AS ({query})", words[name]));
            edits.push((tokens[start].bytes.start..tokens[name].bytes.start, String::new()));
            continue;
        }
        let (length, value) = match words[name..] {
            ["version", "(", ")", ..] => (3, literal(&format!("PostgreSQL {SERVER_VERSION}"))),
            ["current_database", "(", ")", ..] => (3, literal(CATALOG)),
            ["current_catalog", ..] => (1, literal(CATALOG)),
            ["current_schema", "(", ")", ..] => (3, literal(SCHEMA)),
            ["current_schema", ..] => (1, literal(SCHEMA)),
            ["current_user" | "session_user", ..] => (1, literal(settings.get("session_authorization")?.1)),
            ["current_setting", "(", "'", ")", ..] => (4, literal(settings.get(&tokens[name + 2].value)?.1)),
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
    definitions.sort();
    definitions.dedup();
    let sql = replace(sql, edits);
    Ok(if definitions.is_empty() { sql } else { format!("WITH {} {sql}", definitions.join(", ")) })
}

/// A statement without white space and without the contents of its strings. Spaces in patterns are ignored.
struct Outline<'a> {
    text: String,
    tokens: &'a [Lexeme],
}

impl Outline<'_> {
    fn starts_with(&self, pattern: &str) -> bool {
        self.text.starts_with(&pattern.replace(' ', ""))
    }

    fn contains(&self, pattern: &str) -> bool {
        self.text.contains(&pattern.replace(' ', ""))
    }

    /// Returns the strings, or lists of strings, that directly follow `pattern`, as literals.
    fn literals_after(&self, pattern: &str) -> Vec<String> {
        let pattern = pattern.replace(' ', "");
        let mut offset = 0;
        let mut is_after = false;
        let mut literals = Vec::new();
        for token in self.tokens {
            offset += token.text.len();
            match token.text.as_str() {
                "'" if is_after => literals.push(literal(&token.value)),
                "," => {}
                _ => is_after = self.text[..offset].ends_with(&pattern),
            }
        }
        literals
    }

    /// Applies `comparison` to the strings that follow `pattern`. Returns a condition that holds if any matches, or if
    /// there are none.
    fn filter(&self, pattern: &str, comparison: &str) -> String {
        let terms: Vec<_> = self.literals_after(pattern).iter().map(|value| format!("{comparison} {value}")).collect();
        if terms.is_empty() { "true".to_owned() } else { format!("({})", terms.join(" OR ")) }
    }
}

/// Translates the statements of `\dt`, `\dv` and `\d`. psql only copies an OID into the strings of its next
/// statements, so a table's name serves as its OID.
fn psql(outline: &Outline) -> Option<String> {
    let name = outline.filter("c.relname operator(pg_catalog.~)", "table_name ~");
    let schema = outline.filter("n.nspname operator(pg_catalog.~)", "table_schema ~");
    let absent_features = [
        "select pol.polname, pol.polpermissive,",
        "select oid, stxrelid::pg_catalog.regclass,",
        "select pubname, null",
        "select true as sametable, conname,",
        "select conname, conrelid::pg_catalog.regclass as ontable,",
        "select c.conname, a.attname, c.connoinherit,",
        "select r.rulename, trim(",
    ];
    Some(if outline.starts_with(r#"select n.nspname as "Schema", c.relname as "Name", case c.relkind"#) {
        let kind = outline.filter("where c.relkind in (", &format!("{KIND} ="));
        format!(
            r#"SELECT table_schema AS "Schema", table_name AS "Name", lower(replace(table_type, 'BASE ', '')) AS "Type",
            table_catalog AS "Owner" FROM {TABLES} WHERE {name} AND {schema} AND {kind} ORDER BY 2"#
        )
    } else if outline.starts_with("select c.oid, n.nspname, c.relname from pg_catalog.pg_class c left join")
        && outline.contains("operator(pg_catalog.~)")
    {
        let oid = "replace(table_name, '''', '''''')";
        format!("SELECT {oid} AS oid, table_schema, table_name FROM {TABLES} WHERE {name} AND {schema} ORDER BY 3")
    } else if outline.starts_with("select c.relchecks, c.relkind, c.relhasindex,") {
        let table = outline.filter("where c.oid =", "table_name =");
        let flags = "false, ".repeat(7);
        format!("SELECT 0, {KIND}, {flags} '', 0, '', 'p', 'd', NULL FROM {TABLES} WHERE {table}")
    } else if outline.starts_with("select a.attname, pg_catalog.format_type(a.atttypid, a.atttypmod), (select") {
        let table = outline.filter("where a.attrelid =", "table_name =");
        let details = if outline.contains("a.attstorage") { ", 'p', '', '', ''" } else { "" };
        format!(
            "SELECT column_name, {} AS type, NULL, is_nullable = 'NO', NULL, '', '' {details} FROM {COLUMNS}
            WHERE {table} ORDER BY ordinal_position",
            type_name()
        )
    } else if outline.starts_with("select pg_catalog.pg_get_viewdef(") {
        let view = outline.filter("pg_get_viewdef(", "table_name =");
        format!("SELECT view_definition FROM information_schema.views WHERE {view} AND view_definition <> ''")
    } else if absent_features.iter().any(|start| outline.starts_with(start))
        || outline.contains("from pg_catalog.pg_class c, pg_catalog.pg_inherits i where")
    {
        NO_ROWS.to_owned()
    } else {
        return None;
    })
}

/// Translates the statements of Grafana's query builder, all of which look up the search path.
fn grafana(outline: &Outline) -> Option<String> {
    let quoted = |name: &str| {
        format!(
            r#"CASE WHEN {name} ~ '^[a-z_][a-z0-9_]*$' THEN {name} ELSE '"' || replace({name}, '"', '""') || '"' END"#
        )
    };
    let table = quoted("table_name");
    let column = quoted("column_name");
    if !outline.contains("string_to_array(current_setting(") {
        None
    } else if outline.contains(r#"as "table" from information_schema.tables"#) {
        Some(format!(r#"SELECT {table} AS "table" FROM {TABLES} ORDER BY 1"#))
    } else if outline.starts_with(r#"select quote_ident(column_name) as "column", data_type as "type" from"#) {
        let name =
            ["parse_ident(", "table_name) ="].iter().find_map(|pattern| outline.literals_after(pattern).pop())?;
        Some(format!(
            r#"SELECT {column} AS "column", {} AS "type" FROM {COLUMNS}
            WHERE {table} = {name} OR '{SCHEMA}.' || {table} = {name} ORDER BY ordinal_position"#,
            type_name()
        ))
    } else {
        None
    }
}

/// Translates JDBC's `getTables` and `getColumns`, R's `dbListFields`, and psycopg's search for an extension's type.
fn drivers(outline: &Outline) -> Option<String> {
    let name = outline.filter("c.relname like", "table_name LIKE");
    let schema = outline.filter("n.nspname like", "table_schema LIKE");
    Some(if outline.starts_with("select null as table_cat, n.nspname as table_schem, c.relname as table_name, case") {
        let kind = outline.filter("c.relkind =", &format!("{KIND} ="));
        format!(
            "SELECT NULL AS table_cat, table_schema AS table_schem, table_name, replace(table_type, 'BASE ', '') AS
            table_type, NULL AS remarks FROM {TABLES} WHERE {name} AND {schema} AND {kind} ORDER BY 4, 3"
        )
    } else if outline.starts_with("select * from (select n.nspname, c.relname, a.attname, a.atttypid,") {
        let column = outline.filter("attname like", "column_name LIKE");
        let oids = TYPES.map(|(name, _, data_type)| format!("WHEN '{name}' THEN {}", data_type.oid())).join(" ");
        format!(
            "SELECT table_schema AS nspname, table_name AS relname, column_name AS attname,
            CASE data_type {oids} ELSE {} END AS atttypid, is_nullable = 'NO' AS attnotnull, -1 AS atttypmod,
            -1 AS attlen, -1 AS typtypmod, ordinal_position AS attnum, NULL AS attidentity, NULL AS attgenerated,
            NULL AS adsrc, NULL AS description, 0 AS typbasetype, 'b' AS typtype
            FROM {COLUMNS} WHERE {name} AND {schema} AND {column} ORDER BY relname, attnum",
            Type::TEXT.oid()
        )
    } else if outline.starts_with("select a.attname from pg_attribute a, pg_class c, pg_tables t") {
        let table = outline.filter("tablename =", "table_name =");
        format!("SELECT column_name AS attname FROM {COLUMNS} WHERE {table} ORDER BY ordinal_position")
    } else if outline.contains("from pg_type t") && outline.tokens.iter().any(|token| token.value == "hstore") {
        NO_ROWS.to_owned()
    } else {
        return None;
    })
}

/// Returns the expression for PostgreSQL's name of a column's type.
fn type_name() -> String {
    let cases = TYPES.map(|(name, postgres_name, _)| format!("WHEN '{name}' THEN '{postgres_name}'"));
    format!("CASE data_type {} ELSE 'text' END", cases.join(" "))
}

fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
