//! Helpers shared by the integration tests.
//!
//! - `cluster` runs nodes inside the test process, and `client` queries them.
//! - `program` runs the `overlay` binary as child processes.
//! - `oracle` and `csv_text` compute expected results from the CSV files; `rows` converts Arrow batches for comparison.
//! - `random_cluster` and `scan_faults` simulate a network of scan relays with injected faults.
//! - `random_values` and `random_table` generate tables of any schema, and `stored_table` partitions them.

pub mod client;
pub mod cluster;
pub mod csv_text;
pub mod oracle;
pub mod program;
pub mod random_cluster;
pub mod random_table;
pub mod random_values;
pub mod rows;
pub mod scan_faults;
pub mod stored_table;
