#!/usr/bin/env python3
"""Loads one export with `overlay import` and with `influx -import`. Requires `influxd` and `influx` in PATH.
The exit code is 1 if the counts or the sums differ, or if Overlay is less than five times as fast."""

import argparse
import subprocess
import sys

from nodes import Cluster, launcher, timed
from influx import InfluxDB  # `nodes` adds its directory to the path.

FIELDS = {"pm25": lambda n: n % 997 / 4, "particles": lambda n: f"{n % 5003}i", "ok": lambda n: n % 7 > 0, "status": lambda n: f'"s{n % 5}"'}
DATABASES = {"sensors": "_database IS NULL", "school": "_database = 'school'"}
# A shard has a week, here of one point per minute.
SHARD_POINTS = 7 * 1440
parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--overlay", default=launcher.PROJECT / "target/release/overlay")
parser.add_argument("--lines", type=int, default=20_000_000)
parser.add_argument("--sensors", type=int, default=50)
arguments = parser.parse_args()
points = arguments.lines // (len(DATABASES) * arguments.sensors * len(FIELDS))

with Cluster(program=arguments.overlay) as cluster, InfluxDB() as influx:
    with (cluster.dir / "export").open("w") as file:
        file.write("# DDL\nCREATE DATABASE school\n# DML\n")
        for seed, database in enumerate(DATABASES):
            file.write(f"# CONTEXT-DATABASE:{database}\n# CONTEXT-RETENTION-POLICY:autogen\n")
            for start in range(0, points, SHARD_POINTS):
                minutes = range(start, min(start + SHARD_POINTS, points))
                for sensor in range(arguments.sensors):
                    for name, value in FIELDS.items():
                        file.writelines(f"air,sensor=s{sensor} {name}={value(n + sensor + seed)} {1_599_436_800 + 60 * n}000000000\n" for n in minutes)
    ours, _ = timed(lambda: cluster.run("import", "export"))
    command = ["influx", "-host", "127.0.0.1", "-port", influx.address.split(":")[1], "-import", "-path", file.name]
    theirs, _ = timed(lambda: subprocess.run(command, check=True, capture_output=True))
    totals = "SELECT count(pm25), sum(pm25), count(particles), sum(particles), count(ok), count(status) FROM"
    for database, condition in DATABASES.items():
        found = [float(value) for value in cluster.query(f"{totals} air WHERE {condition}").split()[-1].split(b",")]
        expected = influx.query(f"{totals} {database}..air")[0]["values"][0][1:]
        assert found == expected, (database, found, expected)
print(f"equal counts and sums; Overlay {ours:.1f} s, InfluxDB {theirs:.1f} s: {theirs / ours:.1f}x")
sys.exit(theirs < 5 * ours)
