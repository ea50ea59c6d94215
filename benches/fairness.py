#!/usr/bin/env python3
"""Measures the fairness and overload guarantees as clients see them, and compares them with those of `fifo`.

    python3 -m pip install grpcio ./python
    cargo build --release
    python3 benches/fairness.py

Each strategy gets new nodes on the same generated data. A scenario is a workload for `overlay bench`, in multiples of the
peak throughput of those nodes, and `overlay bench shares` computes its fairness. docs/design/fairness.md explains the metrics.

Prints each metric and its target. Exits with 1 if a result is wrong, or if the metrics do not tell `fair_queue` from `fifo`.
Other missed targets are only marked, because they need a quiet machine and a release build. Requires Linux.
"""

import argparse
import contextlib
import csv
import json
import math
import os
import random
import statistics
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import raw_clients
from nodes import Cluster, dataset_config, generate, timed
from raw_clients import Client

DEADLINE_S = 5
WARM_UP_S = 0.7
WEIGHTS = {"light": 1, "middle": 2, "heavy": 4}
SCAN = {"kind": "scan", "query": [raw_clients.PARAMETER]}
# No pre-aggregate covers this statement, so it scans every row.
GROUPING = {"kind": "grouping", "sql": ["SELECT full_aqs_id, count(*), avg(concentration) FROM observations GROUP BY full_aqs_id"]}
# These joins never finish, so their row count cannot be determined before the run.
CROSS_JOIN = "SELECT count(*) FROM observations AS a CROSS JOIN observations AS b WHERE "
CONDITIONS = ["a.concentration + b.concentration < a.latitude * b.longitude", "a.site_name || b.agency = b.site_name || a.agency"]
COSTLY = {"kind": "costly", "sql": [CROSS_JOIN + condition for condition in CONDITIONS], "expect": 1, "timeout_s": 1}
# Enough scans to saturate the machine while keeping latency low.
SCAN_CONCURRENCY = 8
# The number of consecutive fast requests that marks recovery from an overload.
RECOVERY_STREAK = 5
# The metrics that are too high when they miss their target. The others are too low.
MAXIMA = ("_ms", "_s", "_ratio", "_error", "_lost", "_mib")


def poisson(rate):
    return {"poisson": {"rate": rate}}


def closed(concurrency):
    return {"closed": {"concurrency": concurrency}}


def latency_ms(record):
    return (record["end_us"] - record["due_us"]) / 1e3


def p99(values):
    return sorted(values)[math.ceil(len(values) * 0.99) - 1] if values else math.nan


def p99_ms(records, kind):
    """A lost request counts as at least its deadline, so that a strategy cannot appear fast by rejecting slow requests."""
    measured = [record for record in records if record["team"] == "modest" and record["kind"] == kind and record["due_us"] >= 0]
    return p99([max(latency_ms(record), DEADLINE_S * 1e3 if is_lost(record) else 0) for record in measured])


def is_lost(record):
    return record["team"] == "modest" and record["due_us"] >= 0 and record["status"] not in ("ok", "open")


def throughput(records):
    ends = [record["end_us"] for record in records if record["status"] == "ok" and record["end_us"] >= 0]
    return (len(ends) - 1) / ((max(ends) - min(ends)) / 1e6)


def indices(values):
    return [("jain", values["jain"], 0.98), ("min_max", values["min_max"], 0.95)]


