#!/usr/bin/env python3
"""Measures years of checked values and plain aggregates on a network of two-channel sensors.

    python3 -m pip install -r benches/requirements.txt
    cargo build --release
    python3 benches/checked.py --directory DIR
    python3 benches/checked.py --directory DIR --sections views small --only ranking
    python3 benches/checked.py --directory DIR --sections restart --previous PATH

Sections:
- views: `air_checked` and `air_daily` against the faster of two forms in which DuckDB computes them from the readings.
  The `exact` form has the same result. The `basic` form checks only completeness and the channels, and is not compared.
  Only Overlay compares neighbours. It is timed with them, and its result is verified without them.
- neighbours: those views with the verdicts of neighbours and a fit for each day, against the same node without both.
- restart: with --previous, one site's week and year with 512 MiB against that build. The node is restarted for each sample,
  and all results are compared. Ours runs on a copy of that build's state, and gets no statement before the samples. The previous
  build gets one, because its first statement refines the summaries.
- plain: aggregates of the readings against the faster of DuckDB and ClickHouse, without rollups.
- small: both kinds with 512 MiB against ample memory, in a cgroup if one can be created. The node is restarted for each
  statement. The page cache is not dropped.
- history: the present state, the sites and their health, with five years of readings against one month.
- previous: with --previous, the views and plain aggregates against that build.
- cost: the disk space of summaries and, with --previous, the speed of imports and writes.

Method:
- `checked_workload.py` has the readings and the statements: 50 million rows at the default size.
- Overlay is one node without a result cache, queried over HTTP for Arrow while the sensors keep writing. The peers run in
  process with two threads, on their own tables, sorted by sensor and time. Their statements end before the live rows.
- The systems take turns, and each round has other dates and sites. Round 0 is a warm-up, whose results are compared.
- Times are medians in milliseconds, with the minimum and maximum. A speedup is the other time divided by the first.
- DIR keeps the readings, the peers' tables, the nodes' state and the options of the network. Delete a part to rebuild it.
- The exit code is 1 if a statement fails or a result differs. Requires Linux.
"""

import argparse
import bisect
import contextlib
import http.client
import json
import os
import re
import shutil
import statistics
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import duckdb
import pyarrow.ipc

from analyst import THREADS, are_equal
from checked_workload import DAY_S, DECLARE, PLAIN, PRESENT, RECENT, VIEWS, WITHOUT_NEIGHBOURS, Network
from nodes import Cluster, spread, timed

# Importing `nodes` has added `tests/` to the path.
import influx
from launcher import memory_cgroup

SECTIONS = ["views", "neighbours", "restart", "plain", "small", "history", "previous", "cost"]
PREVIOUS = "the previous build"
SMALL_MIB = 512
MONTH_DAYS = 30
REQUEST_LINES = 5000
#: Background work begins a few seconds after a change, so a node has settled only if it is idle for this long.
IDLE_S = 6
#: `Cluster.query` exits if a statement is rejected. The other errors mean that it was aborted, or that the node died.
FAILURES = (SystemExit, OSError, http.client.HTTPException)


