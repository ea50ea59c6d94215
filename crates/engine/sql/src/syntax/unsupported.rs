//! Rejects unsupported syntax by name, with an alternative.
//!
//! DataFusion would print the syntax tree, or name a function that the user did not write. Anything that is missing
//! here is caught by [`crate::error`], with a less specific message.

use std::sync::LazyLock;

use datafusion::sql::sqlparser::ast::{
    AccessExpr, BinaryOperator, Expr, JoinOperator, OrderByKind, Query, Select, TableFactor, UnaryOperator,
};
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use super::function_call::name_of;
use crate::function_hints;
use crate::limits::allow_list;
use crate::rejection::SqlRejection;

const UNPIVOT_ALTERNATIVE: &str = "write FROM t UNPIVOT (value FOR name IN (a, b))";
const ARRAY_ALTERNATIVE: &str = "use IN (a, b), = ANY (ARRAY[a, b]) or rows of VALUES";
const BUCKET_ALTERNATIVE: &str = "select and group by time_bucket('1 hour', utc), or time_bucket_gapfill with \
    locf(avg(x)) or interpolate(avg(x)) to fill gaps";
const FILL_ALTERNATIVE: &str = "group by time_bucket_gapfill('1 hour', utc), and select locf(avg(x)), \
    interpolate(avg(x)) or coalesce(avg(x), 0)";
const LATEST_ALTERNATIVE: &str =
    "write SELECT DISTINCT ON (site) * ... ORDER BY site, utc DESC, or last(x, utc) with GROUP BY site";

/// Token sequences that the parser rejects or misreads, each with the feature's name and an alternative. In a sequence,
/// `^` matches the start of the statement, `0` any number, `?` any word and `_` any token.
const UNSUPPORTED_PHRASES: [(&str, &str, &str); 28] = [
    ("MATCH_CONDITION (", "Snowflake's form of ASOF JOIN", "write a ASOF JOIN b ON a.k = b.k AND a.utc >= b.utc"),
    ("POSITIONAL JOIN", "POSITIONAL JOIN", "join on row_number() OVER (ORDER BY ...)"),
    ("^ UNPIVOT", "UNPIVOT as a statement", UNPIVOT_ALTERNATIVE),
    ("( UNPIVOT _ ON", "UNPIVOT as a statement", UNPIVOT_ALTERNATIVE),
    ("SAMPLE BY", "SAMPLE BY", BUCKET_ALTERNATIVE),
    ("TIME ( 0 ? )", "GROUP BY time(...)", BUCKET_ALTERNATIVE),
    ("TIME ( 0 ? ,", "GROUP BY time(...)", BUCKET_ALTERNATIVE),
    ("INTERVAL ( 0 ? )", "a window of the form INTERVAL(1h)", BUCKET_ALTERNATIVE),
    ("ALIGN TO CALENDAR", "ALIGN TO CALENDAR", BUCKET_ALTERNATIVE),
    ("FILL ( 0 )", "FILL", FILL_ALTERNATIVE),
    ("FILL ( NULL )", "FILL", FILL_ALTERNATIVE),
    ("FILL ( NONE )", "FILL", BUCKET_ALTERNATIVE),
    ("FILL ( PREV )", "FILL", FILL_ALTERNATIVE),
    ("FILL ( PREVIOUS )", "FILL", FILL_ALTERNATIVE),
    ("FILL ( LINEAR )", "FILL", FILL_ALTERNATIVE),
    ("LATEST ON _ PARTITION BY", "LATEST ON", LATEST_ALTERNATIVE),
    ("LATEST BY", "LATEST BY", LATEST_ALTERNATIVE),
    ("LIMIT 0 BY", "LIMIT BY", "use DISTINCT ON, or QUALIFY row_number() OVER (PARTITION BY ... ORDER BY ...) <= n"),
    (") OVERLAPS (", "OVERLAPS", "write start1 < end2 AND start2 < end1"),
    ("BETWEEN SYMMETRIC", "BETWEEN SYMMETRIC", "write BETWEEN least(a, b) AND greatest(a, b)"),
    ("EXCLUDE CURRENT ROW", "EXCLUDE in a window frame", "subtract the row, or use two frames"),
    ("EXCLUDE GROUP )", "EXCLUDE in a window frame", "subtract the peer rows, or use two frames"),
    ("EXCLUDE TIES )", "EXCLUDE in a window frame", "subtract the peer rows, or use two frames"),
    ("EXCLUDE NO OTHERS", "EXCLUDE in a window frame", "omit it"),
    ("USING SAMPLE", "USING SAMPLE", "use WHERE random() < 0.1"),
    ("LIKE ALL (", "LIKE ALL", "combine single patterns with AND"),
    ("ARRAY ( SELECT", "ARRAY (SELECT ...)", "use array_agg"),
    ("ORDER BY ALL", "ORDER BY ALL", "list the columns or their positions"),
];

