//! `--local`: the same leaf and the same coverage over the data of this host, without Leader, admission or chunks. A
//! reference to compare with; it never says what is right.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use overlay_cluster::routing::assignment::{NodeView, Snapshot};
use overlay_cluster::routing::graph::Graph;
use overlay_cluster::routing::inventory::{DatasetId, KnownPartition};
use overlay_cluster::routing::{Load, forwarding};
use overlay_core::api::failure::Failure;
use overlay_core::api::query_id::QueryId;
use overlay_core::api::reason::FailureKind;
use overlay_core::api::request::Ask;
use overlay_core::api::response::{Footer, QueryState};
use overlay_core::moment::Moment;
use overlay_core::{NodeId, Role};
use overlay_engine::exchange::leaf_reader::{Overview, PinnedPartition, PinnedTable, QueryContext};
use overlay_engine::exchange::scan_relay::{RemoteError, RemoteScan, ScanRelay};
use overlay_engine::message::{NodeInstance, ScanMessage, ScanPath, ScanRequest};
use overlay_engine::planning::plan_cache::RowSelection;
use overlay_engine::planning::session::Engine;
use overlay_engine::storage::store::{HeldPartition, Store};
use overlay_ingest::schema::observations;
use overlay_scheduler::cancellation::Stop;
use overlay_scheduler::cpu_pool::CpuPool;
use overlay_scheduler::executor::Clock;
use rayon::prelude::*;

use super::failure::{plan_failure, read_failure};
use crate::config::Config;
use crate::leader::coverage_check::judge;
use crate::leader::unassigned_days::{LeftOut, LeftOutDay};
use crate::node::data::local_partitions::LocalData;
use crate::node::{NodeError, PROTOCOL_VERSION};

/// The data of all configured teams, in this process.
pub struct LocalOverlay {
    relay: Arc<ScanRelay>,
    engine: Engine,
    /// By data set, as is what is left out of it.
    tables: Arc<Vec<PinnedTable>>,
    left_out: Vec<LeftOut>,
    remark: Option<String>,
}

impl LocalOverlay {
    /// Loads everything; from the cache, else by parsing.
    pub fn open(config: &Config) -> Result<LocalOverlay, NodeError> {
        let store = Arc::new(Store::default());
        let names = config.tables();
        let (mut tables, mut all_left_out, mut remark) = (Vec::new(), Vec::new(), None);
        for (id, dataset) in DatasetId::each(&config.datasets) {
            let (mut partitions, mut left_out) = (Vec::new(), LeftOut::of(id, &names));
            for (team, range) in &config.team_ranges() {
                let root = &dataset.root;
                let data_error =
                    |source| NodeError::Data { team: team.to_string(), dataset_root: root.clone(), source };
                let data = LocalData::open(dataset, *range).map_err(data_error)?;
                remark = remark.or(data.remark());
                for known in data.all_days().iter().filter(|known| config.team_of_date(known.id.date).is_none()) {
                    let rows = known.stats.as_ref().map(|stats| stats.rows);
                    left_out.insert(known.id.date, LeftOutDay { team: None, rows });
                }
                partitions.extend(load(&data, &store).map_err(data_error)?);
            }
            tables.push(PinnedTable::new(&dataset.table, partitions, left_out.dates()));
            all_left_out.push(left_out);
        }
        let memory = usize::try_from(config.limits.memory_bytes_max).unwrap_or(usize::MAX);
        Ok(LocalOverlay { left_out: all_left_out, remark, ..LocalOverlay::over(store, tables, memory)? })
    }

    /// Of tables whose partitions are in the store; plans may hold so many bytes.
    pub fn over(store: Arc<Store>, tables: Vec<PinnedTable>, memory: usize) -> Result<LocalOverlay, NodeError> {
        let engine_error = |error: &dyn std::fmt::Display| NodeError::Engine(error.to_string());
        let names: Vec<String> = tables.iter().map(|table| table.name.to_string()).collect();
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        let engine =
            Engine::new(memory, &names, &observations(), threads.max(2)).map_err(|error| engine_error(&error))?;
        let started = Instant::now();
        let clock: Clock = Arc::new(move || Moment::after(started.elapsed()));
        let relay = Arc::new(ScanRelay {
            me: NodeId::from("local"),
            store,
            remote: Arc::new(NoLinks),
            pool: Arc::new(CpuPool::new(threads, Arc::clone(&clock)).map_err(|error| engine_error(&error))?),
            work_clock: crate::node::runtime::threads::work_clock(Arc::clone(&clock)),
            clock,
            schema: observations(),
            functions: engine.functions(),
            cache: None,
        });
        Ok(LocalOverlay { relay, engine, tables: Arc::new(tables), left_out: Vec::new(), remark: None })
    }

