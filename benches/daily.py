#!/usr/bin/env python3
"""Compares TABLE_daily for one site and year with the equivalent statement in DuckDB.

    python3 -m pip install -r benches/requirements.txt
    cargo build --release
    python3 benches/daily.py

Method:
- The table has ten years of generated hourly readings of four pollutants: 100 million rows at the default 286 sites.
- Overlay is one node, queried over HTTP for Arrow. DuckDB runs in process on its own storage, once in time order, as the
  rows arrive, and once sorted by site, which suits this query best. It is given the site's UTC offset and the time range.
- Each round takes another site and year. Round 0 is a warm-up. All results must be equal.
"""

import argparse
import random
import statistics
import time
from pathlib import Path

from nodes import Cluster

# `nodes` has added tests/ to the path.
from air_quality.support import DAILY_COLUMNS, DAILY_SQL, comparable, connect

HOURS = 87_672
ROWS = """
    SELECT TIMESTAMPTZ '2015-01-01 00:00Z' + to_hours(i // 4 // {sites}) AS utc, printf('%05d', i // 4 % {sites}) AS site_id,
        site_id AS monitor_id, ['PM2.5', 'PM10', 'OZONE', 'NO2'][i % 4 + 1] AS parameter, if(i % 4 < 2, 'UG/M3', 'PPB') AS unit,
        CASE WHEN hash(i, 1) % 10 > 0 THEN hash(i) % 900 / 10 END AS value, 3600 AS duration, 'mean' AS statistic,
        NULL::TEXT AS variant, NULL::TEXT AS flag, 36 + i // 4 % {sites} / {sites} AS latitude, -120::DOUBLE AS longitude
    FROM range({rows}) AS t(i)"""
# The source is an agency, because the statement for DuckDB has no checks.
SPEC = '''select = "SELECT *, 'aqs-hourly' AS source FROM input"\n[readings]\nstamp = "start"\n'''
# The shortest statement for the simplest question, without windows or an index.
MEAN_SQL = """SELECT make_timestamp(epoch_us(utc) - 28800000000)::DATE AS day, count(value) AS hours, cut(avg(value), 10) AS value
    FROM {readings} WHERE parameter = 'PM2.5' GROUP BY 1"""
QUERIES = {
    "the whole view": (f"SELECT {DAILY_COLUMNS} FROM t_daily WHERE", DAILY_SQL),
    "only the mean of PM2.5": ("SELECT day, hours, value FROM t_daily WHERE parameter = 'PM2.5' AND", MEAN_SQL),
}


def measure(node, db, arguments, ours, theirs):
    """Returns the milliseconds of each system."""
    rng, times = random.Random(arguments.seed), {}
    for site in rng.sample(range(arguments.sites), arguments.rounds + 1):
        year = rng.randrange(2016, 2025)
        days = f"day BETWEEN '{year}-01-01' AND '{year}-12-31'"
        sql = f"{ours} site_id = '{site:05}' AND {days}"

        def duckdb(table):
            hours = f"utc BETWEEN '{year}-01-01' AND '{year + 1}-01-02'"
            readings = f"(SELECT *, -28800 AS offset_s FROM {table} WHERE site_id = '{site:05}' AND {hours})"
            return db.sql(f"FROM ({theirs.format(readings=readings, hours_min=18)}) WHERE {days}").to_arrow_table()

        results = []
        for system, query in {
            "Overlay": lambda: node.table(sql),
            "DuckDB, in time order": lambda: duckdb("by_time"),
            "DuckDB, sorted by site": lambda: duckdb("by_site"),
        }.items():
            start = time.perf_counter()
            table = query()
            times.setdefault(system, []).append((time.perf_counter() - start) * 1e3)
            results.append(comparable(row.values() for row in table.to_pylist()))
        assert len(results[0]) >= 365 and results.count(results[0]) == len(results), f"site {site} differs in {year}"
    return {system: ms[1:] for system, ms in times.items()}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bin-dir", default="target/release")
    parser.add_argument("--sites", type=int, default=286)
    parser.add_argument("--rounds", type=int, default=25)
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    with Cluster(program=Path(arguments.bin_dir, "overlay")) as node:
        db, rows = connect(str(node.dir / "duckdb")), HOURS * 4 * arguments.sites
        db.execute(f"SET enable_progress_bar = false; CREATE TABLE by_time AS {ROWS.format(sites=arguments.sites, rows=rows)}")
        db.execute(f"COPY by_time TO '{node.dir}/t.parquet'")
        (node.dir / "spec.toml").write_text(SPEC)
        start = time.perf_counter()
        node.run("import", "t.parquet", "--spec", "spec.toml")
        print(f"imported {rows:,} rows in {time.perf_counter() - start:.0f} s; seed {arguments.seed}", flush=True)
        db.execute("CREATE TABLE by_site AS FROM by_time ORDER BY site_id, parameter, utc; CHECKPOINT")
        for table in ("by_time", "by_site"):
            db.execute(f"SELECT sum(hash(COLUMNS(*))) FROM {table}").fetchall()
        for name, statements in QUERIES.items():
            times = measure(node, db, arguments, *statements)
            for system, ms in times.items():
                ratio = statistics.median(ms) / statistics.median(times["Overlay"])
                print(f"{name:24}{system:24}{statistics.median(ms):7.1f} ms ({min(ms):.1f} to {max(ms):.1f}) {ratio:5.1f}x")


if __name__ == "__main__":
    main()
