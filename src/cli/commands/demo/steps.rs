//! The steps of the demo. Each explains its purpose, acts on the cluster and prints the outcome.

use std::time::{Duration, Instant};

use overlay_client::Client;
use overlay_core::api::request::{QueryKind, RangeFilter};
use overlay_core::api::status::{MemberStatus, NodeStatus};
use overlay_core::plural::plural;
use overlay_core::{DateRange, NodeId, Role};
use overlay_host::shell::Shell;
use overlay_output::table::{TextTable, format_bytes, format_count, wrap};

use super::printer::{Printer, Style};
use super::queries::{QueryResult, RunningQuery, run_command};
use super::{DemoError, diagram, summary};
use crate::cli::arguments::DemoArgs;
use crate::cli::error::{CliError, Exit};
use crate::cli::sandbox::{IngestedData, Sandbox};

/// The number of generated sites.
const SITES: u32 = 60;
/// The range query selects good to moderate PM2.5 concentrations, in µg/m³.
const PARAMETER: &str = "PM2.5";
const CONCENTRATION_MIN: f64 = 5.0;
const CONCENTRATION_MAX: f64 = 35.0;
const COLUMNS: [&str; 4] = ["utc", "site_name", "concentration", "aqi"];
/// The range query excludes the first days, so that some partitions are pruned.
const DAYS_SKIPPED: usize = 2;
const ROWS_SHOWN: usize = 4;
/// Longest pause of a node: less than half the time after which it is declared down.
const PAUSE_MAX: Duration = Duration::from_secs(1);
const OUTPUT_FILE: &str = "rows.csv";
const SQL: &str = "SELECT parameter, count(*) AS readings, \
    round(avg(concentration), 1) AS mean, max(concentration) AS highest \
    FROM observations GROUP BY parameter ORDER BY readings DESC";

pub async fn generate_data(
    out: &mut Printer,
    sandbox: &mut Sandbox,
    arguments: &DemoArgs,
) -> Result<IngestedData, DemoError> {
    let explanation = "The demo generates hourly air-quality readings as CSV files. Ingest converts each day into one \
                Parquet partition.";
    out.step("Generate and ingest data", explanation).await?;
    let start = Instant::now();
    let csv = sandbox.generate(arguments.days, SITES, arguments.seed).await?;
    let data = sandbox.ingest().await?;
    sandbox.configure(|config| {
        config["repair_after_s"] = repair_delay_s(start.elapsed()).into();
        config["faults"] = true.into();
    })?;
    let dates = format!("{} to {}", data.dates[0], data.dates[data.dates.len() - 1]);
    let files = plural(format_count(csv.files), "CSV file");
    out.field(
        "generated",
        &format!("{} in {files}, {}, {dates}", summary::format_rows(csv.rows), format_bytes(csv.bytes)),
    )?;
    let partitions = plural(data.dates.len(), "partition");
    let rejected = summary::format_rows(data.rows_rejected);
    out.field("ingested", &format!("{partitions}, {}, {rejected} rejected", format_bytes(data.parquet_bytes)))?;
    Ok(data)
}

/// Returns a delay that lets the demo show the missing partitions before repair restores them, also on a slow machine.
/// Its three queries take two to three times as long as generating and ingesting the data.
fn repair_delay_s(ingest_time: Duration) -> u64 {
    (4 * ingest_time).as_secs().clamp(2, 30)
}

pub async fn start_cluster(out: &mut Printer, sandbox: &mut Sandbox) -> Result<NodeStatus, DemoError> {
    let explanation = "Each node is a process that sends queries only to its neighbours. A is the Leader, which coordinates \
                queries. The other nodes form two teams, and each team stores two replicas of its partitions.";
    out.step("Start six nodes", explanation).await?;
    let status = sandbox.start().await?;
    let mut table = TextTable::new(&["id", "role", "team", ">partitions", ">rows", ">port", ">pid"]);
    for member in &status.members {
        table.add_row(vec![
            member.process_id.to_string(),
            member.role.to_string(),
            member.team.to_string(),
            member.partitions.to_string(),
            format_count(member.rows),
            member.address.rsplit(':').next().unwrap_or_default().to_owned(),
            sandbox.pid(&member.process_id).map(|pid| pid.to_string()).unwrap_or_default(),
        ]);
    }
    out.block(Style::Plain, &diagram::side_by_side(&diagram::cluster(&[]), &table.render_within(None)))?;
    Ok(status)
}

