//! Which SQL is let in: one statement that only reads, small enough to be parsed and planned safely.
//!
//! Checked before parsing: bytes, operators, nesting, because a parser's recursion is bounded by the text alone. It
//! then gets a stack for as deep a nesting as the text can have. Checked on the parsed statement: how much it is when
//! written out ([`crate::planning::sql::expanded_size`]). Checked on the logical plan: that its nodes and functions
//! are on the [`allow_list`], and that none is called so that it makes much out of little. What DataFusion itself can forbid (DDL, DML, SET) is forbidden there as well.

use std::collections::VecDeque;

use arrow::datatypes::Schema;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::{
    BinaryExpr, Cast, Expr, LogicalPlan, TryCast, WindowFrame, WindowFrameBound, WindowFrameUnits,
};
use datafusion::sql::parser::{DFParserBuilder, Statement};
use datafusion::sql::sqlparser::ast;
use datafusion::sql::sqlparser::dialect::GenericDialect;
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, Tokenizer};

use crate::planning::sql::aggregate_order::COLLECTING;
use crate::planning::sql::{asof_join, expanded_size, pivot, pivot_tokens, statement, unsupported};
use crate::planning::sql_error::{placed, syntax_fault};
use crate::planning::sql_rejection::{
    COLLECTED_ROWS_MAX, SQL_BYTES_MAX, SQL_NESTING_MAX, SQL_OPERATORS_MAX, SqlRefusal,
};
use crate::planning::{allow_list, information_schema};
use crate::wire_predicate::{has_fixed_size, is_regex};

/// What the parser needs of the stack for each operator or nesting, with much to spare: up to 40 KiB were seen without
/// optimisation.
const STACK_BYTES_PER_OPERATOR: usize = 64 << 10;
/// What it needs besides.
const STACK_BYTES: usize = 512 << 10;

/// Keywords that cannot stand inside one another without another one that is counted, or a parenthesis.
const PLAIN_KEYWORDS: [Keyword; 44] = [
    Keyword::SELECT,
    Keyword::FROM,
    Keyword::WHERE,
    Keyword::AS,
    Keyword::ON,
    Keyword::USING,
    Keyword::GROUP,
    Keyword::ORDER,
    Keyword::BY,
    Keyword::HAVING,
    Keyword::LIMIT,
    Keyword::OFFSET,
    Keyword::ASC,
    Keyword::DESC,
    Keyword::NULLS,
    Keyword::FIRST,
    Keyword::LAST,
    Keyword::THEN,
    Keyword::ELSE,
    Keyword::END,
    Keyword::NULL,
    Keyword::TRUE,
    Keyword::FALSE,
    Keyword::OVER,
    Keyword::PARTITION,
    Keyword::ROWS,
    Keyword::RANGE,
    Keyword::PRECEDING,
    Keyword::FOLLOWING,
    Keyword::UNBOUNDED,
    Keyword::CURRENT,
    Keyword::ROW,
    Keyword::INNER,
    Keyword::LEFT,
    Keyword::RIGHT,
    Keyword::FULL,
    Keyword::OUTER,
    Keyword::COUNT,
    Keyword::SUM,
    Keyword::AVG,
    Keyword::MIN,
    Keyword::MAX,
    Keyword::PARAMETER,
    Keyword::CATEGORY,
];

/// The one query in the text, parsed, and written out where the parser or the planner would read it otherwise.
///
/// `table` has the columns of every table that the statement does not make itself.
pub fn parse(sql: &str, table: &Schema) -> Result<Statement, SqlRefusal> {
    if sql.len() > SQL_BYTES_MAX {
        return Err(SqlRefusal::TooLong(sql.len()));
    }
    let operators = check_tokens(sql)?;
    let stack = STACK_BYTES + operators * STACK_BYTES_PER_OPERATOR;
    stacker::maybe_grow(stack, stack + STACK_BYTES, || parse_checked(sql, table))
}

