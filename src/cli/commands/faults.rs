//! `overlay fault kill`, `pause`, `resume`, `restart`, `slow`, `cut` and `heal`: fault injection for a cluster on one
//! host.
//!
//! These commands require `"faults": true` in the configuration. Nodes are killed
//! and paused with signals. Delays and cut links are recorded in a file that the nodes read; see [`InjectedFaults`].

use std::io;
use std::num::NonZeroU32;
use std::time::Duration;

use overlay_config::{Config, ProcessConfig};
use overlay_core::ids::join_ids;
use overlay_core::{Link, NodeId};
use overlay_host::os;
use overlay_runtime::injected_faults::{InjectedFaults, POLL_INTERVAL, SlowLink};
use overlay_runtime::state_dir;

use super::{FaultCommand, up};
use crate::cli::arguments::{GlobalArgs, OverrideArgs};
use crate::cli::error::{CliError, Exit};
use crate::cli::spawn::{self, Lifetime};
use crate::cli::target::{self, Target};

/// How long a restart waits for a node that serves but is still loading. During writes, it may always be.
const RESTART_LOAD_WAIT_MAX: Duration = Duration::from_secs(60);

/// Runs one command and prints its effect and how to observe it.
pub fn run(global_args: &GlobalArgs, command: &FaultCommand) -> Result<Exit, CliError> {
    let target = Target::read(global_args)?;
    if !target.config.faults {
        let hint = "set \"faults\": true in the configuration and restart, or try `overlay demo --keep`";
        return Err(CliError::new(Exit::USAGE, "fault injection is disabled for this cluster").hint(hint));
    }
    let flag = target::config_flag(global_args);
    let message = match command {
        FaultCommand::Kill { id } => kill(&target, &target.configured_node_id(id)?, &flag)?,
        FaultCommand::Pause { id } => pause(&target, &target.configured_node_id(id)?, &flag)?,
        FaultCommand::Resume { id } => resume(&target, &target.configured_node_id(id)?)?,
        FaultCommand::Restart { id } => restart(global_args, &target, &target.configured_node_id(id)?)?,
        FaultCommand::Slow { id, delay, rate: None } if !is_link(&target, id) => {
            slow(&target, &target.configured_node_id(id)?, *delay, &flag)?
        }
        FaultCommand::Slow { id, delay, rate } => {
            // A delay is at most a minute.
            let fault = SlowLink { delay_ms: delay.as_millis() as u32, kbit_per_s: *rate };
            slow_link(&target, &parse_link(&target, id)?, fault, &flag)?
        }
        FaultCommand::Cut { link } => cut(&target, &parse_link(&target, link)?, &flag)?,
        FaultCommand::Heal => heal(&target, &flag)?,
    };
    println!("{message}");
    Ok(Exit::OK)
}

/// Describes the injected faults that are active, if any.
pub fn active_faults(config: &Config) -> Option<String> {
    InjectedFaults::read(config).ok().filter(|_| config.faults)?.describe()
}

/// Returns a note that lists the active faults and the command that removes them.
pub fn active_faults_note(config: &Config, config_flag: &str) -> Option<String> {
    active_faults(config)
        .map(|faults| format!("injected faults: {faults}; remove them with `overlay{config_flag} fault heal`"))
}

/// Prints the active faults after `error`, if it is of a kind that they can cause.
pub fn note_faults_after(error: &CliError, global_args: &GlobalArgs) {
    if ![Exit::FAILED, Exit::TIMEOUT].contains(&error.exit) {
        return;
    }
    let Ok(target) = Target::read(global_args) else { return };
    if let Some(note) = active_faults_note(&target.config, &target::config_flag(global_args)) {
        eprintln!("note: {note}");
    }
}

/// Returns the process of a running local node.
fn running_process(target: &Target, id: &NodeId) -> Result<os::Process, CliError> {
    state_dir::local_process(&target.config, id).ok_or_else(|| {
        CliError::new(Exit::FAILED, format!("{id} is not running"))
            .hint("`overlay status` shows which nodes are running")
    })
}

