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
//! - `float_sums` gives the same sums for rows that are grouped on the Leader.
//! - [`exact_float_sum`] sums measurements so that the result does not depend on the order or number of zones.

pub mod exact_float_sum;
pub(crate) mod float_sums;
pub mod merge;

use std::sync::Arc;

use arrow::array::{Array, Int64Array};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow::error::ArrowError;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{
    BinaryExpr, CaseExpr, CastExpr, Column, InListExpr, IsNotNullExpr, IsNullExpr, Literal, NegativeExpr, NotExpr,
};
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use overlay_columnar::ordered;
use overlay_core::table::dictionary_type;
use overlay_functions::moments::Moments;
use overlay_sql::walk::Walk;

use crate::lookup::{Lookup, STRING_BYTES_MAX};
use crate::wire_predicate::{WIRE_BYTES_MAX, decode, encode};

/// The maximum number of keys and states combined. It allows two for each of 64 declared values. Above the limit, the
/// planner transfers rows instead.
const KEYS_AND_STATES_MAX: usize = 160;

/// The maximum number of nodes in one expression, which is evaluated on a whole zone without yielding. Above the limit,
/// the planner transfers rows instead.
const EXPRESSION_NODES_MAX: usize = 64;

/// The functions that scanning nodes evaluate in a partial aggregate. Each takes about as long as reading its arguments.
const SUPPORTED_FUNCTIONS: &str = "date_trunc date_part date_bin time_bucket timezone add_interval in_microseconds \
    exact_add exact_subtract exact_multiply exact_divide exact_modulo positive_zero nearest_whole abs floor ceil round \
    trunc signum sqrt ln log10 exp power sin cos radians greatest least nullif distance_km width_bucket \
    character_length octet_length";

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
    /// The central moments of one or two floats, for functions such as `stddev` and `corr`.
    Moments,
}

/// A serialized expression over the table's columns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WireExpression(pub Vec<u8>);

/// A partial state to compute, with its arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartialState {
    pub kind: StateKind,
    /// The aggregated expressions: none to count rows, one or two for moments, and otherwise one.
    pub arguments: Vec<WireExpression>,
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
#[derive(Debug, Clone, PartialEq)]
pub struct BoundState {
    pub kind: StateKind,
    pub arguments: Vec<Arc<dyn PhysicalExpr>>,
    /// Whether the first argument is a float. Other types are read as integers.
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
        let arguments = self.states.iter().flat_map(|state| &state.arguments);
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
            let arguments = state.arguments.iter().map(decode_expression).collect::<Result<Vec<_>>>()?;
            if !are_supported_arguments(state.kind, &arguments, table) {
                let arguments: Vec<String> = arguments.iter().map(ToString::to_string).collect();
                return Err(invalid_aggregate(format!(
                    "{:?} of ({}) is not supported",
                    state.kind,
                    arguments.join(", ")
                )));
            }
            let is_float = arguments.first().is_some_and(|argument| is_float(argument, table));
            Ok(BoundState { kind: state.kind, arguments, is_float })
        });
        let states = states.collect::<Result<Vec<_>>>()?;
        let schema = state_schema(&keys, &states, table)?;
        Ok(BoundAggregate { keys, extra_keys: self.extra_keys, states, schema })
    }
}

fn invalid_aggregate(reason: String) -> DataFusionError {
    DataFusionError::Plan(format!("invalid partial aggregate: {reason}"))
}

/// Returns whether scanning nodes can group by `expr`: a string that is stored or chosen among constants, or a numeric,
/// temporal or Boolean expression.
pub fn is_supported_key(expr: &Arc<dyn PhysicalExpr>, table: &Schema) -> bool {
    let is_string = || matches!(expr.data_type(table), Ok(DataType::Dictionary(..) | DataType::Utf8));
    is_cheap_row_expression(expr, table)
        && (is_string() && !expr.is::<ScalarFunctionExpr>() || is_int_encodable(expr, table))
}

