//! The node's part of the air-quality application. The rules and statements are in the crates of `crates/air`.
//!
//! - [`write`](mod@write): what the application adds to writes, such as the review of private sites.
//! - [`service`]: alerts, public pages, devices, feeds and reports.
//!
//! Apart from `start`, the other modules use the application only as `tests/it/application_in_node.txt` permits.

pub mod service;
pub mod write;
