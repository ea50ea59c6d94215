"""EPA's colocation study of 2019, from its raw files, compared with the answers of R, openair and EPA's programs."""

import csv
import io
import json
import math
import os
import re
import subprocess
import tarfile
from datetime import datetime

import pytest
from launcher import PROJECT, Cluster

from . import required_directory

pytestmark = pytest.mark.step("air-quality")

ARCHIVE = required_directory("DATASETS") / "epa-colocation-2019.tar.xz"
ORACLE = required_directory("ORACLE") / "colocation"
SENSORS = ["RT01", "RT02", "RT03"]
TEST_FROM = "2019-08-16T05:00:00Z"
READINGS_MIN = 45
# The goal for the RMSE of days that a fit has not seen.
RMSE_MAX = {"PM2.5": 1.5, "OZONE": 3.5}


@pytest.fixture(scope="module")
def node():
    """Imports and declares the files with the commands of the documentation."""
    page = (PROJECT / "docs/analyse/calibration.md").read_text(encoding="utf-8")
    script = "".join(re.findall(r"^```sh\n(.*?)^```$", page, re.M | re.S))
    with Cluster() as cluster, tarfile.open(ARCHIVE) as archive:
        for member in archive:
            if member.name.endswith(".csv"):
                (cluster.dir / os.path.basename(member.name)).write_bytes(archive.extractfile(member).read())
        environment = cluster.environment | {"PATH": f"{cluster.program.parent}{os.pathsep}{os.environ['PATH']}"}
        subprocess.run(["bash", "-ec", script], cwd=cluster.dir, env=environment, check=True, timeout=cluster.timeout)
        yield cluster


def oracle(name):
    with open(ORACLE / f"{name}.csv", newline="") as file:
        return list(csv.DictReader(file))


def near(expected, tolerance=1e-8):
    return pytest.approx(expected, abs=tolerance, rel=0)


def select(node, sql, keys):
    """Returns the last column of a result as numbers, by the first `keys` columns. NULLs are omitted."""
    rows = list(csv.reader(io.StringIO(node.run("sql", sql, "--format", "csv"))))[1:]
    assert len({tuple(row[:keys]) for row in rows}) == len(rows)
    return {tuple(row[:keys]): float(row[-1]) for row in rows if row[-1]}


def expected_hours(column, readings_min):
    hours = [row for row in oracle("hourly") if int(row[f"{column}_readings"]) >= readings_min]
    return {(row["sensor"], row["utc"]): float(row[column]) for row in hours}


def calibrate(node, parameter, *options):
    sites = [word for sensor in SENSORS for word in ("--site", sensor)]
    return json.loads(node.run("calibrate", "toco", *sites, "--parameter", parameter, "--format", "json", *options))


def evaluation(site, period, values, interval):
    [row] = [row for row in site["evaluations"] if (row["period"], row["values"], row["interval"]) == (period, values, interval)]
    return row


@pytest.mark.parametrize(("parameter", "column"), [("PM2.5", "pm25"), ("OZONE", "o3")])
def test_hours(node, parameter, column):
    rows = f"WHERE parameter = '{parameter}' AND readings > 0"
    counts = {(row["sensor"], row["utc"]): int(row[f"{column}_readings"]) for row in oracle("hourly") if row[column]}
    assert select(node, f"SELECT site_id, utc, readings FROM toco_hourly {rows}", 2) == counts
    assert select(node, f"SELECT site_id, utc, value FROM toco_hourly {rows}", 2) == near(expected_hours(column, 1))
    assert select(node, f"SELECT site_id, utc, value FROM toco_checked {rows}", 2) == near(expected_hours(column, READINGS_MIN))


def test_humidity(node):
    expected = {(row["sensor"], row["utc"]): float(row["rh"]) for row in oracle("hourly") if row["rh"]}
    assert select(node, "SELECT site_id, utc, raw FROM toco_checked WHERE parameter = 'RHUM'", 2) == near(expected)


def test_nowcast_of_checked_hours(node):
    nowcast = "nowcast(value) OVER (PARTITION BY site_id, parameter ORDER BY utc)"
    sql = f"SELECT site_id, utc, {nowcast} FROM toco_checked WHERE parameter = 'PM2.5'"
    expected = {(row["sensor"], row["utc"]): float(row["pm25_nowcast"]) for row in oracle("hourly") if row["pm25_nowcast"]}
    assert select(node, sql, 2) == near(expected)


def test_days(node):
    days = "SELECT {}, day, hours, complete, mean FROM {}_daily WHERE parameter = 'PM2.5'"
    actual = select(node, days.format("site_id", "toco"), 4) | select(node, days.format("'reference'", "monitor"), 4)
    expected = {}
    for row in oracle("daily"):
        expected[row["sensor"], row["day"], row["hours"], "true" if int(row["hours"]) >= 18 else "false"] = float(row["mean"])
    assert actual == near(expected)


def test_reference_by_hour_of_the_day(node):
    sql = "SELECT hour(local_time), avg(value) FROM monitor_checked WHERE parameter = 'OZONE' GROUP BY 1"
    assert select(node, sql, 1) == near({(row["hour"],): float(row["o3"]) for row in oracle("reference-by-hour") if row["o3"]})


