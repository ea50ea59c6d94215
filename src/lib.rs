//! Overlay is a columnar analytics engine behind an overlay network.
//!
//! This crate is the command line ([`cli`]), which also starts the server, [`overlay_node`].
//! `ARCHITECTURE.md` describes the layers and follows a query through them. Programs that only send queries should
//! depend on `overlay-client` instead, which does not compile DataFusion.

pub mod cli;
