//! Runs `suite.rs` once for each backend that works on this system, and tests what is specific to each.

mod mapped_files;
#[cfg(target_os = "linux")]
#[expect(clippy::duplicate_mod, reason = "the suite runs for both backends")]
mod memfd;
