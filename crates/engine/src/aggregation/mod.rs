//! Two-phase aggregation: scanning nodes return partial aggregates instead of rows, and the Leader merges them.
//!
//! A query such as `SELECT parameter, avg(concentration) ... GROUP BY parameter` does not need to transfer rows. Each
//! zone yields one row per group, its *partial state*, which consists of the key values and the numbers from which the
//! aggregates are computed. Partial states use the same exchange as ordinary rows: each zone is accepted exactly once
//! and in full, from any node, and missing zones are requested again. Coverage, failover, time slicing and cancellation
//! therefore apply unchanged.
//!
//! [`PartialAggregate`] is the request that scanning nodes evaluate in [`crate::scan::zone_groups`].
//!
//! - [`merge`] combines the groups of all zones.
//! - [`exact_float_sum`] sums measurements so that the result does not depend on the order or number of zones.

pub mod exact_float_sum;
pub mod merge;

use std::sync::Arc;

use arrow::array::{Array, Int64Array};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow::error::ArrowError;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{
    BinaryExpr, CaseExpr, CastExpr, Column, InListExpr, IsNotNullExpr, IsNullExpr, Literal, NegativeExpr, NotExpr,
};
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use overlay_columnar::ordered;
use overlay_core::table::dictionary_type;
use overlay_sql::walk::Walk;

use crate::wire_predicate::{decode, encode};

/// The maximum number of keys and states combined. Hand-written statements have only a few. Above the limit, the
/// planner transfers rows instead.
const KEYS_AND_STATES_MAX: usize = 64;

/// The maximum encoded size of the keys and arguments, equal to the size limit of a statement. Only constants can be
/// long.
const WIRE_BYTES_MAX: usize = 64 << 10;

/// The maximum number of nodes in one expression, which is evaluated on a whole zone without yielding. Above the limit,
/// the planner transfers rows instead.
const EXPRESSION_NODES_MAX: usize = 64;

/// The functions that scanning nodes evaluate in a partial aggregate. Each takes roughly constant time per value.
const SUPPORTED_FUNCTIONS: [&str; 14] = [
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

/// The kind of a partial state. Several aggregate functions may share one kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StateKind {
    /// The number of rows, or of non-NULL argument values, in one column.
    Count,
    /// The count and sum of the values, for `sum` and `avg`.
    Sum,
    /// The minimum value.
    Min,
    /// The maximum value.
    Max,
}

/// A serialized expression over the table's columns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WireExpression(pub Vec<u8>);

/// A partial state to compute, with its argument.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartialState {
    pub kind: StateKind,
    /// The aggregated expression, or `None` to count rows.
    pub argument: Option<WireExpression>,
}

/// An aggregation that scanning nodes apply to each zone instead of returning its rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartialAggregate {
    /// The grouping keys. If there are none, all rows form one group.
    pub keys: Vec<WireExpression>,
    /// The number of trailing `keys` that come from aggregates such as `count(DISTINCT x)` instead of from `GROUP BY`.
    ///
    /// Only the distinct values of each such key matter, not their combinations. For two such keys `x` and `y`, a node
    /// may therefore return the groups `(x, NULL)` and `(NULL, y)` instead of `(x, y)`. Each row must still be counted
    /// in the states of only one group.
    pub extra_keys: usize,
    pub states: Vec<PartialState>,
}

/// A [`PartialAggregate`] that has been decoded, validated and typed.
#[derive(Debug)]
pub struct BoundAggregate {
    pub keys: Vec<Arc<dyn PhysicalExpr>>,
    /// The number of trailing `keys` that come from aggregates such as `count(DISTINCT x)`.
    pub extra_keys: usize,
    pub states: Vec<BoundState>,
    /// The output schema. Each row is one group: its keys, followed by its state columns.
    pub schema: SchemaRef,
}

/// A [`PartialState`] that has been decoded, validated and typed.
#[derive(Debug)]
pub struct BoundState {
    pub kind: StateKind,
    pub argument: Option<Arc<dyn PhysicalExpr>>,
    /// Whether the argument is a float. Other types are read as integers.
    pub is_float: bool,
}

