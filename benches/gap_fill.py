#!/usr/bin/env python3
"""Compares time_bucket_gapfill with the equivalent statement in DuckDB.

    python3 -m pip install -r benches/requirements.txt
    cargo build --release
    python3 benches/gap_fill.py

Method:
- Each sensor reports every five minutes for 30 days, at its own second. A tenth of the hours and a twentieth of the days
  are missing. The default 2,000 sensors have 14.8 million readings, and the result has 1.44 million rows.
- Overlay is one node, queried over HTTP for Arrow. DuckDB runs in process on its own storage, once in time order, as the
  rows arrive, and once sorted by sensor. It joins the hourly means to a grid, and fills them with window functions.
- Each round adds another constant to the means, so that no result is cached. Round 0 is a warm-up. All results must be equal.
"""

import argparse
import statistics
from pathlib import Path

import duckdb
from nodes import Cluster, spread, timed

ROWS = """
    SELECT TIMESTAMPTZ '2020-09-01 00:00Z' + to_seconds(step * 300 + id % 300) AS ts, printf('s%05d', id) AS sensor,
        (hash(id, step) % 900 / 10)::DOUBLE AS pm25
    FROM range({days} * 288) AS a(step), range({sensors}) AS b(id)
    WHERE hash(id, step // 12, 1) % 10 > 0 AND hash(id, step // 288, 2) % 20 > 0 ORDER BY ts"""
OURS = """SELECT time_bucket_gapfill('1 hour', ts) AS hour, sensor, {fill}(avg(pm25)) + {round} AS pm25
    FROM readings WHERE ts >= {start} AND ts < {finish} GROUP BY 1, 2"""
THEIRS = """
    WITH means AS (SELECT time_bucket(INTERVAL '1 hour', ts::TIMESTAMP) AS hour, sensor, avg(pm25) AS v
        FROM {table} WHERE ts >= {start} AND ts < {finish} GROUP BY 1, 2)
    SELECT hour, sensor, {fill} + {round} AS pm25
    FROM range(({start})::TIMESTAMP, ({finish})::TIMESTAMP, INTERVAL '1 hour') AS grid(hour)
    CROSS JOIN (SELECT DISTINCT sensor FROM means) LEFT JOIN means USING (hour, sensor)
    WINDOW w AS (PARTITION BY sensor ORDER BY hour)"""
FILLS = {"locf": "last_value(v IGNORE NULLS) OVER w", "interpolate": "fill(v) OVER w"}
# DuckDB's `fill` also extrapolates, so its values are compared only where `interpolate` has one or must have one.
DIFFERENCES = """
    WITH ends AS (SELECT sensor, date_trunc('hour', min(ts)) AS first, max(ts) AS last FROM by_time GROUP BY 1)
    SELECT count(*) FROM ours FULL JOIN theirs ON ours.hour = theirs.hour AND ours.sensor = theirs.sensor
    LEFT JOIN ends ON ours.sensor = ends.sensor
    WHERE ours.hour IS NULL OR theirs.hour IS NULL OR NOT CASE
        WHEN ours.hour < first OR ours.hour > last AND $fill = 'interpolate' THEN ours.pm25 IS NULL
        ELSE coalesce(abs(ours.pm25 - theirs.pm25) < 1e-9, false) END"""


def measure(node, db, arguments, fill):
    """Returns the seconds of each system."""
    start = "TIMESTAMPTZ '2020-09-01 00:00Z'"
    bounds = {"start": start, "finish": f"{start} + INTERVAL '{arguments.days} days'"}
    times = {}
    for round in range(arguments.rounds + 1):
        seconds, ours = timed(lambda: node.table(OURS.format(fill=fill, round=round, **bounds)))
        times.setdefault("Overlay", []).append(seconds)
        assert ours.num_rows == arguments.sensors * arguments.days * 24, ours.num_rows
        for system, table in {"DuckDB, in time order": "by_time", "DuckDB, sorted by sensor": "by_sensor"}.items():
            sql = THEIRS.format(table=table, fill=FILLS[fill], round=round, **bounds)
            seconds, theirs = timed(lambda: db.sql(sql).to_arrow_table())
            times.setdefault(system, []).append(seconds)
        db.register("ours", ours).register("theirs", theirs)
        differences = db.execute(DIFFERENCES, {"fill": fill}).fetchall()[0][0]
        assert differences == 0 and ours.num_rows == theirs.num_rows, f"{differences} rows differ with {fill}"
    return {system: seconds[1:] for system, seconds in times.items()}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bin-dir", default="target/release")
    parser.add_argument("--sensors", type=int, default=2000)
    parser.add_argument("--days", type=int, default=30)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--explain", action="store_true", help="print Overlay's plan with the time of each operator")
    arguments = parser.parse_args()
    with Cluster(program=Path(arguments.bin_dir, "overlay")) as node:
        db = duckdb.connect(str(node.dir / "duckdb"))
        db.execute("SET enable_progress_bar = false; SET TimeZone = 'UTC'")
        db.execute(f"CREATE TABLE by_time AS {ROWS.format(sensors=arguments.sensors, days=arguments.days)}")
        db.execute(f"CREATE TABLE by_sensor AS FROM by_time ORDER BY sensor, ts; COPY by_time TO '{node.dir}/readings.parquet'; CHECKPOINT")
        node.run("import", "readings.parquet")
        node.wait_until_compacted()
        print(f"{node.count('readings'):,} readings", flush=True)
        for fill in FILLS:
            times = measure(node, db, arguments, fill)
            for system, seconds in times.items():
                ratio = statistics.median(seconds) / statistics.median(times["Overlay"])
                print(f"{fill:14}{system:26}{spread([1e3 * value for value in seconds])} ms {ratio:5.1f}x", flush=True)
        if arguments.explain:
            print(node.query("EXPLAIN ANALYZE " + OURS.format(fill="locf", round=0, start="'2020-09-01'", finish="'2020-10-01'")).decode())


if __name__ == "__main__":
    main()
