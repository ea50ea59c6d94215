//! A simulated cluster with one table `t`, which a test drives step by step.

use std::collections::BTreeMap;
use std::io::Cursor;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use overlay_client::Client;
use overlay_client::tables::UploadCount;
use overlay_cluster::tables::{ChangeId, ChangeSummary, TableEntry};
use overlay_config::Config;
use overlay_core::TableSchema;
use overlay_core::api::failure::Failure;
use overlay_core::table::Granularity;
use overlay_import::{ExistingTable, Identity, ImportSpec, Input, Options};
use overlay_node::Node;
use overlay_runtime::environment::Environment;
use overlay_runtime::key_file;
use overlay_storage::PartitionDir;
use overlay_transport::services::{TableEdit, TableWrite};
use serde_json::{Value, json};
use tempfile::TempDir;
use turmoil::Sim;

use super::client_hosts::ClientHosts;
use super::simulated_table::table_write;
use super::simulation::run_for;
use crate::membership::simulation::{
    PORT, SimulatedNetwork, environment, fillable_disk, simulated_config, simulator, state_dir,
};
use crate::support::client::{collect_result, sql};

/// The Unix time at which a simulation starts: 2020-12-01.
pub const START_S: i64 = 1_606_780_800;

/// The age of a row at the start in hours, its sensor and its value.
pub type Row = (i64, char, u32);

pub struct ScriptedCluster {
    sim: Sim<'static>,
    config: Arc<Config>,
    clock_offsets_h: BTreeMap<&'static str, Arc<AtomicI64>>,
    is_disk_full: BTreeMap<&'static str, Arc<AtomicBool>>,
    /// Whether the first write makes the sensor a key.
    pub has_key: bool,
    /// The granularity that the first write gives the table.
    pub granularity: Granularity,
    schema: Option<TableSchema>,
    /// The text after each value that is written, such as `.5`.
    pub fraction: &'static str,
    clients: ClientHosts,
    _state: TempDir,
}

