//! What a node keeps on disk between its lives, in a folder of its own:
//!
//! ```text
//! STATE_DIR/nodes/ID@PORT/         incarnation, lock; while it runs pid, address, fingerprint, http_address
//!                         DIGEST/  manifest, placement: of the data sets, members and dates of that digest
//!                         copies/  of the partitions that the node holds
//!                         uploads/ partitions that a client has sent, until their holders have them
//!                         datasets.json  the data sets that were added
//! ```
//!
//! Who a node is does not change with its configuration, so that a changed file does not make another of it, and what
//! runs can still be found and ended. The port tells it from a node of another cluster that runs beside it, from the
//! same place; with port 0 there is none.
//!
//! Files are replaced whole (written beside, synced, renamed), so that a kill leaves the old or the new. The catalog, the
//! manifest and the placement are journals (`super::journal`). A lock on the folder refuses a second process with the same id on this host.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use overlay_cluster::routing::JoinedNodes;
use overlay_cluster::routing::announcements::incarnation_max;
use overlay_core::NodeId;
use overlay_ingest::disk::{Disk, FileChange};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::config::Config;
use crate::config::fingerprint::Fingerprint;

const INCARNATION: &str = "incarnation";
const ADDRESS: &str = "address";
/// Of the port that speaks HTTP alone, if there is one.
const HTTP_ADDRESS: &str = "http_address";
const PID: &str = "pid";
const FINGERPRINT: &str = "fingerprint";
const LOCK: &str = "lock";
/// The member table.
pub(crate) const JOINED_FILE: &str = "joined.json";
const COPIES: &str = "copies";
const UPLOADS: &str = "uploads";
/// Where the folders of the nodes are.
const NODES: &str = "nodes";

/// Largest file read back; all of them are small.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Something about the folder or a file in it.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    #[error("{path} cannot be read or written")]
    Io { path: PathBuf, source: io::Error },
    #[error("{path}: not readable: {what}; remove the file to start without it")]
    Damaged { path: PathBuf, what: String },
    #[error("another process with id {id} runs here (pid {pid}); its lock is {path}")]
    Locked { id: NodeId, pid: String, path: PathBuf },
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> StateError + '_ {
    move |source| StateError::Io { path: path.to_owned(), source }
}

/// The folder of one node, which nobody else writes to while this value lives.
#[derive(Debug)]
pub struct StateDir {
    folder: PathBuf,
    /// Below it, for what is known of partitions.
    of_data: PathBuf,
    fingerprint: Fingerprint,
    disk: Disk,
    lock: File,
}

fn folder_of(config: &Config, id: &NodeId) -> PathBuf {
    let nodes = config.state_dir.join(NODES);
    let own = nodes.join(match config.process(id).map_or(0, |process| process.listening().1) {
        0 => id.to_string(),
        port => format!("{id}@{port}"),
    });
    if own.exists() {
        return own;
    }
    // Who was given another port is known by what it knows: a node of another cluster has other members or dates.
    let of_data = crate::node::fingerprint(config).of_data().to_string();
    let is_of_node = |name: &str| name.split('@').next() == Some(id.as_str());
    let others = fs::read_dir(&nodes).into_iter().flatten().flatten();
    let others = others.filter(|entry| entry.file_name().to_str().is_some_and(is_of_node)).map(|entry| entry.path());
    others.filter(|folder| folder.join(&of_data).is_dir()).min().unwrap_or(own)
}

impl Drop for StateDir {
    fn drop(&mut self) {
        // Closing is not enough: a child process on its way from fork to exec holds the open file as well. If it fails,
        // closing does the rest.
        let _ = self.lock.unlock();
    }
}

