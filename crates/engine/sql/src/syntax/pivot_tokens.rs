//! Rewrites the forms of DuckDB's PIVOT that sqlparser 0.62 cannot parse into one that it can.
//!
//! - `PIVOT t ON c IN (...) USING f(x) GROUP BY g` becomes `SELECT * FROM t PIVOT (f(x) FOR c IN (...) GROUP BY g)`.
//! - The inner `GROUP BY g` becomes `DEFAULT ON NULL (GROUP_BY(g))`, the only other clause that the parser allows
//!   there.
//!
//! The user's tokens keep their positions, so errors still point into the original statement.

use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::rejection::SqlRejection;

/// The name of the internal function whose arguments are the GROUP BY columns of a PIVOT. The invisible U+2063 keeps it
/// distinct from names that users write.
pub const GROUP_BY_FUNCTION: &str = "\u{2063}group_by";

/// Rewrites every PIVOT among the tokens.
pub fn rewrite(tokens: &mut Vec<TokenWithSpan>) -> Result<(), SqlRejection> {
    if !tokens.iter().any(|token| keyword(token) == Keyword::PIVOT) {
        return Ok(());
    }
    tokens.retain(|token| !matches!(token.token, Token::Whitespace(_)));
    let mut index = 0;
    while index < tokens.len() {
        if keyword(&tokens[index]) == Keyword::PIVOT && !rewrite_statement(tokens, index)? {
            rewrite_group_by(tokens, index);
        }
        index += 1;
    }
    Ok(())
}

/// Rewrites the PIVOT statement that starts at `start`. Returns `false` if there is none.
fn rewrite_statement(tokens: &mut Vec<TokenWithSpan>, start: usize) -> Result<bool, SqlRejection> {
    use Keyword::{ANALYZE, EXPLAIN, FOR, FROM, GROUP, IN, LIMIT, ON, ORDER, USING};
    let is_at = |index: usize, expected| tokens.get(index).is_some_and(|token| keyword(token) == expected);
    let may_start = tokens[..start].last().is_none_or(|before| {
        matches!(before.token, Token::LParen | Token::RParen) || matches!(keyword(before), EXPLAIN | ANALYZE)
    });
    let is_clause = is_at(find_keyword(tokens, start + 2, &[FOR, FROM]), FOR);
    let on = find_keyword(tokens, start, &[ON, FROM]);
    if !may_start || is_clause || !is_at(on, ON) {
        return Ok(false);
    }
    let using = find_keyword(tokens, on, &[USING, GROUP, ORDER, LIMIT]);
    let group = find_keyword(tokens, using, &[GROUP, ORDER, LIMIT]);
    let end = find_keyword(tokens, group, &[ORDER, LIMIT]);
    if find_keyword(tokens, on, &[IN]) >= using {
        return Err(SqlRejection::unsupported("PIVOT without a list of values", "write ON column IN ('a', 'b')"));
    }
    let aggregates = if using < group { tokens[using + 1..group].to_vec() } else { make_tokens("count ( * )") };
    let rewritten = [
        &make_tokens("SELECT * FROM"),
        &tokens[start + 1..on],
        &make_tokens("PIVOT ("),
        &aggregates,
        &make_tokens("FOR"),
        &tokens[on + 1..using],
        &tokens[group..end],
        &make_tokens(")"),
    ]
    .concat();
    tokens.splice(start..end, rewritten);
    Ok(true)
}

fn rewrite_group_by(tokens: &mut Vec<TokenWithSpan>, pivot: usize) {
    let group = find_keyword(tokens, find_keyword(tokens, pivot + 2, &[Keyword::FOR]), &[Keyword::GROUP]);
    if tokens.get(group + 1).is_some_and(|by| keyword(by) == Keyword::BY) && keyword(&tokens[group]) == Keyword::GROUP {
        let end = find_keyword(tokens, group, &[]);
        tokens.splice(end..end, make_tokens(") )"));
        tokens.splice(group..group + 2, make_tokens(&format!("DEFAULT ON NULL ( {GROUP_BY_FUNCTION} (")));
    }
}

/// Returns the index of the first of `keywords` that is outside parentheses, starting at `from`. If there is none,
/// returns the index at which the enclosing query ends.
fn find_keyword(tokens: &[TokenWithSpan], from: usize, keywords: &[Keyword]) -> usize {
    let mut depth = 0usize;
    for (index, token) in tokens.iter().enumerate().skip(from) {
        match token.token {
            Token::RParen | Token::SemiColon if depth == 0 => return index,
            Token::LParen => depth += 1,
            Token::RParen => depth -= 1,
            _ if depth == 0 && keywords.contains(&keyword(token)) => return index,
            _ => {}
        }
    }
    tokens.len()
}

fn keyword(token: &TokenWithSpan) -> Keyword {
    match &token.token {
        Token::Word(word) => word.keyword,
        _ => Keyword::NoKeyword,
    }
}

pub(super) fn make_tokens(words: &str) -> Vec<TokenWithSpan> {
    let token = |word| match word {
        "(" => Token::LParen,
        ")" => Token::RParen,
        "*" => Token::Mul,
        word => Token::make_word(word, None),
    };
    words.split(' ').map(token).map(TokenWithSpan::wrap).collect()
}
