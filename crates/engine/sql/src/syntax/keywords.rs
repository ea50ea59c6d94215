//! Lets the keywords of other dialects be names, as they are in PostgreSQL.
//!
//! sqlparser's generic dialect reserves the words of every dialect that it knows. Where the neighbouring tokens show
//! that such a word does not start its clause, it loses its keyword, and the parser reads an ordinary name.

use datafusion::sql::sqlparser::keywords::Keyword as K;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

/// The words that can follow an alias, apart from `LEFT` and `RIGHT`.
const AFTER_ALIAS: [K; 19] = [
    K::FROM,
    K::WHERE,
    K::JOIN,
    K::INNER,
    K::CROSS,
    K::FULL,
    K::NATURAL,
    K::ON,
    K::USING,
    K::GROUP,
    K::HAVING,
    K::WINDOW,
    K::ORDER,
    K::LIMIT,
    K::OFFSET,
    K::FETCH,
    K::UNION,
    K::EXCEPT,
    K::INTERSECT,
];
const UNITS: [&str; 9] = ["year", "month", "week", "day", "hour", "minute", "second", "millisecond", "microsecond"];

/// Marks the names in the first query among the tokens.
pub fn mark_names(tokens: &mut [TokenWithSpan]) {
    let start = tokens.iter().position(|token| matches!(keyword(&token.token), K::SELECT | K::WITH));
    let positions: Vec<usize> = (start.unwrap_or(tokens.len())..tokens.len())
        .filter(|position| !matches!(tokens[*position].token, Token::Whitespace(_)))
        .take_while(|position| tokens[*position].token != Token::SemiColon)
        .collect();
    let end = Token::EOF;
    for (index, position) in positions.iter().enumerate().skip(1) {
        let mut nearby = [&end; 5];
        for (slot, other) in nearby.iter_mut().zip(&positions[index - 1..]) {
            *slot = &tokens[*other].token;
        }
        if is_name(nearby)
            && let Token::Word(word) = &mut tokens[*position].token
        {
            word.keyword = K::NoKeyword;
        }
    }
}

/// Returns whether `word` is a name that the parser would take for a keyword.
fn is_name([before, word, next, second, third]: [&Token; 5]) -> bool {
    // A type keeps its meaning, and the parser accepts any alias after AS.
    if *before == Token::DoubleColon || keyword(before) == K::AS {
        return false;
    }
    let is_call = *next == Token::LParen;
    match keyword(word) {
        K::TRUE | K::FALSE | K::NULL => *before == Token::Period,
        K::EXPLAIN => true,
        K::CLUSTER | K::DISTRIBUTE | K::SORT => keyword(next) != K::BY,
        K::CUBE | K::ROLLUP => !is_call && keyword(before) != K::WITH,
        K::EXISTS | K::STRUCT | K::TRIM | K::UNNEST => !is_call,
        K::EXCLUDE => !is_call && *before != Token::Mul && keyword(before) != K::UNPIVOT,
        K::MINUS => !is_call && !matches!(keyword(next), K::SELECT | K::ALL | K::DISTINCT | K::VALUES),
        K::TOP => !is_call && !matches!(next, Token::Number(..)),
        K::VALUES => !is_call && keyword(next) != K::ROW,
        K::VIEW => keyword(before) != K::LATERAL,
        K::INTERVAL => !starts_interval(next, second, third),
        K::ANTI | K::SEMI => keyword(next) != K::JOIN && follows_alias(next, second),
        K::BETWEEN
        | K::CONNECT
        | K::DIV
        | K::FORMAT
        | K::MATCH
        | K::MATCH_CONDITION
        | K::MATCH_RECOGNIZE
        | K::MEMBER
        | K::OPEN
        | K::OPERATOR
        | K::OUTPUT
        | K::PARTITION
        | K::PIVOT
        | K::PREWHERE
        | K::QUALIFY
        | K::REGEXP
        | K::RLIKE
        | K::SAMPLE
        | K::SET
        | K::SETTINGS
        | K::START
        | K::UNPIVOT
        | K::XOR => follows_alias(next, second),
        _ => false,
    }
}

/// Returns whether the tokens after `INTERVAL` are its value.
fn starts_interval(next: &Token, second: &Token, third: &Token) -> bool {
    match next {
        Token::LParen
        | Token::Number(..)
        | Token::Placeholder(_)
        | Token::SingleQuotedString(_)
        | Token::EscapedStringLiteral(_)
        | Token::DollarQuotedString(_) => true,
        Token::Plus | Token::Minus => matches!(second, Token::Number(..)) && is_unit(third),
        Token::Word(word) => word.keyword == K::NoKeyword && is_unit(second),
        _ => false,
    }
}

fn is_unit(token: &Token) -> bool {
    matches!(token, Token::Word(word) if UNITS.contains(&word.value.to_lowercase().trim_end_matches('s')))
}

fn follows_alias(next: &Token, second: &Token) -> bool {
    matches!(next, Token::EOF | Token::Comma | Token::RParen)
        || AFTER_ALIAS.contains(&keyword(next))
        || (matches!(keyword(next), K::LEFT | K::RIGHT) && *second != Token::LParen)
}

fn keyword(token: &Token) -> K {
    match token {
        Token::Word(word) => word.keyword,
        _ => K::NoKeyword,
    }
}
