//! The rules of air quality, as functions of plain values. They know nothing about tables or SQL.

pub mod calibration;
pub mod checks;
pub mod daily;
pub mod indices;
pub mod limits;
pub mod month;
pub mod names;
pub mod site_status;
pub mod units;

/// The seconds of an hour.
pub const HOUR_S: i64 = 3600;
/// The seconds of a day of standard time.
pub const DAY_S: i64 = 24 * HOUR_S;
