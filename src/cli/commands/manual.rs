//! `overlay generate completions` and `overlay generate man`: shell completions and manual pages, generated from the
//! same definitions as `--help`.

use std::fs;
use std::path::Path;

use clap_complete::{Shell, generate};

use crate::cli::error::{CliError, Exit};
use crate::cli::help::command_tree;

const PROGRAM_NAME: &str = "overlay";

/// Prints a script that lets the shell complete commands and options.
pub fn completions(shell: Shell) -> Result<Exit, CliError> {
    let mut script = Vec::new();
    generate(shell, &mut command_tree(), PROGRAM_NAME, &mut script);
    print!("{}", String::from_utf8_lossy(&script));
    Ok(Exit::OK)
}

/// Prints the main manual page, or writes one page per command into `directory`.
pub fn man(directory: Option<&Path>) -> Result<Exit, CliError> {
    let Some(directory) = directory else {
        let mut page = Vec::new();
        let result = clap_mangen::Man::new(command_tree()).render(&mut page);
        result.map_err(CliError::context("cannot generate the manual page"))?;
        print!("{}", String::from_utf8_lossy(&page));
        return Ok(Exit::OK);
    };
    let result = fs::create_dir_all(directory).and_then(|()| clap_mangen::generate_to(command_tree(), directory));
    let message = format!("cannot write the manual to {}", directory.display());
    result.map_err(CliError::context(message))?;
    Ok(Exit::OK)
}
