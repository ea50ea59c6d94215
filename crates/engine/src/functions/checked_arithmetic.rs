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

use super::strict::{self, Notation};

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

const ALL: [CheckedOperator; 6] = [
    CheckedOperator::Add,
    CheckedOperator::Subtract,
    CheckedOperator::Multiply,
    CheckedOperator::Divide,
    CheckedOperator::Modulo,
    CheckedOperator::ShiftLeft,
];

static FUNCTIONS: LazyLock<[Arc<ScalarUDF>; 6]> = LazyLock::new(|| {
    ALL.map(|checked| {
        let (notation, arg_types) = (Notation::Infix(checked.operator()), Some([DataType::Int64, DataType::Int64]));
        strict::function(checked.name(), notation, arg_types, |_| DataType::Int64, move |args| checked.apply(args))
    })
});

/// Returns the functions, for registration in a session.
pub fn functions() -> impl Iterator<Item = Arc<ScalarUDF>> {
    FUNCTIONS.iter().cloned()
}

impl CheckedOperator {
    /// Returns the checked version of `operator`, or `None` if it cannot overflow.
    pub fn from_operator(operator: Operator) -> Option<CheckedOperator> {
        ALL.into_iter().find(|checked| checked.operator() == operator)
    }

    pub fn operator(self) -> Operator {
        match self {
            CheckedOperator::Add => Operator::Plus,
            CheckedOperator::Subtract => Operator::Minus,
            CheckedOperator::Multiply => Operator::Multiply,
            CheckedOperator::Divide => Operator::Divide,
            CheckedOperator::Modulo => Operator::Modulo,
            CheckedOperator::ShiftLeft => Operator::BitwiseShiftLeft,
        }
    }

    pub fn function(self) -> Arc<ScalarUDF> {
        Arc::clone(&FUNCTIONS[self as usize])
    }

    fn name(self) -> &'static str {
        match self {
            CheckedOperator::Add => "exact_add",
            CheckedOperator::Subtract => "exact_subtract",
            CheckedOperator::Multiply => "exact_multiply",
            CheckedOperator::Divide => "exact_divide",
            CheckedOperator::Modulo => "exact_modulo",
            CheckedOperator::ShiftLeft => "exact_shift_left",
        }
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
