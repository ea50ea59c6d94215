//! Implements or rejects the literals and string types that sqlparser and DataFusion 55 misread.
//!
//! | Input | DataFusion | Overlay |
//! |---|---|---|
//! | `1_000`, `10km` | A number with an alias | Rejected |
//! | `INTERVAL(0) '1.5 seconds'` | Ignores the precision | Rejected |
//! | `x::varchar(2)` | Ignores the length | Truncates |
//! | `char(n)` | Neither pads nor truncates, and compares trailing spaces | Rejected |
//! | `'\x1f'::bytea` | The bytes of the four characters | Rejected |
//! | `X'1f'`, `0x1f` | Bytes, where PostgreSQL has bits and an integer | Rejected |
//! | `'23:59:60'::time` | A time that cannot be printed | Rejected |
//! | `'{a,b}'::text[]` | An array of one string | An array of two strings |

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::{Cast, Expr, ExprSchemable, TryCast, lit};
use datafusion::sql::sqlparser::ast::{self, CastKind, CharacterLength, Value};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};
use overlay_functions::datetime::signatures::is_string;
use overlay_functions::sql_err;

use super::session_time::literal_str;
use crate::error::unexpected_token;
use crate::rejection::SqlRejection;
use crate::syntax::function_call::call;
use crate::syntax::quantified::parse_array;

/// Rejects the literals of `sql` of which the parser would drop a part.
pub fn check_tokens(tokens: &[TokenWithSpan], sql: &str) -> Result<(), SqlRejection> {
    for (number, next) in tokens.iter().zip(tokens.iter().skip(1)) {
        // A token that a rewrite has added is on line 0.
        if matches!((&number.token, &next.token), (Token::Number(..), Token::Word(word)) if word.quote_style.is_none())
            && number.span.end.line > 0
            && number.span.end == next.span.start
        {
            return Err(SqlRejection::Syntax(unexpected_token("a space after the number", Some(next), sql)));
        }
    }
    let tokens = tokens.iter().map(|token| &token.token).filter(|token| !matches!(token, Token::Whitespace(_)));
    let tokens: Vec<&Token> = tokens.collect();
    for window in tokens.windows(5) {
        if let [Token::Word(word), Token::LParen, Token::Number(..), Token::RParen, Token::SingleQuotedString(_)] =
            window
            && word.keyword == Keyword::INTERVAL
        {
            return Err(SqlRejection::unsupported("the precision of an interval", "omit it"));
        }
    }
    Ok(())
}

/// Rewrites one expression of the parsed statement, but not its operands.
pub fn rewrite_syntax(expr: &mut ast::Expr) -> Result<(), SqlRejection> {
    match expr {
        ast::Expr::Value(literal) if matches!(literal.value, Value::HexStringLiteral(_)) => {
            Err(SqlRejection::unsupported("a hexadecimal literal", "write a decimal number, or decode('1f', 'hex')"))
        }
        ast::Expr::TypedString(typed) => {
            shorten_name(&mut typed.data_type);
            if let Some(length) = length_limit(&typed.data_type)? {
                *expr = truncate(ast::Expr::Value(typed.value.clone()), length);
            }
            Ok(())
        }
        ast::Expr::Cast { expr: value, data_type, .. } => {
            shorten_name(data_type);
            // The types of new columns are planned as casts of NULL.
            let is_null = matches!(value.as_ref(), ast::Expr::Value(literal) if literal.value == Value::Null);
            if let Some(length) = length_limit(data_type)?
                && !is_null
            {
                let whole = std::mem::replace(value.as_mut(), ast::Expr::value(Value::Null));
                **value = truncate(whole, length);
                *data_type = ast::DataType::Varchar(None);
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Replaces `CHARACTER VARYING` with `VARCHAR`, the only name that DataFusion knows.
fn shorten_name(data_type: &mut ast::DataType) {
    if let ast::DataType::CharacterVarying(length) | ast::DataType::CharVarying(length) = data_type {
        let length = length.take();
        *data_type = ast::DataType::Varchar(length);
    }
}

/// Returns the length to which a cast truncates a string.
///
/// # Errors
/// Fails for the string types that DataFusion would treat as another.
fn length_limit(data_type: &ast::DataType) -> Result<Option<u64>, SqlRejection> {
    match data_type {
        ast::DataType::Varchar(Some(CharacterLength::IntegerLength { length, .. })) => Ok(Some(*length)),
        ast::DataType::Char(_) => {
            Err(SqlRejection::unsupported("the blank-padded type CHAR", "use TEXT or VARCHAR(n)"))
        }
        ast::DataType::Bytea => Err(SqlRejection::unsupported("the type BYTEA", "use TEXT, or decode('1f', 'hex')")),
        _ => Ok(None),
    }
}

fn truncate(value: ast::Expr, length: u64) -> ast::Expr {
    let data_type = ast::DataType::Varchar(None);
    let text = ast::Expr::Cast { kind: CastKind::Cast, expr: Box::new(value), data_type, array: false, format: None };
    call("left", vec![text, ast::Expr::value(Value::Number(length.to_string(), false))])
}

/// Rewrites a cast of a string to an array, a time or bytes. Runs after type coercion, which adds such casts.
pub fn rewrite(mut expr: Expr, columns: &DFSchema) -> Result<Transformed<Expr>> {
    let (Expr::Cast(Cast { expr: value, field }) | Expr::TryCast(TryCast { expr: value, field })) = &mut expr else {
        return Ok(Transformed::no(expr));
    };
    let to = field.data_type();
    if matches!(to, DataType::Binary | DataType::LargeBinary | DataType::BinaryView)
        && literal_str(value).is_some_and(|text| text.contains('\\'))
    {
        return sql_err!(
            FeatureNotSupported,
            "escapes in a string of bytes are not supported; use decode('1f', 'hex')"
        );
    }
    if matches!(to, DataType::Time32(_) | DataType::Time64(_))
        && literal_str(value).is_some_and(|text| text.starts_with("23:59:60"))
    {
        return sql_err!(DatetimeFieldOverflow, "time field value out of range; the latest time is 23:59:59.999999");
    }
    if !to.is_nested() || !value.get_type(columns).is_ok_and(|from| is_string(&from)) {
        return Ok(Transformed::no(expr));
    }
    // Arrow reads the other types of elements differently from PostgreSQL.
    let is_plain = |element: &DataType| element.is_string() || element.is_integer() || element.is_floating();
    let has_plain_elements = matches!(to, DataType::List(element) if is_plain(element.data_type()));
    let (true, Some(elements)) = (has_plain_elements, literal_str(value).and_then(parse_array)) else {
        return sql_err!(
            FeatureNotSupported,
            "this cast of a string to an array is not supported; cast a constant such as '{{1,2}}' of one dimension to \
             an array of strings, integers or floats"
        );
    };
    let elements: Vec<_> = elements.into_iter().map(|element| ScalarValue::Utf8(element.into_string())).collect();
    **value = lit(ScalarValue::List(ScalarValue::new_list_nullable(&elements, &DataType::Utf8)));
    Ok(Transformed::yes(expr))
}
