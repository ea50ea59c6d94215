//! The rules of air quality, as functions of plain values. They know nothing about tables or SQL.
//!
//! | Subject | Modules |
//! |---|---|
//! | The meaning of a reading | [`names`], [`units`], [`kind`], [`source`], [`site_status`] |
//! | From readings to hours and days | [`reading`], `gap_tally`, `cadence`, [`checks`], [`daily`] |
//! | Rating the air | [`indices`], [`limits`], [`annual`], [`warning`], [`public_air`], [`area`], [`month`] |
//! | Trends and sources | [`trend`], [`wind`] |
//! | Judging sensors | [`calibration`], [`health`], [`neighbours`], [`stuck`], [`silence`] |
//!
//! # Examples
//!
//! ```
//! use overlay_air_rules::{indices, names, units};
//! use overlay_core::air_index::AirIndex;
//!
//! let parameter = names::parameter_name("pm2_5");
//! assert_eq!(indices::hourly_index(AirIndex::Us, &parameter, 35.5, "µg/m³".parse()?), Some(101));
//! assert_eq!(units::convert_unit(212.0, "°F", "C"), Some(100.0));
//! # Ok::<(), units::UnitError>(())
//! ```

pub mod annual;
pub mod area;
mod cadence;
pub mod calibration;
pub mod checks;
pub mod daily;
mod gap_tally;
pub mod health;
pub mod indices;
pub mod kind;
pub mod limits;
pub mod month;
pub mod names;
pub mod neighbours;
pub mod public_air;
pub mod reading;
pub mod silence;
pub mod site_status;
pub mod source;
pub mod stuck;
pub mod trend;
pub mod units;
pub mod warning;
pub mod wind;

/// The seconds of an hour.
pub const HOUR_S: i64 = 3600;
/// The seconds of a day of standard time.
pub const DAY_S: i64 = 24 * HOUR_S;
