//! The one integration binary: questions put to whole nodes in this process, to the engine across a graph of them, and
//! to the programs as they are installed, with answers computed from the CSV text.

#![allow(clippy::disallowed_methods)]

#[cfg(all(target_os = "linux", feature = "flight-sql", feature = "http"))]
mod access;
mod added_datasets;
mod adopted;
mod air_quality;
mod answers;
#[cfg(target_os = "linux")]
mod append_cost;
mod asking;
mod cancel;
mod change_over;
mod chunks;
mod cluster;
mod copies;
mod coverage;
mod csv_text;
mod datasets;
mod endless;
mod exactly_once;
mod expensive;
mod failures;
mod fairness;
mod faults;
#[cfg(feature = "flight-sql")]
mod flight_sql;
mod generated;
mod half_read;
mod holder_policy;
#[cfg(target_os = "linux")]
mod host_cache;
#[cfg(feature = "http")]
mod http;
mod imports;
mod joining;
mod leader_restart;
mod live_load;
mod local_time;
mod membership;
mod message_sizes;
mod oracle;
#[cfg(unix)]
mod planning;
mod processes;
#[cfg(unix)]
mod program;
#[cfg(unix)]
mod real_data;
mod refusals;
mod rows;
#[cfg(unix)]
mod rubbish;
mod scan_paths;
mod simulation;
mod spool;
mod sql;
mod sql_logic;
mod sql_refused;
mod stages;
mod succession;
mod trace;
mod world;
mod write_simulation;