impl StateDir {
    /// Makes the folder below the configured one, if need be, and locks it. What an earlier version left is taken over.
    pub fn open(config: &Config, id: &NodeId, disk: &Disk) -> Result<StateDir, StateError> {
        let fingerprint = crate::node::fingerprint(config);
        let folder = folder_of(config, id);
        let of_data = folder.join(fingerprint.of_data().to_string());
        let created = disk.allow(FileChange::CreateFolder, &of_data).and_then(|()| fs::create_dir_all(&of_data));
        created.map_err(io_error(&of_data))?;
        let lock = lock(&folder, id)?;
        remove_half_written(&folder);
        remove_half_written(&of_data);
        // From now on nobody takes the process before for this one.
        let _ = fs::remove_file(folder.join(PID));
        let _ = fs::remove_file(folder.join(FINGERPRINT));
        let state = StateDir { folder, of_data, fingerprint, disk: disk.clone(), lock };
        if !state.folder.join(INCARNATION).exists() {
            state.take_over(&config.state_dir, id)?;
        }
        Ok(state)
    }

    /// Versions before 0.1.0 kept everything of a node in `STATE_DIR/FINGERPRINT/ID`. It goes on from the highest
    /// incarnation, and with the manifest and placement of this configuration. Folders of others may be another
    /// cluster's, and stay.
    fn take_over(&self, state_dir: &Path, id: &NodeId) -> Result<(), StateError> {
        let before = state_dir.join(self.fingerprint.to_string()).join(id.as_str());
        // A process of that version may still run.
        let locked = before.is_dir().then(|| lock(&before, id)).transpose()?;
        let number = |folder: PathBuf| {
            let text = read_bounded(&folder.join(INCARNATION)).ok().flatten()?;
            text.trim().parse::<u64>().ok()
        };
        let Some(incarnation) = folders_before(state_dir, id).filter_map(number).max() else { return Ok(()) };
        for file in fs::read_dir(&before).into_iter().flatten().flatten() {
            if Path::new(&file.file_name()).extension().is_some_and(|extension| extension == "json") {
                // What cannot be taken is made anew.
                let _ = fs::rename(file.path(), self.of_data.join(file.file_name()));
            }
        }
        self.set_incarnation(incarnation)?;
        drop(locked);
        // What stays is in nobody's way but the disk's.
        let _ = fs::remove_dir_all(before);
        tracing::info!(incarnation, "the state of an earlier version was taken over");
        Ok(())
    }

    /// The folder itself.
    pub fn path(&self) -> &Path {
        &self.folder
    }

    /// Where this node listened when it ran last, unless it ended in order.
    pub fn port_before(&self) -> Option<u16> {
        self.port_in(ADDRESS)
    }

    /// The same of the port for HTTP alone.
    pub fn http_port_before(&self) -> Option<u16> {
        self.port_in(HTTP_ADDRESS)
    }

    fn port_in(&self, file: &str) -> Option<u16> {
        let address = read_bounded(&self.folder.join(file)).ok().flatten()?;
        address.trim().rsplit_once(':')?.1.parse().ok()
    }

    /// Where copies of partitions are.
    pub fn copies(&self) -> PathBuf {
        self.folder.join(COPIES)
    }

    /// Where partitions are that a client has sent.
    pub fn uploads(&self) -> PathBuf {
        self.folder.join(UPLOADS)
    }

    /// Counts this start of the node: one more than ever before in this folder.
    pub fn next_incarnation(&self) -> Result<u64, StateError> {
        let path = self.folder.join(INCARNATION);
        let before = match read_bounded(&path)? {
            None => 0,
            Some(text) => {
                // One more than what was believed may have been written.
                let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
                let number = text.trim().parse::<u64>().ok().filter(|number| *number <= incarnation_max(now) + 1);
                let what = || format!("{:?} is not a number of starts", text.chars().take(40).collect::<String>());
                number.ok_or_else(|| StateError::Damaged { path: path.clone(), what: what() })?
            }
        };
        let next = before + 1;
        self.set_incarnation(next)?;
        Ok(next)
    }

    /// Raises the counter, when the overlay remembers a higher one than this folder.
    pub fn set_incarnation(&self, incarnation: u64) -> Result<(), StateError> {
        self.write(INCARNATION, incarnation.to_string().as_bytes())
    }

