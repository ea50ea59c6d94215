//! TODO

pub mod client;
pub mod cluster;
pub mod csv_text;
pub mod oracle;
#[cfg(unix)]
pub mod program;
pub mod random_overlay;
pub mod rows;
pub mod scan_faults;
