//! The grammar of the statements that write; see `docs/reference/sql_writes.md`.

use overlay_core::api::request::{CATALOG, SCHEMA};

use super::tokens::{Result, Tokens};
use super::{
    Action, ColumnChange, DEFAULT, NewColumn, NewTable, NewView, OnConflict, Readers, Selection, Source, ValuesRow,
    WriteStatement,
};
use crate::rejection::SqlRejection;

/// Clauses of PostgreSQL that are not supported, each with an alternative.
const UNSUPPORTED: [(&str, &str); 14] = [
    ("LIMIT", "select the rows in a subquery"),
    ("OVER", "compute the window in a subquery after FROM"),
    ("MATERIALIZED VIEW", "use CREATE VIEW, or store the rows with CREATE TABLE AS"),
    ("TEMP VIEW", "use CREATE VIEW, or a WITH query"),
    ("TEMPORARY VIEW", "use CREATE VIEW, or a WITH query"),
    ("RECURSIVE VIEW", "use a window function or a fixed number of joins"),
    ("RETURNING", "run a SELECT before or after the statement"),
    ("SET DEFAULT", "declare the default in CREATE TABLE or ADD COLUMN"),
    ("DROP DEFAULT", "write NULL in INSERT, or copy the rows with CREATE TABLE … AS"),
    ("UNIQUE", "declare one PRIMARY KEY in CREATE TABLE"),
    ("CHECK", "omit it"),
    ("REFERENCES", "omit it"),
    ("FOREIGN KEY", "omit it"),
    ("GENERATED", "compute the value in INSERT"),
];

/// The words that end the type of a column.
const TYPE_ENDS: [&str; 11] =
    [",", "NOT", "NULL", "PRIMARY", "CONSTRAINT", "USING", "DEFAULT", "UNIQUE", "CHECK", "REFERENCES", "GENERATED"];

/// The words that end the source of an `INSERT`. A join condition may also start with a column named `conflict`.
const SOURCE_ENDS: [&str; 4] = ["ON CONFLICT (", "ON CONFLICT ON", "ON CONFLICT DO", "RETURNING"];

/// The words that end the tables after `FROM` or `USING`. Most would otherwise become clauses of the statement's query.
const TABLE_ENDS: [&str; 13] = [
    "WHERE",
    "RETURNING",
    "GROUP BY",
    "HAVING",
    "WINDOW",
    "QUALIFY",
    "ORDER BY",
    "LIMIT",
    "OFFSET",
    "FETCH",
    "UNION",
    "EXCEPT",
    "INTERSECT",
];

/// Parses a statement for which [`overlay_core::api::write::write_verb`] returns a word.
pub fn parse(sql: &str) -> Result<WriteStatement> {
    let tokens = &mut Tokens::new(sql)?;
    let statement = statement(tokens).and_then(|statement| match tokens.is_at_end() {
        true => Ok(statement),
        false => Err(tokens.unexpected("end of statement")),
    });
    statement.map_err(|rejection| match UNSUPPORTED.into_iter().find(|(clause, _)| tokens.is_at(clause)) {
        Some((clause, alternative)) => SqlRejection::unsupported(clause, alternative),
        None => rejection,
    })
}

fn statement(tokens: &mut Tokens<'_>) -> Result<WriteStatement> {
    if tokens.accept("DROP VIEW") {
        let is_conditional = tokens.accept("IF EXISTS");
        let table = table_name(tokens)?;
        return Ok(WriteStatement { table, is_conditional, action: Action::DropView(readers(tokens)) });
    }
    let replaces = tokens.accept("CREATE OR REPLACE VIEW");
    if replaces || tokens.accept("CREATE VIEW") {
        return create_view(tokens, replaces);
    }
    let verb = tokens.name("a statement")?;
    let (rest, condition) = match verb.as_str() {
        "insert" => (Some("INTO"), None),
        "delete" => (Some("FROM"), None),
        "truncate" => (tokens.is_at("TABLE").then_some("TABLE"), None),
        "create" => (Some("TABLE"), Some("IF NOT EXISTS")),
        "alter" | "drop" => (Some("TABLE"), Some("IF EXISTS")),
        _ => (None, None),
    };
    rest.map_or(Ok(()), |words| tokens.expect(words))?;
    let is_conditional = condition.is_some_and(|words| tokens.accept(words));
    let table = table_name(tokens)?;
    let all_rows = Selection { table: table.clone(), alias: None, joined: None, condition: None };
    let action = match verb.as_str() {
        "insert" => insert(tokens, &table)?,
        "update" => {
            let alias = alias(tokens)?;
            tokens.expect("SET")?;
            let assignments = tokens.list(assignment)?.concat();
            Action::Update { rows: selection(tokens, "FROM", Selection { alias, ..all_rows })?, assignments }
        }
        "delete" => {
            let alias = alias(tokens)?;
            Action::Delete(selection(tokens, "USING", Selection { alias, ..all_rows })?)
        }
        "truncate" => {
            // The words concern foreign keys, which do not exist.
            readers(tokens);
            Action::Delete(all_rows)
        }
        "create" => Action::Create(new_table(tokens)?),
        "alter" if tokens.accept("RENAME TO") => Action::Rename(table_name(tokens)?),
        "alter" => Action::Alter(tokens.list(column_change)?),
        "drop" => Action::Drop(readers(tokens)),
        _ => return Err(SqlRejection::NotAQuery(verb.to_uppercase())),
    };
    Ok(WriteStatement { table, is_conditional, action })
}