/// The state shared by the steps that use the running cluster.
pub struct Demo<'a> {
    out: &'a mut Printer,
    sandbox: &'a mut Sandbox,
    client: Client,
    /// The Leader's status before any node was killed.
    status: NodeStatus,
    filter: RangeFilter,
    /// The first date of `filter`, as a command-line argument.
    from: String,
}

impl<'a> Demo<'a> {
    pub fn new(
        out: &'a mut Printer,
        sandbox: &'a mut Sandbox,
        status: NodeStatus,
        data: &IngestedData,
    ) -> Result<Demo<'a>, CliError> {
        let from = data.dates[DAYS_SKIPPED.min(data.dates.len() - 1)];
        let filter = RangeFilter {
            parameter: Some(PARAMETER.to_owned()),
            min: Some(CONCENTRATION_MIN),
            max: Some(CONCENTRATION_MAX),
            dates: Some(DateRange { from, ..DateRange::ALL }),
            columns: COLUMNS.map(str::to_owned).to_vec(),
            ..RangeFilter::default()
        };
        Ok(Demo { out, client: sandbox.client()?, sandbox, status, filter, from: from.to_string() })
    }

    /// Returns the command-line arguments of the range query, followed by `options`.
    pub fn query_arguments(&self, options: &[&str]) -> Vec<String> {
        ["query", PARAMETER, "5", "35", "--from", &self.from].iter().chain(options).map(|&word| word.into()).collect()
    }

    /// Runs the range query. Later results are compared with the one returned here.
    pub async fn range_query(&mut self) -> Result<QueryResult, DemoError> {
        let explanation = "The Leader prunes the partitions that cannot match and assigns each of the others to one replica. \
                    The nodes scan in parallel, and the client receives the rows in chunks.";
        self.out.step("Run a range query", explanation).await?;
        self.out.overlay_command(&self.query_arguments(&["--columns", &COLUMNS.join(",")]))?;
        let result = self.query(QueryKind::Range(self.filter.clone())).await?;
        self.out.block(Style::Plain, &summary::first_rows(&result, ROWS_SHOWN)?)?;
        self.out.blank()?;
        self.out.field("result", &summary::totals(&result))?;
        self.out.field("routes", &summary::routes(&result))?;
        self.out.field("coverage", &summary::coverage(&result))?;
        self.out.field("chunks", &summary::chunks(&result))?;
        Ok(result)
    }

    pub async fn sql_query(&mut self) -> Result<(), DemoError> {
        let explanation = "The Leader plans the statement and decides which part of it runs on the nodes that store the data. \
                    EXPLAIN shows the plan.";
        self.out.step("Run a SQL query", explanation).await?;
        self.out.overlay_command(&["sql", SQL].map(String::from))?;
        let result = self.query(QueryKind::Sql(SQL.to_owned())).await?;
        let plan = self.query(QueryKind::Sql(format!("EXPLAIN {SQL}"))).await?.sorted_rows()?.concat();
        self.out.block(Style::Plain, &summary::first_rows(&result, usize::MAX)?)?;
        self.out.blank()?;
        self.out.field("result", &summary::totals(&result))?;
        self.out.field("plan", &summary::plan(&plan, &result))?;
        Ok(self.sandbox.check_alive()?)
    }

    /// Chooses the two workers to kill. The first must have served `baseline`. Among such pairs, picks the one whose
    /// loss leaves the most partitions without a replica.
    pub fn choose_workers(&self, baseline: &QueryResult) -> Result<[NodeId; 2], CliError> {
        let workers = || self.status.members.iter().filter(|member| member.role == Role::Worker);
        let has_served = |member: &&MemberStatus| {
            baseline.footer.work.iter().any(|work| work.node == member.process_id && work.rows_scanned > 0)
        };
        let pairs = workers()
            .filter(has_served)
            .flat_map(|first| workers().map(move |second| [first.process_id.clone(), second.process_id.clone()]));
        let pair = pairs.max_by_key(|pair| self.dates_stored_only_on(pair).len());
        pair.filter(|pair| !self.dates_stored_only_on(pair).is_empty()).ok_or_else(|| {
            CliError::new(
                Exit::FAILED,
                "cannot demonstrate a node failure: no two workers of the query store the same partition",
            )
            .hint("use a larger --days or another --seed")
        })
    }

    /// Kills both workers in turn, showing failover, a failed query and a partial result.
    pub async fn kill_workers(&mut self, workers: &[NodeId; 2], baseline: &QueryResult) -> Result<(), DemoError> {
        let explanation = format!(
            "{} served part of the range query. Each of its partitions has a second replica, so the same query \
             succeeds without it.",
            workers[0]
        );
        self.out.step("Kill a worker", &explanation).await?;
        self.kill(&workers[0])?;
        self.out.blank()?;
        let result = self.query(QueryKind::Range(self.filter.clone())).await?;
        self.out.field("before", &summary::routes(baseline))?;
        self.out.field("after", &summary::routes(&result))?;
        self.verify(&result, baseline)?;

        // The next two steps must finish before repair does, so with `--step` they run now and are shown later.
        self.out.defer();
        let outcome = self.kill_second_worker(workers, baseline).await;
        self.out.show_deferred().await?;
        outcome
    }

    async fn kill_second_worker(&mut self, workers: &[NodeId; 2], baseline: &QueryResult) -> Result<(), DemoError> {
        let explanation = "Some partitions now have no live replica. An incomplete result would look correct, so the query \
                    fails and reports the node, the route and the missing dates.";
        self.out.step("Kill a second worker before repair starts", explanation).await?;
        self.kill(&workers[1])?;
        self.out.blank()?;
        let [first, second] = workers;
        let lost_dates = self.dates_stored_only_on(workers);
        let count = plural(lost_dates.len(), "partition");
        let dates = wrap(&lost_dates.join(" "), 50).join("\n");
        let caption = format!("{first} and {second} had both replicas of {count}:\n{dates}");
        self.out.block(Style::Plain, &diagram::side_by_side(&diagram::cluster(workers), &caption))?;
        self.out.blank()?;
        if self.export(&[], Exit::FAILED).await?.is_some() {
            return Err(unexpected_outcome("the demo query failed as intended, but left an output file behind").into());
        }
        self.out.field(OUTPUT_FILE, "not created, because the query failed")?;

        let explanation = "With --allow-partial, the query returns the available rows and lists the missing partitions. \
                    Scripts can detect this from the exit code.";
        self.out.step("Accept a partial result", explanation).await?;
        let rows = self.export(&["--allow-partial"], Exit::PARTIAL).await?;
        let rows = rows.ok_or_else(|| unexpected_outcome("a partial query did not create its output file"))?;
        Ok(self
            .out
            .field(OUTPUT_FILE, &format!("{} of {}", format_count(rows), summary::format_rows(baseline.footer.rows)))?)
    }

    pub async fn repair(&mut self, workers: &[NodeId; 2], baseline: &QueryResult) -> Result<(), DemoError> {
        let explanation = "The cluster detects both failures. The rest of the team reloads the lost partitions from the \
                    ingested files, without an operator.";
        self.out.step("Wait for repair", explanation).await?;
        let start = Instant::now();
        self.sandbox.wait_for_repair(workers).await?;
        let seconds = start.elapsed().as_secs_f64();
        self.out.field("repaired", &format!("every partition has a live replica (waited {seconds:.1} s)"))?;
        self.query_again(baseline).await.map(drop)
    }

    /// Kills the Leader after the first chunk of a result has arrived, and returns its id.
    pub async fn kill_leader(&mut self) -> Result<NodeId, DemoError> {
        let explanation = "The next node in the order of succession becomes the Leader. The client repeats the query there \
                    and skips the rows that it has already received.";
        self.out.step("Kill the Leader during a query", explanation).await?;
        // Query all dates, so that both teams have rows even with a small `--days`.
        let query = QueryKind::Range(RangeFilter { dates: None, ..self.filter.clone() });
        let expected = self.query(query.clone()).await?;
        // Pausing one node keeps the query from finishing before the Leader is killed.
        let has_data = |member: &&MemberStatus| member.partitions > 0 && self.sandbox.pid(&member.process_id).is_some();
        let paused_node = self.status.members.iter().rfind(has_data).map(|member| member.process_id.clone());
        let paused_node = paused_node.ok_or_else(|| unexpected_outcome("no running node stores a partition"))?;
        self.sandbox.set_paused(&paused_node, true)?;
        self.out.overlay_command(&["query", PARAMETER, "5", "35"].map(String::from))?;
        let client = self.sandbox.client()?;
        let mut starting = std::pin::pin!(RunningQuery::start(&client, query));
        let running = match tokio::time::timeout(PAUSE_MAX, &mut starting).await {
            Ok(running) => running?,
            // With few days, the other nodes cannot fill the first chunk.
            Err(_) => {
                self.sandbox.set_paused(&paused_node, false)?;
                starting.await?
            }
        };
        self.out.field("received", &summary::format_rows(running.rows()))?;
        let leader = self.sandbox.leader()?;
        self.kill(&leader)?;
        self.sandbox.set_paused(&paused_node, false)?;
        let start = Instant::now();
        let result = running.finish(&client).await?;
        let resumed = match summary::longest_route(&result).first().filter(|_| result.failovers > 0) {
            Some(next) => format!("on {next}; finished after {:.1} s", start.elapsed().as_secs_f64()),
            None => "not needed: the Leader had already sent every row".to_owned(),
        };
        self.out.field("resumed", &resumed)?;
        self.verify(&result, &expected)?;
        Ok(leader)
    }

    /// Restarts the killed nodes and returns the result of the range query on the complete cluster.
    pub async fn restart(&mut self, nodes: &[NodeId], baseline: &QueryResult) -> Result<QueryResult, DemoError> {
        let explanation = "The nodes load their replicas from disk and rejoin the cluster in their previous roles.";
        self.out.step("Restart the killed nodes", explanation).await?;
        for node in nodes {
            self.out.command(&format!("overlay node --id {node}"))?;
        }
        self.out.blank()?;
        self.sandbox.restart(nodes).await?;
        let result = self.query_again(baseline).await?;
        self.sandbox.check_alive()?;
        Ok(result)
    }

    async fn query(&self, query: QueryKind) -> Result<QueryResult, CliError> {
        RunningQuery::start(&self.client, query).await?.finish(&self.client).await
    }

    /// Repeats the range query, prints its routes and verifies its rows.
    async fn query_again(&mut self, baseline: &QueryResult) -> Result<QueryResult, DemoError> {
        let result = self.query(QueryKind::Range(self.filter.clone())).await?;
        self.out.field("routes", &summary::routes(&result))?;
        self.verify(&result, baseline)?;
        Ok(result)
    }

    /// Runs the range query as a command that writes a file, and checks its exit code. Returns the file's row count.
    async fn export(&mut self, options: &[&str], expected: Exit) -> Result<Option<u64>, DemoError> {
        let arguments = self.query_arguments(&[options, &["-o", OUTPUT_FILE]].concat());
        self.out.overlay_command(&arguments)?;
        let result = run_command(self.sandbox, &arguments, OUTPUT_FILE).await?;
        self.out.command_output(&result.stderr)?;
        self.out.blank()?;
        self.out.field("exit code", &result.exit_code.to_string())?;
        if result.exit_code != i32::from(expected.0) {
            return Err(unexpected_outcome(&format!(
                "the demo query exited with {}, expected {}",
                result.exit_code, expected.0
            ))
            .into());
        }
        Ok(result.rows)
    }

    fn kill(&mut self, node: &NodeId) -> Result<(), DemoError> {
        let pid = self.sandbox.kill(node)?;
        Ok(self.out.command(&format!("{} {pid}  # node {node}", Shell::current().kill()))?)
    }

    fn verify(&mut self, result: &QueryResult, expected: &QueryResult) -> Result<(), DemoError> {
        if result.sorted_rows()? != expected.sorted_rows()? {
            return Err(unexpected_outcome("the query returned different rows after a node failure").into());
        }
        Ok(self.out.field(
            "verified",
            &format!("{}, identical to the earlier result", summary::format_rows(result.footer.rows)),
        )?)
    }

    fn dates_stored_only_on(&self, nodes: &[NodeId; 2]) -> Vec<String> {
        let is_lost = |replica_nodes: &[NodeId]| {
            !replica_nodes.is_empty() && replica_nodes.iter().all(|node| nodes.contains(node))
        };
        let lost = self.status.partitions.iter().filter(|partition| is_lost(&partition.replica_nodes));
        lost.map(|partition| partition.date.clone()).collect()
    }
}

/// Reports an outcome that indicates a bug, or a machine too slow for the demo's timing.
fn unexpected_outcome(message: &str) -> CliError {
    CliError::new(Exit::FAILED, message).hint("please report this, with the values of --seed and --days")
}
