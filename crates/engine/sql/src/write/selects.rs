//! Builds the queries that compute the rows of a write.
//!
//! A value is converted by `CAST`, which rounds and reads times as PostgreSQL's assignment does. The result may still
//! differ from the column in its representation, such as a dictionary or a finer unit of time.

use arrow::datatypes::{DataType, Schema, TimeUnit};
use overlay_columnar::sql_type::{sql_type, type_name};
use overlay_core::api::sql_state::{SqlError, SqlState};
use overlay_core::quote::identifier;
use overlay_core::table::ColumnDef;

use super::{DEFAULT, Selection, ValuesRow};
use crate::limits::shape;
use crate::rejection::{SQL_BYTES_MAX, SQL_OPERATORS_MAX};

/// The operators that a cast adds: the keyword and the type.
const CAST_OPERATORS: usize = 2;
/// The operators that [`with_nanoseconds`] adds to a cast: the plus sign and `INTERVAL`.
const NANOSECOND_OPERATORS: usize = 2;

/// Returns a query that has a column of each of the named types.
pub fn null_casts(type_names: &[&str]) -> String {
    let casts = type_names.iter().enumerate().map(|(index, name)| format!("CAST(NULL AS {name}) AS c{index}"));
    format!("SELECT\n{}", casts.collect::<Vec<_>>().join(",\n"))
}

/// Returns queries that together yield `rows`, converted for `columns`. Each is within the limits of a statement, unless
/// a single row is not. The columns after those of a row get their defaults. `enclose` turns a `VALUES` list into its
/// query.
pub fn values_queries(rows: &[ValuesRow], columns: &[&ColumnDef], enclose: impl Fn(&str) -> String) -> Vec<String> {
    let count = |sql: &str| shape::check(sql).map_or(SQL_OPERATORS_MAX, |checked| checked.operators);
    let enclosure = enclose("");
    let operators_max = SQL_OPERATORS_MAX.saturating_sub(count(&enclosure));
    let bytes_max = SQL_BYTES_MAX.saturating_sub(enclosure.len()) / 2;
    let default_operators: usize = columns.iter().filter_map(|column| column.default.as_deref()).map(count).sum();
    let mut queries: Vec<String> = Vec::new();
    let mut operators = 0;
    for row in rows {
        let mut added = row.operators + default_operators + CAST_OPERATORS * columns.len();
        let mut values = Vec::new();
        for (index, column) in columns.iter().enumerate() {
            let value = row.values.get(index).map_or(DEFAULT, String::as_str);
            let exact = with_nanoseconds(value, &column.data_type);
            added += if exact.is_some() { NANOSECOND_OPERATORS } else { 0 };
            values.push(exact.unwrap_or_else(|| convert_for(value, column)));
        }
        let text = format!("({})", values.join(", "));
        operators += added;
        match queries.last_mut() {
            Some(query) if operators < operators_max && query.len() + text.len() < bytes_max => {
                query.extend([",\n", &text]);
            }
            _ => {
                queries.push(format!("VALUES\n{text}"));
                operators = added;
            }
        }
    }
    queries.iter().map(|values| enclose(values)).collect()
}

/// Returns a query that can be planned only if the defaults of `columns` are valid, or `None` if there are none.
pub fn defaults_query(columns: &[ColumnDef]) -> Option<String> {
    let with_default = columns.iter().filter(|column| column.default.is_some());
    let values: Vec<String> = with_default.map(|column| convert_for(DEFAULT, column)).collect();
    (!values.is_empty()).then(|| format!("VALUES\n({})", values.join(", ")))
}

/// Replaces the keyword `DEFAULT` in the assignments to `columns`.
pub fn with_defaults(assignments: &[(String, String)], columns: &[&ColumnDef]) -> Vec<(String, String)> {
    let mut resolved = assignments.to_vec();
    for ((_, value), column) in resolved.iter_mut().zip(columns) {
        if value.as_str() == DEFAULT {
            *value = convert_for(DEFAULT, column);
        }
    }
    resolved
}

