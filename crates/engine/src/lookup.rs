//! An expression that looks up the tags of a row in a small table, so that a scan can compute a join.
//!
//! The table travels inside the expression. Tags are constant over runs of rows, so only the first row of each run is
//! hashed. See `overlay_planner::pushdown::joins`.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, OnceLock};

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, UInt32Array, make_array};
use arrow::buffer::NullBuffer;
use arrow::compute::{cast, partition, take};
use arrow::datatypes::{DataType, Schema};
use arrow::row::{RowConverter, SortField};
use datafusion::common::utils::SingleRowListArrayBuilder;
use datafusion::common::{HashMap, Result, ScalarValue, plan_datafusion_err, plan_err};
use datafusion::logical_expr::ColumnarValue;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::Literal;
use datafusion::physical_expr_common::physical_expr::fmt_sql;
use overlay_columnar::ordered;
use overlay_core::lengths::to_u32;
use overlay_core::table::dictionary_type;

/// The longest string that an expression may return, other than one of the table. It may be repeated for every row of a
/// scan job, without being charged.
pub(crate) const STRING_BYTES_MAX: usize = 256;

type Expr = Arc<dyn PhysicalExpr>;

/// Returns the value of the table's row that has the given keys, or NULL if there is none. NULL matches no key.
#[derive(Debug)]
pub struct Lookup {
    /// The keys, then a list literal for each key column of the table, and one for its values.
    children: Vec<Expr>,
    key_columns: Vec<ArrayRef>,
    values: ArrayRef,
    /// Built on first use, because the planner validates expressions that it does not evaluate.
    index: OnceLock<Index>,
}

#[derive(Debug)]
struct Index {
    converter: RowConverter,
    /// The values in the lookup's type. All results share their dictionary.
    values: ArrayRef,
    /// The table's row for each key, in Arrow's row format.
    rows: HashMap<Box<[u8]>, u32>,
    has_duplicates: bool,
}

impl Lookup {
    /// Creates a lookup of `keys` in `key_columns`, which have as many rows as `values`. Strings are returned as a dictionary.
    ///
    /// # Errors
    /// Fails unless the keys are strings or integers, and the values are short strings or [`ordered`].
    pub fn new(keys: Vec<Expr>, key_columns: &[ArrayRef], values: &ArrayRef) -> Result<Lookup> {
        let list = |column: &ArrayRef| -> Result<Expr> {
            // Decoding would repeat a long string for each row.
            if !has_short_strings(column) {
                return plan_err!("a lookup cannot hold strings of more than {STRING_BYTES_MAX} bytes");
            }
            let list = SingleRowListArrayBuilder::new(with_plain_strings(column)?).build_list_scalar();
            Ok(Arc::new(Literal::new(list)))
        };
        let lists = key_columns.iter().chain([values]).map(list);
        Lookup::from_children(keys.into_iter().map(Ok).chain(lists).collect::<Result<_>>()?)
    }

    /// Creates a lookup from its [`PhysicalExpr::children`], which may come from another node. Fails like
    /// [`Lookup::new`].
    pub fn from_children(children: Vec<Expr>) -> Result<Lookup> {
        let items = |list: &Expr| match list.downcast_ref::<Literal>()?.value() {
            ScalarValue::List(list) if list.len() == 1 => Some(list.value(0)),
            _ => None,
        };
        let key_count = children.len() / 2;
        let invalid = || plan_datafusion_err!("a lookup needs keys, a list for each, and a list of values");
        let mut key_columns: Vec<_> =
            children[key_count..].iter().map(items).collect::<Option<_>>().ok_or_else(invalid)?;
        let values =
            key_columns.pop().filter(|_| key_count > 0 && key_columns.len() == key_count).ok_or_else(invalid)?;
        let is_key = |column: &ArrayRef| column.data_type().is_integer() || *column.data_type() == DataType::Utf8;
        let is_value = ordered::is_ordered(values.data_type()) || is_key(&values) && has_short_strings(&values);
        if !is_value || !key_columns.iter().all(|column| is_key(column) && column.len() == values.len()) {
            return plan_err!("a lookup needs strings or integers as keys, and numbers or short strings as values");
        }
        Ok(Lookup { children, key_columns, values, index: OnceLock::new() })
    }

