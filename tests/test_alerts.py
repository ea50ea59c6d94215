"""Causes the condition of each alert on a real cluster, and checks that exactly the expected alerts fire.

The nodes are scraped before and after each fault. `promtool test rules` holds each scrape for 20 simulated minutes.
The same cluster is used to check the health endpoint, the query log and the dashboard. Requires `promtool`.
"""

import json
import re
import subprocess
import time
from collections import Counter
from contextlib import ExitStack, closing
from datetime import datetime, timedelta, timezone
from http.client import HTTPConnection
from urllib.parse import urlencode

import launcher
import pytest

pytestmark = pytest.mark.step("alerts")

PACKAGING = launcher.PROJECT / "packaging"
RULES = PACKAGING / "prometheus/alerts.yml"
HOLD_MINUTES = 20
TIMEOUT_S = 60
NODES = "ABC"
LIMITS = {"concurrent_max": 1, "team_concurrent_max": 1, "queue_capacity": 1, "memory_bytes_max": "4MiB"}
TIMES = [datetime(2024, 1, 1, 0, 0, 7, tzinfo=timezone.utc) + timedelta(days=day) for day in range(1000)]
SCAN = "SELECT sum(level)\nFROM readings"
SPILLING = "SELECT count(*) FROM (SELECT DISTINCT a.level, b.at FROM readings a, readings b WHERE b.level < 500) t"
ENDLESS = "SELECT sum(sin(a.level + b.level + c.level + d.level)) FROM readings a, readings b, readings c, readings d"


def wait_for(read, expected):
    """Polls until the dictionary that `read` returns contains `expected`."""
    deadline = time.monotonic() + TIMEOUT_S
    while not expected.items() <= (actual := read()).items():
        assert time.monotonic() < deadline, f"expected {expected}, found {actual}"
        time.sleep(0.1)


class Cluster(launcher.Cluster):
    """Starts and kills its nodes one by one."""

    def __init__(self):
        config = launcher.linked_config(NODES, "all", replicas=2, query_log=True, limits=LIMITS, strategies={"exchange": "tree"})
        config["processes"]["A"]["holds_data"] = False
        super().__init__(config, timeout=TIMEOUT_S)
        self.processes = {}
        self.cleanup = ExitStack()
        # Values that replace those of the scrapes, for conditions that would take too long to cause.
        self.forged = {}

    def start_node(self, id):
        with open(self.dir / "nodes.log", "a") as log:
            self.processes[id] = self.cleanup.enter_context(self.start("node", "--id", id, stdout=log, stderr=log))

    def kill(self, id):
        with self.processes.pop(id) as process:
            process.kill()

    def state_file(self, id, name):
        return (self.dir / ".overlay/nodes" / id / name).read_text()

    def send(self, id, path, **parameters):
        connection = HTTPConnection(self.state_file(id, "address").strip(), timeout=TIMEOUT_S)
        connection.request("GET", f"{path}?{urlencode(parameters)}")
        return closing(connection)

    def get(self, id, path, **parameters):
        with self.send(id, path, **parameters) as connection:
            response = connection.getresponse()
            return response.status, response.read().decode()

    def query(self, sql, status, **parameters):
        response = self.get("A", "/api/v1/query", sql=sql, **parameters)
        assert response[0] == status, response

    def write_lines(self, lines, status):
        key = (self.dir / ".overlay/cluster.key").read_text().strip()
        with closing(HTTPConnection(self.state_file("A", "address").strip(), timeout=TIMEOUT_S)) as connection:
            connection.request("POST", "/write", lines, {"Authorization": f"Token {key}"})
            response = connection.getresponse()
            assert response.status == status, response.read()

    def wait_for_health(self, id, **expected):
        def health():
            assert self.processes[id].poll() is None, (self.dir / "nodes.log").read_text()
            try:
                code, body = self.get(id, "/api/v1/health")
            except OSError as error:
                return {"error": error}
            assert "readings" not in body, body
            return json.loads(body) | {"code": code}

        wait_for(health, expected)

    def wait_until_healthy(self):
        for id in NODES:
            self.wait_for_health(id, code=200, status="ok")

    def metrics(self, id="A"):
        return parse(self.get(id, "/metrics")[1])

    def scrape(self):
        """Returns the samples of all nodes, with the labels and the `up` series that Prometheus adds."""
        samples = {}
        for id in NODES:
            target, is_up = f'{{job="overlay",instance="{id}"', id in self.processes
            samples[f"up{target}}}"] = int(is_up)
            if is_up:
                samples |= {series.replace("{", target + ",", 1): value for series, value in self.metrics(id).items()}
        assert self.forged.keys() <= samples.keys(), self.forged
        return samples | self.forged


