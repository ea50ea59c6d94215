//! Limits the length, the depth and the width of a statement, before it is parsed.
//!
//! The parser builds chains such as `1 + 1 + …` and `int[][]…` in a loop, so its own limit on recursion does not bound
//! the depth of the tree. Even dropping such a tree can overflow the stack. This module therefore works on tokens, and
//! knows no construct by name: whatever makes a tree deeper is a bracket or an operator, and whatever makes it wider is
//! a comma. All SQL that a user has written passes [`check`].
//!
//! Lists of constants are limited only by the length of the statement, because they take linear time: the rows of
//! `VALUES`, the list of `IN`, and the elements of an array.

use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::error::tokenize;
use crate::rejection::{LIST_ITEMS_MAX, Position, SQL_BYTES_MAX, SQL_NESTING_MAX, SQL_OPERATORS_MAX, SqlRejection};

/// The stack budget per operator or nesting level. Up to 40 KiB was measured in unoptimized builds.
const STACK_BYTES_PER_OPERATOR: usize = 64 << 10;
const BASE_STACK_BYTES: usize = 512 << 10;
/// The stack that must be left when a subquery in `FROM` is planned.
const SUBQUERY_STACK_BYTES: usize = 8 << 20;
/// The periods in `catalog.schema.table.column`. Any further one selects a field, which is an operation.
const NAME_PERIODS_MAX: usize = 3;

/// Keywords that do not count as operators, because they cannot nest without a counted keyword or a parenthesis.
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

/// The tokens of a statement that is within the limits.
pub struct Checked {
    pub tokens: Vec<TokenWithSpan>,
    /// The number of tokens that can deepen the tree without a bracket.
    pub operators: usize,
}

/// Splits `sql` into tokens.
///
/// # Errors
/// Fails if a token is malformed, or if the statement exceeds a limit.
pub fn check(sql: &str) -> Result<Checked, SqlRejection> {
    let tokens = tokenize_bounded(sql)?;
    let mut shape = Shape::default();
    for TokenWithSpan { token, span } in tokens.iter().filter(|token| !matches!(token.token, Token::Whitespace(_))) {
        shape.add(token);
        shape.check(Position { line: span.start.line, column: span.start.column })?;
    }
    Ok(Checked { operators: shape.operators, tokens })
}

/// Splits `sql` into tokens, and limits only its length. The parts that are then parsed must pass [`check`].
pub(crate) fn tokenize_bounded(sql: &str) -> Result<Vec<TokenWithSpan>, SqlRejection> {
    if sql.len() > SQL_BYTES_MAX {
        return Err(SqlRejection::TooLong(sql.len()));
    }
    tokenize(sql)
}

/// Runs `work` on a stack that suffices to parse and rewrite a statement with this many operators.
pub(crate) fn with_stack<T>(operators: usize, work: impl FnOnce() -> T) -> T {
    let stack = BASE_STACK_BYTES + (operators + SQL_NESTING_MAX) * STACK_BYTES_PER_OPERATOR;
    stacker::maybe_grow(stack, stack + BASE_STACK_BYTES, work)
}

/// Plans a subquery in `FROM` on a stack that suffices for the deepest statement.
///
/// PIVOT and some set operations become hundreds of nested subqueries. DataFusion grows the stack only when it is almost
/// used up, and then still clones the inner queries and computes their spans, which recurses without a check.
pub(crate) fn with_subquery_stack<T>(plan: impl FnOnce() -> T) -> T {
    stacker::maybe_grow(SUBQUERY_STACK_BYTES, 4 * SUBQUERY_STACK_BYTES, plan)
}

/// The measures of the tokens so far.
#[derive(Default)]
struct Shape<'a> {
    operators: usize,
    /// The innermost open bracket, or the statement itself.
    level: Level,
    outer_levels: Vec<Level>,
    /// The depth of the bracket that closed last.
    closed_depth: usize,
    /// The open brackets of types such as `ARRAY<int>`.
    angle_brackets: usize,
    /// The periods in the latest dotted name.
    periods: usize,
    /// Whether a function has been named that parses a string as a type.
    has_type_strings: bool,
    previous: Option<&'a Token>,
    before_previous: Option<&'a Token>,
}

