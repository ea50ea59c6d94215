//! A condition on its way to those who evaluate it.
//!
//! Where reader and holder are one node, plain comparisons stay as they were planned: to write and read them again
//! would take as long as to look at a zone. Everything else is written down at once, so that every node, this one too,
//! evaluates it with the functions that it has by those names: the planner puts others in their place, which know none
//! of our bounds.

use std::sync::{Arc, OnceLock};

use arrow::datatypes::{DataType, Schema};
use datafusion::common::plan_err;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr, Literal, TryCastExpr};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use datafusion_proto::physical_plan::DefaultPhysicalExtensionCodec;
use datafusion_proto::physical_plan::from_proto::parse_physical_expr;
use datafusion_proto::physical_plan::to_proto::serialize_physical_expr;
use datafusion_proto::protobuf::PhysicalExprNode;
use prost::Message;

use crate::range_predicate::RangePredicate;

/// A DataFusion physical expression over the whole table, or none: then every row is wanted.
#[derive(Debug, Clone, Default)]
pub struct WirePredicate(Option<Arc<Forms>>);

/// At least one of the two is there.
#[derive(Debug, Default)]
struct Forms {
    planned: Option<Arc<dyn PhysicalExpr>>,
    /// In its protobuf form.
    encoded: OnceLock<Vec<u8>>,
}

impl WirePredicate {
    /// As it was planned, over a table of this schema. Fails if it cannot be sent.
    pub fn planned(predicate: Option<&Arc<dyn PhysicalExpr>>, schema: &Schema) -> Result<WirePredicate> {
        let Some(predicate) = predicate else { return Ok(WirePredicate(None)) };
        let forms = match RangePredicate::of(predicate, schema) {
            Some(_) => Forms { planned: Some(Arc::clone(predicate)), encoded: OnceLock::new() },
            None => Forms { planned: None, encoded: encode(predicate)?.into() },
        };
        Ok(WirePredicate(Some(Arc::new(forms))))
    }

    /// As it came; no bytes are no predicate.
    pub fn received(bytes: Vec<u8>) -> WirePredicate {
        let forms = Forms { planned: None, encoded: bytes.into() };
        WirePredicate((forms.encoded.get().is_some_and(|bytes| !bytes.is_empty())).then(|| Arc::new(forms)))
    }

    /// As it is sent.
    pub fn encoded(&self) -> Result<&[u8]> {
        let Some(forms) = &self.0 else { return Ok(&[]) };
        if let (None, Some(planned)) = (forms.encoded.get(), &forms.planned) {
            // Another thread may have been as quick: both wrote the same.
            let _ = forms.encoded.set(encode(planned)?);
        }
        Ok(forms.encoded.get().map_or(&[], Vec::as_slice))
    }

    /// As it is evaluated. Fails on damaged bytes, on a function that `functions` does not have, on columns that
    /// `schema` does not have, and on what no statement may have.
    pub fn to_expression(&self, functions: &TaskContext, schema: &Schema) -> Result<Option<Arc<dyn PhysicalExpr>>> {
        match self.0.as_deref() {
            None => Ok(None),
            Some(Forms { planned: Some(planned), .. }) => Ok(Some(Arc::clone(planned))),
            Some(_) => decode(self.encoded()?, functions, schema).map(Some),
        }
    }
}

/// The predicate in the form that crosses the wire.
pub fn encode(predicate: &Arc<dyn PhysicalExpr>) -> Result<Vec<u8>> {
    let node = serialize_physical_expr(predicate, &DefaultPhysicalExtensionCodec {})?;
    Ok(node.encode_to_vec())
}

/// The predicate back from the wire; see [`WirePredicate::to_expression`].
pub fn decode(bytes: &[u8], functions: &TaskContext, schema: &Schema) -> Result<Arc<dyn PhysicalExpr>> {
    let node = PhysicalExprNode::decode(bytes)
        .map_err(|error| DataFusionError::Plan(format!("a predicate cannot be decoded: {error}")))?;
    let expr = parse_physical_expr(&node, functions, schema, &DefaultPhysicalExtensionCodec {})?;
    expr.apply(|part| match costly(part) {
        Some(what) => plan_err!("a holder evaluates no {what}"),
        None => Ok(TreeNodeRecursion::Continue),
    })?;
    Ok(expr)
}

/// What the Leader lets into no statement, because it takes much for little. A holder does not rely on that.
fn costly(part: &Arc<dyn PhysicalExpr>) -> Option<&'static str> {
    let pattern = match (part.downcast_ref::<BinaryExpr>(), part.downcast_ref::<ScalarFunctionExpr>()) {
        (Some(binary), _) if is_regex(*binary.op()) => Some(binary.right()),
        (_, Some(call)) if call.name().starts_with("regexp_") => call.args().get(1),
        _ => None,
    };
    if pattern.is_some_and(|pattern| !collect_columns(pattern).is_empty()) {
        return Some("regular expression that is not constant");
    }
    let made = (part.downcast_ref::<CastExpr>().map(|cast| cast.cast_type().clone()))
        .or_else(|| part.downcast_ref::<TryCastExpr>().map(|cast| cast.cast_type().clone()))
        .or_else(|| part.downcast_ref::<Literal>().map(|literal| literal.value().data_type()));
    made.is_some_and(|data_type| has_fixed_size(&data_type)).then_some("type of a fixed size")
}

/// Whether an operator matches a regular expression.
pub fn is_regex(op: Operator) -> bool {
    use Operator::{RegexIMatch, RegexMatch, RegexNotIMatch, RegexNotMatch};
    matches!(op, RegexMatch | RegexIMatch | RegexNotMatch | RegexNotIMatch)
}

/// Whether a value of the type takes so much as the type says, however little is in it.
pub fn has_fixed_size(data_type: &DataType) -> bool {
    match data_type {
        DataType::FixedSizeBinary(_) | DataType::FixedSizeList(..) => true,
        DataType::List(inner) | DataType::LargeList(inner) => has_fixed_size(inner.data_type()),
        _ => false,
    }
}
