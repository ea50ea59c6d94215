#!/usr/bin/env python3
"""Measures one-row writes to a table while another table gets a large UPDATE.

    python3 benches/isolation.py [--overlay PROGRAM]... [--rows 20000000]

A sensor writes one line after the other. Every tenth line has a new field, which flushes the log and changes the schema.
Several programs are measured in turns. With --seconds-max, fails if a write of the last program takes longer.
"""

import argparse
import itertools
import os
import statistics
import sys
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from nodes import Cluster, spread, timed

SENSORS = 1000
MINUTES_PER_INSERT = 1440
# The number of columns in a table is limited, so the sensor moves on to a new one.
LINES_PER_TABLE = 200


def create_large_table(node, rows):
    node.run("sql", "CREATE TABLE large (time TIMESTAMPTZ, sensor INT, value DOUBLE PRECISION, PRIMARY KEY (sensor, time)) WITH (granularity = day)")
    for start in range(0, rows // SENSORS, MINUTES_PER_INSERT):
        minutes = f"generate_series({start}, {min(rows // SENSORS, start + MINUTES_PER_INSERT) - 1}) AS m(minute)"
        values = "to_timestamp(1700000000 + 60 * m.minute), sensor, (7919 * m.minute + 31 * sensor) % 1000 / 10.0"
        node.run("sql", f"INSERT INTO large SELECT {values} FROM {minutes}, generate_series(1, {SENSORS}) AS s(sensor)")
    node.wait_until_loaded()


def write_line(node, number):
    table = f"small{number // LINES_PER_TABLE}"
    line = f"{table},sensor=x n={number}i,field{number // 10}=1i {1700000000 + number}"
    headers = {"Authorization": f"Token {next(node.dir.rglob('cluster.key')).read_text().strip()}"}
    urllib.request.urlopen(urllib.request.Request(f"http://{node.address}/write?precision=s", line.encode(), headers)).close()


def measure(program, rows):
    """Returns the seconds of the UPDATE, and those of each write during it."""
    with Cluster(program=program) as node, ThreadPoolExecutor() as pool:
        create_large_table(node, rows)
        before = node.query("SELECT count(*), round(sum(value) + count(*)) FROM large").split()[-1]
        update = pool.submit(timed, lambda: node.run("sql", "UPDATE large SET value = value + 1", "--timeout", "600"))
        writes = []
        for number in itertools.takewhile(lambda _: not update.done(), itertools.count()):
            writes.append(timed(lambda: write_line(node, number))[0])
            time.sleep(0.02)
        assert node.query("SELECT count(*), round(sum(value)) FROM large").split()[-1] == before
        tables = range((len(writes) - 1) // LINES_PER_TABLE + 1)
        assert sum(node.count(f"small{table}") for table in tables) == len(writes)
        return update.result()[0], writes


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--overlay", type=os.path.abspath, action="append")
    parser.add_argument("--rows", type=int, default=20_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds-max", type=float, default=float("inf"))
    arguments = parser.parse_args()
    results = {program: [] for program in arguments.overlay or ["target/release/overlay"]}
    for _ in range(arguments.rounds):
        for program, rounds in results.items():
            rounds.append(measure(program, arguments.rows))
    for program, rounds in results.items():
        longest = [max(writes) for _, writes in rounds]
        all_writes = [seconds for _, writes in rounds for seconds in writes]
        print(f"{program}: UPDATE of {arguments.rows:,} rows in {spread([seconds for seconds, _ in rounds])} s")
        print(f"  {len(all_writes)} writes; median {statistics.median(all_writes) * 1e3:.1f} ms; longest of a round {spread(longest)} s")
    if max(longest) > arguments.seconds_max:
        sys.exit(f"a write took longer than {arguments.seconds_max} s")


if __name__ == "__main__":
    main()
