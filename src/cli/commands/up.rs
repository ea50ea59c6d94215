//! `overlay up` and `overlay down`: all processes of this machine.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use overlay_client::Client;
use overlay_core::NodeId;
use overlay_core::api::status::{CONFIGURATIONS_DIFFER, NodeStatus};
use overlay_core::plural::plural;

use super::{lessons, status};
use crate::cli::arguments::{Common, DownArgs, UpArgs};
use crate::cli::error::{CliError, Exit};
use crate::cli::output::table::{TextTable, grouped};
use crate::cli::output::unassigned_days;
use crate::cli::spawn::{self, Lifetime, NodeProcess};
use crate::cli::target::{self, Target};
use crate::cli::unconfigured;
use crate::node::membership::key_file::{self, KeyError};
use crate::node::runtime::{os, state_dir};

/// How long processes may take until they serve.
const START_MAX: Duration = Duration::from_secs(60);
/// Once all of them serve, how long they may wait for others before `up` says so and goes on.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// How long nodes may load without gaining a row before `up` reports them as loading and goes on.
const STALLED_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const LOOK_TIMEOUT: Duration = Duration::from_secs(2);
/// For the status of a started process, which lists every partition while the node is busy loading them.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts them, shows them, and without `--detach` stays until Ctrl-C.
pub fn run(common: &Common, arguments: &UpArgs) -> Result<Exit, CliError> {
    if !common.names_configuration() {
        unconfigured::prepare()?;
    }
    let target = Target::read_for_nodes(common, &arguments.overrides)?;
    let ids = chosen(&target, &arguments.only)?;
    if ids.is_empty() {
        return Err(CliError::new(Exit::USAGE, "no process of the configuration has an address of this machine")
            .hint("check the hosts with `overlay config check`"));
    }
    for id in &ids {
        if state_dir::is_locked(&target.config, id) {
            let other = state_dir::local_fingerprint(&target.config, id);
            let is_other = other.is_some_and(|other| other != target.fingerprint);
            let how = if is_other { ", with another configuration or as it was before a change" } else { "" };
            return Err(
                CliError::new(Exit::FAILED, format!("{id} runs already{how}")).hint("end it with `overlay down`")
            );
        }
    }
    ensure_key(&target)?;
    let runtime = target::runtime()?;
    let mut started = Vec::with_capacity(ids.len());
    for id in &ids {
        match spawn::start(common, &arguments.overrides, &target, id, Lifetime::ItsOwn) {
            Ok(process) => started.push(process),
            Err(error) => {
                runtime.block_on(end_all(&target, &mut started));
                return Err(error);
            }
        }
    }
    runtime.block_on(async {
        // From here on an interrupt ends what was started, and so does the end of the terminal: who started them is
        // gone.
        let mut interrupted = std::pin::pin!(os::asked_to_end_or_hung_up());
        let ready = tokio::select! {
            ready = wait_until_serving(&target, &mut started) => ready,
            _ = &mut interrupted => Err(CliError::new(Exit::INTERRUPTED, "interrupted while starting")),
        };
        let statuses = match ready {
            Ok(statuses) => statuses,
            Err(error) => {
                end_all(&target, &mut started).await;
                return Err(error);
            }
        };
        print!("{}", render(&target, &statuses));
        let leader = look_at_leader(&target).await;
        println!("{}", next_steps(common, &target, leader.as_ref(), arguments.detach));
        if arguments.detach {
            return Ok(Exit::OK);
        }
        let mut ended = BTreeMap::new();
        let all_ended = async {
            while look_for_ended(&mut started, &mut ended) {
                tokio::time::sleep(POLL_INTERVAL * 4).await;
            }
        };
        tokio::select! {
            _ = &mut interrupted => {}
            () = all_ended => {}
        }
        // One that died just before the interrupt is told of as well.
        if look_for_ended(&mut started, &mut ended) {
            eprintln!("draining; this takes up to {} s while queries run", crate::node::DRAIN_MAX.as_secs());
            end_all(&target, &mut started).await;
        }
        Ok(if ended.values().all(|was_asked| *was_asked) { Exit::OK } else { Exit::FAILED })
    })
}

