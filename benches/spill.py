#!/usr/bin/env python3
"""Runs a sort, a grouping and two windows over far more rows than fit in `memory_bytes_max`, on one node.

    python3 -m pip install -r benches/requirements.txt
    cargo build --release
    python3 benches/spill.py

Checks each result against DuckDB's. Prints the time, the peak size of the spill files, and how far the node's resident
memory rose above its idle size. Requires Linux.
"""

import argparse
import contextlib
import os
import pathlib
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

import duckdb

import analyst
from nodes import Cluster, dataset_config, generate

TEXT = "site_name || agency"
STATEMENTS = {
    "sort": "SELECT * FROM observations ORDER BY concentration, full_aqs_id, parameter, utc LIMIT 10 OFFSET {half}",
    "grouping": "SELECT count(*), sum(n), avg(mean) FROM (SELECT count(aqi) AS n, avg(concentration) AS mean "
    f"FROM observations GROUP BY {TEXT} || parameter, utc) g",
    "lag by partition": f"SELECT count(*), sum(length(previous) * aqi) FROM (SELECT aqi, lag({TEXT}) "
    "OVER (PARTITION BY parameter ORDER BY utc, full_aqs_id) AS previous FROM observations) w",
    "total by partition": f"SELECT sum(length(name)), sum(total) FROM (SELECT max({TEXT}) OVER (PARTITION BY utc) AS name, "
    "sum(aqi) OVER (PARTITION BY utc) AS total FROM observations) w",
}


def spilled_bytes(node):
    total = 0
    for file in node.dir.glob(".overlay/nodes/*/spill/*"):
        with contextlib.suppress(FileNotFoundError):
            total += file.stat().st_size
    return total


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--overlay", type=os.path.abspath, default="target/release/overlay", help="the program (default: %(default)s)")
    parser.add_argument("--days", type=int, default=400, help="days of 28,000 rows (default: %(default)s)")
    parser.add_argument("--memory", default="64MiB", help="memory_bytes_max (default: %(default)s)")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="overlay-spill-") as directory, ThreadPoolExecutor() as pool:
        data = generate(arguments.overlay, pathlib.Path(directory, "generated"), arguments.days, 1500)
        limits = {"memory_bytes_max": arguments.memory, "deadline_s": 600}
        node = Cluster(dataset_config("embedded.json", data, limits=limits), arguments.overlay, directory)
        node.ingest()
        duckdb.execute("SET enable_progress_bar = false")
        duckdb.execute(f"CREATE VIEW observations AS FROM read_parquet('{directory}/cache/**/*.parquet', hive_partitioning = false)")
        [(half,)] = duckdb.sql("SELECT count(*) // 2 FROM observations").fetchall()
        with node:
            node.wait_until_loaded()
            idle = node.resident()
            for name, template in STATEMENTS.items():
                sql, start, disk, memory = template.format(half=half), time.perf_counter(), 0, 0
                result = pool.submit(node.table, sql)
                while not result.done():
                    disk, memory = max(disk, spilled_bytes(node)), max(memory, node.resident() - idle)
                    time.sleep(0.02)
                print(f"{name:20} {time.perf_counter() - start:5.1f} s, {disk >> 20:5,} MiB on disk, {memory >> 20:4,} MiB more memory", flush=True)
                if not analyst.are_equal(result.result(), duckdb.sql(sql).to_arrow_table()):
                    sys.exit(f"{name}: the result differs from DuckDB's\n{result.result()}")


if __name__ == "__main__":
    main()
