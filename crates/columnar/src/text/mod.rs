//! Rows as text, for people and for programs that know no Arrow: [`csv`] and [`json`], with the same words for the same
//! value ([`values`]).

pub mod csv;
pub mod json;
pub mod values;
