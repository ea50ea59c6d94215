//! The condition that passes the keys of a join to a scan on the same node.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use arrow::array::{BooleanArray, RecordBatch};
use arrow::datatypes::{DataType, Schema};
use datafusion::common::{Result, internal_datafusion_err};
use datafusion::logical_expr::ColumnarValue;
use datafusion::physical_expr::PhysicalExpr;
use overlay_columnar::key_set::KeySet;

/// Tests whether the integer `column` is in `keys`, which need not be exact.
#[derive(Debug)]
pub(crate) struct KeyFilter {
    pub column: Arc<dyn PhysicalExpr>,
    pub keys: Arc<KeySet>,
}

/// Returns whether a condition is a [`KeyFilter`], and so cannot be sent to other nodes.
pub(crate) fn is_key_filter(condition: &Arc<dyn PhysicalExpr>) -> bool {
    condition.is::<KeyFilter>()
}

impl PhysicalExpr for KeyFilter {
    fn data_type(&self, _: &Schema) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn nullable(&self, _: &Schema) -> Result<bool> {
        Ok(false)
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        let values = self.column.evaluate(batch)?.into_array(batch.num_rows())?;
        let mask = self.keys.mask(&values).ok_or_else(|| internal_datafusion_err!("a join key is not an integer"))?;
        Ok(ColumnarValue::Array(Arc::new(BooleanArray::new(mask, None))))
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        vec![&self.column]
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Arc<dyn PhysicalExpr>>) -> Result<Arc<dyn PhysicalExpr>> {
        Ok(Arc::new(KeyFilter { column: Arc::clone(&children[0]), keys: Arc::clone(&self.keys) }))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "may_join({})", self.column)
    }
}

impl fmt::Display for KeyFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.fmt_sql(f)
    }
}

impl PartialEq for KeyFilter {
    fn eq(&self, other: &KeyFilter) -> bool {
        self.column.eq(&other.column) && Arc::ptr_eq(&self.keys, &other.keys)
    }
}

impl Eq for KeyFilter {}

impl Hash for KeyFilter {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.column.hash(state);
    }
}
