//! `completions` and `man`: what a shell and a reader are told of every command, made from the same words as `--help`.

use std::fs;
use std::path::Path;

use clap::CommandFactory;
use clap_complete::{Shell, generate};

use super::Arguments;
use crate::cli::error::{CliError, Exit};

const NAME: &str = "overlay";

/// Prints a script that lets the shell complete commands and options.
pub fn completions(shell: Shell) -> Result<Exit, CliError> {
    let mut script = Vec::new();
    generate(shell, &mut Arguments::command(), NAME, &mut script);
    print!("{}", String::from_utf8_lossy(&script));
    Ok(Exit::OK)
}

/// Prints the manual's first page, or writes a page for each command into the folder.
pub fn man(folder: Option<&Path>) -> Result<Exit, CliError> {
    let Some(folder) = folder else {
        let mut page = Vec::new();
        let written = clap_mangen::Man::new(Arguments::command()).render(&mut page);
        written.map_err(|error| CliError::caused(Exit::FAILED, "the manual cannot be written", &error))?;
        print!("{}", String::from_utf8_lossy(&page));
        return Ok(Exit::OK);
    };
    let written = fs::create_dir_all(folder).and_then(|()| clap_mangen::generate_to(Arguments::command(), folder));
    let what = || format!("the manual cannot be written to {}", folder.display());
    written.map_err(|error| CliError::caused(Exit::FAILED, what(), &error))?;
    Ok(Exit::OK)
}
