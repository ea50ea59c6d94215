#!/usr/bin/env python3
"""Measures how GROUP BY scales with the row count, and checks that a query whose groups exceed memory is rejected.

    cargo build --profile dist
    python3 benches/scale.py --overlay target/dist/overlay

Generates 30 million rows (5 GB in a temporary directory) and loads a quarter, half and all of the days into one node. Each round
uses a different literal. Prints:
- the median and spread of the latency over HTTP, in milliseconds;
- the slope of log time against log rows, which is 1 for linear scaling;
- resident bytes per row. These are read from /proc, so the script requires Linux.
"""

import argparse
import datetime
import json
import math
import os
import pathlib
import re
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.parse

import peers
import protocols

FIRST_DAY = datetime.date(2020, 8, 10)
MEMORY = "256MiB"
# Grouping by the site's ID would be computed one series at a time, in little memory.
MANY_KEYS = "SELECT max(mean) FROM (SELECT avg(concentration) AS mean FROM observations GROUP BY latitude, utc)"


def query(address, sql):
    return protocols.body(f"http://{address}/api/v1/query?format=csv&sql={urllib.parse.quote(sql)}")


def milliseconds(address, sql):
    start = time.perf_counter()
    query(address, sql)
    return (time.perf_counter() - start) * 1e3


def resident(directory):
    """Returns the node's current and peak resident memory in bytes."""
    [pid] = pathlib.Path(directory, "state", "nodes").glob("A*/pid")
    status = pathlib.Path("/proc", pid.read_text().split()[0], "status").read_text()
    return [int(re.search(rf"{name}:\s*(\d+)", status)[1]) << 10 for name in ("VmRSS", "VmHWM")]


def too_many_keys(address, directory):
    print(f"\nby latitude and hour, limited to {MEMORY}; the node uses {resident(directory)[0] >> 20} MiB")
    for _ in range(3):
        try:
            query(address, MANY_KEYS)
            sys.exit("the query succeeded; there are too few groups to exceed the memory limit")
        except urllib.error.HTTPError as response:
            error = json.load(response)["error"]
        print(f"  {error['reason']}: {error['message']}\n    {resident(directory)[1] >> 20} MiB peak")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--overlay", default="target/dist/overlay", help="the overlay program (default: %(default)s)")
    parser.add_argument("--days", type=int, default=1100)
    parser.add_argument("--rounds", type=int, default=7)
    arguments = parser.parse_args()
    binary = os.path.abspath(arguments.overlay)
    statements = {name: sql for name, sql in peers.STATEMENTS.items() if "JOIN" not in sql}
    sizes, medians = [], {name: [] for name in statements}
    with tempfile.TemporaryDirectory(prefix="overlay-scale-") as directory:
        data = f"{directory}/2020-fire"
        subprocess.run([f"{binary}-ingest", "generate", data, "--days", str(arguments.days), "--sites", "1500"], check=True)
        subprocess.run([f"{binary}-ingest", data, "--cache", f"{directory}/cache"], check=True, capture_output=True)
        for days in (arguments.days // 4, arguments.days // 2, arguments.days):
            team = {"from": f"{FIRST_DAY:%Y%m%d}", "to": f"{FIRST_DAY + datetime.timedelta(days - 1):%Y%m%d}"}
            changes = {"teams": {"all": team}, "limits": {"memory_bytes_max": MEMORY}}
            with protocols.overlay(binary, data, "embedded.json", directory, changes) as (address, _):
                rows = int(query(address, "SELECT count(*) FROM observations").split()[-1])
                sizes.append(rows)
                print(f"\n{rows:,} rows, {resident(directory)[0] / rows:.1f} resident bytes per row")
                for name, sql in statements.items():
                    literals = (1 + round_index / 10 for round_index in range(arguments.rounds + 1))
                    _, *ms = (milliseconds(address, sql.format(literal=literal)) for literal in literals)
                    medians[name].append(statistics.median(ms))
                    print(f"  {name:34s} {medians[name][-1]:8.1f} ms   ({min(ms):.1f} to {max(ms):.1f})")
                if days == arguments.days:
                    too_many_keys(address, directory)
    print("\nslopes")
    for name, ms in medians.items():
        slope, _ = statistics.linear_regression([*map(math.log, sizes)], [*map(math.log, ms)])
        print(f"  {name:34s} {slope:8.2f}")


if __name__ == "__main__":
    main()
