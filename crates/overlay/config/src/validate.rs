//! Checks the settings against each other.
//!
//! Referenced ids must exist, links must be listed at both ends and form a connected graph, there must be one Leader,
//! and team date ranges must be disjoint and each have a data node. Settings that failed to parse are skipped, so that
//! each mistake is reported once.

use std::collections::{BTreeMap, BTreeSet};

use overlay_cluster::liveness::failure_detector::SUSPECTED_AFTER_PROBES;
use overlay_cluster::routing::{Graph, Replicas};
use overlay_core::suggestion::suggestion;
use overlay_core::{DateRange, Link, NodeId, Role, Team};

use super::error::{ConfigFault, Problems};
use super::read::{Draft, DraftProcess};
use super::{DatasetConfig, HttpPort, MembershipConfig, TeamConfig, is_loopback, join_host_port};

type ProcessTable = BTreeMap<NodeId, DraftProcess>;

pub(super) fn check(draft: &Draft, problems: &Problems) {
    if let Some(datasets) = &draft.datasets {
        check_datasets(datasets, problems);
    }
    if (draft.tls, draft.plaintext) == (Some(true), Some(true)) {
        problems.add("plaintext", ConfigFault::new("contradicts \"tls\": true").hint("remove one of the two keys"));
    }
    if let Some(teams) = &draft.teams {
        check_dates(teams, problems);
    }
    if let (Some(replicas), Some(replicas_min)) = (draft.replicas, draft.replicas_min) {
        check_replicas_min(replicas, replicas_min, "replicas_min", problems);
    }
    if let Some(membership) = &draft.membership {
        check_membership(membership, "membership.down_after_ms", problems);
    }
    if let Some(processes) = &draft.processes {
        check_ids(processes, problems);
        check_leader(processes, problems);
        check_addresses(processes, problems);
        check_neighbors(processes, problems);
        check_succession(draft.succession.as_deref().unwrap_or_default(), processes, problems);
        if draft.tls == Some(false) {
            check_no_acme(processes, problems);
        }
        if draft.faults == Some(true) {
            check_faults(processes, problems);
        }
        if let Some(teams) = &draft.teams {
            check_teams(teams, processes, problems);
        }
    }
}

/// Reports the processes that would order a certificate, in a cluster that may run without TLS.
fn check_no_acme(processes: &ProcessTable, problems: &Problems) {
    for (id, process) in processes {
        if matches!(process.acme, Some(Some(_))) {
            let fault = ConfigFault::new("needs TLS").hint("set \"tls\": true at the top level");
            problems.add(format!("processes.{id}.acme"), fault);
        }
    }
}

/// Rejects a `replicas_min` that no write could satisfy. `path` names the setting to report.
pub(super) fn check_replicas_min(replicas: Replicas, replicas_min: Option<u32>, path: &str, problems: &Problems) {
    if let (Replicas::Count(replicas), Some(minimum)) = (replicas, replicas_min)
        && minimum > replicas
    {
        let fault = ConfigFault::new(format!("must not exceed `replicas`, which is {replicas} (got {minimum})"));
        problems.add(path, fault.hint("lower it or raise `replicas`"));
    }
}

/// Checks that a member is suspected before it is marked down.
pub(super) fn check_membership(membership: &MembershipConfig, path: &str, problems: &Problems) {
    let down_ms = membership.down_after_ms;
    let suspect_ms = membership.probe_interval_ms * u64::from(SUSPECTED_AFTER_PROBES);
    if down_ms <= suspect_ms {
        let message = format!(
            "must be more than {SUSPECTED_AFTER_PROBES} × probe_interval_ms = {suspect_ms} ms (got {down_ms} ms)"
        );
        problems.add(
            path,
            ConfigFault::new(message).hint("a node that is suspected of having failed needs time to respond"),
        );
    }
}

/// Checks that names, tables and caches are unique. Otherwise two datasets would share partition ids, rows or files.
fn check_datasets(datasets: &[DatasetConfig], problems: &Problems) {
    if datasets.is_empty() {
        problems.add("datasets", ConfigFault::new("must contain at least one dataset"));
    }
    for (i, dataset) in datasets.iter().enumerate() {
        let find_duplicate = |is_same: &dyn Fn(&DatasetConfig) -> bool| datasets[..i].iter().position(is_same);
        let cache = dataset.cache.display().to_string();
        for (key, value, other) in [
            ("name", &dataset.name, find_duplicate(&|other| other.name == dataset.name)),
            ("table", &dataset.table, find_duplicate(&|other| other.table == dataset.table)),
            ("cache", &cache, find_duplicate(&|other| other.cache == dataset.cache)),
        ] {
            if let Some(other) = other {
                let fault = ConfigFault::new(format!("{value:?} is already used by datasets[{other}]"));
                problems.add(format!("datasets[{i}].{key}"), fault.hint(format!("each dataset needs its own {key}")));
            }
        }
    }
}

