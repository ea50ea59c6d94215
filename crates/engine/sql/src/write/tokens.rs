//! Reads a statement one token at a time. An expression is skipped as a whole, so nothing here recurses.

use std::ops::Range;

use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::error::unexpected_token;
use crate::limits::shape::tokenize_bounded;
use crate::parameters::ByteOffsetCursor;
use crate::rejection::SqlRejection;
use crate::syntax::column_scope::normalize_ident;

pub type Result<T> = std::result::Result<T, SqlRejection>;

/// A position in one statement.
pub struct Tokens<'a> {
    sql: &'a str,
    /// Without white space and final semicolons.
    tokens: Vec<(TokenWithSpan, Range<usize>)>,
    pub position: usize,
}

impl<'a> Tokens<'a> {
    pub fn new(sql: &'a str) -> Result<Tokens<'a>> {
        let mut all = tokenize_bounded(sql)?;
        all.retain(|token| !matches!(token.token, Token::Whitespace(_)));
        let statements: Vec<_> =
            all.split(|token| token.token == Token::SemiColon).filter(|tokens| !tokens.is_empty()).collect();
        let [statement] = statements[..] else { return Err(SqlRejection::SeveralStatements(statements.len())) };
        let mut offsets = ByteOffsetCursor::new(sql);
        let tokens = statement.iter().map(|token| (token.clone(), offsets.bytes(token))).collect();
        Ok(Tokens { sql, tokens, position: 0 })
    }

    pub fn is_at_end(&self) -> bool {
        self.position == self.tokens.len()
    }

    /// Returns whether the next tokens are `words`, which are keywords or punctuation separated by spaces.
    pub fn is_at(&self, words: &str) -> bool {
        words.split(' ').zip(self.position..).all(|(word, position)| {
            self.tokens.get(position).is_some_and(|(_, bytes)| self.sql[bytes.clone()].eq_ignore_ascii_case(word))
        })
    }

    /// Consumes `words` if they come next.
    pub fn accept(&mut self, words: &str) -> bool {
        let is_at = self.is_at(words);
        self.position += if is_at { words.split(' ').count() } else { 0 };
        is_at
    }

    pub fn expect(&mut self, words: &str) -> Result<()> {
        if self.accept(words) { Ok(()) } else { Err(self.unexpected(words)) }
    }

    /// Returns the syntax error for the next token.
    pub fn unexpected(&self, expected: &str) -> SqlRejection {
        let found = self.tokens.get(self.position).map(|(token, _)| token);
        SqlRejection::Syntax(unexpected_token(expected, found, self.sql))
    }

    /// Consumes an identifier.
    pub fn name(&mut self, expected: &str) -> Result<String> {
        let Some((TokenWithSpan { token: Token::Word(word), span }, _)) = self.tokens.get(self.position) else {
            return Err(self.unexpected(expected));
        };
        self.position += 1;
        Ok(normalize_ident(&word.clone().into_ident(*span)))
    }

    /// Consumes items that are separated by commas.
    pub fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.accept(",") {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// Consumes at least one token, up to the end, an unmatched closing bracket, or one of `ends` outside brackets.
    /// Returns the source text, whose brackets are balanced, so that it cannot escape from parentheses around it.
    pub fn text_until(&mut self, expected: &str, ends: &[&str]) -> Result<String> {
        let start = self.position;
        let mut depth = 0;
        while let Some((token, _)) = self.tokens.get(self.position) {
            match token.token {
                Token::RParen | Token::RBracket | Token::RBrace if depth == 0 => break,
                Token::RParen | Token::RBracket | Token::RBrace => depth -= 1,
                Token::LParen | Token::LBracket | Token::LBrace => depth += 1,
                // This FROM belongs to an operator.
                _ if self.is_at("DISTINCT FROM") => self.position += 1,
                _ if depth == 0 && ends.iter().any(|end| self.is_at(end)) => break,
                _ => {}
            }
            self.position += 1;
        }
        if depth > 0 || self.position == start {
            return Err(self.unexpected(if depth > 0 { ")" } else { expected }));
        }
        Ok(self.sql[self.tokens[start].1.start..self.tokens[self.position - 1].1.end].to_owned())
    }

    /// Counts the tokens since `start` that may count as operators.
    pub fn operators_since(&self, start: usize) -> usize {
        let is_plain = |token: &Token| matches!(token, Token::Number(..) | Token::SingleQuotedString(_) | Token::Comma);
        self.tokens[start..self.position].iter().filter(|(token, _)| !is_plain(&token.token)).count()
    }
}
