//! Renders HTML pages that need no other file: their frame and tables ([`page`]), and their charts ([`chart`]).

pub mod chart;
pub mod page;
