//! Locates a cluster's configuration file and the base directory of its relative paths.
//!
//! Both `overlay` and `overlay-ingest` use this crate, so that they agree on where the data and the cache are. The
//! settings themselves are read by `overlay-config`, which needs most of the cluster's types.
//!
//! # Example
//!
//! ```
//! use std::path::Path;
//!
//! use overlay_config_file::{PathBase, to_plain_json};
//!
//! assert_eq!(to_plain_json(b"[1,] # one"), b"[1 ]      ");
//!
//! let base = PathBase::for_file(Path::new("configs/lab.json"), b"{}");
//! assert_eq!(base.resolve(Path::new("../data")), Path::new("data"));
//! ```

mod commented_json;

use std::path::{Component, Path, PathBuf};

use overlay_host::files;
use serde_json::Value;

pub use crate::commented_json::to_plain_json;

/// The configuration that the source tree and the release archive include.
pub const BUNDLED_CONFIG_PATH: &str = "configs/one_host.json";
/// The default state directory, used if the configuration specifies none or there is no configuration.
pub const STATE_DIR: &str = ".overlay";

/// The nearest directory that contains a configuration file, or the state of a node that was started without one.
#[derive(Debug, Default)]
pub struct Project {
    /// Relative to the working directory: empty, `..`, `../..` and so on.
    pub directory: PathBuf,
    /// Relative to `directory`; `None` for a node without a configuration file.
    pub file: Option<&'static str>,
}

impl Project {
    /// Searches the working directory, then its parents.
    pub fn find() -> Option<Project> {
        let depth = std::env::current_dir().map_or(1, |directory| directory.ancestors().count());
        (0..depth).find_map(|level| {
            let directory: PathBuf = std::iter::repeat_n("..", level).collect();
            let contains_file =
                |name: &str| directory.join(name).exists() && (level == 0 || is_trusted(&directory.join(name)));
            let file = ["overlay.json", BUNDLED_CONFIG_PATH].into_iter().find(|name| contains_file(name));
            let has_node =
                || ["overlay.json", "joined"].iter().any(|name| contains_file(&format!("{STATE_DIR}/{name}")));
            (file.is_some() || has_node()).then_some(Project { directory, file })
        })
    }

    /// Returns the configuration file, relative to the working directory.
    pub fn path(&self) -> Option<PathBuf> {
        Some(self.directory.join(self.file?))
    }
}

/// Returns whether a file belongs to the owner of the working directory. Another user's file in a shared parent such
/// as `/tmp` must not redirect commands.
fn is_trusted(path: &Path) -> bool {
    files::owner(path).ok() == files::owner(Path::new(".")).ok()
}

/// The base directory of the relative paths in a configuration file.
#[derive(Debug)]
pub struct PathBase {
    directory: PathBuf,
    /// Whether the file was written for paths relative to the working directory, as in version 0.1.0.
    pub is_legacy: bool,
}

impl PathBase {
    /// Returns the base for the file at `path`, whose content is `text`.
    ///
    /// The base is normally the file's directory. Version 0.1.0 resolved paths against the working directory instead.
    /// That older base is used if the nodes' state directories or the data exist only there, because starting with an
    /// empty state directory would look like data loss.
    pub fn for_file(path: &Path, text: &[u8]) -> PathBase {
        let parent = path.parent().unwrap_or(Path::new(""));
        let grandparent = parent.parent().unwrap_or(Path::new(""));
        // A node started without a configuration generates one in its state directory. Its paths are relative to that
        // directory's parent.
        let is_generated = path.ends_with(Path::new(STATE_DIR).join("overlay.json"));
        let base = PathBase { directory: if is_generated { grandparent } else { parent }.to_owned(), is_legacy: false };
        let legacy_dir =
            if path.ends_with(BUNDLED_CONFIG_PATH) && path.starts_with("..") { grandparent } else { Path::new("") };
        let legacy = PathBase { directory: legacy_dir.to_owned(), is_legacy: true };

        let file: Value = serde_json::from_slice(&to_plain_json(text)).unwrap_or_default();
        let nodes_dir = Path::new(file["state_dir"].as_str().unwrap_or(STATE_DIR)).join("nodes");
        let processes = file["processes"].as_object().into_iter().flatten();
        let state_dirs = processes
            .flat_map(|(id, process)| [nodes_dir.join(id), nodes_dir.join(format!("{id}@{}", process["port"]))]);
        let datasets = file["datasets"].as_array().into_iter().flatten().chain([&file["dataset"]]);
        let data_dirs = datasets
            .flat_map(|dataset| [&dataset["root"], &dataset["cache"]])
            .filter_map(Value::as_str)
            .map(PathBuf::from);
        for paths in [state_dirs.collect::<Vec<_>>(), data_dirs.collect()] {
            let exists_in =
                |base: &PathBase| paths.iter().any(|path| path.is_relative() && base.resolve(path).exists());
            if is_generated || exists_in(&base) {
                break;
            }
            if exists_in(&legacy) {
                return legacy;
            }
        }
        base
    }

    /// Resolves a configured path relative to the working directory; `configs/../data` becomes `data`.
    pub fn resolve(&self, path: &Path) -> PathBuf {
        let mut directory = self.directory.clone();
        let mut rest = path;
        while let Ok(remainder) = rest.strip_prefix("..")
            && matches!(directory.components().next_back(), Some(Component::Normal(_)))
            && !remainder.as_os_str().is_empty()
            && !directory.is_symlink()
        {
            directory.pop();
            rest = remainder;
        }
        directory.join(rest)
    }
}
