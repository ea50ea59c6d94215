//! Folds arithmetic on numeric literals in exact decimal arithmetic, so that `0.1 + 0.2` is 0.3.
//!
//! DataFusion 55 parses each literal as a float, and their sum is slightly greater than a measured 0.3. Casts of
//! literals also follow decimal rules: `2.5::INT` is 3, because decimals round ties away from zero and floats round
//! them to even.

use datafusion::sql::sqlparser::ast::{BinaryOperator, DataType, ExactNumberInfo, Expr, UnaryOperator, Value};

/// The maximum number of fractional digits in a folded result. Expressions with more are left to DataFusion.
const SCALE_MAX: u32 = 12;

/// The precision and scale of a `numeric` that is written without them. This type can represent every `bigint`, and all
/// 15 significant digits of any float that is at least 0.01.
const DEFAULT_PRECISION_AND_SCALE: ExactNumberInfo = ExactNumberInfo::PrecisionAndScale(38, 16);

/// A decimal number with the value `units * 10^-scale`.
#[derive(Clone, Copy)]
struct Decimal {
    units: i128,
    scale: u32,
}

/// Folds the sum, difference or product of two literals if one has a decimal point, and rounds literals that are cast
/// to integers.
pub fn rewrite(expr: &mut Expr) {
    if let Expr::Cast { expr: value, data_type, .. } = expr {
        if let Some(decimal) =
            Decimal::from_literal(value).filter(|decimal| decimal.scale > 0 && is_integer_type(data_type))
        {
            **value = decimal.rounded().to_literal();
        }
        // DataFusion reads every FLOAT as REAL. In PostgreSQL, that needs a precision of at most 24 bits.
        if matches!(data_type, DataType::Float(ExactNumberInfo::None | ExactNumberInfo::Precision(25..))) {
            *data_type = DataType::DoublePrecision;
        }
        if let DataType::Numeric(digits) | DataType::Decimal(digits) = data_type {
            if *digits == ExactNumberInfo::None {
                *digits = DEFAULT_PRECISION_AND_SCALE;
            }
            quote_long_literal(value);
        }
        return;
    }
    let Expr::BinaryOp { left, op, right } = expr else { return };
    let (Some(left), Some(right)) = (Decimal::from_literal(left), Decimal::from_literal(right)) else { return };
    if left.scale + right.scale == 0 {
        return;
    }
    let scale = left.scale.max(right.scale);
    let (units, scale) = match op {
        BinaryOperator::Plus => (left.units_at(scale).checked_add(right.units_at(scale)), scale),
        BinaryOperator::Minus => (left.units_at(scale).checked_sub(right.units_at(scale)), scale),
        BinaryOperator::Multiply => (left.units.checked_mul(right.units), left.scale + right.scale),
        _ => return,
    };
    if let Some(units) = units.filter(|_| scale <= SCALE_MAX) {
        *expr = Decimal { units, scale }.to_literal();
    }
}

/// Turns a literal with more digits than a float can hold into a string, which is cast to a decimal exactly.
fn quote_long_literal(expr: &mut Expr) {
    if let Expr::Value(literal) = expr
        && let Value::Number(text, _) = &literal.value
        && text.len() > f64::DIGITS as usize + 1
        && !text.contains(['e', 'E'])
    {
        literal.value = Value::SingleQuotedString(text.clone());
    }
}

fn is_integer_type(data_type: &DataType) -> bool {
    use DataType::{BigInt, Int, Int2, Int4, Int8, Integer, SmallInt, TinyInt};
    matches!(data_type, TinyInt(_) | SmallInt(_) | Int(_) | Integer(_) | BigInt(_) | Int2(_) | Int4(_) | Int8(_))
}

impl Decimal {
    fn from_literal(expr: &Expr) -> Option<Decimal> {
        match expr {
            Expr::Nested(inner) => Decimal::from_literal(inner),
            Expr::UnaryOp { op: UnaryOperator::Minus, expr } => {
                Decimal::from_literal(expr).map(|decimal| Decimal { units: -decimal.units, ..decimal })
            }
            Expr::Value(value) => {
                let Value::Number(text, _) = &value.value else { return None };
                let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
                // With at most 18 digits, a product cannot overflow. Literals with an exponent are not folded.
                let digits = format!("{whole}{fraction}");
                if digits.is_empty() || digits.len() > 18 || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
                    return None;
                }
                Some(Decimal { units: digits.parse().ok()?, scale: u32::try_from(fraction.len()).ok()? })
            }
            _ => None,
        }
    }

    /// Returns the value as a multiple of `10^-scale`. `scale` must be at least `self.scale`.
    fn units_at(self, scale: u32) -> i128 {
        self.units * 10_i128.pow(scale - self.scale)
    }

    /// Rounds to the nearest integer, with ties away from zero.
    fn rounded(self) -> Decimal {
        let divisor = 10_i128.pow(self.scale);
        Decimal { units: (self.units + self.units.signum() * divisor / 2) / divisor, scale: 0 }
    }

    fn to_literal(self) -> Expr {
        let digits = format!("{:0>width$}", self.units.unsigned_abs(), width = self.scale as usize + 1);
        let (whole, fraction) = digits.split_at(digits.len() - self.scale as usize);
        let text = if fraction.is_empty() { whole.to_owned() } else { format!("{whole}.{fraction}") };
        let literal = Expr::value(Value::Number(text, false));
        match self.units < 0 {
            true => Expr::Nested(Box::new(Expr::UnaryOp { op: UnaryOperator::Minus, expr: Box::new(literal) })),
            false => literal,
        }
    }
}