class Scenarios:
    """Runs the scenarios on one cluster. Each yields its metrics as (name, value, target)."""

    def __init__(self, cluster, strategy, seconds, seed):
        self.cluster = cluster
        self.strategy = strategy
        self.seconds = seconds
        self.seed = seed
        self.raw = cluster.dir / "requests.csv"
        self.generator_cores = []
        # The points differ, so that the benchmark does not measure a single cached result.
        keys = cluster.query("SELECT full_aqs_id, utc FROM observations WHERE parameter = 'PM2.5' LIMIT 16").decode()
        point = "SELECT * FROM observations WHERE full_aqs_id = '{}' AND parameter = 'PM2.5' AND utc = '{}'"
        self.small = {"kind": "small", "sql": [point.format(*key) for key in csv.reader(keys.splitlines()[1:])]}
        self.peaks = {}
        self.measure_peak(self.small, concurrency=4)
        self.measure_peak(SCAN)

    def source(self, team, queries, pace, **settings):
        return {"team": team, "pace": pace, "until_s": WARM_UP_S + self.seconds, "timeout_s": DEADLINE_S, **queries, **settings}

    def run(self, *sources, grace_s=1):
        """Runs a workload on idle nodes, and returns its requests. They stay in `self.raw` until the next run."""
        self.wait_for_zero(["active_requests", "queue_size"], seconds=5, interval=0.02)
        (self.cluster.dir / "workload.json").write_text(json.dumps({"sources": sources, "grace_s": grace_s}))
        options = ["--warm-up", str(WARM_UP_S), "--seed", str(self.seed), "--outstanding", "600", "--update-interval", "600", "--json"]
        done = self.cluster.call("bench", "--leader", self.cluster.address, "--workload", "workload.json", "--raw", self.raw, *options)
        report = json.loads(done.stdout or "{}")
        if not report or report["figures"]["all"]["wrong"]:
            sys.exit(done.stdout + done.stderr)
        if report["figures"]["all"]["failed"]:
            print("  failures:", report["failures"], file=sys.stderr)
        self.generator_cores.append(report["generator_cores"])
        with open(self.raw) as file:
            return [record | {name: int(record[name]) for name in ("due_us", "end_us")} for record in csv.DictReader(file)]

    def shares(self):
        with open(self.raw) as file:
            kinds = {record["kind"] for record in csv.DictReader(file)}
        costs = [f"--cost={kind}={1 / peak}" for kind, peak in self.peaks.items() if kind in kinds]
        return json.loads(self.cluster.run("bench", "shares", self.raw, *costs))

    def wait_for_zero(self, metrics, seconds, interval):
        deadline = time.monotonic() + seconds
        while any(self.cluster.metric(*metrics)) and time.monotonic() < deadline:
            time.sleep(interval)

    def measure_peak(self, queries, concurrency=SCAN_CONCURRENCY):
        """Returns the peak queries per second. Scenarios measure it again, because the speed of a shared machine drifts."""
        records = self.run(self.source("modest", queries, closed(concurrency), until_s=WARM_UP_S + self.seconds / 2))
        self.peaks[queries["kind"]] = throughput(records)
        return self.peaks[queries["kind"]]

    def modest(self, fraction=0.5, small_rate=60):
        """Returns the sources of a team that uses a fraction of its share, which is half of the peak.

        It stays well below its share, because the other team's excess requests use CPU even when they are rejected. Its scans
        are evenly spaced, because random arrivals would queue behind each other through no fault of the scheduler.
        """
        scans = self.source("modest", SCAN, {"steady": {"rate": fraction * self.peaks["scan"] / 2}})
        return scans, self.source("modest", self.small, poisson(small_rate))

    def bystanders(self, *others):
        return self.run(*self.modest(fraction=0.25, small_rate=120), *others)

    def equal(self, factor):
        alone = self.run(*self.modest())
        greedy = self.source("greedy", SCAN, poisson(factor * self.measure_peak(SCAN) / 2))
        records = self.run(*self.modest(), greedy)
        yield from indices(self.shares()["by_demand"])
        alone_ms = p99_ms(alone, "small")
        yield "small_p99_ms", p99_ms(records, "small"), max(1.5 * alone_ms, alone_ms + 5)
        yield "scan_p99_ratio", p99_ms(records, "scan") / p99_ms(alone, "scan"), 2.2

    def equal_10x(self):
        return self.equal(10)

    def equal_100x(self):
        return self.equal(100)

    def grouping(self):
        points = self.source("modest", self.small, poisson(120))
        alone = self.run(points)
        records = self.run(points, self.source("greedy", GROUPING, poisson(10 * self.measure_peak(GROUPING) / 2)))
        yield from indices(self.shares()["by_demand"])
        yield "small_p99_ms", p99_ms(records, "small"), 1.5 * p99_ms(alone, "small") + 5

    def greedy_scans(self):
        """Keeps 32 scans outstanding. The target is the ratio that an earlier version had on six nodes."""
        points = self.source("modest", self.small, poisson(120))
        alone = self.run(points)
        records = self.run(points, self.source("greedy", SCAN, closed(32)))
        yield "small_p99_ratio", p99_ms(records, "small") / p99_ms(alone, "small"), 3.8

    def weights(self):
        self.run(*(self.source(team, SCAN, poisson(1.5 * self.peaks["scan"])) for team in WEIGHTS))
        received = self.shares()["received"]
        fair_per_weight = sum(received.values()) / sum(WEIGHTS.values())
        yield "share_error", max(abs(received[team] / weight / fair_per_weight - 1) for team, weight in WEIGHTS.items()), 0.05

    def backlogged(self, seconds, **protocols):
        """Keeps each team backlogged over its protocol, and records the requests as `run` does."""
        origin = time.perf_counter() + WARM_UP_S
        now_us = lambda: round((time.perf_counter() - origin) * 1e6)

        def loop(client, protocol):
            records = []
            while (start := now_us()) < seconds * 1e6:
                getattr(client, f"scan_{protocol}")()
                end = now_us()
                times = {"due_us": start, "start_us": start, "first_chunk_us": end, "end_us": end, "run_us": end - start}
                records.append({"run": "load", "team": client.team, "kind": protocol, **times, "rows": 0, "bytes": 0, "tries": 1, "status": "ok"})
            return records

        with contextlib.ExitStack() as stack, ThreadPoolExecutor(len(protocols) * SCAN_CONCURRENCY) as pool:
            clients = [stack.enter_context(Client(self.cluster.address, team)) for team in protocols]
            loops = [pool.submit(loop, client, protocols[client.team]) for client in clients * SCAN_CONCURRENCY]
            records = [record for future in loops for record in future.result()]
        self.raw.write_text("".join(",".join(map(str, row)) + "\n" for row in [records[0], *map(dict.values, records)]))
        return records

    def protocols(self):
        """A single run is too noisy, so each of three rounds is weighted by the protocols' peaks before and after it."""
        solo = lambda names: {name: throughput(self.backlogged(self.seconds / 2, greedy=name)) for name in names}
        for name in ("native", "http", "flight_sql"):
            rounds = []
            after = solo({"native", name})
            for _ in range(3):
                before = after
                self.backlogged(self.seconds, modest="native", greedy=name)
                shared = self.raw.read_text()
                after = solo({"native", name})
                self.peaks |= {protocol: (before[protocol] + after[protocol]) / 2 for protocol in after}
                self.raw.write_text(shared)
                rounds.append(self.shares()["by_weight"])
            for key, value, target in indices({key: statistics.mean(values[key] for values in rounds) for key in rounds[0]}):
                yield f"{name}_{key}", value, target

    def overload(self):
        peak = self.measure_peak(SCAN)
        stages = {"before": (0.5, WARM_UP_S + 1), "1x": (1, 0.5), "2x": (2, 0.5), "3x": (3, 0.5), "5x": (5, 0.75 * self.seconds), "after": (0.5, 4)}
        sources = []
        for kind, (factor, seconds) in stages.items():
            start = sources[-1]["until_s"] if sources else 0
            # All stages are one client. A new client would get half of the capacity, doubling the wait of queued requests.
            settings = {"kind": kind, "from_s": start, "until_s": start + seconds, "timeout_s": 2, "client": 0}
            sources.append(self.source("modest", SCAN, poisson(factor * peak), **settings))
        records = self.run(*sources)
        peak = (peak + self.measure_peak(SCAN)) / 2
        start_us, end_us = ((sources[-2][key] - WARM_UP_S) * 1e6 for key in ("from_s", "until_s"))
        successes = sum(record["status"] == "ok" and start_us <= record["end_us"] < end_us for record in records)
        yield "goodput_of_peak", successes / ((end_us - start_us) / 1e6) / peak, 0.95
        yield "rejection_p99_ms", p99([latency_ms(record) for record in records if record["status"] == "refused"] or [0]), 10
        fast_ms = 2 * p99_ms(records, "before") + 5
        after = [record for record in records if record["kind"] == "after"]
        is_fast = [record["status"] == "ok" and latency_ms(record) <= fast_ms for record in after]
        streaks = (record for index, record in enumerate(after) if sum(is_fast[index : index + RECOVERY_STREAK]) == RECOVERY_STREAK)
        yield "recovery_s", next(((record["due_us"] - end_us) / 1e6 for record in streaks), math.inf), 5

    def slow_reader(self):
        alone = self.bystanders()
        resident = [self.cluster.resident()]
        sample = lambda: resident.append(self.cluster.resident())
        with Client(self.cluster.address, "greedy") as client, raw_clients.slow(client), raw_clients.repeating(sample, 0.02):
            records = self.bystanders()
        yield "small_p99_ratio", p99_ms(records, "small") / p99_ms(alone, "small"), 1.2
        yield "resident_mib", max(resident) / 2**20, (resident[0] + self.cluster.metric("result_bytes_max")[0]) / 2**20

    def hostile(self):
        """Runs four alternating rounds, because the p99 of one run varies by 50% even on a quiet machine."""
        kinds = [contextlib.nullcontext, raw_clients.idle, raw_clients.unread, raw_clients.malformed]
        records = {kind: [] for kind in kinds}
        for kind in kinds * 4:
            with Client(self.cluster.address, "greedy") as client, kind(client):
                records[kind] += self.bystanders()
        alone_ms = p99_ms(records.pop(contextlib.nullcontext), "small")
        for kind, run in records.items():
            yield f"{kind.__name__}_p99_ratio", p99_ms(run, "small") / alone_ms, 1.2
        yield "others_lost", sum(is_lost(record) for run in records.values() for record in run), 0

    def costly_sql(self):
        alone = self.bystanders()
        records = self.bystanders(self.source("greedy", COSTLY, {"steady": {"rate": 8}}))
        for kind in ("small", "scan"):
            yield f"{kind}_p99_ms", p99_ms(records, kind), 2 * p99_ms(alone, kind) + 20
        yield "others_lost", sum(map(is_lost, records)), 0

    def conservation(self):
        """Alternates with `fifo` on the same nodes. Nothing is rejected or cut off, so only the scheduling differs."""
        if self.strategy == "fifo":
            return
        goodput = {self.strategy: 0, "fifo": 0}
        sources = [*self.modest(), self.source("greedy", SCAN, closed(40))]
        for strategy in (self.strategy, "fifo", "fifo", self.strategy):
            self.cluster.run("cluster", "control", "fairness", strategy)
            self.run(*(source | {"until_s": WARM_UP_S + 2} for source in sources), grace_s=DEADLINE_S)
            goodput[strategy] += sum(self.shares()["received"].values())
        yield "goodput_of_fifo", goodput[self.strategy] / goodput["fifo"], 0.97

    def cancel(self):
        """Cancels up to six scans at a random moment, or disconnects. The time ends with a poll, so it is an upper bound."""
        held = ["active_requests", "queue_size", "results", "result_bytes", "result_disk_bytes", "result_bytes_reserved"]
        held += ["scans_running", "plan_tasks", "cpu_slots_busy", "cpu_jobs_waiting"]
        rng = random.Random(self.seed)

        def release(client, scans, is_explicit):
            for query_id, stream in scans:
                if is_explicit:
                    client.cancel(query_id)
                stream.cancel()
            # Disconnecting from a finished query does not cancel it, and its result is retained by design.
            for query_id, _ in scans:
                if not is_explicit and client.is_ready(query_id):
                    client.cancel(query_id)
            self.wait_for_zero(held, seconds=3, interval=0.001)

        # A query that was opened at the very end of an earlier run is never read, and would still hold its result.
        self.cluster.run("down")
        self.cluster.__enter__()
        times_ms = []
        with Client(self.cluster.address, "modest") as client, ThreadPoolExecutor(6) as pool:
            for _ in range(40):
                scans = list(pool.map(lambda _: client.ask(), range(rng.randint(1, 6))))
                for _, stream in scans:
                    pool.submit(raw_clients.drain, stream)
                time.sleep(rng.random() * len(scans) / self.peaks["scan"])
                times_ms.append(timed(lambda: release(client, scans, rng.random() < 0.5))[0] * 1e3)
        yield "freed_p99_ms", p99(times_ms), 100


