//! Imports files of any schema.