/// Checks the tokens of a statement before it is parsed.
pub fn check_tokens(tokens: &[TokenWithSpan]) -> Result<(), SqlRejection> {
    static PHRASE_WORDS: LazyLock<Vec<Vec<&str>>> =
        LazyLock::new(|| UNSUPPORTED_PHRASES.iter().map(|(phrase, ..)| phrase.split(' ').collect()).collect());
    let words = tokens.iter().filter_map(|token| match &token.token {
        Token::Whitespace(_) => None,
        Token::Word(word) if word.quote_style.is_none() => Some(word.value.as_str()),
        Token::LParen => Some("("),
        Token::RParen => Some(")"),
        Token::Comma => Some(","),
        Token::Number(..) => Some("0"),
        _ => Some(""),
    });
    let words: Vec<&str> = std::iter::once("^").chain(words).collect();
    for (phrase, (_, feature, alternative)) in PHRASE_WORDS.iter().zip(UNSUPPORTED_PHRASES) {
        let is_phrase = |words: &[&str]| {
            words.iter().zip(phrase).all(|(word, expected)| match *expected {
                "_" => true,
                "?" => word.starts_with(char::is_alphabetic),
                _ => word.eq_ignore_ascii_case(expected),
            })
        };
        if words.windows(phrase.len()).any(is_phrase) {
            return Err(SqlRejection::unsupported(feature, alternative));
        }
    }
    Ok(())
}

/// Checks the ORDER BY clause of a query.
pub fn check_order(query: &Query) -> Result<(), SqlRejection> {
    match query.order_by.as_ref().map(|order_by| &order_by.kind) {
        Some(OrderByKind::Expressions(keys)) if keys.iter().any(|key| key.with_fill.is_some()) => {
            Err(SqlRejection::unsupported("WITH FILL", FILL_ALTERNATIVE))
        }
        _ => Ok(()),
    }
}

/// Checks the joins of a SELECT.
pub fn check_joins(select: &Select) -> Result<(), SqlRejection> {
    for join in select.from.iter().flat_map(|from| &from.joins) {
        let (feature, alternative) = match join.join_operator {
            JoinOperator::Semi(_) => ("SEMI JOIN", "use LEFT SEMI JOIN or WHERE EXISTS (...)"),
            JoinOperator::Anti(_) => ("ANTI JOIN", "use LEFT ANTI JOIN or WHERE NOT EXISTS (...)"),
            JoinOperator::CrossApply | JoinOperator::OuterApply => ("APPLY", "use JOIN LATERAL"),
            JoinOperator::StraightJoin(_) => ("STRAIGHT_JOIN", "use JOIN"),
            JoinOperator::ArrayJoin | JoinOperator::LeftArrayJoin | JoinOperator::InnerArrayJoin => {
                ("ARRAY JOIN", "join rows of VALUES")
            }
            _ => continue,
        };
        return Err(SqlRejection::unsupported(feature, alternative));
    }
    Ok(())
}