/// Parses an optional `CASCADE` or `RESTRICT`.
fn readers(tokens: &mut Tokens<'_>) -> Readers {
    if tokens.accept("RESTRICT") {
        return Readers::Restrict;
    }
    tokens.accept("CASCADE");
    Readers::Keep
}

fn create_view(tokens: &mut Tokens<'_>, replaces: bool) -> Result<WriteStatement> {
    let is_conditional = !replaces && tokens.accept("IF NOT EXISTS");
    let table = table_name(tokens)?;
    let columns = if tokens.is_at("(") { column_names(tokens)? } else { Vec::new() };
    tokens.expect("AS")?;
    let query = tokens.text_until("a query", &[])?;
    Ok(WriteStatement { table, is_conditional, action: Action::CreateView(NewView { columns, query, replaces }) })
}

fn table_name(tokens: &mut Tokens<'_>) -> Result<String> {
    let mut name = tokens.name("a table name")?;
    for qualifier in [CATALOG, SCHEMA] {
        if name == qualifier && tokens.accept(".") {
            name = tokens.name("a table name")?;
        }
    }
    if name.contains('@') {
        return Err(SqlRejection::unsupported(format!("changing the version {name:?}"), "name the table itself"));
    }
    match tokens.is_at(".") {
        true => Err(SqlRejection::unsupported(format!("writing to the schema {name:?}"), "all tables are in public")),
        false => Ok(name),
    }
}

fn alias(tokens: &mut Tokens<'_>) -> Result<Option<String>> {
    let is_absent = tokens.is_at_end() || ["SET", "USING", "WHERE", "RETURNING"].iter().any(|word| tokens.is_at(word));
    (tokens.accept("AS") || !is_absent).then(|| tokens.name("an alias")).transpose()
}

fn column_names(tokens: &mut Tokens<'_>) -> Result<Vec<String>> {
    tokens.expect("(")?;
    let names = tokens.list(|tokens| tokens.name("a column name"))?;
    tokens.expect(")").map(|()| names)
}

/// Parses an assigned value.
fn value(tokens: &mut Tokens<'_>) -> Result<String> {
    if tokens.accept(DEFAULT) {
        return Ok(DEFAULT.to_owned());
    }
    tokens.text_until("an expression", &[",", "FROM", "WHERE", "RETURNING", "OVER ("])
}

/// Parses `a = x` or `(a, b) = (x, y)`.
fn assignment(tokens: &mut Tokens<'_>) -> Result<Vec<(String, String)>> {
    if !tokens.is_at("(") {
        let column = tokens.name("a column name")?;
        tokens.expect("=")?;
        return Ok(vec![(column, value(tokens)?)]);
    }
    let columns = column_names(tokens)?;
    tokens.expect("=")?;
    tokens.accept("ROW");
    if tokens.is_at("( SELECT") {
        return Err(SqlRejection::unsupported("assigning a subquery to a list of columns", "assign each column"));
    }
    let values = values_row(tokens)?.values;
    if values.len() != columns.len() {
        return Err(SqlRejection::Syntax("the number of columns does not match the number of values".to_owned()));
    }
    Ok(columns.into_iter().zip(values).collect())
}

fn selection(tokens: &mut Tokens<'_>, join_word: &str, mut rows: Selection) -> Result<Selection> {
    if tokens.accept(join_word) {
        rows.joined = Some(tokens.text_until("a table", &TABLE_ENDS)?);
    }
    if tokens.accept("WHERE") {
        rows.condition = Some(tokens.text_until("a condition", &["RETURNING", "ORDER BY", "LIMIT"])?);
    }
    Ok(rows)
}

