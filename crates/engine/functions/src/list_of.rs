//! An internal function that collects its arguments in a list, which is NULL if all of them are.
//!
//! Statements cannot build lists themselves, because nested calls could produce very large values.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ListArray};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::interleave;
use arrow::datatypes::{DataType, Field};
use datafusion::common::{Result, internal_datafusion_err};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};

/// The name of the function.
pub const NAME: &str = "list_of";

/// Returns the function, for registration in a session. Its arguments must have one type.
pub fn function() -> Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> =
        LazyLock::new(|| Arc::new(ScalarUDF::new_from_impl(ListOf(Signature::variadic_any(Volatility::Immutable)))));
    Arc::clone(&FUNCTION)
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct ListOf(Signature);

impl ScalarUDFImpl for ListOf {
    fn name(&self) -> &str {
        NAME
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, arg_types: &[DataType]) -> Result<DataType> {
        let item = arg_types.first().ok_or_else(|| internal_datafusion_err!("{NAME} requires an argument"))?;
        Ok(DataType::new_list(item.clone(), true))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let rows = args.number_rows;
        let columns = args.args.into_iter().map(|arg| arg.into_array(rows)).collect::<Result<Vec<_>>>()?;
        let columns: Vec<&dyn Array> = columns.iter().map(AsRef::as_ref).collect();
        let positions = (0..rows).flat_map(|row| (0..columns.len()).map(move |column| (column, row)));
        let values = interleave(&columns, &positions.collect::<Vec<_>>())?;
        let nulls: NullBuffer = (0..rows).map(|row| columns.iter().any(|column| column.is_valid(row))).collect();
        let item = Arc::new(Field::new_list_field(values.data_type().clone(), true));
        let offsets = OffsetBuffer::from_lengths(std::iter::repeat_n(columns.len(), rows));
        Ok(ColumnarValue::Array(Arc::new(ListArray::try_new(item, offsets, values, Some(nulls))?)))
    }
}
