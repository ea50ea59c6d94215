//! The changes that the Leader makes by itself.

pub(crate) mod compaction;
pub(crate) mod history;
pub(crate) mod retention;
