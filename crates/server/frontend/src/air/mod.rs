//! The frontends of the air-quality application.
//!
//! - [`devices`], [`networks`] and [`public`] are the interfaces that the node implements.
//! - `http` has the routes.
//! - [`mqtt`] takes readings from publishers and brokers.

pub mod devices;
pub(crate) mod http;
pub mod mqtt;
pub mod networks;
pub mod public;
