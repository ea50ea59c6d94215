//! Tests that a query returns the same rows however it is planned and scanned. Filters can be evaluated with the zone
//! index, by direct comparisons, or by DataFusion, which is the reference.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arrow::array::{Array, AsArray, Float64Array, RecordBatch};
use arrow::datatypes::Float64Type;
use fastrand::Rng;
use futures::StreamExt;
use overlay_cluster::routing::assignment::{NodeView, Snapshot};
use overlay_cluster::routing::{Graph, Load, forwarding};
use overlay_core::api::query_id::QueryId;
use overlay_core::moment::Moment;
use overlay_core::pinned_table::{PinnedPartition, PinnedTable};
use overlay_core::time_zone::TimeZone;
use overlay_core::{DateRange, NodeId, NodeInstance, Role};
use overlay_engine::exchange::coverage::{CoverageSink, LeafReport};
use overlay_engine::exchange::leaf_reader::{ClusterStateSource, QueryContext};
use overlay_engine::exchange::scan_relay::{RemoteScan, ScanRelay};
use overlay_engine::message::ScanPath;
use overlay_engine::storage::disk_partition::PartitionOnDisk;
use overlay_engine::storage::store::{MemoryPartition, Store};
use overlay_ingest::airnow::generate::{GenerateOptions, generate};
use overlay_ingest::run::{RunOptions, run};
use overlay_ingest::{Dataset, parse_date, progress};
use overlay_node::query::coverage_check::verify;
use overlay_planner::plan_cache::{PLANS_BYTES_MAX, PLANS_MAX, RowSelection};
use overlay_planner::query_plan::QueryPlan;
use overlay_planner::session::Planner;
use overlay_planner::session::Query;
use overlay_rpc::peer_link::PeerLinks;
use overlay_scheduler::cancellation::CancelToken;
use overlay_scheduler::executor::InlinePool;
use overlay_storage::{Layout, Partition, PartitionDir, batch_stats};

use crate::support::random_cluster::FixedClusterView;
use crate::support::stored_table::format_rows;

const LAYOUT: Layout = Layout { zone_rows: 64 };
const HOUR: Duration = Duration::from_secs(3600);

/// A single in-process node that stores a small generated dataset in zones of 64 rows.
pub(crate) struct SingleNodeFixture {
    pub relay: Arc<ScanRelay>,
    pub cluster_view: Arc<dyn ClusterStateSource>,
    pub planner: Planner,
    pub time_zone: TimeZone,
    table: PinnedTable,
}

/// Returns a scan relay that computes on the caller's thread, with a stopped clock.
pub(crate) fn relay(
    node_id: NodeId,
    store: Arc<Store>,
    remote: Arc<dyn RemoteScan>,
    planner: &Planner,
) -> Arc<ScanRelay> {
    Arc::new(ScanRelay {
        node_id,
        store,
        summaries: Arc::default(),
        remote,
        pool: Arc::new(InlinePool),
        clock: Arc::new(|| Moment::START),
        work_clock: Arc::new(|| Moment::START),

        functions: planner.functions(),
        cache: None,
    })
}

/// Returns a fixed view of these nodes, with the first one as the reader.
pub(crate) fn fixed_cluster_view(relays: &[Arc<ScanRelay>], graph: Graph) -> Arc<dyn ClusterStateSource> {
    let view = |relay: &Arc<ScanRelay>| {
        let stored_partitions = Arc::new(relay.store.ids().into_iter().collect());
        (
            relay.node_id.clone(),
            NodeView {
                team: None,
                role: Role::Worker,
                loaded_partitions: stored_partitions,
                load: Load::default(),
                is_alive: true,
            },
        )
    };
    Arc::new(FixedClusterView(Snapshot {
        reader: relays[0].node_id.clone(),
        graph,
        nodes: relays.iter().map(view).collect(),
    }))
}

