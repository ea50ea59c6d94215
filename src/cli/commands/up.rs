//! `overlay up` and `overlay down`: start and stop the nodes of this host.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use overlay_config::Config;
use overlay_core::NodeId;
use overlay_core::api::status::NodeStatus;
use overlay_core::plural::plural;
use overlay_host::os;
use overlay_output::table::{TextTable, format_count};
use overlay_output::unassigned_days;
use overlay_runtime::key_file::{self, KeyError};
use overlay_runtime::state_dir;
use overlay_runtime::state_format;

use super::tls;
use super::{faults, status};
use crate::cli::arguments::{DownArgs, GlobalArgs, UpArgs};
use crate::cli::error::{CliError, Exit};
use crate::cli::spawn::{self, Lifetime, NodeProcess};
use crate::cli::target::{self, Target};
use crate::cli::{local_state, unconfigured};

/// Maximum time for all started processes to respond.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the running nodes may wait for other nodes before `up` reports them as waiting and continues.
const PEER_WAIT_MAX: Duration = Duration::from_secs(10);
/// How long loading may make no progress before `up` reports the nodes as loading and continues.
const LOAD_STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long `up` and `init` wait for loading that makes progress. Parsing a large table from CSV takes minutes.
pub const LOAD_WAIT_MAX: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const LEADER_STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the status of a started node. It is long because the node lists every partition while busy loading them.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts the local nodes and prints their state. Without `--detach`, runs until Ctrl-C and then stops them.
pub fn run(global_args: &GlobalArgs, arguments: &UpArgs) -> Result<Exit, CliError> {
    if !global_args.has_config_file() {
        unconfigured::ensure_config()?;
    }
    let mut target = Target::read_for_nodes(global_args, &arguments.overrides)?;
    let ids = select_nodes(&target, &arguments.only)?;
    if ids.is_empty() {
        return Err(CliError::new(Exit::USAGE, "no node in the configuration has an address of this host")
            .hint("check the hosts with `overlay cluster config check`"));
    }
    if ids.len() > 1 && arguments.overrides.postgres_port.is_some_and(|port| port != 0) {
        return Err(CliError::new(Exit::USAGE, format!("{} nodes cannot share one --postgres-port", ids.len()))
            .hint("pass 0 for free ports, or set \"postgres_port\" for one process in the configuration"));
    }
    if ids.len() > 1 && arguments.overrides.device_address.is_some_and(|address| address.port() != 0) {
        return Err(CliError::new(Exit::USAGE, format!("{} nodes cannot share one --device-address", ids.len()))
            .hint("pass port 0 for free ports, or set \"device_address\" for one process in the configuration"));
    }
    for id in &ids {
        if state_dir::is_locked(&target.config, id) {
            let running_fingerprint = state_dir::local_fingerprint(&target.config, id);
            let has_other_config = running_fingerprint.is_some_and(|other| other != target.fingerprint);
            let detail = if has_other_config { ", with a different or older configuration" } else { "" };
            return Err(CliError::new(Exit::FAILED, format!("{id} is already running{detail}"))
                .hint("stop it with `overlay down`"));
        }
        state_format::check_node(&target.config, id).map_err(CliError::failed)?;
    }
    ensure_key(&target)?;
    tls::local_hosts(&target).iter().try_for_each(|host| tls::prepare_host(&target, host))?;
    target.access()?;
    let runtime = target::io_runtime()?;
    let mut started = Vec::with_capacity(ids.len());
    for id in &ids {
        match spawn::start(global_args, &arguments.overrides, &target, id, Lifetime::Detached) {
            Ok(process) => started.push(process),
            Err(error) => {
                runtime.block_on(stop_all(&target, &mut started));
                return Err(error);
            }
        }
    }
    runtime.block_on(async {
        // From here on, Ctrl-C or a terminal hangup stops the started nodes.
        let mut interrupted = std::pin::pin!(os::shutdown_or_hangup_signal());
        let serving = async {
            if !global_args.has_config_file() {
                follow_port(&mut target, &mut started).await?;
            }
            wait_until_serving(&target, &mut started, LOAD_WAIT_MAX).await
        };
        let ready = tokio::select! {
            ready = serving => ready,
            _ = &mut interrupted => Err(CliError::new(Exit::INTERRUPTED, "interrupted while starting the nodes")),
        };
        let statuses = match ready {
            Ok(statuses) => statuses,
            Err(error) => {
                stop_all(&target, &mut started).await;
                return Err(error);
            }
        };
        print!("{}", render(&target, &statuses));
        statuses.iter().for_each(print_storage_warnings);
        let leader = leader_status(&target).await;
        println!("{}", next_steps(global_args, &target, leader.as_ref(), arguments.detach));
        if arguments.detach {
            return Ok(Exit::OK);
        }
        let mut exited = BTreeMap::new();
        let all_exited = async {
            while poll_exits(&mut started, &mut exited) {
                tokio::time::sleep(POLL_INTERVAL * 4).await;
            }
        };
        tokio::select! {
            _ = &mut interrupted => {}
            () = all_exited => {}
        }
        // Also report a node that died just before the interrupt.
        if poll_exits(&mut started, &mut exited) {
            eprintln!("stopping; waiting up to {} s for running queries", overlay_node::DRAIN_MAX.as_secs());
            stop_all(&target, &mut started).await;
        }
        Ok(if exited.values().all(|is_clean_exit| *is_clean_exit) { Exit::OK } else { Exit::FAILED })
    })
}

