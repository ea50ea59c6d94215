//! What settings mean for each other: ids that exist, links that both ends list, one graph, one Leader, teams whose
//! dates are disjoint and held by somebody. Settings that could not be read are left out, so that one mistake is told
//! once.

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
        if draft.lessons == Some(true) {
            check_lessons(processes, problems);
        }
        if let Some(teams) = &draft.teams {
            check_teams(teams, processes, problems);
        }
    }
}

/// No addition could ever be answered. `path` is whose value is to be changed.
pub(super) fn check_replicas_min(replicas: Replicas, replicas_min: Option<u32>, path: &str, problems: &Problems) {
    if let (Replicas::Count(replicas), Some(least)) = (replicas, replicas_min)
        && least > replicas
    {
        let wrong = ConfigFault::new(format!("must be at most replicas (is {least} > {replicas})"));
        problems.add(path, wrong.hint("more copies than replicas are never made"));
    }
}

/// A member is probed, then suspected, then down.
pub(super) fn check_membership(membership: &MembershipConfig, path: &str, problems: &Problems) {
    let (down, suspect) = (membership.down_after_ms, membership.probe_interval_ms * u64::from(SUSPECTED_AFTER_PROBES));
    if down <= suspect {
        let what =
            format!("must be more than {SUSPECTED_AFTER_PROBES} × probe_interval_ms (is {down} ms, that is {suspect})");
        problems.add(path, ConfigFault::new(what).hint("who is suspected needs time to answer"));
    }
}

/// What two data sets cannot share: a name would make their partitions the same, a table their rows, a cache their
/// files.
fn check_datasets(datasets: &[DatasetConfig], problems: &Problems) {
    if datasets.is_empty() {
        problems.add("datasets", ConfigFault::new("there must be at least one data set"));
    }
    for (i, dataset) in datasets.iter().enumerate() {
        let other = |same: &dyn Fn(&DatasetConfig) -> bool| datasets[..i].iter().position(same);
        let cache = dataset.cache.display().to_string();
        for (key, value, other) in [
            ("name", &dataset.name, other(&|other| other.name == dataset.name)),
            ("table", &dataset.table, other(&|other| other.table == dataset.table)),
            ("cache", &cache, other(&|other| other.cache == dataset.cache)),
        ] {
            if let Some(other) = other {
                let wrong = ConfigFault::new(format!("is that of datasets[{other}] already (is {value:?})"));
                problems
                    .add(format!("datasets[{i}].{key}"), wrong.hint(format!("give each data set a {key} of its own")));
            }
        }
    }
}

fn check_dates(teams: &BTreeMap<Team, Option<TeamConfig>>, problems: &Problems) {
    if teams.is_empty() {
        problems.add("teams", ConfigFault::new("there must be at least one team"));
    }
    let ranges: Vec<(&Team, DateRange)> =
        teams.iter().filter_map(|(name, team)| Some((name, team.as_ref()?.range?))).collect();
    for (i, (team, range)) in ranges.iter().enumerate() {
        for (earlier, other) in &ranges[..i] {
            if range.overlaps(other) {
                let what = format!(
                    "shares days with {earlier} ({}..{} and {}..{})",
                    range.from, range.to, other.from, other.to
                );
                problems.add(format!("teams.{team}"), ConfigFault::new(what).hint("a day belongs to one team"));
            }
        }
    }
}

fn check_ids(processes: &ProcessTable, problems: &Problems) {
    if processes.is_empty() {
        problems.add("processes", ConfigFault::new("there must be at least one process"));
    }
    let mut seen: BTreeMap<String, &NodeId> = BTreeMap::new();
    for id in processes.keys() {
        if let Some(other) = seen.insert(id.as_str().to_ascii_lowercase(), id) {
            let wrong = ConfigFault::new(format!("differs from {other} in case only"));
            problems
                .add(format!("processes.{id}"), wrong.hint("files are named after ids, and some systems ignore case"));
        }
    }
}

fn check_leader(processes: &ProcessTable, problems: &Problems) {
    let leaders: Vec<&NodeId> =
        processes.iter().filter(|(_, draft)| draft.role == Some(Role::Leader)).map(|(id, _)| id).collect();
    // A role that could not be read may have been the Leader's.
    let all_read = processes.values().all(|draft| draft.role.is_some());
    if leaders.is_empty() && all_read && !processes.is_empty() {
        problems.add("processes", ConfigFault::new("no process has the role leader").hint("exactly one must"));
    }
    for second in leaders.iter().skip(1) {
        let wrong = ConfigFault::new(format!("{} is the leader already", leaders[0])).hint("exactly one must be");
        problems.add(format!("processes.{second}.role"), wrong);
    }
}

fn check_lessons(processes: &ProcessTable, problems: &Problems) {
    let elsewhere = |(id, draft): (&NodeId, &DraftProcess)| {
        let mut hosts = draft.host.iter().chain(draft.listens_at.iter().map(|(host, _)| host));
        hosts.find(|host| !is_loopback(host)).map(|host| format!("{id} has the host {host}"))
    };
    if let Some(what) = processes.iter().find_map(elsewhere) {
        let hint =
            "an overlay that others can reach is not to be broken on purpose; use 127.0.0.1, or leave lessons out";
        problems.add("lessons", ConfigFault::new(what).hint(hint));
    }
}

