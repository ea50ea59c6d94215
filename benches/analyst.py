#!/usr/bin/env python3
"""Compares Overlay with DuckDB and ClickHouse on fifteen everyday analyst queries.

    python3 -m pip install -r benches/requirements.txt
    cargo build --release
    python3 benches/analyst.py datasets/2020-fire
    target/release/overlay-ingest generate /tmp/decade --days 3650 --sites 1500
    python3 benches/analyst.py /tmp/decade           # 102 million rows
    python3 benches/analyst.py /tmp/decade --disk    # with memory for a tenth of them, against DuckDB on the same files
    python3 benches/analyst.py /tmp/decade --daily   # against a node that keeps the daily partitions, instead of the peers
    python3 benches/analyst.py --metrics 100000000   # generated disk metrics with 10 tags and 10 fields

Method:
- Overlay is one node with its default limits, queried over HTTP for Arrow. The peers run in process, on their own storage,
  sorted by series and time. All use two threads.
- The dataset is adopted, and the measurement starts when compaction has finished.
- Each round runs every query on all systems in turn, with new literals. Round 0 is a warm-up and is not counted.
- Every result must match DuckDB's. Large results are reduced by an outer aggregate.

Prints the median and range in milliseconds, and the best peer's median divided by Overlay's. Requires Linux.
"""

import argparse
import contextlib
import datetime
import decimal
import json
import math
import os
import pathlib
import random
import statistics
import sys
import tempfile
import time

import duckdb
import pyarrow.ipc

import importing
from nodes import Cluster, dataset_config

THREADS = 2
# The columns and values of each table that take the roles in the queries.
AIR = {
    "table": "observations", "kind": "parameter", "site": "full_aqs_id", "name": "site_name", "owner": "agency", "time": "utc",
    "position": "latitude", "value": "concentration", "raw": "raw_concentration", "first": "PM2.5", "second": "OZONE",
}
METRICS = {
    "table": "disks", "kind": "device", "site": "host", "name": "service", "owner": "team", "time": "ts",
    "position": "rack", "value": "busy", "raw": "latency", "first": "sda", "second": "sdb",
}
COLUMN_TYPES = dict.fromkeys(["kind", "site", "name", "owner"], "LowCardinality(String)") | {
    "time": "DateTime('UTC')", "position": "Float64", "value": "Nullable(Float64)", "raw": "Nullable(Float64)",
}
ONE = "FROM {table} WHERE {kind} = '{first}' AND {position} > {lowest}"
SERIES = "PARTITION BY {site} ORDER BY {time}"
QUERIES = {
    "count over a range": "SELECT count(*) FROM {table} WHERE {raw} BETWEEN {low} AND {low} + 30",
    "one site's history": "SELECT {kind}, count(*), avg({value}) FROM {table} WHERE {site} = '{one_site}' GROUP BY 1",
    "100 highest readings": "SELECT {value}, {name}, {time} " + ONE + " AND {value} IS NOT NULL ORDER BY 1 DESC, 3, 2 LIMIT 100",
    "LIKE, by agency": "SELECT {owner}, count(*), avg({value}) FROM {table} WHERE lower({name}) LIKE '%{letters}%' GROUP BY 1",
    "mean by month": "SELECT extract(year FROM {time}), extract(month FROM {time}), avg({value}) " + ONE + " GROUP BY 1, 2",
    "mean by local hour": "SELECT {local_hour}, avg({value}) " + ONE + " GROUP BY 1",
    "exceedance days per site": "SELECT {site}, count(*) FROM (SELECT {site}, CAST({time} AS date) AS day, "
    "avg({value}) AS mean " + ONE + " GROUP BY 1, 2) d WHERE mean > 35.00001 GROUP BY 1",
    "standard deviation per site": "SELECT {site}, stddev_samp({value}) " + ONE + " GROUP BY 1",
    "median per parameter": "SELECT {kind}, {median} FROM {table} WHERE {position} > {lowest} GROUP BY 1",
    "98th percentile per site": "SELECT {site}, {percentile} " + ONE + " GROUP BY 1",
    "latest reading per site": "SELECT {site}, {arg_max}({value}, {time}) " + ONE + " GROUP BY 1",
    "rolling mean per site": "SELECT count(*), max(mean) FROM (SELECT avg({value}) OVER (" + SERIES
    + " ROWS BETWEEN 23 PRECEDING AND CURRENT ROW) AS mean " + ONE + ") w",
    "lag per site": "SELECT count(*), max(step) FROM (SELECT {value} - lag({value}) OVER (" + SERIES + ") AS step " + ONE + ") w",
    "join on site and hour": "SELECT count(*), avg(p.{value} + o.{value}) FROM (SELECT * " + ONE + ") p "
    "JOIN (SELECT * FROM {table} WHERE {kind} = '{second}') o ON o.{site} = p.{site} AND o.{time} = p.{time}",
    "group per site and hour": "SELECT count(*), max(mean) FROM (SELECT avg({value}) AS mean " + ONE + " GROUP BY {site}, {time}) g",
}
STANDARD = {
    "local_hour": "extract(hour FROM {time} AT TIME ZONE 'America/Los_Angeles')",
    "median": "median({value})",
    "percentile": "quantile_cont({value}, 0.98)",
    "arg_max": "arg_max",
}
CLICKHOUSE = {
    "local_hour": "toHour({time}, 'America/Los_Angeles')",
    "median": "quantileExactInclusive(0.5)({value})",
    "percentile": "quantileExactInclusive(0.98)({value})",
    "arg_max": "argMax",
}


