//! Writes the text that completes a configuration of the earlier systems; see `docs/teach/earlier_systems.md`.
//!
//! Those files do not say which days a team stores. The dates are proposed instead of assumed, because queries do not
//! include the days of a dataset that no team stores. Each hint ends with the text to paste.

use std::collections::{BTreeMap, BTreeSet};

use overlay_core::{Date, DateRange};

use super::DEFAULT_TEAM;
use super::error::ConfigFault;
use super::json::ConfigValue;
use super::value::name;

/// The start of the earlier systems' data, 2020-08-10, in Unix seconds.
const SEASON_START_S: i64 = 1_597_017_600;
/// The length of that data, which ends on 2020-09-24.
const SEASON_DAYS: usize = 46;
/// The days of each team but the last, which has the rest. This divides them between green and pink as before.
const TEAM_DAYS: usize = 11;

/// Describes the absence of `teams`, and proposes an entry for each team that a process names.
pub(super) fn missing_teams(document: &ConfigValue) -> ConfigFault {
    let fault = ConfigFault::new("required key is missing");
    let names = processes(document).iter().filter_map(|(_, process)| name(field(process, "team")?).ok());
    match format_teams(&names.collect()) {
        Some(teams) => fault.hint(format!("add the days that each team stores, before \"processes\": {teams},")),
        None => fault,
    }
}

/// Proposes a replacement for processes that have directed `connections` and no roles. Returns `None` for other files.
pub(super) fn directed_processes(document: &ConfigValue) -> Option<ConfigFault> {
    let processes = processes(document);
    if field(document, "teams").is_some() || processes.iter().any(|(_, process)| field(process, "role").is_some()) {
        return None;
    }
    let mut neighbors: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let mut targets = BTreeSet::new();
    for (id, process) in processes {
        let Some(ConfigValue::List(connections)) = field(process, "connections") else { continue };
        for connection in connections {
            let ConfigValue::String(target) = connection else { return None };
            neighbors.entry(id.as_str()).or_default().insert(target.as_str());
            neighbors.entry(target.as_str()).or_default().insert(id.as_str());
            targets.insert(target.as_str());
        }
    }
    // The portal, to which no process connects, becomes the Leader.
    let (leader, _) = processes.iter().min_by_key(|(id, _)| targets.contains(id.as_str()))?;
    let mut entries = Vec::new();
    for (id, process) in processes {
        let ConfigValue::String(host) = field(process, "host")? else { return None };
        let port = field(process, "port")?;
        let role = if id == leader { "leader" } else { "worker" };
        let peers = Vec::from_iter(neighbors.get(id.as_str())?);
        entries.push(format!(
            "      {id:?}: {{ \"id\": {id:?}, \"role\": {role:?}, \"team\": {DEFAULT_TEAM:?}, \"host\": {host:?}, \
             \"port\": {port}, \"neighbors\": {peers:?} }}"
        ));
    }
    let entries = entries.join(",\n");
    let teams = format_teams(&BTreeSet::from([DEFAULT_TEAM.to_owned()]))?;
    let fault = ConfigFault::new("`neighbors` and `teams` take the place of `connections` and `data_subset`");
    Some(fault.hint(format!("replace \"processes\" with:\n    {teams},\n    \"processes\": {{\n{entries}\n    }}")))
}

/// Formats the key `teams` with disjoint date ranges. Returns `None` if there are no names.
fn format_teams(names: &BTreeSet<String>) -> Option<String> {
    let last_index = names.len().checked_sub(1)?;
    let date = |day: usize| Date::from_unix_seconds(SEASON_START_S + 86_400 * day as i64);
    let mut entries = Vec::new();
    for (index, team) in names.iter().enumerate() {
        let start = index * TEAM_DAYS;
        let end = if index == last_index { SEASON_DAYS.max(start + TEAM_DAYS) } else { start + TEAM_DAYS };
        let range = if last_index == 0 { DateRange::ALL } else { DateRange { from: date(start)?, to: date(end - 1)? } };
        entries.push(format!(r#""{team}": {{ "from": "{}", "to": "{}" }}"#, range.from.compact(), range.to.compact()));
    }
    Some(format!(r#""teams": {{ {} }}"#, entries.join(", ")))
}

fn processes(document: &ConfigValue) -> &[(String, ConfigValue)] {
    match field(document, "processes") {
        Some(ConfigValue::Object(entries)) => entries.as_slice(),
        _ => &[],
    }
}

fn field<'a>(object: &'a ConfigValue, key: &str) -> Option<&'a ConfigValue> {
    let ConfigValue::Object(entries) = object else { return None };
    entries.iter().find(|(other, _)| other == key).map(|(_, value)| value)
}
