//! Runs `overlay demo` as a new user would, in isolated directories, and interrupts it in various ways.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use overlay_config::Config;
use overlay_host::os;
use overlay_host::shell::Shell;
use overlay_runtime::state_dir::is_locked;
use tempfile::TempDir;

use crate::support::csv_text::{self, PARAMETER, UTC, concentration};
use crate::support::program::{Process, Signal, TEMP_DIR_VARIABLE, eventually};

/// An empty working directory and an empty directory for temporary files.
struct DemoDirs {
    working_dir: TempDir,
    temp_dir: TempDir,
}

impl DemoDirs {
    fn new() -> DemoDirs {
        DemoDirs { working_dir: TempDir::new().unwrap(), temp_dir: TempDir::new().unwrap() }
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_overlay"));
        command.args(arguments).current_dir(self.working_dir.path()).env(TEMP_DIR_VARIABLE, self.temp_dir.path());
        // No home directory, no configuration, and no sign of having been started by cargo.
        command.env_remove("HOME").env_remove("OVERLAY_CONFIG").env_remove("CARGO").stdin(Stdio::null());
        command
    }

    fn start(&self, arguments: &[&str]) -> Process {
        let arguments = [&["demo"], arguments].concat();
        Process::start(&mut self.command(&arguments), arguments.join(" "))
    }

    /// Returns the temporary directories that demos left behind.
    fn leftovers(&self) -> Vec<PathBuf> {
        fs::read_dir(self.temp_dir.path()).unwrap().map(|entry| entry.unwrap().path()).collect()
    }

    #[track_caller]
    fn check_nothing_left(&self, stdout: &str) {
        assert_eq!(self.leftovers(), [""; 0].map(PathBuf::from), "{stdout}");
        assert_eq!(
            fs::read_dir(self.working_dir.path()).unwrap().count(),
            0,
            "the demo wrote to its working directory"
        );
        for (id, pid) in pids(stdout) {
            assert!(!os::may_be_alive(pid), "{id} is still running: {stdout}");
        }
    }
}

/// Parses node ids and process ids from the process table, as far as it has been printed.
fn pids(stdout: &str) -> Vec<(String, u32)> {
    let table = stdout.lines().skip_while(|line| !line.ends_with(" pid")).skip(1).take_while(|line| !line.is_empty());
    // The diagram is on the left; the last seven cells belong to the table.
    let rows = table.map(|line| line.split_whitespace().rev().collect::<Vec<_>>()).filter(|cells| cells.len() >= 7);
    rows.map(|cells| (cells[6].to_owned(), cells[0].parse().unwrap())).collect()
}

/// Returns the value of the first line labeled `name` after `heading`.
#[track_caller]
fn labeled_value(stdout: &str, heading: &str, name: &str) -> String {
    let section = stdout.split_once(heading).unwrap_or_else(|| panic!("no {heading:?} in {stdout}")).1;
    let prefix = format!("   {name} ");
    let mut lines = section.lines().skip_while(|line| !line.starts_with(&prefix));
    let first = lines.next().unwrap_or_else(|| panic!("no {name:?} after {heading:?} in {stdout}"));
    let mut value = first[prefix.len()..].trim().to_owned();
    // Append indented continuation lines.
    for line in lines.take_while(|line| line.starts_with(&" ".repeat(15))) {
        value.push(' ');
        value.push_str(line.trim());
    }
    value
}

/// Parses the number at the start of a string.
#[track_caller]
fn leading_number(text: &str) -> usize {
    text.split_whitespace().next().unwrap().replace(',', "").parse().unwrap_or_else(|_| panic!("{text:?}"))
}

/// Counts the rows that match the demo's query from the date `from` on, except those of the `excluded` dates.
fn count_matching_rows(dataset_dir: &Path, from: &str, excluded: &[&str]) -> usize {
    let predicate = |row: &[String]| {
        let date = &row[UTC][..10];
        let value = concentration(row);
        row[PARAMETER] == "PM2.5"
            && value.is_some_and(|value| (5.0..=35.0).contains(&value))
            && date >= from
            && !excluded.contains(&date)
    };
    csv_text::select(dataset_dir, predicate).len()
}