/// Replaces some concentrations with edge cases on which comparison methods could disagree. With `high_cardinality`,
/// most rows get a distinct value, so that the column is not dictionary-encoded.
fn with_edge_case_values(partition: Partition, high_cardinality: bool, random: &mut Rng) -> Partition {
    let schema = partition.batch.schema();
    let column = schema.index_of("concentration").expect("the schema has a concentration column");
    let original_values = partition.batch.column(column).as_primitive::<Float64Type>().clone();
    let new_values: Float64Array = (0..original_values.len())
        .map(|row| match random.u8(0..12) {
            0 => Some(0.0),
            1 => Some(-0.0),
            2 => None,
            3 => Some(f64::from_bits(0.3f64.to_bits() + 1)),
            _ if high_cardinality => Some(f64::from(random.i32(-50_000..600_000)) / 10_000.0),
            _ => original_values.is_valid(row).then(|| original_values.value(row)),
        })
        .collect();
    let mut columns = partition.batch.columns().to_vec();
    columns[column] = Arc::new(new_values);
    let batch = RecordBatch::try_new(schema, columns).expect("the column types are unchanged");
    Partition { stats: batch_stats(&partition.schema, &batch), batch, ..partition }
}

pub(crate) fn planner() -> Planner {
    Planner::new(64 << 20, 2, overlay_air_quality::extension()).expect("the planner can be created")
}

pub(crate) fn pin_partition(partition: &Partition) -> PinnedPartition {
    PinnedPartition { id: partition.id, stats: Some(partition.stats.clone()) }
}

impl SingleNodeFixture {
    pub(crate) fn new(seed: u64) -> SingleNodeFixture {
        let directory = tempfile::tempdir().expect("the temporary directory is writable");
        let root = directory.path().join("generated");
        let options = GenerateOptions { days: 3, sites: 25, seed, ..GenerateOptions::default() };
        generate(&root, &options).expect("the dataset can be generated");
        let dataset = Dataset::open(&root).expect("the dataset was just generated");
        let mut random = Rng::with_seed(seed);
        let store = Arc::new(Store::default());
        let partitions = dataset.dates(DateRange::ALL).enumerate().map(|(day, date)| {
            let parsed = parse_date(&dataset, date, LAYOUT).expect("the CSV files are valid");
            with_edge_case_values(parsed.partition, day == 1, &mut random)
        });
        let parsed: Vec<Partition> = partitions.collect();
        let partitions = parsed.iter().map(pin_partition).collect();
        MemoryPartition::new_all(parsed).into_iter().for_each(|partition| store.insert(partition));
        SingleNodeFixture::from_store(store, partitions)
    }

    /// Loads the dataset in `root` without modifying its values.
    pub(crate) fn from_directory(root: &Path) -> SingleNodeFixture {
        let dataset = Dataset::open(root).expect("the directory contains a dataset");
        let parsed = dataset
            .dates(DateRange::ALL)
            .map(|date| parse_date(&dataset, date, LAYOUT).expect("the CSV files are valid"));
        let parsed: Vec<Partition> = parsed.map(|parsed| parsed.partition).collect();
        let store = Arc::new(Store::default());
        MemoryPartition::new_all(parsed.clone()).into_iter().for_each(|partition| store.insert(partition));
        SingleNodeFixture::from_store(store, parsed.iter().map(pin_partition).collect())
    }

    /// Creates a node over the unmodified dataset. The first `in_memory_count` of its three partitions are in memory,
    /// and the others on disk.
    fn partly_on_disk(dataset: &Dataset, cache: &Arc<PartitionDir>, in_memory_count: usize) -> SingleNodeFixture {
        let store = Arc::new(Store::default());
        let mut partitions = Vec::new();
        for (day, date) in dataset.dates(DateRange::ALL).enumerate() {
            let partition = parse_date(dataset, date, LAYOUT).expect("the CSV files are valid").partition;
            partitions.push(pin_partition(&partition));
            match PartitionOnDisk::new(cache, partition.id) {
                Some(file) if day >= in_memory_count => store.insert_on_disk(file),
                _ => store.insert(MemoryPartition::new(&partition)),
            }
        }
        SingleNodeFixture::from_store(store, partitions)
    }

    pub(crate) fn from_store(store: Arc<Store>, partitions: Vec<PinnedPartition>) -> SingleNodeFixture {
        let table = PinnedTable::new("observations", overlay_core::observations::table(), partitions, []);
        SingleNodeFixture::from_table(store, table)
    }

    pub(crate) fn from_table(store: Arc<Store>, table: PinnedTable) -> SingleNodeFixture {
        let planner = planner();
        let relay = relay("alone".into(), store, Arc::new(PeerLinks::default()), &planner);
        SingleNodeFixture {
            cluster_view: fixed_cluster_view(std::slice::from_ref(&relay), Graph::default()),
            relay,
            planner,
            time_zone: TimeZone::UTC,
            table,
        }
    }

