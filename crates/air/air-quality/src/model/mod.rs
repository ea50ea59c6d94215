//! Interprets tables as the sites and readings of a network.
//!
//! - [`layout`] says where a table has the parts of a reading. `expr_layout` and [`sql_layout`] render that, and
//!   [`declared_value`] computes a value that is an expression.
//! - `range_query` translates the range queries of declared tables.
//! - `network` finds the tables of a query's network. [`lookups`] loads its flags, and [`calibrations`] its calibrations.
//! - [`site_tables`] defines the name, position and status of a site over time, and [`site_columns`] gives them to readings.

pub mod calibrations;
pub mod declared_value;
pub(crate) mod expr_layout;
pub mod layout;
pub mod lookups;
pub(crate) mod makes;
pub(crate) mod network;
pub(crate) mod range_query;
pub mod site_columns;
pub mod site_tables;
pub mod sql_layout;
