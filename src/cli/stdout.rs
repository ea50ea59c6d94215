//! `print!`, `eprint!` and their like of the command line.
//!
//! Those of the standard library panic where nothing can be written. Here a reader that has seen enough, as `head` has,
//! ends the program in peace, and a full disk is told and ends it with 1. Commands that stream rows write by
//! themselves.

use std::io::{self, ErrorKind, Write};
use std::{fmt, process};

use crate::cli::error::Exit;

macro_rules! print {
    ($($text:tt)*) => { $crate::cli::stdout::write(format_args!($($text)*)) };
}

macro_rules! println {
    ($($text:tt)*) => { $crate::cli::stdout::write(format_args!("{}\n", format_args!($($text)*))) };
}

/// In one write, since stderr has no buffer: who waits for a line must not find half of it, and the lines of processes that
/// share a terminal must not run into each other. Where nobody can be told of a failure there is nothing else to do.
macro_rules! eprint {
    ($($text:tt)*) => {{
        let _ = ::std::io::Write::write_all(&mut ::std::io::stderr(), format!($($text)*).as_bytes());
    }};
}

macro_rules! eprintln {
    ($($text:tt)*) => { eprint!("{}\n", format_args!($($text)*)) };
}

/// Writes to stdout, or ends the program.
pub fn write(text: fmt::Arguments<'_>) {
    let mut stdout = io::stdout().lock();
    let Err(error) = stdout.write_fmt(text).and_then(|()| stdout.flush()) else { return };
    if error.kind() == ErrorKind::BrokenPipe {
        process::exit(0);
    }
    eprintln!("error: cannot write to stdout: {error}");
    process::exit(Exit::FAILED.0.into())
}
