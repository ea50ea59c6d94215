//! Selects the physical rules for each way in which a plan can be executed.
//!
//! - [`tree`] pushes work down to the scanning nodes, and leaves the rest to the Leader.
//! - `mesh` prepares a plan for execution in stages on all nodes.
//! - `spilling` prepares a plan that spills to the Leader's disk.

pub(crate) mod mesh;
pub(crate) mod spilling;
pub mod tree;