fn parse_checked(sql: &str, table: &Schema) -> Result<Statement, SqlRefusal> {
    let dialect = GenericDialect {};
    let parse = |sql: &str| -> Result<VecDeque<Statement>, SqlRefusal> {
        let mut tokens = Tokenizer::new(&dialect, sql)
            .tokenize_with_location()
            .map_err(|error| SqlRefusal::Syntax(placed(&error.to_string(), sql)))?;
        unsupported::check_tokens(&tokens)?;
        pivot_tokens::rewrite(&mut tokens)?;
        asof_join::mark_tokens(&mut tokens);
        DFParserBuilder::new(tokens)
            .with_dialect(&dialect)
            .with_recursion_limit(SQL_NESTING_MAX * 4)
            .build()
            .and_then(|mut parser| parser.parse_statements())
            .map_err(|error| SqlRefusal::Syntax(syntax_fault(&error, sql)))
    };
    let mut statements = parse(sql)?;
    if let [Statement::Statement(statement)] = statements.make_contiguous()
        && let Some(query) = information_schema::as_query(statement)
    {
        statements = parse(&query)?;
    }
    let count = statements.len();
    let mut statement = match (statements.pop_front(), count) {
        (None, _) => return Err(SqlRefusal::Empty),
        (Some(statement), 1) => statement,
        _ => return Err(SqlRefusal::SeveralStatements(count)),
    };
    check_statement(&statement)?;
    if let Some(query) = query_of(&mut statement) {
        pivot::rewrite(query)?;
        expanded_size::check(query)?;
        statement::rewrite(query, table)?;
    }
    Ok(statement)
}

/// The query itself, also that of an EXPLAIN.
pub fn query_of(statement: &mut Statement) -> Option<&mut ast::Statement> {
    match statement {
        Statement::Statement(statement) => Some(statement),
        Statement::Explain(explain) => query_of(&mut explain.statement),
        _ => None,
    }
}

/// Gives the number of operators and nestings.
fn check_tokens(sql: &str) -> Result<usize, SqlRefusal> {
    let dialect = GenericDialect {};
    let tokens = Tokenizer::new(&dialect, sql)
        .tokenize()
        .map_err(|error| SqlRefusal::Syntax(placed(&error.to_string(), sql)))?;
    let (mut operators, mut depth) = (0usize, 0usize);
    for token in &tokens {
        match token {
            Token::LParen | Token::LBracket | Token::LBrace => {
                depth += 1;
                if depth > SQL_NESTING_MAX {
                    return Err(SqlRefusal::TooDeep);
                }
            }
            Token::RParen | Token::RBracket | Token::RBrace => depth = depth.saturating_sub(1),
            // Words that nest or chain expressions and queries without a parenthesis.
            Token::Word(word)
                if word.keyword != Keyword::NoKeyword
                    && word.quote_style.is_none()
                    && !PLAIN_KEYWORDS.contains(&word.keyword) =>
            {
                operators += 1;
            }
            Token::Word(_)
            | Token::Number(..)
            | Token::SingleQuotedString(_)
            | Token::Whitespace(_)
            | Token::Comma
            | Token::Period
            | Token::SemiColon => {}
            _ => operators += 1,
        }
    }
    if operators > SQL_OPERATORS_MAX { Err(SqlRefusal::TooManyOperators) } else { Ok(operators + SQL_NESTING_MAX) }
}

fn check_statement(statement: &Statement) -> Result<(), SqlRefusal> {
    match statement {
        Statement::Statement(statement) => match statement.as_ref() {
            ast::Statement::Query(query) => {
                if query.with.as_ref().is_some_and(|with| with.recursive) {
                    return Err(SqlRefusal::Recursive);
                }
                Ok(())
            }
            other => Err(SqlRefusal::NotAQuery(first_word(&other.to_string()))),
        },
        Statement::Explain(explain) => check_statement(&explain.statement),
        other => Err(SqlRefusal::NotAQuery(first_word(&other.to_string()))),
    }
}

fn first_word(text: &str) -> String {
    text.split_whitespace().next().unwrap_or("that").to_uppercase()
}