SCENARIOS = "equal_10x equal_100x grouping greedy_scans weights protocols overload slow_reader hostile costly_sql conservation cancel".split()


def measure(arguments, dataset, label, shipped, strategy):
    """Prints the metrics of a strategy on new nodes, and returns them by scenario."""
    config = dataset_config(shipped, dataset)
    config["teams"] |= {team: {"weight": weight} for team, weight in {"modest": 1, "greedy": 1, **WEIGHTS}.items()}
    config["strategies"]["fairness_strategy"] = strategy
    cluster = Cluster(config, arguments.overlay)
    cluster.ingest()
    metrics = {}
    with cluster:
        cluster.wait_until_loaded()
        # The baseline does not need full precision.
        scenarios = Scenarios(cluster, strategy, 2 if arguments.quick or strategy == "fifo" else 4, arguments.seed)
        print(f"\n{label}: the peak is {scenarios.peaks['scan']:.1f} scans or {scenarios.peaks['small']:.0f} small queries per second")
        for scenario in arguments.only:
            for name, value, target in getattr(scenarios, scenario)():
                metrics.setdefault(scenario, {})[name] = value if math.isfinite(value) else None
                relation, is_met = ("<=", value <= target) if name.endswith(MAXIMA) else (">=", value >= target)
                print(f"  {scenario:14}{name:22}{value:10.3f}  {relation} {target:<8.4g}{'' if is_met else 'missed'}", flush=True)
        print(f"  the generator used {statistics.mean(scenarios.generator_cores):.2f} of {os.cpu_count()} cores on average")
    return metrics


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--overlay", type=os.path.abspath, default="target/release/overlay", help="the program (default: %(default)s)")
    parser.add_argument("--strategy", default="fair_queue", help="the strategy to measure (default: %(default)s)")
    parser.add_argument("--only", nargs="+", choices=SCENARIOS, default=SCENARIOS, metavar="NAME", help="run only these of: %(choices)s")
    parser.add_argument("--quick", action="store_true", help="halve the duration of the runs")
    parser.add_argument("--alone", action="store_true", help="omit fifo")
    parser.add_argument("--six", action="store_true", help="also measure the six nodes of configs/one_host.json")
    parser.add_argument("--sites", type=int, default=1200, help="sites of the generated data (default: %(default)s, a million rows)")
    parser.add_argument("--seed", type=int, default=1, help="the seed of the arrivals and cancellations")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the metrics, for `overlay bench compare`")
    arguments = parser.parse_args()
    runs = {arguments.strategy: ("embedded.json", arguments.strategy)}
    if not arguments.alone:
        runs["fifo"] = ("embedded.json", "fifo")
    if arguments.six:
        runs["six nodes"] = ("one_host.json", arguments.strategy)
    with tempfile.TemporaryDirectory(prefix="overlay-fairness-") as directory:
        dataset = generate(arguments.overlay, Path(directory, "generated"), 46, arguments.sites)
        report = {label: measure(arguments, dataset, label, *run) for label, run in runs.items()}
    if arguments.json:
        arguments.json.write_text(json.dumps(report, indent=2))
    if {"fair_queue", "fifo"} <= report.keys() and "equal_10x" in arguments.only:
        # FIFO misses these targets by a wide margin on any machine.
        fair = report["fair_queue"]["equal_10x"]
        for name, fifo, target in indices(report["fifo"]["equal_10x"]):
            if not fifo < min(target, fair[name]):
                sys.exit(f"equal_10x: {name} is {fifo} with fifo and {fair[name]} with fair_queue")


if __name__ == "__main__":
    main()
