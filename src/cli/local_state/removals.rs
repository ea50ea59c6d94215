//! Remembers the nodes that were removed from their cluster, in `STATE_DIR/left/ID`.
//!
//! A removed node has no state left, so a supervisor that restarts it would otherwise start a new node: one that joins and
//! takes partitions again, or one that founds an empty cluster at the address to which sensors write.

use std::path::{Path, PathBuf};
use std::{fs, io};

use overlay_core::NodeId;
use overlay_storage::Disk;

use crate::cli::error::{CliError, Exit};

fn directory(state_dir: &Path) -> PathBuf {
    state_dir.join("left")
}

/// Records a removal. Call it before the node's files are deleted.
pub fn record(state_dir: &Path, id: &NodeId) -> io::Result<()> {
    let directory = directory(state_dir);
    fs::create_dir_all(&directory)?;
    Disk::default().replace(&directory.join(id.as_str()), b"")
}

/// Fails if the node that is about to start may be a removed one. Without an `id`, it may be any.
pub fn check(state_dir: &Path, id: Option<&str>) -> Result<(), CliError> {
    let directory = directory(state_dir);
    let files = fs::read_dir(&directory).into_iter().flatten().flatten();
    let ids = files.filter_map(|file| file.file_name().into_string().ok());
    let Some(removed) = ids.filter(|removed| id.is_none_or(|id| id == removed)).min() else { return Ok(()) };
    let message = format!("{removed} was removed from its cluster, so this directory starts no new node");
    let hint = format!(
        "stop the service or container that runs it. To add a node here again, delete {}, which holds no data",
        directory.display()
    );
    Err(CliError::new(Exit::USAGE, message).hint(hint))
}
