//! Rejects a node's directory if its format is too old or too new; see `docs/reference/disk_formats.md#versions`.
//!
//! Invariant: these checks only read, and precede every write. The repair of journals and replicas would otherwise
//! mistake another format for damage.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use overlay_cluster::alerts::Alert;
use overlay_cluster::tables::objects::Object;
use overlay_cluster::tables::{EntryPatch, TableCatalog};
use overlay_config::Config;
use overlay_core::NodeId;
use serde::Deserialize;

use super::journal::{JournalFiles, file_paths};
use super::state_dir::{CATALOG_FILE, INCARNATION_FILE, NODES_DIR, REPLICAS_DIR, StateError, node_dir};
use super::version::STATE_FORMAT;

/// The journal with the number of the format. Its own name and encoding must never change.
pub(crate) const FORMAT_FILE: &str = "format";

/// A format that this build cannot read. `Display` continues a sentence that begins with a path, and gives the remedy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FoundFormat {
    /// A format from before release 0.2.0. Those have no number.
    Older,
    Newer(u32),
}

impl fmt::Display for FoundFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FoundFormat::Older => f.write_str(
                "has a format from before release 0.2.0, the oldest that this program reads; nothing was changed. \
                 Save the tables as files with the build that wrote it, and import them with an empty state directory; \
                 see docs/operate/install.md",
            ),
            FoundFormat::Newer(format) => write!(
                f,
                "has state format {format}, but this program reads formats up to {STATE_FORMAT}; nothing was changed. \
                 Run the newer release that wrote it, or restore a backup from before the upgrade with an empty state \
                 directory"
            ),
        }
    }
}

/// Checks the directory of a configured node, which need not exist.
///
/// # Errors
/// [`StateError::Unsupported`] for another format, and [`StateError::Corrupt`] if the format cannot be determined.
pub fn check_node(config: &Config, id: &NodeId) -> Result<(), StateError> {
    let dir = node_dir(config, id);
    if dir.exists() {
        return check_directory(&dir);
    }
    // The first builds used `STATE_DIR/FINGERPRINT/ID`.
    let mut paths = children(&config.state_dir).into_iter().map(|dir| dir.join(id.as_str()).join(INCARNATION_FILE));
    reject_older(paths.find(|path| is_plain_json(path)))
}

/// Checks every node of a state directory like [`check_node`], for a caller that has no configuration yet.
pub fn check_all_nodes(state_dir: &Path) -> Result<(), StateError> {
    children(&state_dir.join(NODES_DIR)).iter().filter(|dir| dir.is_dir()).try_for_each(|dir| check_directory(dir))
}

fn check_directory(dir: &Path) -> Result<(), StateError> {
    let path = dir.join(FORMAT_FILE);
    let marker = JournalFiles::read(&path)?;
    match marker.value::<u32>()? {
        Some(format) if format > STATE_FORMAT => {
            Err(StateError::Unsupported { path: dir.to_owned(), found: FoundFormat::Newer(format) })
        }
        Some(_) => Ok(()),
        None if marker.exist() => {
            let what = "it has no intact copy (remove both if no newer release has used the directory)".to_owned();
            Err(StateError::Corrupt { path, what })
        }
        // Format 1 does not require the marker.
        None => reject_older(find_older_file(dir)?),
    }
}

fn reject_older(file: Option<PathBuf>) -> Result<(), StateError> {
    file.map_or(Ok(()), |path| Err(StateError::Unsupported { path, found: FoundFormat::Older }))
}

/// Returns a file that release 0.2.0 cannot have written, and that damage does not explain.
fn find_older_file(dir: &Path) -> Result<Option<PathBuf>, StateError> {
    let catalog = dir.join(CATALOG_FILE);
    if has_older_catalog(&JournalFiles::read(&catalog)?) {
        return Ok(Some(catalog));
    }
    let manifests = children(&dir.join(REPLICAS_DIR)).into_iter().map(|replica| replica.join("manifest.json"));
    Ok([catalog, dir.join(INCARNATION_FILE)].into_iter().chain(manifests).find(|path| is_plain_json(path)))
}

/// Returns whether lines with valid checksums have tables or alerts that this build cannot read.
fn has_older_catalog(files: &JournalFiles) -> bool {
    #[derive(Deserialize)]
    struct Line {
        entries: Vec<EntryPatch>,
    }

    let Ok(replay) = files.replay::<Line, Line>() else { return true };
    let Some((snapshot, changes)) = replay else { return false };
    let mut alerts = TableCatalog::default();
    for patch in std::iter::once(snapshot).chain(changes).flat_map(|line| line.entries) {
        if patch.history.is_none() {
            return true;
        }
        if patch.name.starts_with(Alert::PREFIX) {
            alerts.merge_patch(&patch);
        }
    }
    // An unreadable alert would be ignored without an error.
    let stored_count = alerts.iter().filter_map(|(name, _)| alerts.latest(name)?.view()).count();
    let readable = alerts.objects::<Alert>();
    readable.len() < stored_count
        || readable.iter().any(|alert| alert.rule.is_template && alert.rule.template.is_none())
}

/// Returns whether a file begins like JSON, instead of with a checksum, and has no second copy.
fn is_plain_json(path: &Path) -> bool {
    let [file, copy] = file_paths(path);
    !copy.exists() && fs::read(file).is_ok_and(|content| matches!(content.first(), Some(b'{' | b'[' | b'0'..=b'9')))
}

fn children(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}