    /// Returns a node with the same data and another planner.
    pub(crate) fn with_planner(&self, planner: Planner) -> SingleNodeFixture {
        SingleNodeFixture {
            relay: relay(
                self.relay.node_id.clone(),
                Arc::clone(&self.relay.store),
                Arc::clone(&self.relay.remote),
                &planner,
            ),
            cluster_view: Arc::clone(&self.cluster_view),
            planner,
            time_zone: self.time_zone,
            table: self.table.clone(),
        }
    }

    /// Runs a statement and returns its rows as sorted strings, or the error message.
    pub(crate) async fn query(&self, sql: &str, scan_path: ScanPath) -> Result<Vec<String>, String> {
        self.query_with_reports(sql, scan_path).await.map(|(rows, _)| rows)
    }

    /// Like `query`, but also returns the reports of the plan's leaves.
    pub(crate) async fn query_with_reports(
        &self,
        sql: &str,
        scan_path: ScanPath,
    ) -> Result<(Vec<String>, Vec<LeafReport>), String> {
        let (batches, reports) = self.batches(sql, scan_path).await?;
        let mut rows: Vec<String> = batches.iter().flat_map(format_rows).collect();
        rows.sort();
        Ok((rows, reports))
    }

    pub(crate) async fn plan(&self, sql: &str, scan_path: ScanPath) -> Result<(Arc<QueryContext>, QueryPlan), String> {
        let context = Arc::new(QueryContext {
            query: QueryId(1),
            team: None,
            client: 1,
            weight: 1,
            leader: NodeInstance { id: self.relay.node_id.clone(), incarnation: 1 },
            relay: Arc::clone(&self.relay),
            cluster: Arc::clone(&self.cluster_view),
            tables: vec![self.table.clone()].into(),
            forwarding: Arc::from((forwarding::STRATEGIES[0].make)()),
            asynchronous: false,
            rotation: 0,
            has_system_tables: false,
            allow_partial: false,
            cancel_token: CancelToken::default(),
            deadline: Moment::after(HOUR),
            coverage: Arc::new(CoverageSink::default()),
            scan_path,
            meter: Arc::default(),
        });
        let selection = RowSelection { time_zone: self.time_zone, ..RowSelection::default() };
        let plan = self.planner.plan(&context, &Query::Sql(sql.into()), selection).await;
        Ok((context, plan.map_err(|error| error.to_string())?))
    }

    /// Runs a statement and returns its batches in order, and the reports of the plan's leaves.
    pub(crate) async fn batches(
        &self,
        sql: &str,
        scan_path: ScanPath,
    ) -> Result<(Vec<RecordBatch>, Vec<LeafReport>), String> {
        let (context, plan) = self.plan(sql, scan_path).await?;
        let mut stream = plan.execute(false).map_err(|error| error.to_string())?;
        let mut batches = Vec::new();
        while let Some(batch) = stream.next().await {
            batches.push(batch.map_err(|error| error.to_string())?.to_batch().map_err(|error| error.to_string())?);
        }
        drop((stream, plan));
        let (coverage, _) =
            verify(&context.coverage, &context.tables, 0, Vec::new()).map_err(|failure| failure.to_string())?;
        assert!(coverage.is_complete(), "{coverage:?}");
        Ok((batches, context.coverage.leaves().into_values().collect()))
    }

    async fn assert_paths_agree(&self, sql: &str, seed: u64) -> usize {
        let reference = self.query(sql, ScanPath::Reference).await;
        for path in [ScanPath::Any, ScanPath::NoIndex] {
            let result = self.query(sql, path).await;
            match (&result, &reference) {
                (Err(_), Err(_)) => {}
                _ => assert_eq!(result, reference, "{path:?}, seed {seed}: {sql}"),
            }
        }
        reference.map_or(0, |rows| rows.len())
    }
}

