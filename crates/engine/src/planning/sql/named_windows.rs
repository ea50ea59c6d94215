//! Windows that have a name, written out where they are used.
//!
//! DataFusion 55 looks for the `w` of `OVER w` in the select list only: in ORDER BY it computes an aggregate over all
//! rows instead. And of `OVER (w ORDER BY x)` it does not read the `w`, so that the rows are not partitioned.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Expr, Ident, NamedWindowDefinition, NamedWindowExpr, Query, SetExpr, VisitMut, VisitorMut, WindowSpec, WindowType,
};

use crate::planning::sql_rejection::SqlRefusal;

/// The windows of one SELECT. Those that are defined later may be made of those before.
#[derive(Default)]
struct Windows(Vec<(Ident, WindowSpec)>);

/// Whether this expression names a window.
pub fn names_one(expr: &Expr) -> bool {
    let Expr::Function(function) = expr else { return false };
    match &function.over {
        Some(WindowType::NamedWindow(_)) => true,
        Some(WindowType::WindowSpec(window)) => window.window_name.is_some(),
        None => false,
    }
}

/// Writes out the windows of a query. Those of the queries in it must have been written out before: their names are
/// their own.
pub fn rewrite(query: &mut Query) -> Result<(), SqlRefusal> {
    let windows = rewrite_body(&mut query.body)?;
    windows.write_out(&mut query.order_by)
}

/// Gives the windows that ORDER BY may name as well: those of a single SELECT.
fn rewrite_body(body: &mut SetExpr) -> Result<Windows, SqlRefusal> {
    match body {
        SetExpr::Select(select) => {
            let mut windows = Windows::default();
            for NamedWindowDefinition(name, window) in std::mem::take(&mut select.named_window) {
                let window = match window {
                    NamedWindowExpr::NamedWindow(other) => windows.find(&other)?.clone(),
                    NamedWindowExpr::WindowSpec(window) => windows.complete(window)?,
                };
                windows.0.push((name, window));
            }
            windows.write_out(select.as_mut())?;
            Ok(windows)
        }
        SetExpr::SetOperation { left, right, .. } => {
            rewrite_body(left)?;
            rewrite_body(right)?;
            Ok(Windows::default())
        }
        _ => Ok(Windows::default()),
    }
}

impl Windows {
    fn find(&self, name: &Ident) -> Result<&WindowSpec, SqlRefusal> {
        let spelled = |name: &Ident| match name.quote_style {
            Some(_) => name.value.clone(),
            None => name.value.to_lowercase(),
        };
        let window = self.0.iter().find(|(known, _)| spelled(known) == spelled(name));
        window.map(|(_, window)| window).ok_or_else(|| SqlRefusal::NoSuchWindow(name.value.clone()))
    }

    /// The window with all that it takes over from the one that it names. It may add an order where there is none, and
    /// a frame.
    fn complete(&self, mut window: WindowSpec) -> Result<WindowSpec, SqlRefusal> {
        let Some(name) = window.window_name.take() else { return Ok(window) };
        let named = self.find(&name)?;
        let is_ordered_twice = !named.order_by.is_empty() && !window.order_by.is_empty();
        if !window.partition_by.is_empty() || is_ordered_twice || named.window_frame.is_some() {
            return Err(SqlRefusal::ChangedWindow(name.value));
        }
        window.partition_by.clone_from(&named.partition_by);
        if window.order_by.is_empty() {
            window.order_by.clone_from(&named.order_by);
        }
        Ok(window)
    }

    fn write_out(&self, part: &mut impl VisitMut) -> Result<(), SqlRefusal> {
        match part.visit(&mut WritingOut(self)) {
            ControlFlow::Continue(()) => Ok(()),
            ControlFlow::Break(refused) => Err(refused),
        }
    }
}

struct WritingOut<'a>(&'a Windows);

impl VisitorMut for WritingOut<'_> {
    type Break = SqlRefusal;

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<SqlRefusal> {
        if !names_one(expr) {
            return ControlFlow::Continue(());
        }
        let Expr::Function(function) = expr else { return ControlFlow::Continue(()) };
        let window = match function.over.take() {
            Some(WindowType::NamedWindow(name)) => self.0.find(&name).cloned(),
            Some(WindowType::WindowSpec(window)) => self.0.complete(window),
            None => return ControlFlow::Continue(()),
        };
        match window {
            Ok(window) => function.over = Some(WindowType::WindowSpec(window)),
            Err(refused) => return ControlFlow::Break(refused),
        }
        ControlFlow::Continue(())
    }
}