fn insert(tokens: &mut Tokens<'_>, table: &str) -> Result<Action> {
    let alias = if tokens.accept("AS") { Some(tokens.name("an alias")?) } else { None };
    let is_at_query = ["( SELECT", "( WITH", "( VALUES (", "( ("].iter().any(|start| tokens.is_at(start));
    let columns = if tokens.is_at("(") && !is_at_query { column_names(tokens)? } else { Vec::new() };
    let source = if columns.is_empty() && tokens.accept("DEFAULT VALUES") {
        Source::Values(vec![ValuesRow { values: vec![DEFAULT.to_owned()], operators: 1 }])
    } else {
        source(tokens)?
    };
    let on_conflict = if tokens.accept("ON CONFLICT") { Some(on_conflict(tokens, table, alias)?) } else { None };
    Ok(Action::Insert { columns, source, on_conflict })
}

fn on_conflict(tokens: &mut Tokens<'_>, table: &str, alias: Option<String>) -> Result<OnConflict> {
    let key = if tokens.accept("ON CONSTRAINT") {
        tokens.name("a constraint name")?;
        Some(Vec::new())
    } else if tokens.is_at("(") {
        Some(column_names(tokens)?)
    } else {
        None
    };
    let mut clause = OnConflict { table: table.to_owned(), alias, key, assignments: Vec::new(), condition: None };
    if tokens.accept("DO NOTHING") {
        return Ok(clause);
    }
    if !tokens.accept("DO UPDATE SET") {
        return Err(tokens.unexpected("DO NOTHING or DO UPDATE SET"));
    }
    if clause.key.is_none() {
        return Err(SqlRejection::Syntax("DO UPDATE needs the key, as in ON CONFLICT (sensor, time)".to_owned()));
    }
    clause.assignments = tokens.list(assignment)?.concat();
    if tokens.accept("WHERE") {
        clause.condition = Some(tokens.text_until("a condition", &["RETURNING"])?);
    }
    Ok(clause)
}

fn source(tokens: &mut Tokens<'_>) -> Result<Source> {
    let start = tokens.position;
    if tokens.accept("VALUES") {
        let rows = tokens.list(values_row)?;
        if rows.iter().any(|row| row.values.len() != rows[0].values.len()) {
            return Err(SqlRejection::Syntax("VALUES lists must all be the same length".to_owned()));
        }
        // Otherwise the list is only the start of a query.
        if tokens.is_at_end() || tokens.is_at("ON CONFLICT") {
            return Ok(Source::Values(rows));
        }
        tokens.position = start;
    }
    tokens.text_until("VALUES or a query", &SOURCE_ENDS).map(Source::Query)
}

fn values_row(tokens: &mut Tokens<'_>) -> Result<ValuesRow> {
    tokens.expect("(")?;
    let start = tokens.position;
    let values = tokens.list(value)?;
    let operators = tokens.operators_since(start);
    tokens.expect(")").map(|()| ValuesRow { values, operators })
}

fn new_table(tokens: &mut Tokens<'_>) -> Result<NewTable> {
    let mut table = NewTable::default();
    if tokens.accept("(") {
        tokens.list(|tokens| table_element(tokens, &mut table))?;
        tokens.expect(")")?;
    }
    if tokens.accept("WITH") {
        ["(", "granularity", "="].into_iter().try_for_each(|word| tokens.expect(word))?;
        let name = tokens.text_until("hour, day, month or year", &[","])?.to_lowercase();
        table.granularity = Some(name.trim_matches('\'').parse().map_err(SqlRejection::Syntax)?);
        tokens.expect(")")?;
    }
    if tokens.accept("AS") {
        table.query = Some(tokens.text_until("a query", &[])?);
    } else if table.columns.is_empty() {
        return Err(tokens.unexpected("a list of columns, or AS and a query"));
    } else if let Some(NewColumn { name, .. }) = table.columns.iter().find(|column| column.type_name.is_none()) {
        return Err(SqlRejection::Syntax(format!("column {name:?} has no type; write one, as in {name} DOUBLE")));
    }
    Ok(table)
}