/// Creates the cluster key if this is the Leader's host. Other hosts need a copy of that key.
fn ensure_key(target: &Target) -> Result<(), CliError> {
    let config = &target.config;
    // On loopback, the first node creates the key, and there is no other host to copy it to.
    if config.is_on_loopback() && !matches!(key_file::read(config), Err(KeyError::Malformed { .. })) {
        return Ok(());
    }
    let to_cli_error = |error: KeyError| CliError::from_error(Exit::USAGE, &error).hint(error.hint());
    let has_leader = spawn::local_ids(target).contains(&config.leader().id);
    let is_new = matches!(key_file::read(config), Ok(None));
    key_file::read_or_create(config, has_leader).map_err(to_cli_error)?;
    if is_new {
        let path = key_file::path(config);
        eprintln!("created the cluster key {}; copy it to the other hosts and keep it secret", path.display());
    }
    Ok(())
}

fn select_nodes(target: &Target, only: &[String]) -> Result<Vec<NodeId>, CliError> {
    let local_ids = spawn::local_ids(target);
    if only.is_empty() {
        return Ok(local_ids);
    }
    let mut ids = Vec::new();
    for id in only {
        let id = target.configured_node_id(id)?;
        if !local_ids.contains(&id) {
            return Err(wrong_host_error(target, &id, "up"));
        }
        if !ids.contains(&id) {
            ids.push(id);
        }
    }
    Ok(ids)
}

fn wrong_host_error(target: &Target, id: &NodeId, command: &str) -> CliError {
    let host = target.config.process(id).map(|process| process.host.clone()).unwrap_or_default();
    CliError::new(Exit::USAGE, format!("{id} is configured to run on {host}, not on this host"))
        .hint(format!("on {host}, run `overlay {command} --only {id}`"))
}

/// Waits until the node of a generated configuration listens, and updates its port in `target`. The node moves if another
/// process takes its port first.
async fn follow_port(target: &mut Target, started: &mut [NodeProcess]) -> Result<(), CliError> {
    let start = Instant::now();
    while start.elapsed() < START_TIMEOUT {
        check_running(started)?;
        // The port is final only if it is read after the node has published its pid.
        let is_listening =
            started.iter().all(|node| state_dir::local_pid(&target.config, &node.id) == Some(node.child.id()));
        let mut config = Config::clone(&target.config);
        for (id, stored) in local_state::load_config().into_iter().flat_map(|stored| stored.processes) {
            config.processes.entry(id).and_modify(|process| process.port = stored.port);
        }
        *target = Target::from_config(config);
        if is_listening {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL / 5).await;
    }
    Ok(())
}

