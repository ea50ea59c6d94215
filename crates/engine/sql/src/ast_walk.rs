//! sqlparser's walks over syntax trees, compiled once.
//!
//! sqlparser compiles its walk over hundreds of node types again for each visitor type and each closure. Here it sees
//! only two visitors, one that reads and one that writes, which call the actual visitor as a trait object. The generic
//! functions are private to this crate, because another crate would compile its own copy. Each node is a
//! [`checkpoint`].

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Expr, ObjectName, Query, Select, Statement, TableFactor, ValueWithSpan, Visit, VisitMut, Visitor, VisitorMut,
};

use crate::limits::interruption::checkpoint;

/// Walks `node` with `visitor`, as [`Visit::visit`] does.
pub(crate) fn visit<V: Visitor>(node: &impl Visit, visitor: &mut V) -> ControlFlow<V::Break> {
    let mut saving = SavingBreak { visitor, value: None };
    let _ = Visit::visit(node, &mut DynVisitor(&mut saving));
    saving.value.map_or(ControlFlow::Continue(()), ControlFlow::Break)
}

/// Walks `node` with `visitor`, as [`VisitMut::visit`] does.
pub(crate) fn visit_mut<V: VisitorMut + ?Sized>(node: &mut impl VisitMut, visitor: &mut V) -> ControlFlow<V::Break> {
    let mut saving = SavingBreak { visitor, value: None };
    let _ = VisitMut::visit(node, &mut DynVisitorMut(&mut saving));
    saving.value.map_or(ControlFlow::Continue(()), ControlFlow::Break)
}

/// Returns whether `test` holds for any expression in `node`. Tests an expression before its operands.
pub(crate) fn any_expr(node: &impl Visit, mut test: impl FnMut(&Expr) -> bool) -> bool {
    struct Search<'a>(&'a mut dyn FnMut(&Expr) -> bool);
    impl Visitor for Search<'_> {
        type Break = ();

        fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
            if (self.0)(expr) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        }
    }
    visit(node, &mut Search(&mut test)).is_break()
}

/// Calls `f` for each expression in `node`, before its operands.
pub(crate) fn for_each_expr(node: &impl Visit, mut f: impl FnMut(&Expr)) {
    any_expr(node, |expr| {
        f(expr);
        false
    });
}

/// Calls `f` for each expression in `node`, after its operands.
pub(crate) fn rewrite_exprs(node: &mut impl VisitMut, mut f: impl FnMut(&mut Expr)) {
    struct Rewriter<'a>(&'a mut dyn FnMut(&mut Expr));
    impl VisitorMut for Rewriter<'_> {
        type Break = ();

        fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
            (self.0)(expr);
            ControlFlow::Continue(())
        }
    }
    let _ = visit_mut(node, &mut Rewriter(&mut f));
}

/// Calls `f` for each table name in `node`.
pub(crate) fn for_each_relation(node: &impl Visit, mut f: impl FnMut(&ObjectName)) {
    struct Relations<'a>(&'a mut dyn FnMut(&ObjectName));
    impl Visitor for Relations<'_> {
        type Break = ();

        fn pre_visit_relation(&mut self, name: &ObjectName) -> ControlFlow<()> {
            (self.0)(name);
            ControlFlow::Continue(())
        }
    }
    let _ = visit(node, &mut Relations(&mut f));
}

/// Walks a statement with the visitor of another crate, which stops the walk with an error message.
#[inline(never)]
pub fn rewrite_statement(
    statement: &mut Statement,
    visitor: &mut dyn VisitorMut<Break = String>,
) -> Result<(), String> {
    visit_mut(statement, visitor).break_value().map_or(Ok(()), Err)
}

struct DynVisitor<'a>(&'a mut dyn Visitor<Break = ()>);

struct DynVisitorMut<'a>(&'a mut dyn VisitorMut<Break = ()>);

/// Stores the value with which a visitor stops, so that the walk does not depend on its type.
struct SavingBreak<'a, V: ?Sized, B> {
    visitor: &'a mut V,
    value: Option<B>,
}

/// Forwards the listed methods. A method that a later sqlparser adds must be listed before a visitor can use it.
macro_rules! forward {
    ($($node:ident: $($method:ident),+;)+) => {
        forward!(Visitor, DynVisitor, $($($method(&$node))+)+);
        forward!(VisitorMut, DynVisitorMut, $($($method(&mut $node))+)+);
    };
    ($visitor:ident, $adapter:ident, $($method:ident($node:ty))+) => {
        impl $visitor for $adapter<'_> {
            type Break = ();

            $(fn $method(&mut self, node: $node) -> ControlFlow<()> {
                checkpoint();
                self.0.$method(node)
            })+
        }

        impl<V: $visitor + ?Sized> $visitor for SavingBreak<'_, V, V::Break> {
            type Break = ();

            $(fn $method(&mut self, node: $node) -> ControlFlow<()> {
                self.visitor.$method(node).map_break(|value| self.value = Some(value))
            })+
        }
    };
}

forward! {
    Statement: pre_visit_statement, post_visit_statement;
    Query: pre_visit_query, post_visit_query;
    Select: pre_visit_select, post_visit_select;
    TableFactor: pre_visit_table_factor, post_visit_table_factor;
    ObjectName: pre_visit_relation, post_visit_relation;
    Expr: pre_visit_expr, post_visit_expr;
    ValueWithSpan: pre_visit_value, post_visit_value;
}
