//! Integration tests of ingest as a library, as a program, and on the real data.

#![allow(clippy::disallowed_methods)]

mod caches;
mod crashes;
mod csv_export;
mod generate;
mod live;
mod oracle;
mod partition_file;
mod process;
mod real;
mod rejects;
mod replicas;
mod tree;
mod upsert;