def parse(text):
    return {series: float(value) for series, value in re.findall(r"^(\w.*) (\S+)$", text, re.M)}


def cause_conditions(cluster):
    """Yields a description of each condition while it holds, and the alerts that it must raise."""
    cluster.start_node("A")
    cluster.start_node("B")
    cluster.wait_for_health("A", code=503, has_leader=True, members_unreported=1)
    yield "a member has never started", ["OverlayProblem"]

    cluster.start_node("C")
    cluster.wait_for_health("A", code=200, status="ok")
    rows = "".join(f"{at.isoformat()},{level}\n" for level, at in enumerate(TIMES))
    (cluster.dir / "readings.csv").write_text("at,level\n" + rows)
    cluster.run("import", "readings.csv", "--table", "readings", "--time", "at")
    cluster.wait_until_healthy()
    partitions = len(json.loads(cluster.get("A", "/api/v1/status")[1])["partitions"])
    for _ in range(3):
        cluster.query(SCAN, 200)
        cluster.query("SELECT typo FROM readings", 400)
    cluster.query(SPILLING, 200)
    check_metrics(cluster)
    yield "healthy", []

    with ExitStack() as clients:
        for gauge in "active", "queued":
            clients.enter_context(cluster.send("A", "/api/v1/query", sql=ENDLESS))
            wait_for(cluster.metrics, {f'overlay_team_queries_{gauge}{{node="A",team="none"}}': 1})
        for _ in range(3):
            cluster.query(SCAN, 429)
    wait_for(cluster.metrics, {'overlay_queries_total{node="A",outcome="cancelled"}': 2})
    yield "the queue is full", ["OverlayOverloaded"]

    cluster.kill("C")
    cluster.wait_for_health("A", code=200, status="degraded", members_dead=1, partitions_under_replicated=partitions)
    cluster.query(SCAN, 200)
    yield "one replica is lost", ["OverlayProblem"]

    cluster.kill("B")
    cluster.wait_for_health("A", code=503, has_leader=True, partitions_missing=partitions)
    wait_for(cluster.metrics, {'overlay_is_healthy{node="A"}': 0, 'overlay_problems{node="A",kind="missing",severity="critical"}': 1})
    yield "all replicas are lost", ["OverlayProblem"]

    for _ in range(3):
        cluster.query(SCAN, 503)
    cluster.query(SCAN, 200, allow_partial="true", format="jsonl")
    check_outcomes(cluster, {"succeeded": 5, "invalid": 3, "rejected": 3, "cancelled": 2, "failed": 3, "partial": 1})
    yield "queries read lost partitions", ["OverlayProblem", "OverlayQueriesFailing"]

    cluster.kill("A")
    yield "all nodes are down", ["OverlayNoLeader"]

    # A starting node waits five seconds for the Leader before it takes over.
    cluster.start_node("B")
    cluster.wait_for_health("B", code=503, has_leader=False)
    yield "a node waits for the Leader", ["OverlayNoLeader", "OverlayProblem"]

    cluster.start_node("A")
    cluster.start_node("C")
    cluster.wait_until_healthy()
    yield "the cluster has recovered", []

    cluster.write_lines("air v=1\nair v=nan", 400)
    assert cluster.metrics()['overlay_tail_rows{node="A"}'] == 1
    cluster.wait_until_healthy()
    yield "a line is rejected", ["OverlayLinesRejected"]

    leader = '{job="overlay",instance="A",node="A"}'
    cluster.forged = {f"overlay_tail_age_seconds{leader}": 4801, f"overlay_tail_bytes{leader}": 128 << 20}
    yield "the tail is old", ["OverlayTailOld"]

    cluster.forged = {f"overlay_tail_age_seconds{leader}": 4800, f"overlay_tail_bytes{leader}": 129 << 20}
    yield "the tail is large", ["OverlayTailLarge"]

    cluster.forged = {}
    # Compaction waits for a minute, and the scrape is held for longer.
    (cluster.dir / "daily.csv").write_text("at,level\n" + "".join(rows.splitlines(keepends=True)[:70]))
    cluster.run("import", "daily.csv", "--table", "daily", "--time", "at", "--granularity", "day")
    wait_for(cluster.metrics, {'overlay_table_compaction_debt{node="A",table="daily"}': 60})
    cluster.wait_until_healthy()
    yield "old partitions are not compacted", ["OverlayCompactionStalled"]