/// The cluster's key is made with the host of the Leader; every other host gets it from there.
fn ensure_key(target: &Target) -> Result<(), CliError> {
    let config = &target.config;
    // The first node creates it, and there is no other host to copy it to.
    if config.is_on_loopback() {
        return Ok(());
    }
    let failed = |error: KeyError| CliError::of(Exit::USAGE, &error).hint(error.hint());
    let has_leader = spawn::local_ids(target).contains(&config.leader().id);
    let is_new = key_file::read(config).map_err(failed)?.is_none();
    key_file::of_host(config, has_leader).map_err(failed)?;
    if is_new {
        let path = key_file::path(config);
        eprintln!("made the cluster's key, {}: copy it to the other hosts, and show it to nobody", path.display());
    }
    Ok(())
}

fn chosen(target: &Target, only: &[String]) -> Result<Vec<NodeId>, CliError> {
    let local = spawn::local_ids(target);
    if only.is_empty() {
        return Ok(local);
    }
    let mut ids = Vec::new();
    for id in only {
        let id = target.process(id)?;
        if !local.contains(&id) {
            return Err(elsewhere(target, &id, "up"));
        }
        if !ids.contains(&id) {
            ids.push(id);
        }
    }
    Ok(ids)
}

fn elsewhere(target: &Target, id: &NodeId, command: &str) -> CliError {
    let host = target.config.process(id).map(|process| process.host.clone()).unwrap_or_default();
    CliError::new(Exit::USAGE, format!("{id} belongs on {host}, which is not this machine"))
        .hint(format!("type it on {host}: overlay {command} --only {id}"))
}

/// Waits until every started process serves and has loaded its partitions. Fails if one of them exits.
pub async fn wait_until_serving(target: &Target, started: &mut [NodeProcess]) -> Result<Vec<NodeStatus>, CliError> {
    let start = Instant::now();
    let (mut all_served_at, mut idle_since) = (start, None);
    let (mut rows_loaded, mut progressed_at, mut has_reported) = (0, start, false);
    loop {
        check_running(started)?;
        let polled_at = Instant::now();
        let mut statuses = Vec::with_capacity(started.len());
        for process in started.iter() {
            if let Ok(address) = target.address(&process.id)
                && let Ok(status) = Client::new(&address).status(STATUS_TIMEOUT).await
                && status.process_id == process.id
                && status.pid == process.child.id()
            {
                statuses.push(status);
            }
        }
        if let Some(refused) = statuses.iter().find(|status| status.waiting_for.contains(CONFIGURATIONS_DIFFER)) {
            let what = format!("{} cannot join the running cluster: {}", refused.process_id, refused.waiting_for);
            return Err(CliError::new(Exit::FAILED, what).hint(
                "these keys must be equal on all nodes; undo the change, or run `overlay down` on every host and then \
                 `overlay up`",
            ));
        }
        if statuses.len() == started.len() {
            all_served_at = Instant::now();
            let rows: u64 = statuses.iter().map(|status| status.rows).sum();
            if rows != rows_loaded {
                (rows_loaded, progressed_at) = (rows, Instant::now());
            }
            // Loading can still fail, so the time limit for waiting on other nodes starts after it.
            if statuses.iter().any(|status| status.state == "loading") && progressed_at.elapsed() < STALLED_MAX {
                idle_since = None;
                if !has_reported && start.elapsed() > WAIT_MAX {
                    eprintln!("still loading partitions; {} so far", plural(grouped(rows), "row"));
                    has_reported = true;
                }
            }
            let since = *idle_since.get_or_insert_with(Instant::now);
            // What counts is what the Leader has heard, or the first query would come too early.
            let complete = match look_at_leader(target).await {
                Some(leader) if statuses.len() == target.config.processes.len() => status::not_ready(&leader).is_none(),
                Some(leader) => statuses.iter().all(|status| is_ready_at(&leader, status)),
                None => statuses.iter().all(|status| status.state == "ready"),
            };
            // What was asked before may have changed since; the table shall not say `loading` of what is loaded.
            let shown_ready = statuses.iter().all(|status| status.state == "ready");
            if (complete && shown_ready) || since.elapsed() > WAIT_MAX {
                return check_running(started).map(|()| statuses);
            }
        }
        if all_served_at.elapsed() > START_MAX {
            let missing = started.iter().map(|process| &process.id);
            let missing = missing.filter(|id| !statuses.iter().any(|status| status.process_id == **id));
            let names = overlay_core::ids::names(missing, ", ");
            return Err(CliError::new(Exit::FAILED, format!("{names} did not serve within {} s", START_MAX.as_secs()))
                .hint("look into logs/"));
        }
        // A status lists every partition. Polling a large cluster at the full rate would slow its loading.
        tokio::time::sleep(POLL_INTERVAL.max(polled_at.elapsed())).await;
    }
}

