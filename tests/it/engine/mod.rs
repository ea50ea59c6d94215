//! Integration tests of the query engine.
//!
//! - `exactly_once`: every row is delivered once despite faults.
//! - `holder_policy`: scanning nodes enforce the allow-list.
//! - `scan_paths`: all scan paths return the same rows.
//! - `stages`: pushed-down aggregates and top-k match DataFusion.

pub mod exactly_once;
pub mod holder_policy;
pub mod scan_paths;
pub mod stages;
