#!/usr/bin/env python3
"""Compares the queries and imports of two builds side by side.

    python3 -m pip install duckdb pyarrow ./python
    python3 benches/builds.py PREVIOUS/target/release target/release

Each directory must contain `overlay` and `overlay-ingest`. The groups are:
- analyst: the queries of `analyst.py` over HTTP, on one node with 11 million generated rows.
- expressions: queries on those rows that spend their time in DataFusion's functions, casts and operators.
- cluster: short queries, a join and large results, on the six nodes of configs/one_host.json with 1.3 million rows.
- import: `overlay-ingest` on those rows, and `overlay import` of them and of 200 MB of plain CSV.

Each round runs a workload on both builds with the same new literals, and the builds take turns to go first. Round 0 is a
warm-up. The results of every round must be equal. Requires Linux.

Prints the median and range in milliseconds. The speedup is the median over the rounds of the previous build's time divided
by the new one's, with its quartiles, so a number above 1 favours the new build. Exits with 1 if a result differs.
"""

import argparse
import contextlib
import functools
import random
import shutil
import statistics
import sys
import tempfile
import time
from pathlib import Path

import duckdb
import overlay_client
import pyarrow.ipc

import analyst
import importing
from nodes import Cluster, dataset_config, generate, timed

SITES = 1500
# The date range of the shipped configurations.
SEASON_DAYS = 46
CSV_BYTES = 200 * 10**6
# Larger results are compared by a checksum, because comparing them in Python would take longer than the queries.
COMPARED_ROWS_MAX = 10_000

PM = "FROM observations WHERE parameter = 'PM2.5' AND latitude > {lowest}"
EXPRESSION_QUERIES = {
    "arithmetic": f"SELECT sum(sqrt(abs(concentration)) + floor(latitude * aqi) + round(concentration / 3)) {PM}",
    "numeric casts": f"SELECT sum(CAST(concentration AS bigint) + CAST(aqi AS double precision) * CAST(latitude AS real)) {PM}",
    "decimals": f"SELECT sum(CAST(concentration AS decimal(12, 2)) * (1 - CAST(aqi AS decimal(12, 2)))) {PM}",
    "CASE and IN": "SELECT sum(CASE WHEN aqi % 17 IN (1, 3, 5, 7, 11) THEN concentration WHEN aqi > concentration THEN aqi "
    f"ELSE coalesce(nullif(aqi, 20), greatest(latitude, concentration)) END) {PM}",
    "strings": f"SELECT max(length(replace(upper(site_name || CAST(aqi AS text)), 'A', 'bb'))) {PM}",
    "dates": f"SELECT sum(extract(doy FROM date_trunc('week', utc + aqi * INTERVAL '1 hour'))) {PM}",
    "statistics": f"SELECT aqi, bit_xor(aqi * 7), regr_count(concentration, latitude), bool_or(concentration > latitude) {PM} GROUP BY 1",
    "distinct values": f"SELECT aqi % 10, count(DISTINCT concentration * latitude) {PM} GROUP BY 1",
    "join and grouping": f"WITH r AS (SELECT aqi, concentration * latitude AS v {PM}), "
    "m AS (SELECT v, max(aqi) AS worst FROM r GROUP BY 1) SELECT worst, count(*), avg(aqi), min(v) FROM r JOIN m USING (v) GROUP BY 1",
    "window": f"SELECT max(n) FROM (SELECT rank() OVER (PARTITION BY aqi ORDER BY concentration * latitude) AS n {PM}) w",
}