fn check_dates(teams: &BTreeMap<Team, Option<TeamConfig>>, problems: &Problems) {
    if teams.is_empty() {
        problems.add("teams", ConfigFault::new("must contain at least one team"));
    }
    let ranges: Vec<(&Team, DateRange)> =
        teams.iter().filter_map(|(name, team)| Some((name, team.as_ref()?.range?))).collect();
    for (i, (team, range)) in ranges.iter().enumerate() {
        for (earlier, other) in &ranges[..i] {
            if range.overlaps(other) {
                let message = format!(
                    "date range {}..{} overlaps that of team {earlier} ({}..{})",
                    range.from, range.to, other.from, other.to
                );
                problems
                    .add(format!("teams.{team}"), ConfigFault::new(message).hint("a date can belong to only one team"));
            }
        }
    }
}

fn check_ids(processes: &ProcessTable, problems: &Problems) {
    if processes.is_empty() {
        problems.add("processes", ConfigFault::new("must contain at least one node"));
    }
    let mut seen: BTreeMap<String, &NodeId> = BTreeMap::new();
    for id in processes.keys() {
        if let Some(other) = seen.insert(id.as_str().to_ascii_lowercase(), id) {
            let fault = ConfigFault::new(format!("differs from {other} only in case"));
            let hint = "rename one, because ids are used in file names and some file systems ignore case";
            problems.add(format!("processes.{id}"), fault.hint(hint));
        }
    }
}

fn check_leader(processes: &ProcessTable, problems: &Problems) {
    let leaders: Vec<&NodeId> =
        processes.iter().filter(|(_, draft)| draft.role == Some(Role::Leader)).map(|(id, _)| id).collect();
    // A role that failed to parse may have been `leader`.
    let all_roles_parsed = processes.values().all(|draft| draft.role.is_some());
    if leaders.is_empty() && all_roles_parsed && !processes.is_empty() {
        let fault =
            ConfigFault::new("no node has the role leader").hint("set \"role\": \"leader\" on exactly one node");
        problems.add("processes", fault);
    }
    for second in leaders.iter().skip(1) {
        let fault =
            ConfigFault::new(format!("{} is already the leader", leaders[0])).hint("only one node can have this role");
        problems.add(format!("processes.{second}.role"), fault);
    }
}

fn check_faults(processes: &ProcessTable, problems: &Problems) {
    let non_loopback = |(id, draft): (&NodeId, &DraftProcess)| {
        let mut hosts = draft.host.iter().chain(draft.listen_address.iter().map(|(host, _)| host));
        hosts
            .find(|host| !is_loopback(host))
            .map(|host| format!("cannot be enabled because {id} uses the non-loopback host {host}"))
    };
    if let Some(message) = processes.iter().find_map(non_loopback) {
        let hint = "faults can be injected only on one machine, so use 127.0.0.1 for every node or remove `faults`";
        problems.add("faults", ConfigFault::new(message).hint(hint));
    }
}

/// Checks the succession list. The Leader may appear only as its first entry.
fn check_succession(succession: &[NodeId], processes: &ProcessTable, problems: &Problems) {
    let ids: Vec<&str> = processes.keys().map(NodeId::as_str).collect();
    for (i, id) in succession.iter().enumerate() {
        let fault = match processes.get(id) {
            None => ConfigFault::new(format!("unknown node {id}")).hint(suggestion(id.as_str(), &ids)),
            Some(_) if succession[..i].contains(id) => ConfigFault::new(format!("{id} is listed twice")),
            Some(draft) if i > 0 && draft.role == Some(Role::Leader) => ConfigFault::new(format!("{id} is the leader"))
                .hint("it always leads while it is up, so list it first or omit it"),
            Some(_) => continue,
        };
        problems.add(format!("succession[{i}]"), fault);
    }
}

fn check_addresses(processes: &ProcessTable, problems: &Problems) {
    let mut seen: BTreeMap<(&str, u16), &NodeId> = BTreeMap::new();
    let ports = processes.iter().flat_map(|(id, draft)| {
        let http_port = match draft.http_port {
            Some(HttpPort::Fixed(port)) => Some(port),
            _ => None,
        };
        [
            (id, draft, "port", draft.port),
            (id, draft, "http_port", http_port),
            (id, draft, "postgres_port", draft.postgres_port.flatten()),
            (id, draft, "device_address", draft.device_address.flatten().map(|address| address.port())),
        ]
    });
    for (id, draft, key, port) in ports {
        let (Some(host), Some(port)) = (&draft.host, port.filter(|port| *port != 0)) else { continue };
        if let Some(other) = seen.insert((host, port), id) {
            let fault = ConfigFault::new(format!("{other} already uses the address {}", join_host_port(host, port)));
            problems.add(format!("processes.{id}.{key}"), fault);
        }
    }
}

