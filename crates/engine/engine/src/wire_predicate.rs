//! Serialization of predicates for the nodes that evaluate them.
//!
//! A range predicate that is scanned on the planning node is used as planned, because encoding and decoding it would
//! take as long as scanning a zone. Every other predicate is encoded immediately. Every node, including this one, then
//! resolves its functions by name from its own registry. This matters because the planner substitutes function
//! implementations that do not enforce our limits.

use std::sync::{Arc, OnceLock};

use arrow::datatypes::Schema;
use datafusion::common::plan_err;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr, Literal, TryCastExpr};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr, conjunction_opt};
use datafusion::physical_expr_common::physical_expr::proto_decode::PhysicalExprDecodeCtx;
use datafusion::physical_expr_common::physical_expr::proto_encode::PhysicalExprEncodeCtx;
use datafusion::physical_plan::ExecutionPlan;
use datafusion_proto::physical_plan::from_proto::parse_physical_expr;
use datafusion_proto::physical_plan::to_proto::serialize_physical_expr;
use datafusion_proto::physical_plan::{PhysicalExtensionCodec, PhysicalProtoConverterExtension};
use datafusion_proto::protobuf::PhysicalExprNode;
use overlay_sql::policy::{has_fixed_size, is_regex};
use overlay_sql::walk::Walk;
use prost::Message;

use crate::lookup::Lookup;
use crate::range_predicate::RangePredicate;

/// The maximum encoded size of a condition that the planner adds to a scan, and of a scan's keys and arguments together.
/// Only constants and the tables of lookups can be long. It is a quarter of a message between nodes.
pub const WIRE_BYTES_MAX: usize = 4 << 20;

/// An optional DataFusion physical expression over the table's schema. Without one, every row matches.
#[derive(Debug, Clone, Default)]
pub struct WirePredicate {
    sent: Option<Arc<Representations>>,
    /// Further conditions that only save work, and are not serialized.
    local: Vec<Arc<dyn PhysicalExpr>>,
    /// If present, this node may skip the zones in which no row matches one of these. They are not serialized either.
    pub(crate) needed_ranges: Option<Arc<[RangePredicate]>>,
}

/// The planned and encoded representations of a predicate. At least one is present.
#[derive(Debug, Default)]
struct Representations {
    planned: Option<Arc<dyn PhysicalExpr>>,
    /// The protobuf encoding.
    encoded: OnceLock<Vec<u8>>,
}

impl WirePredicate {
    /// Wraps a planned predicate over a table with this schema. Fails if it cannot be serialized.
    pub fn from_expression(predicate: Option<&Arc<dyn PhysicalExpr>>, schema: &Schema) -> Result<WirePredicate> {
        let Some(predicate) = predicate else { return Ok(WirePredicate::default()) };
        let representations = match RangePredicate::from_expr(predicate, schema) {
            Some(_) => Representations { planned: Some(Arc::clone(predicate)), encoded: OnceLock::new() },
            None => Representations { planned: None, encoded: encode(predicate)?.into() },
        };
        Ok(WirePredicate { sent: Some(Arc::new(representations)), ..WirePredicate::default() })
    }

    /// Adds conditions that only this node evaluates. The reader must be indifferent to the rows that they exclude.
    pub fn with_local_conditions(self, local: Vec<Arc<dyn PhysicalExpr>>) -> WirePredicate {
        WirePredicate { local, ..self }
    }

    /// States that the reader is indifferent to the rows that match none of `needed_ranges`.
    pub(crate) fn with_needed_ranges(self, needed_ranges: Option<Arc<[RangePredicate]>>) -> WirePredicate {
        WirePredicate { needed_ranges, ..self }
    }

    /// Wraps a received predicate. Empty `bytes` mean that there is no predicate.
    pub fn from_bytes(bytes: Vec<u8>) -> WirePredicate {
        let sent = (!bytes.is_empty()).then(|| Arc::new(Representations { planned: None, encoded: bytes.into() }));
        WirePredicate { sent, ..WirePredicate::default() }
    }

    /// Returns the protobuf encoding, computing it on first use.
    pub fn encoded(&self) -> Result<&[u8]> {
        let Some(representations) = &self.sent else { return Ok(&[]) };
        if let (None, Some(planned)) = (representations.encoded.get(), &representations.planned) {
            // Losing a race with another thread is harmless, because both computed identical bytes.
            let _ = representations.encoded.set(encode(planned)?);
        }
        Ok(representations.encoded.get().map_or(&[], Vec::as_slice))
    }

