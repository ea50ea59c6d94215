//! The behaviour that Overlay relies on, which every operating system must provide.

mod files;
mod meters;
mod network;
mod processes;
