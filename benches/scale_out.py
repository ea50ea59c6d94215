#!/usr/bin/env python3
"""Measures the mesh exchange with all nodes on this machine. That shows capacity and overhead, but no speed-up.

    python3 -m pip install tpchgen-cli pyarrow duckdb==1.1.3 datafusion==55.0.0
    cargo build --release
    python3 benches/scale_out.py tpch DIR    # TPC-H on six nodes, beside DataFusion and DuckDB on the same files
    python3 benches/scale_out.py join DIR    # a join on 1, 2, 4 and 6 nodes, and how soon cancelling it frees them

DIR keeps the files and the imported tables for the next run. Every result is compared with DuckDB's. Requires Linux.
"""

import argparse
import os
import re
import signal
import statistics
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

import datafusion
import duckdb

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "tests"))
import tpch  # noqa: E402

JOIN = "SELECT count(*), sum(a.v - b.w) FROM pairs a JOIN pairs b ON a.id = b.other"


def timed(work):
    start = time.perf_counter()
    return work(), time.perf_counter() - start


def star(nodes, exchange, **limits):
    """Returns the configuration of a Leader and its workers, which all store one replica of their partitions."""
    names = "ABCDEF"[:nodes]
    common = {"team": "all", "host": "127.0.0.1", "port": 0, "holds_data": True}
    processes = {name: {"id": name, "role": "worker", "neighbors": ["A"], **common} for name in names}
    processes["A"].update(role="leader", neighbors=list(names[1:]))
    return tpch.configuration("embedded.json", exchange) | {"processes": processes, "replicas": 1, "limits": {"deadline_s": 600, **limits}}


def metric(directory, name):
    """Returns a metric of every node."""
    addresses = [file.read_text().strip() for file in sorted(directory.glob("state/nodes/*/address"))]
    pages = [urllib.request.urlopen(f"http://{address}/metrics").read().decode() for address in addresses]
    return [float(re.search(rf"^overlay_{name}\S* (\S+)", page, re.M)[1]) for page in pages]


def load(run, directory, files):
    """Imports the files once, and waits until the nodes have loaded them."""
    for file in files:
        if not (marker := directory / f"{file.stem}.imported").exists():
            run("import", file, "--replace")
            marker.touch()
    before = None
    while before != (before := metric(directory, "data_bytes_held")):
        time.sleep(10)


def peak_resident_mib(directory):
    statuses = [Path("/proc", file.read_text().split()[0], "status").read_text() for file in sorted(directory.glob("state/nodes/*/pid"))]
    return [int(re.search(r"VmHWM:\s*(\d+)", status)[1]) >> 10 for status in statuses]


def run_tpch(arguments):
    files, directory = tpch.generate(arguments.directory, arguments.scale, "parquet"), arguments.directory / "six"
    duck, fusion = duckdb.connect(), datafusion.SessionContext()
    duck.execute("SET enable_progress_bar = false")
    for table, path in files.items():
        duck.execute(f"CREATE VIEW {table} AS FROM '{path}'")
        fusion.register_parquet(table, path)
    config, medians = star(6, arguments.exchange, data_bytes_max="1GiB", memory_bytes_max="2GiB"), []
    with tpch.cluster(arguments.overlay, config, directory) as run:
        load(run, directory, files.values())
        print("seconds, median (range): Overlay, DataFusion, DuckDB")
        for number, sql in tpch.queries(duck):
            engines = [lambda: tpch.query(run, sql), lambda: fusion.sql(sql).collect(), lambda: duck.execute(sql).fetchall()]
            rounds = [[timed(engine) for engine in engines] for _ in range(arguments.rounds)]
            for (ours, _), _, (expected, _) in rounds:
                if problem := tpch.difference(ours, expected):
                    sys.exit(f"Q{number}: {problem}")
            times = [[seconds for _, seconds in results] for results in zip(*rounds)]
            medians.append([statistics.median(seconds) for seconds in times])
            cells = [f"{statistics.median(seconds):6.2f} ({min(seconds):.2f}-{max(seconds):.2f})" for seconds in times]
            print(f"Q{number:<2} {tpch.exchange(run, sql):.4}", *cells, flush=True)
        print("geometric mean", *(f"{statistics.geometric_mean(column):6.2f}" for column in zip(*medians)))
        print("peak resident MiB", peak_resident_mib(directory))


def run_join(arguments):
    file = arguments.directory / "pairs.parquet"
    rows = "SELECT i * 7919 AS id, (i * 31 % 12000000) * 7919 AS other, i % 1000 AS v, i % 777 AS w FROM range(12000000) t(i)"
    duckdb.execute(f"SET enable_progress_bar = false; COPY ({rows}) TO '{file}'; CREATE VIEW pairs AS FROM '{file}'")
    for nodes in (1, 2, 4, 6):
        directory = arguments.directory / f"join{nodes}"
        with tpch.cluster(arguments.overlay, star(nodes, arguments.exchange, memory_bytes_max="256MiB"), directory) as run:
            load(run, directory, [file])
            try:
                result, seconds = timed(lambda: tpch.query(run, JOIN))
            except RuntimeError as error:
                print(f"{nodes} nodes: {error}peak resident MiB {peak_resident_mib(directory)}")
                continue
            if problem := tpch.difference(result, duckdb.sql(JOIN).fetchall()):
                sys.exit(problem)
            print(f"{nodes} nodes: correct in {seconds:.1f} s; peak resident MiB {peak_resident_mib(directory)}")
            print(tpch.query(run, f"EXPLAIN ANALYZE {JOIN}")["plan"][-2])
            delays = [cancel(arguments.overlay, directory, seconds * tenths / 10) for tenths in range(1, 6)]
            print("released after cancellation, in ms:", *(round(delay * 1000) for delay in delays), flush=True)


def cancel(overlay, directory, delay):
    """Interrupts the join, and returns the time until no node has a session or a task. Sessions own all memory."""
    client = subprocess.Popen([overlay, "sql", "--config", "overlay.json", JOIN], cwd=directory, stderr=subprocess.DEVNULL)
    time.sleep(delay)
    assert all(metric(directory, "scans_running")), "the join must be running on every node"
    client.send_signal(signal.SIGINT)
    start = time.perf_counter()
    while any(metric(directory, "scans_running") + metric(directory, "plan_tasks")):
        assert time.perf_counter() - start < 30, "the nodes were not released"
    elapsed = time.perf_counter() - start
    client.wait()
    return elapsed


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("benchmark", choices=["tpch", "join"])
    parser.add_argument("directory", type=lambda text: Path(text).resolve())
    parser.add_argument("--overlay", type=os.path.abspath, default="target/release/overlay", help="the program (default: %(default)s)")
    parser.add_argument("--exchange", choices=["auto", "tree", "mesh"], default="auto")
    parser.add_argument("--scale", default="10", help="the TPC-H scale factor (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each TPC-H query (default: %(default)s)")
    arguments = parser.parse_args()
    arguments.directory.mkdir(parents=True, exist_ok=True)
    (run_tpch if arguments.benchmark == "tpch" else run_join)(arguments)


if __name__ == "__main__":
    main()
