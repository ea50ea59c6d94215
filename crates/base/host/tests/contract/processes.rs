//! Starting, identifying and signalling processes. Each child is this program, running the test [`child`].

// Other processes follow the real clock.
#![allow(clippy::disallowed_methods)]

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use overlay_host::os::{self, Process};

/// A process id beyond those that any system assigns in practice.
pub const UNUSED_PID: u32 = 0x3fff_fff0;
const TIMEOUT: Duration = Duration::from_secs(30);
const ROLE_VARIABLE: &str = "OVERLAY_CONTRACT_ROLE";
const ADDRESS_VARIABLE: &str = "OVERLAY_CONTRACT_ADDRESS";
const CHILD_ARGUMENTS: [&str; 3] = ["--exact", "processes::child", "two \"words\""];

#[test]
fn terminate_lets_a_process_exit_by_itself() {
    let (mut child, _connection) = start("graceful");
    let process = Process::open(child.id());
    process.terminate().unwrap();
    process.terminate().unwrap();
    assert!(child.wait().unwrap().success());
}

#[test]
fn terminate_without_a_handler_stops_the_process_or_fails() {
    let (mut child, mut connection) = start("plain");
    if Process::open(child.id()).terminate().is_err() {
        assert!(responds(&mut connection, TIMEOUT));
        child.kill().unwrap();
    }
    assert!(!child.wait().unwrap().success());
}

#[test]
fn kill_ends_a_paused_process_and_later_signals_succeed() {
    let (mut child, _connection) = start("graceful");
    let process = Process::open(child.id());
    process.pause(true).unwrap();
    assert!(os::may_be_alive(child.id()));
    process.kill().unwrap();
    assert!(!child.wait().unwrap().success());
    for process in [process, Process::open(UNUSED_PID)] {
        assert!(!os::may_be_alive(process.id()));
        process.kill().unwrap();
        process.terminate().unwrap();
        process.pause(true).unwrap();
        process.pause(false).unwrap();
    }
}

#[test]
fn pause_and_resume_are_idempotent() {
    let (mut child, mut connection) = start("plain");
    for is_paused in [false, false, true, true] {
        Process::open(child.id()).pause(is_paused).unwrap();
    }
    wait_until(|| !responds(&mut connection, Duration::from_millis(300)));
    Process::open(child.id()).pause(false).unwrap();
    drop(connection);
    assert!(child.wait().unwrap().success());
}

#[test]
fn background_process_outlives_its_parent_without_holding_its_output() {
    let (parent, mut connection) = start("parent");
    assert!(parent.wait_with_output().unwrap().status.success());
    assert!(responds(&mut connection, TIMEOUT));
}

#[test]
fn reads_the_command_line_of_another_process() {
    let (mut child, connection) = start("plain");
    match os::command_line(child.id()).split_first() {
        Some((_program, arguments)) => assert_eq!(arguments, CHILD_ARGUMENTS),
        None => assert!(is_wine(), "only Wine lacks ProcessCommandLineInformation"),
    }
    assert!(os::command_line(UNUSED_PID).is_empty());
    drop(connection);
    child.wait().unwrap();
}

#[test]
fn process_may_open_many_files() {
    os::configure_process();
    assert!(os::descriptors_max().is_none_or(|limit| limit >= 1024));
}

/// Plays the role that [`start`] has assigned, if any.
#[tokio::test]
async fn child() {
    let Ok(role) = std::env::var(ROLE_VARIABLE) else { return };
    match role.as_str() {
        "parent" => drop(os::spawn_in_background(&mut child_command("plain")).unwrap()),
        "graceful" => {
            let shutdown = os::shutdown_signal();
            std::thread::spawn(echo);
            tokio::time::timeout(TIMEOUT, shutdown).await.unwrap().unwrap();
        }
        _ => os::run_with_large_stack(echo).unwrap(),
    }
}

/// Sends the scope of process ids to the test, and then returns each byte until the test disconnects or is silent.
fn echo() {
    let mut connection = TcpStream::connect(std::env::var(ADDRESS_VARIABLE).unwrap()).unwrap();
    connection.set_read_timeout(Some(TIMEOUT)).unwrap();
    connection.write_all(&os::pid_scope().to_le_bytes()).unwrap();
    let mut byte = [0];
    while connection.read_exact(&mut byte).is_ok() && connection.write_all(&byte).is_ok() {}
}

fn child_command(role: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(CHILD_ARGUMENTS).env(ROLE_VARIABLE, role);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command
}

/// Starts a child, waits until it is ready, and checks that it shares this process's scope of process ids.
fn start(role: &str) -> (Child, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut command = child_command(role);
    command.env(ADDRESS_VARIABLE, listener.local_addr().unwrap().to_string());
    let child = os::spawn_in_background(command.stdout(Stdio::piped()).stderr(Stdio::piped())).unwrap();
    let (mut connection, _) = listener.accept().unwrap();
    let mut scope = [0; 8];
    connection.read_exact(&mut scope).unwrap();
    assert_eq!(u64::from_le_bytes(scope), os::pid_scope());
    (child, connection)
}

fn responds(connection: &mut TcpStream, timeout: Duration) -> bool {
    connection.set_read_timeout(Some(timeout)).unwrap();
    connection.write_all(&[1]).is_ok() && connection.read_exact(&mut [0]).is_ok()
}

/// Returns whether this program runs under Wine, which sets the variable.
pub fn is_wine() -> bool {
    std::env::var_os("WINECONFIGDIR").is_some()
}

/// Evaluates `condition` until it is true. Panics after [`TIMEOUT`].
pub fn wait_until(mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < TIMEOUT, "the condition is still false");
    }
}
