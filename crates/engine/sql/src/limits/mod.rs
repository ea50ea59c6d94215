//! Limits that reject or abort statements that would monopolize a machine. A module belongs here if it restricts what a
//! statement may use or cost, without changing the result of an accepted one.
//!
//! | Stage | Module | Limits |
//! |---|---|---|
//! | Before parsing | [`shape`] | The length, the depth and the width of everything that the parser builds |
//! | Parsing | [`metered_parser`] | The parser's backtracking |
//! | Before planning | [`expanded_size`] | The size after names, `*` and constructs such as `BETWEEN` are expanded |
//! | Planning | [`computed_types`] | The types that grow from one subquery to the next |
//! | | [`allow_list`] | The functions, plan nodes and optimizer rules |
//! | Optimizing | [`bounded_rules`] | The growth of expressions by inlining |
//! | Throughout | [`interruption`] | The time |
//!
//! [`overlay_functions::string_limits`] limits the size of the strings that functions produce.

pub mod allow_list;
pub mod bounded_rules;
mod columns;
pub mod computed_types;
pub mod expanded_size;
pub mod interruption;
pub mod metered_parser;
mod references;
pub mod shape;