impl BoundState {
    /// Returns the number of columns that the state occupies.
    pub fn width(&self) -> usize {
        state_fields(self).len()
    }
}

impl WireExpression {
    /// Serializes `expr`. Fails if the expression has no wire format.
    pub fn new(expr: &Arc<dyn PhysicalExpr>) -> Result<WireExpression> {
        encode(expr).map(WireExpression)
    }
}

impl PartialAggregate {
    /// Decodes the aggregate and validates it against the `table` schema. Expensive expressions are rejected regardless
    /// of the sender.
    ///
    /// # Errors
    /// Fails if an expression is corrupt, or if the planner would not have pushed the aggregate down.
    pub fn bind(&self, functions: &TaskContext, table: &Schema) -> Result<BoundAggregate> {
        if self.keys.len() + self.states.len() > KEYS_AND_STATES_MAX {
            return Err(invalid_aggregate(format!("it has more than {KEYS_AND_STATES_MAX} keys and states")));
        }
        let arguments = self.states.iter().filter_map(|state| state.argument.as_ref());
        let bytes: usize = self.keys.iter().chain(arguments).map(|expr| expr.0.len()).sum();
        if bytes > WIRE_BYTES_MAX {
            return Err(invalid_aggregate(format!("its size of {bytes} bytes exceeds the limit of {WIRE_BYTES_MAX}")));
        }
        if self.extra_keys > self.keys.len() {
            let extra_keys = self.extra_keys;
            let keys = self.keys.len();
            return Err(invalid_aggregate(format!("it declares {extra_keys} extra keys but has only {keys} keys")));
        }
        let decode_expression = |expr: &WireExpression| decode(&expr.0, functions, table);
        let keys = self.keys.iter().map(decode_expression).collect::<Result<Vec<_>>>()?;
        if let Some(key) = keys.iter().find(|key| !is_supported_key(key, table)) {
            return Err(invalid_aggregate(format!("{key} is not supported as a group key")));
        }
        let states = self.states.iter().map(|state| {
            let argument = state.argument.as_ref().map(decode_expression).transpose()?;
            let is_supported = match (&argument, state.kind) {
                (None, kind) => kind == StateKind::Count,
                (Some(argument), _) => is_supported_argument(argument, table),
            };
            if !is_supported {
                return Err(invalid_aggregate(format!("{:?} of {argument:?} is not supported", state.kind)));
            }
            let is_float = argument.as_ref().is_some_and(|argument| is_float(argument, table));
            Ok(BoundState { kind: state.kind, argument, is_float })
        });
        let states = states.collect::<Result<Vec<_>>>()?;
        let schema = state_schema(&keys, &states, table)?;
        Ok(BoundAggregate { keys, extra_keys: self.extra_keys, states, schema })
    }
}

fn invalid_aggregate(reason: String) -> DataFusionError {
    DataFusionError::Plan(format!("invalid partial aggregate: {reason}"))
}

/// Returns whether scanning nodes can group by `expr`: an unmodified string column, or a numeric, temporal or Boolean
/// expression.
pub fn is_supported_key(expr: &Arc<dyn PhysicalExpr>, table: &Schema) -> bool {
    let is_string =
        expr.data_type(table).is_ok_and(|data_type| matches!(data_type, DataType::Dictionary(..) | DataType::Utf8));
    is_cheap_row_expression(expr, table) && (is_string && expr.is::<Column>() || is_int_encodable(expr, table))
}

/// Returns whether scanning nodes can aggregate `expr`.
pub fn is_supported_argument(expr: &Arc<dyn PhysicalExpr>, table: &Schema) -> bool {
    is_cheap_row_expression(expr, table) && is_int_encodable(expr, table)
}

fn is_float(expr: &Arc<dyn PhysicalExpr>, table: &Schema) -> bool {
    expr.data_type(table).is_ok_and(|data_type| data_type == DataType::Float64)
}