/// Fails if one of the processes has exited.
fn check_running(started: &mut [NodeProcess]) -> Result<(), CliError> {
    for process in started {
        if let Ok(Some(code)) = process.child.try_wait() {
            let words = spawn::last_words(&process.id);
            return Err(CliError::new(
                Exit::FAILED,
                format!("{} ended while starting ({code})\n  {words}", process.id),
            ));
        }
    }
    Ok(())
}

/// What the Leader says, wherever it runs; `None` if it cannot be reached.
async fn look_at_leader(target: &Target) -> Option<NodeStatus> {
    let address = target.address(&target.config.leader().id).ok()?;
    Client::new(&address).status(LOOK_TIMEOUT).await.ok()
}

/// Whether the Leader has heard this start of the node, that it is ready, and all that it holds.
fn is_ready_at(leader: &NodeStatus, started: &NodeStatus) -> bool {
    let heard = leader.members.iter().find(|member| member.process_id == started.process_id);
    started.state == "ready" && heard.is_some_and(|member| member.state == "ready" && member.rows == started.rows)
}

/// How far a node is, and what it waits for.
pub fn state_in_words(status: &NodeStatus) -> String {
    match status.waiting_for.as_str() {
        "" => status.state.clone(),
        waiting if status.state == "waiting" => format!("waiting for {waiting}"),
        refusal => format!("{}, but {refusal}", status.state),
    }
}

fn render(target: &Target, statuses: &[NodeStatus]) -> String {
    let mut table = TextTable::new(&["id", "role", "team", "address", "state", ">rows", ">pid"]);
    for status in statuses {
        let address = target.address(&status.process_id).unwrap_or_default();
        let state = state_in_words(status);
        table.row(vec![
            status.process_id.to_string(),
            status.role.to_string(),
            status.team.to_string(),
            address,
            state,
            grouped(status.rows),
            status.pid.to_string(),
        ]);
    }
    table.render()
}

fn next_steps(common: &Common, target: &Target, leader: Option<&NodeStatus>, detached: bool) -> String {
    let config = target::config_flag(common);
    let mut text = String::new();
    match leader {
        Some(leader) => {
            for (host, ids) in absent_elsewhere(target, leader) {
                text.push_str(&format!("\nnot there yet: {ids} on {host}; start them there: overlay{config} up"));
            }
            if !text.is_empty() {
                text.push_str(
                    "\nuntil then queries on their teams' dates are refused, unless you allow partial answers\n",
                );
            }
            for (_, line) in unassigned_days::lines(&leader.left_out) {
                text.push_str(&format!("\n{line}; no answer has them: see `overlay{config} doctor`\n"));
            }
            let mut table = target.config.dataset().table.as_str();
            let mut table_flag = String::new();
            if target.config.has_placeholder() {
                match leader.partitions.iter().find(|partition| !partition.table.contains('@')) {
                    Some(partition) => {
                        (table, table_flag) = (&partition.table, format!(" --table {}", partition.table))
                    }
                    None => text.push_str(&format!(
                        "\nload:  overlay-ingest generate sample   # or use your own hourly CSV files\
                         \n       overlay{config} dataset add {table} sample"
                    )),
                }
            }
            text.push_str(&format!("\nask:   overlay{config} query PM2.5 5 35 --limit 10{table_flag}\n"));
            text.push_str(&format!(
                "       overlay{config} sql \"SELECT parameter, count(*) FROM {table} GROUP BY parameter\"\n"
            ));
        }
        None => {
            let leader = target.config.leader();
            text.push_str(&format!("\nthe Leader, {} on {}, does not run yet\n", leader.id, leader.host));
            if !spawn::is_here(leader) {
                text.push_str(&format!("start it there: overlay{config} up\n"));
            }
        }
    }
    if let Some(remark) = lessons::remark(&target.config, &config) {
        text.push_str(&format!("{remark}\n"));
    }
    text.push_str(&format!("look:  overlay{config} status\n"));
    text.push_str(&if detached { format!("end:   overlay{config} down") } else { "end:   Ctrl-C".to_owned() });
    text
}

