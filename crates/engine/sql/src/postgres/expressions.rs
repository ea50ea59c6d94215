//! Expands the functions and the casts of the catalog to ordinary expressions.
//!
//! A `regclass` or a `regtype` is an OID, and becomes a name when it is selected or cast to text. The few arrays are
//! constants, so their elements are taken here.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::helpers::attached_token::AttachedToken;
use datafusion::sql::sqlparser::ast::{
    AccessExpr, Array, ArrayElemTypeDef, BinaryOperator, CaseWhen, DataType, Expr, Ident, Select, SelectItem, SetExpr,
    Statement, Subscript, TableFactor, Value, VisitorMut,
};
use datafusion::sql::sqlparser::dialect::GenericDialect;
use datafusion::sql::sqlparser::parser::Parser;
use overlay_columnar::postgres_type::PostgresType;
use overlay_core::api::request::SCHEMA;

use super::catalog::{self, table_oid};
use super::empty_relations::{is_null, null};
use super::functions::RELATION_OID;
use super::{privileges, row_ids};
use crate::ast_walk;
use crate::rejection::SqlRejection;
use crate::semantics::output_names::default_name;
use crate::syntax::column_scope::{normalize_ident, table_name};
use crate::syntax::function_call::{arguments, call, name_of, string, string_constant};
use crate::syntax::quantified::array_elements;
use crate::syntax::subqueries::{self, binary};

/// The maximum number of expressions that the expansions of one statement may have together.
const EXPANDED_MAX: u64 = 20_000;
/// The maximum length of a qualified name. It bounds the tokens of a name that is computed for each row.
const NAME_BYTES_MAX: usize = 1024;

/// Functions, separated by spaces, and their definition.
const DEFINITIONS: [(&str, &str); 14] = [
    ("pg_table_is_visible pg_type_is_visible", "true"),
    ("pg_is_in_recovery", "false"),
    ("pg_my_temp_schema", "0"),
    ("pg_advisory_unlock_all", "''"),
    ("pg_get_userbyid", "'overlay'"),
    ("pg_encoding_to_char", "'UTF8'"),
    (
        "obj_description pg_get_constraintdef pg_get_expr pg_get_functiondef pg_get_indexdef pg_get_partkeydef \
         pg_get_ruledef pg_get_serial_sequence pg_get_triggerdef shobj_description",
        "NULL",
    ),
    ("pg_database_size pg_indexes_size pg_relation_size pg_table_size pg_total_relation_size", "NULL"),
    ("boolout", "CASE $1 WHEN true THEN 't' WHEN false THEN 'f' END"),
    ("quote_ident", r#"CASE WHEN $1 ~ '^[a-z_][a-z0-9_]*$' THEN $1 ELSE '"' || replace($1, '"', '""') || '"' END"#),
    ("pg_numeric_modifier", "CASE WHEN $1 > 4 THEN '(' || (($1 - 4) / 65536) || ',' || (($1 - 4) % 65536) || ')' END"),
    // The columns are renamed, so that they hide none that the arguments refer to.
    (
        "pg_class_name",
        "(SELECT max(pg_text) FROM (SELECT oid pg_oid, relname pg_text FROM pg_catalog.pg_class) pg_row \
         WHERE pg_oid = $1)",
    ),
    (
        "pg_get_viewdef",
        "(SELECT max(pg_text) FROM (SELECT oid pg_oid, definition pg_text FROM pg_catalog.pg_class \
         JOIN pg_catalog.pg_views ON relname = viewname) pg_row WHERE pg_oid = $1)",
    ),
    (
        "col_description",
        "(SELECT max(pg_text) FROM (SELECT objoid pg_oid, objsubid pg_number, description pg_text \
         FROM pg_catalog.pg_description) pg_row WHERE pg_oid = $1 AND pg_number = $2)",
    ),
];

/// Returns whether this module defines a function, a type or a column of this name.
pub fn defines(name: &str) -> bool {
    let others = ["current_schemas", "format_type", "parse_ident", "regclass", "regtype", "to_regclass", "to_regtype"];
    others.contains(&name)
        || name == row_ids::COLUMN
        || privileges::FUNCTIONS.contains(&name)
        || definition(name).is_some()
}

fn definition(name: &str) -> Option<&'static str> {
    DEFINITIONS.iter().find(|(names, _)| names.split(' ').any(|defined| defined == name)).map(|(_, sql)| *sql)
}

/// Rewrites all expressions of a statement.
///
/// # Errors
/// Fails if the expansions exceed [`EXPANDED_MAX`].
pub fn rewrite(statement: &mut Statement) -> Result<(), SqlRejection> {
    ast_walk::visit_mut(statement, &mut Expander { expanded: 0 }).break_value().map_or(Ok(()), Err)
}

struct Expander {
    expanded: u64,
}