/// Returns a random condition. Some are of a form that direct comparisons cannot evaluate.
fn random_condition(random: &mut Rng) -> String {
    let number = |random: &mut Rng| match random.u8(0..6) {
        0 => "0".to_owned(),
        1 => "-0.0".to_owned(),
        2 => "0.30000000000000004".to_owned(),
        3 => random.i32(-5..60).to_string(),
        _ => format!("{:.1}", f64::from(random.i32(-50..600)) / 10.0),
    };
    let operator = ["=", "<", "<=", ">", ">=", "<>"][random.usize(..6)];
    let parameter = ["PM2.5", "OZONE", "NO2", "CO", "nothing"];
    match random.u8(0..14) {
        0 | 1 => format!("concentration BETWEEN {} AND {}", number(random), number(random)),
        2 | 3 => format!("concentration {operator} {}", number(random)),
        4 => format!("{} {operator} concentration", number(random)),
        5 | 6 => format!("parameter = '{}'", parameter[random.usize(..5)]),
        7 => format!("parameter IN ('{}', '{}')", parameter[random.usize(..5)], parameter[random.usize(..5)]),
        8 => format!(
            "(parameter = '{}' OR parameter = '{}')",
            parameter[random.usize(..5)],
            parameter[random.usize(..5)]
        ),
        9 => format!("parameter <> '{}'", parameter[random.usize(..5)]),
        10 => format!("aqi {operator} {}", random.i32(-2..120)),
        11 => format!("category {operator} {}", random.i32(0..4)),
        12 => format!("utc {operator} '2020-08-{:02}T{:02}:00:00'", random.u8(10..13), random.u8(0..24)),
        _ => [
            "concentration IS NULL",
            "concentration IS NOT NULL",
            "latitude > 30",
            "NOT (aqi > 40)",
            "length(unit) = 3",
        ][random.usize(..5)]
        .to_owned(),
    }
}

#[tokio::test]
#[ignore = "long"]
async fn all_scan_paths_return_the_same_rows() {
    let mut queries = 0;
    let mut rows = 0;
    for seed in 0..2 {
        let node = SingleNodeFixture::new(seed);
        let mut random = Rng::with_seed(seed ^ 0x5eed);
        for _ in 0..60 {
            let sql = random_query(&mut random);
            rows += node.assert_paths_agree(&sql, seed).await;
            queries += 1;
        }
    }
    // Guard against a vacuous pass: empty results always agree.
    assert!(queries == 120 && rows > 10_000, "{queries} queries, {rows} rows");
}

#[tokio::test]
#[ignore = "long"]
async fn cached_plan_reads_the_data_of_the_current_query() {
    let [mut first_node, mut second_node] = [3, 4].map(SingleNodeFixture::new);
    let statements = [
        "SELECT parameter, count(*), max(aqi) FROM observations GROUP BY parameter",
        "SELECT utc, concentration FROM observations WHERE concentration > (SELECT avg(concentration) FROM observations)",
        "SELECT o.utc FROM observations o JOIN observations p ON o.aqi = p.category WHERE p.concentration = 0.5",
        "SELECT count(*) FROM observations WHERE length(unit) = 3",
    ];
    let mut expected = Vec::new();
    for sql in statements {
        let results = [first_node.query(sql, ScanPath::Any).await, second_node.query(sql, ScanPath::Any).await];
        assert!(results[0].is_ok() && results[0] != results[1], "{sql}: {results:?}");
        expected.push(results);
    }
    // Each planner now plans for the other's data.
    std::mem::swap(&mut first_node.planner, &mut second_node.planner);
    for (sql, expected) in statements.into_iter().zip(expected) {
        let results = [first_node.query(sql, ScanPath::Any).await, second_node.query(sql, ScanPath::Any).await];
        assert_eq!(results, expected, "{sql}");
    }
    assert_eq!(first_node.planner.plan_cache_metrics().entries, statements.len() as u64);

    // A cached plan must not reuse the `now()` of an earlier query.
    let now = "SELECT now() FROM observations LIMIT 1";
    let first = first_node.query(now, ScanPath::Any).await;
    assert!(first.is_ok() && first != first_node.query(now, ScanPath::Any).await);
    for number in 0..150 {
        let sql = format!("SELECT max(aqi) + {number} FROM observations");
        first_node.query(&sql, ScanPath::Any).await.expect("the query succeeds");
    }
    assert_eq!(first_node.planner.plan_cache_metrics().entries, PLANS_MAX as u64);

    // A short statement can produce a large plan, so the cache also limits its total size.
    let list = Vec::from_iter((0..200).map(|value| value.to_string())).join(", ");
    let union_sql = ["SELECT * FROM sums"; 20].join(" UNION ALL ");
    for number in 0..8 {
        let sql = format!(
            "WITH sums AS (SELECT (aqi IN ({list}))::int + {number} AS x FROM observations) SELECT max(x) FROM ({union_sql}) AS all_sums"
        );
        first_node.query(&sql, ScanPath::Any).await.expect("the query succeeds");
    }
    let stats = first_node.planner.plan_cache_metrics();
    assert!((1..PLANS_MAX as u64).contains(&stats.entries), "{stats:?}");
    assert!(stats.bytes <= PLANS_BYTES_MAX as u64, "{stats:?}");
}

