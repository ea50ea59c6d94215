"""`overlay calibrate` on made-up sensors, whose errors are known."""

import csv
import io
import json
import math
import random
from datetime import UTC, datetime, timedelta

import pytest
from launcher import Cluster

pytestmark = pytest.mark.step("calibrate")

START = datetime(2024, 6, 1, tzinfo=UTC)
HOURS = 240
MIDDLE = "2024-06-06"
SEED = 1
GENERATOR = random.Random(SEED)
AIR = [round(30 + 20 * math.sin(hour * math.tau / 24) + GENERATOR.uniform(0, 10), 1) for hour in range(HOURS + 5)]
PLACE = "--site site --site-name name --latitude lat --longitude lon --duration 1h"


def load(node, table, sites, declaration):
    """Imports sites by (ID, name, latitude, first hour), each with a function from the hour to PM2.5 and ozone."""
    lines = ["time,site,name,lat,lon,pm25,o3"]
    for (site, name, latitude, first), values in sites.items():
        for hour in range(HOURS):
            pm25, ozone = values(hour)
            time = START + timedelta(hours=first + hour)
            lines.append(f"{time:%Y-%m-%dT%H:%M:%SZ},{site},{name},{latitude},-21.9,{pm25:.4f},{ozone:.4f}")
    (node.dir / f"{table}.csv").write_text("\n".join(lines) + "\n")
    node.run("import", f"{table}.csv", "--preset", "none")
    node.run("table", "declare", table, *PLACE.split(), *declaration.split())


@pytest.fixture(scope="module")
def node():
    print(f"seed {SEED}")
    sensors = {
        ("s1", "Library", 64.1, 0): lambda hour: (2 * AIR[hour] + 4, AIR[hour] / 2),
        ("drifts", "School", 64.1, 0): lambda hour: (0, AIR[hour] * (2 if hour < 120 else 4)),
        ("recovers", "Park", 64.1, 0): lambda hour: (AIR[hour] * (2 if hour < 120 else 1), 0),
        ("early", "Harbour", 64.1, 0): lambda hour: (AIR[hour + 5], 0),
    }
    monitors = {
        ("closed", "Old Mill", 64.1, -1000): lambda hour: (AIR[hour], AIR[hour] / 1000),
        ("m1", "Town's Hall", 64.11, 0): lambda hour: (AIR[hour], AIR[hour] / 1000),
    }
    with Cluster() as cluster:
        load(cluster, "air", sensors, "--value pm25 --value o3=OZONE:PPB")
        load(cluster, "near", monitors, "--value pm25 --value o3=OZONE:PPM --checked")
        load(cluster, "far", {("m2", "Airport", 64.2, 0): lambda hour: (AIR[hour] + 1, 0)}, "--value pm25 --checked")
        yield cluster


def calibrate(node, *options):
    [site] = json.loads(node.run("calibrate", "air", "--format", "json", *options))["sites"]
    return site


def stored(node, site):
    return [row for row in json.loads(node.run("calibrate", "air", "--format", "json")) if row["site_id"] == site]


def values(node, site):
    sql = f"SELECT value FROM air_checked WHERE site_id = '{site}' AND parameter = 'OZONE' ORDER BY utc"
    return [float(row["value"]) for row in csv.DictReader(io.StringIO(node.run("sql", sql, "--format", "csv")))]


def test_uses_the_nearest_agency_monitor_with_data_in_the_period(node):
    site = calibrate(node, "--site", "library")
    reference = site["reference"]
    assert (site["site_id"], reference["table"], reference["site_id"]) == ("s1", "near", "m1")
    # A degree of latitude is 111.2 km.
    assert reference["distance_km"] == pytest.approx(1.112, abs=0.001)
    assert [site["tested_fit"][name] for name in ("pairs", "intercept", "slope")] == pytest.approx([120, -2, 0.5])
    assert site["warnings"] == ["only 240 hours are paired; EPA asks for 30 days"]
    assert stored(node, "s1") == []


def test_finds_a_reference_by_name_and_converts_its_unit(node):
    site = calibrate(node, "--site", "s1", "--parameter", "o3", "--reference", "near:town's hall")
    assert (site["unit"], site["tested_fit"]["slope"]) == ("PPB", pytest.approx(2))


