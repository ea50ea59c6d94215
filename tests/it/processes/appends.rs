//! Kills the Leader during hourly appends, while clients of every protocol read the table.
//!
//! Version N of the table consists of its first N hours. Every result must match exactly one
//! version: no older than the last append acknowledged before the query began, and no newer than the last append
//! started before the query ended. A query may fail only with one of the [`EXPECTED_ERRORS`].

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use arrow::array::RecordBatch;
use futures::TryStreamExt;
use overlay_runtime::state_dir::local_address;
use serde_json::{Value, json};
use tokio::runtime::{Builder, Runtime};
use tonic::transport::Endpoint;

use super::versions::write_hour;
use crate::frontend::flight_sql::Driver;
use crate::frontend::http::{HttpResponse, get, try_send_request, with_headers};
use crate::support::program::{TestSandbox, eventually};
use crate::support::rows::row_strings;

const NODES: [&str; 6] = ["A", "B", "C", "D", "E", "F"];
const SITES: usize = 10;
const HEADER: &str = "hour,site\n";
const SQL: &str = "SELECT CAST(concentration AS BIGINT) AS hour, full_aqs_id AS site FROM live ORDER BY utc DESC, site";
/// The pause between a reader's queries. It limits the load and is not used for synchronization.
const READ_PAUSE: Duration = Duration::from_millis(60);
/// The maximum number of `import` attempts per hour. One attempt may fail because the Leader dies, but the next
/// must succeed.
const ATTEMPTS_MAX: usize = 2;

/// The errors that a reader may get, as a cause and the texts that identify it.
const EXPECTED_ERRORS: [(&str, &[&str]); 7] = [
    ("redirected to the next Leader", &[": 307 ", "NOT_THE_LEADER"]),
    ("the contacted node was killed", &["at A: no response", "at A: the node is down"]),
    ("the connection to the Leader broke", &["transport error", "h2 protocol error", "tcp connect error"]),
    ("the Leader died after it accepted the query", &["lost the Leader that accepted the query"]),
    // A node aborts a streamed response when it loses the Leader, possibly before the headers have left its buffer.
    ("the response was visibly cut off", &[": 200 incomplete", ": 206 incomplete", "no response (HttpStream)"]),
    // A response to HEAD has no body that could name the cause.
    ("HEAD found the Leader unavailable", &[": 503 empty"]),
    ("the table changed between two ranges", &[": 412 "]),
];

#[derive(Debug, Clone, Copy)]
enum Protocol {
    Cli,
    HttpStream,
    /// HEAD, then ranges without a validator, as Polars and DuckDB send them.
    HttpRanges,
    /// HEAD, then ranges with `If-Match`.
    HttpValidatedRanges,
    FlightSql,
}

/// Returns the result of [`SQL`] over the first `hours` hours.
fn expected_csv(hours: usize) -> String {
    let mut text = HEADER.to_owned();
    for hour in (0..hours).rev() {
        (0..SITES).for_each(|site| writeln!(text, "{hour},84006{site:07}").expect("the write succeeds"));
    }
    text
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().expect("the runtime can be created")
}

async fn send_expecting(address: &str, request: &str, status: u16) -> Result<HttpResponse, String> {
    let reply = try_send_request(address, request).await.ok_or("no response")?;
    match reply.status == status && reply.is_complete {
        true => Ok(reply),
        false if reply.status == status => Err(format!("{status} incomplete")),
        false if reply.body.is_empty() => Err(format!("{} empty", reply.status)),
        false => Err(format!("{} {}", reply.status, reply.text().chars().take(300).collect::<String>())),
    }
}

