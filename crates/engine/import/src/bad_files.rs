//! Collects the errors of single files, so that one attempt names all files that need repair.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use overlay_core::plural::plural;

use crate::{Error, ErrorKind, UNNAMED};

/// The number of files that one message or report lists. It keeps the message within a screen.
pub const LISTED_FILES_MAX: usize = 20;

/// Returns the number of files, followed by the first of their `names`.
pub fn list_names(names: &[String]) -> String {
    format!("{}: {}", plural(names.len(), "file"), names[..names.len().min(LISTED_FILES_MAX)].join(", "))
}

/// The first error of each file, by its name. An import that has any must fail.
#[derive(Default)]
pub struct BadFiles(RefCell<BTreeMap<String, Error>>);

impl BadFiles {
    /// Records the error of `result`, which occurred in the file `name`.
    ///
    /// # Errors
    /// Returns an error that ends the import, such as a full disk or a limit on its size.
    pub fn record(&self, name: &str, result: Result<(), Error>) -> Result<(), Error> {
        let Err(mut error) = result else { return Ok(()) };
        if matches!(error.kind, ErrorKind::Storage | ErrorKind::Cancelled) {
            return Err(error);
        }
        if !error.names_file && name != UNNAMED {
            error = Error { message: format!("{name}: {error}"), ..error }.naming_file();
        }
        if !error.is_about_input() {
            return Err(error);
        }
        self.0.borrow_mut().entry(name.to_owned()).or_insert(error);
        Ok(())
    }

    /// Returns whether the file `name` has an error.
    pub fn contains(&self, name: &str) -> bool {
        self.0.borrow().contains_key(name)
    }

    /// Replaces or removes the error of the file `name`.
    pub fn set(&self, name: &str, error: Option<Error>) {
        match error {
            Some(error) => self.0.borrow_mut().insert(name.to_owned(), error),
            None => self.0.borrow_mut().remove(name),
        };
    }

    /// Fails if any file has an error. The errors of several files become one, which has the kind of the first.
    pub fn check(&self) -> Result<(), Error> {
        let errors = self.0.borrow();
        let Some(first) = errors.values().next() else { return Ok(()) };
        if errors.len() == 1 {
            return Err(first.clone());
        }
        let mut message = format!("{} files cannot be imported:", errors.len());
        let mut hints = BTreeSet::new();
        for error in errors.values().take(LISTED_FILES_MAX) {
            message += &format!("\n  {error}");
            hints.extend(error.hint.as_deref());
        }
        if errors.len() > LISTED_FILES_MAX {
            message += &format!("\n  and {} more", errors.len() - LISTED_FILES_MAX);
        }
        let hint = (!hints.is_empty()).then(|| Vec::from_iter(hints).join("; "));
        Err(Error { message, hint, ..first.clone() })
    }
}