impl ScriptedCluster {
    /// Starts fully linked nodes. The first is the Leader.
    pub fn start(hosts: &[&'static str], write_mode: &str) -> ScriptedCluster {
        ScriptedCluster::start_with(hosts, write_mode, |_| {})
    }

    /// Like [`ScriptedCluster::start`], after `adjust` has changed the configuration.
    pub fn start_with(hosts: &[&'static str], write_mode: &str, adjust: impl FnOnce(&mut Value)) -> ScriptedCluster {
        let mut json = json!({ "teams": { "all": { "from": "20000101", "to": "20991231" } }, "replicas": "all",
            "write_mode": write_mode, "limits": { "threads": 1 } });
        let ids: Vec<String> = hosts.iter().map(|host| host.to_uppercase()).collect();
        for id in &ids {
            let role = if *id == ids[0] { "leader" } else { "worker" };
            let neighbors: Vec<_> = ids.iter().filter(|other| *other != id).collect();
            json["processes"][id] =
                json!({ "id": id, "role": role, "team": "all", "holds_data": true, "neighbors": neighbors });
        }
        adjust(&mut json);
        let state = state_dir();
        let config = simulated_config(json, state.path());
        let mut sim = simulator(0, Duration::from_secs(3600));
        let shared = environment(0);
        let mut clock_offsets_h = BTreeMap::new();
        let mut is_disk_full = BTreeMap::new();
        for &host in hosts {
            let offset_h: Arc<AtomicI64> = Arc::clone(clock_offsets_h.entry(host).or_default());
            let wall_clock = Arc::new(move || {
                let start_s = START_S + 3600 * offset_h.load(Ordering::Relaxed);
                Duration::from_secs(start_s as u64) + turmoil::sim_elapsed().unwrap_or_default()
            });
            let disk = fillable_disk(Arc::clone(is_disk_full.entry(host).or_default()));
            let environment = Environment { wall_clock, disk, ..shared.clone() };
            let config = Arc::clone(&config);
            sim.host(host, move || serve(host, Arc::clone(&config), environment.clone()));
        }
        run_for(&mut sim, 3_000);
        ScriptedCluster {
            sim,
            config,
            clock_offsets_h,
            is_disk_full,
            has_key: true,
            granularity: Granularity::Year,
            schema: None,
            fraction: "",
            clients: ClientHosts::default(),
            _state: state,
        }
    }

    pub fn advance(&mut self, seconds: u64) {
        run_for(&mut self.sim, seconds * 1000);
    }

    /// Sets the clocks of `hosts` to `hours` after the simulated time.
    pub fn set_clocks(&self, hosts: &[&str], hours: i64) {
        hosts.iter().for_each(|host| self.clock_offsets_h[*host].store(hours, Ordering::Relaxed));
    }

    pub fn set_disk_full(&self, host: &str, is_full: bool) {
        self.is_disk_full[host].store(is_full, Ordering::Relaxed);
    }

    /// Counts the replicas on the disk of `host`.
    pub fn replica_count(&self, host: &str) -> usize {
        let dir = self.config.state_dir.join(format!("nodes/{}@{PORT}/copies", host.to_uppercase()));
        std::fs::read_dir(dir).unwrap().count()
    }

    pub fn restart(&mut self, host: &str) {
        self.sim.crash(host);
        self.sim.bounce(host);
        self.advance(12);
    }

    /// Cuts or repairs all links of `host`, and waits until the nodes have noticed.
    pub fn set_isolated(&mut self, host: &str, is_isolated: bool) {
        for other in self.clock_offsets_h.keys().filter(|other| **other != host) {
            if is_isolated { self.sim.partition(host, *other) } else { self.sim.repair(host, *other) }
        }
        self.advance(15);
    }

    /// Runs `request` with a client of `host`.
    pub fn call<T: 'static>(&mut self, host: &str, request: impl AsyncFnOnce(Client) -> T + 'static) -> T {
        let key = key_file::read(&self.config).unwrap().unwrap();
        let addresses = vec![format!("{host}:{PORT}")];
        self.clients.run(&mut self.sim, async move {
            let client = Client::with_candidates(Arc::new(SimulatedNetwork), addresses).named("client").with_key(key);
            request(client).await
        })
    }

    pub fn write(&mut self, host: &str, rows: &[Row]) {
        self.write_with(host, rows, |_| {}).unwrap();
    }

    /// Writes rows to the table after `adjust` has changed the request.
    pub fn write_with(
        &mut self,
        host: &str,
        rows: &[Row],
        adjust: impl FnOnce(&mut TableWrite),
    ) -> Result<ChangeSummary, Failure> {
        let lines = rows
            .iter()
            .map(|(age_h, sensor, value)| format!("{},{sensor},{value}{}", START_S - 3600 * age_h, self.fraction));
        let csv = format!("time,sensor,pm\n{}\n", lines.collect::<Vec<_>>().join("\n"));
        let spec = ImportSpec {
            time: Some("time".into()),
            time_format: Some("epoch".into()),
            key: self.has_key.then(|| vec!["sensor".into()]),
            granularity: Some(self.granularity),
            ..ImportSpec::default()
        };
        let existing = self.schema.clone().map(|schema| ExistingTable { schema, sources: [].into() });
        let identity = Identity::Unique(self.clients.calls().into());
        let options = Options { spec, existing, identity, ..Options::default() };
        let input = Input::Reader { name: "rows.csv".into(), reader: Box::new(Cursor::new(csv)) };
        let prepared = overlay_import::prepare(vec![input], &options).unwrap();
        self.schema = Some(prepared.schema.clone());
        self.write_partitions(host, Arc::clone(&prepared.partition_dir), adjust)
    }

    /// Writes all partitions of a directory to the table after `adjust` has changed the request.
    pub fn write_partitions(
        &mut self,
        host: &str,
        cache: Arc<PartitionDir>,
        adjust: impl FnOnce(&mut TableWrite),
    ) -> Result<ChangeSummary, Failure> {
        let mut request = table_write("t", &cache, ChangeId(self.clients.calls() + 1));
        adjust(&mut request);
        self.call(host, async move |client| {
            Ok(client.write_table(&cache, request, &UploadCount::default()).await?.summary)
        })
    }

    pub fn edit(&mut self, host: &str, edit: TableEdit) -> Result<u32, Failure> {
        let change = ChangeId(self.clients.calls() + 1);
        self.call(host, async move |client| client.edit_table("t", &edit, change).await)
    }

    pub fn retain(&mut self, period: &str) {
        self.edit("a", TableEdit::Retain(period.parse().ok())).unwrap();
    }

    pub fn entry(&mut self) -> TableEntry {
        self.call("a", async |client| client.list_histories().await.unwrap().0.remove(0).1)
    }

    /// Returns the sensors and values of a table, such as `a1 b2`.
    pub fn rows(&mut self, table: &str) -> String {
        let query = sql(&format!("SELECT sensor, pm FROM \"{table}\""));
        self.call("a", async move |client| {
            collect_result(&client, query).await.unwrap().rows.join(" ").replace('|', "")
        })
    }
}

async fn serve(host: &str, config: Arc<Config>, environment: Environment) -> turmoil::Result {
    let mut node = Node::start(config, &host.to_uppercase().as_str().into(), environment).await?;
    Ok(node.run().await.map(drop)?)
}
