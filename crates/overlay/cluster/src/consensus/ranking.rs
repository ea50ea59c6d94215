//! Orders the members by their fitness to vote.

use std::collections::{BTreeMap, BTreeSet};

use overlay_core::NodeId;

/// The members in the order in which they should vote.
#[derive(Debug, Default)]
pub struct Ranking {
    members: Vec<NodeId>,
    down: BTreeSet<NodeId>,
}

impl Ranking {
    /// Puts live members first, one from each failure domain before a second from any, and otherwise keeps the order of
    /// `preferred`. A member that is not in `domains` fails by itself.
    pub fn new(preferred: &[NodeId], domains: &BTreeMap<NodeId, String>, is_down: impl Fn(&NodeId) -> bool) -> Ranking {
        let down: BTreeSet<NodeId> = preferred.iter().filter(|id| is_down(id)).cloned().collect();
        let mut members_by_domain: BTreeMap<&str, usize> = BTreeMap::new();
        let mut ranked = Vec::with_capacity(preferred.len());
        for id in preferred {
            let mut rank = if down.contains(id) { usize::MAX } else { 0 };
            if let (0, Some(domain)) = (rank, domains.get(id)) {
                let earlier = members_by_domain.entry(domain).or_default();
                rank = *earlier;
                *earlier += 1;
            }
            ranked.push((rank, id));
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        Ranking { members: ranked.into_iter().map(|(_, id)| id.clone()).collect(), down }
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
        let domains = succession.iter().map(|id| (id.clone(), id.as_str()[..1].to_owned())).collect();
        let rank =
            |down: &str| join_ids(Ranking::new(&succession, &domains, |id| down.contains(id.as_str())).iter(), " ");
        assert_eq!(rank(""), "a1 b1 c1 a2 b2 a3");
        assert_eq!(rank("a1 c1"), "a2 b1 a3 b2 a1 c1");
    }
}
