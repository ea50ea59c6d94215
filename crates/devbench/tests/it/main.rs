//! Runs the `overlay-devbench` program. These tests do not use the `overlay` library, so they do not link DataFusion.
//!
//! They need the `overlay` program in the same target directory; `cargo test --workspace` builds it.

#[allow(dead_code)]
#[path = "../../../../tests/it/support/csv_text.rs"]
mod csv_text;
mod engine;
mod fairness;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use overlay_ingest::airnow::generate::{GenerateOptions, generate};
use tempfile::TempDir;

const PROGRAM: &str = env!("CARGO_BIN_EXE_overlay-devbench");

/// A working directory for the program, with a private directory for temporary files.
struct Sandbox(TempDir);

impl Default for Sandbox {
    fn default() -> Sandbox {
        let sandbox = Sandbox(tempfile::tempdir().unwrap());
        fs::create_dir(sandbox.path("tmp")).unwrap();
        sandbox
    }
}

impl Sandbox {
    /// Creates a sandbox with a small generated dataset in `dataset`.
    fn with_dataset() -> Sandbox {
        let sandbox = Sandbox::default();
        let options = GenerateOptions { days: 4, sites: 40, ..GenerateOptions::default() };
        generate(&sandbox.path("dataset"), &options).unwrap();
        sandbox
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Lists the temporary files that the program left behind.
    fn leftovers(&self) -> Vec<PathBuf> {
        fs::read_dir(self.path("tmp")).unwrap().map(|entry| entry.unwrap().path()).collect()
    }

    /// Runs the program, checks its exit code and that stderr contains each of `messages`, and returns stdout.
    #[track_caller]
    fn check(&self, arguments: &[&str], code: i32, messages: &[&str]) -> String {
        self.check_program(Path::new(PROGRAM), arguments, code, messages)
    }

    #[track_caller]
    fn check_program(&self, program: &Path, arguments: &[&str], code: i32, messages: &[&str]) -> String {
        let mut command = Command::new(program);
        let output = command.args(arguments).current_dir(&self.0).env("TMPDIR", self.path("tmp")).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {stderr}");
        assert!(messages.iter().all(|message| stderr.contains(message)), "{arguments:?}: {stderr}");
        String::from_utf8(output.stdout).unwrap()
    }
}