#[test]
#[cfg_attr(windows, ignore = "runs the suggested commands with sh")]
#[cfg_attr(not(windows), ignore = "long")]
fn demo_output_matches_data_and_suggested_commands_work() {
    let dirs = DemoDirs::new();
    let output = dirs.start(&["--keep"]).wait();
    output.assert_exit(0, &[]);
    let stdout = output.stdout_text();
    let [dir] = &dirs.leftovers()[..] else { panic!("expected one kept directory: {stdout}") };
    // From here on, a test failure also stops the six nodes.
    let kept_demo = KeptDemo { dir };
    match overlay_console::BUILD_ERROR {
        None => assert_eq!(output.stderr, "", "{stdout}"),
        Some(cause) => output.assert_exit(0, &["there is no console", cause, "install Node.js"]),
    }
    assert!(!stdout.contains('\x1b'), "no colour in a pipe");
    let long_lines = stdout.lines().filter(|line| line.chars().count() > 80).collect::<Vec<_>>();
    // Only lines with this test's temporary paths may be longer.
    assert!(long_lines.iter().all(|line| line.contains("overlay-demo-")), "{long_lines:?}");
    assert!(stdout.lines().count() <= 190, "{} lines", stdout.lines().count());

    let dataset_dir = dir.join("demo");
    let from = stdout.split_once("--from ").unwrap().1.split_whitespace().next().unwrap();
    let expected_rows = count_matching_rows(&dataset_dir, from, &[]);
    assert!(expected_rows > 1000, "{expected_rows} rows are too few for a useful demo");
    assert_eq!(leading_number(&labeled_value(&stdout, "Run a range query", "result")), expected_rows);
    let chunks = labeled_value(&stdout, "Run a range query", "chunks");
    assert!(leading_number(&chunks.replace(',', " ")) > 1, "{chunks}");
    assert!(stdout.contains("A → B ") && stdout.contains("A → E"), "{stdout}");

    // Read from the output which nodes were killed and which dates were stored only on them. Each `kill` command must
    // use the process id from the process table.
    let (before, after) = stdout.split_once(" had both replicas of").unwrap();
    let victims: Vec<&str> = before.split_whitespace().rev().take(3).filter(|word| *word != "and").collect();
    let after = after.split_once("$ overlay").unwrap().0.split_whitespace();
    let lost_dates: Vec<&str> = after.filter(|word| word.len() == 10 && word.starts_with("2020")).collect();
    assert!(!lost_dates.is_empty(), "{stdout}");
    for victim in victims {
        let pid = pids(&stdout).into_iter().find(|(id, _)| id == victim).unwrap().1;
        assert!(stdout.contains(&format!("$ {} {pid}  # node {victim}\n", Shell::current().kill())), "{stdout}");
    }
    let killed_node = stdout.split_once("  # node ").unwrap().1.lines().next().unwrap();
    let is_on_route = |node: &str, step, label| labeled_value(&stdout, step, label).contains(&format!("→ {node}  "));
    assert!(
        is_on_route(killed_node, "Kill a worker", "before") && !is_on_route(killed_node, "Kill a worker", "after"),
        "{stdout}"
    );
    assert!(labeled_value(&stdout, "Run a SQL query", "plan").starts_with("each node aggregated"), "{stdout}");
    assert_eq!(labeled_value(&stdout, "Kill a second worker", "exit code"), "1");
    assert!(labeled_value(&stdout, "Kill a second worker", "rows.csv").starts_with("not created"));
    for heading in ["Kill a second worker", "Accept a partial result"] {
        let section = stdout
            .split_once(heading)
            .unwrap()
            .1
            .split_once("-o rows.csv")
            .unwrap()
            .1
            .split_once("exit code")
            .unwrap()
            .0;
        let listed_dates: Vec<&str> =
            section.split_whitespace().filter(|word| word.len() == 10 && word.starts_with("2020")).collect();
        assert_eq!(listed_dates, lost_dates, "{section}");
    }
    assert_eq!(labeled_value(&stdout, "Accept a partial result", "exit code"), "3");
    assert_eq!(
        leading_number(&labeled_value(&stdout, "Accept a partial result", "rows.csv")),
        count_matching_rows(&dataset_dir, from, &lost_dates)
    );
    assert!(labeled_value(&stdout, "Kill the Leader", "resumed").starts_with("on B; "), "{stdout}");
    let all_days_rows = count_matching_rows(&dataset_dir, "2020-01-01", &[]);
    for (heading, expected_count) in [
        ("Kill a worker", expected_rows),
        ("Wait for repair", expected_rows),
        ("Kill the Leader", all_days_rows),
        ("Restart the", expected_rows),
    ] {
        assert_eq!(leading_number(&labeled_value(&stdout, heading, "verified")), expected_count, "{heading}");
    }

    // The commands printed at the end work verbatim.
    let (_, suggestions) = stdout.split_once("Try it yourself").unwrap();
    let suggestions = suggestions.replace("\\\n", "");
    let overlay = env!("CARGO_BIN_EXE_overlay");
    let commands: Vec<&str> = suggestions
        .lines()
        .map(str::trim)
        .filter(|line| line.starts_with(overlay) || line.starts_with("rm "))
        .collect();
    assert_eq!(commands.len(), 7, "{suggestions}");
    let run_shell = |line: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-c", line]).current_dir(dirs.working_dir.path()).stdin(Stdio::null());
        let output = Process::start(&mut shell, line.to_owned()).wait();
        output.assert_exit(0, &[]);
        output.stdout_text()
    };
    assert_eq!(run_shell(commands[0]).lines().count(), 1 + expected_rows);
    let total = csv_text::select(&dataset_dir, |_| true).len();
    assert_eq!(run_shell(commands[1]).trim(), format!("readings\n{total}"));
    assert!(run_shell(commands[2]).contains("; complete"));
    let console = labeled_value(&stdout, "Try it yourself", "console");
    assert!(run_shell(commands[3]).starts_with(&format!("{console}#session=")), "{console}");
    assert_eq!(kept_demo.running(), ["A", "B", "C", "D", "E", "F"]);
    assert!(is_on_route(commands[4].rsplit('-').next().unwrap(), "Restart the", "routes"), "{stdout}");
    assert!(run_shell(commands[4]).contains("cut the link between"));
    let down = run_shell(commands[5]);
    assert_eq!(down.lines().filter(|line| line.ends_with(" stopped")).count(), 6, "{down}");
    assert_eq!(kept_demo.running(), [""; 0]);
    drop(kept_demo);
    run_shell(commands[6]);
    assert_eq!(dirs.leftovers(), [""; 0].map(PathBuf::from));

    // The same seed without `--keep`. With stdin closed, `--step` stops waiting after the first prompt.
    let dirs = DemoDirs::new();
    let output = dirs.start(&["--step"]).wait();
    output.assert_exit(0, &[]);
    let second_stdout = output.stdout_text();
    assert_eq!(leading_number(&labeled_value(&second_stdout, "Run a range query", "result")), expected_rows);
    assert_eq!(labeled_value(&second_stdout, "Clean up", "stopped"), "A B C D E F");
    assert_eq!(second_stdout.matches("Press Enter").count(), 1, "{second_stdout}");
    assert_eq!(pids(&second_stdout).len(), 6, "{second_stdout}");
    dirs.check_nothing_left(&second_stdout);
}

