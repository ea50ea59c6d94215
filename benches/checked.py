#!/usr/bin/env python3
"""Compares the checked views with the unchecked ones of an earlier program, on a network of two-channel sensors.

    python3 -m pip install -r benches/requirements.txt
    cargo build --release
    python3 benches/checked.py --previous PATH

Method:
- Each sensor has two channels of PM2.5 and humidity, every 2 minutes until now: 43 million rows at the default size.
- Each program is one node, which imports the same Parquet file. With --live-hours, the last hours arrive as line protocol
  instead, in one request for each time. The programs take turns, and round 0 is a warm-up.
- The previous program reads TABLE_current_aqi and TABLE_hourly, and the current one TABLE_current and TABLE_checked.
  The present state has all columns of its view. Each round takes another site, so no result comes from the cache.
- The page is published again before each request, so that its list is computed and not taken from the cache.
- The node's CPU time is printed beside the elapsed time, because it varies less on a busy machine.
"""

import argparse
import json
import random
import statistics
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import duckdb
from nodes import Cluster, body, spread, timed

# Importing `nodes` has added `tests/` to the path.
import influx

INTERVAL_S = 120
ROWS = """
    SELECT to_timestamp({first_s} + i // {sensors} * {interval_s}) AS time, printf('s%04d', i % {sensors}) AS sensor,
        45 + i % {sensors} // 50 / 100 AS latitude, -122 + i % {sensors} % 50 / 100 AS longitude,
        round(12 + 8 * sin(i // {sensors} / 200) + hash(i) % 30 / 10, 1) AS pm25_a,
        round(pm25_a + hash(i, 1) % 20 / 10, 1) AS pm25_b, round(40 + hash(i, 2) % 300 / 10, 1) AS humidity
    FROM range({first}, {end}) AS t(i)"""
LINE = """format('air,sensor={},latitude={},longitude={} pm25_a={},pm25_b={},humidity={} {}',
    sensor, latitude, longitude, pm25_a, pm25_b, humidity, epoch_ns(time))"""
DECLARE = "table declare air --site sensor --value pm25_a --value pm25_b --value humidity --latitude latitude --longitude longitude"
#: The views of the present and of the hours.
VIEWS = {"previous": ("air_current_aqi", "air_hourly"), "current": ("air_current", "air_checked")}


def write_readings(file, arguments):
    """Writes the rows to import, and returns the requests that have the later ones."""
    sensors = arguments.sensors
    steps = arguments.days * 86400 // INTERVAL_S
    imported = steps - arguments.live_hours * 3600 // INTERVAL_S
    first_s = int(time.time()) - (steps - 1) * INTERVAL_S

    def rows(first, end):
        return ROWS.format(first_s=first_s, sensors=sensors, interval_s=INTERVAL_S, first=first * sensors, end=end * sensors)

    db = duckdb.connect()
    db.execute(f"SET enable_progress_bar = false; COPY ({rows(0, imported)}) TO '{file}'")
    requests = db.sql(f"SELECT string_agg({LINE}, chr(10)) FROM ({rows(imported, steps)}) GROUP BY time ORDER BY time")
    print(f"{steps * sensors:,} rows; seed {arguments.seed}", flush=True)
    return [lines.encode() for (lines,) in requests.fetchall()]


def measure(node, views, site, title, arguments):
    """Returns the seconds of each task by each clock, and checks that its result is complete."""
    present, hours = views
    seconds = {}

    def run(task, call):
        before = node.cpu_s()
        seconds[task, "elapsed"], result = timed(call)
        seconds[task, "CPU"] = node.cpu_s() - before
        return result

    rows = run("the present state", lambda: node.table(f"SELECT * FROM {present}"))
    assert len(rows["aqi"].drop_null()) == arguments.sensors, f"{present} lacks sensors"
    node.run("publish", "air", "--title", title)
    page = run("the public list", lambda: body(f"http://{node.address}/api/v1/public/air"))
    assert sum(site["aqi"] is not None for site in json.loads(page)["sites"]) == arguments.sensors, "the page lacks sensors"
    rows = run("one site's hours", lambda: node.table(f"SELECT * FROM {hours} WHERE site_id = '{site}' AND parameter = 'PM2.5'"))
    assert len(rows["value"].drop_null()) >= 24 * arguments.days - 1, f"{hours} lacks hours"
    return seconds


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--overlay", default="target/release/overlay", help="the current program; empty to omit it")
    parser.add_argument("--previous", metavar="PATH", help="a program that has TABLE_current_aqi")
    parser.add_argument("--sensors", type=int, default=2000)
    parser.add_argument("--days", type=int, default=30)
    parser.add_argument("--live-hours", type=int, default=0)
    parser.add_argument("--correction", action="store_true", help="let the current program apply EPA's correction")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    programs = {"previous": arguments.previous, "current": arguments.overlay}
    generator = random.Random(arguments.seed)
    milliseconds = {}
    with ExitStack() as stack:
        file = Path(stack.enter_context(tempfile.TemporaryDirectory()), "air.parquet")
        requests = write_readings(file, arguments)
        nodes = {name: stack.enter_context(Cluster(program=program)) for name, program in programs.items() if program}
        for name, node in nodes.items():
            node.run("import", file, *(["--key", "sensor,time"] if requests else []))
            node.run(*DECLARE.split(), *(["--correction", "epa"] if arguments.correction and name == "current" else []))
            headers = {"Authorization": f"Token {(node.dir / '.overlay/cluster.key').read_text().strip()}"}
            for lines in requests:
                status, response = influx.post(f"http://{node.address}/write?db={influx.DATABASE}", lines, headers)
                assert status == 204, response
            node.wait_until_compacted()
        for node in nodes.values():
            node.wait_until_loaded()
        for number, sensor in enumerate(generator.sample(range(arguments.sensors), arguments.rounds + 1)):
            site = f"s{sensor:04}"
            for name, node in nodes.items():
                for task, seconds in measure(node, VIEWS[name], site, f"Round {number}", arguments).items():
                    milliseconds.setdefault(task, {}).setdefault(name, []).append(seconds * 1e3)
    for (task, clock), times in milliseconds.items():
        medians = [statistics.median(values[1:]) for values in times.values()]
        for (name, values), median in zip(times.items(), medians):
            print(f"{task:20}{clock:9}{name:10}{spread(values[1:]):>32} ms {median / medians[0]:5.2f}x")


if __name__ == "__main__":
    main()
