//! What the Leader misses: members that never announced, and days that nobody alive holds.

use std::collections::BTreeSet;
use std::fmt::Display;

use overlay_core::NodeId;
use overlay_core::api::status::PartitionStatus;
use overlay_core::plural::{agree, plural};

use super::finding::Finding;
use super::nodes::hears;
use super::probe::{Probe, elsewhere};
use crate::cli::output::table::grouped;
use crate::config::Config;
use crate::node::runtime::log;

/// What the Leader still misses.
pub fn holes(config: &Config, probes: &[Probe], flag: &str) -> Vec<Finding> {
    let leader = &config.leader().id;
    let Some(status) = probes.iter().find(|probe| probe.id == *leader).and_then(Probe::status) else {
        return Vec::new();
    };
    let mut findings = Vec::new();
    if !status.unheard.is_empty() {
        let verb = agree(status.unheard.len(), "has", "have");
        let text = format!(
            "{} {verb} never announced: nobody knows their days, so queries on those of their teams fail",
            overlay_core::ids::names(&status.unheard, " ")
        );
        let hosts = status.unheard.iter().filter_map(|id| config.process(id)).map(|process| process.host.as_str());
        let hosts = hosts.collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>().join(" and ");
        findings.push(Finding::warning(text, format!("type it on {hosts}: overlay{flag} up")));
    }
    // A node that is out of reach, or gone, counts as a holder for some seconds yet.
    let is_alive = |holder: &NodeId| {
        let probe = probes.iter().find(|probe| probe.id == *holder);
        let is_gone = |probe: &Probe| probe.is_gone() && elsewhere(probes, probe).is_none();
        hears(status, holder) && !probe.is_some_and(is_gone)
    };
    let is_hole = |one: &&PartitionStatus| !one.holders.iter().any(is_alive);
    let holes: Vec<&PartitionStatus> = status.partitions.iter().filter(is_hole).collect();
    if !holes.is_empty() {
        let dates: Vec<&str> = holes.iter().map(|hole| hole.date.as_str()).collect();
        let last = holes.iter().flat_map(|hole| hole.holders.iter().chain(&hole.last_holders));
        let last = overlay_core::ids::names(last.collect::<BTreeSet<_>>(), " ");
        let held = if last.is_empty() { String::new() } else { format!("; last held by {last}") };
        let (count, all) = (holes.len(), status.partitions.len());
        let text = format!("nobody alive holds {count} of {}: {}{held}", plural(all, "day"), few(&dates));
        findings.push(Finding::problem(
            text,
            format!("start who held them; see `overlay{flag} status` and {}/", log::LOG_DIR),
        ));
    } else if !status.partitions.is_empty() {
        let rows: u64 = status.partitions.iter().filter_map(|one| one.rows).sum();
        let text = format!(
            "{leader} knows {}, {}; all are held",
            plural(status.partitions.len(), "day"),
            plural(grouped(rows), "row")
        );
        findings.push(Finding::ok(text));
    }
    findings
}

/// The first few of a list.
pub fn few<T: Display>(things: &[T]) -> String {
    const SHOWN: usize = 6;
    let more = things.len().saturating_sub(SHOWN);
    let shown = things.iter().take(SHOWN).map(T::to_string).collect::<Vec<_>>().join(" ");
    if more == 0 { shown } else { format!("{shown} and {more} more") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lists_are_shortened() {
        assert_eq!(few(&["a", "b"]), "a b");
        assert_eq!(few(&["a"; 9]), "a a a a a a and 3 more");
    }
}