/// Parses a column or a constraint, and adds it to `table`.
fn table_element(tokens: &mut Tokens<'_>, table: &mut NewTable) -> Result<()> {
    let mut set_key = |key: Vec<String>| match std::mem::replace(&mut table.key, key).is_empty() {
        true => Ok(()),
        false => Err(SqlRejection::unsupported("a second primary key", "write PRIMARY KEY (a, b) after the columns")),
    };
    if tokens.accept("CONSTRAINT") {
        tokens.name("a constraint name")?;
    }
    if tokens.accept("PRIMARY KEY") {
        return set_key(column_names(tokens)?);
    }
    if ["UNIQUE", "CHECK", "FOREIGN KEY", "LIKE"].iter().any(|word| tokens.is_at(word)) {
        return Err(tokens.unexpected("a column or PRIMARY KEY"));
    }
    let name = tokens.name("a column name")?;
    let has_type = !tokens.is_at(")") && !TYPE_ENDS.iter().any(|end| tokens.is_at(end));
    let type_name = has_type.then(|| tokens.text_until("a type", &TYPE_ENDS)).transpose()?;
    let mut is_required = false;
    let mut default = None;
    loop {
        if tokens.accept("PRIMARY KEY") {
            set_key(vec![name.clone()])?;
        } else if tokens.accept("NOT NULL") {
            is_required = true;
        } else if tokens.accept(DEFAULT) {
            default = default_value(tokens)?;
        } else if !tokens.accept("NULL") {
            table.columns.push(NewColumn { name, type_name, is_required, default });
            return Ok(());
        }
    }
}

/// Parses the expression after `DEFAULT`. Returns `None` if it is null.
fn default_value(tokens: &mut Tokens<'_>) -> Result<Option<Box<str>>> {
    if tokens.accept("NULL") {
        if tokens.accept("::") {
            tokens.text_until("a type", &TYPE_ENDS)?;
        }
        return Ok(None);
    }
    let start = tokens.position;
    let expression = tokens.text_until("an expression", &TYPE_ENDS)?;
    // Subqueries are rejected, because they would run with the permissions of the inserting client.
    for position in start..tokens.position {
        tokens.position = position;
        if ["SELECT", "( FROM", "( TABLE", "( PIVOT", "( SUMMARIZE"].iter().any(|words| tokens.is_at(words)) {
            return Err(SqlRejection::unsupported("a subquery in a default", "state the value in INSERT"));
        }
        tokens.position += 1;
    }
    Ok(Some(expression.into()))
}

fn column_change(tokens: &mut Tokens<'_>) -> Result<ColumnChange> {
    let Some(verb) = ["ADD", "DROP", "RENAME", "ALTER"].into_iter().find(|verb| tokens.accept(verb)) else {
        return Err(tokens.unexpected("ADD, DROP, RENAME or ALTER"));
    };
    if ["CONSTRAINT", "PRIMARY KEY", "UNIQUE", "CHECK", "FOREIGN KEY"].iter().any(|word| tokens.is_at(word)) {
        return Err(SqlRejection::unsupported("changing a constraint", "copy the rows with CREATE TABLE … AS"));
    }
    tokens.accept("COLUMN");
    let is_conditional = match verb {
        "ADD" => tokens.accept("IF NOT EXISTS"),
        "DROP" => tokens.accept("IF EXISTS"),
        _ => false,
    };
    let name = tokens.name("a column name")?;
    Ok(match verb {
        "ADD" => {
            let type_name = tokens.text_until("a type", &TYPE_ENDS)?;
            let mut is_required = tokens.accept("NOT NULL");
            tokens.accept("NULL");
            let default = if tokens.accept(DEFAULT) { default_value(tokens)? } else { None };
            is_required |= tokens.accept("NOT NULL");
            tokens.accept("NULL");
            if is_required && default.is_none() {
                return Err(SqlRejection::unsupported("adding a NOT NULL column", "omit NOT NULL, or add a DEFAULT"));
            }
            ColumnChange::Add { name, type_name, is_required, default, if_not_exists: is_conditional }
        }
        "DROP" => {
            tokens.accept("CASCADE");
            ColumnChange::Drop { name, if_exists: is_conditional }
        }
        "RENAME" => {
            tokens.expect("TO")?;
            ColumnChange::Rename { name, new_name: tokens.name("a column name")? }
        }
        _ => {
            tokens.accept("SET DATA");
            tokens.expect("TYPE")?;
            let type_name = tokens.text_until("a type", &TYPE_ENDS)?;
            let using = tokens.accept("USING").then(|| tokens.text_until("an expression", &[","])).transpose()?;
            ColumnChange::SetType { name, type_name, using }
        }
    })
}
