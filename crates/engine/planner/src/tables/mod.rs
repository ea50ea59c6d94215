//! Presents the tables of a query to DataFusion.
//!
//! - [`query_tables`] lists the tables that a query can refer to.
//! - [`provider`] prunes the partitions of a stored table, and creates its leaf.
//! - [`series_view`] provides a table that is computed from each series of a stored one.
//! - A [`comparison`] lets such a table depend on the other series too.
//! - A [`table_query`] selects rows and columns of one table, without SQL.
//! - [`string_in_list`] expands case-insensitive comparisons to the spellings that occur in the data.

pub mod comparison;
pub mod provider;
pub mod query_tables;
pub mod series_view;
pub mod string_in_list;
pub mod table_query;
