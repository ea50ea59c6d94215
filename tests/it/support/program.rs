//! Runs the `overlay` binary as a user would, in a temporary directory, and captures its output and exit code.
//!
//! Every process is a child of the test or of its `overlay up`. Drop guards kill them all, so none outlives the test.
//! Every wait has a timeout.

use std::io::Read;
use std::path::{MAIN_SEPARATOR, Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use overlay_config::Config;
use overlay_core::{DateRange, NodeId};
use overlay_host::os;
use overlay_ingest::Dataset;
use overlay_ingest::airnow::generate::{GenerateOptions, generate};
use overlay_ingest::progress::NoProgress;
use overlay_ingest::run::{RunOptions, run};
use overlay_runtime::state_dir::{is_locked, local_address, local_pid};
use overlay_storage::Layout;
use serde_json::{Value, json};
use tempfile::TempDir;

/// Longer than any operation takes on a slow machine; reaching it indicates a hang.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);
/// The dataset name in the shipped configurations.
pub const DATASET_NAME: &str = "2020-fire";
const CONFIG_FILE: &str = "overlay.json";
/// The memory that is stated to the program, so that its default limits do not depend on the machine.
const MACHINE_MEMORY: &str = "1TiB";
const STATE_DIR: &str = "state";
/// The environment variable that selects the directory for temporary files.
pub const TEMP_DIR_VARIABLE: &str = if cfg!(windows) { "TMP" } else { "TMPDIR" };

/// Returns the repository root, which contains the shipped configurations.
pub fn project_dir() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Calls `poll` until it returns a value. Panics after the timeout.
///
/// The pause grows with the cost of `poll`. One that starts the program then leaves the cores to the nodes, and a cheap
/// one still sees a state that lasts only briefly.
#[track_caller]
pub fn eventually<T>(label: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        let poll_start = Instant::now();
        if let Some(value) = poll() {
            return value;
        }
        assert!(start.elapsed() < TIMEOUT, "timed out waiting for: {label}");
        std::thread::sleep((8 * poll_start.elapsed()).clamp(POLL_INTERVAL, POLL_INTERVAL_MAX));
    }
}

/// A temporary working directory with a configuration file. Dropping it kills any nodes still running there.
pub struct TestSandbox {
    dir: TempDir,
}

impl TestSandbox {
    /// Creates a sandbox from a shipped configuration, with ephemeral ports and a dataset path inside the sandbox. No
    /// data is generated.
    pub fn new(config_name: &str) -> TestSandbox {
        TestSandbox::with_config(config_name, |_| ())
    }

    /// Like [`TestSandbox::new`], but applies `change` to the configuration.
    pub fn with_config(config_name: &str, change: impl FnOnce(&mut Value)) -> TestSandbox {
        let text = std::fs::read_to_string(project_dir().join("configs").join(config_name)).unwrap();
        let mut config: Value = serde_json::from_str(&text).unwrap();
        config["dataset"]["root"] = json!("data-set");
        config["dataset"]["cache"] = json!("cache");
        config["state_dir"] = json!(STATE_DIR);
        // Keep a killed node's partitions missing for the duration of a test.
        config["replicas"] = json!(1);
        config["repair_after_s"] = json!(3600);
        for process in config["processes"].as_object_mut().unwrap().values_mut() {
            process["port"] = json!(0);
        }
        change(&mut config);
        let sandbox = TestSandbox { dir: TempDir::new().unwrap() };
        sandbox.configure(&config);
        sandbox
    }

    /// Like [`TestSandbox::new`], but also generates and ingests a dataset with partitions for both teams.
    pub fn with_data(config_name: &str) -> TestSandbox {
        TestSandbox::with_data_and_config(config_name, |_| ())
    }

    /// Like [`TestSandbox::with_data`], but applies `change` to the configuration.
    pub fn with_data_and_config(config_name: &str, change: impl FnOnce(&mut Value)) -> TestSandbox {
        let sandbox = TestSandbox::with_config(config_name, change);
        sandbox.generate();
        sandbox.ingest();
        sandbox
    }

    /// Generates the dataset without ingesting it.
    pub fn generate(&self) {
        generate(&self.dataset_dir(), &GenerateOptions { sites: 40, ..GenerateOptions::default() }).unwrap();
    }

    /// Builds the Parquet cache of the generated dataset, with small zones so that each partition has several.
    pub fn ingest(&self) {
        let layout = Layout { zone_rows: 128 };
        let options = RunOptions { cache: self.path("cache"), range: DateRange::ALL, layout, force: false };
        run(&Dataset::open(self.dataset_dir()).unwrap().with_name(DATASET_NAME), &options, &NoProgress).unwrap();
    }

