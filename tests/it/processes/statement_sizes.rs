//! A fuzzer of deep and wide statements, whose forms are in `statement_sizes.txt`. Each may succeed or fail, but the node
//! must stay within a cap on memory, and must be idle again within a cap on CPU time.
//!
//! `OVERLAY_SEED` selects the random statements, and `OVERLAY_STATEMENT_COUNT` sets their number.

use std::time::Duration;

use fastrand::Rng;
use overlay_client::Client;
use overlay_core::api::failure::Failure;
use overlay_core::api::request::QuerySpec;
use overlay_host::os::{cpu_time, resident_bytes};
use overlay_sql::limits::shape;
use overlay_sql::policy::parse;
use overlay_sql::rejection::SQL_BYTES_MAX;

use crate::support::client::{collect_result, sql};
use crate::support::cluster::WAIT_TIMEOUT;
use crate::support::program::{Process, TestSandbox};

const FORMS: &str = include_str!("statement_sizes.txt");
const DEADLINE: Duration = Duration::from_secs(1);
/// The CPU time of one statement. An unoptimized build takes several seconds between two checks of the deadline.
const CPU_TIME_MAX: Duration = Duration::from_secs(20);
const MEMORY_BYTES_MAX: u64 = 1 << 30;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Returns the forms of statements, and those of expressions.
fn forms() -> (Vec<&'static str>, Vec<&'static str>) {
    let lines = FORMS.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let (expressions, statements): (Vec<_>, Vec<_>) = lines.partition(|line| line.starts_with('='));
    (statements, expressions.iter().map(|line| line.trim_start_matches("= ")).collect())
}

fn expand(form: &str, count: usize) -> String {
    let form = form.replace('ⓝ', &count.to_string());
    let mut text = String::new();
    for (index, part) in form.split(['«', '»']).enumerate() {
        if index.is_multiple_of(2) {
            text += part;
        } else if part.contains(['⓪', '①']) {
            text.extend((0..count).map(|n| part.replace('⓪', &n.to_string()).replace('①', &(n + 1).to_string())));
        } else {
            text += &part.repeat(count);
        }
    }
    text
}

/// Returns the greatest count up to `max` whose statement passes `test`, or else 1.
fn largest(form: &str, max: usize, test: impl Fn(&str) -> bool) -> usize {
    let mut passing = 1;
    while 2 * passing <= max && test(&expand(form, 2 * passing)) {
        passing *= 2;
    }
    let candidates = Vec::from_iter(passing + 1..(2 * passing).min(max + 1));
    passing + candidates.partition_point(|count| test(&expand(form, *count)))
}

fn longest(form: &str) -> usize {
    largest(form, SQL_BYTES_MAX, |text| text.len() <= SQL_BYTES_MAX)
}

/// Returns a count that one of the limits just allows, or a smaller one.
fn random_count(form: &str, random: &mut Rng) -> usize {
    let parsable = largest(form, longest(form), |text| shape::check(text).is_ok());
    match random.u8(0..4) {
        0 => parsable,
        1 => (parsable as f64).powf(random.f64()) as usize,
        _ => largest(form, parsable, |text| parse(text, &[]).is_ok()),
    }
}

struct WatchedNode {
    client: Client,
    process: Process,
    sandbox: TestSandbox,
}

impl WatchedNode {
    fn start() -> WatchedNode {
        let sandbox = TestSandbox::with_data("embedded.json");
        let process = sandbox.start(&["node", "--id", "A"]);
        sandbox.wait_until_ready();
        for statement in [
            "CREATE TABLE t (time timestamp, s text, n bigint, PRIMARY KEY (s, time))",
            "CREATE TABLE u (time timestamp, s text, n bigint, PRIMARY KEY (s, time))",
            "INSERT INTO t VALUES ('2020-01-01', 'a', 1), ('2020-01-02', 'b', 2)",
        ] {
            sandbox.run_expecting(&["sql", statement], 0, &[]);
        }
        let key = overlay_runtime::key_file::read(&sandbox.config()).expect("a readable key").expect("a key");
        WatchedNode { client: Client::new(&sandbox.address("A")).with_key(key), process, sandbox }
    }

