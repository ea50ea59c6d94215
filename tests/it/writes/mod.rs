//! Tests of changes to stored data.
//!
//! - `imported_tables`, `append_cost`: tables written through the cluster.
//! - `damage`: damaged logs and partitions on a single node of a `live_cluster`.
//! - `disks`: damaged state files, full disks and the deletion of superseded files.
//! - `large_partitions`: which partitions a write rewrites.
//! - `live`, `live_faults`: the log of small writes, step by step and under random faults, on a `live_cluster`.
//! - `late_rows`: repeated rows, filled gaps, added fields and corrections, on a `live_cluster`.
//! - `fencing`, `failover_time`: writes that are abandoned and repeated, and how soon, on a `live_cluster`.
//! - `statements`: SQL that writes, on a `live_cluster`. `tests/operations/test_writes.py` covers the protocols.
//! - `transactions`: concurrent writes to several tables, on a `live_cluster`.
//! - `compaction`, `merges`, `retention`: background merges, network splits and wrong clocks, on a `scripted_cluster`.
//! - `undo`: the history of a table, on both kinds of cluster.
//! - `reload`: configured datasets that are ingested again.
//! - `replicas`: replication and repair.
//! - `simulation`: writes under random faults, checked against a model. `simulated_table` provides its rows.
//! - `departures`: splits at chosen moments of a node's removal, in the same simulation.
//! - `life_cycle`: machines that are replaced, removed or behind routers, on a `joined_cluster`.
//! - `pairs`: everything that two nodes store, under splits and kills, against a model of its own.
//! - `majority_faults`: the same model on three nodes, under splits, power cuts, wrong clocks and disk faults.

pub mod append_cost;
pub mod client_hosts;
pub mod compaction;
pub mod damage;
pub mod departures;
pub mod disks;
pub mod failover_time;
pub mod fencing;
pub mod imported_tables;
pub mod joined_cluster;
pub mod large_partitions;
pub mod late_rows;
pub mod life_cycle;
pub mod live;
pub mod live_cluster;
pub mod live_faults;
pub mod majority_faults;
pub mod merges;
pub mod pairs;
pub mod reload;
pub mod replicas;
pub mod retention;
pub mod scripted_cluster;
pub mod simulated_table;
pub mod simulation;
pub mod statements;
pub mod transactions;
pub mod undo;