/// Returns `query`, whose result has the schema `result`, with each column converted for that of `columns`. Any further
/// columns get their defaults.
///
/// # Errors
/// Fails if a type cannot be assigned.
pub fn cast_query(query: &str, result: &Schema, columns: &[&ColumnDef]) -> Result<String, SqlError> {
    let names: Vec<String> = (0..result.fields().len()).map(|index| format!("c{index}")).collect();
    let mut values = Vec::new();
    for ((name, field), column) in names.iter().zip(result.fields()).zip(columns) {
        values.push(assign(name, field.data_type(), column)?);
    }
    if values.len() == columns.len() && values.iter().all(|value| value.starts_with('(')) {
        return Ok(query.to_owned());
    }
    values.extend(columns.iter().skip(names.len()).map(|column| convert_for(DEFAULT, column)));
    Ok(format!("SELECT {} FROM (\n{query}\n) AS source({})", select_list(values), names.join(", ")))
}

impl Selection {
    /// Returns whether all rows are selected.
    pub fn is_all(&self) -> bool {
        self.condition.is_none() && self.joined.is_none()
    }

    /// Returns the query of the selected rows: all columns of the table, followed by `values`.
    pub fn query(&self, values: Vec<String>) -> String {
        let table = identifier(&self.table);
        let name = self.alias.as_deref().map(identifier);
        let mut query = format!("SELECT {}.*", name.as_ref().unwrap_or(&table));
        if !values.is_empty() {
            query += &format!(",\n{}", select_list(values));
        }
        query += &format!("\nFROM {table}");
        query.extend(name.map(|name| format!(" AS {name}")));
        query.extend(self.joined.iter().map(|tables| format!(", {tables}")));
        query.extend(self.condition.iter().map(|condition| format!("\nWHERE ({condition})")));
        query
    }

    /// Like [`Selection::query`], with the values converted for `columns`, before their types are known.
    pub fn untyped_query(&self, assignments: &[(String, String)], columns: &[&ColumnDef]) -> String {
        let values = assignments.iter().zip(columns).map(|((_, value), column)| convert_for(value, column));
        self.query(values.collect())
    }

    /// Like [`Selection::query`], with the values converted for `columns`. `result` is the schema without conversions.
    ///
    /// # Errors
    /// Fails if a type cannot be assigned.
    pub fn typed_query(
        &self,
        assignments: &[(String, String)],
        result: &Schema,
        columns: &[&ColumnDef],
    ) -> Result<String, SqlError> {
        let fields = result.fields().iter().skip(result.fields().len().saturating_sub(columns.len()));
        let values = assignments.iter().zip(fields).zip(columns);
        let values = values.map(|(((_, value), field), column)| assign(value, field.data_type(), column));
        Ok(self.query(values.collect::<Result<_, _>>()?))
    }
}

/// Gives each value a name of its own, because the planner rejects equal expressions without one.
pub(super) fn select_list(values: Vec<String>) -> String {
    let named = values.iter().enumerate().map(|(index, value)| format!("{value} AS \"#{index}\""));
    named.collect::<Vec<_>>().join(",\n")
}

