//! DuckDB's `SUMMARIZE`, which returns a row of statistics for each column of a table or query.
//!
//! [`rewrite_tokens`] turns it into a subquery with a marking alias. [`SummaryPlanner`] computes all statistics of that
//! subquery in one aggregate, and unnests them into rows.

use arrow::datatypes::DataType;
use datafusion::common::{Result, ScalarValue, UnnestOptions, internal_datafusion_err};
use datafusion::logical_expr::planner::{PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning};
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, cast, ident, lit, try_cast, when};
use datafusion::sql::sqlparser::ast::TableFactor;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};
use overlay_columnar::sql_type::type_name;
use overlay_functions::datetime::signatures::is_string;
use overlay_functions::{list_of, sql_err};

use super::pivot_tokens::make_tokens;
use super::subqueries::table_alias;

/// The alias of a subquery to summarize. The invisible U+2063 keeps it distinct from user aliases.
pub const MARKER: &str = "\u{2063}summarize";

/// Each column takes nine aggregates, and planning takes quadratic time in their number.
const COLUMNS_MAX: usize = 256;

const STATISTICS: [&str; 12] = [
    "column_name",
    "column_type",
    "min",
    "max",
    "approx_unique",
    "avg",
    "std",
    "q25",
    "q50",
    "q75",
    "count",
    "null_percentage",
];

/// Rewrites each `SUMMARIZE` that starts a statement, a subquery in FROM or a WITH query.
pub fn rewrite_tokens(tokens: &mut Vec<TokenWithSpan>) {
    let is_any = |token: &TokenWithSpan, words: &[&str]| {
        matches!(&token.token, Token::Word(word)
            if word.quote_style.is_none() && words.iter().any(|other| word.value.eq_ignore_ascii_case(other)))
    };
    if !tokens.iter().any(|token| is_any(token, &["SUMMARIZE"])) {
        return;
    }
    tokens.retain(|token| !matches!(token.token, Token::Whitespace(_)));
    for start in (0..tokens.len()).rev() {
        let may_start = match &tokens[..start] {
            [] => true,
            [.., before, open] if open.token == Token::LParen => is_any(before, &["FROM", "JOIN", "AS"]),
            [.., before] => is_any(before, &["EXPLAIN", "ANALYZE"]),
        };
        let is_operand = |token: &&TokenWithSpan| matches!(token.token, Token::Word(_) | Token::LParen);
        let Some(first) = tokens.get(start + 1).filter(is_operand) else { continue };
        if !may_start || !is_any(&tokens[start], &["SUMMARIZE"]) {
            continue;
        }
        let mut depth = 0;
        let length = tokens[start..].iter().position(|token| {
            depth += i32::from(token.token == Token::LParen) - i32::from(token.token == Token::RParen);
            depth < 0 || token.token == Token::SemiColon
        });
        let end = length.map_or(tokens.len(), |length| start + length);
        let operand = start + 1 + usize::from(is_any(first, &["TABLE"]));
        let is_query = is_any(first, &["SELECT", "WITH", "VALUES"]);
        let mut rewritten = make_tokens(if is_query { "SELECT * FROM (" } else { "SELECT * FROM ( SELECT * FROM" });
        rewritten.extend_from_slice(&tokens[operand..end]);
        rewritten.extend([Token::RParen, Token::make_word(MARKER, Some('"'))].map(TokenWithSpan::wrap));
        tokens.splice(start..end, rewritten);
    }
}

/// Plans the subqueries that [`rewrite_tokens`] has marked.
#[derive(Debug)]
pub struct SummaryPlanner;

impl RelationPlanner for SummaryPlanner {
    fn plan_relation(
        &self,
        mut table: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        match &mut table {
            TableFactor::Derived { alias: Some(alias), .. } if alias.name.value == MARKER => {
                *alias = table_alias("summarized");
            }
            _ => return Ok(RelationPlanning::Original(Box::new(table))),
        }
        let plan = summary(context.plan(table)?, context)?;
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, Some(table_alias("summary"))))))
    }
}

fn summary(input: LogicalPlan, context: &dyn RelationPlannerContext) -> Result<LogicalPlan> {
    use DataType::{Decimal128, Float64, Int64, Utf8, Utf8View};
    let columns = input.schema().fields().len();
    if columns > COLUMNS_MAX {
        return sql_err!(
            ProgramLimitExceeded,
            "SUMMARIZE has {columns} columns; the limit is {COLUMNS_MAX}, so summarize a query that selects some of them"
        );
    }
    let mut aggregates = Vec::new();
    let mut aggregate = |name: &str, args: Vec<Expr>| -> Result<Expr> {
        let function = context.context_provider().get_aggregate_meta(name);
        let function = function.ok_or_else(|| internal_datafusion_err!("aggregate {name} does not exist"))?;
        let alias = format!("__summary_{}", aggregates.len());
        aggregates.push(function.call(args).alias(&alias));
        Ok(ident(alias))
    };
    let rows = aggregate("count", vec![lit(1_i64)])?;
    let mut lists = vec![Vec::new(); STATISTICS.len()];
    for (table, field) in input.schema().iter() {
        let column = Expr::from((table, field));
        let data_type = field.data_type();
        let mut row = vec![lit(field.name()), lit(type_name(data_type))];
        let countable = match data_type {
            // `approx_distinct` accepts neither floats nor dictionaries.
            float if float.is_floating() => try_cast(column.clone(), Decimal128(38, 12)),
            string if is_string(string) => cast(column.clone(), Utf8View),
            _ => column.clone(),
        };
        if data_type.is_nested() || data_type.is_null() {
            row.extend([ScalarValue::Utf8(None), ScalarValue::Utf8(None), ScalarValue::Int64(None)].map(lit));
        } else {
            row.push(cast(aggregate("min", vec![column.clone()])?, Utf8));
            row.push(cast(aggregate("max", vec![column.clone()])?, Utf8));
            row.push(cast(aggregate("approx_distinct", vec![countable])?, Int64));
        }
        let quartiles = [0.25, 0.5, 0.75].map(|fraction| ("approx_percentile_cont", Some(lit(fraction))));
        for (name, fraction) in [("avg", None), ("stddev", None)].into_iter().chain(quartiles) {
            let args = std::iter::once(cast(column.clone(), Float64)).chain(fraction).collect();
            row.push(if data_type.is_numeric() { aggregate(name, args)? } else { lit(ScalarValue::Float64(None)) });
        }
        let nulls = cast(rows.clone() - aggregate("count", vec![column])?, Float64);
        let percentage = cast(lit(100.0) * nulls / cast(rows.clone(), Float64), Decimal128(9, 2));
        row.extend([rows.clone(), when(rows.clone().gt(lit(0_i64)), percentage).end()?]);
        lists.iter_mut().zip(row).for_each(|(list, value)| list.push(value));
    }
    let lists = lists.into_iter().zip(STATISTICS).map(|(list, name)| list_of::function().call(list).alias(name));
    let totals = LogicalPlanBuilder::from(input).aggregate(Vec::<Expr>::new(), aggregates)?.project(lists)?;
    let columns = totals.schema().columns();
    totals.unnest_columns_with_options(columns, UnnestOptions::new())?.build()
}
