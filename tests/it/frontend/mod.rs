//! Tests of the frontends for third-party clients (`http`, `flight_sql`, `direct_reads`, `uploads`), of the console's API
//! (`console`) and of the access policy (`access`).

#[cfg(all(target_os = "linux", feature = "flight-sql", feature = "http"))]
pub mod access;
#[cfg(feature = "http")]
mod console;
#[cfg(feature = "flight-sql")]
mod direct_reads;
#[cfg(feature = "flight-sql")]
pub mod flight_sql;
#[cfg(feature = "http")]
pub mod http;
#[cfg(all(feature = "flight-sql", feature = "http"))]
mod split_imports;
#[cfg(all(feature = "flight-sql", feature = "http"))]
mod uploads;
