//! Sends messages to people. `docs/design/unattended.md` explains the design.
//!
//! - `mail`: sends e-mail.
//! - [`channels`]: validates destinations, and sends a message to one.
//! - `reports`: decides which messages about problems are due, and formats them.
//! - [`notifier`]: sends those messages and the heartbeat.

pub(crate) mod channels;
mod mail;
pub(crate) mod notifier;
mod reports;