DAY = "utc >= '2020-08-12' AND utc < '2020-08-13' AND latitude > {lowest}"
POINT = "SELECT * FROM observations WHERE full_aqs_id = '{one_site}' AND utc = '2020-08-12T05:00:00' AND latitude > {lowest}"
ROWS = "SELECT * FROM observations WHERE parameter = 'PM2.5' AND concentration BETWEEN 5 AND 35 AND latitude > {lowest}"
# The name, the protocol, the statement, and how many times more rounds it needs than an analyst query.
CLUSTER_QUERIES = [
    ("no table", "http", "SELECT {lowest} + 1", 20),
    ("one site and hour", "http", POINT, 20),
    ("one site and hour, Flight SQL", "flight", POINT, 20),
    ("one site and hour, overlay sql", "program", POINT, 5),
    ("one day by parameter", "http", f"SELECT parameter, count(*), avg(concentration) FROM observations WHERE {DAY} GROUP BY 1", 20),
    (
        "one day, subqueries and a window", "http",
        f"WITH s AS (SELECT agency, count(*) AS n FROM observations WHERE {DAY} GROUP BY 1) "
        "SELECT agency, rank() OVER (ORDER BY n DESC) FROM s WHERE n >= (SELECT avg(n) FROM s)", 10,
    ),
    (
        "join with site maxima", "http",
        "SELECT o.agency, count(*) FROM observations o JOIN (SELECT full_aqs_id, max(aqi) AS top FROM observations "
        "WHERE latitude > {lowest} GROUP BY 1) s ON s.full_aqs_id = o.full_aqs_id WHERE o.aqi * 2 > s.top GROUP BY 1", 2,
    ),
    ("large result", "http", ROWS, 2),
    ("large result, CSV", "csv", ROWS, 1),
    ("large result, Flight SQL", "flight", ROWS, 2),
    ("large result, overlay sql", "program", ROWS, 1),
]
TOTALS = {
    "observations": "SELECT parameter, count(*), sum(aqi), avg(concentration) FROM observations GROUP BY 1",
    "readings": "SELECT district, count(*), sum(humidity), avg(pm25) FROM readings GROUP BY 1",
}


def are_equal(previous, new):
    """Compares two Arrow tables or two CSV files, with their rows in any order."""
    if isinstance(previous, bytes):
        return sorted(previous.splitlines()) == sorted(new.splitlines())
    if previous.num_rows <= COMPARED_ROWS_MAX:
        return analyst.are_equal(previous, new)
    checksum = lambda table: duckdb.from_arrow(table).aggregate("count(*), sum(hash(*COLUMNS(*)))").fetchall()
    return checksum(previous) == checksum(new)


def compare(name, builds, rounds, run):
    """Prints and returns the speedup of `run(build, round_index)`, which returns its seconds and its result.

    Also returns whether all results were equal.
    """
    times = ([], [])
    is_equal = True
    for round_index in range(rounds + 1):
        results = {}
        for index in (1, 0) if round_index % 2 else (0, 1):
            seconds, results[index] = run(builds[index], round_index)
            times[index].append(seconds * 1e3)
        if is_equal and not are_equal(results[0], results[1]):
            is_equal = False
            print(f"{name}: round {round_index} differs\n{str(results[0])[:2000]}\n{str(results[1])[:2000]}", file=sys.stderr)
    previous, new = (ms[1:] for ms in times)
    low, speedup, high = statistics.quantiles([old / ms for old, ms in zip(previous, new)], method="inclusive")
    cells = " | ".join(f"{statistics.median(ms):,.2f} ({min(ms):,.1f} to {max(ms):,.1f})" for ms in (previous, new))
    print(f"| {name} | {cells} | {speedup:.2f} ({low:.2f} to {high:.2f}){'' if is_equal else ' DIFFERENT RESULTS'} |", flush=True)
    return speedup, is_equal


@contextlib.contextmanager
def clusters(programs, shipped, dataset):
    """Runs a cluster of each build on its own Parquet files. Yields them, and the sites of the dataset."""
    with contextlib.ExitStack() as stack:
        builds = [Cluster(dataset_config(shipped, dataset), program) for program in programs]
        for build in builds:
            build.ingest()
            stack.enter_context(build)
        for build in builds:
            build.wait_until_loaded()
        yield builds, builds[0].table("SELECT DISTINCT full_aqs_id FROM observations ORDER BY 1").column(0).to_pylist()


def compare_statement(name, builds, sites, rounds, template, query):
    def run(build, round_index):
        literals = analyst.new_literals(random.Random(round_index), round_index, sites)
        sql = analyst.statement(template, analyst.AIR, literals)
        return timed(lambda: query(build, sql))

    return compare(name, builds, rounds, run)


def one_node_group(queries, arguments, programs, data):
    dataset = generate(programs[0], data / f"days{arguments.days}", arguments.days, SITES)
    with clusters(programs, "embedded.json", dataset) as (builds, sites):
        for name, template in queries.items():
            yield compare_statement(name, builds, sites, arguments.rounds, template, Cluster.table)