fn check_neighbors(processes: &ProcessTable, problems: &Problems) {
    let ids: Vec<&str> = processes.keys().map(NodeId::as_str).collect();
    let mut graph = Graph::default();
    let mut all_valid = true;
    for (id, draft) in processes {
        let Some(neighbors) = &draft.neighbors else {
            all_valid = false;
            continue;
        };
        let mut seen = BTreeSet::new();
        for (i, neighbor) in neighbors.iter().enumerate() {
            let fault = if neighbor == id {
                ConfigFault::new("a node cannot be its own neighbor")
            } else if !seen.insert(neighbor) {
                ConfigFault::new(format!("{neighbor} is listed twice"))
            } else {
                match processes.get(neighbor).map(|other| &other.neighbors) {
                    None => {
                        ConfigFault::new(format!("unknown node {neighbor}")).hint(suggestion(neighbor.as_str(), &ids))
                    }
                    Some(Some(peer_neighbors)) if !peer_neighbors.contains(id) => {
                        ConfigFault::new(format!("{neighbor} does not list {id} as a neighbor")).hint(format!(
                            "links must be listed at both ends, so add \"{id}\" to processes.{neighbor}.neighbors"
                        ))
                    }
                    Some(_) => {
                        graph.insert(Link::between(id, neighbor));
                        continue;
                    }
                }
            };
            all_valid = false;
            problems.add(format!("processes.{id}.neighbors[{i}]"), fault);
        }
    }
    let components = graph.components(processes.keys());
    // An invalid link may be the cause of a disconnected graph, so do not report both.
    if all_valid && components.len() > 1 {
        let groups: Vec<String> = components.iter().map(|group| overlay_core::ids::join_ids(group, " ")).collect();
        let fault =
            ConfigFault::new(format!("the links split the cluster into disconnected groups: {}", groups.join(" | ")));
        problems.add("processes", fault.hint("add `neighbors` so that every node is reachable from every other"));
    }
}

fn check_teams(teams: &BTreeMap<Team, Option<TeamConfig>>, processes: &ProcessTable, problems: &Problems) {
    let lacks_date_range =
        |team: &Team| teams.get(team).is_some_and(|config| config.is_some_and(|config| config.range.is_none()));
    let has_date_range = |config: &Option<TeamConfig>| config.is_some_and(|config| config.range.is_some());
    let teams_with_range: Vec<&Team> =
        teams.iter().filter(|(_, config)| has_date_range(config)).map(|(team, _)| team).collect();
    let teams: BTreeSet<&Team> = teams.keys().collect();
    let names: Vec<&str> = teams.iter().map(|team| team.as_str()).collect();
    let mut team_leaders: BTreeMap<&Team, &NodeId> = BTreeMap::new();
    let mut teams_with_data_node: BTreeSet<&Team> = BTreeSet::new();
    for (id, draft) in processes {
        let Some(team) = &draft.team else { continue };
        if !teams.contains(team) {
            let fault = ConfigFault::new(format!("unknown team {team}")).hint(suggestion(team.as_str(), &names));
            problems.add(format!("processes.{id}.team"), fault);
        }
        if lacks_date_range(team) {
            let fault = ConfigFault::new(format!("team {team} has no date range"))
                .hint(format!("set `from` and `to` in teams.{team}"));
            problems.add(format!("processes.{id}.team"), fault);
        }
        if draft.holds_data != Some(false) {
            teams_with_data_node.insert(team);
        }
        if draft.role == Some(Role::TeamLeader)
            && let Some(other) = team_leaders.insert(team, id)
        {
            let fault = ConfigFault::new(format!("{other} is already the team leader of {team}"));
            problems.add(format!("processes.{id}.role"), fault.hint("a team can have only one team leader"));
        }
    }
    // A process that failed to parse may be the team's data node.
    let all_teams_parsed = processes.values().all(|draft| draft.team.is_some());
    for team in teams_with_range.into_iter().filter(|team| all_teams_parsed && !teams_with_data_node.contains(*team)) {
        let fault = ConfigFault::new("no node of the team stores data, so its dates cannot be queried")
            .hint("add a node with \"holds_data\": true");
        problems.add(format!("teams.{team}"), fault);
    }
}
