//! Casts that are seen in the names of columns.
//!
//! DataFusion 55 leaves CAST out of a column's name, so that `count(DISTINCT utc)` and `count(DISTINCT utc::date)` have
//! one name and cannot stand beside each other (datafusion#18975). Where that may be the matter, each cast is put into
//! a function that does nothing but give it the name that the statement has for it; the optimizer takes it out again.

use std::ops::ControlFlow;
use std::sync::{Arc, LazyLock};

use arrow::datatypes::DataType;
use datafusion::common::{Result, internal_err};
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::sql::sqlparser::ast::{self, Visit, Visitor};

/// The name of the function.
pub const NAME: &str = "labelled";

/// The function, for the registry of a session.
pub fn function() -> Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
        let signature = Signature::any(2, Volatility::Immutable);
        Arc::new(ScalarUDF::new_from_impl(LabelFunction { signature }))
    });
    Arc::clone(&FUNCTION)
}

/// Tells apart what would have one name, in the whole statement.
pub fn label(statement: &mut ast::Statement) {
    let _ = ast::visit_expressions_mut(statement, |expr| {
        if matches!(expr, ast::Expr::Cast { .. }) {
            let label = ast::Value::SingleQuotedString(expr.to_string());
            let cast = std::mem::replace(expr, ast::Expr::value(ast::Value::Null));
            *expr = super::function_call::call(NAME, vec![cast, ast::Expr::value(label)]);
        }
        ControlFlow::<()>::Continue(())
    });
}

/// Whether somewhere rows are grouped by a value and by a cast of it. Behind the aggregate the one is then taken for
/// the other, without an error where both can be compared.
pub fn has_twins(statement: &ast::Statement) -> bool {
    statement.visit(&mut Twins).is_break()
}

struct Twins;

impl Visitor for Twins {
    type Break = ();

    fn pre_visit_select(&mut self, select: &ast::Select) -> ControlFlow<()> {
        let ast::GroupByExpr::Expressions(keys, _) = &select.group_by else { return ControlFlow::Continue(()) };
        let mut single = Vec::new();
        keys.iter().for_each(|key| singles(key, &mut single));
        let is_twin = |key: &&ast::Expr| match key {
            ast::Expr::Cast { expr, .. } => single.contains(&expr.as_ref()),
            _ => false,
        };
        if single.iter().any(is_twin) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}

/// The keys, those of ROLLUP and its like one by one.
fn singles<'a>(key: &'a ast::Expr, found: &mut Vec<&'a ast::Expr>) {
    match key {
        ast::Expr::Rollup(sets) | ast::Expr::Cube(sets) | ast::Expr::GroupingSets(sets) => {
            sets.iter().flatten().for_each(|key| singles(key, found));
        }
        key => found.push(key),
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
            _ => internal_err!("{NAME} has a value and a constant label"),
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arg_types: &[DataType]) -> Result<DataType> {
        match arg_types {
            [value, _] => Ok(value.clone()),
            _ => internal_err!("{NAME} has a value and a constant label"),
        }
    }

    fn simplify(&self, mut args: Vec<Expr>, _: &SimplifyContext) -> Result<ExprSimplifyResult> {
        match args.len() {
            2 => Ok(ExprSimplifyResult::Simplified(args.swap_remove(0))),
            _ => internal_err!("{NAME} has a value and a constant label"),
        }
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        match args.args.into_iter().next() {
            Some(value) => Ok(value),
            None => internal_err!("{NAME} has a value and a constant label"),
        }
    }
}
