//! Aggregates where the rows are: what holders give instead of rows, and how the reader puts it together.
//!
//! For `SELECT parameter, avg(concentration) ... GROUP BY parameter` nobody needs the rows. Each zone answers with one
//! row a group, its *partial state*: the values of the keys, and numbers from which the aggregates follow. Such an
//! answer takes the way of all rows: a zone enters it once, whole, whoever sends it, and what is missing is asked for
//! again. So coverage, failover, turns and cancelling hold for aggregates as they are.
//!
//! [`PartialAggregate`] is what is asked of the holders, who answer in [`crate::scan::zone_groups`]; [`merge`] makes the
//! groups of the zones one, and [`exact_float_sum`] adds measurements so that neither the order of the zones nor their number changes a bit.

pub mod exact_float_sum;
pub mod merge;

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::compute::{CastOptions, cast, cast_with_options};
use arrow::datatypes::{DataType, Field, Float64Type, Int64Type, Schema, SchemaRef};
use arrow::error::ArrowError;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{
    BinaryExpr, CaseExpr, CastExpr, Column, InListExpr, IsNotNullExpr, IsNullExpr, Literal, NegativeExpr, NotExpr,
};
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use overlay_columnar::float_order::{float_of_key, order_key};

use crate::wire_predicate::{decode, encode};

/// The most keys and states together; a statement that a person writes has a few. The planner lets more go the way of
/// rows.
const PARTS_MAX: usize = 64;

/// The most that they take on the wire, as much as a statement may have. Constants are what can be long.
const WIRE_BYTES_MAX: usize = 64 << 10;

/// The most parts of one expression: it is computed for all rows of a zone in one piece. The planner lets longer ones
/// go the way of rows.
const EXPRESSION_PARTS_MAX: usize = 64;

/// The functions that a holder computes for others: each takes about as long for any value.
const FUNCTIONS: [&str; 14] = [
    "date_trunc",
    "date_part",
    "date_bin",
    "time_bucket",
    "timezone",
    "add_interval",
    "in_microseconds",
    "positive_zero",
    "abs",
    "floor",
    "ceil",
    "round",
    "nullif",
    "distance_km",
];

/// What a state is made of, whatever the aggregate is called.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StateKind {
    /// How many rows, or how many values of the argument there are: one column.
    Count,
    /// The number of the values and their sum, for `sum` and `avg`.
    Sum,
    /// The least value.
    Min,
    /// The greatest value.
    Max,
}

/// An expression over the table, as it is sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WireExpression(pub Vec<u8>);

/// One state, and of what.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartialState {
    pub kind: StateKind,
    /// `None`: of the rows, which are counted.
    pub argument: Option<WireExpression>,
}

/// What holders are to give of each zone instead of its rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartialAggregate {
    /// What the rows of a group have in common; none: all rows are one group.
    pub keys: Vec<WireExpression>,
    /// Of so many keys at the end only the values are wanted, as by `count(DISTINCT …)`, and not which of them come
    /// together. So a holder may give the groups of one after the other, with NULL for the rest and each row in one state.
    pub further_keys: usize,
    pub states: Vec<PartialState>,
}

/// The same, ready to be computed: checked, and with its types.
#[derive(Debug)]
pub struct OpenAggregate {
    pub keys: Vec<Arc<dyn PhysicalExpr>>,
    pub further_keys: usize,
    pub states: Vec<OpenState>,
    /// One row a group: its keys, then the columns of its states.
    pub schema: SchemaRef,
}

/// See [`PartialState`].
#[derive(Debug)]
pub struct OpenState {
    pub kind: StateKind,
    pub argument: Option<Arc<dyn PhysicalExpr>>,
    /// Whether the argument is a float; else it is read as a whole number.
    pub is_float: bool,
}

impl OpenState {
    /// How many columns it takes.
    pub fn width(&self) -> usize {
        state_fields(self).len()
    }
}