/// Runs [`SQL`] and returns the result as CSV, or the error that the client saw.
async fn run_query(sandbox: &TestSandbox, protocol: Protocol, node: &str) -> Result<String, String> {
    let address = local_address(&sandbox.config(), &node.into()).ok_or("the node is down")?;
    let request = get(&format!("/api/v1/query.csv?timeout=20&sql={}", SQL.replace(' ', "+")));
    let request = with_headers(&request, &format!("User-Agent: {protocol:?}"));
    match protocol {
        Protocol::Cli => {
            let output = sandbox.run(&["sql", SQL, "--format", "csv", "--timeout", "20"]);
            if output.code == Some(0) { Ok(output.stdout_text()) } else { Err(output.stderr) }
        }
        Protocol::HttpStream => Ok(send_expecting(&address, &request, 200).await?.text().to_owned()),
        Protocol::HttpRanges | Protocol::HttpValidatedRanges => {
            let head = send_expecting(&address, &request.replacen("GET", "HEAD", 1), 200).await?;
            let length: usize = head.header("content-length").parse().expect("Content-Length is a number");
            let mut text = String::new();
            for part in 0..3 {
                let mut headers = format!("Range: bytes={}-{}", length * part / 3, length * (part + 1) / 3 - 1);
                if matches!(protocol, Protocol::HttpValidatedRanges) {
                    write!(headers, "\r\nIf-Match: {}", head.header("etag")).expect("the write succeeds");
                }
                text += send_expecting(&address, &with_headers(&request, &headers), 206).await?.text();
            }
            Ok(text)
        }
        Protocol::FlightSql => read_flight(&address).await.map_err(|error| error.to_string()),
    }
}

async fn read_flight(address: &str) -> Result<String, Box<dyn std::error::Error>> {
    let mut driver = Driver::new(Endpoint::from_shared(format!("http://{address}"))?.connect().await?);
    driver.set_header("overlay-timeout", "20");
    let info = driver.execute(SQL.to_owned(), None).await?;
    let ticket = info.endpoint[0].ticket.clone().expect("the endpoint has a ticket");
    let batches: Vec<RecordBatch> = driver.do_get(ticket).await?.try_collect().await?;
    Ok(batches.iter().flat_map(row_strings).fold(HEADER.to_owned(), |text, row| text + &row.replace('|', ",") + "\n"))
}

fn classify(error: &str) -> String {
    let expected = EXPECTED_ERRORS.iter().find(|(_, texts)| texts.iter().any(|text| error.contains(text)));
    expected.map_or_else(|| format!("unexpected: {error}"), |(cause, _)| (*cause).to_owned())
}

/// The writer's progress, in hours.
#[derive(Default)]
struct Progress {
    started: AtomicUsize,
    acknowledged: AtomicUsize,
    is_finished: AtomicBool,
}

/// Stops the other threads when one of them exits or panics.
struct StopOnDrop<'a>(&'a Progress);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.is_finished.store(true, Ordering::SeqCst);
    }
}

impl Progress {
    /// Runs one query, and panics unless it fails or returns a version that was current meanwhile.
    fn check_read(
        &self,
        runtime: &Runtime,
        sandbox: &TestSandbox,
        protocol: Protocol,
        node: &str,
    ) -> Result<(), String> {
        let min_version = self.acknowledged.load(Ordering::SeqCst);
        let text = runtime.block_on(run_query(sandbox, protocol, node))?;
        let max_version = self.started.load(Ordering::SeqCst);
        let hours = text.lines().count().saturating_sub(1) / SITES;
        assert!(
            text == expected_csv(hours),
            "{protocol:?} at {node}: none of versions {min_version} to {max_version}:\n{text}"
        );
        assert!(
            (min_version..=max_version).contains(&hours),
            "{protocol:?} at {node}: version {hours}, not {min_version} to {max_version}"
        );
        Ok(())
    }

    /// Appends the next hour, and returns how many runs of the command failed.
    fn append(&self, sandbox: &TestSandbox) -> usize {
        let hour = self.started.fetch_add(1, Ordering::SeqCst);
        let directory = write_hour(sandbox, hour, SITES);
        for failed_attempts in 0..ATTEMPTS_MAX {
            let output = sandbox.run(&["import", "--table", "live", &directory]);
            if output.code == Some(0) {
                self.acknowledged.store(hour + 1, Ordering::SeqCst);
                return failed_attempts;
            }
            println!("hour {hour}: {output}");
        }
        panic!("hour {hour} was not acknowledged in {ATTEMPTS_MAX} attempts");
    }
}

