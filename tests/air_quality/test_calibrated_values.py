"""Calibrations of Denver's real sensors: their intervals, their values in the real smoke of 2020, and their later tests."""

import json
import math
import time

import pytest

from . import required_directory
from .checks import HOUR, epa
from .support import Node

pytestmark = pytest.mark.step("air-quality")

FIRE = required_directory("FIRE")
PLACE = "--latitude lat --longitude lon --duration 1h"
SENSORS = "--site CS1 --site CS5 --site CS7"


@pytest.fixture(scope="module")
def node(denver):
    """Gives each sensor the readings of one day of smoke, as consecutive hours, in a table with EPA's correction and in one without."""
    with Node() as node:
        node.db.execute(f"""
            CREATE TABLE sensors AS FROM '{denver}/sensors.csv' WHERE sensor IN ('CS1', 'CS5', 'CS7') AND time BETWEEN '2019-02-01' AND '2019-06-01';
            CREATE TABLE smoke AS SELECT TIMESTAMP '2020-09-13' + to_hours(row_number() OVER (ORDER BY pm25)) AS time, pm25, 20 AS rh FROM (
                SELECT DISTINCT column06::double AS pm25 FROM read_csv('{FIRE}/data/20200913/*.csv', header = false, all_varchar = true)
                WHERE column03 = 'PM2.5'
            ) WHERE pm25 BETWEEN 0 AND 2000;
            COPY (FROM sensors UNION ALL BY NAME FROM smoke, (SELECT DISTINCT sensor, lat, lon FROM sensors)) TO '{node.dir}/sensors.csv'""")
        node.run("import", denver / "monitors.csv")
        node.run(*f"table declare monitors --site site {PLACE} --value pm25 --checked".split())
        for table, correction in ("plain", ""), ("corrected", "--correction epa"):
            node.run("import", "sensors.csv", "--table", table)
            node.run(*f"table declare {table} --site sensor {PLACE} --value pm25 --value rh=RHUM:PERCENT {correction}".split())
            node.run(*f"calibrate {table} {SENSORS} --from 2019-02-01 --to 2019-03-02 --apply".split())
        yield node


def assert_keeps_smoke(node, table):
    columns = "raw, value, value_low, calibration"
    rows = node.query(f"SELECT {columns} FROM {table}_checked WHERE parameter = 'PM2.5' AND utc > '2020-01-01'").fetchall()
    smoke = [row for row in rows if epa(row[0], 20) > 100]
    assert len(smoke) > 1000
    for raw, value, low, calibration in smoke:
        assert value >= 0.8 * epa(raw, 20) and low is None and calibration.startswith("linear"), (raw, value, low, calibration)


def test_no_calibration_from_clean_air_lowers_smoke_by_more_than_a_fifth_of_the_default_curve(node):
    assert_keeps_smoke(node, "corrected")


def test_a_sensor_without_the_curve_stays_on_its_line_in_smoke(node):
    sql = """SELECT raw, value, intercept + slope * raw FROM plain_checked AS hour JOIN plain_calibrations AS fit
        ON hour.site_id::text = fit.site_id::text WHERE hour.parameter = 'PM2.5' AND raw > 100 AND utc > '2020-01-01'"""
    rows = node.query(sql).fetchall()
    assert len(rows) > 1000
    for raw, value, on_line in rows:
        assert value == pytest.approx(on_line) and value < raw, raw


def test_an_untested_fit_of_an_old_table_keeps_smoke_and_can_be_replaced(node):
    for column in "make", "error_low", "error_high":
        node.run("sql", f"ALTER TABLE corrected_calibrations DROP COLUMN {column}")
    node.run("sql", "UPDATE corrected_calibrations SET slope = 0.037, raw_max = 1700 WHERE site_id = 'CS7'")
    assert_keeps_smoke(node, "corrected")
    output = node.run(*"calibrate corrected --site CS7 --from 2019-02-01 --to 2019-03-02 --apply --format json".split())
    [site] = json.loads(output.split("\nwarning")[0])["sites"]
    [(slope, error)] = node.query("SELECT slope, error_high FROM corrected_calibrations WHERE error_high IS NOT NULL").fetchall()
    assert (slope, error) == (site["tested_fit"]["slope"], site["errors"]["high"])
    assert 0.5 < slope < 0.65


def test_intervals_cover_the_following_months(node):
    """A fit from winter covers somewhat less than 90% of spring."""
    sql = """SELECT avg((monitor.value BETWEEN sensor.value_low AND sensor.value_high)::int)::float8
        FROM plain_checked AS sensor JOIN monitors_checked AS monitor ON sensor.utc = monitor.utc AND sensor.reference::text = 'monitors:' || monitor.site_id::text
        WHERE sensor.utc >= '2019-03-03'"""
    assert 0.8 <= node.query(sql).fetchall()[0][0] <= 0.95


def test_a_day_has_an_interval_if_all_its_hours_have_one(node):
    rows = "WHERE site_id = 'CS1' AND parameter = 'PM2.5' AND value IS NOT NULL"
    hours = f"SELECT local_time::date, CASE WHEN count(value_high) = count(*) THEN avg(value_high) END FROM plain_checked {rows} GROUP BY 1"
    expected = dict(node.query(hours).fetchall())
    assert None in expected.values() and any(expected.values())
    assert dict(node.query(f"SELECT day, value_high FROM plain_daily {rows}").fetchall()) == pytest.approx(expected, abs=0.1)


def test_the_report_states_the_error(node):
    node.run("report", "plain", "--month", "2019-04", "-o", "april.html")
    assert (node.dir / "april.html").read_text(encoding="utf-8").count(" below to ") == 3


def test_health_and_the_list_name_a_calibration_that_has_become_worse_than_none(node):
    """Both sensors that drift are calibrated before that. One is then moved away from the monitor."""
    now_s = int(time.time()) // HOUR * HOUR
    lines = {"gas": [], "station": []}
    for age in range(1, 500):
        utc = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(now_s - age * HOUR))
        ppb = 40 + 20 * math.sin(age / 4)
        gain, moved_to = (0.9, 45.2) if age < 300 else (1.5, 45.1)
        lines["station"].append(f"{utc},m,45.1,-122,{ppb / 1000}")
        lines["gas"] += [f"{utc},steady,45.1,-122,{1.5 * ppb}", f"{utc},drifted,45.1,-122,{gain * ppb}", f"{utc},moved,{moved_to},-122,{gain * ppb}"]
        if age == 300:
            drift_start = utc
    for table, options in ("gas", "PPB"), ("station", "PPM --checked"):
        (node.dir / f"{table}.csv").write_text("\n".join(["time,site,lat,lon,o3", *lines[table], ""]))
        node.run("import", f"{table}.csv")
        node.run(*f"table declare {table} --site site {PLACE} --value o3=OZONE:{options}".split())
    node.run(*f"calibrate gas --site steady --site drifted --site moved --to {drift_start} --apply".split())
    assert node.query("SELECT site_id, problem FROM gas_health").fetchall() == [("drifted", "calibration worse")]
    warnings = [line for line in node.run("calibrate", "gas").splitlines() if line.startswith("warning")]
    assert warnings == ["warning: site drifted: its calibration has become worse than none; calibrate it again"]