/// Checks one item of FROM.
pub fn check_table(table: &TableFactor) -> Result<(), SqlRejection> {
    let (feature, alternative) = match table {
        TableFactor::MatchRecognize { .. } => ("MATCH_RECOGNIZE", "use the window functions lag and lead"),
        TableFactor::JsonTable { .. } | TableFactor::OpenJsonTable { .. } => ("JSON as a table", "use VALUES"),
        TableFactor::XmlTable { .. } => ("XMLTABLE", "use VALUES"),
        TableFactor::TableFunction { .. } => ("TABLE(...)", "call the function directly in FROM"),
        _ => return Ok(()),
    };
    Err(SqlRejection::unsupported(feature, alternative))
}

/// Checks one expression, but not its operands.
pub fn check_expr(expr: &Expr) -> Result<(), SqlRejection> {
    use BinaryOperator::{Arrow, ArrowAt, AtArrow, HashArrow, HashLongArrow, LongArrow, PGOverlap};
    let (feature, alternative) = match expr {
        Expr::Function(function) => {
            let name = function.name.to_string().to_lowercase();
            if ["md5", "sha1", "sha224", "sha256", "sha384", "sha512", "digest"].contains(&name.as_str()) {
                return Err(SqlRejection::unsupported(format!("the function {name}"), "compute hashes in the client"));
            }
            // Checked here because the plan has only the canonical name.
            return if allow_list::is_denied(&name) { Err(SqlRejection::DeniedFunction(name)) } else { Ok(()) };
        }
        Expr::Array(_) | Expr::InUnnest { .. } => ("an array outside ANY or ALL", ARRAY_ALTERNATIVE),
        Expr::CompoundFieldAccess { root, .. }
            if let Expr::Function(function) = root.as_ref()
                && let Some(alternative) = function_hints::alternative(&name_of(function)) =>
        {
            return Err(SqlRejection::unsupported(format!("the function {}", name_of(function)), alternative));
        }
        Expr::CompoundFieldAccess { access_chain, .. }
            if access_chain.iter().any(|access| matches!(access, AccessExpr::Subscript(_))) =>
        {
            ("a subscript", "use split_part or substr for strings, and first_value or nth_value for rows")
        }
        Expr::Struct { .. } | Expr::Dictionary(_) | Expr::Map(_) => ("a struct or map", "use separate columns"),
        Expr::Lambda(_) | Expr::BinaryOp { op: Arrow, .. } => {
            ("the operator -> (JSON or lambda)", "use string functions such as split_part")
        }
        Expr::JsonAccess { .. } | Expr::BinaryOp { op: LongArrow | HashArrow | HashLongArrow, .. } => {
            ("JSON access", "use string functions such as split_part")
        }
        Expr::BinaryOp { op: op @ (AtArrow | ArrowAt | PGOverlap), .. } => {
            return Err(SqlRejection::unsupported(format!("the operator {op}"), ARRAY_ALTERNATIVE));
        }
        Expr::UnaryOp { op, .. } if !matches!(op, UnaryOperator::Not | UnaryOperator::Plus | UnaryOperator::Minus) => {
            return Err(SqlRejection::unsupported(format!("the operator {op}"), "use a function such as abs or sqrt"));
        }
        Expr::BinaryOp { op: BinaryOperator::DuckIntegerDivide | BinaryOperator::MyIntegerDivide, .. } => {
            ("the operator // or DIV", "use /, which truncates when both operands are integers")
        }
        Expr::BinaryOp { op: BinaryOperator::PGStartsWith, .. } => ("the operator ^@", "use starts_with"),
        Expr::BinaryOp { op: BinaryOperator::AtAt, .. } | Expr::MatchAgainst { .. } => ("text search", "use LIKE or ~"),
        Expr::RLike { .. } => ("RLIKE or REGEXP", "use ~ or regexp_like"),
        Expr::Collate { .. } => ("COLLATE", "strings compare by code point; use lower() to ignore case"),
        Expr::Like { any: true, .. } | Expr::ILike { any: true, .. } => ("LIKE ANY", "combine single patterns with OR"),
        Expr::Convert { .. } => ("CONVERT", "use CAST"),
        Expr::IsNormalized { .. } => ("IS NORMALIZED", "normalize strings before loading them"),
        _ => return Ok(()),
    };
    Err(SqlRejection::unsupported(feature, alternative))
}
