//! Takes the readings of devices over MQTT 3.1.1, from publishers and from brokers. Nothing is delivered to anyone.
//!
//! - [`listener`] accepts publishers on the port for devices.
//! - [`subscriber`] connects to a broker.
//! - `session` serves a connection of either kind: it batches the messages, and acknowledges them.
//! - `backlog` recognises the messages that a broker has queued.
//! - `source` writes the messages, and records what was refused.
//! - `link` reads and writes packets with the codec of `rumqttc`.
//!
//! Invariant: a message is acknowledged only on the connection that brought it, in order, and after it was committed,
//! found not to be a reading, or recorded as refused for good.

mod backlog;
mod link;
pub mod listener;
mod session;
mod source;
pub mod subscriber;
#[cfg(test)]
mod tests;

pub use self::source::Intake;