/// Returns whether scanning nodes can compute a state from these arguments.
pub fn are_supported_arguments(kind: StateKind, arguments: &[Arc<dyn PhysicalExpr>], table: &Schema) -> bool {
    arguments.iter().all(|argument| is_cheap_row_expression(argument, table))
        && match (kind, arguments) {
            (StateKind::Count, []) => true,
            (StateKind::Moments, _) => {
                matches!(arguments.len(), 1 | 2) && arguments.iter().all(|it| is_float(it, table))
            }
            (StateKind::Sum, [argument]) if matches!(argument.data_type(table), Ok(DataType::Decimal128(..))) => true,
            (_, [argument]) => is_int_encodable(argument, table),
            _ => false,
        }
}

fn is_float(expr: &Arc<dyn PhysicalExpr>, table: &Schema) -> bool {
    expr.data_type(table).is_ok_and(|data_type| data_type == DataType::Float64)
}

/// Returns whether [`encode_as_integers`] supports the type of `expr`.
fn is_int_encodable(expr: &Arc<dyn PhysicalExpr>, table: &Schema) -> bool {
    expr.data_type(table).is_ok_and(|data_type| ordered::always_has_keys(&data_type))
}

/// Returns whether `expr` is small enough to be evaluated on a whole zone without yielding.
pub fn has_few_nodes(expr: &Arc<dyn PhysicalExpr>) -> bool {
    has_at_most(EXPRESSION_NODES_MAX, expr)
}

/// Returns whether `expr` has at most `nodes_max` nodes. Visits no more than that, however often its parts are shared.
pub(crate) fn has_at_most(nodes_max: usize, expr: &Arc<dyn PhysicalExpr>) -> bool {
    let mut node_count = 0;
    let has_many = expr.exists(|_| {
        node_count += 1;
        Ok(node_count > nodes_max)
    });
    has_many.is_ok_and(|has_many| !has_many)
}

/// Returns whether `expr` reads at least one column, is deterministic, and consists only of operations that cost about
/// as much as a comparison.
pub fn is_cheap_row_expression(expr: &Arc<dyn PhysicalExpr>, table: &Schema) -> bool {
    has_few_nodes(expr)
        && expr.exists(|node| Ok(node.is::<Column>())).unwrap_or(false)
        && !expr.exists(|node| Ok(!is_cheap_operation(node, table))).unwrap_or(true)
}

fn is_cheap_operation(node: &Arc<dyn PhysicalExpr>, table: &Schema) -> bool {
    if let Some(call) = node.downcast_ref::<ScalarFunctionExpr>() {
        return SUPPORTED_FUNCTIONS.split_whitespace().any(|name| name == call.name());
    }
    let is_value = node.is::<Column>() || node.is::<Literal>() || node.is::<Lookup>();
    let is_comparison = node.downcast_ref::<BinaryExpr>().is_some_and(|binary| is_cheap_operator(*binary.op()))
        || node.is::<InListExpr>()
        || node.is::<IsNullExpr>()
        || node.is::<IsNotNullExpr>()
        || node.is::<NotExpr>();
    let is_conversion = node.is::<CaseExpr>() || node.is::<CastExpr>() || node.is::<NegativeExpr>();
    let has_fixed_width = || node.data_type(table).is_ok_and(|data_type| ordered::is_ordered(&data_type));
    is_value || (is_comparison || is_conversion) && (has_fixed_width() || is_short_string(node))
}

/// Returns whether an expression only passes on short strings that it contains. Other strings may be compared, but never
/// computed.
fn is_short_string(expr: &Arc<dyn PhysicalExpr>) -> bool {
    if let Some(case) = expr.downcast_ref::<CaseExpr>() {
        return case.when_then_expr().iter().map(|(_, result)| result).chain(case.else_expr()).all(is_short_string);
    }
    if let Some(cast) = expr.downcast_ref::<CastExpr>() {
        return (cast.cast_type().is_string() || *cast.cast_type() == dictionary_type())
            && is_short_string(cast.expr());
    }
    let constant = expr.downcast_ref::<Literal>().and_then(|literal| literal.value().try_as_str());
    expr.is::<Lookup>() || constant.is_some_and(|string| string.map_or(0, str::len) <= STRING_BYTES_MAX)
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
        StateKind::Moments => {
            Moments::state_names(state.arguments.len()).iter().map(|name| (*name, DataType::Float64)).collect()
        }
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
        fields.extend(columns.map(|(name, data_type)| Field::new(format!("{name}_{index}"), data_type, true)));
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
