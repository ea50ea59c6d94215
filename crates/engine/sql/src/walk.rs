//! DataFusion's walks over plans and expressions, compiled once.
//!
//! The methods of `TreeNode` and `LogicalPlan` are generic over the closure, so each call compiles the match over all
//! kinds of nodes again. These traits pass the closure by reference to one copy in this crate. They behave as the
//! originals do, except that each node is a [`checkpoint`]. [`crate::ast_walk`] does the same for syntax trees.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::ExecutionPlan;

use crate::limits::interruption::checkpoint;

/// The methods of [`TreeNode`]. Import this trait instead.
pub trait Walk: Sized {
    /// Calls `f` for each node, from the top down.
    fn apply<'n>(&'n self, f: impl FnMut(&'n Self) -> Result<TreeNodeRecursion>) -> Result<TreeNodeRecursion>;

    /// Returns whether `test` holds for any node.
    fn exists(&self, mut test: impl FnMut(&Self) -> Result<bool>) -> Result<bool> {
        Ok(self.apply(|node| test(node).map(stop_if))? == TreeNodeRecursion::Stop)
    }

    /// Rewrites the children of this node, but not their descendants.
    fn map_children(self, f: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>>;

    /// Rewrites each node before its children.
    fn transform_down(self, f: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>>;

    /// Rewrites each node after its children.
    fn transform_up(self, f: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>>;

    /// Rewrites each node with `down` before its children, and with `up` after them.
    fn transform_down_up(
        self,
        down: impl FnMut(Self) -> Result<Transformed<Self>>,
        up: impl FnMut(Self) -> Result<Transformed<Self>>,
    ) -> Result<Transformed<Self>>;
}

/// The walks of a logical plan that enter its expressions or subqueries. They need other names than the methods of
/// [`LogicalPlan`], which would take precedence.
pub trait PlanWalk: Sized {
    /// Calls `f` for each expression of this node, as [`LogicalPlan::apply_expressions`] does.
    fn apply_exprs(&self, f: impl FnMut(&Expr) -> Result<TreeNodeRecursion>) -> Result<TreeNodeRecursion>;

    /// Rewrites each expression of this node, as [`LogicalPlan::map_expressions`] does.
    fn map_exprs(self, f: impl FnMut(Expr) -> Result<Transformed<Expr>>) -> Result<Transformed<Self>>;

    /// Rewrites the subqueries in the expressions of this node, as [`LogicalPlan::map_subqueries`] does.
    fn map_subplans(self, f: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>>;

    /// Runs [`Walk::apply`] on the plan and its subqueries.
    fn apply_deep(&self, f: impl FnMut(&Self) -> Result<TreeNodeRecursion>) -> Result<TreeNodeRecursion>;

    /// Runs [`Walk::transform_up`] on the plan and its subqueries.
    fn transform_up_deep(self, f: impl FnMut(Self) -> Result<Transformed<Self>>) -> Result<Transformed<Self>>;

    /// Runs [`Walk::transform_down_up`] on the plan and its subqueries.
    fn transform_down_up_deep(
        self,
        down: impl FnMut(Self) -> Result<Transformed<Self>>,
        up: impl FnMut(Self) -> Result<Transformed<Self>>,
    ) -> Result<Transformed<Self>>;
}

/// Implements a method by a function that is not generic, and that passes its closures to `$walk`. Each closure is
/// listed with the type of node that it receives.
macro_rules! compiled_once {
    ($name:ident(&$node:ty, $f:ident: $part:ty) = $walk:path) => {
        fn $name(&self, mut $f: impl FnMut(&$part) -> Result<TreeNodeRecursion>) -> Result<TreeNodeRecursion> {
            #[inline(never)]
            fn walk(
                node: &$node,
                $f: &mut dyn FnMut(&$part) -> Result<TreeNodeRecursion>,
            ) -> Result<TreeNodeRecursion> {
                $walk(node, |part: &$part| {
                    checkpoint();
                    $f(part)
                })
            }
            walk(self, &mut $f)
        }
    };
    ($name:ident($node:ty, $($f:ident: $part:ty),+) = $walk:path) => {
        fn $name(self, $(mut $f: impl FnMut($part) -> Result<Transformed<$part>>),+) -> Result<Transformed<Self>> {
            #[inline(never)]
            fn walk(
                node: $node,
                $($f: &mut dyn FnMut($part) -> Result<Transformed<$part>>),+
            ) -> Result<Transformed<$node>> {
                $walk(node, $(|part: $part| {
                    checkpoint();
                    $f(part)
                }),+)
            }
            walk(self, $(&mut $f),+)
        }
    };
}

macro_rules! impl_walk {
    ($($node:ty),+) => {$(
        impl Walk for $node {
            fn apply<'n>(
                &'n self,
                mut f: impl FnMut(&'n Self) -> Result<TreeNodeRecursion>,
            ) -> Result<TreeNodeRecursion> {
                #[inline(never)]
                fn walk<'n>(
                    node: &'n $node,
                    f: &mut dyn FnMut(&'n $node) -> Result<TreeNodeRecursion>,
                ) -> Result<TreeNodeRecursion> {
                    TreeNode::apply(node, |part| {
                        checkpoint();
                        f(part)
                    })
                }
                walk(self, &mut f)
            }

            compiled_once!(map_children($node, f: $node) = TreeNode::map_children);
            compiled_once!(transform_down($node, f: $node) = TreeNode::transform_down);
            compiled_once!(transform_up($node, f: $node) = TreeNode::transform_up);
            compiled_once!(transform_down_up($node, down: $node, up: $node) = TreeNode::transform_down_up);
        }
    )+};
}

impl_walk!(Expr, LogicalPlan, Arc<dyn PhysicalExpr>, Arc<dyn ExecutionPlan>);

impl PlanWalk for LogicalPlan {
    compiled_once!(apply_exprs(&LogicalPlan, f: Expr) = LogicalPlan::apply_expressions);
    compiled_once!(map_exprs(LogicalPlan, f: Expr) = LogicalPlan::map_expressions);
    compiled_once!(map_subplans(LogicalPlan, f: LogicalPlan) = LogicalPlan::map_subqueries);
    compiled_once!(apply_deep(&LogicalPlan, f: LogicalPlan) = LogicalPlan::apply_with_subqueries);
    compiled_once!(transform_up_deep(LogicalPlan, f: LogicalPlan) = LogicalPlan::transform_up_with_subqueries);
    compiled_once!(
        transform_down_up_deep(LogicalPlan, down: LogicalPlan, up: LogicalPlan)
            = LogicalPlan::transform_down_up_with_subqueries
    );
}

/// Returns whether `test` holds for any node of the plan or of its subqueries.
pub fn any_node(plan: &LogicalPlan, test: impl Fn(&LogicalPlan) -> Result<bool>) -> Result<bool> {
    Ok(plan.apply_deep(|node| test(node).map(stop_if))? == TreeNodeRecursion::Stop)
}

/// Returns whether `test` holds for any part of an expression of this node. Inputs are not searched.
pub fn any_expr(node: &LogicalPlan, test: impl Fn(&Expr) -> bool) -> Result<bool> {
    Ok(node.apply_exprs(|expr| Walk::exists(expr, |part| Ok(test(part))).map(stop_if))? == TreeNodeRecursion::Stop)
}

fn stop_if(is_found: bool) -> TreeNodeRecursion {
    if is_found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue }
}
