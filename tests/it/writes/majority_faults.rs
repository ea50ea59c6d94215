//! Runs the clients of [`super::simulation`] against three nodes in majority mode, under overlapping faults: splits,
//! power cuts, wrong clocks, full disks and damaged state files. On odd seeds, a fourth node joins and leaves.
//!
//! No acknowledged write may be lost or reverted, no conflict may occur, and every result must be current or marked.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use fastrand::Rng;
use overlay_client::tables::UploadCount;
use overlay_cluster::tables::{ChangeId, IdempotencyKey, Retention};
use overlay_core::api::failure::Failure;
use overlay_core::api::reason::FailureKind;
use overlay_runtime::environment::Environment;
use overlay_transport::services::{TableEdit, TableWrite};
use parking_lot::Mutex;
use serde_json::json;
use turmoil::Sim;

use crate::membership::simulation::{fillable_disk, simulated_unix_time, state_dir};
use crate::writes::simulated_table::{Row, table_write};
use crate::writes::simulation::{FAULT_PERIOD, SimulationCounters, Write, WriteSimulation, run_for, run_seeds};

const HOSTS: [&str; 3] = ["a", "b", "c"];
const DAY_S: i64 = 86_400;
/// A row that is ten days old when the simulation starts, and a period after which it expires ten hours later.
const RETAINED_ROW: Row = ((22, 0), 0);
const RETENTION_HOURS: u32 = 250;
const EXPIRED_ROW: Row = ((18, 0), 0);

/// The faults of one host that outlast its process.
#[derive(Default)]
struct Hardware {
    is_disk_full: Arc<AtomicBool>,
    clock_error_s: Arc<AtomicI64>,
}

impl Hardware {
    fn apply(&self, environment: Environment) -> Environment {
        let error_s = Arc::clone(&self.clock_error_s);
        let wall_clock = Arc::new(move || {
            Duration::from_secs(simulated_unix_time().as_secs().saturating_add_signed(error_s.load(Ordering::Relaxed)))
        });
        Environment { disk: fillable_disk(Arc::clone(&self.is_disk_full)), wall_clock, ..environment }
    }
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    Crash,
    Split,
    /// All nodes stop, and the selected one starts first.
    PowerCut,
    FullDisk,
    /// Sets one clock, which stays wrong.
    WrongClock,
    AllClocksAhead,
    DamagedFile,
    /// Damages both copies of the catalog.
    LostCatalog,
}

struct FaultInjector {
    world: WriteSimulation,
    sim: Sim<'static>,
    hardware: [Hardware; 3],
    rng: Rng,
    /// The only node whose clock differs from the others', and the only one that loses its catalog. No protocol
    /// could survive these faults on a majority.
    unreliable: usize,
}

impl FaultInjector {
    /// Injects one fault at `node` and repairs it. Another fault may occur meanwhile if `may_overlap`.
    fn inject(&mut self, node: usize, may_overlap: bool) {
        use Fault::*;
        let faults = [Crash, Split, Split, PowerCut, FullDisk, WrongClock, AllClocksAhead, DamagedFile, LostCatalog];
        let fault = self.rng.choice(faults).unwrap();
        let node = if matches!(fault, WrongClock | LostCatalog) { self.unreliable } else { node };
        let host = HOSTS[node];
        self.world.trace(&self.sim, format_args!("{fault:?} at {host}"));
        match fault {
            Crash => {
                self.sim.crash(host);
                self.wait(may_overlap);
                self.sim.bounce(host);
            }
            Split => {
                self.world.set_split(&self.sim, &[host], true);
                run_for(&mut self.sim, self.rng.u64(..8_000));
                self.wait(may_overlap);
                self.world.set_split(&self.sim, &[host], false);
            }
            PowerCut => {
                HOSTS.iter().for_each(|host| self.sim.crash(*host));
                self.sim.bounce(host);
                self.wait(false);
                HOSTS.iter().filter(|other| **other != host).for_each(|other| self.sim.bounce(*other));
            }
            FullDisk => {
                self.hardware[node].is_disk_full.store(true, Ordering::Relaxed);
                self.wait(may_overlap);
                self.hardware[node].is_disk_full.store(false, Ordering::Relaxed);
            }
            WrongClock => {
                let days = self.rng.choice([1, 2, 365, -365]).unwrap();
                self.hardware[node].clock_error_s.store(days * DAY_S, Ordering::Relaxed);
            }
            AllClocksAhead => {
                self.hardware.iter().for_each(|host| host.clock_error_s.store(365 * DAY_S, Ordering::Relaxed));
                self.wait(false);
                self.hardware.iter().for_each(|host| host.clock_error_s.store(0, Ordering::Relaxed));
            }
            DamagedFile | LostCatalog => {
                self.sim.crash(host);
                // The copies stay intact, because the node may be unable to repair a file before the next damage.
                let names = match fault {
                    LostCatalog => vec!["datasets.json", "datasets.json.copy"],
                    _ => {
                        vec![self.rng.choice(["datasets.json", "datasets.json", "joined.json", "incarnation"]).unwrap()]
                    }
                };
                names.iter().for_each(|name| damage(&self.world.directory(host).join(name), &mut self.rng));
                self.sim.bounce(host);
            }
        }
    }

