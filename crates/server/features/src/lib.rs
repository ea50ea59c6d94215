//! Lets `cargo test -p CRATE` reuse the dependencies that the workspace has compiled. This crate has no code.
//!
//! Cargo enables only the features that the selected packages ask for. If one feature of Tokio or chrono differs, it
//! compiles Arrow and DataFusion again. Each crate that uses DataFusion therefore has this one as a development
//! dependency, whose manifest lists the packages that enable the remaining features.
//!
//! `.ci/run build single-crates` fails if the list lacks a package. `cargo tree --workspace -e features -i NAME` shows
//! which packages enable the features of the first dependency that was compiled again.
