//! Describes the arguments that a reducer or a survey gets from a scan.

use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, BooleanArray};
use arrow::datatypes::Int32Type;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::Expr;
use overlay_air_rules::reading::Reading;

use super::averaging::text;

/// The arguments of a reducer. Each is evaluated for every row, so equal ones are shared and constant strings omitted.
#[derive(Default)]
pub struct ArgumentList(pub Vec<Expr>);

impl ArgumentList {
    pub fn add(&mut self, expr: &Expr) -> usize {
        if let Some(index) = self.0.iter().position(|other| other == expr) {
            return index;
        }
        self.0.push(expr.clone());
        self.0.len() - 1
    }

    pub fn label(&mut self, expr: &Expr) -> Label {
        if let Some(constant) = expr.as_literal().and_then(ScalarValue::try_as_str) {
            return Label::Constant(constant.map(str::to_owned));
        }
        Label::Argument(self.add(expr))
    }
}

/// A string that all rows share, or the index of an argument that is a dictionary.
#[derive(Debug)]
pub enum Label {
    Constant(Option<String>),
    Argument(usize),
}

impl Label {
    pub fn get<'a>(&'a self, arguments: &'a [ArrayRef], row: usize) -> Option<&'a str> {
        match self {
            Label::Constant(constant) => constant.as_deref(),
            Label::Argument(index) => text(&arguments[*index], row),
        }
    }
}

/// The indices of the arguments that describe the values of a segment, besides their mean.
#[derive(Debug)]
pub struct SegmentArguments {
    pub count: usize,
    /// Whether the values differ, their seconds, and the seconds of all rows.
    pub details: Option<[usize; 3]>,
}

/// The columns of [`SegmentArguments`].
pub struct SegmentColumns<'a> {
    counts: &'a [i32],
    details: Option<(&'a BooleanArray, &'a BinaryArray, &'a BinaryArray)>,
}

impl SegmentArguments {
    pub fn bind<'a>(&self, columns: &'a [ArrayRef]) -> SegmentColumns<'a> {
        let details = self.details.map(|[varies, own, of_rows]| {
            (columns[varies].as_boolean(), columns[own].as_binary(), columns[of_rows].as_binary())
        });
        SegmentColumns { counts: columns[self.count].as_primitive::<Int32Type>().values(), details }
    }
}

impl<'a> SegmentColumns<'a> {
    /// Makes `reading`, which has the mean and the first time of the segment in `row`, stand for all its values.
    #[inline(always)]
    pub fn complete(&self, mut reading: Reading<'a>, row: usize) -> Reading<'a> {
        reading.count = self.counts[row].unsigned_abs();
        if let Some((varies, own, of_rows)) = self.details {
            reading.varies = varies.values().value(row);
            reading.seconds = if own.is_valid(row) { own.value(row) } else { of_rows.value(row) };
        }
        reading
    }
}
