//! Configuration errors. All problems in a file are reported together; each names the key's path, the fault and a
//! remedy.

use std::cell::RefCell;
use std::fmt;
use std::path::PathBuf;

use overlay_core::plural::plural;

/// One problem in a configuration.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    /// The key's path, such as `processes.A.neighbors[1]`, or the flag's name for an override.
    pub path: String,
    pub fault: ConfigFault,
}

/// A description of an invalid value, with an optional remedy.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConfigFault {
    pub message: String,
    pub hint: Option<String>,
}

impl ConfigFault {
    pub(super) fn new(message: impl Into<String>) -> ConfigFault {
        ConfigFault { message: message.into(), hint: None }
    }

    pub(super) fn hint(self, hint: impl Into<String>) -> ConfigFault {
        ConfigFault { hint: Some(hint.into()), ..self }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path, self.fault.message)?;
        match &self.fault.hint {
            Some(hint) => write!(f, "; {hint}"),
            None => Ok(()),
        }
    }
}

/// An unusable configuration. It is not retryable: the file or flag must be corrected.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("cannot read configuration file {}", path.display())]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error("configuration file {name} exceeds the limit of {max} bytes")]
    TooLarge { name: String, max: u64 },
    #[error("{name}:{line}:{column}: {message}")]
    Syntax { name: String, line: usize, column: usize, message: String },
    #[error("{name}: {}{}", plural(problems.len(), "problem"), format_problems(problems))]
    Problems { name: String, problems: Vec<Problem> },
}

impl ConfigError {
    /// Returns the individual problems; empty if the file could not be read or parsed.
    pub fn problems(&self) -> &[Problem] {
        match self {
            ConfigError::Problems { problems, .. } => problems,
            _ => &[],
        }
    }
}

fn format_problems(problems: &[Problem]) -> String {
    problems.iter().map(|problem| format!("\n  {problem}")).collect()
}

/// Collects problems while a file is read and checked.
#[derive(Debug, Default)]
pub(super) struct Problems(RefCell<Vec<Problem>>);

impl Problems {
    pub(super) fn add(&self, path: impl Into<String>, fault: ConfigFault) {
        self.0.borrow_mut().push(Problem { path: path.into(), fault });
    }

    /// Returns the value, or records the problem and returns `None`.
    pub(super) fn record<T>(&self, path: &str, result: Result<T, ConfigFault>) -> Option<T> {
        result.map_err(|fault| self.add(path, fault)).ok()
    }

    /// Fails if any problem was recorded. `name` identifies the source of the settings.
    pub(super) fn check(&self, name: &str) -> Result<(), ConfigError> {
        let problems = self.0.borrow().clone();
        if problems.is_empty() { Ok(()) } else { Err(ConfigError::Problems { name: name.into(), problems }) }
    }

    pub(super) fn into_vec(self) -> Vec<Problem> {
        self.0.into_inner()
    }
}
