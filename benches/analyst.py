#!/usr/bin/env python3
"""Compares Overlay with DuckDB and ClickHouse on fifteen everyday analyst queries.

    python3 -m pip install -r benches/requirements.txt
    cargo build --release
    python3 benches/analyst.py datasets/2020-fire
    target/release/overlay-ingest generate /tmp/decade --days 3650 --sites 1500
    python3 benches/analyst.py /tmp/decade --rounds 3

Method:
- Overlay is one node with its default limits, queried over HTTP for Arrow. The peers run in process, on their own storage,
  sorted by series and time. All use two threads.
- Each round runs every query on all three in turn, with new literals. Round 0 is a warm-up and is not counted.
- Every result must match DuckDB's. Large results are reduced by an outer aggregate.

Prints the median and range in milliseconds, and the best peer's median divided by Overlay's. Requires Linux.
"""

import argparse
import math
import os
import pathlib
import random
import re
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.parse

import chdb.session
import duckdb
import pyarrow.ipc

import protocols
import scale

THREADS = 2
ONE = "FROM observations WHERE parameter = 'PM2.5' AND latitude > {latitude}"
SERIES = "PARTITION BY full_aqs_id ORDER BY utc"
QUERIES = {
    "count over a range": "SELECT count(*) FROM observations WHERE raw_concentration BETWEEN {low} AND {low} + 30",
    "one site's history": "SELECT parameter, count(*), avg(concentration) FROM observations WHERE full_aqs_id = '{site}' GROUP BY 1",
    "100 highest readings": "SELECT concentration, site_name, utc " + ONE + " AND concentration IS NOT NULL "
    "ORDER BY concentration DESC, utc, site_name LIMIT 100",
    "LIKE, by agency": "SELECT agency, count(*), avg(concentration) FROM observations WHERE lower(site_name) LIKE '%{letters}%' GROUP BY 1",
    "mean by month": "SELECT extract(year FROM utc), extract(month FROM utc), avg(concentration) " + ONE + " GROUP BY 1, 2",
    "mean by local hour": "SELECT {local_hour}, avg(concentration) " + ONE + " GROUP BY 1",
    "exceedance days per site": "SELECT full_aqs_id, count(*) FROM (SELECT full_aqs_id, CAST(utc AS date) AS day, "
    "avg(concentration) AS mean " + ONE + " GROUP BY 1, 2) d WHERE mean > 35.00001 GROUP BY 1",
    "standard deviation per site": "SELECT full_aqs_id, stddev_samp(concentration) " + ONE + " GROUP BY 1",
    "median per parameter": "SELECT parameter, {median} FROM observations WHERE latitude > {latitude} GROUP BY 1",
    "98th percentile per site": "SELECT full_aqs_id, {percentile} " + ONE + " GROUP BY 1",
    "latest reading per site": "SELECT full_aqs_id, {arg_max}(concentration, utc) " + ONE + " GROUP BY 1",
    "rolling mean per site": "SELECT count(*), max(mean) FROM (SELECT avg(concentration) OVER (" + SERIES
    + " ROWS BETWEEN 23 PRECEDING AND CURRENT ROW) AS mean " + ONE + ") w",
    "lag per site": "SELECT count(*), max(step) FROM (SELECT concentration - lag(concentration) OVER (" + SERIES + ") AS step " + ONE + ") w",
    "join on site and hour": "SELECT count(*), avg(p.concentration + o.concentration) FROM (SELECT * " + ONE + ") p "
    "JOIN (SELECT * FROM observations WHERE parameter = 'OZONE') o ON o.full_aqs_id = p.full_aqs_id AND o.utc = p.utc",
    "group per site and hour": "SELECT count(*), max(mean) FROM (SELECT avg(concentration) AS mean " + ONE + " GROUP BY full_aqs_id, utc) g",
}
STANDARD = {
    "local_hour": "extract(hour FROM utc AT TIME ZONE 'America/Los_Angeles')",
    "median": "median(concentration)",
    "percentile": "quantile_cont(concentration, 0.98)",
    "arg_max": "arg_max",
}
CLICKHOUSE = {
    "local_hour": "toHour(utc, 'America/Los_Angeles')",
    "median": "quantileExactInclusive(0.5)(concentration)",
    "percentile": "quantileExactInclusive(0.98)(concentration)",
    "arg_max": "argMax",
}
COLUMNS = "parameter, full_aqs_id, utc, site_name, agency, latitude, concentration, raw_concentration"


def open_duckdb(directory, files):
    database = duckdb.connect(f"{directory}/duckdb", config={"threads": THREADS})
    database.execute("SET TimeZone = 'UTC'; SET enable_progress_bar = false")
    database.execute(f"CREATE TABLE IF NOT EXISTS observations AS SELECT {COLUMNS} FROM '{files}' ORDER BY 1, 2, 3; CHECKPOINT")
    return lambda sql: database.sql(sql).to_arrow_table()


def open_clickhouse(directory, files):
    session = chdb.session.Session(f"{directory}/clickhouse")
    session.query(f"SET max_threads = {THREADS}, session_timezone = 'UTC'")
    if str(session.query("EXISTS observations")).strip() == "0":
        tags = ", ".join(f"{tag} LowCardinality(String)" for tag in ("parameter", "full_aqs_id", "site_name", "agency"))
        fields = "utc DateTime('UTC'), latitude Float64, concentration Nullable(Float64), raw_concentration Nullable(Float64)"
        session.query(f"CREATE TABLE observations ({tags}, {fields}) ENGINE = MergeTree ORDER BY (parameter, full_aqs_id, utc)")
        session.query(f"INSERT INTO observations ({COLUMNS}) SELECT {COLUMNS} FROM file('{files}', Parquet)")
        # Otherwise, background merges would compete with the queries.
        session.query("OPTIMIZE TABLE observations FINAL")
    return lambda sql: pyarrow.ipc.open_stream(session.query(sql, "ArrowStream").bytes()).read_all()