    /// What a person should know of where the rows come from; `None` if all is as usual.
    pub fn data_remark(&self) -> Option<&str> {
        self.remark.as_deref()
    }

    /// Answers one query with UTC as the session time zone; the batches go to `each` as they come.
    pub async fn answer(
        &self,
        ask: &Ask,
        limit: Option<u64>,
        deadline: Duration,
        each: impl FnMut(&SchemaRef, Option<RecordBatch>) -> Result<(), Failure>,
    ) -> Result<Footer, Failure> {
        self.answer_by(ScanPath::Any, ask, RowSelection { limit, ..RowSelection::default() }, deadline, each).await
    }

    /// Like [`LocalOverlay::answer`], with a given scan path and session time zone.
    pub async fn answer_by(
        &self,
        scan_path: ScanPath,
        ask: &Ask,
        wanted: RowSelection,
        deadline: Duration,
        mut each: impl FnMut(&SchemaRef, Option<RecordBatch>) -> Result<(), Failure>,
    ) -> Result<Footer, Failure> {
        let me = &self.relay.me;
        let start = (self.relay.clock)();
        let context = Arc::new(QueryContext {
            query: QueryId(0),
            team: None,
            client: 0,
            weight: 1,
            leader: NodeInstance { id: me.clone(), incarnation: u64::from(PROTOCOL_VERSION) },
            relay: Arc::clone(&self.relay),
            overview: Arc::new(OnlyHere(Arc::clone(&self.relay))),
            tables: Arc::clone(&self.tables),
            forwarding: Arc::from((forwarding::STRATEGIES[0].make)()),
            asynchronous: false,
            turn: 0,
            allow_partial: false,
            stop: Stop::default(),
            deadline: start + deadline,
            sink: Arc::default(),
            scan_path,
            meter: Arc::default(),
        });
        let plan = self.engine.plan(&context, ask, wanted).await.map_err(|error| plan_failure(error, me))?;
        let planned = (self.relay.clock)().since(start);
        let schema = plan.schema();
        each(&schema, None)?;
        let mut rows = 0;
        let mut batches = plan.execute(false).map_err(|error| read_failure(&error, me))?;
        while let Some(arrived) = batches.next().await {
            let batch = arrived.and_then(|arrived| Ok(arrived.to_batch()?));
            let batch = batch.map_err(|error| read_failure(&error, me))?;
            rows += batch.num_rows() as u64;
            each(&schema, Some(batch))?;
        }
        drop(batches);
        drop(plan);
        let (mut coverage, work) = judge(&context.sink, &self.tables, 0, Vec::new())?;
        let lacking = context.sink.lacking();
        let of = |(dataset, left_out): (DatasetId, &LeftOut)| left_out.days(|date| lacking.contains(&(dataset, *date)));
        coverage.left_out = DatasetId::each(&self.left_out).flat_map(of).collect();
        Ok(Footer {
            id: QueryId(0),
            state: QueryState::Ready,
            rows,
            elapsed: (self.relay.clock)().since(start),
            queued: Duration::ZERO,
            planned,
            work,
            adopted: Vec::new(),
            coverage,
            is_cached: false,
        })
    }
}

/// Puts all partitions of a range into the store.
fn load(data: &LocalData, store: &Store) -> Result<Vec<PinnedPartition>, overlay_ingest::Error> {
    let load = |known: &KnownPartition| {
        let Some(partition) = data.load(&known.id)? else { return Ok(None) };
        store.insert(HeldPartition::new(&partition));
        Ok(Some(PinnedPartition { id: known.id, stats: Some(partition.stats) }))
    };
    data.known().par_iter().filter_map(|known| load(known).transpose()).collect()
}

/// Everything is held here.
struct OnlyHere(Arc<ScanRelay>);

impl Overview for OnlyHere {
    fn snapshot(&self) -> Snapshot {
        let view = NodeView {
            team: None,
            role: Role::Leader,
            holds: Arc::new(self.0.store.ids().into_iter().collect()),
            load: Load::default(),
            alive: true,
        };
        Snapshot {
            reader: self.0.me.clone(),
            graph: Graph::default(),
            nodes: BTreeMap::from([(self.0.me.clone(), view)]),
        }
    }

    fn last_holder(&self, _: &overlay_core::PartitionId) -> Option<(NodeId, Vec<NodeId>)> {
        None
    }
}

/// There is nobody to ask.
struct NoLinks;

impl RemoteScan for NoLinks {
    fn scan(
        &self,
        next: &NodeId,
        _: ScanRequest,
    ) -> BoxFuture<'static, Result<BoxStream<'static, Result<ScanMessage, RemoteError>>, RemoteError>> {
        let message = format!("no link to {next}: this is a local scan");
        async move { Err(RemoteError { code: FailureKind::Unavailable, message }) }.boxed()
    }
}