    async fn send(&self, text: &str, time_left: Duration) -> Result<(), Failure> {
        let spec = QuerySpec { time_left: Some(time_left), ..sql(text) };
        match spec.kind.as_write() {
            Some(_) => self.client.execute(spec).await.map(drop),
            None => collect_result(&self.client, spec).await.map(drop),
        }
    }

    /// Runs a statement, and watches the node until no thread plans or executes it any more.
    async fn run(&self, form: &str, count: usize, time_left: Duration) -> Result<(), Failure> {
        let label = format!("{count} times in `{form}`");
        let pid = self.sandbox.pid("A");
        let cpu_at_start = cpu_time(pid).unwrap_or_default();
        let run = async {
            let outcome = self.send(&expand(form, count), time_left).await;
            while !self.client.metrics(WAIT_TIMEOUT).await.is_ok_and(|now| now.plan_tasks + now.cpu_slots_busy == 0) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            outcome
        };
        let watch = async {
            loop {
                assert!(!self.process.has_exited(), "{label} ended the node: {}", self.process.stderr_text());
                assert!(resident_bytes(pid).unwrap_or(0) < MEMORY_BYTES_MAX, "{label} takes too much memory");
                assert!(cpu_time(pid).unwrap_or_default() < cpu_at_start + CPU_TIME_MAX, "{label} does not stop");
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            outcome = run => outcome,
            never = watch => never,
        }
    }
}

#[tokio::test]
#[ignore = "long"]
async fn no_statement_of_the_maximum_length_ends_a_node() {
    let node = WatchedNode::start();
    let (statements, expressions) = forms();
    let selects = expressions.iter().map(|expression| format!("SELECT {expression} FROM t"));
    for form in selects.chain(statements.iter().filter(|form| !form.contains('§')).map(ToString::to_string)) {
        let _ = node.run(&form, longest(&form), DEADLINE / 4).await;
    }
    // Each link of these chains becomes a subquery.
    for form in ["SELECT 0 a« UNION BY NAME SELECT 1 a①»", "SELECT * FROM t« PIVOT (max(n) FOR s IN ('a' n, 'b' s))»"]
    {
        let _ = node.run(form, largest(form, longest(form), |text| parse(text, &[]).is_ok()), DEADLINE).await;
    }
    // These are within all limits.
    for (form, count) in [
        ("WITH c0 AS (SELECT n FROM t)«,c① AS (SELECT n-n n FROM c⓪)» SELECT sum(n) FROM cⓝ", 34),
        ("SELECT NULL::int«[]»", 32),
        ("SELECT n FROM t WHERE n IN («①,»0)", 10_000),
        ("INSERT INTO u VALUES «('2020-01-01','①',1),»('2020-01-01','a',1)", 500),
    ] {
        assert_eq!(node.run(form, count, WAIT_TIMEOUT).await, Ok(()), "{form}");
    }
}

#[tokio::test]
#[ignore = "long"]
async fn no_statement_of_a_random_size_ends_a_node() {
    let variable = |name| std::env::var(name).ok().map(|value| value.parse::<u64>().expect("a number"));
    let seed = variable("OVERLAY_SEED").unwrap_or(1);
    println!("replay with OVERLAY_SEED={seed}");
    let mut random = Rng::with_seed(seed);
    let node = WatchedNode::start();
    let (statements, expressions) = forms();
    let (places, others): (Vec<&str>, Vec<&str>) = statements.iter().partition(|form| form.contains('§'));
    for _ in 0..variable("OVERLAY_STATEMENT_COUNT").unwrap_or(12) {
        let form = match random.bool() {
            true => places[random.usize(..places.len())].replace('§', expressions[random.usize(..expressions.len())]),
            false => others[random.usize(..others.len())].to_owned(),
        };
        let count = random_count(&form, &mut random);
        let outcome = node.run(&form, count, DEADLINE).await;
        println!("{count} times in `{form}`: {}", outcome.as_ref().map_or_else(Failure::reason_code, |()| "succeeded"));
    }
}