/// The directory of a demo run with `--keep`. Dropping it stops the nodes.
struct KeptDemo<'a> {
    dir: &'a Path,
}

impl KeptDemo<'_> {
    fn running(&self) -> Vec<String> {
        let config = Config::load(&self.dir.join("overlay.json")).unwrap();
        let ids = config.processes.keys().filter(|id| is_locked(&config, id));
        ids.map(|id| id.to_string()).collect()
    }
}

impl Drop for KeptDemo<'_> {
    fn drop(&mut self) {
        let mut down = Command::new(env!("CARGO_BIN_EXE_overlay"));
        let _ = down.args(["down", "--config"]).arg(self.dir.join("overlay.json")).output();
    }
}

#[test]
#[cfg_attr(windows, ignore = "sends SIGINT")]
#[cfg_attr(not(windows), ignore = "long")]
fn an_interrupted_demo_leaves_nothing() {
    for (marker, signal) in [
        ("overlay demo: ", Signal::Interrupt),
        ("Start six nodes", Signal::Terminate),
        ("Kill a worker", Signal::Interrupt),
        ("Restart the killed nodes", Signal::Hangup),
    ] {
        let dirs = DemoDirs::new();
        let demo = dirs.start(&["--days", "8", "--keep"]);
        eventually(marker, || (demo.stdout_text().contains(marker) || demo.has_exited()).then_some(()));
        demo.signal(signal);
        let output = demo.wait();
        output.assert_exit(130, &["error: interrupted"]);
        dirs.check_nothing_left(&output.stdout_text());
    }
}

