//! Validates SQL: only a single read-only statement that is small enough to parse and plan safely is accepted.
//!
//! - Its text, its parsing and its expansion are bounded by the [`crate::limits`].
//! - The logical plan may use only nodes and functions on the [`allow_list`], and no call that is disproportionately
//!   expensive.
//!
//! DDL, DML and SET are also disabled in DataFusion itself. A write is first translated into queries ([`crate::write`]).

use std::collections::VecDeque;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::{
    BinaryExpr, Cast, Expr, LogicalPlan, Operator, TryCast, WindowFrame, WindowFrameBound, WindowFrameUnits,
    WindowFunctionDefinition, lit,
};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast;
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};
use overlay_core::api::request::Dialect;
use overlay_core::pinned_table::PinnedTable;

use crate::error::tokenize;
use crate::extension::SqlExtension;
use crate::limits::{allow_list, computed_types, expanded_size, metered_parser, shape};
use crate::rejection::{COLLECTED_ROWS_MAX, SQL_OPERATORS_MAX, SqlRejection};
use crate::semantics::session_time::literal_str;
use crate::syntax::with_queries::Hints;
use crate::syntax::{asof_join, keywords, pivot, pivot_tokens, summarize, time_travel, unsupported};
use crate::upstream::aggregate_order::COLLECTING_AGGREGATES;
use crate::upstream::in_lists::is_null;
use crate::walk::{PlanWalk, Walk};
use crate::{information_schema, postgres, statement};

/// Parses the single query in `sql` and rewrites the syntax that the parser or planner would misinterpret.
///
/// `tables` are the stored tables, whose columns some rewrites need.
pub fn parse(sql: &str, tables: &[PinnedTable]) -> Result<Statement, SqlRejection> {
    parse_as(Dialect::Overlay, sql, tables)
}

/// Like [`parse`], in the given dialect.
pub fn parse_as(dialect: Dialect, sql: &str, tables: &[PinnedTable]) -> Result<Statement, SqlRejection> {
    let shape::Checked { tokens, operators } = shape::check(sql)?;
    shape::with_stack(operators, || parse_checked(dialect, sql, tokens, tables, Hints::default()))
}

/// Parses the query of a built-in view. It may exceed the limit on operators, because it grows only in width.
///
/// Its `WITH` queries are `NOT MATERIALIZED` by default, so that the conditions of the view's reader reach each of them.
pub fn parse_built_in(sql: &str) -> Result<Statement, SqlRejection> {
    let hints = Hints { default: Some(ast::CteAsMaterialized::NotMaterialized), ..Hints::default() };
    shape::with_stack(SQL_OPERATORS_MAX, || parse_checked(Dialect::Overlay, sql, tokenize(sql)?, &[], hints))
}

fn parse_checked(
    dialect: Dialect,
    sql: &str,
    mut tokens: Vec<TokenWithSpan>,
    tables: &[PinnedTable],
    mut hints: Hints,
) -> Result<Statement, SqlRejection> {
    hints.extract(&mut tokens);
    let uses_catalog = dialect == Dialect::Postgres && postgres::uses_catalog(&tokens);
    let has = |keyword| tokens.iter().any(|token| matches!(&token.token, Token::Word(word) if word.keyword == keyword));
    let has_merged_columns = has(Keyword::FULL) && has(Keyword::USING);
    let parse = |sql: &str, mut tokens: Vec<TokenWithSpan>| -> Result<VecDeque<Statement>, SqlRejection> {
        if uses_catalog {
            postgres::rewrite_tokens(&mut tokens);
        }
        unsupported::check_tokens(&tokens)?;
        crate::semantics::literals::check_tokens(&tokens, sql)?;
        summarize::rewrite_tokens(&mut tokens);
        pivot_tokens::rewrite(&mut tokens)?;
        time_travel::rewrite_tokens(&mut tokens)?;
        asof_join::mark_tokens(&mut tokens);
        keywords::mark_names(&mut tokens);
        metered_parser::parse_statements(sql, tokens)
    };
    let mut statements = parse(sql, tokens)?;
    if let [Statement::Statement(statement)] = statements.make_contiguous()
        && let Some(query) = information_schema::as_query(statement)
    {
        statements = parse(&query, tokenize(&query)?)?;
    }
    let count = statements.len();
    let mut statement = match (statements.pop_front(), count) {
        (None, _) => return Err(SqlRejection::Empty),
        (Some(statement), 1) => statement,
        _ => return Err(SqlRejection::SeveralStatements(count)),
    };
    check_statement(&statement)?;
    if let Some(query) = query_of(&mut statement) {
        hints.apply(query);
        pivot::rewrite(query)?;
        if dialect == Dialect::Postgres {
            postgres::column_names::assign(query);
        }
        if uses_catalog {
            postgres::rewrite_catalog_query(query, tables)?;
        }
        expanded_size::check(query, tables)?;
        statement::rewrite(query, tables)?;
        // Each reference to the column of `FULL JOIN … USING` has become a call, in which earlier ones may be nested.
        if has_merged_columns {
            expanded_size::check(query, tables)?;
        }
    }
    Ok(statement)
}