def check_metrics(cluster):
    text = cluster.get("A", "/metrics")[1]
    subprocess.run(["promtool", "check", "metrics"], input=text, text=True, check=True)
    for metrics in parse(text), parse(cluster.run("metrics", "--format", "prometheus")):
        assert metrics['overlay_table_newest_timestamp_seconds{node="A",table="readings"}'] == TIMES[-1].timestamp()
        assert metrics['overlay_spill_written_bytes_total{node="A"}'] > 0
        assert metrics['overlay_query_duration_seconds_bucket{node="A",le="300.0"}'] == 4
        assert metrics['overlay_query_wait_seconds_count{node="A"}'] == 7


def check_outcomes(cluster, expected):
    """Checks that the query log, the counters and the histogram all describe the queries that were sent."""
    read_log = lambda: [json.loads(line) for line in cluster.state_file("A", "queries.jsonl").split("\n")[:-1]]
    wait_for(lambda: Counter(line["outcome"] for line in read_log()), expected)
    lines, metrics = read_log(), cluster.metrics()
    assert {line["reason"] for line in lines if line["statement"] == SCAN} == {None, "QUEUE_FULL", "MISSING_PARTITIONS"}
    for outcome, count in expected.items():
        assert metrics[f'overlay_queries_total{{node="A",outcome="{outcome}"}}'] == count, outcome
    seconds = [line["elapsed_ms"] / 1e3 for line in lines if line["reason"] is None]
    assert abs(metrics['overlay_query_duration_seconds_sum{node="A"}'] - sum(seconds)) < 1e-4
    for bound in 0.01, 0.1, 1.0:
        count = metrics[f'overlay_query_duration_seconds_bucket{{node="A",le="{bound}"}}']
        assert sum(value < bound for value in seconds) <= count <= sum(value <= bound for value in seconds), bound


def rule_test(name, before, after, alerts):
    def hold(samples, series):
        return f"{samples[series]:f}+0x{HOLD_MINUTES - 1}" if series in samples else "stale" + " _" * (HOLD_MINUTES - 1)

    def expect(expression, labels):
        samples = [{"labels": label, "value": 1} for label in labels]
        return {"expr": expression, "eval_time": f"{2 * HOLD_MINUTES - 1}m", "exp_samples": samples}

    fired = f'group by (alertname) (max_over_time(ALERTS{{alertstate="firing"}}[{HOLD_MINUTES - 1}m]))'
    checks = [expect(fired, [f'{{alertname="{alert}"}}' for alert in alerts])]
    if name == "healthy":
        panels = json.loads((PACKAGING / "grafana/overlay.json").read_text())["panels"]
        # rate() needs two samples, and there is one per minute.
        expressions = [target["expr"].replace("[1m]", "[5m]") for panel in panels for target in panel["targets"]]
        checks += [expect(f"group({expression})", ["{}"]) for expression in expressions]
    series = [{"series": series, "values": f"{hold(before, series)} {hold(after, series)}"} for series in before | after]
    return {"name": name, "interval": "1m", "input_series": series, "promql_expr_test": checks}


def test_exactly_the_expected_alerts_fire():
    cluster = Cluster()
    tests = []
    tested = set()
    before = {}
    start = time.monotonic()
    with cluster.cleanup:
        for name, alerts in cause_conditions(cluster):
            after = cluster.scrape()
            print(f"{time.monotonic() - start:4.1f} s  {name}: expecting {', '.join(alerts) or 'no alert'}", flush=True)
            tests.append(rule_test(name, before, after, alerts))
            tested.update(alerts)
            before = after
    assert tested == set(re.findall(r"- alert: (\w+)", RULES.read_text())), "every alert needs a condition"
    file = cluster.dir / "tests.json"
    file.write_text(json.dumps({"rule_files": [str(RULES)], "tests": tests}))
    subprocess.run(["promtool", "test", "rules", file], check=True)