def metrics_rows(first, count):
    """Returns a DuckDB query for rows of disk metrics: four devices on each of 1,000 hosts, every five minutes."""
    noise = lambda salt, range: f"(hash(i, {salt}) % {range})::INTEGER"
    pick = lambda salt, words: f"{words.split()}[(hash(h, {salt}) % {len(words.split())})::INTEGER + 1]"
    return f"""
        SELECT TIMESTAMPTZ '2024-01-01 00:00Z' + to_minutes(i // 4000 * 5) AS ts, printf('host-%04d', h) AS host,
          ['sda', 'sdb', 'sdc', 'sdd'][i % 4 + 1] AS device, {pick(1, "eu us asia africa")} AS region,
          'dc' || h % 12 AS datacenter, (h % 97)::DOUBLE AS rack, {pick(2, "debian alpine fedora")} AS os, {pick(3, "x86 arm")} AS arch,
          {pick(4, "core data edge growth infra mobile web")} AS team, {pick(5, "prod staging test")} AS stage,
          {pick(6, "Cart Search Login Orders Planner Billing Monitor Scheduler Renderer Ledger")} || '-' || h % 20 AS service,
          CASE WHEN {noise(0, 100)} > 0 THEN (h % 50 * 100 + {noise(1, 5000)}) / 100 END AS busy,
          -20 * ln(({noise(2, 1000000)} + 1) / 1e6) AS latency, {noise(3, 2000)} AS reads, {noise(4, 500)} AS writes,
          {noise(5, 32)} AS queue, {noise(6, 300)} / 10 + 25 AS temperature, (h % 60 + i // 4000000) / 100 AS used,
          ({noise(7, 1000)} = 0)::INTEGER AS errors, {noise(8, 150)} / 10 AS watts, {noise(9, 100)} AS merges
        FROM (SELECT i, i // 4 % 1000 AS h FROM range({first}, {first + count}) AS t(i))"""


def open_duckdb(directory, files, roles, in_place):
    database = duckdb.connect(":memory:" if in_place else f"{directory}/duckdb", config={"threads": THREADS})
    database.execute("SET TimeZone = 'UTC'; SET enable_progress_bar = false; SET parquet_metadata_cache = true")
    rows = f"SELECT {', '.join(roles[role] for role in COLUMN_TYPES)} FROM '{files}'"
    definition = "VIEW {table} AS {rows}" if in_place else "TABLE IF NOT EXISTS {table} AS {rows} ORDER BY {kind}, {site}, {time}"
    database.execute(f"CREATE {definition}; CHECKPOINT".format(**roles, rows=rows))
    return lambda sql: database.sql(sql).to_arrow_table()