/// The contents of one pair of brackets.
#[derive(Default)]
struct Level {
    depth: usize,
    list: List,
    /// The commas of the current list, except those after a constant that is free.
    commas: usize,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum List {
    #[default]
    Other,
    Select,
    /// The list of `IN`, or the elements of an array.
    Elements,
    /// The rows of `VALUES`.
    Rows,
}

impl<'a> Shape<'a> {
    fn add(&mut self, token: &'a Token) {
        let is_row_part = matches!(token, Token::LParen | Token::RParen | Token::Comma);
        if self.level.list == List::Rows && !is_row_part && keyword_of(token) != Keyword::ROW {
            self.level.list = List::Other;
        }
        match token {
            Token::LParen | Token::LBracket | Token::LBrace => self.open(token),
            Token::RParen | Token::RBracket | Token::RBrace => self.close(),
            Token::Comma => self.add_comma(),
            Token::Period => self.add_period(),
            Token::Word(word) => {
                let names = ["arrow_cast", "arrow_try_cast"];
                self.has_type_strings |= names.iter().any(|name| word.value.eq_ignore_ascii_case(name));
                self.add_keyword(keyword_of(token));
            }
            Token::Number(..) | Token::SingleQuotedString(_) | Token::SemiColon => {}
            _ => self.add_operator(token),
        }
        self.before_previous = self.previous.replace(token);
    }

    /// Rejects the token that was added last, if it has exceeded a limit.
    fn check(&self, position: Position) -> Result<(), SqlRejection> {
        // Arrow's parser of types recurses without a limit. Counting only opening brackets needs no knowledge of its
        // quoting.
        let is_deep_type = |token: &Token| token.to_string().matches('(').count() > SQL_OPERATORS_MAX;
        if self.level.depth + self.angle_brackets > SQL_NESTING_MAX
            || (self.has_type_strings && self.previous.is_some_and(is_deep_type))
        {
            return Err(SqlRejection::TooDeep(position));
        }
        if self.level.commas >= LIST_ITEMS_MAX {
            return Err(SqlRejection::ListTooLong(position));
        }
        if self.operators > SQL_OPERATORS_MAX {
            return Err(SqlRejection::TooManyOperators(position));
        }
        Ok(())
    }

    fn open(&mut self, bracket: &Token) {
        // In `int[][]` and `a[1][2]`, each pair of brackets encloses all that precedes it.
        let is_suffix = *bracket == Token::LBracket && self.previous == Some(&Token::RBracket);
        let depth = 1 + if is_suffix { self.closed_depth } else { self.level.depth };
        let has_elements = *bracket == Token::LBracket || self.follows(&[Keyword::IN]);
        let list = if has_elements { List::Elements } else { List::Other };
        self.outer_levels.push(std::mem::replace(&mut self.level, Level { depth, list, commas: 0 }));
    }

    fn close(&mut self) {
        if let Some(outer) = self.outer_levels.pop() {
            self.closed_depth = std::mem::replace(&mut self.level, outer).depth;
        }
    }

    fn add_comma(&mut self) {
        let is_free = match self.level.list {
            List::Elements => self.previous.is_some_and(is_constant),
            List::Rows => self.previous == Some(&Token::RParen),
            List::Select | List::Other => false,
        };
        self.level.commas += usize::from(!is_free);
    }

    fn add_period(&mut self) {
        self.periods = if self.before_previous == Some(&Token::Period) { self.periods + 1 } else { 1 };
        let follows_bracket = matches!(self.previous, Some(Token::RParen | Token::RBracket | Token::RBrace));
        self.operators += usize::from(follows_bracket || self.periods > NAME_PERIODS_MAX);
    }

    fn add_keyword(&mut self, keyword: Keyword) {
        use Keyword::{
            ALL, BY, DISTINCT, EXCEPT, FROM, GROUP, INTERSECT, NAME, ORDER, PARTITION, SELECT, UNION, VALUES,
        };
        self.operators += usize::from(keyword != Keyword::NoKeyword && !PLAIN_KEYWORDS.contains(&keyword));
        // The parser also accepts most keywords as names, so a keyword begins a list only where no name can stand.
        let begins_query = self.follows(&[UNION, INTERSECT, EXCEPT, ALL, DISTINCT, NAME])
            || matches!(self.previous, None | Some(Token::LParen | Token::RParen));
        let may_be_name = matches!(self.previous, Some(Token::Comma | Token::Period)) || self.follows(&[BY, DISTINCT]);
        let list = match keyword {
            SELECT if begins_query => List::Select,
            FROM if self.level.list == List::Select && !may_be_name => List::Other,
            BY if self.follows(&[GROUP, ORDER, PARTITION]) => List::Other,
            VALUES if begins_query || self.follows(&[FROM, Keyword::EXPLAIN, Keyword::ANALYZE]) => List::Rows,
            _ => return,
        };
        (self.level.list, self.level.commas) = (list, 0);
    }