    /// Returns the expression to evaluate.
    ///
    /// # Errors
    /// Fails if the encoding is corrupt, if it refers to a function or column that is missing from `functions` or
    /// `schema`, or if it uses a construct that statements may not contain.
    pub fn to_expression(&self, functions: &TaskContext, schema: &Schema) -> Result<Option<Arc<dyn PhysicalExpr>>> {
        let sent = match self.sent.as_deref() {
            None => None,
            Some(Representations { planned: Some(planned), .. }) => Some(Arc::clone(planned)),
            Some(_) => Some(decode(self.encoded()?, functions, schema)?),
        };
        Ok(conjunction_opt(sent.into_iter().chain(self.local.iter().cloned())))
    }
}

/// Encodes a predicate as protobuf.
pub fn encode(predicate: &Arc<dyn PhysicalExpr>) -> Result<Vec<u8>> {
    let node = serialize_physical_expr(predicate, &LookupCodec)?;
    Ok(node.encode_to_vec())
}

/// Decodes and validates a predicate; see [`WirePredicate::to_expression`].
pub fn decode(bytes: &[u8], functions: &TaskContext, schema: &Schema) -> Result<Arc<dyn PhysicalExpr>> {
    let node = PhysicalExprNode::decode(bytes)
        .map_err(|error| DataFusionError::Plan(format!("could not decode predicate: {error}")))?;
    let expr = parse_physical_expr(&node, functions, schema, &LookupCodec)?;
    check(&expr, "a scan predicate")?;
    Ok(expr)
}

/// Serializes a [`Lookup`], whose children are all of its content.
#[derive(Debug)]
struct LookupCodec;

impl PhysicalExtensionCodec for LookupCodec {
    fn try_encode_expr(
        &self,
        expr: &Arc<dyn PhysicalExpr>,
        _: &mut Vec<u8>,
        _: &PhysicalExprEncodeCtx<'_>,
    ) -> Result<()> {
        if expr.is::<Lookup>() { Ok(()) } else { plan_err!("{expr} cannot be sent to other nodes") }
    }

    fn try_decode_expr(
        &self,
        _: &[u8],
        children: &[Arc<dyn PhysicalExpr>],
        _: &PhysicalExprDecodeCtx<'_>,
    ) -> Result<Arc<dyn PhysicalExpr>> {
        Ok(Arc::new(Lookup::from_children(children.to_vec())?))
    }

    fn try_encode(
        &self,
        _: Arc<dyn ExecutionPlan>,
        _: &mut Vec<u8>,
        _: &dyn PhysicalProtoConverterExtension,
    ) -> Result<()> {
        plan_err!("a predicate cannot contain a plan")
    }

    fn try_decode(
        &self,
        _: &[u8],
        _: &[Arc<dyn ExecutionPlan>],
        _: &TaskContext,
        _: &dyn PhysicalProtoConverterExtension,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        plan_err!("a predicate cannot contain a plan")
    }
}

/// Fails if an expression from another node uses a construct that statements may not contain. `place` is for the message.
pub fn check(expr: &Arc<dyn PhysicalExpr>, place: &str) -> Result<TreeNodeRecursion> {
    expr.apply(|part| match forbidden_construct(part) {
        Some(construct) => plan_err!("{construct} is not allowed in {place}"),
        None => Ok(TreeNodeRecursion::Continue),
    })
}

/// Describes the expression if it is too expensive to allow. The Leader already rejects such statements, but a scanning
/// node does not rely on that.
fn forbidden_construct(expr: &Arc<dyn PhysicalExpr>) -> Option<&'static str> {
    let pattern = match (expr.downcast_ref::<BinaryExpr>(), expr.downcast_ref::<ScalarFunctionExpr>()) {
        (Some(binary), _) if is_regex(*binary.op()) => Some(binary.right()),
        (_, Some(call)) if call.name().starts_with("regexp_") => call.args().get(1),
        _ => None,
    };
    if pattern.is_some_and(|pattern| !collect_columns(pattern).is_empty()) {
        return Some("a non-constant regular expression");
    }
    let result_type = (expr.downcast_ref::<CastExpr>().map(|cast| cast.cast_type().clone()))
        .or_else(|| expr.downcast_ref::<TryCastExpr>().map(|cast| cast.cast_type().clone()))
        .or_else(|| expr.downcast_ref::<Literal>().map(|literal| literal.value().data_type()));
    result_type.is_some_and(|data_type| has_fixed_size(&data_type)).then_some("a fixed-size type")
}
