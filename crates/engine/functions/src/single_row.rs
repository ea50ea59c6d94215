//! The check that a correlated scalar subquery has at most one row.
//!
//! The check is a function of the outer row, so that it does not fail for rows that a condition or a `CASE` skips.

use std::sync::{Arc, LazyLock};

use arrow::array::AsArray;
use arrow::datatypes::{DataType, Int64Type};
use datafusion::common::{Result, internal_err};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

use crate::sql_err;

/// Returns the function, for registration in a session.
pub fn function() -> Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| {
        let signature = Signature::any(2, Volatility::Immutable);
        Arc::new(ScalarUDF::new_from_impl(SingleRow { signature }))
    });
    Arc::clone(&FUNCTION)
}

/// Returns an expression that is `value`, and fails where the `bigint` `row_count` exceeds 1.
pub fn single_row(value: Expr, row_count: Expr) -> Expr {
    function().call(vec![value, row_count])
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct SingleRow {
    signature: Signature,
}

impl ScalarUDFImpl for SingleRow {
    fn name(&self) -> &str {
        "single_row"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arg_types: &[DataType]) -> Result<DataType> {
        let [value, _] = arg_types else { return internal_err!("single_row requires two arguments") };
        Ok(value.clone())
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [value, counts] = args.args.as_slice() else { return internal_err!("single_row requires two arguments") };
        let counts = counts.to_array(args.number_rows)?;
        let Some(counts) = counts.as_primitive_opt::<Int64Type>() else {
            return internal_err!("single_row requires a count");
        };
        if let Some(count) = counts.iter().flatten().find(|count| *count > 1) {
            return sql_err!(
                CardinalityViolation,
                "more than one row returned by a subquery used as an expression ({count} rows); use an aggregate, or \
                 ORDER BY with LIMIT 1"
            );
        }
        Ok(value.clone())
    }
}