/// Processes of other hosts that the Leader does not hear, by host.
fn absent_elsewhere(target: &Target, leader: &NodeStatus) -> BTreeMap<String, String> {
    let mut absent: BTreeMap<String, String> = BTreeMap::new();
    for member in leader.members.iter().filter(|member| matches!(member.state.as_str(), "dead" | "unreachable")) {
        let Some(process) = target.config.process(&member.process_id) else { continue };
        if !spawn::is_here(process) {
            let ids = absent.entry(process.host.clone()).or_default();
            if !ids.is_empty() {
                ids.push(' ');
            }
            ids.push_str(process.id.as_str());
        }
    }
    absent
}

/// Notes and tells who has ended since the last look, and whether because it was asked to; gives whether any still run.
fn look_for_ended(started: &mut [NodeProcess], ended: &mut BTreeMap<NodeId, bool>) -> bool {
    let count = started.len();
    for process in started {
        let Ok(Some(code)) = process.child.try_wait() else { continue };
        if ended.insert(process.id.clone(), code.success()).is_some() {
            continue;
        }
        if code.success() {
            eprintln!("{} ended", process.id);
            continue;
        }
        eprintln!("{} ended by itself:\n  {}", process.id, spawn::last_words(&process.id));
        if ended.len() < count {
            eprintln!("the others go on; Ctrl-C ends them");
        }
    }
    ended.len() < count
}

async fn end_all(target: &Target, started: &mut [NodeProcess]) {
    let ids: Vec<NodeId> = started.iter().map(|process| process.id.clone()).collect();
    for (id, how) in spawn::end(target, &ids).await {
        if how.starts_with("did not") {
            eprintln!("{id} {how}");
        }
    }
    for process in started {
        // A process that never came to lock its folder is not known to `end`.
        let _ = process.child.kill();
        let _ = process.child.wait();
    }
}

/// Ends what runs here.
pub fn down(common: &Common, arguments: &DownArgs) -> Result<Exit, CliError> {
    let target = Target::read(common, &Default::default())?;
    // A process may run here although its address is gone by now, so all are asked.
    let mut ids: Vec<NodeId> = target.config.processes.keys().cloned().collect();
    if !arguments.only.is_empty() {
        ids = arguments.only.iter().map(|id| target.process(id)).collect::<Result<Vec<_>, _>>()?;
        ids.sort();
        ids.dedup();
        let local = spawn::local_ids(&target);
        let runs = |id: &NodeId| state_dir::is_locked(&target.config, id);
        if let Some(id) = ids.iter().find(|id| !local.contains(id) && !runs(id)) {
            return Err(elsewhere(&target, id, "down"));
        }
    }
    let runtime = target::runtime()?;
    let ended = runtime.block_on(async {
        let ending = spawn::end(&target, &ids);
        tokio::pin!(ending);
        tokio::select! {
            ended = &mut ending => return ended,
            () = tokio::time::sleep(Duration::from_secs(1)) => {}
        }
        eprintln!("waiting for running queries, up to {} s", crate::node::DRAIN_MAX.as_secs());
        ending.await
    });
    let mut exit = Exit::OK;
    let mut any = false;
    for (id, how) in ended {
        if how == "was not running" && arguments.only.is_empty() {
            continue;
        }
        any = true;
        println!("{id} {how}");
        if how.starts_with("did not") {
            exit = Exit::FAILED;
        }
    }
    if !any {
        println!("nothing was running");
    }
    Ok(exit)
}
