#!/usr/bin/env python3
"""Measures what open consoles cost the Leader: its CPU time, and the latency of small queries. Requires Linux and curl.

    cargo build --release
    python3 benches/consoles.py

The cluster is that of `overlay demo --keep`. A console is a reader of the event stream, which is all that an open Cluster page requests.
Rounds alternate between no consoles and many.
"""

import argparse
import contextlib
import json
import os
import pathlib
import re
import statistics
import subprocess
import tempfile
import time
import urllib.parse

from nodes import Cluster, body, spread

CONSOLES = 30
IDLE_SECONDS = 5
QUERIES = 1500


@contextlib.contextmanager
def cluster(program):
    """Starts six nodes, and yields the Leader's URL."""
    with tempfile.TemporaryDirectory() as directory:
        launcher = Cluster(program=program, directory=directory, TMPDIR=directory)
        output = launcher.run("demo", "--keep")
        try:
            yield re.search(r"http://[^/]+", output)[0]
        finally:
            [config] = launcher.dir.glob("*/overlay.json")
            launcher.call("--config", config, "down")


@contextlib.contextmanager
def consoles(url, count):
    readers = [subprocess.Popen(["curl", "--silent", "--fail", "--noproxy", "*", f"{url}/api/v1/events"], stdout=subprocess.DEVNULL) for _ in range(count)]
    try:
        time.sleep(1)
        yield
        assert all(reader.poll() is None for reader in readers), "a stream ended"
    finally:
        for reader in readers:
            reader.kill()
            reader.wait()


def cpu_percent(pid):
    seconds = lambda: sum(int(path.read_text().split()[0]) for path in pathlib.Path(f"/proc/{pid}/task").glob("*/schedstat")) / 1e9
    before = seconds()
    time.sleep(IDLE_SECONDS)
    return 100 * (seconds() - before) / IDLE_SECONDS


def p99_ms(url):
    latencies = []
    for index in range(QUERIES):
        sql = f"SELECT count(*) FROM observations WHERE utc < '2020-08-11' AND concentration > {index / 100}"
        start = time.perf_counter()
        body(f"{url}/api/v1/query?sql={urllib.parse.quote(sql)}")
        latencies.append(1e3 * (time.perf_counter() - start))
    return statistics.quantiles(latencies, n=100)[-1]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--overlay", type=os.path.abspath, default="target/release/overlay", help="the program (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=7)
    arguments = parser.parse_args()
    cpu, latency = {0: [], CONSOLES: []}, {0: [], CONSOLES: []}
    with cluster(arguments.overlay) as url:
        pid = json.loads(body(f"{url}/api/v1/status"))["pid"]
        # Fill the log of queries, so that snapshots have their full size.
        p99_ms(url)
        for round_index in range(arguments.rounds):
            for count in sorted(cpu, reverse=round_index % 2 == 1):
                with consoles(url, count):
                    cpu[count].append(cpu_percent(pid))
                    latency[count].append(p99_ms(url))
    for count in cpu:
        print(f"{count:2} consoles: the idle Leader uses {spread(cpu[count])} % of a core; small-query p99 is {spread(latency[count])} ms")
    print(f"p99 ratio {statistics.median(latency[CONSOLES]) / statistics.median(latency[0]):.2f}")


if __name__ == "__main__":
    main()
