//! Runs the parser with a limit on its backtracking.
//!
//! sqlparser tries a keyword as a construct and then as a name, and a parenthesis in `FROM` as a subquery and then as a
//! join. Nested attempts multiply, so 200 bytes of `CAST(CAST(…` with a syntax error would take hours. The parser's only
//! hook is its dialect, which here counts the expressions and queries that the parser begins.

use std::any::TypeId;
use std::cell::Cell;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use datafusion::sql::parser::{DFParserBuilder, Statement};
use datafusion::sql::sqlparser::ast::Expr;
use datafusion::sql::sqlparser::dialect::{Dialect, GenericDialect};
use datafusion::sql::sqlparser::parser::{Parser, ParserError};
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use super::interruption::checkpoint;
use crate::error::syntax_error_message;
use crate::rejection::{SQL_NESTING_MAX, SqlRejection};

/// The steps that a statement may take for each token. Without backtracking, it takes fewer than 32.
const STEPS_PER_TOKEN: usize = 256;
/// The steps of any statement. This is eight times the number of expressions that the longest one can have.
const STEPS_MAX: usize = 1 << 18;
/// The steps for beginning a query, which can have many tokens outside of expressions. An expression is one step.
const STEPS_PER_QUERY: usize = 32;
/// The parser recurses up to four times for one level of brackets.
const RECURSION_MAX: usize = 4 * SQL_NESTING_MAX;

/// Parses the tokens of `sql`, whose [shape](super::shape) must be within the limits.
pub(crate) fn parse_statements(sql: &str, tokens: Vec<TokenWithSpan>) -> Result<VecDeque<Statement>, SqlRejection> {
    let dialect = MeteredDialect::new(&tokens);
    let parser = DFParserBuilder::new(tokens).with_dialect(&dialect).with_recursion_limit(RECURSION_MAX);
    let parsed = catch_exhaustion(|| parser.build().and_then(|mut parser| parser.parse_statements()))?;
    parsed.map_err(|error| SqlRejection::Syntax(syntax_error_message(&error, sql)))
}

/// Like [`parse_statements`], for tokens that are exactly one expression. Returns `None` for any others.
pub(crate) fn parse_expression(tokens: Vec<TokenWithSpan>) -> Option<Expr> {
    let dialect = MeteredDialect::new(&tokens);
    let mut parser = Parser::new(&dialect).with_recursion_limit(RECURSION_MAX).with_tokens_with_locations(tokens);
    let expr = catch_exhaustion(|| parser.parse_expr()).ok()?.ok()?;
    (parser.peek_token().token == Token::EOF).then_some(expr)
}

/// Unwinds the parser, which would take an error as a reason to try the next alternative.
struct Exhausted;

fn catch_exhaustion<T>(parse: impl FnOnce() -> T) -> Result<T, SqlRejection> {
    catch_unwind(AssertUnwindSafe(parse)).map_err(|payload| match payload.downcast::<Exhausted>() {
        Ok(_) => SqlRejection::TooAmbiguous,
        Err(other) => resume_unwind(other),
    })
}

/// [`GenericDialect`] with a budget.
#[derive(Debug)]
struct MeteredDialect {
    steps_left: Cell<usize>,
}

impl MeteredDialect {
    fn new(tokens: &[TokenWithSpan]) -> MeteredDialect {
        MeteredDialect { steps_left: Cell::new((tokens.len() * STEPS_PER_TOKEN).min(STEPS_MAX)) }
    }

    fn spend(&self, steps: usize) {
        checkpoint();
        match self.steps_left.get().checked_sub(steps) {
            Some(left) => self.steps_left.set(left),
            None => resume_unwind(Box::new(Exhausted)),
        }
    }
}

/// Forwards methods to [`GenericDialect`]. The list must have every method that it overrides.
macro_rules! forward {
    ($($method:ident)+) => {
        $(fn $method(&self) -> bool {
            GenericDialect.$method()
        })+
    };
}

impl Dialect for MeteredDialect {
    fn dialect(&self) -> TypeId {
        GenericDialect.dialect()
    }

    fn parse_prefix(&self, _: &mut Parser) -> Option<Result<Expr, ParserError>> {
        self.spend(1);
        None
    }

    /// The parser asks this at the start of each `SELECT`, also of one that begins with `FROM`.
    fn supports_from_first_select(&self) -> bool {
        self.spend(STEPS_PER_QUERY);
        GenericDialect.supports_from_first_select()
    }

    fn is_delimited_identifier_start(&self, character: char) -> bool {
        GenericDialect.is_delimited_identifier_start(character)
    }

    fn is_identifier_start(&self, character: char) -> bool {
        GenericDialect.is_identifier_start(character)
    }

    fn is_identifier_part(&self, character: char) -> bool {
        GenericDialect.is_identifier_part(character)
    }

    forward! {
        supports_unicode_string_literal supports_partition_by_after_order_by supports_array_join_syntax
        supports_group_by_expr supports_group_by_with_modifier supports_left_associative_joins_without_parens
        supports_connect_by supports_match_recognize supports_pipe_operator supports_start_transaction_modifier
        supports_window_function_null_treatment_arg supports_dictionary_syntax
        supports_window_clause_named_window_reference supports_parenthesized_set_variables
        supports_select_wildcard_except support_map_literal_syntax allow_extract_custom allow_extract_single_quotes
        supports_extract_comma_syntax supports_create_view_comment_syntax supports_parens_around_table_factor
        supports_values_as_table_factor supports_create_index_with_clause supports_explain_with_utility_options
        supports_limit_comma supports_update_order_by supports_projection_trailing_commas
        supports_asc_desc_in_column_definition supports_try_convert supports_bitwise_shift_operators supports_comment_on
        supports_load_extension supports_named_fn_args_with_assignment_operator supports_struct_literal
        supports_empty_projections supports_nested_comments supports_multiline_comment_hints supports_user_host_grantee
        supports_string_escape_constant supports_array_typedef_with_brackets supports_match_against supports_set_names
        supports_comma_separated_set_assignments supports_filter_during_aggregation supports_select_wildcard_exclude
        supports_data_type_signed_suffix supports_interval_options supports_quote_delimited_string
        supports_select_wildcard_replace supports_select_wildcard_ilike supports_select_wildcard_rename
        supports_optimize_table supports_install supports_detach supports_prewhere supports_with_fill supports_limit_by
        supports_interpolate supports_settings supports_select_format supports_comment_optimizer_hint
        supports_constraint_keyword_without_name supports_key_column_option supports_comma_separated_trim
        supports_cte_without_as supports_select_item_multi_column_alias supports_xml_expressions
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::parse;

    #[test]
    fn stops_exponential_backtracking() {
        for (start, open) in [("SELECT ", "CAST("), ("SELECT * FROM ", "((SELECT * FROM ")] {
            let sql = format!("{start}{}+", open.repeat(SQL_NESTING_MAX / open.matches('(').count().max(1)));
            assert!(matches!(parse(&sql, &[]), Err(SqlRejection::TooAmbiguous)), "{sql}");
        }
    }

    #[test]
    fn accepts_deepest_valid_statements() {
        let nested = |open: &str, inner: &str, close: &str| {
            format!("{}{inner}{}", open.repeat(SQL_NESTING_MAX - 1), close.repeat(SQL_NESTING_MAX - 1))
        };
        for sql in [
            format!("SELECT {}", nested("CAST(", "1", " AS int)")),
            format!("SELECT 1 FROM {}", nested("(", "(SELECT 1) a", " CROSS JOIN b)")),
        ] {
            assert!(parse(&sql, &[]).is_ok(), "{sql}");
        }
    }
}