/// Returns whether the node is ready and regards A as the Leader.
fn follows_a(runtime: &Runtime, sandbox: &TestSandbox, node: &str) -> bool {
    let Some(address) = local_address(&sandbox.config(), &node.into()) else { return false };
    let reply = runtime.block_on(try_send_request(&address, &get("/api/v1/status")));
    let status = reply.and_then(|reply| serde_json::from_slice::<Value>(&reply.body).ok());
    status.is_some_and(|status| status["leader"] == "A" && status["state"] == "ready")
}

/// `OVERLAY_KILLS` sets the number of kills, at most 900, and `OVERLAY_SEED` their timing.
#[test]
#[ignore = "long"]
fn every_result_is_a_current_version_across_leader_kills() {
    let env_or_default =
        |name: &str, default: u64| std::env::var(name).map_or(default, |value| value.parse().expect("a number"));
    let kills: u64 = env_or_default("OVERLAY_KILLS", 2);
    let seed: u64 = env_or_default("OVERLAY_SEED", 23);
    println!("seed {seed}, {kills} kills");
    let mut rng = fastrand::Rng::with_seed(seed);
    let sandbox = &TestSandbox::with_data_and_config("one_host.json", |config| config["replicas"] = json!(2));
    let mut nodes = NODES.map(|id| sandbox.start(&["node", "--id", id]));
    sandbox.wait_until_ready();
    let progress = &Progress::default();
    let started = Instant::now();
    progress.append(sandbox);
    let protocols =
        [Protocol::Cli, Protocol::HttpStream, Protocol::HttpRanges, Protocol::HttpValidatedRanges, Protocol::FlightSql];
    let main_runtime = runtime();
    let mut failed_appends = 0;
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(progress);
        for protocol in protocols {
            let mut rng = rng.fork();
            scope.spawn(move || {
                let _stop = StopOnDrop(progress);
                let runtime = runtime();
                let mut outcomes: BTreeMap<String, usize> = BTreeMap::new();
                while !progress.is_finished.load(Ordering::SeqCst) {
                    // Half of the requests go to the Leader itself, the others to any node.
                    let node = if rng.bool() { "A" } else { NODES[rng.usize(..NODES.len())] };
                    let outcome = match progress.check_read(&runtime, sandbox, protocol, node) {
                        Ok(()) => "correct".to_owned(),
                        Err(error) => classify(&format!("at {node}: {error} ({protocol:?})")),
                    };
                    *outcomes.entry(outcome).or_default() += 1;
                    std::thread::sleep(READ_PAUSE);
                }
                println!("{protocol:?}: {outcomes:#?}");
                assert!(!outcomes.keys().any(|outcome| outcome.starts_with("unexpected")), "{outcomes:#?}");
            });
        }
        // Time an undisturbed append under this load, so that kills can be aimed inside one.
        let start = Instant::now();
        progress.append(sandbox);
        let append_time = start.elapsed().min(Duration::from_secs(1));
        for kill in (0..kills).take_while(|_| !progress.is_finished.load(Ordering::SeqCst)) {
            let append = scope.spawn(|| progress.append(sandbox));
            std::thread::sleep(append_time.mul_f64(1.2 * rng.f64()));
            sandbox.kill("A");
            // Alternate: either a successor finishes the append, or A returns while it is in progress.
            if kill % 2 == 0 {
                eventually("the append ends", || append.is_finished().then_some(()));
            }
            nodes[0] = sandbox.start(&["node", "--id", "A"]);
            failed_appends += append.join().expect("the append is acknowledged");
            for node in NODES {
                eventually("A leads again", || follows_a(&main_runtime, sandbox, node).then_some(()));
            }
        }
    });
    println!("{kills} kills in {:.0?}; {failed_appends} appends had to be run again", started.elapsed());
    sandbox.wait_until_ready();
    for protocol in protocols {
        progress
            .check_read(&main_runtime, sandbox, protocol, "A")
            .unwrap_or_else(|error| panic!("{protocol:?}: {error}"));
    }
}
