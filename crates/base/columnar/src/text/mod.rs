//! Text output formats, for people and for programs without Arrow support. `csv` and `json` write rows, and
//! [`values`] formats individual values consistently for both.

pub(crate) mod csv;
pub(crate) mod json;
pub mod values;