/// The Leader may stand there, as the first.
fn check_succession(succession: &[NodeId], processes: &ProcessTable, problems: &Problems) {
    let ids: Vec<&str> = processes.keys().map(NodeId::as_str).collect();
    for (i, id) in succession.iter().enumerate() {
        let wrong = match processes.get(id) {
            None => ConfigFault::new(format!("there is no process {id}")).hint(suggestion(id.as_str(), &ids)),
            Some(_) if succession[..i].contains(id) => ConfigFault::new(format!("{id} is listed twice")),
            Some(draft) if i > 0 && draft.role == Some(Role::Leader) => ConfigFault::new(format!("{id} is the leader"))
                .hint("it leads whenever it is there: put it first, or leave it out"),
            Some(_) => continue,
        };
        problems.add(format!("succession[{i}]"), wrong);
    }
}

fn check_addresses(processes: &ProcessTable, problems: &Problems) {
    let mut seen: BTreeMap<(&str, u16), &NodeId> = BTreeMap::new();
    let ports = processes.iter().flat_map(|(id, draft)| {
        let of_http = match draft.http_port {
            Some(HttpPort::Own(port)) => Some(port),
            _ => None,
        };
        [(id, draft, "port", draft.port), (id, draft, "http_port", of_http)]
    });
    for (id, draft, key, port) in ports {
        let (Some(host), Some(port)) = (&draft.host, port.filter(|port| *port != 0)) else { continue };
        if let Some(other) = seen.insert((host, port), id) {
            let wrong = ConfigFault::new(format!("{other} has the address {} already", join_host_port(host, port)));
            problems.add(format!("processes.{id}.{key}"), wrong);
        }
    }
}

fn check_neighbors(processes: &ProcessTable, problems: &Problems) {
    let ids: Vec<&str> = processes.keys().map(NodeId::as_str).collect();
    let mut graph = Graph::default();
    let mut sound = true;
    for (id, draft) in processes {
        let Some(neighbors) = &draft.neighbors else {
            sound = false;
            continue;
        };
        let mut seen = BTreeSet::new();
        for (i, neighbor) in neighbors.iter().enumerate() {
            let wrong = if neighbor == id {
                ConfigFault::new("a process is not its own neighbor")
            } else if !seen.insert(neighbor) {
                ConfigFault::new(format!("{neighbor} is listed twice"))
            } else {
                match processes.get(neighbor).map(|other| &other.neighbors) {
                    None => ConfigFault::new(format!("there is no process {neighbor}"))
                        .hint(suggestion(neighbor.as_str(), &ids)),
                    Some(Some(back)) if !back.contains(id) => ConfigFault::new(format!(
                        "{neighbor} does not list {id}"
                    ))
                    .hint(format!("a link is listed at both ends: add \"{id}\" to processes.{neighbor}.neighbors")),
                    Some(_) => {
                        graph.insert(Link::between(id, neighbor));
                        continue;
                    }
                }
            };
            sound = false;
            problems.add(format!("processes.{id}.neighbors[{i}]"), wrong);
        }
    }
    let components = graph.components(processes.keys());
    // While a link is wrong, what it would have connected is not worth a second message.
    if sound && components.len() > 1 {
        let groups: Vec<String> = components.iter().map(|group| overlay_core::ids::names(group, " ")).collect();
        let wrong = ConfigFault::new(format!("the overlay falls apart into {}", groups.join(" | ")));
        problems.add("processes", wrong.hint("every process must be reachable from every other"));
    }
}

fn check_teams(teams: &BTreeMap<Team, Option<TeamConfig>>, processes: &ProcessTable, problems: &Problems) {
    let has_no_days = |team: &Team| teams.get(team).is_some_and(|read| read.is_some_and(|read| read.range.is_none()));
    let has_days = |read: &Option<TeamConfig>| read.is_some_and(|read| read.range.is_some());
    let with_days: Vec<&Team> = teams.iter().filter(|(_, read)| has_days(read)).map(|(team, _)| team).collect();
    let teams: BTreeSet<&Team> = teams.keys().collect();
    let names: Vec<&str> = teams.iter().map(|team| team.as_str()).collect();
    let mut team_leaders: BTreeMap<&Team, &NodeId> = BTreeMap::new();
    let mut held: BTreeSet<&Team> = BTreeSet::new();
    for (id, draft) in processes {
        let Some(team) = &draft.team else { continue };
        if !teams.contains(team) {
            let wrong = ConfigFault::new(format!("there is no team {team}")).hint(suggestion(team.as_str(), &names));
            problems.add(format!("processes.{id}.team"), wrong);
        }
        if has_no_days(team) {
            let wrong =
                ConfigFault::new(format!("team {team} has no days")).hint(format!("give teams.{team} from and to"));
            problems.add(format!("processes.{id}.team"), wrong);
        }
        if draft.holds_data != Some(false) {
            held.insert(team);
        }
        if draft.role == Some(Role::TeamLeader)
            && let Some(other) = team_leaders.insert(team, id)
        {
            let wrong = ConfigFault::new(format!("{other} is the team leader of {team} already"));
            problems.add(format!("processes.{id}.role"), wrong.hint("a team has at most one"));
        }
    }
    // A process that could not be read may be the one that holds the team's data.
    let all_read = processes.values().all(|draft| draft.team.is_some());
    for team in with_days.into_iter().filter(|team| all_read && !held.contains(*team)) {
        let wrong = ConfigFault::new("no process of the team holds data").hint("its days could never be answered");
        problems.add(format!("teams.{team}"), wrong);
    }
}
