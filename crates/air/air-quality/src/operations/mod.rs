//! The operations on a network that the commands and the console offer.

pub mod calibration;
pub mod cluster;
pub mod declare;
mod declare_error;
mod declared_checks;
mod declared_units;
pub mod description;
pub mod error;
pub mod flag;
pub mod joining;
pub mod remedy;
pub mod report;
pub mod sensors;
pub mod series;
pub mod site;
mod site_column;
pub mod tables;