    /// Changes the configuration.
    pub fn edit_config(&self, change: impl FnOnce(&mut Value)) {
        let mut config = serde_json::from_slice(&std::fs::read(self.path(CONFIG_FILE)).unwrap()).unwrap();
        change(&mut config);
        self.configure(&config);
    }

    /// Replaces the configuration.
    pub fn configure(&self, config: &Value) {
        std::fs::write(self.path(CONFIG_FILE), serde_json::to_vec_pretty(config).unwrap()).unwrap();
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn dataset_dir(&self) -> PathBuf {
        self.path("data-set")
    }

    /// Starts the program.
    #[track_caller]
    pub fn start(&self, arguments: &[&str]) -> Process {
        Process::start(self.command(arguments).stdin(Stdio::null()), arguments.join(" "))
    }

    /// Builds a command that runs the program in this sandbox.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_overlay"));
        command
            .args(arguments)
            .current_dir(self.dir.path())
            .env("OVERLAY_CONFIG", CONFIG_FILE)
            .env("OVERLAY_MEMORY", MACHINE_MEMORY)
            .env_remove("OVERLAY_TZ");
        command
    }

    /// Builds a command that runs the shell code `prelude` and then executes the program.
    pub fn command_with_prelude(&self, prelude: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("{prelude}; exec \"$0\" \"$@\""), env!("CARGO_BIN_EXE_overlay")]).args(arguments);
        command.current_dir(self.dir.path()).env("OVERLAY_CONFIG", CONFIG_FILE).env_remove("OVERLAY_TZ");
        command.env("OVERLAY_MEMORY", MACHINE_MEMORY);
        command
    }

    /// Runs the program to completion.
    #[track_caller]
    pub fn run(&self, arguments: &[&str]) -> ProcessOutput {
        self.start(arguments).wait()
    }

    /// Runs the program, asserts its exit code and that stderr contains each of `patterns`, and returns stdout.
    #[track_caller]
    pub fn run_expecting(&self, arguments: &[&str], code: i32, patterns: &[&str]) -> String {
        let output = self.run(arguments);
        output.assert_exit(code, patterns);
        output.stdout_text()
    }

    /// Runs `overlay up` in the foreground and waits until the cluster is complete.
    #[track_caller]
    pub fn up(&self, arguments: &[&str]) -> Process {
        let up = self.start(&[&["up"], arguments].concat());
        eventually("up is ready", || (up.stdout_text().contains("\nstop: ") || up.has_exited()).then_some(()));
        assert!(!up.has_exited(), "{}", up.wait());
        self.wait_until_ready();
        up
    }

    /// Waits until the Leader reports that the cluster is complete.
    #[track_caller]
    pub fn wait_until_ready(&self) {
        eventually("the Leader has an address", || local_pid(&self.config(), &NodeId::from("A")));
        self.run_expecting(&["status", "--wait", "60"], 0, &[]);
    }

    /// Returns the process id from a node's state directory.
    #[track_caller]
    pub fn pid(&self, id: &str) -> u32 {
        local_pid(&self.config(), &NodeId::from(id)).unwrap_or_else(|| panic!("node {id} is not running"))
    }

    /// Returns the listen address from a node's state directory.
    #[track_caller]
    pub fn address(&self, id: &str) -> String {
        local_address(&self.config(), &NodeId::from(id)).unwrap_or_else(|| panic!("node {id} is not running"))
    }

    /// Sends a node a signal.
    #[track_caller]
    pub fn signal(&self, id: &str, signal: Signal) {
        signal.send(self.pid(id));
    }

    /// Kills a node and waits until it has exited.
    #[track_caller]
    pub fn kill(&self, id: &str) {
        self.signal(id, Signal::Kill);
        eventually("the killed node exits", || (!self.running_nodes().contains(&id.to_owned())).then_some(()));
    }

    /// Returns the ids of the running nodes, which are those whose state directory is locked.
    pub fn running_nodes(&self) -> Vec<String> {
        let config = self.config();
        let ids = config.processes.keys().filter(|id| is_locked(&config, id));
        ids.map(|id| id.to_string()).collect()
    }

    /// Loads the current configuration, with the state directory resolved against the sandbox.
    pub fn config(&self) -> Config {
        Config { state_dir: self.path(STATE_DIR), ..Config::load(&self.path(CONFIG_FILE)).unwrap() }
    }
}

