//! The certificates of the cluster's own authority. No failure here stops a node.
//!
//! - `schedule` decides when a certificate is renewed, and for which period.
//! - `authority` issues and stores certificates, also for `overlay cluster tls init`.
//! - `watcher` loads, renews and repairs the files of a running node, and reports the remaining defects.

mod authority;
mod schedule;
mod watcher;

pub use self::authority::{Authority, AuthorityError, CA_DIR};
pub(crate) use self::watcher::Watcher;
pub use self::watcher::date_warning;