fn check_signal(id: &NodeId, send_result: io::Result<()>) -> Result<(), CliError> {
    send_result.map_err(CliError::context(format!("cannot send a signal to {id}")))
}

fn kill(target: &Target, id: &NodeId, config_flag: &str) -> Result<String, CliError> {
    check_signal(id, running_process(target, id)?.kill())?;
    update_faults(target, |faults| faults.pause(id, false))?;
    let mut message = format!("killed {id}, simulating a power failure");
    if *id == target.config.leader().id {
        message
            .push_str(&format!("\nthe next node in the succession becomes Leader; see `overlay{config_flag} status`"));
    }
    if let Some(process) = target.config.process(id).filter(|process| process.holds_data) {
        let repair = describe_repair(target, process);
        message.push_str(&format!("\n{repair}; see `overlay{config_flag} inspect partitions`"));
    }
    message.push_str(&format!("\nstart it again with `overlay{config_flag} fault restart {id}`"));
    Ok(message)
}

/// Describes what repair can do after the death of `killed`. Replicas are placed only within their team.
fn describe_repair(target: &Target, killed: &ProcessConfig) -> String {
    let team = &killed.team;
    let teammates = target.config.processes.values().filter(|other| other.team == *team && other.id != killed.id);
    let running: Vec<NodeId> = teammates
        .filter(|other| other.holds_data && running_process(target, &other.id).is_ok())
        .map(|other| other.id.clone())
        .collect();
    if running.is_empty() {
        return format!("no other configured node of team {team} is running, so none can take over its partitions");
    }
    let delay_s = target.config.repair_after_s + 5;
    format!("in about {delay_s} s, its partitions are placed on the rest of team {team} ({})", join_ids(&running, ", "))
}

fn pause(target: &Target, id: &NodeId, config_flag: &str) -> Result<String, CliError> {
    check_signal(id, running_process(target, id)?.pause(true))?;
    update_faults(target, |faults| faults.pause(id, true))?;
    Ok(format!(
        "paused {id}: it no longer responds, and requests to it time out in a few seconds\nresume it with \
             `overlay{config_flag} fault resume {id}`"
    ))
}

fn resume(target: &Target, id: &NodeId) -> Result<String, CliError> {
    check_signal(id, running_process(target, id)?.pause(false))?;
    update_faults(target, |faults| faults.pause(id, false))?;
    Ok(format!("resumed {id}"))
}

fn restart(global_args: &GlobalArgs, target: &Target, id: &NodeId) -> Result<String, CliError> {
    let runtime = target::io_runtime()?;
    if running_process(target, id).is_ok() {
        runtime.block_on(spawn::stop(target, std::slice::from_ref(id)));
    }
    update_faults(target, |faults| faults.pause(id, false))?;
    let mut started = [spawn::start(global_args, &OverrideArgs::default(), target, id, Lifetime::Detached)?];
    let statuses = runtime.block_on(up::wait_until_serving(target, &mut started, RESTART_LOAD_WAIT_MAX))?;
    let states: Vec<String> = statuses.iter().map(up::describe_state).collect();
    Ok(format!("restarted {id} (pid {}): {}", started[0].child.id(), states.join(", ")))
}

fn update_faults(target: &Target, change: impl FnOnce(&mut InjectedFaults)) -> Result<(), CliError> {
    let result = InjectedFaults::read(&target.config).and_then(|mut faults| {
        change(&mut faults);
        faults.write(&target.config)
    });
    result.map_err(|error| {
        CliError::with_cause(Exit::FAILED, "cannot update the list of injected faults", &error)
            .hint("reset it with `overlay fault heal`")
    })
}

fn slow(target: &Target, id: &NodeId, delay: Duration, config_flag: &str) -> Result<String, CliError> {
    update_faults(target, |faults| faults.slow(id, delay))?;
    Ok(match delay.as_millis() {
        0 => format!("removed the delay of {id}"),
        delay => format!(
            "messages to and from {id} are delayed by {delay} ms\nsee `overlay{config_flag} inspect trace`\nremove \
             the delay with `overlay{config_flag} fault heal`"
        ),
    })
}