#[test]
fn nodes_of_killed_demo_exit_on_their_own() {
    let dirs = DemoDirs::new();
    let demo = dirs.start(&["--days", "8"]);
    eventually("six processes", || (pids(&demo.stdout_text()).len() == 6 || demo.has_exited()).then_some(()));
    demo.signal(Signal::Kill);
    demo.wait();
    // The directory remains, because the killed demo could not remove it.
    let [dir] = &dirs.leftovers()[..] else { panic!("{:?}", dirs.leftovers()) };
    let orphaned_demo = KeptDemo { dir };
    eventually("the nodes exit", || orphaned_demo.running().is_empty().then_some(()));
}

#[test]
#[ignore = "long"]
fn demo_reports_dead_node_and_cleans_up() {
    let dirs = DemoDirs::new();
    let demo = dirs.start(&[]);
    let node_d = eventually("the table of processes", || {
        let rows = pids(&demo.stdout_text());
        assert!(!demo.has_exited(), "{}", demo.stdout_text());
        (rows.len() == 6).then(|| rows[3].clone())
    });
    assert_eq!(node_d.0, "D");
    Signal::Kill.send(node_d.1);
    let output = demo.wait();
    output.assert_exit(1, &["D exited unexpectedly"]);
    dirs.check_nothing_left(&output.stdout_text());
}

#[test]
fn demo_cleans_up_after_closed_pipe_or_failed_start() {
    let dirs = DemoDirs::new();
    let mut demo = dirs.command(&["demo", "--days", "8"]).stdout(Stdio::piped()).spawn().unwrap();
    // As `| head -0` does.
    drop(demo.stdout.take());
    let status = eventually("the demo exits", || demo.try_wait().unwrap());
    assert_eq!(status.code(), Some(0));
    dirs.check_nothing_left("");

    let mut command = dirs.command(&["demo"]);
    let output =
        Process::start(command.env(TEMP_DIR_VARIABLE, dirs.working_dir.path().join("none")), "demo".to_owned()).wait();
    output.assert_exit(1, &["cannot create a temporary directory"]);
    for arguments in [["--days", "5"], ["--days", "47"], ["--seed", "x"]] {
        dirs.start(&arguments).wait().assert_exit(2, &[arguments[1]]);
    }
    dirs.check_nothing_left("");
}

#[test]
#[cfg_attr(windows, ignore = "sends SIGINT")]
fn step_waits_for_enter_and_can_be_interrupted() {
    let dirs = DemoDirs::new();
    let (stdin, mut keyboard) = std::io::pipe().unwrap();
    let demo = Process::start(dirs.command(&["demo", "--step"]).stdin(stdin), "demo --step".to_owned());
    keyboard.write_all(b"\n\n").unwrap();
    let is_waiting = || demo.stdout_text().matches("Press Enter").count() == 3;
    eventually("the third prompt", || (is_waiting() || demo.has_exited()).then_some(()));
    demo.signal(Signal::Interrupt);
    let output = demo.wait();
    output.assert_exit(130, &["error: interrupted"]);
    let stdout = output.stdout_text();
    assert!(stdout.contains("Start six nodes") && !stdout.contains("Run a range query"), "{stdout}");
    dirs.check_nothing_left(&stdout);
}