@pytest.mark.parametrize("parameter", ["PM2.5", "OZONE"])
@pytest.mark.parametrize("model", ["linear", "humidity"])
def test_fits_and_metrics(node, parameter, model):
    report = calibrate(node, parameter, "--test-from", TEST_FROM, *(["--humidity"] if model == "humidity" else []))
    sites = {site["site_id"]: site for site in report["sites"]}
    fits = [row for row in oracle("calibration") if (row["parameter"], row["model"]) == (parameter, model)]
    assert [row["sensor"] for row in fits] == list(sites)
    for row in fits:
        site = sites[row["sensor"]]
        fit = site["tested_fit"]
        corrected = evaluation(site, "test", "corrected", "hour")
        actual = {
            "fit_pairs": fit["pairs"],
            "intercept": fit["intercept"],
            "slope": fit["slope"],
            "humidity_slope": fit["humidity_slope"] or 0,
            "test_pairs": corrected["pairs"],
            "test_rmse_raw": evaluation(site, "test", "raw", "hour")["rmse"],
            "test_rmse": corrected["rmse"],
        }
        assert actual == near({name: float(row[name]) for name in actual})
        assert (site["reference"]["site_id"], site["clock_shift"], site["refusal"]) == ("Burdens Creek", None, None)
        assert ["narrow" in warning for warning in site["warnings"]] == ([True] if parameter == "PM2.5" else [])

    # Least squares miss the goal for one sensor's ozone, also in the oracle: 3.66 ppb, or 3.53 with humidity.
    missed = [name for name, site in sites.items() if evaluation(site, "test", "corrected", "hour")["rmse"] > RMSE_MAX[parameter]]
    assert missed == (["RT03"] if parameter == "OZONE" else [])

    metrics = [row for row in oracle("evaluation") if row["parameter"] == parameter]
    assert len(metrics) == (6 if parameter == "PM2.5" else 3)
    for row in metrics:
        actual = evaluation(sites[row["sensor"]], "all", "raw", row["interval"])
        names = ["pairs", "slope", "intercept", "r2", "bias", "rmse", "nrmse"]
        assert [actual[name] for name in names] == near([float(row[name]) for name in names])

    [expected] = [row for row in oracle("precision") if row["parameter"] == parameter]
    [actual] = [row for row in report["precision"] if (row["values"], row["interval"]) == ("raw", "hour")]
    names = ["intervals", "sd", "cv"]
    assert [actual[name] for name in names] == near([float(expected[name]) for name in names], 0.001)


@pytest.mark.parametrize("parameter", RMSE_MAX)
def test_applied_fits_have_the_error_of_their_test(node, parameter):
    calibrate(node, parameter, "--test-from", TEST_FROM, "--apply")
    try:
        later = f"WHERE parameter = '{parameter}' AND utc >= '{TEST_FROM}'"
        sensors = select(node, f"SELECT site_id, utc, value FROM toco_checked {later}", 2)
        reference = select(node, f"SELECT utc, value FROM monitor_checked {later}", 1)
    finally:
        node.run("sql", "DELETE FROM toco_calibrations WHERE true")
    fits = [row for row in oracle("calibration") if (row["parameter"], row["model"]) == (parameter, "linear")]
    for row in fits:
        errors = [value - reference[utc,] for (site, utc), value in sensors.items() if site == row["sensor"] and (utc,) in reference]
        assert len(errors) == int(row["test_pairs"])
        assert math.sqrt(sum(error**2 for error in errors) / len(errors)) == near(float(row["test_rmse"])), row["sensor"]


def test_purpleair_preset_checks_and_corrects_as_asnat_does(node):
    cases = oracle("purpleair")
    start = int(datetime.fromisoformat(TEST_FROM).timestamp())
    lines = ["time_stamp,sensor_index,humidity,pm2.5_atm_a,pm2.5_atm_b"]
    for site, case in enumerate(cases, 1):
        lines += [f"{start + second},{site},{case['humidity']},{case['a']},{case['b']}" for second in range(0, 3600, 120)]
    (node.dir / "purpleair.csv").write_text("\n".join(lines) + "\n")
    node.run("import", "purpleair.csv", "--table", "purple", "--preset", "purpleair")
    # ASNAT keeps negative results. Like AirSensor2 and AirGradient, Overlay makes them 0.
    expected = {(str(site),): max(0.0, float(case["pm25"])) for site, case in enumerate(cases, 1) if case["pm25"]}
    # ASNAT drops an hour without a valid humidity, which would hide smoke. Overlay assumes 50 %.
    for site, case in enumerate(cases, 1):
        if case["humidity"] in ("", "-1", "101"):
            expected[str(site),] = 0.524 * float(case["a"]) - 0.0862 * 50 + 5.75
        # It also drops the good channel beside an impossible one.
        if (case["a"], case["b"]) == ("10", "3000"):
            expected[str(site),] = 0.524 * 10 - 0.0862 * 50 + 5.75
    assert select(node, "SELECT site_id, value FROM purple_checked WHERE parameter = 'PM2.5'", 1) == near(expected)
