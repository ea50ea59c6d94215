//! The tasks that keep this node linked to its neighbours, and send the membership state over the links.
//!
//! - [`link_tasks`] maintains one link.
//! - [`adopted_links`] opens and closes the links that are not configured.

pub(crate) mod adopted_links;
pub(crate) mod link_tasks;