def overlay_query(address, sql):
    try:
        body = protocols.body(f"http://{address}/api/v1/query?format=arrow&sql={urllib.parse.quote(sql)}")
    except urllib.error.HTTPError as response:
        sys.exit(f"{sql}\n{response.read().decode()}")
    return pyarrow.ipc.open_stream(body).read_all()


def are_equal(table, expected):
    """Compares rows in any order, allowing for rounding errors."""
    def rows(table):
        # ClickHouse returns NaN instead of NULL for the deviation of one value.
        plain = lambda value: value.timestamp() if hasattr(value, "timestamp") else value if value == value else None
        columns = [[plain(value) for value in column.to_pylist()] for column in table.columns]
        key = lambda value: (0, "") if value is None else (1, value) if isinstance(value, str) else (2, round(value, 3))
        return sorted(zip(*columns), key=lambda row: [key(value) for value in row])

    is_close = lambda a, b: a == b or not {type(a), type(b)} - {int, float} and math.isclose(a, b, rel_tol=1e-7, abs_tol=1e-7)
    pairs = zip(rows(table), rows(expected))
    return table.shape == expected.shape and all(is_close(a, b) for pair in pairs for a, b in zip(*pair))


def measure(systems, rounds, seed):
    """Returns the milliseconds of each query and system."""
    rng, times = random.Random(seed), {name: {system: [] for system in systems} for name in QUERIES}
    sites = systems["DuckDB"]("SELECT DISTINCT full_aqs_id FROM observations ORDER BY 1").column(0).to_pylist()
    for round_index in range(rounds + 1):
        # The latitude excludes no site. It only makes each statement new to the caches.
        literals = {"latitude": -90 + round_index, "low": rng.randrange(10), "site": rng.choice(sites)}
        literals["letters"] = ["ar", "an", "er", "on", "or", "in", "en", "le"][round_index % 8]
        for name, template in QUERIES.items():
            expected = None
            for system, query in systems.items():
                sql = template.format(**literals, **(CLICKHOUSE if system == "ClickHouse" else STANDARD))
                start = time.perf_counter()
                result = query(sql)
                if round_index > 0:
                    times[name][system].append((time.perf_counter() - start) * 1e3)
                expected = result if expected is None else expected
                if not are_equal(result, expected):
                    sys.exit(f"{sql}\n{system} returned\n{result}\nDuckDB returned\n{expected}")
    return times


def show(times):
    print("| Query | Overlay | DuckDB | ClickHouse | Speedup |\n|---|---|---|---|---|")
    speedups = []
    for name, by_system in times.items():
        ours, *peers = samples = [by_system[system] for system in ("Overlay", "DuckDB", "ClickHouse")]
        speedups.append(min(map(statistics.median, peers)) / statistics.median(ours))
        cells = (f"{statistics.median(ms):,.1f} ({min(ms):,.0f} to {max(ms):,.0f})" for ms in samples)
        print(f"| {name} | {' | '.join(cells)} | {speedups[-1]:.2f} |")
    print(f"\ngeometric mean {statistics.geometric_mean(speedups):.2f}, minimum {min(speedups):.2f}")


def wait_until_loaded(address):
    """Waits until the node's memory stops growing, because it serves partitions from disk while it loads them."""
    held = lambda: re.search(rb"data_bytes_held\S* (\d+)", protocols.body(f"http://{address}/metrics"))[1]
    before = None
    while before != (before := held()):
        time.sleep(4)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("dataset")
    parser.add_argument("--overlay", default="target/release/overlay", help="the overlay program (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--keep", metavar="DIR", help="keep the loaded data of all systems here, and reuse it")
    arguments = parser.parse_args()
    binary = os.path.abspath(arguments.overlay)
    with tempfile.TemporaryDirectory(prefix="overlay-analyst-") as temporary:
        directory = os.path.abspath(arguments.keep or temporary)
        subprocess.run([f"{binary}-ingest", arguments.dataset, "--cache", f"{directory}/cache"], check=True, capture_output=True)
        files = f"{directory}/cache/**/*.parquet"
        systems = {"DuckDB": open_duckdb(directory, files), "ClickHouse": open_clickhouse(directory, files)}
        days = sorted(day.name for day in pathlib.Path(arguments.dataset, "data").iterdir())
        start = time.perf_counter()
        changes = {"teams": {"all": {"from": days[0], "to": days[-1]}}}
        with protocols.overlay(binary, arguments.dataset, "embedded.json", directory, changes) as (address, _):
            rows = overlay_query(address, "SELECT count(*) FROM observations").column(0)[0].as_py()
            print(f"{rows:,} rows, counted {time.perf_counter() - start:.1f} s after the start; seed {arguments.seed}")
            wait_until_loaded(address)
            print(f"{scale.resident(directory)[0] / rows:.1f} resident bytes per row\n")
            show(measure(systems | {"Overlay": lambda sql: overlay_query(address, sql)}, arguments.rounds, arguments.seed))


if __name__ == "__main__":
    main()
