//! Integration tests of the query engine.
//!
//! - `exactly_once`: every row is delivered once despite faults.
//! - `holder_policy`: scanning nodes enforce the allow-list.
//! - `random_schemas`: the fast paths cover every type, and are correct for any schema.
//! - `rewrites`: conditions, early groupings and join keys match DataFusion.
//! - `scan_paths`: all scan paths return the same rows.
//! - `segment_stage`: the wire form of scans of summaries.
//! - `stages`: pushed-down aggregates and top-k match DataFusion.
//! - `star_joins`: pushed-down joins on fields match DataFusion.

pub mod exactly_once;
pub mod holder_policy;
pub mod random_schemas;
pub mod rewrites;
pub mod scan_paths;
pub mod segment_stage;
pub mod series;
pub mod stages;
pub mod star_joins;
