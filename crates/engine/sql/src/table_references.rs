//! Lists the tables that a statement refers to, so that a local query can load them before it is planned.

use std::collections::BTreeSet;

use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::Token;

use crate::error::tokenize;
use crate::rejection::SqlRejection;
use crate::syntax::column_scope::normalize_ident;
use crate::{ast_walk, policy};

/// The tables of a statement, by the names under which the planner looks them up.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct TableReferences {
    /// The names in single quotes, as in `FROM 'file.csv'`.
    pub files: BTreeSet<String>,
    /// All other names, including those of WITH queries.
    pub names: BTreeSet<String>,
}

impl TableReferences {
    /// Parses `sql` and returns its tables.
    pub fn of(sql: &str) -> Result<TableReferences, SqlRejection> {
        let mut statement = policy::parse(sql, &[])?;
        let mut references = TableReferences::default();
        if let Some(query) = policy::query_of(&mut statement) {
            ast_walk::for_each_relation(&*query, |relation| match relation.0.last().and_then(|part| part.as_ident()) {
                Some(name) if name.quote_style == Some('\'') => references.files.extend([name.value.clone()]),
                name => references.names.extend(name.map(normalize_ident)),
            });
        }
        // Parsing has replaced DESCRIBE with a query of the information schema.
        let tokens = tokenize(sql)?.into_iter().map(|token| token.token);
        let mut tokens = tokens.filter(|token| !matches!(token, Token::Whitespace(_)));
        if let (Some(Token::Word(word)), Some(Token::SingleQuotedString(file))) = (tokens.next(), tokens.next())
            && matches!(word.keyword, Keyword::DESCRIBE | Keyword::DESC)
        {
            references.files.insert(file);
        }
        Ok(references)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_quoted_tables_are_files() {
        let files = |sql| Vec::from_iter(TableReferences::of(sql).unwrap().files);
        let sql =
            "SELECT 'x.csv' FROM 'A.csv' a, t WHERE a.s IS DISTINCT FROM 'y.csv' AND 1 IN (SELECT n FROM 'b/*.gz')";
        assert_eq!(files(sql), ["A.csv", "b/*.gz"]);
        assert_eq!(files("DESCRIBE 'a.csv'"), ["a.csv"]);
    }
}