    fn wait(&mut self, may_overlap: bool) {
        run_for(&mut self.sim, self.rng.u64(100..8_000));
        if may_overlap && self.rng.bool() {
            let node = self.rng.usize(..HOSTS.len());
            self.inject(node, false);
        }
    }
}

/// Deletes a file, truncates it or flips bits.
fn damage(path: &Path, rng: &mut Rng) {
    let mut bytes = fs::read(path).unwrap_or_default();
    let Some(offset) = rng.choice(0..bytes.len()) else { return };
    match rng.u8(..4) {
        0 => return fs::remove_file(path).unwrap(),
        1 => bytes.truncate(offset),
        2 => bytes[offset] ^= 1 << rng.u8(..8),
        // These digits remain digits, so the JSON stays valid and only the checksum reveals the damage.
        _ => bytes
            .iter_mut()
            .filter(|byte| matches!(byte, b'2'..=b'9') && rng.u8(..64) == 0)
            .for_each(|digit| *digit ^= 1),
    }
    fs::write(path, bytes).unwrap();
}

/// Uploads one row with an idempotency key that depends only on the row.
async fn upload(world: &WriteSimulation, name: &str, row: Row, change: ChangeId) -> Result<(), Failure> {
    let cache = world.table.cache(&world.uploads, row, change);
    let idempotency_key = Some(IdempotencyKey { digest: row.0.0.into(), content: 0 });
    let request = TableWrite { idempotency_key, ..table_write(name, &cache, change) };
    world.client(0).write_table(&cache, request, &UploadCount::default()).await.map(drop)
}

async fn create_table_with_retention(world: WriteSimulation) -> turmoil::Result {
    world.eventually("kept", || upload(&world, "kept", RETAINED_ROW, ChangeId(1))).await;
    let edit = TableEdit::Retain(Retention::from_hours(RETENTION_HOURS));
    world.client(0).edit_table("kept", &edit, ChangeId(2)).await?;
    let failure = upload(&world, "kept", EXPIRED_ROW, ChangeId(3)).await.expect_err("an expired row is rejected");
    assert_ne!(failure.kind, FailureKind::Unavailable, "{failure:?}");
    Ok(())
}

/// Loads and removes a table repeatedly, always with the same idempotency key.
async fn reload_and_check(world: WriteSimulation) -> turmoil::Result {
    for change in (10..).step_by(2).take_while(|_| turmoil::elapsed() < FAULT_PERIOD) {
        world.eventually("log", || upload(&world, "log", EXPIRED_ROW, ChangeId(change))).await;
        assert_eq!(world.eventually("log", || world.rows_of("log", 0)).await, Some(vec![EXPIRED_ROW]));
        let remove = async || Write::Remove { name: "log" }.send(&world.client(0), &world, ChangeId(change + 1)).await;
        world.eventually("log", remove).await;
        tokio::time::sleep(FAULT_PERIOD / 4).await;
    }
    Ok(())
}

fn run_seed(uploads: &Path, seed: u64, totals: &Arc<Mutex<SimulationCounters>>) {
    let node = |id, role, neighbors: [&str; 2]| json!({"id": id, "role": role, "team": "all", "holds_data": true, "neighbors": neighbors});
    let config = json!({
        "teams": {"all": {"from": "20200801", "to": "20200831"}},
        "limits": {"threads": 1},
        "processes": {
            "A": node("A", "leader", ["B", "C"]),
            "B": node("B", "worker", ["A", "C"]),
            "C": node("C", "worker", ["A", "B"]),
        },
    });
    let state = state_dir();
    let world = WriteSimulation::with_hosts(&HOSTS, config, uploads, state.path(), seed, totals);
    let hardware: [Hardware; 3] = Default::default();
    let index = |host| HOSTS.iter().position(|other| *other == host).unwrap();
    let mut sim = world.start_with(|host, environment| hardware[index(host)].apply(environment));
    world.start_joiner(&mut sim, seed % 2 == 1);
    sim.client("creator", create_table_with_retention(world.clone()));
    sim.run().unwrap();
    world.start_checked_clients(&mut sim);
    sim.client("loader", reload_and_check(world.clone()));

    let mut rng = Rng::with_seed(seed + 3);
    let mut random_node = || if rng.bool() { 0 } else { rng.usize(..HOSTS.len()) };
    let mut faults = FaultInjector { world, sim, hardware, rng: Rng::with_seed(seed + 4), unreliable: random_node() };
    while faults.sim.elapsed() < FAULT_PERIOD - Duration::from_secs(8) {
        run_for(&mut faults.sim, faults.rng.u64(..4_000));
        faults.inject(random_node(), true);
    }
    let FaultInjector { world, mut sim, .. } = faults;
    sim.run().unwrap();
    sim.client("auditor", async move {
        assert_eq!(world.eventually("kept", || world.rows_of("kept", 0)).await, Some(vec![RETAINED_ROW]));
        Ok(())
    });
    sim.run().unwrap();
}

#[test]
#[ignore = "long"]
fn no_fault_loses_a_majority_write() {
    let uploads = tempfile::tempdir().unwrap();
    run_seeds(0..10, |seed, totals| run_seed(uploads.path(), seed, totals));
}
