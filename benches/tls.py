#!/usr/bin/env python3
"""Compares the throughput of a three-node cluster with TLS and tokens to that of the same cluster in plain text.

    BIN_DIR=target/release python -B benches/tls.py

Requires pyarrow and numpy. Nodes and clients connect over TCP on loopback. The two clusters are measured in turns.
"""

import contextlib
import itertools
import pathlib
import statistics
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests"))
from operations.support import Cluster

import numpy as np
import overlay_client
import pyarrow as pa

ROWS, ROUNDS, SEED = 2_000_000, 15, 1
SMALL = "SELECT * {} AND time < '2020-09-13T12:28:00Z'"


def workloads(stack, table, uses_tls):
    cluster = Cluster(stack.callback, tls=uses_tls)
    address, token = cluster.state("A"), cluster.token("bench", "write") if uses_tls else None
    key = None if uses_tls else (cluster.dir / ".overlay/cluster.key").read_text()
    flight = overlay_client.connect("tls://" * uses_tls + address, token=token, ca_file=cluster.ca_file, cluster_key=key)
    stack.enter_context(flight).upload("large", table, granularity="day")
    # A different condition each time keeps the result cache out of the measurement.
    sources = (f"FROM large WHERE value <> {number}" for number in itertools.count(2))

    def http(statement, extension, count=1):
        with contextlib.closing(cluster.connect_http(address)) as connection:
            for _ in range(count):
                headers = {"authorization": f"Bearer {token}"} if token else {}
                connection.request("POST", f"/api/v1/query.{extension}", statement.format(next(sources)), headers)
                response = connection.getresponse()
                assert response.status == 200, response.read()
                while response.read(1 << 20):
                    pass

    return {
        "100 small queries, HTTP": lambda: http(SMALL, "csv", 100),
        "10 groupings, HTTP": lambda: http("SELECT site, avg(value) {} GROUP BY site", "csv", 10),
        "100 small queries, Flight SQL": lambda: [flight.sql(SMALL.format(next(sources))).to_arrow() for _ in range(100)],
        "all rows as CSV, HTTP": lambda: http("SELECT * {}", "csv"),
        "all rows to Parquet, CLI": lambda: cluster.run("sql", f"SELECT * {next(sources)}", "-o", "rows.parquet"),
        "all rows as Arrow, Flight SQL": lambda: flight.sql(f"SELECT * {next(sources)}").to_arrow(),
    }


def main():
    random = np.random.default_rng(SEED)
    times = pa.array(1_600_000_000 + np.arange(ROWS), pa.timestamp("s", "UTC"))
    table = pa.table({"time": times, "site": random.integers(0, 1000, ROWS).astype(str), "value": random.random(ROWS)})
    print(f"{ROWS:,} rows; seed {SEED}; median (minimum to maximum) of {ROUNDS} rounds")
    with contextlib.ExitStack() as stack:
        plain, encrypted = workloads(stack, table, False), workloads(stack, table, True)
        for name in plain:
            samples, client_samples = ([], []), ([], [])
            for _, (mode, run) in itertools.product(range(ROUNDS), enumerate([plain[name], encrypted[name]])):
                start, client_start = time.perf_counter(), time.process_time()
                run()
                samples[mode].append(1000 * (time.perf_counter() - start))
                client_samples[mode].append(1000 * (time.process_time() - client_start))
            cells = [f"{statistics.median(ms):.0f} ms ({min(ms):.0f} to {max(ms):.0f})" for ms in samples]
            ratio = statistics.median(samples[0]) / statistics.median(samples[1])
            client = " and ".join(f"{statistics.median(ms):.0f}" for ms in client_samples)
            print(f"{name:30} plain {cells[0]:24} TLS {cells[1]:24} {ratio:.2f}x   CPU time in Python {client} ms")


if __name__ == "__main__":
    main()
