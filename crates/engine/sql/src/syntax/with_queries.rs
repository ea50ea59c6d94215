//! Computes a `WITH` query once if a statement reads it several times, as PostgreSQL does.
//!
//! DataFusion copies the query to each use. The copies can then disagree: on `random()`, on the rows below a limit, and
//! on the last digit of a mean. They are kept only if they provably return the same rows, because the keys of a join can
//! then filter the scans of each.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::logical_expr::{Distinct, Expr, LogicalPlan, SubqueryAlias};
use datafusion::sql::sqlparser::ast::{CteAsMaterialized, Query, Statement, Visitor, VisitorMut};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Location, Token, TokenWithSpan};

use super::column_scope::normalize_ident;
use super::dependent_join::repeatable::is_repeatable;
use super::lowering;
use super::materialize::Materialize;
use super::outer_references::outer_columns;
use crate::ast_walk;
use crate::semantics::subquery_order::{expose_keys, has_implicit_order, project, sort};
use crate::upstream::correlation::unsupported;
use crate::walk::{PlanWalk, any_expr, any_node};

/// The clauses `MATERIALIZED` and `NOT MATERIALIZED`, which sqlparser's generic dialect does not know.
#[derive(Default)]
pub(crate) struct Hints {
    /// The clause of each query that has one, by the location of the query's closing parenthesis.
    pub stated: BTreeMap<Location, CteAsMaterialized>,
    /// The clause for all other queries.
    pub default: Option<CteAsMaterialized>,
}

impl Hints {
    /// Takes the clauses out of `tokens`.
    pub fn extract(&mut self, tokens: &mut Vec<TokenWithSpan>) {
        let is = |token: &TokenWithSpan, keyword| matches!(&token.token, Token::Word(word) if word.keyword == keyword);
        if !tokens.iter().any(|token| is(token, Keyword::MATERIALIZED)) {
            return;
        }
        tokens.retain(|token| !matches!(token.token, Token::Whitespace(_)));
        for open in (0..tokens.len()).rev() {
            let Some([before @ .., word, parenthesis]) = tokens.get(..=open) else { continue };
            if parenthesis.token != Token::LParen || !is(word, Keyword::MATERIALIZED) || !starts_query(&tokens[open..])
            {
                continue;
            }
            let (hint, word_count) = match before {
                [.., last] if is(last, Keyword::AS) => (CteAsMaterialized::Materialized, 1),
                [.., first, last] if is(first, Keyword::AS) && is(last, Keyword::NOT) => {
                    (CteAsMaterialized::NotMaterialized, 2)
                }
                _ => continue,
            };
            self.stated.extend(closing_parenthesis(&tokens[open..]).map(|end| (end, hint)));
            tokens.drain(open - word_count..open);
        }
    }

    /// Gives the parsed queries their clauses.
    pub fn apply(&mut self, statement: &mut Statement) {
        if !self.stated.is_empty() || self.default.is_some() {
            let _ = ast_walk::visit_mut(statement, self);
        }
    }
}

impl VisitorMut for Hints {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        for table in query.with.iter_mut().flat_map(|with| &mut with.cte_tables) {
            table.materialized = self.stated.get(&table.closing_paren_token.0.span.start).copied().or(self.default);
        }
        ControlFlow::Continue(())
    }
}

/// Returns whether a query follows the first token. After the alias `materialized`, the names of columns do.
fn starts_query(tokens: &[TokenWithSpan]) -> bool {
    match tokens.get(1).map(|token| &token.token) {
        Some(Token::Word(word)) => {
            matches!(word.keyword, Keyword::SELECT | Keyword::WITH | Keyword::VALUES | Keyword::FROM)
        }
        other => other == Some(&Token::LParen),
    }
}

fn closing_parenthesis(tokens: &[TokenWithSpan]) -> Option<Location> {
    let mut depth = 0;
    for token in tokens {
        depth += i32::from(token.token == Token::LParen) - i32::from(token.token == Token::RParen);
        if depth == 0 {
            return Some(token.span.start);
        }
    }
    None
}

/// The `WITH` queries of a statement: the name of each, and whether it is said to be materialized.
#[derive(Default)]
pub struct WithQueries(BTreeMap<String, Option<CteAsMaterialized>>);

impl Visitor for WithQueries {
    type Break = ();

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        for table in query.with.iter().flat_map(|with| &with.cte_tables) {
            self.0.insert(normalize_ident(&table.alias.name), table.materialized);
        }
        ControlFlow::Continue(())
    }
}

impl WithQueries {
    /// Lists the queries of `statement`, at any depth.
    pub fn of(statement: &Statement) -> WithQueries {
        let mut queries = WithQueries::default();
        let _ = ast_walk::visit(statement, &mut queries);
        queries
    }

