//! `overlay kill`, `pause`, `resume`, `restart`, `slow`, `cut` and `heal`: break an overlay on one machine, and see what
//! it makes of it.
//!
//! Refused unless the configuration says `"lessons": true`. Processes get signals, links get [`Lessons`].

use std::io;
use std::time::Duration;

use overlay_core::{Link, NodeId};

use super::{Lesson, up};
use crate::cli::arguments::{Common, OverrideArgs};
use crate::cli::error::{CliError, Exit};
use crate::cli::spawn::{self, Lifetime};
use crate::cli::target::{self, Target};
use crate::config::Config;
use crate::node::runtime::injected_faults::Lessons;
use crate::node::runtime::{os, state_dir};

/// Does one of them, and says what there is to be seen.
pub fn run(common: &Common, lesson: &Lesson) -> Result<Exit, CliError> {
    let target = Target::read(common, &OverrideArgs::default())?;
    if !target.config.lessons {
        let hint = "set \"lessons\": true in its file and start it again; `overlay demo --keep` has one where they are";
        return Err(CliError::new(Exit::USAGE, "this overlay is not there to be broken: lessons are off").hint(hint));
    }
    let flag = target::config_flag(common);
    let told = match lesson {
        Lesson::Kill { id } => kill(&target, &target.process(id)?, &flag)?,
        Lesson::Pause { id } => pause(&target, &target.process(id)?, &flag)?,
        Lesson::Resume { id } => resume(&target, &target.process(id)?)?,
        Lesson::Restart { id } => restart(common, &target, &target.process(id)?)?,
        Lesson::Slow { id, delay } => slow(&target, &target.process(id)?, *delay, &flag)?,
        Lesson::Cut { link } => cut(&target, link, &flag)?,
        Lesson::Heal => heal(&target, &flag)?,
    };
    println!("{told}");
    Ok(Exit::OK)
}

/// What is broken on purpose, in words.
pub fn broken(config: &Config) -> Option<String> {
    Lessons::read(config).ok().filter(|_| config.lessons)?.in_words()
}

/// The same as a remark that says what to do.
pub fn remark(config: &Config, flag: &str) -> Option<String> {
    broken(config).map(|broken| format!("on purpose: {broken}; `overlay{flag} heal` mends it"))
}

/// The process that a node runs as.
fn pid(target: &Target, id: &NodeId) -> Result<u32, CliError> {
    let pid = state_dir::local_pid(&target.config, id).filter(|_| state_dir::is_locked(&target.config, id));
    pid.ok_or_else(|| CliError::new(Exit::FAILED, format!("{id} does not run")).hint("`overlay status` shows who does"))
}

fn signalled(id: &NodeId, sent: io::Result<()>) -> Result<(), CliError> {
    sent.map_err(|error| CliError::caused(Exit::FAILED, format!("{id} cannot be reached"), &error))
}

fn kill(target: &Target, id: &NodeId, flag: &str) -> Result<String, CliError> {
    signalled(id, os::kill(pid(target, id)?))?;
    change(target, |lessons| lessons.pause(id, false))?;
    let copied_after = target.config.repair_after_s + 5;
    let mut told = format!("{id} is dead, as if its power were cut");
    if *id == target.config.leader().id {
        told.push_str(&format!(". The next in succession takes its place: `overlay{flag} status`"));
    }
    if target.config.process(id).is_some_and(|process| process.holds_data) {
        told.push_str(&format!(". In {copied_after} s others make copies of its days: `overlay{flag} partitions`"));
    }
    told.push_str(&format!("\n`overlay{flag} restart {id}` starts it again"));
    Ok(told)
}

fn pause(target: &Target, id: &NodeId, flag: &str) -> Result<String, CliError> {
    signalled(id, os::pause(pid(target, id)?, true))?;
    change(target, |lessons| lessons.pause(id, true))?;
    Ok(format!(
        "{id} stands still: it is there, and says nothing. Who waits for it gives it up after some seconds\n\
         `overlay{flag} resume {id}` lets it go on"
    ))
}

fn resume(target: &Target, id: &NodeId) -> Result<String, CliError> {
    signalled(id, os::pause(pid(target, id)?, false))?;
    change(target, |lessons| lessons.pause(id, false))?;
    Ok(format!("{id} goes on"))
}

fn restart(common: &Common, target: &Target, id: &NodeId) -> Result<String, CliError> {
    let runtime = target::runtime()?;
    if pid(target, id).is_ok() {
        runtime.block_on(spawn::end(target, std::slice::from_ref(id)));
    }
    change(target, |lessons| lessons.pause(id, false))?;
    let mut started = [spawn::start(common, &OverrideArgs::default(), target, id, Lifetime::ItsOwn)?];
    let statuses = runtime.block_on(up::wait_until_serving(target, &mut started))?;
    let states: Vec<String> = statuses.iter().map(up::state_in_words).collect();
    Ok(format!("{id} runs again, as process {}: {}", started[0].child.id(), states.join(", ")))
}

fn change(target: &Target, change: impl FnOnce(&mut Lessons)) -> Result<(), CliError> {
    let changed = Lessons::read(&target.config).and_then(|mut lessons| {
        change(&mut lessons);
        lessons.write(&target.config)
    });
    changed.map_err(|error| {
        CliError::caused(Exit::FAILED, "what is broken cannot be kept", &error).hint("`overlay heal` begins anew")
    })
}

fn slow(target: &Target, id: &NodeId, delay: Duration, flag: &str) -> Result<String, CliError> {
    change(target, |lessons| lessons.slow(id, delay))?;
    Ok(match delay.as_millis() {
        0 => format!("{id} is as quick as ever"),
        delay => format!(
            "{id} hears and is heard {delay} ms late: `overlay{flag} trace` shows it\n`overlay{flag} heal` ends that"
        ),
    })
}

fn cut(target: &Target, link: &str, flag: &str) -> Result<String, CliError> {
    let ends = link
        .split_once('-')
        .ok_or_else(|| CliError::new(Exit::USAGE, format!("{link:?} is no link")).hint("write A-B"))?;
    let (a, b) = (target.process(ends.0)?, target.process(ends.1)?);
    if a == b {
        return Err(CliError::new(Exit::USAGE, format!("{a} has no link to itself")));
    }
    change(target, |lessons| lessons.cut(&Link::between(&a, &b)))?;
    if !target.config.links().contains(&Link::between(&a, &b)) {
        return Ok(format!("{a} and {b} have no link in the configuration, and now they cannot adopt one either"));
    }
    Ok(format!(
        "{a} and {b} hear each other no more, and are not told: `overlay{flag} peers` shows it in some seconds\n\
         `overlay{flag} heal` puts the cable back"
    ))
}

/// Mends all links, and lets everybody go on.
fn heal(target: &Target, flag: &str) -> Result<String, CliError> {
    // What cannot be read is mended as well.
    let broken = Lessons::read(&target.config).ok().and_then(|lessons| lessons.in_words());
    let mended = Lessons::default().write(&target.config);
    mended.map_err(|error| CliError::caused(Exit::FAILED, "the links cannot be mended", &error))?;
    let mut dead = Vec::new();
    for id in target.config.processes.keys() {
        match pid(target, id) {
            Ok(pid) => signalled(id, os::pause(pid, false))?,
            Err(_) => dead.push(id),
        }
    }
    let mut told = "all links are whole, and nobody stands still".to_owned();
    if let Some(broken) = broken {
        told.push_str(&format!("; before: {broken}"));
    }
    for id in dead {
        told.push_str(&format!("\n{id} does not run: `overlay{flag} restart {id}`"));
    }
    Ok(told)
}
