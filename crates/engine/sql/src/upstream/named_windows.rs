//! Inlines named window definitions at each use.
//!
//! DataFusion 55 resolves `OVER w` only in the select list; in ORDER BY it aggregates over all rows instead. It also
//! ignores the `w` in `OVER (w ORDER BY x)`, so the rows are not partitioned.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Expr, Ident, NamedWindowDefinition, NamedWindowExpr, Query, SetExpr, VisitMut, VisitorMut, WindowSpec, WindowType,
};

use crate::ast_walk;
use crate::rejection::SqlRejection;

/// The window definitions of one SELECT. A definition may refer to earlier ones.
#[derive(Default)]
struct WindowDefinitions(Vec<(Ident, WindowSpec)>);

/// Returns whether the expression refers to a named window.
pub fn uses_named_window(expr: &Expr) -> bool {
    let Expr::Function(function) = expr else { return false };
    match &function.over {
        Some(WindowType::NamedWindow(_)) => true,
        Some(WindowType::WindowSpec(window)) => window.window_name.is_some(),
        None => false,
    }
}

/// Inlines the named windows of a query. Its subqueries must be rewritten first, because window names are local to each
/// query.
pub fn rewrite(query: &mut Query) -> Result<(), SqlRejection> {
    let windows = rewrite_body(&mut query.body)?;
    windows.inline(&mut query.order_by)
}

/// Inlines the named windows of `body` and returns those visible to ORDER BY. Only a plain SELECT has any.
fn rewrite_body(body: &mut SetExpr) -> Result<WindowDefinitions, SqlRejection> {
    match body {
        SetExpr::Select(select) => {
            let mut windows = WindowDefinitions::default();
            for NamedWindowDefinition(name, window) in std::mem::take(&mut select.named_window) {
                if windows.find(&name).is_ok() {
                    return Err(SqlRejection::Syntax(format!(
                        "window {:?} is already defined; rename one",
                        name.value
                    )));
                }
                // A definition that uses itself would be inlined without end.
                if ast_walk::any_expr(&window, uses_named_window) {
                    return Err(SqlRejection::unsupported(
                        "a window function in the definition of a window",
                        "compute it in a subquery",
                    ));
                }
                let window = match window {
                    NamedWindowExpr::NamedWindow(other) => windows.find(&other)?.clone(),
                    NamedWindowExpr::WindowSpec(window) => windows.resolve(window)?,
                };
                windows.0.push((name, window));
            }
            windows.inline(select.as_mut())?;
            Ok(windows)
        }
        SetExpr::SetOperation { left, right, .. } => {
            rewrite_body(left)?;
            rewrite_body(right)?;
            Ok(WindowDefinitions::default())
        }
        _ => Ok(WindowDefinitions::default()),
    }
}

impl WindowDefinitions {
    fn find(&self, name: &Ident) -> Result<&WindowSpec, SqlRejection> {
        let normalize = |name: &Ident| match name.quote_style {
            Some(_) => name.value.clone(),
            None => name.value.to_lowercase(),
        };
        let window = self.0.iter().find(|(defined, _)| normalize(defined) == normalize(name));
        window.map(|(_, window)| window).ok_or_else(|| SqlRejection::NoSuchWindow(name.value.clone()))
    }

    /// Merges `window` with the named window that it extends. `window` may add a frame, and also an ORDER BY if the
    /// named window has none.
    fn resolve(&self, mut window: WindowSpec) -> Result<WindowSpec, SqlRejection> {
        let Some(name) = window.window_name.take() else { return Ok(window) };
        let base_window = self.find(&name)?;
        let is_ordered_twice = !base_window.order_by.is_empty() && !window.order_by.is_empty();
        if !window.partition_by.is_empty() || is_ordered_twice || base_window.window_frame.is_some() {
            return Err(SqlRejection::WindowOverride(name.value));
        }
        window.partition_by.clone_from(&base_window.partition_by);
        if window.order_by.is_empty() {
            window.order_by.clone_from(&base_window.order_by);
        }
        Ok(window)
    }

    fn inline(&self, node: &mut impl VisitMut) -> Result<(), SqlRejection> {
        ast_walk::visit_mut(node, &mut WindowInliner(self)).break_value().map_or(Ok(()), Err)
    }
}

struct WindowInliner<'a>(&'a WindowDefinitions);

impl VisitorMut for WindowInliner<'_> {
    type Break = SqlRejection;

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<SqlRejection> {
        if !uses_named_window(expr) {
            return ControlFlow::Continue(());
        }
        let Expr::Function(function) = expr else { return ControlFlow::Continue(()) };
        let window = match function.over.take() {
            Some(WindowType::NamedWindow(name)) => self.0.find(&name).cloned(),
            Some(WindowType::WindowSpec(window)) => self.0.resolve(window),
            None => return ControlFlow::Continue(()),
        };
        match window {
            Ok(window) => function.over = Some(WindowType::WindowSpec(window)),
            Err(rejection) => return ControlFlow::Break(rejection),
        }
        ControlFlow::Continue(())
    }
}
