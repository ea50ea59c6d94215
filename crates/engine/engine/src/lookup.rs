//! An expression that looks up the keys of a row in a small table, so that a scan can compute a join.
//!
//! The table travels inside the expression. A single integer key is found by its position in an array, if the keys are
//! dense enough. Other keys are hashed once for each entry of a small dictionary, or else for each run of equal rows.
//! See `overlay_planner::pushdown::joins`.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, OnceLock};

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int64Array, RecordBatch, UInt32Array, make_array};
use arrow::buffer::NullBuffer;
use arrow::compute::{cast, nullif, partition, take};
use arrow::datatypes::{DataType, Int32Type, Schema};
use arrow::row::{RowConverter, SortField};
use datafusion::common::utils::SingleRowListArrayBuilder;
use datafusion::common::{HashMap, Result, ScalarValue, plan_datafusion_err, plan_err};
use datafusion::logical_expr::ColumnarValue;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{Column, Literal};
use datafusion::physical_expr_common::physical_expr::fmt_sql;
use overlay_columnar::ordered;
use overlay_core::lengths::to_u32;
use overlay_core::table::dictionary_type;

/// The longest string that an expression may return, other than one of the table. It may be repeated for every row of a
/// scan job, without being charged.
pub(crate) const STRING_BYTES_MAX: usize = 256;

/// The most slots of an array of integer keys, which take 4 MiB. Keys with a wider range are hashed.
const SLOTS_MAX: usize = 1 << 20;

/// The most slots for each key. This allows for dates that are written as integers, such as 20240131.
const SLOTS_PER_KEY_MAX: usize = 32;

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
    /// The values in the lookup's type. All results share their dictionary.
    values: ArrayRef,
    rows: RowNumbers,
    has_duplicates: bool,
}

/// The table's row for each key. Rows are numbered from 1, and 0 stands for none.
#[derive(Debug)]
enum RowNumbers {
    /// By the distance of an integer from `low`. The last slot is 0.
    Dense { low: i64, slots: Vec<u32> },
    /// By an integer.
    Sparse(HashMap<i64, u32>),
    /// By a string or several keys, in Arrow's row format.
    Encoded(RowConverter, HashMap<Box<[u8]>, u32>),
}

impl Lookup {
    /// Creates a lookup of `keys` in `key_columns`, which have as many rows as `values`. Strings are returned as a dictionary.
    ///
    /// # Errors
    /// Fails unless the keys are strings, integers or dates, and the values are short strings or [`ordered`].
    pub fn new(keys: Vec<Expr>, key_columns: &[ArrayRef], values: &ArrayRef) -> Result<Lookup> {
        // Decoding would repeat a long string for each row.
        if !key_columns.iter().chain([values]).all(has_short_strings) {
            return plan_err!("a lookup cannot hold strings of more than {STRING_BYTES_MAX} bytes");
        }
        let mut children = keys;
        for column in key_columns {
            children.push(list_literal(with_plain_strings(column)?));
        }
        children.push(list_literal(with_compact_strings(values)?));
        Lookup::from_children(children)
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
        let is_key = |column: &ArrayRef| is_integer_key(column.data_type()) || *column.data_type() == DataType::Utf8;
        let is_string = *values.data_type() == DataType::Utf8 || *values.data_type() == dictionary_type();
        let is_value = ordered::is_ordered(values.data_type()) || is_string && has_short_strings(&values);
        if !is_value || !key_columns.iter().all(|column| is_key(column) && column.len() == values.len()) {
            return plan_err!("a lookup needs strings or integers as keys, and numbers or short strings as values");
        }
        Ok(Lookup { children, key_columns, values, index: OnceLock::new() })
    }

    /// Returns whether several rows of the table have the same keys. The lookup then finds only one of them.
    pub fn has_duplicates(&self) -> Result<bool> {
        Ok(self.index()?.has_duplicates)
    }

    /// Returns a column and [`ordered`] keys if the lookup is true exactly for the rows in which the column has one of
    /// them. The keys are not NULL, but may be unsorted, repeated, or outside the range of the column's type.
    pub fn as_key_set(&self) -> Option<(&Column, Int64Array)> {
        let [key] = self.keys() else { return None };
        let column = key.downcast_ref::<Column>()?;
        if self.values.as_boolean_opt()?.true_count() < self.values.len() {
            return None;
        }
        let mut keys = ordered::keys(self.key_columns[0].as_ref())?;
        if keys.null_count() > 0 {
            keys = Int64Array::from(Vec::from_iter(keys.iter().flatten()));
        }
        Some((column, keys))
    }