def open_clickhouse(directory, files, roles):
    import chdb.session

    session = chdb.session.Session(f"{directory}/clickhouse")
    session.query(f"SET max_threads = {THREADS}, session_timezone = 'UTC'")
    table, names = roles["table"], ", ".join(roles[role] for role in COLUMN_TYPES)
    if str(session.query(f"EXISTS {table}")).strip() == "0":
        columns = ", ".join(f"{roles[role]} {column_type}" for role, column_type in COLUMN_TYPES.items())
        session.query(f"CREATE TABLE {table} ({columns}) ENGINE = MergeTree ORDER BY " + "({kind}, {site}, {time})".format(**roles))
        session.query(f"INSERT INTO {table} ({names}) SELECT {names} FROM file('{files}', Parquet)")
        # Otherwise, background merges would compete with the queries.
        session.query(f"OPTIMIZE TABLE {table} FINAL")
    return lambda sql: pyarrow.ipc.open_stream(session.query(sql, "ArrowStream").bytes()).read_all()


def are_equal(table, expected):
    """Compares rows in any order, allowing for rounding errors."""
    def rows(table):
        def plain(value):
            if isinstance(value, datetime.date):
                return value.timestamp() if isinstance(value, datetime.datetime) else str(value)
            # ClickHouse returns NaN instead of NULL for the deviation of one value.
            return float(value) if isinstance(value, decimal.Decimal) else value if value == value else None

        columns = [[plain(value) for value in column.to_pylist()] for column in table.columns]
        key = lambda value: (0, "") if value is None else (1, value) if isinstance(value, str) else (2, round(value, 3))
        return sorted(zip(*columns), key=lambda row: [key(value) for value in row])

    is_close = lambda a, b: a == b or not {type(a), type(b)} - {int, float} and math.isclose(a, b, rel_tol=1e-7, abs_tol=1e-7)
    pairs = zip(rows(table), rows(expected))
    return table.shape == expected.shape and all(is_close(a, b) for pair in pairs for a, b in zip(*pair))


def new_literals(rng, round_index, sites):
    """Returns the literals of a round. The lowest position excludes no site. It only makes each statement new to the caches."""
    literals = {"lowest": -90 - round_index, "low": round_index + rng.randrange(10) / 10, "one_site": rng.choice(sites)}
    return literals | {"letters": ["ar", "an", "er", "on", "or", "in", "en", "le"][round_index % 8]}


def statement(template, roles, literals, dialect=STANDARD):
    return template.format(**roles, **literals, **dialect).format(**roles)


def measure(systems, roles, rounds, seed, only=""):
    """Returns the milliseconds of each system, for the queries whose names contain `only`. The first system is the reference."""
    queries = {name: template for name, template in QUERIES.items() if only in name}
    rng, times = random.Random(seed), {name: {system: [] for system in systems} for name in queries}
    reference = next(iter(systems))
    sites = systems[reference]("SELECT DISTINCT {site} FROM {table} ORDER BY 1".format(**roles)).column(0).to_pylist()
    for round_index in range(rounds + 1):
        literals = new_literals(rng, round_index, sites)
        for name, template in queries.items():
            expected = None
            for system, query in systems.items():
                sql = statement(template, roles, literals, CLICKHOUSE if system == "ClickHouse" else STANDARD)
                start = time.perf_counter()
                result = query(sql)
                if round_index > 0:
                    times[name][system].append((time.perf_counter() - start) * 1e3)
                expected = result if expected is None else expected
                if not are_equal(result, expected):
                    sys.exit(f"{sql}\n{system} returned\n{result}\n{reference} returned\n{expected}")
    return times


def speedup(by_system):
    medians = {system: statistics.median(ms) for system, ms in by_system.items()}
    ours = medians.pop("Overlay")
    return min(medians.values()) / ours


def show(times):
    systems = next(iter(times.values()))
    print(f"| Query | {' | '.join(systems)} | Speedup |\n|---|{'---|' * (len(systems) + 1)}")
    for name, by_system in times.items():
        cells = (f"{statistics.median(ms):,.1f} ({min(ms):,.0f} to {max(ms):,.0f})" for ms in by_system.values())
        print(f"| {name} | {' | '.join(cells)} | {speedup(by_system):.2f} |")
    speedups = [*map(speedup, times.values())]
    print(f"\ngeometric mean {statistics.geometric_mean(speedups):.2f}, minimum {min(speedups):.2f}")


