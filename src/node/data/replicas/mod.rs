//! Copies of the partitions that this node holds, in its own folder. From there it loads them again, whatever has
//! become of the data set and its cache, and others can have them.
//!
//! [`transfer`] hands copies to other nodes and gets them from there; [`maintenance`] sees to it that there is one of everything held,
//! that each is what it was when it was written ([`scrubber`]), and that none stays that others have instead. Who should hold what is decided by
//! [`overlay_cluster::routing::placement`].

mod maintenance;
mod scrubber;
mod transfer;

use overlay_core::PartitionId;
use overlay_ingest::{Copies, Error};

pub use maintenance::keep_copies;
pub use transfer::{CopyExchange, Unobtainable};

/// A copy is not what it was when it was written.
pub fn set_aside(copies: &Copies, id: &PartitionId, found: &Error) {
    let date = id.date;
    tracing::error!(%date, %found, "this node's copy of the day is damaged; it is set aside and made again");
    if let Err(error) = copies.set_aside(id) {
        tracing::warn!(%date, %error, "it cannot be set aside");
    }
}