    /// Returns the number of rows of the table.
    pub(crate) fn row_count(&self) -> usize {
        self.values.len()
    }

    /// Returns an upper bound of the number of distinct values other than NULL.
    pub(crate) fn value_count_max(&self) -> Result<usize> {
        if let Some(strings) = self.typed_values()?.as_any_dictionary_opt() {
            return Ok(strings.values().len());
        }
        let range = ordered::key_bounds(self.values.as_ref()).map_or(u64::MAX, |(low, high)| high.abs_diff(low));
        Ok(range.saturating_add(1).min(self.row_count() as u64) as usize)
    }

    fn typed_values(&self) -> Result<ArrayRef> {
        Ok(cast(&self.values, &self.data_type(&Schema::empty())?)?)
    }

    fn keys(&self) -> &[Expr] {
        &self.children[..self.key_columns.len()]
    }

    fn index(&self) -> Result<&Index> {
        if let Some(index) = self.index.get() {
            return Ok(index);
        }
        let (rows, has_duplicates) = match self.key_columns.as_slice() {
            [column] if is_integer_key(column.data_type()) => RowNumbers::by_integer(&integers(column)?),
            columns => RowNumbers::by_encoded_keys(columns)?,
        };
        let values = self.typed_values()?;
        Ok(self.index.get_or_init(|| Index { values, rows, has_duplicates }))
    }
}

impl RowNumbers {
    /// Indexes the keys that are not NULL. Also returns whether one is repeated.
    fn by_integer(keys: &Int64Array) -> (RowNumbers, bool) {
        let numbered = keys.iter().zip(1_u32..).filter_map(|(key, number)| Some((key?, number)));
        let mut has_duplicates = false;
        if let Some((low, high)) = ordered::key_bounds(keys)
            && high.abs_diff(low) < SLOTS_MAX.min(keys.len() * SLOTS_PER_KEY_MAX) as u64
        {
            let mut slots = vec![0; high.abs_diff(low) as usize + 2];
            for (key, number) in numbered {
                has_duplicates |= std::mem::replace(&mut slots[key.abs_diff(low) as usize], number) != 0;
            }
            return (RowNumbers::Dense { low, slots }, has_duplicates);
        }
        let mut rows = HashMap::with_capacity(keys.len());
        for (key, number) in numbered {
            has_duplicates |= rows.insert(key, number).is_some();
        }
        (RowNumbers::Sparse(rows), has_duplicates)
    }

    /// Like [`RowNumbers::by_integer`], for one or more columns of any type.
    fn by_encoded_keys(columns: &[ArrayRef]) -> Result<(RowNumbers, bool)> {
        let fields = columns.iter().map(|column| SortField::new(column.data_type().clone()));
        let converter = RowConverter::new(fields.collect())?;
        let nulls = columns.iter().fold(None, |nulls, it| NullBuffer::union(nulls.as_ref(), it.nulls()));
        let mut rows = HashMap::with_capacity(columns[0].len());
        let mut has_duplicates = false;
        for (row, key) in converter.convert_columns(columns)?.iter().enumerate() {
            if nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row)) {
                has_duplicates |= rows.insert(key.data().into(), to_u32(row + 1)).is_some();
            }
        }
        Ok((RowNumbers::Encoded(converter, rows), has_duplicates))
    }

    /// Returns the index of the table's row for each row of `keys`, or NULL if there is none.
    fn find(&self, keys: &[ArrayRef]) -> Result<UInt32Array> {
        if let [key] = keys
            && let Some(strings) = key.as_any_dictionary_opt()
            && strings.values().len() < key.len()
        {
            let entries = self.find(std::slice::from_ref(strings.values()))?;
            return Ok(take(&entries, strings.keys(), None)?.as_primitive().clone());
        }
        let mut numbers: Vec<u32> = Vec::with_capacity(keys[0].len());
        match self {
            RowNumbers::Dense { low, slots } => {
                let last = slots.len() as u64 - 1;
                let keys = integers(&keys[0])?;
                // For a key below `low`, the subtraction wraps to a distance that is too large.
                let distances = keys.values().iter().map(|key| key.wrapping_sub(*low) as u64);
                numbers.extend(distances.map(|distance| slots[distance.min(last) as usize]));
            }
            RowNumbers::Sparse(rows) => {
                numbers.extend(integers(&keys[0])?.values().iter().map(|key| rows.get(key).copied().unwrap_or(0)));
            }
            RowNumbers::Encoded(converter, rows) => {
                let runs = partition(&Vec::from_iter(keys.iter().map(codes)))?.ranges();
                let first_rows = UInt32Array::from_iter_values(runs.iter().map(|run| to_u32(run.start)));
                let run_keys = keys.iter().map(|key| with_plain_strings(&take(key, &first_rows, None)?));
                let run_keys = converter.convert_columns(&run_keys.collect::<Result<Vec<_>>>()?)?;
                for (key, run) in run_keys.iter().zip(&runs) {
                    numbers.resize(run.end, rows.get(key.data()).copied().unwrap_or(0));
                }
            }
        }
        let found = NullBuffer::new(ordered::collect_mask(&numbers, |number| number != 0));
        let nulls = NullBuffer::union(Some(&found), keys[0].nulls()).filter(|nulls| nulls.null_count() > 0);
        for number in &mut numbers {
            *number = number.saturating_sub(1);
        }
        Ok(UInt32Array::new(numbers.into(), nulls))
    }
}