    /// Tells local processes where this node listens, as which process it runs, and with which configuration.
    pub fn write_address(&self, address: &str, pid: u32) -> Result<(), StateError> {
        self.write(FINGERPRINT, self.fingerprint.to_string().as_bytes())?;
        self.write(ADDRESS, address.as_bytes())?;
        self.write(PID, format!("{pid}\n").as_bytes())
    }

    /// Tells where it answers HTTP and nothing else.
    pub fn write_http_address(&self, address: &str) -> Result<(), StateError> {
        self.write(HTTP_ADDRESS, address.as_bytes())
    }

    /// Takes back what was told.
    pub fn remove_address(&self) {
        for file in [ADDRESS, HTTP_ADDRESS, PID] {
            // Gone already, or not removable: the lock tells the truth anyway.
            let _ = fs::remove_file(self.folder.join(file));
        }
    }

    /// Returns the path of a file that is valid only for the configured datasets, members and dates.
    pub fn data_file(&self, name: &str) -> PathBuf {
        self.of_data.join(name)
    }

    /// Returns the disk that the directory is on.
    pub fn disk(&self) -> &Disk {
        &self.disk
    }

    /// Keeps a value that holds whatever the configuration says.
    pub fn store_own<T: Serialize>(&self, name: &str, value: &T) -> Result<(), StateError> {
        self.store_at(self.folder.join(name), value)
    }

    fn store_at<T: Serialize>(&self, path: PathBuf, value: &T) -> Result<(), StateError> {
        let bytes = serde_json::to_vec(value);
        let bytes = bytes.map_err(|error| StateError::Damaged { path: path.clone(), what: error.to_string() })?;
        self.disk.replace(&path, &bytes).map_err(io_error(&path))
    }

    /// Returns the value that [`StateDir::store_own`] stored under a file name, if there is one.
    pub fn load_own<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, StateError> {
        load_from(self.folder.join(name))
    }

    fn write(&self, name: &str, bytes: &[u8]) -> Result<(), StateError> {
        let path = self.folder.join(name);
        self.disk.replace(&path, bytes).map_err(io_error(&path))
    }
}

fn load_from<T: DeserializeOwned>(path: PathBuf) -> Result<Option<T>, StateError> {
    let Some(text) = read_bounded(&path)? else { return Ok(None) };
    serde_json::from_str(&text).map(Some).map_err(|error| StateError::Damaged { path, what: error.to_string() })
}

/// Fails if a process holds the folder.
fn lock(folder: &Path, id: &NodeId) -> Result<File, StateError> {
    let path = folder.join(LOCK);
    let lock = File::create(&path).map_err(io_error(&path))?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => {
            let pid = fs::read_to_string(folder.join(PID)).unwrap_or_default().trim().to_owned();
            Err(StateError::Locked { id: id.clone(), pid, path })
        }
        Err(TryLockError::Error(source)) => Err(StateError::Io { path, source }),
    }
}

/// Where versions before 0.1.0 kept the state of a node, for each fingerprint that it ever had.
fn folders_before(state_dir: &Path, id: &NodeId) -> impl Iterator<Item = PathBuf> {
    let is_fingerprint = |name: &str| name.len() == 16 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    let entries = fs::read_dir(state_dir).into_iter().flatten().flatten();
    let of_prints = entries.filter(move |entry| entry.file_name().to_str().is_some_and(is_fingerprint));
    let of_node = of_prints.map(move |entry| entry.path().join(id.as_str()));
    of_node.filter(|folder| folder.join(INCARNATION).is_file())
}

/// Removes what a process wrote when it was killed: files that were to take a name once they were whole, which begin
/// with a dot until then. What cannot be removed stays: it is in nobody's way but the disk's.
fn remove_half_written(folder: &Path) {
    let files = fs::read_dir(folder).into_iter().flatten().flatten();
    for file in files.filter(|file| file.file_name().to_string_lossy().starts_with('.')) {
        let _ = fs::remove_file(file.path());
    }
}

/// The address that a local node wrote; `None` if it does not run.
pub fn local_address(config: &Config, id: &NodeId) -> Option<String> {
    let path = folder_of(config, id).join(ADDRESS);
    read_bounded(&path).ok().flatten().map(|text| text.trim().to_owned())
}

