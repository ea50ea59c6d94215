//! Limits that reject or abort statements that would monopolize a machine. A module belongs here if it restricts what a
//! statement may use or cost, without changing the result of an accepted one.
//!
//! - [`allow_list`] lists the permitted functions, plan nodes and optimizer rules;
//! - [`expanded_size`] limits the size of a statement after expansion;
//! - [`bounded_rules`] limits the growth of the plan during planning.
//!
//! [`crate::policy`] limits the text of a statement, and [`overlay_functions::string_limits`] the size of the strings
//! that functions produce.

pub mod allow_list;
pub mod bounded_rules;
pub mod expanded_size;
