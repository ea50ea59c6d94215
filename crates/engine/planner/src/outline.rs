//! Describes the operators of a plan in bounded space. This runs for every query, so it must stay cheap.

use std::fmt::{self, Write};

use datafusion::physical_plan::{DisplayFormatType, ExecutionPlan};
use overlay_core::api::snapshot::PlanOperator;
use overlay_engine::execution::leaf::OverlayScanExec;

/// The maximum number of operators in an outline.
const OPERATORS_MAX: usize = 64;
/// The maximum length of an operator's description.
const DESCRIPTION_BYTES_MAX: usize = 300;

/// Returns the first operators of `plan` in pre-order.
pub(crate) fn outline(plan: &dyn ExecutionPlan) -> Vec<PlanOperator> {
    let mut operators = Vec::new();
    let mut pending = vec![(0, plan)];
    while operators.len() < OPERATORS_MAX
        && let Some((depth, plan)) = pending.pop()
    {
        let description = fmt::from_fn(|f| match plan.downcast_ref::<OverlayScanExec>() {
            // The full description assigns every partition to a node.
            Some(leaf) => leaf.fmt_scan(f),
            None => plan.fmt_as(DisplayFormatType::Default, f),
        });
        let mut text = TruncatedText::default();
        if write!(text, "{description}").is_err() {
            text.0.push('…');
        }
        let (operator, details) = text.0.split_once(": ").unwrap_or((&text.0, ""));
        operators.push(PlanOperator { depth, operator: operator.to_owned(), details: details.to_owned() });
        pending.extend(plan.children().into_iter().rev().map(|child| (depth + 1, &**child)));
    }
    operators
}

/// A writer that fails once it is full, which stops the formatting of a long description.
#[derive(Default)]
struct TruncatedText(String);

impl Write for TruncatedText {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let end = text.floor_char_boundary(DESCRIPTION_BYTES_MAX - self.0.len());
        self.0.push_str(&text[..end]);
        if end == text.len() { Ok(()) } else { Err(fmt::Error) }
    }
}