#[tokio::test]
async fn cached_plan_of_a_built_in_view_reads_the_current_data_and_time() {
    let [mut first_node, mut second_node] = [3, 4].map(SingleNodeFixture::new);
    let statements = [
        "SELECT count(*), sum(readings) FROM observations_hourly WHERE utc BETWEEN now() - INTERVAL '99 years' AND now()",
        "SELECT count(*), sum(readings) FROM observations_sites WHERE last_utc < now()",
    ];
    for sql in statements {
        let expected = [first_node.query(sql, ScanPath::Any).await, second_node.query(sql, ScanPath::Any).await];
        assert!(expected[0].is_ok() && expected[0] != expected[1], "{sql}: {expected:?}");
        std::mem::swap(&mut first_node.planner, &mut second_node.planner);
        let results = [first_node.query(sql, ScanPath::Any).await, second_node.query(sql, ScanPath::Any).await];
        assert_eq!(results, expected, "{sql}");
    }
    let now = "SELECT now(), count(*) FROM observations_current";
    let first = first_node.query(now, ScanPath::Any).await.expect("the query succeeds");
    assert_ne!(first_node.query(now, ScanPath::Any).await.expect("the query succeeds"), first);
    assert_eq!(first_node.planner.plan_cache_metrics().hits, 3);

    // An origin must remain a constant, so this plan needs the time.
    let binned = "SELECT date_bin(INTERVAL '1 day', utc, now()), now() FROM observations_hourly";
    for _ in 0..2 {
        first_node.query(binned, ScanPath::Any).await.expect("the query succeeds");
    }
    assert_eq!(first_node.planner.plan_cache_metrics().hits, 3);
}

/// Like [`SingleNodeFixture::query`], but keeps the order of the rows.
async fn ordered_rows(node: &SingleNodeFixture, sql: &str, scan_path: ScanPath) -> Vec<String> {
    let (batches, _) = node.batches(sql, scan_path).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
    batches.iter().flat_map(format_rows).collect()
}

