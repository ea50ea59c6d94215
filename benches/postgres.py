#!/usr/bin/env python3
"""Compares Overlay's PostgreSQL port with PostgreSQL, on the same table and through psycopg.

    python3 -m pip install 'psycopg[binary]' polars connectorx pyarrow
    python3 benches/postgres.py datasets/2020-fire --bin-dir target/dist

Method:
- PostgreSQL's table is analysed, has an index on (parameter, concentration), and is held in memory by the system's file
  cache. It has 256 MB of work_mem, and is reached over a Unix socket. Overlay is reached over TCP.
- The systems alternate. Round 0 is a warm-up. Each round has a new literal, so no result or plan can be reused.
- A time includes the conversion to Python objects. The row counts must agree.
- The last workload reads a million rows into Polars with `read_database_uri`, over TCP from both systems.

Prints the median in milliseconds, the spread (minimum to maximum), and the ratio of PostgreSQL's median to Overlay's.
"""

import argparse
import gc
import socket
import statistics
import sys
import time
from pathlib import Path

import polars
from peers import STATEMENTS

TESTS = Path(__file__).resolve().parent.parent / "tests"
sys.path[:0] = [str(TESTS), str(TESTS / "postgres")]
from ask_oracle import temporary_postgresql
from support import Cluster, configuration

ROWS = "SELECT * FROM observations WHERE parameter = 'PM2.5' AND concentration BETWEEN 5 AND 35 + {literal}"
# The name, the statement, and whether the result is binary.
WORKLOADS = [("rows, text", ROWS, False), ("rows, binary", ROWS, True)]
WORKLOADS += [(name, sql, False) for name, sql in STATEMENTS.items() if "JOIN" not in sql]
POLARS = "SELECT * FROM observations WHERE aqi IS DISTINCT FROM -1000 - {literal} LIMIT 1000000"
WORKLOADS.append(("read_database_uri", POLARS, False))


def copy_table(cluster, overlay, postgresql):
    columns = overlay.execute("SELECT * FROM observations LIMIT 0").description
    postgresql.execute("SET statement_timeout = 0; SET work_mem = '256MB'")
    postgresql.execute(f"CREATE UNLOGGED TABLE observations ({', '.join(f'{c.name} {c.type_display}' for c in columns)})")
    cluster.run("sql", "SELECT * FROM observations", "-o", "rows.csv")
    with postgresql.cursor().copy("COPY observations FROM STDIN (FORMAT csv, HEADER)") as copy:
        with open(cluster.dir / "rows.csv", "rb") as file:
            while block := file.read(1 << 16):
                copy.write(block)
    postgresql.execute("CREATE INDEX ON observations (parameter, concentration)")
    postgresql.execute("VACUUM ANALYZE observations")


def measure(connection, sql, binary, url):
    """Returns the time in milliseconds and the number of rows."""
    gc.collect()
    start = time.perf_counter()
    rows = polars.read_database_uri(sql, url) if url else connection.execute(sql, binary=binary).fetchall()
    return (time.perf_counter() - start) * 1000, len(rows)


def summary(times):
    return f"{statistics.median(times):.1f} ({min(times):.1f} to {max(times):.1f})"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("dataset")
    parser.add_argument("--bin-dir", default="target/dist")
    parser.add_argument("--rounds", type=int, default=7)
    arguments = parser.parse_args()
    cluster = Cluster(configuration(arguments.dataset), Path(arguments.bin_dir, "overlay"))
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    with cluster, cluster.connect() as overlay, temporary_postgresql("-c listen_addresses=127.0.0.1 -c statement_timeout=0", port) as postgresql:
        urls = {overlay: cluster.url(), postgresql: f"postgresql://{postgresql.info.user}@127.0.0.1:{port}/{postgresql.info.dbname}"}
        copy_table(cluster, overlay, postgresql)
        print(f"{'':32}{'rows':>8}{'Overlay':>28}{f'PostgreSQL {postgresql.info.server_version // 10000}':>28}")
        for name, template, binary in WORKLOADS:
            times = {overlay: [], postgresql: []}
            for number in range(arguments.rounds + 1):
                sql, counts = template.format(literal=f"0.00{number:03}{1 + binary}"), set()
                for connection in reversed(times) if number % 2 else times:
                    elapsed, count = measure(connection, sql, binary, template == POLARS and urls[connection])
                    times[connection].append(elapsed)
                    counts.add(count)
                assert len(counts) == 1, f"{name}: the row counts differ: {counts}"
            ours, theirs = times[overlay][1:], times[postgresql][1:]
            ratio = statistics.median(theirs) / statistics.median(ours)
            print(f"{name:32}{count:8,}{summary(ours):>28}{summary(theirs):>28}{ratio:8.2f}x", flush=True)


if __name__ == "__main__":
    main()
