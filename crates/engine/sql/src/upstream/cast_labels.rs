//! Makes casts visible in column names.
//!
//! DataFusion 55 omits CAST from a column's name, so `count(DISTINCT utc)` and `count(DISTINCT utc::date)` have the
//! same name and cannot appear together (datafusion#18975). If a statement may be affected, each cast is wrapped in an
//! identity function that names it as written. The optimizer removes the function again.

use std::ops::ControlFlow;
use std::sync::{Arc, LazyLock};

use arrow::datatypes::DataType;
use datafusion::common::{Result, internal_err};
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::sql::sqlparser::ast::{self, Visitor};

use crate::ast_walk;

/// The name of the function.
pub const NAME: &str = "labelled";

/// Returns the function, for registration in a session.
pub fn function() -> Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
        let signature = Signature::any(2, Volatility::Immutable);
        Arc::new(ScalarUDF::new_from_impl(LabelFunction { signature }))
    });
    Arc::clone(&FUNCTION)
}

/// Labels every cast in the statement.
pub fn label(statement: &mut ast::Statement) {
    ast_walk::rewrite_exprs(statement, |expr| {
        if matches!(expr, ast::Expr::Cast { .. }) {
            let label = ast::Value::SingleQuotedString(expr.to_string());
            let cast = std::mem::replace(expr, ast::Expr::value(ast::Value::Null));
            *expr = crate::syntax::function_call::call(NAME, vec![cast, ast::Expr::value(label)]);
        }
    });
}

/// Returns whether any SELECT groups by both a value and a cast of it, as in `GROUP BY utc, utc::date`. The two keys
/// have the same name, so DataFusion confuses them, silently if their types are comparable.
pub fn groups_by_value_and_cast(statement: &ast::Statement) -> bool {
    ast_walk::visit(statement, &mut CastKeyFinder).is_break()
}

struct CastKeyFinder;

impl Visitor for CastKeyFinder {
    type Break = ();

    fn pre_visit_select(&mut self, select: &ast::Select) -> ControlFlow<()> {
        let ast::GroupByExpr::Expressions(keys, _) = &select.group_by else { return ControlFlow::Continue(()) };
        let mut flat_keys = Vec::new();
        keys.iter().for_each(|key| flatten_keys(key, &mut flat_keys));
        let is_cast_of_key = |key: &&ast::Expr| match key {
            ast::Expr::Cast { expr, .. } => flat_keys.contains(&expr.as_ref()),
            _ => false,
        };
        if flat_keys.iter().any(is_cast_of_key) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}

/// Collects the grouping keys, flattening ROLLUP, CUBE and GROUPING SETS.
fn flatten_keys<'a>(key: &'a ast::Expr, flat_keys: &mut Vec<&'a ast::Expr>) {
    match key {
        ast::Expr::Rollup(sets) | ast::Expr::Cube(sets) | ast::Expr::GroupingSets(sets) => {
            sets.iter().flatten().for_each(|key| flatten_keys(key, flat_keys));
        }
        key => flat_keys.push(key),
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct LabelFunction {
    signature: Signature,
}

impl ScalarUDFImpl for LabelFunction {
    fn name(&self) -> &str {
        NAME
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        match args {
            [_, Expr::Literal(label, _)] => Ok(label.to_string()),
            _ => invalid_arguments(),
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arg_types: &[DataType]) -> Result<DataType> {
        match arg_types {
            [value, _] => Ok(value.clone()),
            _ => invalid_arguments(),
        }
    }

    fn simplify(&self, mut args: Vec<Expr>, _: &SimplifyContext) -> Result<ExprSimplifyResult> {
        match args.len() {
            2 => Ok(ExprSimplifyResult::Simplified(args.swap_remove(0))),
            _ => invalid_arguments(),
        }
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        args.args.into_iter().next().map_or_else(invalid_arguments, Ok)
    }
}

fn invalid_arguments<T>() -> Result<T> {
    internal_err!("the internal function {NAME}, which names the column of a CAST, has invalid arguments")
}