#[tokio::test]
#[ignore = "long"]
async fn statements_that_differ_in_their_condition_share_a_plan() {
    let conditions = [
        "aqi > 20",
        "utc BETWEEN '2020-08-11T03:00:00Z' AND '2020-08-12T05:00:00Z'",
        "utc >= TIMESTAMPTZ '2020-08-11 06:00:00.5+00' AND parameter IN ('OZONE', 'PM2.5')",
        "utc < '2020-08-12'::TIMESTAMPTZ - INTERVAL '1 day' AND aqi IS NOT NULL",
        "utc::DATE = DATE '2020-08-11'",
        "utc > to_timestamp(1597150000)",
        "utc > now()",
        "utc < now() - INTERVAL '1 hour'",
        "utc < current_date",
        "1 = 1 AND parameter = 'OZONE' AND utc >= '2020-08-11T03:00:00Z' AND 20 < aqi",
        "parameter = 'OZONE' AND parameter = 'PM2.5'",
    ];
    let statements = [
        ("utc, aqi", "ORDER BY 1, 2", true),
        ("utc, aqi", "ORDER BY 1 DESC, 2 LIMIT 5", true),
        ("date_bin(INTERVAL '3 hours', utc), max(aqi)", "GROUP BY 1 ORDER BY 1", true),
        ("parameter, time_bucket(INTERVAL '1 day', utc), count(*)", "GROUP BY 1, 2 ORDER BY 1, 2", true),
        ("parameter, last(utc, utc)", "GROUP BY 1 ORDER BY 1", true),
        ("last(utc, utc)", "", true),
        ("DISTINCT parameter", "ORDER BY 1", true),
        ("parameter, count(*)", "GROUP BY 1 HAVING max(aqi) > 40 ORDER BY 1", true),
        ("parameter, count(*)", "GROUP BY 1 HAVING max(aqi) > 40 AND parameter = 'OZONE'", false),
        ("parameter, count(*)", "GROUP BY 1 HAVING max(utc) < now() ORDER BY 1", false),
        // The fast path needs no template.
        ("count(*)", "", false),
        // HAVING becomes a part of the leaf's predicate.
        ("parameter, count(*)", "GROUP BY 1 HAVING parameter = 'OZONE'", false),
        ("max(utc) < now()", "", false),
    ];
    let mut node = SingleNodeFixture::new(5);
    let mut reference = node.with_planner(planner());
    let time_zones = [TimeZone::UTC, "America/Los_Angeles".parse().unwrap()];
    for (index, (items, tail, is_shared)) in statements.into_iter().enumerate() {
        node.time_zone = time_zones[index % 2];
        reference.time_zone = node.time_zone;
        let hits_before = node.planner.plan_cache_metrics().hits;
        for condition in conditions {
            let sql = format!("SELECT {items} FROM observations WHERE {condition} {tail}");
            let expected = ordered_rows(&reference, &sql, ScanPath::Reference).await;
            assert_eq!(ordered_rows(&node, &sql, ScanPath::Any).await, expected, "{sql}");
        }
        let hits = node.planner.plan_cache_metrics().hits - hits_before;
        assert_eq!(hits, if is_shared { conditions.len() as u64 - 1 } else { 0 }, "{items} {tail}");
    }

    node.time_zone = TimeZone::UTC;
    reference.time_zone = TimeZone::UTC;
    for (with, table, qualifier, hits) in [
        ("", "observations", "observations", 1),
        ("", "observations AS O", "o", 1),
        ("WITH observations AS (SELECT utc, aqi + 9 AS aqi FROM observations)", "observations o", "o", 0),
    ] {
        let hits_before = node.planner.plan_cache_metrics().hits;
        for bound in [20, 40] {
            let sql = format!("{with} SELECT min(aqi), count(utc) FROM {table} WHERE {qualifier}.aqi > {bound}");
            let expected = ordered_rows(&reference, &sql, ScanPath::Reference).await;
            assert_eq!(ordered_rows(&node, &sql, ScanPath::Any).await, expected, "{sql}");
        }
        assert_eq!(node.planner.plan_cache_metrics().hits - hits_before, hits, "{with} {table}");
    }
    let hidden_name = "SELECT min(aqi), count(utc) FROM observations AS O WHERE observations.aqi > 20";
    assert!(node.plan(hidden_name, ScanPath::Any).await.is_err());

    // The result cache must not keep a result that depends on the time.
    for tail in ["", "ORDER BY 1, 2"] {
        for (bound, is_repeatable) in [("now()", false), ("current_date", false), ("DATE '2020-08-11'", true)] {
            let sql = format!("SELECT utc, aqi FROM observations WHERE utc < {bound} {tail}");
            let (_, plan) = node.plan(&sql, ScanPath::Any).await.unwrap();
            assert_eq!(plan.is_repeatable, is_repeatable, "{sql}");
        }
    }

    // A template reads the data of the current query.
    let mut other = SingleNodeFixture::new(6);
    let sql = "SELECT utc, aqi FROM observations WHERE aqi > 30 ORDER BY 1, 2";
    let expected = ordered_rows(&other, sql, ScanPath::Reference).await;
    other.planner = node.planner;
    assert_eq!(ordered_rows(&other, sql, ScanPath::Any).await, expected);
}

#[tokio::test]
async fn least_recently_used_template_is_evicted() {
    let node = SingleNodeFixture::new(5);
    let is_hit = async |number: usize, bound: u32| {
        let hits_before = node.planner.plan_cache_metrics().hits;
        let sql = format!("SELECT max(aqi) + {number} FROM observations WHERE aqi > {bound}");
        node.plan(&sql, ScanPath::Any).await.unwrap();
        node.planner.plan_cache_metrics().hits > hits_before
    };
    for number in 0..=PLANS_MAX {
        assert!(!is_hit(number, 1).await, "{number}");
    }
    assert!(is_hit(1, 2).await);
    assert!(!is_hit(0, 2).await);
    assert!(is_hit(1, 3).await);
}