/// Waits until every started process serves, and for up to `load_wait_max` until it has loaded its partitions. Fails if
/// one of them exits.
pub async fn wait_until_serving(
    target: &Target,
    started: &mut [NodeProcess],
    load_wait_max: Duration,
) -> Result<Vec<NodeStatus>, CliError> {
    let start = Instant::now();
    let mut last_all_responding_at = start;
    let mut idle_since = None;
    let mut first_load = FirstLoad { wait_max: load_wait_max, ..FirstLoad::default() };
    let mut has_reported = false;
    loop {
        check_running(started)?;
        let polled_at = Instant::now();
        let mut statuses = Vec::with_capacity(started.len());
        for process in started.iter() {
            if let Ok(client) = target.owner_client(&process.id)
                && let Ok(status) = client.status(STATUS_TIMEOUT).await
                && status.process_id == process.id
                && status.pid == process.child.id()
            {
                statuses.push(status);
            }
        }
        if let Some(rejected) = statuses.iter().find(|status| status.is_configuration_rejected) {
            let message = format!("{} cannot join the running cluster: {}", rejected.process_id, rejected.waiting_for);
            return Err(CliError::new(Exit::FAILED, message).hint(
                "these keys must be equal on all nodes; undo the change, or run `overlay down` on every host and then \
                 `overlay up`",
            ));
        }
        if statuses.len() == started.len() {
            last_all_responding_at = Instant::now();
            let rows: u64 = statuses.iter().map(|status| status.rows).sum();
            let states: Vec<_> = statuses.iter().map(|status| (&status.process_id, status.state.as_str())).collect();
            // Loading can still fail, so the time limit for waiting on other nodes starts after it.
            if first_load.continues(&states, rows, start.elapsed()) {
                idle_since = None;
                if !has_reported && start.elapsed() > PEER_WAIT_MAX {
                    eprintln!("still loading partitions; {} so far", plural(format_count(rows), "row"));
                    has_reported = true;
                }
            }
            let waiting_since = *idle_since.get_or_insert_with(Instant::now);
            // Wait for the Leader's view of the nodes; otherwise the first query could arrive too early.
            let is_cluster_ready = match leader_status(target).await {
                Some(mut leader) if statuses.len() == target.config.processes.len() => {
                    // A gap may last until an operator ends it.
                    leader.partitions.retain(|partition| !partition.is_log_gap());
                    // So may a damaged file that no other node can replace.
                    if leader.members.len() == 1 {
                        leader.partitions.retain(|partition| partition.quarantined.is_empty());
                    }
                    status::not_ready_reason(&leader).is_none()
                }
                Some(leader) => statuses.iter().all(|status| is_ready_in_leader_status(&leader, status)),
                None => statuses.iter().all(|status| status.state == "ready"),
            };
            // The statuses were fetched earlier and may be stale. Avoid printing `loading` for a node that is ready.
            let all_ready = statuses.iter().all(|status| status.state == "ready");
            if (is_cluster_ready && all_ready) || waiting_since.elapsed() > PEER_WAIT_MAX {
                return check_running(started).map(|()| statuses);
            }
        }
        if last_all_responding_at.elapsed() > START_TIMEOUT {
            let missing = started.iter().map(|process| &process.id);
            let missing = missing.filter(|id| !statuses.iter().any(|status| status.process_id == **id));
            let names = overlay_core::ids::join_ids(missing, ", ");
            return Err(CliError::new(
                Exit::FAILED,
                format!("{names} did not start within {} s", START_TIMEOUT.as_secs()),
            )
            .hint("check the files in logs/"));
        }
        // A status lists every partition. Polling a large cluster at the full rate would slow its loading.
        tokio::time::sleep(POLL_INTERVAL.max(polled_at.elapsed())).await;
    }
}

/// Follows the loading of the partitions that the started nodes had at their start. Every write makes a node load
/// again, so it may never stay ready.
#[derive(Default)]
struct FirstLoad {
    wait_max: Duration,
    /// The nodes that have been ready once.
    finished: BTreeSet<NodeId>,
    rows: u64,
    /// The time from the start to the last change of `rows`.
    last_progress: Duration,
}

impl FirstLoad {
    /// Records the nodes' states and their total rows, `elapsed` after the start. Returns whether to wait for loading.
    fn continues(&mut self, states: &[(&NodeId, &str)], rows: u64, elapsed: Duration) -> bool {
        if rows != self.rows {
            self.rows = rows;
            self.last_progress = elapsed;
        }
        let mut is_loading = false;
        for &(id, state) in states {
            if state == "ready" {
                self.finished.insert(id.clone());
            }
            is_loading |= state == "loading" && !self.finished.contains(id);
        }
        is_loading && elapsed < self.wait_max && elapsed < self.last_progress + LOAD_STALL_TIMEOUT
    }
}

/// Fails if one of the processes has exited.
fn check_running(started: &mut [NodeProcess]) -> Result<(), CliError> {
    spawn::first_exit(started, "during startup").map_or(Ok(()), |message| Err(CliError::new(Exit::FAILED, message)))
}

/// Returns the status of the configured Leader, or `None` if it is unreachable.
async fn leader_status(target: &Target) -> Option<NodeStatus> {
    target.owner_client(&target.config.leader().id).ok()?.status(LEADER_STATUS_TIMEOUT).await.ok()
}

/// Returns whether the node is ready, and the Leader lists it as ready with all of its rows.
fn is_ready_in_leader_status(leader: &NodeStatus, node: &NodeStatus) -> bool {
    let member = leader.members.iter().find(|member| member.process_id == node.process_id);
    // The Leader's own rows change with every live write.
    let is_leader = node.process_id == leader.process_id;
    node.state == "ready"
        && member.is_some_and(|member| member.state == "ready" && (is_leader || member.rows == node.rows))
}

