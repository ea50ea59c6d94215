//! Opens inputs.

pub mod files;