/// Returns a random statement.
fn random_query(random: &mut Rng) -> String {
    const PROJECTIONS: [&str; 6] =
        ["count(*)", "COUNT(*)", "*", "utc, concentration", "concentration, parameter, utc", "max(aqi)"];
    let conditions: Vec<String> = (0..random.usize(0..4)).map(|_| random_condition(random)).collect();
    let filter = if conditions.is_empty() { String::new() } else { format!(" WHERE {}", conditions.join(" AND ")) };
    format!("SELECT {} FROM observations{filter}", PROJECTIONS[random.usize(..PROJECTIONS.len())])
}

/// A generated dataset of three days, with its Parquet cache.
pub(crate) struct IngestedDataset {
    directory: tempfile::TempDir,
    dataset: Dataset,
    cache: Arc<PartitionDir>,
}

impl IngestedDataset {
    pub(crate) fn new(seed: u64) -> IngestedDataset {
        let directory = tempfile::tempdir().expect("the temporary directory is writable");
        let root = directory.path().join("generated");
        let cache = directory.path().join("cache");
        generate(&root, &GenerateOptions { days: 3, sites: 25, seed, ..GenerateOptions::default() })
            .expect("the dataset can be generated");
        let dataset = Dataset::open(&root).expect("the dataset was just generated");
        let options = RunOptions { cache: cache.clone(), range: DateRange::ALL, layout: LAYOUT, force: false };
        run(&dataset, &options, &progress::NoProgress).expect("the dataset can be ingested");
        IngestedDataset {
            directory,
            dataset,
            cache: Arc::new(PartitionDir::open(&cache).expect("the cache was just built")),
        }
    }

    pub(crate) fn node(&self, in_memory: usize) -> SingleNodeFixture {
        SingleNodeFixture::partly_on_disk(&self.dataset, &self.cache, in_memory)
    }

    /// Returns the path and name of the last partition's file.
    fn last_file(&self) -> (PathBuf, &str) {
        let name = &self.cache.manifest().partitions[2].file;
        (self.directory.path().join("cache").join(name), name)
    }
}

#[tokio::test]
#[ignore = "long"]
async fn partitions_on_disk_return_the_same_rows() {
    let ingested = IngestedDataset::new(9);
    let [in_memory, on_disk] = [3, 1].map(|days| ingested.node(days));
    assert_eq!((in_memory.relay.store.ids_on_disk().len(), on_disk.relay.store.ids_on_disk().len()), (0, 2));
    assert_eq!(in_memory.relay.store.rows(), on_disk.relay.store.rows());

    let mut random = Rng::with_seed(9);
    let mut rows = 0;
    for _ in 0..40 {
        let sql = random_query(&mut random);
        for path in [ScanPath::Any, ScanPath::NoIndex, ScanPath::Reference] {
            let result = on_disk.query(&sql, path).await;
            assert_eq!(result, in_memory.query(&sql, path).await, "{path:?}: {sql}");
            rows += result.map_or(0, |rows| rows.len());
        }
    }
    assert!(rows > 10_000, "{rows} rows");

    // A missing or modified file must cause an error that names it, never a result without its rows, whether or not the
    // node has read the file before.
    let fresh_node = ingested.node(1);
    let (path, name) = ingested.last_file();
    let intact_bytes = std::fs::read(&path).expect("the file is readable");
    let mut corrupt = intact_bytes.clone();
    corrupt[4..intact_bytes.len() / 2].iter_mut().for_each(|byte| *byte ^= 0x10);
    for bytes in [Some(corrupt), Some(intact_bytes[..99].to_vec()), None] {
        let length = bytes.as_ref().map(Vec::len);
        match bytes {
            Some(bytes) => std::fs::write(&path, bytes).expect("the file is writable"),
            None => std::fs::remove_file(&path).expect("the file can be removed"),
        }
        for node in [&on_disk, &fresh_node] {
            let outcome = node.query("SELECT sum(latitude), max(concentration) FROM observations", ScanPath::Any).await;
            assert!(outcome.as_ref().is_err_and(|error| error.contains(name)), "{length:?} bytes: {outcome:?}");
        }
    }
}