/// Looks through the whole logical plan, subqueries included.
pub fn check_plan(plan: &LogicalPlan) -> Result<(), SqlRefusal> {
    let mut refused = None;
    let walked = plan.apply_with_subqueries(|node| {
        if !allow_list::has_node(node) {
            refused = Some(match node {
                LogicalPlan::RecursiveQuery(_) => SqlRefusal::Recursive,
                _ => SqlRefusal::NotAQuery(first_word(&node.display().to_string())),
            });
            return Ok(TreeNodeRecursion::Stop);
        }
        node.apply_expressions(|expr| {
            expr.apply(|expr| {
                if let Some(name) = function_name(expr).filter(|name| !allow_list::has_function(name)) {
                    refused = Some(match name {
                        // The planner calls these for syntax; calls by name were rejected in the parsed statement.
                        "struct" | "named_struct" => {
                            SqlRefusal::unsupported("a row value in this position", "use one column at a time")
                        }
                        _ if name.contains("array") => SqlRefusal::unsupported("an array operator", "use rows"),
                        _ => SqlRefusal::DeniedFunction(name.to_owned()),
                    });
                }
                if refused.is_none() {
                    refused = costly(expr);
                }
                if let Expr::WindowFunction(window) = expr
                    && COLLECTING.contains(&window.fun.name())
                    && !is_narrow(&window.params.window_frame)
                {
                    refused = Some(SqlRefusal::CollectingWindow(window.fun.name().to_owned()));
                }
                Ok(if refused.is_some() { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
            })
        })
    });
    match (refused, walked) {
        (Some(refused), _) => Err(refused),
        (None, Ok(_)) => Ok(()),
        (None, Err(error)) => Err(SqlRefusal::Syntax(error.strip_backtrace())),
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

/// What would take much for little, or is not what it looks like.
fn costly(expr: &Expr) -> Option<SqlRefusal> {
    let is_constant = |expr: &Expr| expr.column_refs().is_empty() && !expr.contains_outer();
    match expr {
        Expr::Cast(Cast { field, .. }) | Expr::TryCast(TryCast { field, .. }) if has_fixed_size(field.data_type()) => {
            Some(SqlRefusal::FixedSize)
        }
        Expr::BinaryExpr(BinaryExpr { op, right, .. }) if is_regex(*op) && !is_constant(right) => {
            Some(SqlRefusal::RegexNotConstant)
        }
        Expr::ScalarFunction(function) => {
            let text = function.args.get(1).and_then(literal_text);
            match function.name() {
                // The name of a type.
                "arrow_cast" | "arrow_try_cast" if text.is_some_and(|name| name.contains("Fixed")) => {
                    Some(SqlRefusal::FixedSize)
                }
                name if name.starts_with("regexp_") && !function.args.get(1).is_some_and(is_constant) => {
                    Some(SqlRefusal::RegexNotConstant)
                }
                "to_char" | "to_date" | "to_timestamp" => {
                    text.filter(|format| !format.contains('%')).map(|format| SqlRefusal::TimeFormat(format.to_owned()))
                }
                _ => None,
            }
        }
        _ => None,
    }
}

fn literal_text(expr: &Expr) -> Option<&str> {
    match expr {
        Expr::Literal(value, _) => value.try_as_str().flatten(),
        _ => None,
    }
}

/// Whether a frame has no more rows than a row may collect.
fn is_narrow(frame: &WindowFrame) -> bool {
    let is_near = |bound: &WindowFrameBound| match bound {
        WindowFrameBound::CurrentRow => true,
        WindowFrameBound::Preceding(rows) | WindowFrameBound::Following(rows) => {
            rows.to_string().parse::<u64>().is_ok_and(|rows| rows <= COLLECTED_ROWS_MAX)
        }
    };
    frame.units == WindowFrameUnits::Rows && is_near(&frame.start_bound) && is_near(&frame.end_bound)
}

#[cfg(test)]
mod tests {
    use overlay_ingest::observations;

    use super::*;

    fn check(sql: &str, expected: &str) {
        let message = match parse(sql, &observations()) {
            Ok(_) => "ok".to_owned(),
            Err(refused) => refused.to_string(),
        };
        assert!(message.contains(expected), "{:.80}: {message}", sql);
    }

    #[test]
    fn one_query_is_let_in() {
        check("SELECT 1", "ok");
        check("  -- a comment\nWITH a AS (SELECT 1) SELECT * FROM a;", "ok");
        check("EXPLAIN SELECT 1", "ok");
        check("EXPLAIN ANALYZE SELECT 1", "ok");
        check("(SELECT 1) UNION ALL SELECT 2", "ok");
        check("VALUES (1)", "ok");
    }

    #[test]
    fn everything_else_is_refused_in_words() {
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
        check("SELECT Labelled(aqi, utc) FROM observations", "the function labelled is not available");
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