/// Describes a node's state, including anything that it is waiting for.
pub fn describe_state(status: &NodeStatus) -> String {
    match status.waiting_for.as_str() {
        "" => status.state.clone(),
        waiting if status.state == "waiting" => format!("waiting for {waiting}"),
        rejection => format!("{}, but {rejection}", status.state),
    }
}

fn print_storage_warnings(status: &NodeStatus) {
    let id = &status.process_id;
    status.storage_warnings.iter().for_each(|warning| eprintln!("warning: {id}: {warning}"));
    if status.members.iter().any(|member| member.process_id == *id && member.is_disk_full) {
        eprintln!("warning: the disk of {id} is full; free some space, or remove a table");
    }
}

fn render(target: &Target, statuses: &[NodeStatus]) -> String {
    let mut table = TextTable::new(&["id", "role", "team", "address", "state", ">rows", ">pid"]);
    for status in statuses {
        let address = target.address(&status.process_id).unwrap_or_default();
        let state = describe_state(status);
        table.add_row(vec![
            status.process_id.to_string(),
            status.role.to_string(),
            status.team.to_string(),
            address,
            state,
            format_count(status.rows),
            status.pid.to_string(),
        ]);
    }
    table.omit_cluster_columns(statuses.iter().all(NodeStatus::is_single_node));
    table.render()
}

fn next_steps(global_args: &GlobalArgs, target: &Target, leader: Option<&NodeStatus>, detached: bool) -> String {
    let config_flag = target::config_flag(global_args);
    let mut text = String::new();
    match leader {
        Some(leader) => {
            for (host, ids) in absent_remote_nodes(target, leader) {
                text.push_str(&format!("\nnot running yet: {ids} on {host}; run `overlay{config_flag} up` there"));
            }
            if !text.is_empty() {
                text.push_str("\nuntil then, queries on their teams' dates fail unless you pass --allow-partial\n");
            }
            for (_, line) in unassigned_days::summary_lines(&leader.unassigned_days) {
                text.push_str(&format!("\n{line}; queries do not include them (see `overlay{config_flag} doctor`)\n"));
            }
            let table = match target.config.has_only_placeholder_dataset() {
                true => leader.partitions.iter().map(|partition| &partition.table).find(|table| !table.contains('@')),
                false => Some(&target.config.default_dataset().table),
            };
            text.push_str(&match table {
                None => format!("\nload:  overlay{config_flag} import FILE   # CSV, JSON, Excel, Parquet or Arrow\n"),
                // The columns of an imported table are not known here.
                Some(table) if target.config.has_only_placeholder_dataset() => {
                    format!("\nquery: overlay{config_flag} sql \"SELECT * FROM {table} LIMIT 5\"\n")
                }
                Some(table) => format!(
                    "\nquery: overlay{config_flag} query PM2.5 5 35 --limit 10\n       \
                     overlay{config_flag} sql \"SELECT parameter, count(*) FROM {table} GROUP BY parameter\"\n"
                ),
            });
            if let Some(url) = super::console::url(Some(target), leader, target.config.uses_tls()) {
                text.push_str(&format!("watch: {url}   # the console; to operate it: overlay{config_flag} console\n"));
            }
        }
        None => {
            let leader = target.config.leader();
            text.push_str(&format!("\nthe Leader, {} on {}, is not running yet\n", leader.id, leader.host));
            if !spawn::is_on_this_host(leader) {
                text.push_str(&format!("run `overlay{config_flag} up` on that host\n"));
            }
        }
    }
    if let Some(note) = faults::active_faults_note(&target.config, &config_flag) {
        text.push_str(&format!("{note}\n"));
    }
    text.push_str(&format!("check: overlay{config_flag} status\n"));
    text.push_str(&if detached { format!("stop:  overlay{config_flag} down") } else { "stop:  Ctrl-C".to_owned() });
    text
}

/// Returns the ids of the remote nodes that the Leader cannot reach, grouped by host.
fn absent_remote_nodes(target: &Target, leader: &NodeStatus) -> BTreeMap<String, String> {
    let mut absent: BTreeMap<String, String> = BTreeMap::new();
    for member in leader.members.iter().filter(|member| !member.is_reachable()) {
        let Some(process) = target.config.process(&member.process_id) else { continue };
        if !spawn::is_on_this_host(process) {
            let ids = absent.entry(process.host.clone()).or_default();
            if !ids.is_empty() {
                ids.push(' ');
            }
            ids.push_str(process.id.as_str());
        }
    }
    absent
}