#[tokio::test]
async fn disk_scans_read_only_the_needed_columns_and_zones() {
    let ingested = IngestedDataset::new(4);
    let on_disk = ingested.node(0);
    let measure_scan = async |columns: &str, condition: &str| -> (usize, u64) {
        let sql = format!("SELECT {columns} FROM observations {condition}");
        let (rows, leaves) = on_disk.query_with_reports(&sql, ScanPath::Any).await.expect("the query succeeds");
        (rows.len(), leaves.iter().flat_map(|leaf| &leaf.work).map(|work| work.bytes_scanned).sum())
    };
    let (all_rows, full_scan_bytes) = measure_scan("*", "").await;
    let file_bytes: u64 = ingested.cache.manifest().partitions.iter().map(|entry| entry.file_bytes).sum();
    assert!(
        all_rows as u64 == on_disk.relay.store.rows() && full_scan_bytes < file_bytes,
        "{full_scan_bytes} of {file_bytes}"
    );

    // Nothing is read if the statistics or the stored row count suffice.
    assert_eq!(measure_scan("count(*)", "").await.1, 0);
    assert_eq!(measure_scan("*", "WHERE parameter = 'XENON'").await, (0, 0));
    // The rows of one parameter are contiguous, so most zones are skipped and only two columns of the rest are read.
    let (_, one_parameter) =
        measure_scan("count(*)", "WHERE parameter = 'PM2.5' AND concentration BETWEEN 5 AND 35").await;
    let (_, two_columns) = measure_scan("concentration, parameter", "").await;
    assert!(0 < one_parameter && one_parameter < two_columns, "{one_parameter} of {two_columns}");
    assert!(two_columns * 3 < full_scan_bytes, "{two_columns} of {full_scan_bytes}");
    // If no row matches, only the filter columns are read.
    let between_two_values = "WHERE concentration > 5.12 AND concentration < 5.13";
    let (rows, empty_result_bytes) = measure_scan("*", between_two_values).await;
    assert_eq!((rows, empty_result_bytes), (0, measure_scan("count(*)", between_two_values).await.1));
    assert!(empty_result_bytes > 0, "zone maps cannot prune this range");
    // A point query reads one zone of one partition.
    let (rows, point_query_bytes) =
        measure_scan("*", "WHERE parameter = 'CO' AND utc = '2020-08-11T07:00:00' AND latitude > 0").await;
    assert!(
        rows > 0 && point_query_bytes * 3 < full_scan_bytes,
        "{rows} rows, {point_query_bytes} of {full_scan_bytes}"
    );
    let stats = on_disk.relay.store.footers().metrics();
    assert_eq!((stats.entries, stats.misses), (3, 3), "each file was read in full once: {stats:?}");
    assert!(stats.hits > stats.misses && stats.bytes > 0, "{stats:?}");
    for id in on_disk.relay.store.ids() {
        on_disk.relay.store.remove(&id);
    }
    let stats = on_disk.relay.store.footers().metrics();
    assert_eq!((stats.entries, stats.bytes), (0, 0), "removing a partition evicts its footer: {stats:?}");
}

#[tokio::test]
async fn explain_shows_the_scan_path() {
    let node = SingleNodeFixture::new(1);
    for (sql, path) in [
        ("SELECT * FROM observations WHERE parameter = 'OZONE' AND concentration > 5", "path=comparisons"),
        ("SELECT count(*) FROM observations WHERE length(unit) = 3", "path=datafusion"),
    ] {
        let plan = node.query(&format!("EXPLAIN {sql}"), ScanPath::Any).await.expect("EXPLAIN succeeds").join("\n");
        assert!(plan.contains(path), "{sql}: {plan}");
    }
}

/// One branch of a union may satisfy the limit before the other branch has read all its partitions. Those partitions
/// must not be reported as missing.
#[tokio::test]
async fn branch_skipped_by_limit_is_not_a_gap() {
    let node = SingleNodeFixture::new(4);
    let union = "SELECT utc, rank() OVER (ORDER BY utc) AS place FROM observations
                 UNION ALL SELECT utc, 1 FROM observations";
    for (limit, may_stop) in [("", false), (" LIMIT 2", true)] {
        let (rows, reports) =
            node.query_with_reports(&format!("{union}{limit}"), ScanPath::Any).await.expect("the query succeeds");
        assert!(rows.len() == 2 || !may_stop);
        assert_eq!(reports.iter().map(|report| report.may_stop_early).collect::<Vec<_>>(), [may_stop; 2], "{limit:?}");
    }
}