fn slow_link(target: &Target, link: &Link, fault: SlowLink, config_flag: &str) -> Result<String, CliError> {
    if !target.config.links().contains(link) {
        let hint = format!("`overlay{config_flag} inspect peers` lists the links");
        return Err(CliError::new(Exit::USAGE, format!("there is no configured link {link}")).hint(hint));
    }
    update_faults(target, |faults| faults.slow_link(link, fault))?;
    wait_for_nodes();
    if fault == SlowLink::default() {
        return Ok(format!("the link {link} is no longer slowed"));
    }
    Ok(format!(
        "the link {link} is {fault}\nin a few seconds, queries avoid it where they can; see `routes` and `links` in \
         their footers\nrestore it with `overlay{config_flag} fault heal`"
    ))
}

/// Parses a rate in Mbit/s, and returns it in kbit/s.
pub fn parse_rate(text: &str) -> Result<NonZeroU32, String> {
    let mbit_per_s = text.parse::<f64>().ok().filter(|rate| (0.1..=10_000.0).contains(rate));
    let rate = mbit_per_s.and_then(|rate| NonZeroU32::new((rate * 1e3).round() as u32));
    rate.ok_or_else(|| "expected a number from 0.1 to 10000, in Mbit/s".to_owned())
}

/// Waits until the nodes have read the file of faults, so that the next command's query finds the link changed.
fn wait_for_nodes() {
    std::thread::sleep(2 * POLL_INTERVAL);
}

fn is_link(target: &Target, name: &str) -> bool {
    name.contains('-') && target.configured_node_id(name).is_err()
}

fn parse_link(target: &Target, link: &str) -> Result<Link, CliError> {
    let ends = link.split_once('-').ok_or_else(|| {
        CliError::new(Exit::USAGE, format!("invalid link {link:?}")).hint("specify two node ids, such as A-B")
    })?;
    let a = target.configured_node_id(ends.0)?;
    let b = target.configured_node_id(ends.1)?;
    if a == b {
        return Err(CliError::new(
            Exit::USAGE,
            format!("{a} has no link to itself; specify two different nodes, such as A-B"),
        ));
    }
    Ok(Link::between(&a, &b))
}

fn cut(target: &Target, link: &Link, config_flag: &str) -> Result<String, CliError> {
    let (a, b) = link.ends();
    update_faults(target, |faults| faults.cut(link))?;
    wait_for_nodes();
    if !target.config.links().contains(link) {
        return Ok(format!("{a} and {b} have no configured link, and now cannot adopt one either"));
    }
    Ok(format!(
        "cut the link between {a} and {b}\nsee `overlay{config_flag} inspect peers` in a few seconds\nrestore it \
         with `overlay{config_flag} fault heal`"
    ))
}

/// Restores all links and resumes all paused nodes.
fn heal(target: &Target, config_flag: &str) -> Result<String, CliError> {
    // An unreadable fault file is overwritten too.
    let faults = InjectedFaults::read(&target.config).ok().and_then(|active| active.describe());
    let reset = InjectedFaults::default().write(&target.config);
    reset.map_err(|error| {
        CliError::with_cause(
            Exit::FAILED,
            "cannot undo the injected faults: cannot write the fault list in the state directory",
            &error,
        )
    })?;
    let mut stopped_nodes = Vec::new();
    for id in target.config.processes.keys() {
        match running_process(target, id) {
            Ok(process) => check_signal(id, process.pause(false))?,
            Err(_) => stopped_nodes.push(id),
        }
    }
    let mut message = "restored all links and resumed all paused nodes".to_owned();
    if let Some(faults) = faults {
        message.push_str(&format!("; removed faults: {faults}"));
    }
    for id in stopped_nodes {
        message.push_str(&format!("\n{id} is not running; start it with `overlay{config_flag} fault restart {id}`"));
    }
    Ok(message)
}
