//! Interprets tables as the sites and readings of a network.

pub mod calibrations;
pub mod declared_value;
pub mod layout;
pub mod lookups;
pub mod site_columns;
pub mod site_tables;
pub mod sql_layout;
