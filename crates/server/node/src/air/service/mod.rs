//! Serves the requests of the application, and runs its tasks on the Leader.
//!
//! - `objects` changes alerts and public pages, and `networks` the tables and rules of networks.
//! - `alerts` evaluates alerts, and `webhook` composes their messages.
//! - `verdicts` compares the sites of large networks before a statement needs that.
//! - `public` computes and caches the data of public pages, on every node. `public_list` changes the sites that they show.
//! - `devices` adds, lists and removes devices, and `device_settings` finds their addresses.
//! - `instruments` stores, lists and assigns the keys of devices.
//! - `subscriptions` subscribes to MQTT brokers.
//! - [`feeds`] downloads the readings of publishers, and `feed_writer` writes them for scheduled jobs.
//! - `operations` flags, edits sites, calibrates and reports, for the console. `network_jobs` schedules its imports.
//!
//! Alerts and pages run the statements of [`overlay_air_quality::monitoring`] as any client would.

pub(crate) mod alerts;
mod device_settings;
pub(crate) mod devices;
pub(crate) mod feed_writer;
pub mod feeds;
mod instruments;
mod network_jobs;
mod networks;
pub(crate) mod objects;
pub(crate) mod operations;
pub(crate) mod public;
pub(crate) mod public_list;
pub(crate) mod subscriptions;
pub(crate) mod verdicts;
mod webhook;
