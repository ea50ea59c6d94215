//! Operators over integers of 64 bits that fail where the result does not fit.
//!
//! They are functions, so that they cross the wire by name and run at the nodes that hold the rows. In the names of
//! columns they read as the operators that they stand for.

use std::sync::{Arc, LazyLock};

use arrow::array::{ArrayRef, AsArray};
use arrow::compute::try_binary;
use arrow::datatypes::{DataType, Int64Type};
use arrow::error::ArrowError;
use datafusion::common::Result;
use datafusion::logical_expr::{Operator, ScalarUDF};

use super::strict::{self, Notation};

/// One of the operators.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Exact {
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
    ShiftLeft,
}

const ALL: [Exact; 6] = [Exact::Add, Exact::Subtract, Exact::Multiply, Exact::Divide, Exact::Modulo, Exact::ShiftLeft];

static FUNCTIONS: LazyLock<[Arc<ScalarUDF>; 6]> = LazyLock::new(|| {
    ALL.map(|exact| {
        let (notation, arg_types) = (Notation::Infix(exact.operator()), Some([DataType::Int64, DataType::Int64]));
        strict::function(exact.name(), notation, arg_types, |_| DataType::Int64, move |args| exact.apply(args))
    })
});

/// All of them, for the registry of a session.
pub fn functions() -> impl Iterator<Item = Arc<ScalarUDF>> {
    FUNCTIONS.iter().cloned()
}

impl Exact {
    /// The one for an operator that can leave 64 bits.
    pub fn of(operator: Operator) -> Option<Exact> {
        ALL.into_iter().find(|exact| exact.operator() == operator)
    }

    pub fn operator(self) -> Operator {
        match self {
            Exact::Add => Operator::Plus,
            Exact::Subtract => Operator::Minus,
            Exact::Multiply => Operator::Multiply,
            Exact::Divide => Operator::Divide,
            Exact::Modulo => Operator::Modulo,
            Exact::ShiftLeft => Operator::BitwiseShiftLeft,
        }
    }

    pub fn function(self) -> Arc<ScalarUDF> {
        Arc::clone(&FUNCTIONS[self as usize])
    }

    fn name(self) -> &'static str {
        match self {
            Exact::Add => "exact_add",
            Exact::Subtract => "exact_subtract",
            Exact::Multiply => "exact_multiply",
            Exact::Divide => "exact_divide",
            Exact::Modulo => "exact_modulo",
            Exact::ShiftLeft => "exact_shift_left",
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

    /// The result, or `None` if 64 bits do not hold it.
    fn compute(self, left: i64, right: i64) -> Option<i64> {
        match self {
            Exact::Add => left.checked_add(right),
            Exact::Subtract => left.checked_sub(right),
            Exact::Multiply => left.checked_mul(right),
            Exact::Divide => left.checked_div(right),
            Exact::Modulo => left.checked_rem(right),
            Exact::ShiftLeft if left == 0 => Some(0),
            Exact::ShiftLeft => match u32::try_from(right) {
                Ok(places) if places < 63 => left.checked_mul(1 << places),
                _ => None,
            },
        }
    }
}
