"""`overlay calibrate --network` and its job, on Denver's uncleaned network and on devices of two makes."""

import csv
import json
import math
import os
import re
import time
import urllib.request
from datetime import datetime

import pytest
from launcher import Cluster, wait_until

pytestmark = pytest.mark.step("air-quality")

HOUR = 3600
DAY = 24 * HOUR
SENSORS_AT = {"NJH": ["CS1"], "Globeville": ["CS2", "CS3", "CS4"], "LaCasa": ["CS5"]}
FITS = """SELECT to_unixtime(from_utc) AS day, to_unixtime(to_utc) AS expiry, make, intercept, slope, raw_max, error_high, note
    FROM air_calibrations WHERE site_id IS NULL ORDER BY day, make"""


@pytest.fixture
def node():
    with Cluster() as cluster:
        yield cluster


def select(node, sql):
    return json.loads(node.run("sql", sql, "--format", "json"))


def read(path, site):
    """Returns the position and the PM2.5 by site and Unix time."""
    with open(path, newline="") as file:
        rows = list(csv.DictReader(file))
    times = [int(datetime.fromisoformat(f"{row['time']}+00:00").timestamp()) for row in rows]
    return {(row[site], utc): (row["lat"], row["lon"], float(row["pm25"])) for row, utc in zip(rows, times)}


def load(node, table, hours, start=0, end=math.inf, shift=0):
    lines = ["time,site,lat,lon,pm25"]
    for (site, utc), (lat, lon, value) in hours.items():
        if start <= utc < end:
            lines.append(f"{time.strftime('%Y-%m-%dT%H:%M:%SZ', time.gmtime(utc + shift))},{site},{lat},{lon},{value}")
    (node.dir / f"{table}{start}.csv").write_text("\n".join(lines) + "\n")
    node.run("import", f"{table}{start}.csv", "--table", table)


def declare(node, table, *options):
    node.run("table", "declare", table, *"--site site --latitude lat --longitude lon --duration 1h --value pm25".split(), *options)


def add_monitors(node):
    declare(node, "monitors", "--checked")
    node.run("network", "air", "--add", "monitors")


def calibrate(node, *options):
    return json.loads(node.run("calibrate", "air", "--network", "--format", "json", *options))


def jobs(node):
    return json.loads(node.run("job", "list", "--json"))


def rmse(errors):
    return math.sqrt(sum(error**2 for error in errors) / len(errors))


@pytest.mark.skipif("WHOLE_YEAR" not in os.environ, reason="the release check network-calibration runs it")
def test_sensors_match_the_monitor_that_was_left_out(node, denver):
    sensors = read(denver / "sensors.csv", "sensor")
    monitors = read(denver / "monitors.csv", "site")
    load(node, "air", sensors)
    load(node, "monitors", monitors)
    declare(node, "air")
    add_monitors(node)
    raw_errors = []
    errors = []
    covered = 0
    for monitor, sites in SENSORS_AT.items():
        calibrate(node, "--exclude-monitor", monitor, "--apply")
        node.run("calibrate", "air", "--network", "--stop")
        for site in sites:
            first = min(utc for sensor, utc in sensors if sensor == site)
            for row in select(node, f"SELECT to_unixtime(utc) AS start, value, value_low, value_high FROM air_checked WHERE site_id = '{site}'"):
                utc = row["start"]
                raw = sensors[site, utc][2]
                has_other = any((other, utc - 2 * HOUR) in monitors for other in SENSORS_AT if other != monitor)
                if utc >= first + 30 * DAY and 0 <= raw <= 2000 and (monitor, utc) in monitors and has_other:
                    reference = monitors[monitor, utc][2]
                    raw_errors.append(raw - reference)
                    # A withheld hour counts with its raw error, and one without an interval as not covered.
                    errors.append((raw if row.get("value") is None else row["value"]) - reference)
                    covered += row.get("value_low") is not None and row["value_low"] <= reference <= row["value_high"]
    print(f"RMSE {rmse(errors):.3f}, coverage {covered / len(errors):.1%}")
    assert (len(errors), round(rmse(raw_errors), 2)) == (26_557, 5.59)
    assert rmse(errors) <= 3.7
    assert 0.85 <= covered / len(errors) <= 0.95