/// Converts a value of type `from` for a column. A string is converted to any type, because a literal cannot be told
/// from other strings here.
fn assign(value: &str, from: &DataType, column: &ColumnDef) -> Result<String, SqlError> {
    let to = &column.data_type;
    let is_string = |data_type: &DataType| sql_type(data_type) == Some("VARCHAR");
    let is_date = |data_type: &DataType| matches!(data_type, DataType::Timestamp(..) | DataType::Date32);
    let is_exact = match (from, to) {
        // CAST would drop nanoseconds.
        (DataType::Timestamp(from_unit, from_zone), DataType::Timestamp(unit, zone)) => {
            from_unit <= unit && from_zone.is_some() == zone.is_some()
        }
        _ => from == to || from.is_null() || (is_string(from) && is_string(to)),
    };
    let is_assignable = is_string(from)
        || is_string(to)
        || (from.is_numeric() && to.is_numeric())
        || (is_date(from) && is_date(to))
        || (matches!(from, DataType::Timestamp(..)) && sql_type(to) == Some("TIME"))
        || (sql_type(from) == sql_type(to) && !from.is_numeric());
    match (is_exact, is_assignable) {
        (true, _) => Ok(format!("({value})")),
        (false, true) => Ok(with_nanoseconds(value, to).unwrap_or_else(|| convert(value, to))),
        (false, false) => Err(SqlError::new(
            SqlState::DatatypeMismatch,
            format!(
                "column {:?} is of type {}, but the expression is of type {}; rewrite or cast the expression",
                column.name,
                type_name(to),
                type_name(from)
            ),
        )),
    }
}

/// Converts a literal with more than six fractional digits for a column of nanoseconds, so that the printed time of a row
/// is its key. Returns `None` for any other value or type.
fn with_nanoseconds(value: &str, to: &DataType) -> Option<String> {
    let DataType::Timestamp(TimeUnit::Nanosecond, zone) = to else { return None };
    let (before, rest) = value.split_once('\'')?;
    let (text, after) = rest.split_once('\'')?;
    let type_name = format!("{before}{}", after.trim().trim_start_matches("::")).trim().to_uppercase();
    if !["", "TIMESTAMP", "TIMESTAMPTZ", "TIMESTAMP WITH TIME ZONE"].contains(&type_name.as_str()) {
        return None;
    }
    let (_, fraction) = text.split_once('.')?;
    let digits: String = fraction.chars().take_while(char::is_ascii_digit).skip(6).take(3).collect();
    let nanoseconds = format!("{digits:0<3}").parse::<u32>().ok().filter(|nanoseconds| *nanoseconds > 0)?;
    let time = in_nanoseconds(&convert(value, to), zone.is_some());
    Some(format!("{time} + INTERVAL '{nanoseconds} nanoseconds'"))
}

/// Converts a timestamp to nanoseconds, which `CAST` cannot do.
pub(super) fn in_nanoseconds(time: &str, has_zone: bool) -> String {
    let zone = if has_zone { "Some(\"UTC\")" } else { "None" };
    format!("arrow_cast({time}, 'Timestamp(Nanosecond, {zone})')")
}

/// Like [`convert`], for a value that may be the keyword `DEFAULT`.
pub(super) fn convert_for(value: &str, column: &ColumnDef) -> String {
    let value = if value == DEFAULT { column.default.as_deref().unwrap_or("NULL") } else { value };
    convert(value, &column.data_type)
}

/// Casts a value to the SQL type that is closest to `to`, if there is one.
pub(super) fn convert(value: &str, to: &DataType) -> String {
    let name = match to {
        DataType::Timestamp(unit, zone) => {
            let digits = match unit {
                TimeUnit::Second => 0,
                TimeUnit::Millisecond => 3,
                TimeUnit::Microsecond | TimeUnit::Nanosecond => 6,
            };
            Some(format!("TIMESTAMP{}({digits})", if zone.is_some() { "TZ" } else { "" }))
        }
        DataType::Decimal128(precision, scale) | DataType::Decimal256(precision, scale) => {
            Some(format!("DECIMAL({precision}, {scale})"))
        }
        DataType::UInt64 => Some("DECIMAL(20, 0)".to_owned()),
        DataType::UInt8 | DataType::UInt16 | DataType::UInt32 => Some("BIGINT".to_owned()),
        _ => sql_type(to).map(str::to_owned),
    };
    match name.filter(|_| !value.eq_ignore_ascii_case("NULL")) {
        Some(name) => format!("CAST({value} AS {name})"),
        None => format!("({value})"),
    }
}