    /// Makes the uses of each query share its rows, where that is needed or useful. `plan` is that of the statement.
    ///
    /// # Errors
    /// Fails if a query that is used twice calls `random()` and refers to an outer query.
    pub fn share(mut self, mut plan: LogicalPlan) -> Result<LogicalPlan> {
        // A query comes before those that it reads, which have fewer uses once it is shared.
        while let Some((name, hint)) = self.take_first(&plan)? {
            let mut uses = uses_of(&name, &plan)?;
            while let Some(query) = uses.pop() {
                // Queries in different scopes may have the same name.
                let other_count = uses.len();
                uses.retain(|other| *other != query);
                if uses.len() < other_count
                    && let Some(shared) = shared_rows(&query, hint, &plan)?
                {
                    plan = replace(plan, &query, shared)?;
                }
            }
        }
        Ok(plan)
    }

    fn take_first(&mut self, plan: &LogicalPlan) -> Result<Option<(String, Option<CteAsMaterialized>)>> {
        let mut first = None;
        if !self.0.is_empty() {
            plan.apply_deep(|node| {
                first = as_named_query(node).and_then(|query| self.0.remove_entry(query.alias.table()));
                Ok(if first.is_some() { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
            })?;
        }
        Ok(first)
    }
}

/// Returns the node if it names a query, and does not only rename a table.
fn as_named_query(node: &LogicalPlan) -> Option<&SubqueryAlias> {
    let LogicalPlan::SubqueryAlias(query) = node else { return None };
    (!matches!(*query.input, LogicalPlan::SubqueryAlias(_) | LogicalPlan::TableScan(_))).then_some(query)
}

/// Returns each evaluation of a query with this name.
fn uses_of(name: &str, plan: &LogicalPlan) -> Result<Vec<SubqueryAlias>> {
    let mut uses = Vec::new();
    let mut visited = BTreeSet::new();
    plan.apply_deep(|node| {
        if Materialize::from_plan(node).is_some_and(|copy| !visited.insert(copy.id())) {
            return Ok(TreeNodeRecursion::Jump);
        }
        uses.extend(as_named_query(node).filter(|query| query.alias.table() == name).cloned());
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(uses)
}

/// Returns the input for all uses of `query` in `statement`, or `None` if each should compute its own.
fn shared_rows(
    query: &SubqueryAlias,
    hint: Option<CteAsMaterialized>,
    statement: &LogicalPlan,
) -> Result<Option<LogicalPlan>> {
    let is_volatile = any_node(&query.input, |node| any_expr(node, Expr::is_volatile_node))?;
    if !outer_columns(&query.input)?.is_empty() {
        return if is_volatile { unsupported() } else { Ok(None) };
    }
    if hint == Some(CteAsMaterialized::NotMaterialized) && !is_volatile {
        return Ok(None);
    }
    let rows = lowering::lower(query.input.as_ref().clone())?;
    let columns = rows.schema().columns();
    let has_limit = any_node(&rows, |node| Ok(matches!(node, LogicalPlan::Limit(_))))?;
    let may_differ = is_volatile || has_limit || !is_repeatable(&rows, &columns.iter().cloned().collect())?;
    let wrap = if may_differ {
        Materialize::wrap
    } else if hint.is_some() || (has_grouping(&rows)? && !has_other_rows(statement, query)?) {
        Materialize::for_speed
    } else {
        return Ok(None);
    };
    if !has_implicit_order(&rows) {
        return Ok(Some(wrap(rows)));
    }
    let (rows, keys) = expose_keys(rows)?;
    project(columns, sort(keys, wrap(rows))).map(Some)
}

fn has_grouping(plan: &LogicalPlan) -> Result<bool> {
    any_node(plan, |node| Ok(matches!(node, LogicalPlan::Aggregate(_) | LogicalPlan::Distinct(Distinct::All(_)))))
}

/// Returns whether `statement` reads rows outside `query`. Their keys may filter each use, which saves more than sharing.
fn has_other_rows(statement: &LogicalPlan, query: &SubqueryAlias) -> Result<bool> {
    let end = statement.apply_deep(|node| {
        Ok(match node {
            LogicalPlan::SubqueryAlias(other) if other == query => TreeNodeRecursion::Jump,
            LogicalPlan::TableScan(_) | LogicalPlan::Values(_) => TreeNodeRecursion::Stop,
            _ => TreeNodeRecursion::Continue,
        })
    })?;
    Ok(end == TreeNodeRecursion::Stop)
}

/// Makes all copies of `query` read `rows`.
fn replace(plan: LogicalPlan, query: &SubqueryAlias, rows: LogicalPlan) -> Result<LogicalPlan> {
    let shared = SubqueryAlias::try_new(Arc::new(rows), query.alias.clone())?;
    let replace_copy = |node: LogicalPlan| match &node {
        LogicalPlan::SubqueryAlias(other) if other == query => {
            Ok(Transformed::new(LogicalPlan::SubqueryAlias(shared.clone()), true, TreeNodeRecursion::Jump))
        }
        _ => Ok(Transformed::no(node)),
    };
    let plan = plan.transform_down_up_deep(replace_copy, |node| Ok(Transformed::no(node)))?.data;
    if shared.schema == query.schema {
        return Ok(plan);
    }
    // Lowering has made columns nullable.
    Ok(plan.transform_up_deep(|node| node.recompute_schema().map(Transformed::yes))?.data)
}
