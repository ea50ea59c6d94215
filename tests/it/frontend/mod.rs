//! Tests of the frontends for third-party clients (`http`, `flight_sql`, `direct_reads`, `uploads`,
//! `line_protocol`), of the console's API (`console`) and of the access policy (`access`).

pub mod access;
mod console;
mod direct_reads;
pub mod flight_sql;
pub mod http;
mod line_protocol;
mod split_imports;
mod uploads;
