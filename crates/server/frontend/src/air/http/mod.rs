//! The HTTP routes of the application, which [`crate::http`] adds to its own.
//!
//! - `objects` serves alerts and public pages.
//! - `setup` declares and publishes tables, and `networks` serves their flags, sites and calibrations.
//! - `devices` serves the devices that send JSON or forms, and `request_repair` corrects their paths.

pub(crate) mod devices;
pub(crate) mod networks;
pub(crate) mod objects;
pub(crate) mod request_repair;
pub(crate) mod setup;