/// The process id that a local node wrote; `None` if it does not run.
pub fn local_pid(config: &Config, id: &NodeId) -> Option<u32> {
    let path = folder_of(config, id).join(PID);
    read_bounded(&path).ok().flatten().and_then(|text| text.trim().parse().ok())
}

/// The fingerprint of the configuration that a local node runs with; `None` if it does not run.
pub fn local_fingerprint(config: &Config, id: &NodeId) -> Option<String> {
    let path = folder_of(config, id).join(FINGERPRINT);
    read_bounded(&path).ok().flatten().filter(|_| is_locked(config, id))
}

/// The nodes that joined later, as a local node knew them last.
pub fn local_joined(config: &Config, id: &NodeId) -> JoinedNodes {
    load_from(folder_of(config, id).join(JOINED_FILE)).ok().flatten().unwrap_or_default()
}

/// Whether a process holds the node's folder.
pub fn is_locked(config: &Config, id: &NodeId) -> bool {
    let path = folder_of(config, id).join(LOCK);
    File::open(path).is_ok_and(|lock| matches!(lock.try_lock(), Err(TryLockError::WouldBlock)))
}

fn read_bounded(path: &Path) -> Result<Option<String>, StateError> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error(path)(error)),
    };
    let mut text = String::new();
    file.take(FILE_BYTES_MAX).read_to_string(&mut text).map_err(io_error(path))?;
    Ok(Some(text))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use overlay_cluster::routing::Replicas;
    use tempfile::TempDir;

    use super::*;

    impl StateDir {
        fn store<T: Serialize>(&self, name: &str, value: &T) -> Result<(), StateError> {
            self.store_at(self.data_file(name), value)
        }

        fn load<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, StateError> {
            load_from(self.data_file(name))
        }
    }

    /// Six processes, whose state is in this folder.
    fn config(root: &TempDir) -> Config {
        let mut config = Config::parse(include_str!("../../../configs/one_host.json"), "one_host.json").unwrap();
        config.state_dir = root.path().to_owned();
        config
    }

    #[test]
    fn every_start_counts_and_a_second_process_is_refused() {
        let root = tempfile::tempdir().unwrap();
        let (config, id) = (config(&root), NodeId::from("A"));
        for start in 1..=3 {
            let state = StateDir::open(&config, &id, &Disk::default()).unwrap();
            assert_eq!(state.next_incarnation().unwrap(), start);
            assert!(matches!(StateDir::open(&config, &id, &Disk::default()), Err(StateError::Locked { .. })));
            assert!(is_locked(&config, &id));
            let half_written = state.of_data.join(".manifest.json.x1Y2z3");
            fs::write(&half_written, "{").unwrap();
            drop(state);
            drop(StateDir::open(&config, &id, &Disk::default()).unwrap());
            assert!(!half_written.exists());
        }
        assert!(!is_locked(&config, &id));
        let other = StateDir::open(&config, &NodeId::from("B"), &Disk::default()).unwrap();
        assert_eq!(other.next_incarnation().unwrap(), 1);
    }

    /// A changed configuration makes no other node of it. What it knew of partitions holds for the same dates and
    /// members.
    #[test]
    fn a_node_is_the_same_with_another_configuration() {
        let root = tempfile::tempdir().unwrap();
        let id = NodeId::from("A");
        let start = |change: &dyn Fn(&mut Config)| {
            let mut config = config(&root);
            change(&mut config);
            let state = StateDir::open(&config, &id, &Disk::default()).unwrap();
            let knows = state.load::<u32>("manifest.json").unwrap();
            state.store("manifest.json", &7).unwrap();
            (state.next_incarnation().unwrap(), knows)
        };
        assert_eq!(start(&|_| {}), (1, None));
        assert_eq!(start(&|config| config.replicas = Replicas::All), (2, Some(7)));
        let moved = |config: &mut Config| config.processes.get_mut(&id).unwrap().port = 60_066;
        assert_eq!(start(&moved), (3, Some(7)), "the port is another");
        assert_eq!(start(&|config| config.teams.retain(|team, _| team.as_str() == "green")), (4, None));
        let beside = |config: &mut Config| {
            moved(config);
            config.processes.retain(|other, _| *other == id);
        };
        assert_eq!(start(&beside), (1, None), "another cluster's, which runs beside it");
    }

    #[test]
    fn the_state_of_an_earlier_version_is_taken_over() {
        let root = tempfile::tempdir().unwrap();
        let (config, id) = (config(&root), NodeId::from("A"));
        let print = crate::node::fingerprint(&config).to_string();
        let (of_this, of_other) = (root.path().join(print).join("A"), root.path().join("0123456789abcdef/A"));
        for (folder, incarnation, manifest) in [(&of_this, "5", "1"), (&of_other, "9\n", "2")] {
            fs::create_dir_all(folder.join("spool")).unwrap();
            fs::write(folder.join("incarnation"), incarnation).unwrap();
            fs::write(folder.join("manifest.json"), manifest).unwrap();
        }
        let running = lock(&of_this, &id).unwrap();
        assert!(matches!(StateDir::open(&config, &id, &Disk::default()), Err(StateError::Locked { .. })));
        drop(running);
        let state = StateDir::open(&config, &id, &Disk::default()).unwrap();
        assert_eq!((state.next_incarnation().unwrap(), state.load::<u32>("manifest.json").unwrap()), (10, Some(1)));
        assert!(!of_this.exists() && of_other.join("manifest.json").exists(), "the other may be another cluster's");
    }

    #[test]
    fn a_node_counts_on_from_the_highest_number_that_is_believed() {
        let root = tempfile::tempdir().unwrap();
        let state = StateDir::open(&config(&root), &NodeId::from("A"), &Disk::default()).unwrap();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        // What somebody claimed for it, and one more that it went on from.
        state.set_incarnation(incarnation_max(now) + 1).unwrap();
        let next = state.next_incarnation().unwrap();
        assert!(next <= incarnation_max(now + Duration::from_secs(2)), "neighbours believe it two seconds later");
    }

    /// Whenever the power is lost while it is written.
    #[test]
    fn what_is_kept_is_the_old_or_the_new() {
        let root = tempfile::tempdir().unwrap();
        let left = Arc::new(AtomicUsize::new(usize::MAX));
        let counted = Arc::clone(&left);
        let dying = Disk::gated(move |_, _| {
            let lives = counted.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1));
            lives.map(drop).map_err(|_| io::Error::other("the power is gone"))
        });
        let state = StateDir::open(&config(&root), &NodeId::from("A"), &dying).unwrap();
        let (mut before, mut refused) = (None, 0);
        for value in 0..600 {
            left.store(value % 4, Ordering::SeqCst);
            let stored = state.store_own("datasets.json", &vec![value; 999]);
            refused += usize::from(stored.is_err());
            let found = state.load_own::<Vec<usize>>("datasets.json").unwrap();
            let new = Some(vec![value; 999]);
            assert!(found == new || (stored.is_err() && found == before), "{value}");
            before = found;
        }
        assert_eq!(refused, 300, "half of the points are before the end");
    }

    #[test]
    fn values_come_back_and_damage_is_named() {
        let root = tempfile::tempdir().unwrap();
        let state = StateDir::open(&config(&root), &NodeId::from("A"), &Disk::default()).unwrap();
        assert_eq!(state.load::<Vec<u32>>("list.json").unwrap(), None);
        state.store("list.json", &vec![1, 2, 3]).unwrap();
        assert_eq!(state.load::<Vec<u32>>("list.json").unwrap(), Some(vec![1, 2, 3]));
        fs::write(state.of_data.join("list.json"), "[1, 2").unwrap();
        let error = state.load::<Vec<u32>>("list.json").unwrap_err();
        assert!(error.to_string().contains("list.json"), "{error}");
        for damaged in ["x", "", "-1", "18446744073709551615"] {
            fs::write(root.path().join("nodes/A@60051/incarnation"), damaged).unwrap();
            assert!(state.next_incarnation().unwrap_err().to_string().contains("not a number"), "{damaged}");
        }
    }
}
