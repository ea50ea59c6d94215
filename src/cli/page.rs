//! Writes HTML reports to files.

use std::path::{Path, PathBuf};

use super::commands::console::warn_if_not_built;
use super::error::CliError;

/// Accepts only the name of an HTML file, so that `-o report.pdf` does not produce a file that nothing opens. The
/// directory is checked now, because computing a page can take minutes.
pub fn parse_html_path(text: &str) -> Result<PathBuf, String> {
    let directory = Path::new(text).parent().filter(|directory| !directory.as_os_str().is_empty());
    if let Some(directory) = directory
        && !directory.is_dir()
    {
        return Err(format!("the directory {} does not exist", directory.display()));
    }
    let lowercase = text.to_ascii_lowercase();
    if lowercase.ends_with(".html") || lowercase.ends_with(".htm") {
        return Ok(PathBuf::from(text));
    }
    Err("the name must end in .html; for a PDF, print that page from a browser".to_owned())
}

/// Writes a page, and warns if it lacks its charts.
pub fn write(path: &Path, page: &str) -> Result<(), CliError> {
    warn_if_not_built("the page has no charts");
    std::fs::write(path, page).map_err(CliError::context(format!("cannot write {}", path.display())))
}