/// Returns the query of a statement, looking through EXPLAIN.
pub fn query_of(statement: &mut Statement) -> Option<&mut ast::Statement> {
    match statement {
        Statement::Statement(statement) => Some(statement),
        Statement::Explain(explain) => query_of(&mut explain.statement),
        _ => None,
    }
}

fn check_statement(statement: &Statement) -> Result<(), SqlRejection> {
    match statement {
        Statement::Statement(statement) => match statement.as_ref() {
            ast::Statement::Query(query) if query.with.as_ref().is_some_and(|with| with.recursive) => {
                Err(SqlRejection::Recursive)
            }
            ast::Statement::Query(_) => Ok(()),
            other => Err(SqlRejection::NotAQuery(first_word(&other.to_string()))),
        },
        Statement::Explain(explain) => check_statement(&explain.statement),
        other => Err(SqlRejection::NotAQuery(first_word(&other.to_string()))),
    }
}

fn first_word(text: &str) -> String {
    text.split_whitespace().next().unwrap_or("unknown").to_uppercase()
}

/// Checks the logical plan, including subqueries, against the allow-list and the cost limits.
pub fn check_plan(plan: &LogicalPlan, extension: &SqlExtension) -> Result<(), SqlRejection> {
    computed_types::check(plan.schema())?;
    let mut rejection = None;
    let walked = plan.apply_deep(|node| {
        if !allow_list::is_node_allowed(node) {
            rejection = Some(match node {
                LogicalPlan::RecursiveQuery(_) => SqlRejection::Recursive,
                _ => SqlRejection::NotAQuery(first_word(&node.display().to_string())),
            });
            return Ok(TreeNodeRecursion::Stop);
        }
        node.apply_exprs(|expr| {
            expr.apply(|expr| {
                if let Some(name) = function_name(expr).filter(|name| !allow_list::is_function_allowed(name, extension))
                {
                    rejection = Some(match name {
                        // The planner generates these calls for row values such as `(a, b)`. Explicit calls were
                        // already rejected after parsing.
                        "struct" | "named_struct" => {
                            SqlRejection::unsupported("a row value in this position", "use one column at a time")
                        }
                        _ if name.contains("array") => SqlRejection::unsupported("an array operator", "use rows"),
                        _ => SqlRejection::DeniedFunction(name.to_owned()),
                    });
                }
                if rejection.is_none() {
                    rejection = check_expression(expr);
                }
                if let Expr::WindowFunction(window) = expr
                    && COLLECTING_AGGREGATES.contains(&window.fun.name())
                    && !is_small_frame(&window.params.window_frame)
                {
                    rejection = Some(SqlRejection::WindowFrameTooLarge(window.fun.name().to_owned()));
                }
                Ok(if rejection.is_some() { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
            })
        })
    });
    match (rejection, walked) {
        (Some(rejection), _) => Err(rejection),
        (None, Ok(_)) => Ok(()),
        (None, Err(error)) => Err(SqlRejection::Syntax(error.strip_backtrace())),
    }
}

fn function_name(expr: &Expr) -> Option<&str> {
    match expr {
        Expr::ScalarFunction(call) => Some(call.name()),
        Expr::HigherOrderFunction(call) => Some(call.name()),
        Expr::AggregateFunction(call) => Some(call.func.name()),
        Expr::WindowFunction(call) => Some(call.fun.name()),
        _ => None,
    }
}

/// Returns a rejection if the expression is disproportionately expensive or would be misinterpreted.
fn check_expression(expr: &Expr) -> Option<SqlRejection> {
    let is_constant = |expr: &Expr| expr.column_refs().is_empty() && !expr.contains_outer();
    match expr {
        Expr::Cast(Cast { field, .. }) | Expr::TryCast(TryCast { field, .. }) if has_fixed_size(field.data_type()) => {
            Some(SqlRejection::FixedSizeType)
        }
        Expr::BinaryExpr(BinaryExpr { op, right, .. }) if is_regex(*op) && !is_constant(right) => {
            Some(SqlRejection::RegexNotConstant)
        }
        // DataFusion simplifies `x XOR x` to 0 even for NULL (datafusion#24248).
        Expr::BinaryExpr(BinaryExpr { op: Operator::BitwiseXor, .. }) => {
            Some(SqlRejection::unsupported("XOR", "write (a | b) - (a & b)"))
        }
        Expr::ScalarFunction(function) => {
            let text = function.args.get(1).and_then(literal_str);
            match function.name() {
                // The second argument is a type name.
                "arrow_cast" | "arrow_try_cast" if text.is_some_and(|name| name.contains("Fixed")) => {
                    Some(SqlRejection::FixedSizeType)
                }
                name if name.starts_with("regexp_") && !function.args.get(1).is_some_and(is_constant) => {
                    Some(SqlRejection::RegexNotConstant)
                }
                // DataFusion formats a constant time with the format of the first row (datafusion#25700).
                "to_char" if !function.args.get(1).is_none_or(is_constant) => {
                    Some(SqlRejection::unsupported("a format that varies by row", "use CASE with constant formats"))
                }
                // DataFusion always takes the group from the first match (datafusion#24991).
                "regexp_instr" if function.args.len() > 5 && function.args[3] != lit(1_i64) => {
                    Some(SqlRejection::unsupported("a group of a later match", "pass a later start position"))
                }
                "to_char" | "to_date" | "to_timestamp" => text
                    .filter(|format| !format.contains('%'))
                    .map(|format| SqlRejection::TimeFormat(format.to_owned())),
                _ => None,
            }
        }
        Expr::AggregateFunction(call) if call.params.distinct && allow_list::TRENDS.contains(&call.func.name()) => {
            Some(unsupported_distinct(call.func.name()))
        }
        Expr::AggregateFunction(call) if call.params.distinct => {
            // DataFusion ignores DISTINCT in the first case (datafusion#24989), and fails in the second (datafusion#25461).
            let is_unsupported = call.func.name() == "bit_xor" || matches!(&call.params.args[..], [a, b] if a == b);
            is_unsupported.then(|| unsupported_distinct(call.func.name()))
        }
        Expr::WindowFunction(call) => check_window_function(call),
        _ => None,
    }
}

/// Returns a rejection if DataFusion would ignore or misread a part of the call.
fn check_window_function(call: &WindowFunction) -> Option<SqlRejection> {
    let name = call.fun.name();
    Some(match (name, call.params.args.as_slice()) {
        _ if call.params.distinct && matches!(call.fun, WindowFunctionDefinition::WindowUDF(_)) => {
            unsupported_distinct(name)
        }
        ("first_value" | "last_value", []) | ("first_value" | "last_value" | "count", [_, _, ..]) => {
            SqlRejection::FunctionArguments(format!("window function {name} takes one argument"))
        }
        ("nth_value", [] | [_]) => {
            SqlRejection::FunctionArguments(format!("window function {name} takes two arguments"))
        }
        ("lag" | "lead" | "nth_value", [_, offset, ..]) if is_null(offset) => {
            SqlRejection::unsupported(format!("a NULL offset in {name}"), "pass an integer")
        }
        ("time_weight", _) => SqlRejection::unsupported("time_weight with OVER", "use GROUP BY time_bucket(…)"),
        _ if allow_list::TRENDS.contains(&name) => {
            SqlRejection::unsupported(format!("{name} with OVER"), "use GROUP BY")
        }
        // A frame of NULLs would give 0 (datafusion#26485).
        ("bit_xor", _) if !call.params.window_frame.is_ever_expanding() => {
            SqlRejection::unsupported("bit_xor over a moving frame", "start the frame at UNBOUNDED PRECEDING")
        }
        _ => return None,
    })
}

fn unsupported_distinct(function: &str) -> SqlRejection {
    SqlRejection::unsupported(format!("{function}(DISTINCT …)"), "use SELECT DISTINCT in a subquery")
}

/// Returns whether the frame extends at most `COLLECTED_ROWS_MAX` rows in each direction.
fn is_small_frame(frame: &WindowFrame) -> bool {
    let is_within_limit = |bound: &WindowFrameBound| match bound {
        WindowFrameBound::CurrentRow => true,
        WindowFrameBound::Preceding(rows) | WindowFrameBound::Following(rows) => {
            rows.to_string().parse::<u64>().is_ok_and(|rows| rows <= COLLECTED_ROWS_MAX)
        }
    };
    frame.units == WindowFrameUnits::Rows && is_within_limit(&frame.start_bound) && is_within_limit(&frame.end_bound)
}

/// Returns whether the operator is a regular expression match.
pub fn is_regex(op: Operator) -> bool {
    use Operator::{RegexIMatch, RegexMatch, RegexNotIMatch, RegexNotMatch};
    matches!(op, RegexMatch | RegexIMatch | RegexNotMatch | RegexNotIMatch)
}

/// Returns whether every value of the type occupies its declared size, regardless of content.
pub fn has_fixed_size(data_type: &DataType) -> bool {
    match data_type {
        DataType::FixedSizeBinary(_) | DataType::FixedSizeList(..) => true,
        DataType::List(inner) | DataType::LargeList(inner) => has_fixed_size(inner.data_type()),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rejection::SQL_BYTES_MAX;

    fn check(sql: &str, expected: &str) {
        let message = match parse(sql, &[]) {
            Ok(_) => "ok".to_owned(),
            Err(rejection) => rejection.to_string(),
        };
        assert!(message.contains(expected), "{:.80}: {message}", sql);
    }

    #[test]
    fn accepts_single_query() {
        check("SELECT 1", "ok");
        check("  -- a comment\nWITH a AS (SELECT 1) SELECT * FROM a;", "ok");
        check("EXPLAIN SELECT 1", "ok");
        check("EXPLAIN ANALYZE SELECT 1", "ok");
        check("(SELECT 1) UNION ALL SELECT 2", "ok");
        check("VALUES (1)", "ok");
    }

    #[test]
    fn rejects_other_statements_with_explanation() {
        check("", "no statement");
        check(";", "no statement");
        check("SELECT 1; SELECT 2", "2 statements");
        for (sql, word) in [
            ("DROP TABLE observations", "DROP"),
            ("CREATE TABLE t AS SELECT 1", "CREATE"),
            ("CREATE EXTERNAL TABLE t STORED AS CSV LOCATION '/etc'", "CREATE"),
            ("INSERT INTO observations VALUES (1)", "INSERT"),
            ("DELETE FROM observations", "DELETE"),
            ("UPDATE observations SET aqi = 1", "UPDATE"),
            ("COPY observations TO '/tmp/x'", "COPY"),
            ("SET datafusion.execution.batch_size = 1", "SET"),
            ("EXPLAIN ANALYZE DELETE FROM observations", "DELETE"),
            ("EXPLAIN DELETE FROM observations", "DELETE"),
            ("SHOW ALL", "SHOW"),
        ] {
            check(sql, &format!("not {word}"));
        }
        check("WITH RECURSIVE a AS (SELECT 1 UNION ALL SELECT * FROM a) SELECT * FROM a", "recursive");
        check("SELEC 1", "found SELEC");
        check("SELECT Labelled(aqi, utc) FROM observations", "function labelled is not available");
        check("SELECT 'open", "nterminated");
    }

    #[test]
    fn size_is_bounded_before_parsing() {
        check(&format!("SELECT 1{}", " + 1".repeat(400)), "ok");
        check(&format!("SELECT 1{}", " + 1".repeat(2000)), "more than 500 operators");
        check(&format!("SELECT {}1{}", "(".repeat(40), ")".repeat(40)), "nested deeper");
        check(&format!("SELECT '{}'", "x".repeat(SQL_BYTES_MAX)), "bytes");
        check(&format!("SELECT {} true", "NOT ".repeat(2000)), "more than 500 operators");
    }
}