impl WireExpression {
    /// Fails if it cannot be sent.
    pub fn of(expr: &Arc<dyn PhysicalExpr>) -> Result<WireExpression> {
        encode(expr).map(WireExpression)
    }
}

impl PartialAggregate {
    /// Reads and checks it over a table of this schema: a holder computes nothing for others that could take long,
    /// whoever asks.
    ///
    /// # Errors
    /// For damaged bytes, and for what the reader would not have asked for.
    pub fn open(&self, functions: &TaskContext, table: &Schema) -> Result<OpenAggregate> {
        if self.keys.len() + self.states.len() > PARTS_MAX {
            return Err(refused(format!("it has more than {PARTS_MAX} keys and states")));
        }
        let arguments = self.states.iter().filter_map(|state| state.argument.as_ref());
        let bytes: usize = self.keys.iter().chain(arguments).map(|expr| expr.0.len()).sum();
        if bytes > WIRE_BYTES_MAX {
            return Err(refused(format!("it has {bytes} bytes, and at most {WIRE_BYTES_MAX} are taken")));
        }
        if self.further_keys > self.keys.len() {
            return Err(refused(format!("{} of its {} keys are further ones", self.further_keys, self.keys.len())));
        }
        let read = |expr: &WireExpression| decode(&expr.0, functions, table);
        let keys = self.keys.iter().map(read).collect::<Result<Vec<_>>>()?;
        if let Some(key) = keys.iter().find(|key| !is_key(key, table)) {
            return Err(refused(format!("{key} is no key for a holder")));
        }
        let states = self.states.iter().map(|state| {
            let argument = state.argument.as_ref().map(read).transpose()?;
            let is_computed = match (&argument, state.kind) {
                (None, kind) => kind == StateKind::Count,
                (Some(argument), _) => is_argument(argument, table),
            };
            if !is_computed {
                return Err(refused(format!("a holder has no {:?} of {argument:?}", state.kind)));
            }
            let is_float = argument.as_ref().is_some_and(|argument| is_float(argument, table));
            Ok(OpenState { kind: state.kind, argument, is_float })
        });
        let states = states.collect::<Result<Vec<_>>>()?;
        let schema = state_schema(&keys, &states, table)?;
        Ok(OpenAggregate { keys, further_keys: self.further_keys, states, schema })
    }
}

fn refused(why: String) -> DataFusionError {
    DataFusionError::Plan(format!("a partial aggregate cannot be computed: {why}"))
}

/// Whether a holder groups by it: a text as it is in the table, or any number, time or truth.
pub fn is_key(expr: &Arc<dyn PhysicalExpr>, table: &Schema) -> bool {
    let is_text = expr.data_type(table).is_ok_and(|data_type| matches!(data_type, DataType::Dictionary(..)));
    is_computable(expr, table) && (is_text && expr.is::<Column>() || is_number(expr, table))
}

/// Whether a holder adds it up or looks for the least.
pub fn is_argument(expr: &Arc<dyn PhysicalExpr>, table: &Schema) -> bool {
    is_computable(expr, table) && is_number(expr, table)
}

fn is_float(expr: &Arc<dyn PhysicalExpr>, table: &Schema) -> bool {
    expr.data_type(table).is_ok_and(|data_type| data_type == DataType::Float64)
}

/// Whether [`to_numbers`] takes its values.
fn is_number(expr: &Arc<dyn PhysicalExpr>, table: &Schema) -> bool {
    use DataType::{Boolean, Date32, Float64, Int8, Int16, Int32, Int64, Timestamp};
    let is_known =
        |data_type| matches!(data_type, Boolean | Date32 | Float64 | Int8 | Int16 | Int32 | Int64 | Timestamp(..));
    expr.data_type(table).is_ok_and(is_known)
}