    fn add_operator(&mut self, token: &Token) {
        self.operators += 1;
        self.angle_brackets = match token {
            Token::Lt if self.follows(&[Keyword::ARRAY, Keyword::STRUCT]) => self.angle_brackets + 1,
            Token::Gt => self.angle_brackets.saturating_sub(1),
            Token::ShiftRight => self.angle_brackets.saturating_sub(2),
            _ => self.angle_brackets,
        };
    }

    fn follows(&self, keywords: &[Keyword]) -> bool {
        self.previous.is_some_and(|token| keywords.contains(&keyword_of(token)))
    }
}

fn keyword_of(token: &Token) -> Keyword {
    match token {
        Token::Word(word) if word.quote_style.is_none() => word.keyword,
        _ => Keyword::NoKeyword,
    }
}

fn is_constant(token: &Token) -> bool {
    matches!(token, Token::Number(..) | Token::SingleQuotedString(_))
        || matches!(keyword_of(token), Keyword::NULL | Keyword::TRUE | Keyword::FALSE)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(item: &str, count: usize) -> String {
        vec![item; count].join(",")
    }

    /// Checks that `form` is accepted at `max`, and returns its rejection beyond that.
    fn beyond(max: usize, form: impl Fn(usize) -> String) -> SqlRejection {
        assert!(check(&form(max)).is_ok(), "{:.80}", form(max));
        check(&form(max + 1)).err().unwrap_or_else(|| panic!("{:.80}", form(max + 1)))
    }

    #[test]
    fn limits_depth_of_each_kind_of_bracket() {
        for (open, close) in [("(", ")"), ("[", "]"), ("{", "}"), ("[]", ""), ("[1]", ""), ("ARRAY<", ">")] {
            let form = |count: usize| format!("SELECT a::{}int{}", open.repeat(count), close.repeat(count));
            assert!(matches!(beyond(SQL_NESTING_MAX, form), SqlRejection::TooDeep(_)), "{open}");
        }
        let type_string = |count: usize| format!("SELECT arrow_cast(a, '{}')", "List(".repeat(count));
        assert!(matches!(beyond(SQL_OPERATORS_MAX, type_string), SqlRejection::TooDeep(_)));
    }

    #[test]
    fn limits_chains_without_brackets() {
        for (start, link, free) in
            [("1", "+1", 0), ("", "NOT ", 0), ("a", ".a", NAME_PERIODS_MAX), ("a[1]", ".a[1]", 0)]
        {
            let rejection = beyond(SQL_OPERATORS_MAX + free, |count| format!("SELECT {start}{}", link.repeat(count)));
            assert!(matches!(rejection, SqlRejection::TooManyOperators(_)), "{link}");
        }
    }

    #[test]
    fn limits_each_list_separately() {
        let others = list("a", LIST_ITEMS_MAX);
        for (form, item) in [
            ("SELECT # FROM t, u GROUP BY @ ORDER BY @", "1"),
            ("SELECT @ UNION ALL SELECT #", "a"),
            ("SELECT a FROM t ORDER BY #", "1"),
            ("SELECT a IN (SELECT 1 ORDER BY #)", "1"),
            ("SELECT a FROM t ORDER BY #", "select"),
            ("SELECT f(#)", "1"),
            ("SELECT a IN (#)", "a"),
            ("SELECT a FROM t JOIN u USING (#)", "a"),
            ("VALUES (#)", "1"),
            ("WITH # SELECT @", "a AS (SELECT 1)"),
        ] {
            let rejection = beyond(LIST_ITEMS_MAX, |count| form.replace('#', &list(item, count)).replace('@', &others));
            assert!(matches!(rejection, SqlRejection::ListTooLong(_)), "{form}");
        }
    }

    #[test]
    fn only_length_limits_lists_of_constants() {
        for (form, item) in [("SELECT a IN (#)", "'a'"), ("SELECT [#]", "NULL"), ("SELECT a FROM (VALUES #)", "(1)")] {
            assert!(check(&form.replace('#', &list(item, 12_000))).is_ok(), "{form}");
        }
        assert!(matches!(beyond(SQL_BYTES_MAX, |count| " ".repeat(count)), SqlRejection::TooLong(_)));
    }

    #[test]
    fn rejection_has_position() {
        let rejection = check(&format!("SELECT\n{}", "(".repeat(40))).err();
        assert!(matches!(rejection, Some(SqlRejection::TooDeep(Position { line: 2, column: 33 }))));
    }
}
