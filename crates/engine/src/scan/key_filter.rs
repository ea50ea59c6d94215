//! Tests the rows of a scan against a bitmap of the keys of a join.

use std::sync::Arc;

use arrow::array::{BooleanArray, Int64Array};
use arrow::buffer::Buffer;
use arrow::datatypes::{DataType, Schema};
use arrow::util::bit_util::{get_bit, set_bit};
use datafusion::common::Result;
use datafusion::logical_expr::{ColumnarValue, Volatility, create_udf};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use overlay_columnar::ordered::collect_mask;

use crate::aggregation::encode_as_integers;

/// The largest size of a bitmap of keys, in which a key sets the bit `key % KEY_BITS`. At 1 MiB it fits in the CPU's cache, and
/// tells apart 8 million consecutive identifiers.
pub(crate) const KEY_BITS: usize = 1 << 23;

/// The name of the function that tests a bitmap of keys.
const KEY_FILTER: &str = "may_join";

/// Sets the bits of `keys`, and extends `bits` so that it ends with a byte of zeros. Clearing a bitmap of the full size
/// would take longer than joining two small tables.
pub(crate) fn set_keys(bits: &mut Vec<u8>, keys: &Int64Array) {
    let positions = || keys.iter().flatten().map(|key| key as usize % KEY_BITS);
    let bytes = positions().max().unwrap_or(0) / 8 + 2;
    bits.resize(bytes.max(bits.len()), 0);
    positions().for_each(|position| set_bit(bits, position));
}

/// Returns a condition that is true for the integers whose bit [`set_keys`] has set, and arbitrary for NULL.
pub(crate) fn key_filter(column: Arc<Column>, bits: Buffer, table: &Schema) -> Result<Arc<dyn PhysicalExpr>> {
    let test = move |arguments: &[ColumnarValue]| {
        let keys = encode_as_integers(&arguments[0].to_array(1)?)?;
        let bytes = bits.as_slice();
        let unset_bit = 8 * bytes.len() - 1;
        let mask = collect_mask(keys.values(), |key| get_bit(bytes, (key as usize % KEY_BITS).min(unset_bit)));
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

#[cfg(test)]
mod tests {
    use arrow::array::{ArrayRef, AsArray, RecordBatch};

    use super::*;

    #[test]
    fn bitmap_grows_with_its_keys() {
        let values: ArrayRef = Arc::new(Int64Array::from(vec![0, 7, 15, 23, 900, -1]));
        let rows = RecordBatch::try_from_iter([("id", values)]).unwrap();
        let mut bits = Vec::new();
        for (key, bytes, matches) in [(7, 2, 1), (900, 114, 2), (0, 114, 3), (-1, KEY_BITS / 8 + 1, 4)] {
            set_keys(&mut bits, &Int64Array::from(vec![Some(key), None]));
            assert_eq!(bits.len(), bytes);
            let column = Arc::new(Column::new("id", 0));
            let filter = key_filter(column, Buffer::from_vec(bits.clone()), &rows.schema()).unwrap();
            let mask = filter.evaluate(&rows).unwrap().into_array(rows.num_rows()).unwrap();
            assert_eq!(mask.as_boolean().true_count(), matches, "{key}");
        }
    }
}