/// Whether it is made of parts that are all computed in about the time of a comparison, and depends on the row, and on
/// it alone.
fn is_computable(expr: &Arc<dyn PhysicalExpr>, table: &Schema) -> bool {
    let (mut is_cheap, mut has_column, mut parts) = (true, false, 0);
    let walked = expr.apply(|part| {
        has_column |= part.is::<Column>();
        parts += 1;
        is_cheap &= parts <= EXPRESSION_PARTS_MAX;
        is_cheap &= match part.downcast_ref::<ScalarFunctionExpr>() {
            Some(call) => FUNCTIONS.contains(&call.name()),
            None => {
                let is_value = part.is::<Column>() || part.is::<Literal>();
                let is_compared = part.downcast_ref::<BinaryExpr>().is_some_and(|binary| is_quick(*binary.op()))
                    || part.is::<InListExpr>()
                    || part.is::<IsNullExpr>()
                    || part.is::<IsNotNullExpr>()
                    || part.is::<NotExpr>();
                // Texts are only compared, never made.
                let is_made = part.is::<CaseExpr>() || part.is::<CastExpr>() || part.is::<NegativeExpr>();
                is_value || (is_compared || is_made) && is_number(part, table)
            }
        };
        Ok(if is_cheap { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop })
    });
    walked.is_ok() && is_cheap && has_column
}

/// Whether it compares or computes; a regular expression does neither.
fn is_quick(operator: Operator) -> bool {
    use Operator::{And, Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq, Or};
    let is_compared = matches!(operator, Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom);
    is_compared || matches!(operator, And | Or) || operator.is_numerical_operators()
}

/// The columns that a state takes, each with what it is called.
fn state_fields(state: &OpenState) -> Vec<(&'static str, DataType)> {
    let whole = |name| (name, DataType::Int64);
    match state.kind {
        StateKind::Count => vec![whole("count")],
        StateKind::Sum if state.is_float => {
            vec![whole("count"), whole("high"), whole("low"), ("beyond", DataType::Float64)]
        }
        StateKind::Sum => vec![whole("count"), whole("high"), whole("low")],
        StateKind::Min => vec![whole("min")],
        StateKind::Max => vec![whole("max")],
    }
}

fn state_schema(keys: &[Arc<dyn PhysicalExpr>], states: &[OpenState], table: &Schema) -> Result<SchemaRef> {
    let mut fields = Vec::new();
    for (place, key) in keys.iter().enumerate() {
        let data_type = match key.data_type(table)? {
            text @ DataType::Dictionary(..) => text,
            _ => DataType::Int64,
        };
        fields.push(Field::new(format!("key{place}"), data_type, true));
    }
    for (place, state) in states.iter().enumerate() {
        let columns = state_fields(state).into_iter();
        fields.extend(columns.map(|(name, data_type)| Field::new(format!("{name}{place}"), data_type, true)));
    }
    Ok(Arc::new(Schema::new(fields)))
}

/// Numbers, times and truths as whole numbers that sort alike; those that are equal are the same number.
///
/// # Errors
/// For a type that has none.
pub fn to_numbers(values: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    match values.data_type() {
        DataType::Float64 => Ok(Arc::new(values.as_primitive::<Float64Type>().unary::<_, Int64Type>(order_key))),
        DataType::Date32 => cast(&cast(values, &DataType::Int32)?, &DataType::Int64),
        _ => cast(values, &DataType::Int64),
    }
}

/// The values that such numbers stand for: the inverse of [`to_numbers`].
///
/// # Errors
/// For a type that has none, or has no place for one of the numbers.
pub fn of_numbers(numbers: &ArrayRef, data_type: &DataType) -> Result<ArrayRef, ArrowError> {
    match data_type {
        DataType::Float64 => Ok(Arc::new(numbers.as_primitive::<Int64Type>().unary::<_, Float64Type>(float_of_key))),
        DataType::Date32 => exact_cast(&exact_cast(numbers, &DataType::Int32)?, data_type),
        _ => exact_cast(numbers, data_type),
    }
}

/// Fails where a value has no place in the type.
pub(crate) fn exact_cast(values: &dyn Array, data_type: &DataType) -> Result<ArrayRef, ArrowError> {
    cast_with_options(values, data_type, &CastOptions { safe: false, ..CastOptions::default() })
}