def cluster_group(arguments, programs, data):
    dataset = generate(programs[0], data / "season", SEASON_DAYS, SITES)
    with clusters(programs, "one_host.json", dataset) as (builds, sites), contextlib.ExitStack() as stack:
        flight = {build: stack.enter_context(overlay_client.connect(build.address)) for build in builds}
        protocols = {
            "http": Cluster.table,
            "csv": Cluster.query,
            "flight": lambda build, sql: flight[build].sql(sql).to_arrow(),
            "program": lambda build, sql: pyarrow.ipc.open_stream(build.run("sql", sql, "--format", "arrow", text=False)).read_all(),
        }
        for name, protocol, template, factor in CLUSTER_QUERIES:
            yield compare_statement(name, builds, sites, arguments.rounds * factor, template, protocols[protocol])


def import_group(arguments, programs, data):
    dataset = generate(programs[0], data / "season", SEASON_DAYS, SITES)
    readings = data / "readings.csv"
    importing.write_readings(readings, 0, CSV_BYTES // importing.HOUR_BYTES)

    def ingest(program, _):
        build = Cluster(dataset_config("embedded.json", dataset), program)
        seconds, _ = timed(build.ingest)
        files = f"read_parquet('{build.dir}/cache/**/*.parquet', hive_partitioning = false)"
        return seconds, duckdb.sql(TOTALS["observations"].replace("observations", files)).to_arrow_table()

    def importer(path, table):
        def run(program, _):
            # An import keeps the Parquet files of an AirNow directory there, and the next one would reuse them.
            for cache in list(dataset.glob(".overlay*")):
                shutil.rmtree(cache)
            with Cluster(program=program) as build:
                seconds, _ = timed(lambda: build.run("import", path, "--table", table))
                return seconds, build.table(TOTALS[table])

        return run

    rounds = max(2, arguments.rounds // 2)
    yield compare("overlay-ingest", programs, arguments.rounds, ingest)
    yield compare("overlay import, AirNow files", programs, rounds, importer(dataset, "observations"))
    yield compare("overlay import, plain CSV", programs, rounds, importer(readings, "readings"))


GROUPS = {
    "analyst": functools.partial(one_node_group, analyst.QUERIES),
    "expressions": functools.partial(one_node_group, EXPRESSION_QUERIES),
    "cluster": cluster_group,
    "import": import_group,
}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("previous", type=Path, help="the directory of the previous programs")
    parser.add_argument("new", type=Path, help="the directory of the new programs")
    parser.add_argument("--only", nargs="+", choices=GROUPS, default=list(GROUPS))
    parser.add_argument("--rounds", type=int, default=8, help="at least 2 (default: %(default)s)")
    parser.add_argument("--days", type=int, default=400, help="days of 28,000 rows for the analyst queries (default: %(default)s)")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="keep the generated files here, and reuse them")
    arguments = parser.parse_args()
    if arguments.rounds < 2:
        parser.error("--rounds must be at least 2")
    programs = [directory.resolve() / "overlay" for directory in (arguments.previous, arguments.new)]
    for program in programs + [program.with_name("overlay-ingest") for program in programs]:
        if not shutil.which(program):
            parser.error(f"{program} is not a program")
    duckdb.execute("SET enable_progress_bar = false")
    start = time.perf_counter()
    outcomes = {}
    with tempfile.TemporaryDirectory(prefix="overlay-builds-") as temporary:
        data = (arguments.keep or Path(temporary)).resolve()
        data.mkdir(parents=True, exist_ok=True)
        print("| Workload | Previous (ms) | New (ms) | Speedup |\n|---|---|---|---|", flush=True)
        for group in arguments.only:
            outcomes[group] = list(GROUPS[group](arguments, programs, data))
    outcomes["all"] = sum(outcomes.values(), [])
    print()
    for group, results in outcomes.items():
        speedups = [speedup for speedup, _ in results]
        print(f"{group}: geometric mean {statistics.geometric_mean(speedups):.3f}, minimum {min(speedups):.2f}, maximum {max(speedups):.2f}")
    print(f"{time.perf_counter() - start:.0f} s in total")
    if not all(is_equal for _, is_equal in outcomes["all"]):
        sys.exit("the builds returned different results")


if __name__ == "__main__":
    main()
