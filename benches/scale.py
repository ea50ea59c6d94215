#!/usr/bin/env python3
"""Measures how queries scale from 100 million to a billion rows on one node.

    python3 -m pip install -r benches/requirements.txt
    cargo build --release
    python3 benches/scale.py

Generates and imports six columns of the disk metrics in `analyst.py`, in slices of 100 million rows. Only one slice exists outside
the node at a time. After the first and the last slice, it runs each query with new literals and checks the results against DuckDB's
on the slices. Prints the median and range in milliseconds, and the node's peak memory. Requires Linux.
"""

import argparse
import os
import statistics
import sys

import duckdb

import analyst
import importing
from nodes import spread, timed

# 87 whole days.
SLICE_ROWS = 87 * 288 * 4000
DAY = "ts >= '2024-02-01 00:00Z' AND ts < '2024-02-02 00:00Z'"
# Each query has one key, followed by counts and sums, so the results for slices can be added.
QUERIES = {
    "full: count a range": "SELECT 1, count(*) FROM disks WHERE busy BETWEEN {literal} AND 40",
    "full: by team": "SELECT team, count(*), sum(busy) FROM disks WHERE queue > {literal} GROUP BY 1",
    "full: by hour": "SELECT extract(hour FROM ts), sum(queue) FROM disks WHERE busy > {literal} GROUP BY 1",
    "pruned: one day by host": f"SELECT host, sum(busy) FROM disks WHERE {DAY} AND queue > {{literal}} GROUP BY 1",
    "pruned: one host and day": f"SELECT device, count(*) FROM disks WHERE {DAY} AND host = 'host-000{{literal}}' GROUP BY 1",
}


def measure(node, database, rounds):
    """Returns the median milliseconds of each query."""
    medians = {}
    for index, (name, template) in enumerate(QUERIES.items()):
        run = lambda literal: timed(lambda: node.table(template.format(literal=literal)))
        (_, result), *runs = map(run, range(rounds + 1))
        key, *totals = database.table(f"slices_{index}").columns
        sums = ", ".join(f'sum("{total}")::DOUBLE' for total in totals)
        if not analyst.are_equal(result, database.sql(f'SELECT "{key}", {sums} FROM slices_{index} GROUP BY 1').to_arrow_table()):
            sys.exit(f"{name}: the result differs from DuckDB's\n{result}")
        ms = [seconds * 1e3 for seconds, _ in runs]
        medians[name] = statistics.median(ms)
        print(f"  {name:26} {spread(ms)} ms", flush=True)
    return medians


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--overlay", type=os.path.abspath, default="target/release/overlay", help="the program (default: %(default)s)")
    parser.add_argument("--slices", type=int, default=10)
    parser.add_argument("--rounds", type=int, default=5, choices=range(1, 10))
    arguments = parser.parse_args()
    database, medians = duckdb.connect(config={"threads": analyst.THREADS}), []
    database.execute("SET TimeZone = 'UTC'; SET enable_progress_bar = false")
    with importing.new_node(arguments.overlay) as node:
        file = f"{node.dir}/disks.parquet"
        for number in range(arguments.slices):
            rows = analyst.metrics_rows(number * SLICE_ROWS, SLICE_ROWS)
            database.execute(f"COPY (SELECT ts, host, device, team, busy, queue FROM ({rows})) TO '{file}'")
            for index, template in enumerate(QUERIES.values()):
                query = template.format(literal=0).replace("FROM disks", f"FROM '{file}'")
                database.execute(f"INSERT INTO slices_{index} {query}" if number else f"CREATE TABLE slices_{index} AS {query}")
            seconds, _ = timed(lambda: node.run("import", file))
            print(f"{node.count('disks'):,} rows after an import of {seconds:.0f} s", flush=True)
            if number in (0, arguments.slices - 1):
                node.wait_until_loaded()
                medians.append(measure(node, database, arguments.rounds))
        print(f"\nat most {node.resident('VmHWM') >> 20:,} MiB resident; times grew by these factors:")
    for name in QUERIES:
        print(f"  {name:26} {medians[-1][name] / medians[0][name]:.1f}")


if __name__ == "__main__":
    main()
