//! 64-bit integer operators that fail on overflow.
//!
//! They are implemented as functions so that they can be serialized by name and evaluated on the scanning nodes. Column
//! names show them as the operators that they replace.

use std::sync::{Arc, LazyLock};

use arrow::array::{ArrayRef, AsArray};
use arrow::compute::try_binary;
use arrow::datatypes::{DataType, Int64Type};
use arrow::error::ArrowError;
use datafusion::common::Result;
use datafusion::logical_expr::{Operator, ScalarUDF};

use crate::strict::{self, Notation};

/// An integer operator with overflow checking.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum CheckedOperator {
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
    ShiftLeft,
}

/// Each operator with its SQL form and the name of its function, in the order of the variants.
const ALL: [(CheckedOperator, Operator, &str); 6] = [
    (CheckedOperator::Add, Operator::Plus, "exact_add"),
    (CheckedOperator::Subtract, Operator::Minus, "exact_subtract"),
    (CheckedOperator::Multiply, Operator::Multiply, "exact_multiply"),
    (CheckedOperator::Divide, Operator::Divide, "exact_divide"),
    (CheckedOperator::Modulo, Operator::Modulo, "exact_modulo"),
    (CheckedOperator::ShiftLeft, Operator::BitwiseShiftLeft, "exact_shift_left"),
];

static FUNCTIONS: LazyLock<[Arc<ScalarUDF>; 6]> = LazyLock::new(|| {
    ALL.map(|(checked, operator, name)| {
        let notation = Notation::Infix(operator);
        let arg_types = Some([DataType::Int64, DataType::Int64]);
        strict::function(name, notation, arg_types, |_| DataType::Int64, move |args| checked.apply(args))
    })
});

/// Returns the functions, for registration in a session.
pub fn functions() -> impl Iterator<Item = Arc<ScalarUDF>> {
    FUNCTIONS.iter().cloned()
}

impl CheckedOperator {
    /// Returns the checked version of `operator`, or `None` if it cannot overflow.
    pub fn from_operator(operator: Operator) -> Option<CheckedOperator> {
        ALL.into_iter().find_map(|(checked, unchecked, _)| (unchecked == operator).then_some(checked))
    }

    pub fn operator(self) -> Operator {
        ALL[self as usize].1
    }

    pub fn function(self) -> Arc<ScalarUDF> {
        Arc::clone(&FUNCTIONS[self as usize])
    }

    fn apply(self, args: [&ArrayRef; 2]) -> Result<ArrayRef> {
        let [left, right] = args.map(|values| values.as_primitive::<Int64Type>());
        let results = try_binary::<_, _, _, Int64Type>(left, right, |left, right| {
            let overflow = || format!("integer overflow: {left} {} {right}", self.operator());
            self.compute(left, right).ok_or_else(|| ArrowError::ArithmeticOverflow(overflow()))
        });
        Ok(Arc::new(results?))
    }

    /// Returns the result, or `None` if it does not fit in 64 bits.
    fn compute(self, left: i64, right: i64) -> Option<i64> {
        match self {
            CheckedOperator::Add => left.checked_add(right),
            CheckedOperator::Subtract => left.checked_sub(right),
            CheckedOperator::Multiply => left.checked_mul(right),
            CheckedOperator::Divide => left.checked_div(right),
            CheckedOperator::Modulo => left.checked_rem(right),
            CheckedOperator::ShiftLeft if left == 0 => Some(0),
            CheckedOperator::ShiftLeft => match u32::try_from(right) {
                Ok(bits) if bits < 63 => left.checked_mul(1 << bits),
                _ => None,
            },
        }
    }
}
