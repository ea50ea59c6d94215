//! The groups of members that fail together: those on one host, and those behind one router.

use std::collections::BTreeMap;
use std::net::IpAddr;

use overlay_core::NodeId;

/// Where a member runs. Equal values mean the same host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FailureDomain {
    pub router: Option<IpAddr>,
    pub host: String,
}

impl FailureDomain {
    /// Returns whether the loss of one router or host would take both members.
    pub fn overlaps(&self, other: &FailureDomain) -> bool {
        self.site() == other.site()
    }

    /// Returns the router, or the host if there is none.
    fn site(&self) -> (Option<IpAddr>, Option<&str>) {
        (self.router, self.router.is_none().then_some(&self.host))
    }
}

/// Puts one member of each host before a second of any, and among those one behind each router before a second behind any.
/// Otherwise it keeps the order of `members`. A member that is not in `domains` fails by itself.
pub fn spread<'a>(members: impl Iterator<Item = &'a NodeId>, domains: &BTreeMap<NodeId, FailureDomain>) -> Vec<NodeId> {
    let mut on_host = BTreeMap::new();
    let mut in_site = BTreeMap::new();
    let mut ranked = Vec::new();
    for id in members {
        let rank = domains.get(id).map(|domain| {
            let round = count_earlier(&mut on_host, domain);
            (round, count_earlier(&mut in_site, (round, domain.site())))
        });
        ranked.push((rank.unwrap_or_default(), id));
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, id)| id.clone()).collect()
}

/// Counts `key`, and returns how often it has occurred before.
fn count_earlier<K: Ord>(counts: &mut BTreeMap<K, usize>, key: K) -> usize {
    let count = counts.entry(key).or_default();
    std::mem::replace(count, *count + 1)
}

#[cfg(test)]
mod tests {
    use overlay_core::ids::join_ids;

    use super::*;

    #[test]
    fn members_are_spread_over_hosts_and_routers() {
        // The router, the host and the process. Hosts behind different routers have the same names.
        let members = ["1a1", "1a2", "1b1", "1c1", "2a1", "2b1", "-a1", "-a2"].map(NodeId::from);
        let domain = |id: &str| FailureDomain {
            router: id[..1].parse().ok().map(|number: u8| IpAddr::from([203, 0, 113, number])),
            host: id[1..2].to_owned(),
        };
        let domains = members.iter().map(|id| (id.clone(), domain(id.as_str()))).collect();
        assert_eq!(join_ids(&spread(members.iter(), &domains), " "), "1a1 2a1 -a1 1b1 2b1 1c1 1a2 -a2");
    }
}