    /// Returns whether several rows of the table have the same keys. The lookup then finds only one of them.
    pub fn has_duplicates(&self) -> Result<bool> {
        Ok(self.index()?.has_duplicates)
    }

    fn keys(&self) -> &[Expr] {
        &self.children[..self.key_columns.len()]
    }

    fn index(&self) -> Result<&Index> {
        if let Some(index) = self.index.get() {
            return Ok(index);
        }
        let fields = self.key_columns.iter().map(|column| SortField::new(column.data_type().clone()));
        let converter = RowConverter::new(fields.collect())?;
        let nulls = self.key_columns.iter().fold(None, |nulls, it| NullBuffer::union(nulls.as_ref(), it.nulls()));
        let mut rows = HashMap::with_capacity(self.values.len());
        let mut has_duplicates = false;
        for (row, key) in converter.convert_columns(&self.key_columns)?.iter().enumerate() {
            if nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row)) {
                has_duplicates |= rows.insert(key.data().into(), to_u32(row)).is_some();
            }
        }
        let values = cast(&self.values, &self.data_type(&Schema::empty())?)?;
        Ok(self.index.get_or_init(|| Index { converter, values, rows, has_duplicates }))
    }
}

fn has_short_strings(column: &ArrayRef) -> bool {
    match column.data_type() {
        DataType::Utf8 => column.as_string::<i32>().offsets().lengths().all(|bytes| bytes <= STRING_BYTES_MAX),
        DataType::Utf8View => column.as_string_view().lengths().all(|bytes| bytes as usize <= STRING_BYTES_MAX),
        _ => column.as_any_dictionary_opt().is_none_or(|strings| has_short_strings(strings.values())),
    }
}

fn with_plain_strings(column: &ArrayRef) -> Result<ArrayRef> {
    let is_string = column.data_type().is_string() || *column.data_type() == dictionary_type();
    Ok(if is_string { cast(column, &DataType::Utf8)? } else { Arc::clone(column) })
}

impl PhysicalExpr for Lookup {
    fn data_type(&self, _: &Schema) -> Result<DataType> {
        Ok(if self.values.data_type().is_string() { dictionary_type() } else { self.values.data_type().clone() })
    }

    fn nullable(&self, _: &Schema) -> Result<bool> {
        Ok(true)
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        let keys = self.keys().iter().map(|key| key.evaluate(batch)?.into_array(batch.num_rows()));
        let keys = keys.collect::<Result<Vec<_>>>()?;
        let codes = |key: &ArrayRef| match key.as_any_dictionary_opt() {
            Some(strings) => make_array(strings.keys().to_data()),
            None => Arc::clone(key),
        };
        let runs = partition(&Vec::from_iter(keys.iter().map(codes)))?.ranges();
        let first_rows = UInt32Array::from_iter_values(runs.iter().map(|run| to_u32(run.start)));
        let run_keys = keys.iter().map(|key| with_plain_strings(&take(key, &first_rows, None)?));
        let index = self.index()?;
        let run_keys = index.converter.convert_columns(&run_keys.collect::<Result<Vec<_>>>()?)?;
        let found = UInt32Array::from_iter(run_keys.iter().map(|key| index.rows.get(key.data()).copied()));
        let mut values = take(&index.values, &found, None)?;
        if runs.len() < batch.num_rows() {
            let mut run_of_row = Vec::with_capacity(batch.num_rows());
            (0..).zip(&runs).for_each(|(number, run)| run_of_row.resize(run.end, number));
            values = take(&values, &UInt32Array::from(run_of_row), None)?;
        }
        Ok(ColumnarValue::Array(values))
    }

    fn children(&self) -> Vec<&Expr> {
        self.children.iter().collect()
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Expr>) -> Result<Expr> {
        Ok(Arc::new(Lookup::from_children(children)?))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys: Vec<String> = self.keys().iter().map(|key| fmt_sql(key.as_ref()).to_string()).collect();
        write!(f, "lookup({})", keys.join(", "))
    }
}

impl fmt::Display for Lookup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.fmt_sql(f)
    }
}

impl PartialEq for Lookup {
    fn eq(&self, other: &Lookup) -> bool {
        self.children == other.children
    }
}

impl Eq for Lookup {}

impl Hash for Lookup {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.keys().hash(state);
    }
}
