//! Replacements for `print!`, `eprint!` and their variants that never panic.
//!
//! The standard macros panic if a write fails. Here, a closed pipe (as with `| head`) exits quietly with code 0, and
//! any other error on stdout, such as a full disk, is reported and exits with code 1. Commands that stream rows handle
//! write errors themselves.

use std::io::{self, ErrorKind, Write};
use std::{fmt, process};

use crate::cli::error::Exit;

macro_rules! print {
    ($($text:tt)*) => { $crate::cli::stdout::write(format_args!($($text)*)) };
}

macro_rules! println {
    ($($text:tt)*) => { $crate::cli::stdout::write(format_args!("{}\n", format_args!($($text)*))) };
}

/// Writes to stderr in a single call. Stderr is unbuffered, so separate writes could expose half a line to a reader, or
/// interleave with other processes on the same terminal. Errors are ignored, because there is nowhere to report them.
macro_rules! eprint {
    ($($text:tt)*) => {{
        let _ = ::std::io::Write::write_all(&mut ::std::io::stderr(), format!($($text)*).as_bytes());
    }};
}

macro_rules! eprintln {
    ($($text:tt)*) => { eprint!("{}\n", format_args!($($text)*)) };
}

/// Writes to stdout, and exits the process if that fails.
pub fn write(text: fmt::Arguments<'_>) {
    let mut stdout = io::stdout().lock();
    let Err(error) = stdout.write_fmt(text).and_then(|()| stdout.flush()) else { return };
    if error.kind() == ErrorKind::BrokenPipe {
        process::exit(0);
    }
    eprintln!("error: cannot write to stdout: {error}");
    process::exit(Exit::FAILED.0.into())
}
