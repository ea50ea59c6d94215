//! Lists the tables and columns that a statement refers to, so that a local query can load them before it is planned.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{Expr, Select, SelectItem, TableFactor, Visitor};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::Token;

use crate::error::tokenize;
use crate::rejection::SqlRejection;
use crate::syntax::column_scope::normalize_ident;
use crate::syntax::whole_rows;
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

/// Returns the words of `sql` in lower case, among which are the names of all columns that it reads. Returns `None` if it
/// may read a column without naming it, or is invalid.
pub fn named_columns(sql: &str) -> Option<BTreeSet<String>> {
    let mut words = BTreeSet::new();
    for token in tokenize(sql).ok()? {
        match token.token {
            Token::Word(word) if words.is_empty() && matches!(word.keyword, Keyword::DESCRIBE | Keyword::DESC) => {
                return None;
            }
            Token::Word(word) if word.keyword == Keyword::NATURAL => return None,
            Token::Word(word) => words.insert(word.value.to_ascii_lowercase()),
            _ => continue,
        };
    }
    let mut statement = policy::parse(sql, &[]).ok()?;
    let mut search = UnnamedColumns::default();
    let has_unnamed = ast_walk::visit(&*policy::query_of(&mut statement)?, &mut search).is_break();
    // An alias in place of a column stands for a whole row.
    (!has_unnamed && search.aliases.is_disjoint(&search.identifiers)).then_some(words)
}

/// Stops at the first place that selects columns by a wildcard or by their positions.
#[derive(Default)]
struct UnnamedColumns {
    aliases: BTreeSet<String>,
    identifiers: BTreeSet<String>,
}

fn break_if(condition: bool) -> ControlFlow<()> {
    if condition { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
}

impl Visitor for UnnamedColumns {
    type Break = ();

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<()> {
        let is_wildcard =
            |item: &SelectItem| matches!(item, SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..));
        break_if(select.projection.is_empty() || select.projection.iter().any(is_wildcard))
    }

    fn pre_visit_table_factor(&mut self, table: &TableFactor) -> ControlFlow<()> {
        let TableFactor::Table { alias: Some(alias), .. } = table else { return ControlFlow::Continue(()) };
        self.aliases.insert(normalize_ident(&alias.name));
        break_if(!alias.columns.is_empty())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        if let Expr::Identifier(name) = expr {
            self.identifiers.insert(normalize_ident(name));
        }
        break_if(whole_rows::is_marker(expr))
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

    #[test]
    fn columns_are_named_unless_any_may_be_read() {
        let words = named_columns("SELECT count(*), 2 * \"PM 10\" FROM 'f' t GROUP BY 2 ORDER BY t.No2 DESC").unwrap();
        assert!(words.contains("pm 10") && words.contains("no2"), "{words:?}");
        for sql in [
            "SELECT a FROM (SELECT DISTINCT * FROM 'f')",
            "SELECT t.* FROM 'f' t",
            "SELECT a FROM 'f' t(a)",
            "SELECT a FROM 'f' NATURAL JOIN 'g'",
            "SELECT count(DISTINCT t) FROM 'f' t",
            "SELECT count(DISTINCT t.*) FROM 'f' t",
            "SELECT b FROM 'f' PIVOT (sum(a) FOR k IN ('b'))",
            "SUMMARIZE 'f'",
            "DESCRIBE 'f'",
            "FROM 'f'",
        ] {
            assert_eq!(named_columns(sql), None, "{sql}");
        }
    }
}
