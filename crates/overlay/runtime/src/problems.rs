//! The problems that the components of a node have raised. Its metrics add those of the cluster.
//!
//! They are kept only in memory, so that a node can report the failure of its disk. The component that detects a
//! problem raises it, raises it again after a restart, and clears it.

use std::collections::BTreeMap;

pub use overlay_core::api::problem::{Health, Problem, ProblemKind};
use parking_lot::Mutex;

/// The maximum number of problems of one kind, so that many faulty devices cannot displace a failed disk.
pub const PROBLEMS_PER_KIND_MAX: usize = 16;
/// The maximum length of a message and of a remedy.
const TEXT_CHARS_MAX: usize = 600;

/// The registry of one node. Its methods never wait for the disk, and therefore do not log.
#[derive(Debug, Default)]
pub struct Problems {
    by_kind: Mutex<BTreeMap<ProblemKind, BTreeMap<String, Problem>>>,
}

impl Problems {
    /// Records a problem, or replaces its texts. Ignores a new subject if the kind has [`PROBLEMS_PER_KIND_MAX`].
    pub fn raise(&self, kind: ProblemKind, subject: &str, message: impl AsRef<str>, remedy: impl AsRef<str>) {
        let mut by_kind = self.by_kind.lock();
        let problems = by_kind.entry(kind).or_default();
        if problems.len() < PROBLEMS_PER_KIND_MAX || problems.contains_key(subject) {
            let message = message.as_ref().chars().take(TEXT_CHARS_MAX).collect();
            let remedy = remedy.as_ref().chars().take(TEXT_CHARS_MAX).collect();
            problems.insert(subject.to_owned(), Problem { kind, subject: subject.to_owned(), message, remedy });
        }
    }

    /// Removes a problem, if it exists.
    pub fn clear(&self, kind: ProblemKind, subject: &str) {
        self.retain(kind, |other| other != subject);
    }

    /// Removes the problems of a kind for whose subject `keep` returns false. `keep` must not use the registry.
    pub fn retain(&self, kind: ProblemKind, mut keep: impl FnMut(&str) -> bool) {
        if let Some(problems) = self.by_kind.lock().get_mut(&kind) {
            problems.retain(|subject, _| keep(subject));
        }
    }

    /// Returns whether there is a problem of a kind.
    pub fn has(&self, kind: ProblemKind) -> bool {
        self.by_kind.lock().get(&kind).is_some_and(|problems| !problems.is_empty())
    }

    /// Returns the problems, ordered by kind and subject.
    pub fn current(&self) -> Vec<Problem> {
        self.by_kind.lock().values().flat_map(BTreeMap::values).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_each_kind_and_each_text() {
        let problems = Problems::default();
        for device in 0..=PROBLEMS_PER_KIND_MAX {
            problems.raise(ProblemKind::Clock, &device.to_string(), "old", "");
        }
        problems.raise(ProblemKind::Clock, "0", "new", "");
        problems.raise(ProblemKind::Storage, "", "é".repeat(TEXT_CHARS_MAX + 1), "");
        let current = problems.current();
        assert_eq!(current.len(), PROBLEMS_PER_KIND_MAX + 1);
        assert_eq!(current[0].message.chars().count(), TEXT_CHARS_MAX);
        assert_eq!(current[1].message, "new");
        problems.clear(ProblemKind::Storage, "");
        assert_eq!(problems.current(), current[1..]);
    }
}
