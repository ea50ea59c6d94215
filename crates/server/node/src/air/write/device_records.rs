//! Holds the clocks and the budgets of the devices that write to this node, stores them, and reports their problems.
//!
//! [`overlay_devices::clocks`] and [`overlay_devices::budget`] have the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use overlay_cluster::tokens::AccessToken;
use overlay_core::duration::format_duration;
use overlay_devices::budget::{Budget, Claims, Excess};
use overlay_devices::clocks::{Clocks, NodeError, Now, StoredClocks};
use overlay_membership::context::NodeContext;
use overlay_runtime::problems::{PROBLEMS_PER_KIND_MAX, ProblemKind};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

const FILE: &str = "devices.json";
/// The file is written at once this many times, and then once in [`STORE_INTERVAL`], so that no device can wear the disk.
const PROMPT_STORES_MAX: u32 = 64;
const STORE_INTERVAL: Duration = Duration::from_secs(600);
/// The time for which an exceeded budget is reported after its last refusal.
const REPORT_TIME: Duration = Duration::from_secs(24 * 3600);
/// The number of digits of a token's hash that identify its device.
const DEVICE_DIGITS: usize = 12;

const NODE_REMEDY: &str = "Connect the machine to the internet and turn on its automatic time (on Linux: \
    `timedatectl set-ntp true`). If its time is right, correct the sensors' clocks.";
const DEVICE_REMEDY: &str = "Restart the sensor, and check its time zone and that it can reach a time server. If its \
    time is right, correct the clock of the machine that runs Overlay.";
const BUDGET_REMEDY: &str = "Correct the device's settings. For a new budget, add it as a new device.";

/// The records of all devices, by [`device_id`].
pub struct DeviceRecords {
    node: Arc<NodeContext>,
    clocks: Mutex<Clocks>,
    accounts: Mutex<BTreeMap<String, Arc<Account>>>,
    file: Mutex<FileState>,
    /// The kind and the subject of each problem that was raised here.
    raised: Mutex<BTreeSet<(ProblemKind, String)>>,
}

/// The use of this node by one device.
#[derive(Default)]
pub struct Account {
    pub budget: Mutex<Budget>,
    /// The uptime at which each limit last refused a reading.
    pub refusals: Mutex<BTreeMap<Excess, Duration>>,
    /// Held during a large request, so that one device cannot take all the memory for parsing.
    pub turn: tokio::sync::Mutex<()>,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Stored {
    clocks: StoredClocks,
    claims: BTreeMap<String, Claims>,
}

#[derive(Default)]
struct FileState {
    content: Stored,
    /// The uptime at which the writes so far would have ended, at one in [`STORE_INTERVAL`].
    paid_at: Duration,
}

/// The message and the remedy of each problem, by its kind and subject.
type Findings = BTreeMap<(ProblemKind, String), (String, String)>;

/// Returns the ID of the device that has a token. A device that is added again gets another.
pub fn device_id(token: &AccessToken) -> String {
    format!("{:.DEVICE_DIGITS$}", token.hash)
}

impl DeviceRecords {
    /// Continues from the stored records, or starts afresh if they are unreadable.
    pub fn load(node: Arc<NodeContext>) -> DeviceRecords {
        let content: Stored = node.membership.state_dir().load_value(FILE).ok().flatten().unwrap_or_default();
        let mut accounts = BTreeMap::new();
        for (device, claims) in &content.claims {
            let account = Account::default();
            account.budget.lock().claims = claims.clone();
            accounts.insert(device.clone(), Arc::new(account));
        }
        DeviceRecords {
            clocks: Mutex::new(Clocks::new(content.clocks.clone(), now(&node))),
            accounts: Mutex::new(accounts),
            file: Mutex::new(FileState { content, paid_at: Duration::ZERO }),
            raised: Mutex::default(),
            node,
        }
    }

    /// Locks the clocks, and gives them the present time.
    pub fn clocks(&self) -> MutexGuard<'_, Clocks> {
        let mut clocks = self.clocks.lock();
        clocks.advance(now(&self.node));
        clocks
    }

    /// Returns the account of a device.
    pub fn account(&self, device: &str) -> Arc<Account> {
        Arc::clone(self.accounts.lock().entry(device.to_owned()).or_default())
    }

    /// Describes the error of this node's clock, if it is wrong.
    pub fn clock_error(&self) -> Option<String> {
        let NodeError { offset_ns, devices } = self.clocks().node_error()?;
        let evidence = match devices {
            0 => "its time before the restart".to_owned(),
            1 => "one sensor".to_owned(),
            _ => format!("{devices} sensors"),
        };
        let error = describe_offset(offset_ns.saturating_neg());
        Some(format!("The clock of the machine that runs Overlay is {error}, compared with {evidence}."))
    }