def test_the_job_catches_up_and_later_hours_change_no_earlier_fit(node, denver):
    tables = {"air": read(denver / "sensors.csv", "sensor"), "monitors": read(denver / "monitors.csv", "site")}
    # The first ten days end twelve days ago, so their fits have expired.
    gap = min(utc for _, utc in tables["air"]) // DAY * DAY + 10 * DAY
    today = int(time.time()) // DAY * DAY
    shift = today - 12 * DAY - gap
    for table, hours in tables.items():
        load(node, table, hours, end=gap - 2 * HOUR, shift=shift)
    declare(node, "air")
    node.run("calibrate", "air", "--network", code=2, message="--add TABLE")
    add_monitors(node)
    [early] = calibrate(node)
    assert (early["monitors"], jobs(node), json.loads(node.run("calibrate", "air", "--format", "json"))) == (sorted(SENSORS_AT), [], [])

    calibrate(node, "--apply")
    stored = select(node, FITS)
    assert [row["slope"] for row in stored] == [day["fit"]["slope"] for day in early["fits"]]
    assert stored[-1]["expiry"] == gap + shift + 8 * DAY
    wait_until(lambda: "expire" in str(jobs(node)))
    assert jobs(node)[0]["state"] == "failing"

    for table, hours in tables.items():
        load(node, table, hours, start=gap - 2 * HOUR, end=gap + 12 * DAY, shift=shift)
    wait_until(lambda: jobs(node)[0]["state"] == "ok", seconds=180)
    continued = select(node, FITS)
    assert continued[: len(stored)] == stored
    assert [row["day"] for row in continued if row["day"] <= today] == list(range(stored[0]["day"], today + 1, DAY))

    # Only the days that lacked hours differ when the whole history is fitted again.
    calibrate(node, "--apply")
    changed = [old["day"] for old, new in zip(continued, select(node, FITS)) if old != new]
    assert stored[0]["day"] < gap + shift
    assert changed == [row["day"] for row in stored if row["day"] > gap + shift]
    node.run("calibrate", "air", "--network", "--stop")
    assert jobs(node) == []


def test_the_job_of_an_archive_waits_and_a_second_run_replaces_its_fits(node):
    air = {utc: round(15 + 10 * math.sin(utc / 5 / HOUR), 2) for utc in range(18_000 * DAY, 18_008 * DAY, HOUR)}
    load(node, "air", {("near", utc): (45.0, 7.0, 2 * value) for utc, value in air.items()})
    load(node, "monitors", {("agency", utc): (45.0, 7.0, value) for utc, value in air.items()})
    declare(node, "air")
    add_monitors(node)
    for _ in range(2):
        [report] = calibrate(node, "--apply")
        assert len(select(node, FITS)) == len(report["fits"]) > 0
    wait_until(lambda: "nothing to fit" in str(jobs(node)))
    assert jobs(node)[0]["state"] == "ok"


def test_a_live_monitor_that_fails_does_not_calibrate(node):
    start = 18_000 * DAY
    air = {utc: round(15 + 10 * math.sin(utc / 5 / HOUR), 2) for utc in range(start, start + 16 * DAY, HOUR)}
    load(node, "air", {("near", utc): (45.0, 7.0, 2 * value) for utc, value in air.items()})
    declare(node, "air")
    lines = ["location_id,sensors_id,location,datetime,lat,lon,parameter,units,value"]
    for utc, value in air.items():
        end = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(utc + HOUR))
        lines.append(f"1,1,Park,{end},45.0,7.0,pm25,µg/m³,{value if utc < start + 8 * DAY else 985 if utc < start + 12 * DAY else -99}")
    (node.dir / "monitors.csv").write_text("\n".join(lines) + "\n", encoding="utf-8")
    node.run("import", "monitors.csv", "--constant", "source=openaq-archive")
    node.run("network", "air", "--add", "monitors")
    calibrate(node, "--apply")
    fits = select(node, FITS)
    assert fits[-1]["day"] >= start + 14 * DAY and [round(fit["slope"], 2) for fit in fits] == [0.5] * len(fits), fits


def test_a_fit_applies_only_to_its_make_and_never_comes_from_a_private_site(node):
    today = int(time.time()) // DAY * DAY
    air = {utc: round(15 + 10 * math.sin(utc / 5 / HOUR), 2) for utc in range(today - 8 * DAY, today - HOUR, HOUR)}
    messages = {"tasmota": b'{"SDS0X1": {"PM2.5": 5}}', "sensor-community": b'{"sensordatavalues": [{"value_type": "SDS_P2", "value": "5"}]}'}
    for site, kind, latitude, status in [
        ("near", "tasmota", 45.008, "outdoor"),
        ("far", "tasmota", 45.01, "outdoor"),
        ("other", "sensor-community", 45.01, "outdoor"),
        ("home", "sensor-community", 45.0, "private"),
    ]:
        settings = node.run("device", "add", kind, site, "--position", f"{latitude},7", "--status", status)
        secret = re.search("ovl_[0-9a-f]+", settings)[0]
        urllib.request.urlopen(f"http://{node.state()}/device/{secret}", messages[kind]).close()
        rows = [f"('{time.strftime('%Y-%m-%dT%H:%M:%SZ', time.gmtime(utc))}', '{site}', {2 * value})" for utc, value in air.items()]
        node.run("sql", f"INSERT INTO air (time, sensor, pm25) VALUES {', '.join(rows)}")
    wait_until(lambda: all(device["instruments"] for device in json.loads(node.run("device", "list", "--format", "json"))))
    load(node, "monitors", {("agency", utc): (45.0, 7.0, value) for utc, value in air.items()})
    add_monitors(node)

    [report] = calibrate(node, "--monitor", "agency", "--apply")
    assert (report["make"], report["sensors"]) == ("import:pm25@tasmota", ["near"])
    rows = select(node, f"SELECT site_id, value / raw AS ratio FROM air_checked WHERE to_unixtime(utc) = {today - DAY}")
    assert {row["site_id"]: round(row["ratio"], 2) for row in rows} == {"near": 0.5, "far": 0.5, "other": 1, "home": 1, "agency": 1}
