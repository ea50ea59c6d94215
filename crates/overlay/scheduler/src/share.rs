//! Identifies the flow, client and query to which work is charged. A query's share accompanies its work on every node.

use std::fmt;

use overlay_core::Team;
use overlay_core::api::query_id::QueryId;

/// The unit to which queries are charged: a team, or `none` for all queries that specify no team. `none` has the same
/// limits as a team.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Flow(pub Option<Team>);

impl fmt::Display for Flow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.0.as_ref().map_or("none", Team::as_str))
    }
}

/// A query's position in the three-level scheduling hierarchy. Flows share a node by weight. The clients of a flow, and
/// the queries of a client, share equally.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Share {
    pub flow: Flow,
    /// A digest of the name by which the client identifies itself.
    pub client: u64,
    pub query: QueryId,
    /// The flow's relative weight, from 1 to 1000. A weight of 0 disables fair queueing: such work runs in arrival
    /// order and competes as a single flow of weight 1.
    pub weight: u32,
}