impl VisitorMut for Expander {
    type Break = SqlRejection;

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<SqlRejection> {
        for item in &mut select.projection {
            if let SelectItem::UnnamedExpr(expr @ Expr::Cast { .. }) = item {
                let alias = Ident::with_quote('"', default_name(expr));
                *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
            }
            let SelectItem::ExprWithAlias { expr, .. } = item else { continue };
            if let Some(name) = name_of_object(expr) {
                *expr = name;
            } else if let Expr::Exists { subquery, negated } = expr
                && let Some(count) = substitute("count(*)", &[])
            {
                // DataFusion has EXISTS only in conditions.
                let rows =
                    TableFactor::Derived { lateral: false, subquery: subquery.clone(), alias: None, sample: None };
                let count = subqueries::select(vec![SelectItem::UnnamedExpr(count)], Some(rows));
                let count = Expr::Subquery(subqueries::query(SetExpr::Select(count.into())).into());
                *expr = binary(count, if *negated { BinaryOperator::Eq } else { BinaryOperator::Gt }, number(0));
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<SqlRejection> {
        match &*expr {
            Expr::Cast { expr: object, data_type: DataType::Text | DataType::Varchar(_), .. }
                if let Some(name) = name_of_object(object) =>
            {
                *expr = name;
            }
            // Grafana splits the search path, whose value the session has already substituted.
            Expr::InSubquery { expr: schema, subquery, negated: false }
                if subquery.to_string().contains(&format!("string_to_array('{SCHEMA}', ',')")) =>
            {
                *expr = binary(Expr::clone(schema), BinaryOperator::Eq, string(SCHEMA));
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<SqlRejection> {
        if let Some(expansion) = expand(expr) {
            ast_walk::for_each_expr(&expansion, |_| self.expanded += 1);
            *expr = expansion;
        }
        match self.expanded {
            ..=EXPANDED_MAX => ControlFlow::Continue(()),
            expanded => ControlFlow::Break(SqlRejection::TooManyCopies(expanded)),
        }
    }
}

/// Returns the call that looks up the name of a `regclass` or a `regtype`; `None` for a value of another type.
fn name_of_object(expr: &Expr) -> Option<Expr> {
    let type_name = match expr {
        Expr::Cast { data_type, .. } => data_type.to_string().to_lowercase(),
        Expr::Function(function) => name_of(function).trim_start_matches("to_").to_owned(),
        _ => return None,
    };
    match &*type_name {
        "regclass" => Some(call("pg_class_name", vec![expr.clone()])),
        "regtype" => Some(call("format_type", vec![expr.clone(), null()])),
        _ => None,
    }
}

/// Returns the replacement of an expression whose operands have been expanded.
fn expand(expr: &mut Expr) -> Option<Expr> {
    match expr {
        Expr::Function(function) => expand_call(&name_of(function), &arguments(function)),
        Expr::Cast { expr: operand, data_type, .. } => {
            *data_type = match &*data_type.to_string().to_lowercase() {
                type_name @ ("regclass" | "regtype") => return Some(to_oid(type_name, operand)),
                // The catalog has the names of functions in place of their OIDs.
                "regproc" => return Some(string(parse_name(string_constant(operand)?)?.last()?)),
                "oid" => DataType::BigInt(None),
                "oid[]" => DataType::Array(ArrayElemTypeDef::SquareBracket(Box::new(DataType::BigInt(None)), None)),
                "name" | "\"char\"" => DataType::Text,
                _ => return None,
            };
            None
        }
        Expr::CompoundFieldAccess { root, access_chain } => {
            let [AccessExpr::Subscript(Subscript::Index { index })] = &access_chain[..] else { return None };
            let elements = array_elements(root)?;
            if let Ok(index) = index.to_string().parse::<usize>() {
                return Some(elements.into_iter().nth(index.checked_sub(1)?).unwrap_or_else(null));
            }
            if elements.is_empty() {
                return Some(null());
            }
            let branches = elements.into_iter().zip(1..);
            Some(Expr::Case {
                case_token: AttachedToken::empty(),
                end_token: AttachedToken::empty(),
                operand: Some(Box::new(index.clone())),
                conditions: branches
                    .map(|(result, position)| CaseWhen { condition: number(position), result })
                    .collect(),
                else_result: None,
            })
        }
        // A lookup by OID finds at most one row, but DataFusion decorrelates only an aggregate.
        Expr::Subquery(query) => {
            let SetExpr::Select(select) = query.body.as_mut() else { return None };
            let Some(Expr::BinaryOp { left: key, op: BinaryOperator::Eq, right }) = &select.selection else {
                return None;
            };
            if let ([from], [SelectItem::ExprWithAlias { expr: value, .. } | SelectItem::UnnamedExpr(value)]) =
                (&select.from[..], &mut select.projection[..])
                && from.joins.is_empty()
                && from.relation.to_string().starts_with("pg_catalog.")
                && let Some(table) = table_name(&from.relation)
                && key.to_string() == format!("{table}.oid")
                && matches!(&**right, Expr::CompoundIdentifier(names) if names[0] != table)
                && !ast_walk::any_expr(value, |expr| matches!(expr, Expr::Function(_)))
            {
                *value = call("max", vec![value.clone()]);
            }
            None
        }
        // These columns have the names of functions. The OID 0, which ADBC tests for, would be `-`.
        Expr::BinaryOp { left, right, .. }
            if matches!(&**left, Expr::Identifier(name) if ["typreceive", "typsend"].contains(&&*name.value))
                && **right == number(0) =>
        {
            **right = string("-");
            None
        }
        _ => None,
    }
}

pub(super) fn expand_call(name: &str, args: &[&Expr]) -> Option<Expr> {
    match (name, args) {
        ("to_regclass", [text]) => substitute(
            "(SELECT max(pg_oid) FROM (SELECT oid pg_oid FROM pg_catalog.pg_class) pg_row WHERE pg_oid = $1)",
            &[&to_oid("regclass", text)],
        ),
        ("pg_size_pretty", [size]) if is_null(size) => Some(null()),
        ("regclass", [text]) => Some(to_oid("regclass", text)),
        ("regtype" | "to_regtype", [text]) => Some(to_oid("regtype", text)),
        ("format_type", [oid, modifier]) => {
            let branches = PostgresType::ALL.map(|PostgresType { oid, array_oid, sql_name, .. }| {
                format!("WHEN {oid} THEN '{sql_name}' WHEN {array_oid} THEN '{sql_name}[]'")
            });
            let modifier =
                if is_null(modifier) { string("") } else { expand_call("pg_numeric_modifier", &[modifier])? };
            substitute(&format!("CASE $1 {} END || concat($2)", branches.join(" ")), &[oid, &modifier])
        }
        ("current_schemas", [Expr::Value(implicit)]) => {
            Some(string(if implicit.value == Value::Boolean(true) { "{pg_catalog,public}" } else { "{public}" }))
        }
        ("parse_ident", [text]) => {
            let elem = parse_name(string_constant(text)?)?.iter().map(|part| string(part)).collect();
            Some(Expr::Array(Array { elem, named: true }))
        }
        ("array_length" | "array_to_string" | "array_upper", [array, _])
            if is_null(array) || ast_walk::any_expr(*array, is_absent) =>
        {
            Some(null())
        }
        ("array_length" | "array_upper", [array, _]) => Some(number(array_elements(array)?.len() as i64)),
        _ if privileges::FUNCTIONS.contains(&name) => privileges::expand(name, args),
        _ => substitute(definition(name)?, args),
    }
}

/// Tests for the columns of options and privileges. In PostgreSQL they are arrays; here they are always NULL.
fn is_absent(expr: &Expr) -> bool {
    matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_))
        && ["reloptions", "relacl", "attacl", "nspacl", "datacl"].contains(&&*default_name(expr))
}

/// Converts a name or an OID to an OID.
fn to_oid(type_name: &str, value: &Expr) -> Expr {
    let Some(text) = string_constant(value) else {
        // A parameter is a name, and must not be inferred to be a number.
        if value.to_string().starts_with('$') {
            return null();
        }
        if type_name == "regtype" || matches!(value, Expr::Value(_)) {
            return value.clone();
        }
        return substitute(&format!("{RELATION_OID}(CAST($1 AS text))"), &[value]).unwrap_or_else(null);
    };
    let oid = match type_name {
        "regtype" => text.parse().ok().or_else(|| Some(i64::from(PostgresType::named(&text.to_lowercase())?.oid))),
        _ => relation_oid(text),
    };
    oid.map_or_else(null, number)
}

/// Returns the OID that a relation of this name would have. A number is an OID already.
pub(super) fn relation_oid(text: &str) -> Option<i64> {
    if let Ok(oid) = text.parse() {
        return Some(oid);
    }
    if text.len() > NAME_BYTES_MAX {
        return None;
    }
    match &parse_name(text)?[..] {
        [.., schema, _] if schema != SCHEMA && schema != catalog::NAME => None,
        parts => parts.last().map(|name| table_oid(name)),
    }
}

/// Splits a name such as `public."Air"` into its parts.
fn parse_name(text: &str) -> Option<Vec<String>> {
    let parts = Parser::new(&GenericDialect {}).try_with_sql(text).ok()?.parse_multipart_identifier().ok()?;
    Some(parts.iter().map(normalize_ident).collect())
}

/// Parses `definition` and replaces `$1` and `$2`. Returns `None` if an argument is missing.
pub(super) fn substitute(definition: &str, args: &[&Expr]) -> Option<Expr> {
    let mut expansion = Parser::new(&GenericDialect {}).try_with_sql(definition).ok()?.parse_expr().ok()?;
    let mut is_complete = true;
    ast_walk::rewrite_exprs(&mut expansion, |expr| {
        if let Expr::Value(value) = expr
            && let Value::Placeholder(name) = &value.value
        {
            match args.get(usize::from(name == "$2")) {
                Some(arg) => *expr = Expr::Nested(Box::new(Expr::clone(arg))),
                None => is_complete = false,
            }
        }
    });
    is_complete.then_some(if matches!(expansion, Expr::BinaryOp { .. }) {
        Expr::Nested(expansion.into())
    } else {
        expansion
    })
}

pub(super) fn number(value: i64) -> Expr {
    Expr::value(Value::Number(value.to_string(), false))
}