def prepare_air(arguments, directory):
    """Ingests the dataset. Returns the Parquet files, and the node that serves them."""
    config = dataset_config("embedded.json", arguments.dataset)
    Cluster(config, arguments.overlay, directory).ingest()
    if arguments.disk:
        config["limits"] = {"data_bytes_max": sum(map(os.path.getsize, pathlib.Path(directory).glob("cache/**/*.parquet"))) // 10}
    return f"{directory}/cache/**/*.parquet", Cluster(config, arguments.overlay, directory)


def daily_node(node):
    """Returns a node that serves the same files as a configured table, which is never compacted."""
    dataset = node.config["dataset"] | {"cache": str(node.dir / "cache")}
    return Cluster(node.config | {"dataset": dataset}, node.program, node.dir / "daily")


def prepare_metrics(arguments, directory):
    """Like `prepare_air`, but generates the rows and imports them with no options."""
    file = f"{directory}/disks.parquet"
    node = importing.new_node(arguments.overlay, directory)
    if not os.path.exists(file):
        importing.run_duckdb(f"COPY ({metrics_rows(0, arguments.metrics)}) TO '{file}'")
        with node:
            node.run("import", file)
    return file, node


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    source = parser.add_mutually_exclusive_group(required=True)
    source.add_argument("dataset", nargs="?")
    source.add_argument("--metrics", type=int, metavar="ROWS", help="use generated disk metrics instead of a dataset")
    parser.add_argument("--disk", action="store_true", help="keep only a tenth of the dataset in memory")
    parser.add_argument("--daily", action="store_true", help="compare with the uncompacted dataset instead of the peers")
    parser.add_argument("--only", default="", metavar="TEXT", help="run only the queries whose names contain this")
    parser.add_argument("--overlay", type=os.path.abspath, default="target/release/overlay", help="the program (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--keep", metavar="DIR", help="keep the loaded data of all systems here, and reuse it")
    parser.add_argument("--json", type=pathlib.Path, metavar="FILE", help="also write the speedups")
    arguments = parser.parse_args()
    if (arguments.disk or arguments.daily) and arguments.metrics:
        parser.error("--disk and --daily need a dataset")
    with tempfile.TemporaryDirectory(prefix="overlay-analyst-") as temporary, contextlib.ExitStack() as stack:
        directory = os.path.abspath(arguments.keep or temporary)
        os.makedirs(directory, exist_ok=True)
        roles, prepare = (METRICS, prepare_metrics) if arguments.metrics else (AIR, prepare_air)
        files, node = prepare(arguments, directory)
        systems = {}
        # The node compacts while the peers load.
        with node:
            start = time.perf_counter()
            node.run("table", "tag", roles["table"], "benchmark")
            if not arguments.daily:
                systems["DuckDB"] = open_duckdb(directory, files, roles, arguments.disk)
            if not arguments.daily and not arguments.disk:
                systems["ClickHouse"] = open_clickhouse(directory, files, roles)
            node.wait_until_compacted()
            print(f"compacted after at most {time.perf_counter() - start:.0f} s\n{node.run('table', 'list')}")
        if arguments.daily:
            daily = stack.enter_context(daily_node(node))
            daily.wait_until_loaded()
            systems["Daily"] = daily.table
        start = time.perf_counter()
        with node:
            rows = node.count(roles["table"])
            print(f"{rows:,} rows, counted {time.perf_counter() - start:.1f} s after the start; seed {arguments.seed}")
            node.wait_until_loaded()
            print(f"{node.resident() / rows:.1f} resident bytes per row\n")
            times = measure(systems | {"Overlay": node.table}, roles, arguments.rounds, arguments.seed, arguments.only)
            show(times)
            print(f"at most {node.resident('VmHWM') >> 20:,} MiB resident")
        if arguments.json:
            arguments.json.write_text(json.dumps({name: speedup(by_system) for name, by_system in times.items()}))


if __name__ == "__main__":
    main()