    /// Writes the records to the disk if they have changed. A failure only delays that.
    pub fn store(&self) {
        let Some(mut file) = self.file.try_lock() else { return };
        let mut content = Stored { clocks: self.clocks().stored(), claims: BTreeMap::new() };
        let accounts = self.accounts.lock().clone();
        for (device, account) in accounts {
            let claims = account.budget.lock().claims.clone();
            if claims != Claims::default() {
                content.claims.insert(device, claims);
            }
        }
        if content == file.content || !file.may_write(self.node.now().since_start()) {
            return;
        }
        match self.node.membership.state_dir().store_value(FILE, &content) {
            Ok(()) => file.content = content,
            Err(error) => tracing::warn!(%error, "cannot store the clocks and the budgets of devices"),
        }
    }

    /// Forgets removed devices, raises and clears the problems, and stores the records.
    pub fn check(&self) {
        let mut tokens = self.node.membership.tokens().table().read().to_vec();
        tokens.retain(|token| token.belongs_to_sensors() && !token.is_revoked);
        let names = BTreeMap::from_iter(tokens.into_iter().map(|token| (device_id(&token), token.name)));
        self.clocks().retain(|device| names.contains_key(device));
        self.accounts.lock().retain(|device, _| names.contains_key(device));

        let mut findings = self.clock_problems(&names);
        findings.extend(self.budget_problems(&names));
        let before = std::mem::replace(&mut *self.raised.lock(), findings.keys().cloned().collect());
        for (kind, subject) in before.iter().filter(|key| !findings.contains_key(*key)) {
            self.node.problems().clear(*kind, subject);
        }
        for ((kind, subject), (message, remedy)) in findings {
            self.node.problems().raise(kind, &subject, message, remedy);
        }
        self.store();
    }

    fn clock_problems(&self, names: &BTreeMap<String, String>) -> Findings {
        let mut findings = Findings::new();
        if let Some(error) = self.clock_error() {
            let message = format!("{error} Readings are stored, but the public page and the alerts cannot use them.");
            findings.insert((ProblemKind::Clock, String::new()), (message, NODE_REMEDY.to_owned()));
        }
        let catalog = self.node.membership.catalog().current();
        for (table, _) in catalog.iter().filter(|_| self.node.membership.is_leader()) {
            let Some(period) = catalog.entry(table).and_then(|entry| entry.paused_retention()) else { continue };
            let message = format!("Old rows of {table} are no longer deleted, because the clock has jumped ahead.");
            let remedy = format!(
                "To keep only the last {period} again, choose Resume in the console's Settings, or run `overlay table \
                 retain {table} {period}`."
            );
            findings.insert((ProblemKind::RetentionPaused, table.to_owned()), (message, remedy));
        }
        let clocks = self.clocks();
        for (device, site, offset_ns) in clocks.wrong_clocks() {
            // The node's own problem must always find room.
            if findings.len() + 1 >= PROBLEMS_PER_KIND_MAX {
                break;
            }
            let Some(name) = names.get(device) else { continue };
            let sensor = if site == name || site.is_empty() { name.clone() } else { format!("{site:?} of {name}") };
            let message = format!("The clock of the sensor {sensor} is {}.", describe_offset(offset_ns));
            findings.insert((ProblemKind::Clock, name.clone()), (message, DEVICE_REMEDY.to_owned()));
        }
        findings
    }

    fn budget_problems(&self, names: &BTreeMap<String, String>) -> Findings {
        let uptime = self.node.now().since_start();
        let mut findings = Findings::new();
        for (device, account) in self.accounts.lock().iter() {
            let Some(name) = names.get(device) else { continue };
            let mut refusals = account.refusals.lock();
            refusals.retain(|_, last| uptime.saturating_sub(*last) < REPORT_TIME);
            if !refusals.is_empty() {
                let limits = Vec::from_iter(refusals.keys().map(Excess::to_string)).join(". Also, ");
                let message = format!("Readings of {name} were refused in the last day: {limits}.");
                findings.insert((ProblemKind::DeviceBudget, name.clone()), (message, BUDGET_REMEDY.to_owned()));
            }
        }
        findings
    }
}

impl FileState {
    /// Counts a write, unless it would exceed their rate.
    fn may_write(&mut self, uptime: Duration) -> bool {
        let paid_at = self.paid_at.max(uptime) + STORE_INTERVAL;
        if paid_at > uptime + STORE_INTERVAL * PROMPT_STORES_MAX {
            return false;
        }
        self.paid_at = paid_at;
        true
    }
}

fn now(node: &NodeContext) -> Now {
    let unix_ns = i64::try_from(node.membership.unix_time().as_nanos()).unwrap_or(i64::MAX);
    Now { unix_ns, uptime: node.now().since_start() }
}

/// Describes the lead of a clock to the nearest minute, as in `2 h fast`.
fn describe_offset(offset_ns: i64) -> String {
    let minutes = (offset_ns.unsigned_abs() / 1_000_000_000 + 30) / 60;
    format!("{} {}", format_duration(60 * minutes), if offset_ns > 0 { "fast" } else { "slow" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_the_writes_of_the_file() {
        let mut file = FileState::default();
        for (uptime, writes) in [(Duration::ZERO, PROMPT_STORES_MAX as usize), (STORE_INTERVAL, 1)] {
            assert_eq!((0..1000).filter(|_| file.may_write(uptime)).count(), writes);
        }
    }
}
