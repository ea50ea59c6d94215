//! The operations on a network that the commands offer.

pub mod calibration;
pub mod cluster;
pub mod declare;
mod declared_checks;
pub mod flag;
pub mod report;
pub mod site;