impl Drop for TestSandbox {
    fn drop(&mut self) {
        // No node can have started from a configuration that the test broke on purpose.
        let Ok(config) = Config::load(&self.path(CONFIG_FILE)) else { return };
        let config = Config { state_dir: self.path(STATE_DIR), ..config };
        let start = Instant::now();
        for id in config.processes.keys() {
            // A locked directory has a live owner. A node that is still starting will write its process id shortly.
            while is_locked(&config, id) && start.elapsed() < TIMEOUT {
                if let Some(owner) = local_pid(&config, id) {
                    let _ = os::Process::open(owner).kill();
                }
                std::thread::sleep(POLL_INTERVAL);
            }
        }
    }
}

/// A signal for another process.
#[derive(Debug, Clone, Copy)]
pub enum Signal {
    Kill,
    Terminate,
    Pause,
    Resume,
    /// Ctrl-C. Unix only: Windows would send it to every process of the console, including the tests.
    Interrupt,
    /// The terminal was closed. Unix only, for the same reason.
    Hangup,
}

impl Signal {
    /// Sends the signal to a process.
    #[track_caller]
    pub fn send(self, pid: u32) {
        let process = os::Process::open(pid);
        match self {
            Signal::Kill => process.kill().unwrap(),
            Signal::Terminate => process.terminate().unwrap(),
            Signal::Pause => process.pause(true).unwrap(),
            Signal::Resume => process.pause(false).unwrap(),
            #[cfg(unix)]
            Signal::Interrupt => send_posix_signal(pid, rustix::process::Signal::INT),
            #[cfg(unix)]
            Signal::Hangup => send_posix_signal(pid, rustix::process::Signal::HUP),
            #[cfg(windows)]
            Signal::Interrupt | Signal::Hangup => panic!("Windows cannot send {self:?} to one process"),
        }
    }
}

#[cfg(unix)]
fn send_posix_signal(pid: u32, signal: rustix::process::Signal) {
    let pid = rustix::process::Pid::from_raw(pid.cast_signed()).unwrap();
    rustix::process::kill_process(pid, signal).unwrap();
}

/// Returns a field of Linux's `/proc/PID/status` in bytes, such as `VmHWM` (peak resident memory).
pub fn proc_status_bytes(pid: u32, field: &str) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the process is running");
    let value = text.lines().find_map(|l| l.strip_prefix(field)).expect("the field exists");
    value.trim_start_matches(':').trim().trim_end_matches(" kB").parse::<u64>().expect("a number of kB") << 10
}

/// A Linux control group with a memory limit. The kernel kills a member process if the limit is exceeded.
pub struct MemoryGroup(PathBuf);

impl MemoryGroup {
    /// Creates a group limited to `bytes`. Returns `None` if not permitted: this needs root, and fails in some
    /// containers.
    pub fn new(bytes: u64) -> Option<MemoryGroup> {
        let name = format!("overlay-test-{}", std::process::id());
        let cgroup_v1 = ("/sys/fs/cgroup/memory", "memory.limit_in_bytes");
        [cgroup_v1, ("/sys/fs/cgroup", "memory.max")].into_iter().find_map(|(root, limit)| {
            let group = MemoryGroup(Path::new(root).join(&name));
            std::fs::create_dir(&group.0).ok()?;
            std::fs::write(group.0.join(limit), bytes.to_string()).ok().map(|()| group)
        })
    }

    /// Returns a shell command that moves the shell, and so its future children, into the group.
    pub fn enter_command(&self) -> String {
        format!("echo $$ > {}/cgroup.procs", self.0.display())
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        // The group is empty by now, because dropping a `Process` waits for it to exit.
        let _ = std::fs::remove_dir(&self.0);
    }
}

/// A running child process. Dropping it kills the process.
pub struct Process {
    label: String,
    child: Child,
    stdout: Arc<Mutex<Vec<u8>>>,
    stderr: Arc<Mutex<Vec<u8>>>,
    readers: Vec<JoinHandle<()>>,
    started: Instant,
}

impl Process {
    /// Spawns a command. `label` identifies it in failure messages.
    #[track_caller]
    pub fn start(command: &mut Command, label: String) -> Process {
        restore_default_sighup();
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let stdout = Arc::default();
        let stderr = Arc::default();
        let readers = vec![
            read_all(child.stdout.take().expect("the stream is piped"), Arc::clone(&stdout)),
            read_all(child.stderr.take().expect("the stream is piped"), Arc::clone(&stderr)),
        ];
        Process { label, child, stdout, stderr, readers, started: Instant::now() }
    }

