//! TODO

pub mod air_quality;
pub mod distributed;
pub mod expensive;
pub mod local_time;
pub mod long_running;
#[cfg(unix)]
pub mod planning;
pub mod rejected;
pub mod slt;
