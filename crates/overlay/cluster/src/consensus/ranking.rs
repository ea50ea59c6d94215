//! Orders the members by their fitness to vote.

use std::collections::{BTreeMap, BTreeSet};

use overlay_core::NodeId;

use crate::routing::failure_domain::{FailureDomain, spread};

/// The members in the order in which they should vote.
#[derive(Debug, Default)]
pub struct Ranking {
    members: Vec<NodeId>,
    down: BTreeSet<NodeId>,
}

impl Ranking {
    /// Puts live members first, [spread] over their failure domains, and otherwise keeps the order of `preferred`.
    pub fn new(
        preferred: &[NodeId],
        domains: &BTreeMap<NodeId, FailureDomain>,
        is_down: impl Fn(&NodeId) -> bool,
    ) -> Ranking {
        let (down, live): (Vec<&NodeId>, Vec<&NodeId>) = preferred.iter().partition(|id| is_down(id));
        let mut members = spread(live.into_iter(), domains);
        members.extend(down.iter().copied().cloned());
        Ranking { members, down: down.into_iter().cloned().collect() }
    }

    /// Iterates over the members, the fittest first.
    pub fn iter(&self) -> impl Iterator<Item = &NodeId> {
        self.members.iter()
    }

    /// Returns whether no member is ranked.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    pub(super) fn is_down(&self, id: &NodeId) -> bool {
        self.down.contains(id)
    }
}

#[cfg(test)]
mod tests {
    use overlay_core::ids::join_ids;

    use super::*;

    #[test]
    fn voters_are_alive_and_spread_over_failure_domains() {
        let succession = ["a1", "a2", "a3", "b1", "b2", "c1"].map(NodeId::from);
        let domains = succession
            .iter()
            .map(|id| (id.clone(), FailureDomain { router: None, host: id.as_str()[..1].to_owned() }))
            .collect();
        let rank =
            |down: &str| join_ids(Ranking::new(&succession, &domains, |id| down.contains(id.as_str())).iter(), " ");
        assert_eq!(rank(""), "a1 b1 c1 a2 b2 a3");
        assert_eq!(rank("a1 c1"), "a2 b1 a3 b2 a1 c1");
    }
}