    /// Returns the stdout captured so far.
    pub fn stdout_text(&self) -> String {
        String::from_utf8_lossy(&self.stdout.lock().unwrap()).into_owned()
    }

    /// Returns the complete lines captured from stderr so far.
    pub fn stderr_text(&self) -> String {
        let captured = self.stderr.lock().unwrap();
        let complete_len = captured.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        String::from_utf8_lossy(&captured[..complete_len]).into_owned()
    }

    /// Returns whether the process has exited.
    pub fn has_exited(&self) -> bool {
        // Only this process holds the write end of its stdout pipe.
        self.readers[0].is_finished()
    }

    /// Sends the process a signal.
    pub fn signal(&self, signal: Signal) {
        signal.send(self.child.id());
    }

    /// Requests a graceful shutdown and waits for the process to exit.
    #[track_caller]
    pub fn terminate(self) -> ProcessOutput {
        self.signal(Signal::Terminate);
        self.wait()
    }

    /// Waits for the process to exit.
    #[track_caller]
    pub fn wait(mut self) -> ProcessOutput {
        let label = self.label.clone();
        let status = eventually(&format!("`{label}` exits"), || self.child.try_wait().unwrap());
        let elapsed = self.started.elapsed();
        for reader in self.readers.drain(..) {
            reader.join().unwrap();
        }
        let take = |bytes: &Mutex<Vec<u8>>| std::mem::take(&mut *bytes.lock().unwrap());
        let stderr_text = String::from_utf8_lossy(&take(&self.stderr)).into_owned();
        ProcessOutput { label, code: status.code(), stdout: take(&self.stdout), stderr: stderr_text, elapsed }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // An error here means that the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn read_all(mut source: impl Read + Send + 'static, sink: Arc<Mutex<Vec<u8>>>) -> JoinHandle<()> {
    std::thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(count @ 1..) = source.read(&mut buffer) {
            sink.lock().unwrap().extend_from_slice(&buffer[..count]);
        }
    })
}

/// The exit code and captured output of a finished process.
#[derive(Debug)]
pub struct ProcessOutput {
    label: String,
    /// The exit code, or `None` if a signal terminated the process.
    pub code: Option<i32>,
    pub stdout: Vec<u8>,
    pub stderr: String,
    pub elapsed: Duration,
}

impl ProcessOutput {
    /// Returns stdout as a string.
    #[track_caller]
    pub fn stdout_text(&self) -> String {
        String::from_utf8(self.stdout.clone()).unwrap()
    }

    /// Asserts the exit code, and that stderr contains each of `patterns`. Their paths may use `/` on every system.
    #[track_caller]
    pub fn assert_exit(&self, code: i32, patterns: &[&str]) {
        assert_eq!(self.code, Some(code), "{self}");
        let stderr = with_slashes(&self.stderr);
        for pattern in patterns {
            assert!(stderr.contains(&with_slashes(pattern)), "{pattern:?} not found in the stderr of {self}");
        }
    }
}

impl std::fmt::Display for ProcessOutput {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ProcessOutput { label, code, stdout, stderr, elapsed } = self;
        let preview = String::from_utf8_lossy(&stdout[..stdout.len().min(2000)]);
        write!(f, "`overlay {label}`: code {code:?} after {elapsed:?}, {} bytes: {preview}\n{stderr}", stdout.len())
    }
}

/// Replaces the system's path separators with `/`.
pub fn with_slashes(text: &str) -> String {
    text.replace(MAIN_SEPARATOR, "/")
}

/// Gives children the default SIGHUP action, also if the tests run under `nohup`.
///
/// A child inherits that a signal is ignored, but not a handler. Resetting the action in the child would make `spawn` fork
/// this large process.
#[allow(unsafe_code)]
fn restore_default_sighup() {
    #[cfg(target_os = "linux")]
    {
        extern "C" fn ignore(_: libc::c_int) {}
        static ONCE: std::sync::Once = std::sync::Once::new();
        // SAFETY: the handler does nothing, and no other code of the tests changes the action of this signal.
        ONCE.call_once(|| unsafe {
            if libc::signal(libc::SIGHUP, ignore as *const () as libc::sighandler_t) == libc::SIG_DFL {
                libc::signal(libc::SIGHUP, libc::SIG_DFL);
            }
        });
    }
}

/// Returns a port that was free at the time of the call.
pub fn free_port() -> u16 {
    std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port()
}