/// Returns whether a single key of this type is found quickly enough to be looked up for each row.
pub fn is_integer_key(data_type: &DataType) -> bool {
    data_type.is_integer() || *data_type == DataType::Date32
}

fn integers(column: &ArrayRef) -> Result<Int64Array> {
    ordered::keys(column.as_ref()).ok_or_else(|| plan_datafusion_err!("a lookup of integers has another key"))
}

fn codes(column: &ArrayRef) -> ArrayRef {
    match column.as_any_dictionary_opt() {
        Some(strings) => make_array(strings.keys().to_data()),
        None => Arc::clone(column),
    }
}

fn list_literal(items: ArrayRef) -> Expr {
    Arc::new(Literal::new(SingleRowListArrayBuilder::new(items).build_list_scalar()))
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

/// Keeps the dictionary of strings that repeat, without its unused and duplicate entries. Decodes other strings.
fn with_compact_strings(column: &ArrayRef) -> Result<ArrayRef> {
    match column.as_dictionary_opt::<Int32Type>() {
        Some(strings) if *column.data_type() == dictionary_type() && strings.values().len() < strings.len() => {
            let is_unused = BooleanArray::new(!&strings.occupancy(), None);
            let entries = cast(&nullif(strings.values(), &is_unused)?, &dictionary_type())?;
            Ok(take(&entries, strings.keys(), None)?)
        }
        _ => with_plain_strings(column),
    }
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
        let index = self.index()?;
        Ok(ColumnarValue::Array(take(&index.values, &index.rows.find(&keys)?, None)?))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_integers_in_an_array_up_to_its_limits() {
        let many = SLOTS_MAX / SLOTS_PER_KEY_MAX + 1;
        for (count, slots_max) in [(3, 3 * SLOTS_PER_KEY_MAX as i64), (many, SLOTS_MAX as i64)] {
            for (low, distance) in [(i64::MIN, slots_max - 1), (i64::MAX - slots_max, slots_max), (0, 2)] {
                let high = low + distance;
                let mut keys = vec![Some(high), Some(low)];
                keys.resize(count, None);
                let (rows, has_duplicates) = RowNumbers::by_integer(&Int64Array::from(keys.clone()));
                assert!(!has_duplicates);
                assert_eq!(matches!(rows, RowNumbers::Dense { .. }), distance < slots_max);

                let wanted = [low, high, low + 1, low.wrapping_sub(1), high.wrapping_add(1)];
                let wanted: ArrayRef = Arc::new(Int64Array::from_iter(wanted.into_iter().map(Some).chain([None])));
                let found = rows.find(&[wanted]).unwrap();
                assert_eq!(found, UInt32Array::from(vec![Some(1), Some(0), None, None, None, None]));

                keys[2] = Some(high);
                assert!(RowNumbers::by_integer(&Int64Array::from(keys)).1);
            }
        }
    }
}
