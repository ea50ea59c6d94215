#!/usr/bin/env python3
"""Whether groupings grow as the rows do, and what becomes of one with more groups than there is memory.

    cargo build --profile dist
    python3 benches/scale.py --overlay target/dist/overlay

Generates 30 million rows (5 GB in a temporary folder), and has one node hold a quarter, a half and all of their days. Printed: medians
in milliseconds over HTTP with their spread, each round with another literal; the slope of log time over log rows, which is 1 where time
grows as they do; resident bytes a row. Linux only, for these.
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
MANY_KEYS = "SELECT max(mean) FROM (SELECT avg(concentration) AS mean FROM observations GROUP BY full_aqs_id, utc)"


def ask(address, sql):
    return protocols.body(f"http://{address}/api/v1/query?format=csv&sql={urllib.parse.quote(sql)}")


def milliseconds(address, sql):
    start = time.perf_counter()
    ask(address, sql)
    return (time.perf_counter() - start) * 1e3


def resident(folder):
    """Bytes of the node: now, and the most so far."""
    [pid] = pathlib.Path(folder, "state", "nodes").glob("A*/pid")
    status = pathlib.Path("/proc", pid.read_text().split()[0], "status").read_text()
    return [int(re.search(rf"{name}:\s*(\d+)", status)[1]) << 10 for name in ("VmRSS", "VmHWM")]


def too_many_keys(address, folder):
    print(f"\nby site and hour, within {MEMORY}; the node has {resident(folder)[0] >> 20} MiB")
    for _ in range(3):
        try:
            ask(address, MANY_KEYS)
            sys.exit("it was answered: these are too few keys")
        except urllib.error.HTTPError as refusal:
            error = json.load(refusal)["error"]
        print(f"  {error['reason']}: {error['message']}\n    {resident(folder)[1] >> 20} MiB at the most")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--overlay", default="target/dist/overlay", help="our program (default: %(default)s)")
    parser.add_argument("--days", type=int, default=1100)
    parser.add_argument("--rounds", type=int, default=7)
    arguments = parser.parse_args()
    binary = os.path.abspath(arguments.overlay)
    statements = {name: sql for name, sql in peers.STATEMENTS.items() if "JOIN" not in sql}
    sizes, medians = [], {name: [] for name in statements}
    with tempfile.TemporaryDirectory(prefix="overlay-scale-") as folder:
        data = f"{folder}/2020-fire"
        subprocess.run([f"{binary}-ingest", "generate", data, "--days", str(arguments.days), "--sites", "1500"], check=True)
        subprocess.run([f"{binary}-ingest", data, "--cache", f"{folder}/cache"], check=True, capture_output=True)
        for days in (arguments.days // 4, arguments.days // 2, arguments.days):
            team = {"from": f"{FIRST_DAY:%Y%m%d}", "to": f"{FIRST_DAY + datetime.timedelta(days - 1):%Y%m%d}"}
            changes = {"teams": {"all": team}, "limits": {"memory_bytes_max": MEMORY}}
            with protocols.overlay(binary, data, "embedded.json", folder, changes) as (address, _):
                rows = int(ask(address, "SELECT count(*) FROM observations").split()[-1])
                sizes.append(rows)
                print(f"\n{rows:,} rows, {resident(folder)[0] / rows:.1f} resident bytes a row")
                for name, sql in statements.items():
                    literals = (1 + turn / 10 for turn in range(arguments.rounds + 1))
                    _, *ms = (milliseconds(address, sql.format(literal=literal)) for literal in literals)
                    medians[name].append(statistics.median(ms))
                    print(f"  {name:34s} {medians[name][-1]:8.1f} ms   ({min(ms):.1f} to {max(ms):.1f})")
                if days == arguments.days:
                    too_many_keys(address, folder)
    print("\nslopes")
    for name, ms in medians.items():
        slope, _ = statistics.linear_regression([*map(math.log, sizes)], [*map(math.log, ms)])
        print(f"  {name:34s} {slope:8.2f}")


if __name__ == "__main__":
    main()