/// Returns whether [`encode_as_integers`] supports the type of `expr`.
fn is_int_encodable(expr: &Arc<dyn PhysicalExpr>, table: &Schema) -> bool {
    expr.data_type(table).is_ok_and(|data_type| ordered::always_has_keys(&data_type))
}

/// Returns whether `expr` reads at least one column, is deterministic, and consists only of operations that cost about
/// as much as a comparison.
pub(crate) fn is_cheap_row_expression(expr: &Arc<dyn PhysicalExpr>, table: &Schema) -> bool {
    let mut is_cheap = true;
    let mut has_column = false;
    let mut node_count = 0;
    let traversal = expr.apply(|node| {
        has_column |= node.is::<Column>();
        node_count += 1;
        is_cheap &= node_count <= EXPRESSION_NODES_MAX;
        is_cheap &= match node.downcast_ref::<ScalarFunctionExpr>() {
            Some(call) => SUPPORTED_FUNCTIONS.contains(&call.name()),
            None => {
                let is_value = node.is::<Column>() || node.is::<Literal>();
                let is_comparison =
                    node.downcast_ref::<BinaryExpr>().is_some_and(|binary| is_cheap_operator(*binary.op()))
                        || node.is::<InListExpr>()
                        || node.is::<IsNullExpr>()
                        || node.is::<IsNotNullExpr>()
                        || node.is::<NotExpr>();
                // Strings may be compared but never computed.
                let is_conversion = node.is::<CaseExpr>() || node.is::<CastExpr>() || node.is::<NegativeExpr>();
                is_value || (is_comparison || is_conversion) && is_int_encodable(node, table)
            }
        };
        Ok(if is_cheap { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop })
    });
    traversal.is_ok() && is_cheap && has_column
}

/// Returns whether `operator` is a comparison or a logical or arithmetic operator. Regular expression matches are not.
fn is_cheap_operator(operator: Operator) -> bool {
    use Operator::{And, Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq, Or};
    let is_comparison = matches!(operator, Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom);
    is_comparison || matches!(operator, And | Or) || operator.is_numerical_operators()
}

/// Returns the names and types of a state's columns. A 128-bit sum is split into `high` and `low`. `beyond` is the sum
/// of the floats outside the range that can be summed exactly.
fn state_fields(state: &BoundState) -> Vec<(&'static str, DataType)> {
    let integer = |name| (name, DataType::Int64);
    match state.kind {
        StateKind::Count => vec![integer("count")],
        StateKind::Sum if state.is_float => {
            vec![integer("count"), integer("high"), integer("low"), ("beyond", DataType::Float64)]
        }
        StateKind::Sum => vec![integer("count"), integer("high"), integer("low")],
        StateKind::Min => vec![integer("min")],
        StateKind::Max => vec![integer("max")],
    }
}

fn state_schema(keys: &[Arc<dyn PhysicalExpr>], states: &[BoundState], table: &Schema) -> Result<SchemaRef> {
    let mut fields = Vec::new();
    for (index, key) in keys.iter().enumerate() {
        let data_type = match key.data_type(table)? {
            dictionary @ DataType::Dictionary(..) => dictionary,
            DataType::Utf8 => dictionary_type(),
            _ => DataType::Int64,
        };
        fields.push(Field::new(format!("key{index}"), data_type, true));
    }
    for (index, state) in states.iter().enumerate() {
        let columns = state_fields(state).into_iter();
        fields.extend(columns.map(|(name, data_type)| Field::new(format!("{name}{index}"), data_type, true)));
    }
    Ok(Arc::new(Schema::new(fields)))
}

/// Encodes numeric, temporal and Boolean values as integers, preserving order and equality.
///
/// # Errors
/// Fails if the type has no such encoding.
pub fn encode_as_integers(values: &dyn Array) -> Result<Int64Array, ArrowError> {
    let unsupported = || ArrowError::CastError(format!("cannot aggregate values of type {}", values.data_type()));
    ordered::keys(values).ok_or_else(unsupported)
}