class Node(Cluster):
    """One node with the table `air`."""

    def __init__(self, program, directory=None, **options):
        super().__init__(None, program, directory, timeout=None, **options)

    def import_readings(self, file):
        self.run("import", file, "--table", "air", "--key", "sensor,time")
        self.run(*DECLARE.split())

    def write(self, lines):
        headers = {"Authorization": f"Token {(self.dir / '.overlay/cluster.key').read_text().strip()}"}
        url = f"http://{self.address}/write?db={influx.DATABASE}&precision=s"
        for first in range(0, len(lines), REQUEST_LINES):
            status, response = influx.post(url, "\n".join(lines[first : first + REQUEST_LINES]).encode(), headers)
            if status != 204:
                sys.exit(f"a write failed: {status} {response}")

    def wait_until_settled(self):
        """Waits until compaction has ended and the node uses less than 5% of a core."""
        while True:
            self.wait_until_compacted()
            before = self.cpu_s()
            time.sleep(IDLE_S)
            if self.cpu_s() - before < 0.05 * IDLE_S:
                return

    @contextlib.contextmanager
    def live(self, network, settle=True):
        """Runs the node, writes the readings that it has missed, and then writes each reading when it is due."""
        marker = self.dir / "written_until"
        times, lines = network.lines(int(marker.read_text()), int(time.time()) + DAY_S // 4)
        stop = threading.Event()

        def write_due():
            now_s = int(time.time())
            due = bisect.bisect_left(times, now_s)
            self.write(lines[:due])
            del times[:due], lines[:due]
            marker.write_text(str(now_s))

        def keep_writing():
            while not stop.wait(1):
                write_due()

        with self, ThreadPoolExecutor() as pool:
            write_due()
            if settle:
                self.wait_until_settled()
            writer = pool.submit(keep_writing)
            try:
                yield self
            finally:
                stop.set()
            writer.result()


class Data:
    """The files of a network. Each is built when it is first needed."""

    def __init__(self, directory, arguments):
        self.directory = directory
        self.program = arguments.overlay
        self.import_memory = arguments.import_memory
        file = directory / "network.json"
        if not file.exists():
            options = {name: getattr(arguments, name) for name in ("sensors", "days", "india")}
            file.write_text(json.dumps(options | {"end_s": int(time.time())}))
        self.network = Network(**json.loads(file.read_text()))

    def keep(self, name, build):
        """Returns the subdirectory `name`, which `build` fills unless an earlier run has completed it."""
        path = self.directory / name
        if not (path / "complete").exists():
            shutil.rmtree(path, ignore_errors=True)
            path.mkdir()
            seconds, _ = timed(lambda: build(path))
            (path / "complete").touch()
            print(f"Built {name} in {seconds:.0f} s", flush=True)
        return path

    def parquet(self, days):
        return self.keep_parquet(f"parquet-{days}", self.network.history(days))

    def keep_parquet(self, name, rows):
        def build(path):
            duckdb.sql(f"COPY (SELECT * REPLACE (to_timestamp(time) AS time) FROM ({rows})) TO '{path}/air.parquet'")

        return self.keep(name, build) / "air.parquet"

    def node(self, days, previous=None, **options):
        """Returns a node with `days` of readings. The program `previous` gets a state of its own."""
        program = previous or self.program
        name = "previous" if previous else "node"

        def build(path):
            with Node(program, path, OVERLAY_MEMORY=self.import_memory) as node:
                node.import_readings(self.parquet(days))
                for sql in self.network.rules("TIMESTAMPTZ"):
                    node.run("sql", sql)
                node.wait_until_settled()
            (path / "written_until").write_text(str(self.network.end_s))

        return Node(program, self.keep(f"{name}-{days}", build), **options)

    def open_duckdb(self, stack):
        """Stores times without a zone, for which DuckDB's date functions are faster."""

        def build(path):
            with duckdb.connect(path / "peer.duckdb") as database:
                for sensor in range(self.network.sensors):
                    rows = self.network.history(self.network.days, sensor)
                    command = "INSERT INTO air" if sensor else "CREATE TABLE air AS"
                    database.execute(f"{command} SELECT * REPLACE (epoch_ms(time * 1000) AS time) FROM ({rows})")
                database.execute(";".join(self.network.rules("TIMESTAMP")))

        database = stack.enter_context(duckdb.connect(self.keep("duckdb", build) / "peer.duckdb", read_only=True))
        database.execute(f"SET threads = {THREADS}; SET enable_progress_bar = false")
        return lambda sql: database.sql(sql).to_arrow_table()

    def open_clickhouse(self, stack):
        from chdb.session import Session

        def build(path):
            with Session(str(path)) as session:
                columns = "time DateTime('UTC'), sensor LowCardinality(String), pm25_a Float64, pm25_b Float64, humidity Float64"
                session.query(f"CREATE TABLE air ({columns}) ENGINE = MergeTree ORDER BY (sensor, time)")
                session.query(f"INSERT INTO air SELECT time, sensor, pm25_a, pm25_b, humidity FROM file('{self.parquet(self.network.days)}')")
                # Otherwise, background merges would compete with the queries.
                session.query("OPTIMIZE TABLE air FINAL")

        session = stack.enter_context(Session(str(self.keep("clickhouse", build))))
        session.query(f"SET max_threads = {THREADS}, output_format_arrow_compression_method = 'none'")
        return lambda sql: pyarrow.ipc.open_stream(session.query(sql, "ArrowStream").bytes()).read_all()


class Benchmark:
    """Runs the sections, and records their failures."""

    def __init__(self, data, arguments):
        self.data = data
        self.network = data.network
        self.arguments = arguments
        self.failures = []
        #: Overlay's times and first result with ample memory, by statement.
        self.ample = {}

    def select(self, statements):
        return [name for name in statements if re.search(self.arguments.only, name)]

    def measure(self, name, systems):
        """Returns each system's milliseconds in all rounds, and its result in round 0."""
        times = {system: [] for system in systems}
        results = {}
        for number in range(self.arguments.rounds + 1):
            for system, run in systems.items():
                sql = self.network.statement(name, system, number, self.arguments.seed)
                if self.arguments.verbose and number == 0:
                    print(f"-- {system}\n{sql}")
                seconds, result = timed(lambda: run(sql))
                times[system].append(seconds * 1e3)
                results.setdefault(system, result)
        return times, results

    def check(self, name, result, expected):
        if not result.num_rows or not are_equal(result, expected):
            self.failures.append(f"{name}: the results are empty or differ ({result.num_rows} and {expected.num_rows} rows)")

    def compare(self, title, statements, systems):
        """Prints the speedups of the first system over the fastest of the others."""
        print_header(title, systems)
        speedups = {}
        for name in self.select(statements):
            times, results = self.measure(name, systems)
            speedups[name] = print_times(name, [values[1:] for values in times.values()])
            if "Overlay" in systems:
                result = results.pop("Overlay")
                self.ample[name] = times["Overlay"], result
                if name in VIEWS:
                    result = systems["Overlay"](self.network.statement(name, WITHOUT_NEIGHBOURS, 0, self.arguments.seed))
                results.pop("DuckDB, basic", None)
                for peer, expected in results.items():
                    self.check(f"{name}, {peer}", result, expected)
        print_summary("Speedup", speedups)

    def run_ample(self, sections):
        """Runs the sections `views` and `plain`, and measures the baseline of `small`."""
        with contextlib.ExitStack() as stack:
            peers = {}
            if sections & {"views", "plain"}:
                peers["DuckDB"] = self.data.open_duckdb(stack)
            if "plain" in sections:
                peers["ClickHouse"] = self.data.open_clickhouse(stack)
            node = stack.enter_context(self.data.node(self.network.days).live(self.network))
            overlay = {"Overlay": node.table}
            if "views" in sections:
                self.compare("Views", VIEWS, overlay | {f"DuckDB, {form}": peers["DuckDB"] for form in self.arguments.duckdb})
            if "plain" in sections:
                self.compare("Plain aggregates", PLAIN, overlay | peers)
            for name in self.select(VIEWS | PLAIN):
                if "small" in sections and name not in self.ample:
                    times, results = self.measure(name, overlay)
                    self.ample[name] = times["Overlay"], results["Overlay"]

    def run_small(self):
        first = {}
        later = {}
        with memory_cgroup(SMALL_MIB << 20) as cgroup:
            node = self.data.node(self.network.days, cgroup=cgroup, OVERLAY_MEMORY=f"{SMALL_MIB}MiB")
            print_header(f"{SMALL_MIB} MiB, {'in' if cgroup else 'without'} a cgroup", ["later runs", "ample memory"])
            for name, (ample, expected) in self.ample.items():
                try:
                    with node.live(self.network, settle=False):
                        times, results = self.measure(name, {"Overlay": node.table})
                        peak_mib = node.resident("VmHWM") >> 20
                except FAILURES as error:
                    self.failures.append(f"{name}, {SMALL_MIB} MiB: {error}")
                    print_row(name, ["failed"])
                    continue
                self.check(f"{name}, {SMALL_MIB} MiB", results["Overlay"], expected)
                first_ms, *later_ms = times["Overlay"]
                first[name] = statistics.median(ample[1:]) / first_ms
                note = f"  first run {first_ms:.0f} ms, {first[name]:.2f}x; peak {peak_mib} MiB"
                later[name] = print_times(name, [later_ms, ample[1:]], note)
        print_summary("First runs", first)
        print_summary("Later runs", later)

    def run_neighbours(self):
        names = self.select(VIEWS | RECENT)
        speedups = {}
        with self.data.node(self.network.days).live(self.network) as node:
            baseline = {name: self.measure(name, {WITHOUT_NEIGHBOURS: node.table})[0][WITHOUT_NEIGHBOURS] for name in names}
            try:
                for sql in self.network.network_fits():
                    node.run("sql", sql)
                print_header("Neighbours", ["neighbours and fits", "neither"])
                for name in names:
                    times, _ = self.measure(name, {"Overlay": node.table})
                    first_ms, *later_ms = times["Overlay"]
                    speedups[name] = print_times(name, [later_ms, baseline[name][1:]], f"  first run {first_ms:.0f} ms")
            finally:
                node.run("sql", "DELETE FROM air_calibrations WHERE site_id IS NULL")
        print_summary("Speedup", speedups)

    def run_restart(self):
        with memory_cgroup(SMALL_MIB << 20) as cgroup:
            options = {"cgroup": cgroup, "OVERLAY_MEMORY": f"{SMALL_MIB}MiB"}
            previous = self.data.node(self.network.days, self.arguments.previous, **options)
            copy = self.data.keep("upgraded", lambda path: shutil.copytree(previous.dir, path, dirs_exist_ok=True))
            nodes = {"Overlay": Node(self.arguments.overlay, copy, **options), PREVIOUS: previous}
            with nodes["Overlay"] as ours:
                ours.wait_until_settled()
            with previous:
                previous.table(self.network.statement("one site's year", PREVIOUS, 0, self.arguments.seed))
                previous.wait_until_settled()
            print_header(f"First after a restart, {'in' if cgroup else 'no'} cgroup", nodes)
            for name in self.select(["one site's week", "one site's year"]):
                times = {system: [] for system in nodes}
                cpu_times = {system: [] for system in nodes}
                for number in range(self.arguments.rounds):
                    sql = self.network.statement(name, "Overlay", number, self.arguments.seed)
                    results = []
                    for system, node in nodes.items():
                        with node.live(self.network, settle=False):
                            before_s = node.cpu_s()
                            seconds, result = timed(lambda: node.table(sql))
                            cpu_times[system].append((node.cpu_s() - before_s) * 1e3)
                        times[system].append(seconds * 1e3)
                        results.append(result)
                    self.check(f"{name}, {PREVIOUS}, round {number}", *results)
                print_times(name, times.values())
                print_times("  the node's CPU time", cpu_times.values())

    def run_history(self):
        nodes = {f"{days} days": self.data.node(days) for days in (self.arguments.history_days, MONTH_DAYS)}
        with contextlib.ExitStack() as stack:
            self.compare("History", PRESENT, {name: stack.enter_context(node.live(self.network)).table for name, node in nodes.items()})

    def run_previous(self):
        ours = self.data.node(self.network.days)
        previous = self.data.node(self.network.days, self.arguments.previous)
        speedups = {}
        with ours.live(self.network), previous.live(self.network):
            systems = {"Overlay": ours.table, PREVIOUS: previous.table}
            print_header("Builds", systems)
            for name in self.select(VIEWS | PLAIN):
                times, results = self.measure(name, systems)
                speedups[name] = print_times(name, [values[1:] for values in times.values()])
                self.check(f"{name}, {PREVIOUS}", *results.values())
        print_summary("Speedup", speedups)

    def run_cost(self):
        with self.data.node(self.network.days) as node:
            node.wait_until_settled()
        summaries = [file.stat().st_size for file in node.dir.rglob("*.summary")]
        partitions = [file.stat().st_size for file in node.dir.rglob("*.parquet")]
        print(f"\n{len(partitions)} Parquet files, including replaced ones that await deletion: {sum(partitions) / 1e6:.1f} MB")
        print(f"{len(summaries)} summaries: {sum(summaries) / 1e6:.1f} MB, {sum(summaries) / sum(partitions):.1%} more")
        if not self.arguments.previous:
            return
        week_start_s = self.network.start_s(7)
        file = self.data.keep_parquet("parquet-cost", self.network.readings(week_start_s - MONTH_DAYS * DAY_S, week_start_s))
        _, lines = self.network.lines(week_start_s, self.network.start_s(0))
        times = {task: ([], []) for task in ("importing a month", "writing a week", "the node's CPU time until idle")}
        for _ in range(self.arguments.rounds):
            for index, program in enumerate([self.arguments.overlay, self.arguments.previous]):
                with Node(program) as node:
                    import_s, _ = timed(lambda: node.import_readings(file))
                    write_s, _ = timed(lambda: node.write(lines))
                    node.wait_until_settled()
                    for task, seconds in zip(times, [import_s, write_s, node.cpu_s()]):
                        times[task][index].append(seconds * 1e3)
        print_header("Cost", ["Overlay", PREVIOUS])
        for task, values in times.items():
            print_times(task, values)


def print_header(title, systems):
    print()
    print_row(title, systems)


def print_row(name, cells, note=""):
    print(f"{name:36}{''.join(f'{cell:>32}' for cell in cells)}{note}", flush=True)


def print_times(name, times, note=""):
    """Prints a list of times for each system, and returns the speedup of the first over the fastest of the others."""
    first, *others = map(statistics.median, times)
    speedup = min(others) / first
    print_row(name, map(spread, times), f"{speedup:8.2f}x{note}")
    return speedup


def print_summary(title, speedups):
    if speedups:
        worst = min(speedups, key=speedups.get)
        print(f"{title}: geometric mean {statistics.geometric_mean(speedups.values()):.2f}x, worst {speedups[worst]:.2f}x ({worst})")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--overlay", default="target/release/overlay")
    parser.add_argument("--previous", metavar="PATH", help="another build, for the sections `restart`, `previous` and `cost`")
    parser.add_argument("--directory", type=Path, help="keeps all data for later runs [default: a temporary one]")
    parser.add_argument("--sections", nargs="+", choices=SECTIONS, default=SECTIONS)
    parser.add_argument("--duckdb", nargs="+", choices=["exact", "basic"], default=["exact", "basic"], help="its forms of the views")
    parser.add_argument("--only", default="", metavar="REGEX", help="run only the statements whose names match")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seed", type=int, default=1, help="selects the sites of the statements")
    parser.add_argument("--verbose", action="store_true", help="print the statements")
    parser.add_argument("--history-days", type=int, default=1826)
    network = parser.add_argument_group("the network, unless the directory has one")
    network.add_argument("--sensors", type=int, default=100)
    network.add_argument("--days", type=int, default=730)
    network.add_argument("--import-memory", default="1TiB", help="the memory during the import, which sizes the partitions")
    network.add_argument("--india", action="store_true", help="use a time zone with half hours instead of Oregon's")
    arguments = parser.parse_args()
    sections = set(arguments.sections)
    # `are_equal` reads DuckDB's times as local ones.
    os.environ["TZ"] = "UTC"
    time.tzset()
    duckdb.sql("SET enable_progress_bar = false")
    with tempfile.TemporaryDirectory() as temporary:
        directory = Path(arguments.directory or temporary).resolve()
        directory.mkdir(parents=True, exist_ok=True)
        benchmark = Benchmark(Data(directory, arguments), arguments)
        print(f"{benchmark.network}; seed {arguments.seed}", flush=True)
        if sections & {"views", "plain", "small"}:
            benchmark.run_ample(sections)
        if "small" in sections:
            benchmark.run_small()
        if "neighbours" in sections:
            benchmark.run_neighbours()
        if "restart" in sections and arguments.previous:
            benchmark.run_restart()
        if "history" in sections:
            benchmark.run_history()
        if "previous" in sections and arguments.previous:
            benchmark.run_previous()
        if "cost" in sections:
            benchmark.run_cost()
    for failure in benchmark.failures:
        print(f"FAILED {failure}")
    return 1 if benchmark.failures else 0


if __name__ == "__main__":
    sys.exit(main())
