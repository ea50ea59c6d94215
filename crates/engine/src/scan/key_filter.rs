//! Tests the rows of a scan against a bitmap of the keys of a join.

use std::sync::Arc;

use arrow::array::BooleanArray;
use arrow::buffer::Buffer;
use arrow::datatypes::{DataType, Schema};
use arrow::util::bit_util::get_bit;
use datafusion::common::Result;
use datafusion::logical_expr::{ColumnarValue, Volatility, create_udf};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use overlay_columnar::ordered::collect_mask;

use crate::aggregation::encode_as_integers;

/// The size of a bitmap of keys, in which a key sets the bit `key % KEY_BITS`. At 1 MiB it fits in the CPU's cache, and
/// tells apart 8 million consecutive identifiers.
pub(crate) const KEY_BITS: usize = 1 << 23;

/// The name of the function that tests a bitmap of keys.
const KEY_FILTER: &str = "may_join";

/// Returns a condition that is true for the integers whose bit is set, and arbitrary for NULL.
pub(crate) fn key_filter(column: Arc<Column>, bits: Buffer, table: &Schema) -> Result<Arc<dyn PhysicalExpr>> {
    let test = move |arguments: &[ColumnarValue]| {
        let keys = encode_as_integers(&arguments[0].to_array(1)?)?;
        let bytes = &bits[..KEY_BITS / 8];
        let mask = collect_mask(keys.values(), |key| get_bit(bytes, key as usize % KEY_BITS));
        Ok(ColumnarValue::Array(Arc::new(BooleanArray::new(mask, None))))
    };
    let types = vec![column.data_type(table)?];
    let function = Arc::new(create_udf(KEY_FILTER, types, DataType::Boolean, Volatility::Immutable, Arc::new(test)));
    Ok(Arc::new(ScalarFunctionExpr::try_new(function, vec![column], table, Arc::default())?))
}

/// Returns whether a condition tests a bitmap of keys, and so cannot be sent to other nodes.
pub(crate) fn is_key_filter(condition: &Arc<dyn PhysicalExpr>) -> bool {
    condition.downcast_ref::<ScalarFunctionExpr>().is_some_and(|call| call.name() == KEY_FILTER)
}
