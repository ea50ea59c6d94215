//! Counts the references to the items of select lists and to named windows. The planner replaces each reference by a
//! copy of the definition, so a long list of references to a large definition takes gigabytes.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Expr, GroupByExpr, NamedWindowDefinition, NamedWindowExpr, OrderBy, Query, Select, SelectItem, SetExpr, Value,
    ValueWithSpan, Visit, Visitor, WindowType,
};

use super::expanded_size::{duplication_factor, is_subquery};
use crate::ast_walk;

/// The references that do not count, so that even the largest item can appear in `GROUP BY`, `HAVING` and `ORDER BY`.
const FREE_REFERENCES: u64 = 3;

/// The number of copies of those expressions that have several, by their addresses.
#[derive(Default)]
pub(super) struct References(BTreeMap<*const Expr, u64>);

impl References {
    /// Returns the number of times that the planner uses `expr`, whose query has been added.
    pub(super) fn factor(&self, expr: &Expr) -> u64 {
        self.0.get(&std::ptr::from_ref(expr)).copied().unwrap_or(1)
    }

    /// Counts the references to the definitions of one query, but not to those of its subqueries.
    pub(super) fn add(&mut self, query: &Query) {
        let mut bodies = vec![(query.body.as_ref(), query.order_by.as_ref())];
        while let Some((body, order_by)) = bodies.pop() {
            match body {
                SetExpr::Select(select) => {
                    self.add_items(select, order_by);
                    self.add_windows(select, order_by);
                }
                SetExpr::SetOperation { left, right, .. } => {
                    bodies.extend([(left.as_ref(), None), (right.as_ref(), None)]);
                }
                _ => {}
            }
        }
    }

    fn add_items(&mut self, select: &Select, order_by: Option<&OrderBy>) {
        let mut uses = Uses::default();
        uses.add(&select.group_by);
        uses.add(&select.having);
        uses.add(&select.qualify);
        uses.add(&select.distinct);
        if let Some(order_by) = order_by {
            uses.add(order_by);
        }
        let mut positions: BTreeMap<usize, u64> = BTreeMap::new();
        if let GroupByExpr::Expressions(keys, _) = &select.group_by {
            for position in keys.iter().flat_map(members_of).filter_map(position_of) {
                *positions.entry(position).or_default() += 1;
            }
        }
        // After a wildcard, the syntax does not tell which item a position refers to.
        let mut follows_wildcard = false;
        for (index, item) in select.projection.iter().enumerate() {
            let (expr, by_name) = match item {
                SelectItem::ExprWithAlias { expr, alias } => (expr, count_of(&uses.columns, &alias.value)),
                SelectItem::UnnamedExpr(expr) => (expr, 0),
                _ => {
                    follows_wildcard = true;
                    continue;
                }
            };
            let last = if follows_wildcard { usize::MAX } else { index + 1 };
            let by_position = positions.range(index + 1..=last).map(|(_, count)| *count).max().unwrap_or(0);
            self.record(expr, by_name.saturating_add(by_position));
        }
    }

    fn add_windows(&mut self, select: &Select, order_by: Option<&OrderBy>) {
        if select.named_window.is_empty() {
            return;
        }
        let mut uses = Uses::default();
        uses.add(&select.projection);
        uses.add(&select.selection);
        uses.add(&select.group_by);
        uses.add(&select.having);
        uses.add(&select.qualify);
        uses.add(&select.distinct);
        uses.add(&select.from);
        if let Some(order_by) = order_by {
            uses.add(order_by);
        }
        // A window can extend only an earlier one, which it then copies for itself and for each of its uses.
        for NamedWindowDefinition(name, window) in select.named_window.iter().rev() {
            let count = count_of(&uses.windows, &name.value);
            let base = match window {
                NamedWindowExpr::NamedWindow(base) => Some(base),
                NamedWindowExpr::WindowSpec(window) => {
                    let keys = window.partition_by.iter().chain(window.order_by.iter().map(|key| &key.expr));
                    keys.for_each(|key| self.record(key, count));
                    window.window_name.as_ref()
                }
            };
            if let Some(base) = base {
                add_to(&mut uses.windows, &base.value, count.saturating_add(1));
            }
        }
    }

    fn record(&mut self, definition: &Expr, references: u64) {
        // A subquery has references of its own, which multiply these, so none is free.
        let has_subquery = references > 0 && ast_walk::any_expr(definition, is_subquery);
        let copies = if has_subquery { references } else { references.saturating_sub(FREE_REFERENCES) };
        if copies > 0 {
            self.0.insert(std::ptr::from_ref(definition), copies.saturating_add(1));
        }
    }
}

/// Returns the keys in an item of `GROUP BY`.
fn members_of(key: &Expr) -> Vec<&Expr> {
    match key {
        Expr::Rollup(sets) | Expr::Cube(sets) | Expr::GroupingSets(sets) => sets.iter().flatten().collect(),
        Expr::Tuple(members) => members.iter().collect(),
        Expr::Nested(inner) => members_of(inner),
        _ => vec![key],
    }
}

fn position_of(key: &Expr) -> Option<usize> {
    let Expr::Value(ValueWithSpan { value: Value::Number(digits, _), .. }) = key else { return None };
    digits.parse().ok()
}

/// Counts by name. Case and quotes are ignored, which can only raise a count.
type Counts = BTreeMap<String, u64>;

fn count_of(counts: &Counts, name: &str) -> u64 {
    if counts.is_empty() { 0 } else { counts.get(&name.to_lowercase()).copied().unwrap_or(0) }
}

fn add_to(counts: &mut Counts, name: &str, added: u64) {
    let count = counts.entry(name.to_lowercase()).or_default();
    *count = count.saturating_add(added);
}

/// How often some clauses use each name outside of their subqueries, after the planner has duplicated their operands.
#[derive(Default)]
struct Uses {
    columns: Counts,
    windows: Counts,
    /// The number of times that each enclosing expression is duplicated, outermost first.
    multiplicities: Vec<u64>,
    subquery_depth: usize,
}

impl Uses {
    fn add(&mut self, clause: &impl Visit) {
        let _ = ast_walk::visit(clause, self);
    }
}

impl Visitor for Uses {
    type Break = ();

    fn pre_visit_query(&mut self, _: &Query) -> ControlFlow<()> {
        self.subquery_depth += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &Query) -> ControlFlow<()> {
        self.subquery_depth -= 1;
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        let multiplicity = self.multiplicities.last().copied().unwrap_or(1);
        match expr {
            _ if self.subquery_depth > 0 => {}
            Expr::Identifier(name) => add_to(&mut self.columns, &name.value, multiplicity),
            Expr::Function(call) => {
                let name = call.over.as_ref().and_then(|window| match window {
                    WindowType::NamedWindow(name) => Some(name),
                    WindowType::WindowSpec(window) => window.window_name.as_ref(),
                });
                if let Some(name) = name {
                    add_to(&mut self.windows, &name.value, multiplicity);
                }
            }
            _ => {}
        }
        self.multiplicities.push(multiplicity.saturating_mul(duplication_factor(expr)));
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, _: &Expr) -> ControlFlow<()> {
        self.multiplicities.pop();
        ControlFlow::Continue(())
    }
}