/// Reports the processes that have exited since the last call, and records in `exited` whether each exit was clean.
/// Returns whether any are still running.
fn poll_exits(started: &mut [NodeProcess], exited: &mut BTreeMap<NodeId, bool>) -> bool {
    let process_count = started.len();
    for process in started {
        let Ok(Some(exit_status)) = process.child.try_wait() else { continue };
        if exited.insert(process.id.clone(), exit_status.success()).is_some() {
            continue;
        }
        if exit_status.success() {
            eprintln!("{} stopped", process.id);
            continue;
        }
        eprintln!("{} exited unexpectedly:\n  {}", process.id, spawn::stderr_tail(&process.id));
        if exited.len() < process_count {
            eprintln!("the other nodes keep running; press Ctrl-C to stop them");
        }
    }
    exited.len() < process_count
}

async fn stop_all(target: &Target, started: &mut [NodeProcess]) {
    let ids: Vec<NodeId> = started.iter().map(|process| process.id.clone()).collect();
    for (process, (id, outcome)) in started.iter_mut().zip(spawn::stop(target, &ids).await) {
        match outcome {
            spawn::StopOutcome::Stopped => process.wait_for_exit().await,
            spawn::StopOutcome::NotRunning => {}
            spawn::StopOutcome::Failed(_) => eprintln!("{id} {outcome}"),
        }
    }
    // `spawn::stop` misses a process that has not locked its state directory yet.
    spawn::kill_all(started);
}

/// Stops the nodes that are running on this host.
pub fn down(global_args: &GlobalArgs, arguments: &DownArgs) -> Result<Exit, CliError> {
    let target = Target::read(global_args)?;
    // Check every node, since one may be running here even though this host no longer has its address.
    let mut ids: Vec<NodeId> = target.config.processes.keys().cloned().collect();
    if !arguments.only.is_empty() {
        ids = arguments.only.iter().map(|id| target.configured_node_id(id)).collect::<Result<Vec<_>, _>>()?;
        ids.sort();
        ids.dedup();
        let local_ids = spawn::local_ids(&target);
        let is_running = |id: &NodeId| state_dir::is_locked(&target.config, id);
        if let Some(id) = ids.iter().find(|id| !local_ids.contains(id) && !is_running(id)) {
            return Err(wrong_host_error(&target, id, "down"));
        }
    }
    let runtime = target::io_runtime()?;
    let outcomes = runtime.block_on(async {
        let stopping = spawn::stop(&target, &ids);
        tokio::pin!(stopping);
        tokio::select! {
            outcomes = &mut stopping => return outcomes,
            () = tokio::time::sleep(Duration::from_secs(1)) => {}
        }
        eprintln!("waiting up to {} s for running queries", overlay_node::DRAIN_MAX.as_secs());
        stopping.await
    });
    let mut exit = Exit::OK;
    let mut has_output = false;
    for (id, outcome) in outcomes {
        if outcome == spawn::StopOutcome::NotRunning && arguments.only.is_empty() {
            continue;
        }
        has_output = true;
        println!("{id} {outcome}");
        if matches!(outcome, spawn::StopOutcome::Failed(_)) {
            exit = Exit::FAILED;
        }
    }
    if !has_output {
        println!("no nodes were running");
    }
    Ok(exit)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_load() -> FirstLoad {
        FirstLoad { wait_max: LOAD_WAIT_MAX, ..FirstLoad::default() }
    }

    #[test]
    fn does_not_wait_for_a_node_that_has_been_ready() {
        let a: NodeId = "A".into();
        let b: NodeId = "B".into();
        let mut load = first_load();
        assert!(load.continues(&[(&a, "ready"), (&b, "loading")], 1, Duration::from_secs(1)));
        assert!(!load.continues(&[(&a, "loading"), (&b, "ready")], 2, Duration::from_secs(2)));
        assert!(!load.continues(&[(&a, "loading"), (&b, "loading")], 3, Duration::from_secs(3)));
    }

    #[test]
    fn stops_waiting_for_loading_that_stalls_or_never_ends() {
        let a: NodeId = "A".into();
        let loading = [(&a, "loading")];
        let mut load = first_load();
        assert!(load.continues(&loading, 1, LOAD_STALL_TIMEOUT));
        assert!(!load.continues(&loading, 1, LOAD_STALL_TIMEOUT * 2));
        assert!(load.continues(&loading, 2, LOAD_STALL_TIMEOUT * 3));
        assert!(!load.continues(&loading, 3, LOAD_WAIT_MAX));
    }
}
