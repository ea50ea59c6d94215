//! The backend and the clock of macOS.

use super::Backend;
use super::mapped_files::MappedFiles;

pub const BACKEND: &dyn Backend = &MappedFiles;
/// On macOS, this clock advances while the system sleeps; see `clock_gettime(3)`.
pub const UPTIME_CLOCK: libc::clockid_t = libc::CLOCK_MONOTONIC;
