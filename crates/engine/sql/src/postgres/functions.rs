//! The functions that the rewrites of this module call for values that are not constants.

use std::sync::Arc;

use arrow::array::{AsArray, Int64Array};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::{ColumnarValue, ScalarUDF, Volatility, create_udf};
use xxhash_rust::xxh3::xxh3_64;

use super::expressions::relation_oid;

/// Converts the name or the OID of a relation, as text, to its OID.
pub const RELATION_OID: &str = "pg_relation_oid";
/// Hashes the text of a row to a number that is not negative.
pub const ROW_HASH: &str = "pg_row_hash";

/// Returns the functions.
pub fn all() -> [Arc<ScalarUDF>; 2] {
    [text_to_bigint(RELATION_OID, relation_oid), text_to_bigint(ROW_HASH, row_hash)]
}

fn row_hash(text: &str) -> Option<i64> {
    i64::try_from(xxh3_64(text.as_bytes()) >> 1).ok()
}

fn text_to_bigint(name: &str, convert: fn(&str) -> Option<i64>) -> Arc<ScalarUDF> {
    let invoke = move |args: &[ColumnarValue]| -> Result<ColumnarValue> {
        let arrays = ColumnarValue::values_to_arrays(args)?;
        let texts = cast(arrays[0].as_ref(), &DataType::Utf8)?;
        let values: Int64Array = texts.as_string::<i32>().iter().map(|text| text.and_then(convert)).collect();
        Ok(ColumnarValue::Array(Arc::new(values)))
    };
    Arc::new(create_udf(name, vec![DataType::Utf8], DataType::Int64, Volatility::Immutable, Arc::new(invoke)))
}