def test_prints_text_and_markdown_with_warnings(node):
    result = node.call("calibrate", "air", "--site", "s1", "--reference", "far")
    assert result.returncode == 0, result.stderr
    assert "Reference: far:m2 (Airport), 11.1 km away\n" in result.stdout
    assert "corrected = -1.0000 + 0.5000 × raw" in result.stdout
    assert "warning: site s1: the reference is 11.1 km away" in result.stderr
    report = node.run("calibrate", "air", "--site", "s1", "--site", "early", "--format", "markdown")
    assert report.startswith("## PM2.5 at site s1 (Library), in UG/M3\n")
    assert "| days | test | corrected | 5 | 1.000 |" in report
    assert "## Agreement between the sensors" in report
    [warning] = [line for line in report.splitlines() if "clock" in line]
    assert "moved 5 hours later" in warning


def test_leads_a_logger_without_site_or_position_to_a_fit(node):
    lines = [f"{START + timedelta(hours=hour):%Y-%m-%dT%H:%M:%SZ},{4 * AIR[hour]:.1f}\n" for hour in range(24)]
    (node.dir / "logger.csv").write_text("time,pm25\n" + "".join(lines))
    node.run("import", "logger.csv")
    node.run("table", "declare", "logger", "--value", "pm25")
    node.run("calibrate", "logger", message="add --site SITE; `overlay site logger`")
    node.run("calibrate", "logger", "--site", "logger", code=2, message="`overlay site logger SITE --position LAT,LON`")
    node.run("site", "logger", "logger", "--position", "64.11,-21.9")
    node.run("calibrate", "logger", "--site", "logger", message="0.2500 × raw")
    node.run("calibrate", "logger", "-o", "logger.html")
    assert "0.2500 × raw" in (node.dir / "logger.html").read_text()
    node.run("calibrate", "air", "-o", "air.html", code=2, message="has 4 sites; choose one with --site")


def test_refuses_a_fit_that_is_worse_than_raw(node):
    node.run("calibrate", "air", "--site", "recovers", "--apply", code=1, message="0.000 without a calibration")
    assert stored(node, "recovers") == []


def test_a_second_calibration_leaves_earlier_hours_alone(node):
    school = ["--site", "School", "--parameter", "ozone"]
    # Its neighbours read far less ozone.
    node.run("flag", "air", *school, "--confirm", "--reason", "beside the monitor")
    calibrate(node, *school, "--to", "2024-06-05", "--apply")
    assert values(node, "drifts") == pytest.approx(AIR[:120] + [2 * value for value in AIR[120:HOURS]])
    assert calibrate(node, *school, "--from", MIDDLE, "--apply")["applied_from_utc"] == f"{MIDDLE}T00:00:00Z"
    assert values(node, "drifts") == pytest.approx(AIR[:HOURS])

    # A fit to the first period is better than none in the second, but worse than the second's own.
    node.run("calibrate", "air", *school, "--apply", code=1, message="0.000 with the one in force")
    rows = stored(node, "drifts")
    assert [row["slope"] for row in rows] == pytest.approx([0.5, 0.25])
    assert [(row["model"], row["reference_site"], row["to_utc"]) for row in rows] == [("linear", "m1", None)] * 2
    assert [rows[0]["raw_min"], rows[0]["raw_max"]] == pytest.approx([2 * min(AIR[:60]), 2 * max(AIR[:60])])


def test_applies_from_a_given_time(node):
    calibrate(node, "--site", "s1", "--parameter", "ozone", "--apply", "--apply-from", "2024-06-09T12:00", "--tz", "Europe/Paris")
    try:
        assert [row["from_utc"] for row in stored(node, "s1")] == ["2024-06-09T10:00:00Z"]
    finally:
        node.run("sql", "DELETE FROM air_calibrations WHERE site_id = 's1'")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--site s1 --reference air:Library", "cannot be its own reference"),
        ("--site s1 --reference near:closed", "no other site with at least 12 usable hours of PM2.5"),
        ("--site s1 --reference near:Town", 'table near has no site "Town"; list its sites with `overlay site near`'),
        ("--site s1 --from 2025-01-01", "no usable hour of PM2.5"),
        ("--site s1 --test-from 2024-06-01T03:00", "3 hours are left for the fit"),
        ("--site s1 --humidity", "no usable humidity"),
        ("--site early --parameter ozone", "the sensor's value never changes"),
    ],
)
def test_explains_why_there_is_no_fit(node, options, message):
    node.run("calibrate", "air", *options.split(), code=2, message=message)
