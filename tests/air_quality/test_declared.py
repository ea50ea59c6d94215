"""Declared tables and flags, compared with days that DuckDB computes and with sites and hours that Python counts."""

import csv
import math
import os
import random
import re
import shlex
import unittest
import urllib.error
import urllib.request
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from typing import NamedTuple
from zoneinfo import ZoneInfo

import pytest
from launcher import Cluster, generate_dataset, linked_config

from .checks import check_series, clock_hours
from .support import DAILY_COLUMNS, DAILY_SQL, Node, comparable

pytestmark = pytest.mark.step("declared")

SEED = int(os.environ.get("SEED", random.randrange(2**32)))
START = datetime(2024, 11, 1, tzinfo=UTC)
# The coordinates, time zone and standard offset in hours. Site 13 reports 0, 0 and gets the declared time zone.
SITES = {
    "11": (34.05, -118.25, "America/Los_Angeles", -8),
    "12": (28.6, 77.2, "Asia/Kolkata", 5.5),
    "13": (0, 0, "America/Denver", -7),
}
COLUMNS = {"pm25": ("PM2.5", "UG/M3"), "o3": ("OZONE", "PPB")}
VALUES = "--value pm25 --value o3=OZONE:ppb"
SPEC = """time_zone = "America/Denver"
select = '''SELECT sensor AS site_id, name AS parameter, time AS utc, 0 AS duration, value, lat AS latitude, lon AS longitude,
    CASE name WHEN 'o3' THEN 'PPB' ELSE 'UG/M3' END AS unit FROM input'''
[readings]
stamp = "start"
[unpivot]
columns = ["pm25", "o3"]
"""


class Reading(NamedTuple):
    site: str
    column: str
    time: datetime
    value: float | None


def generate(generator):
    """Returns rows at irregular times, across the end of daylight saving time."""
    for site in SITES:
        for second in sorted(generator.sample(range(4 * 86400), 300)):
            pm25 = None if generator.random() < 0.05 else generator.randrange(900) / 10
            yield site, START + timedelta(seconds=second), pm25, None if generator.random() < 0.05 else generator.randrange(90)


def is_covered(reading, rules):
    return any(
        site == reading.site and parameter in (None, COLUMNS[reading.column][0]) and (start or reading.time) <= reading.time and (not end or reading.time < end)
        for site, parameter, start, end in rules
    )


def write_csv(cluster, name, header, rows):
    with open(cluster.dir / name, "w", newline="") as file:
        csv.writer(file).writerows([header.split(), *rows])


class Declared(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        print(f"SEED={SEED}")
        cls.node = cls.enterClassContext(Node())
        cls.rows = list(generate(random.Random(SEED)))
        cls.readings = [Reading(site, column, time, value) for site, time, *values in cls.rows for column, value in zip(COLUMNS, values)]
        wide = [(site, time.isoformat(), *SITES[site][:2], *values) for site, time, *values in cls.rows]
        write_csv(cls.node, "wide.csv", "sensor time lat lon pm25 o3", wide)
        write_csv(cls.node, "places.csv", "sensor lat lon", [("11", "", ""), *((site, *place[:2]) for site, place in SITES.items())])
        (cls.node.dir / "spec.toml").write_text(SPEC)
        cls.node.run("import", "places.csv")

    def overlay(self, command, code=0):
        return self.node.run(*shlex.split(command), code=code)

    def rows_of(self, sql):
        return self.node.query(sql).fetchall()

    def declare_wide(self, table):
        self.overlay(f"import wide.csv --table {table} --key sensor --granularity day")
        self.overlay(f"table declare {table} --site sensor {VALUES} --latitude lat --longitude lon --time-zone America/Denver")

    def check(self, table, rules=()):
        """Compares all three views with the oracles."""
        hours, flagged_days, sites, series = defaultdict(list), defaultdict(int), defaultdict(list), defaultdict(list)
        for reading in self.readings:
            parameter, unit = COLUMNS[reading.column]
            offset_s = int(SITES[reading.site][3] * 3600)
            local = (reading.time + timedelta(seconds=offset_s)).replace(tzinfo=None)
            is_flagged = reading.value is not None and is_covered(reading, rules)
            value = None if is_flagged else reading.value
            hours[reading.site, parameter, local.replace(minute=0, second=0)].append((value, is_flagged))
            flagged_days[reading.site, parameter, local.date()] += is_flagged
            sites[reading.site].append((parameter, int(reading.time.timestamp()), reading.value, value, is_flagged))
            if reading.value is not None:
                series[reading.site, parameter, unit, offset_s].append((int(reading.time.timestamp()), reading.value, is_flagged))
        kept = []
        for (site, parameter, unit, offset_s), readings in series.items():
            for start, hour in check_series(readings, parameter, unit, clock_hours(offset_s)).items():
                kept.append((site, parameter, unit, datetime.fromtimestamp(start, UTC).isoformat(), hour.value, offset_s))
        write_csv(self.node, "kept.csv", "site_id parameter unit utc value offset_s", kept)
        readings = "(SELECT *, site_id AS monitor_id, NULL::text AS variant, 0 AS duration, 'mean' AS statistic, NULL AS flag"
        readings += f" FROM read_csv('{self.node.dir}/kept.csv', types = {{site_id: 'text', value: 'double'}}))"
        days = self.node.db.sql(DAILY_SQL.format(readings=readings, hours_min=18)).fetchall()
        expected = [(*day, flagged_days[day[0], day[2], day[4]]) for day in days]
        self.assertEqual(comparable(self.rows_of(f"SELECT {DAILY_COLUMNS}, flagged FROM {table}_daily")), comparable(expected))

        expected = []
        for key, hour in hours.items():
            values = [value for value, _ in hour if value is not None]
            expected.append((*key, len(values), math.fsum(values) / len(values) if values else None, sum(flag for _, flag in hour)))
        actual = self.rows_of(f"SELECT site_id, parameter, local_time, readings, value, flagged FROM {table}_hourly")
        self.assertEqual(comparable(actual), comparable(expected))

        expected = []
        for site, rows in sites.items():
            valid = [parameter for parameter, _, _, value, _ in rows if value is not None]
            times = rows[0][1], rows[-1][1], max(time for _, time, raw, _, _ in rows if raw is not None)
            place = SITES[site][0] or None, SITES[site][1] or None, SITES[site][2]
            expected.append((site, *place, ",".join(sorted(set(valid))) or None, *times, len(valid), sum(row[4] for row in rows)))
        times = ", ".join(f"to_unixtime({name})" for name in ("first_utc", "last_utc", "last_seen"))
        sql = f"SELECT site_id, latitude, longitude, time_zone, parameters, {times}, readings, flagged FROM {table}_sites ORDER BY 1"
        self.assertEqual(self.rows_of(sql), expected)

    def flag_randomly(self, table):
        """Adds overlapping rules, some of whose ends are the times of readings, and checks what the command counts."""
        generator = random.Random(SEED)
        rules = [("13", "OZONE", None, None)]
        for site in "11", "11", "11", "12":
            start, end = sorted(generator.sample([row[1] for row in self.rows if row[0] == site], 2))
            rules.append((site, generator.choice([None, "PM2.5"]), start, generator.choice([end, end, None])))
        for rule in rules:
            options = [f"--{name} '{value}'" for name, value in zip(["site", "parameter", "from", "to"], rule) if value]
            covered = sum(reading.value is not None and is_covered(reading, [rule]) for reading in self.readings)
            self.assertIn(f"flagged {covered} reading", self.overlay(f"flag {table} {' '.join(options)} --reason \"it's stuck\""))
        return rules

    def test_wide_table_equals_imported_readings(self):
        self.declare_wide("wide")
        self.overlay("import wide.csv --spec spec.toml --table imported")
        self.check("wide")
        for view in "sites", "hourly", "daily":
            wide, imported = (f"SELECT * FROM {table}_{view}" for table in ("wide", "imported"))
            difference = f"({wide} EXCEPT {imported}) UNION ALL ({imported} EXCEPT {wide})"
            self.assertEqual(self.rows_of(f"SELECT count(*) FROM ({difference})"), [(0,)], view)
        self.check("imported", self.flag_randomly("imported"))

    def test_conditions_limit_the_scan(self):
        self.declare_wide("pruned")
        self.assertRegex(self.overlay("sql \"SELECT * FROM pruned_hourly WHERE utc < '2024-11-01 12:00Z'\""), r"\b3 pruned")
        # The first statement also reads the neighbours, whose verdicts are then cached.
        self.rows_of("SELECT count(*) FROM pruned_daily WHERE site_id = '11' AND parameter = 'OZONE'")
        plan = self.overlay("sql \"EXPLAIN SELECT * FROM pruned_daily WHERE site_id = '12' AND parameter = 'OZONE'\"")
        self.assertEqual((plan.count("OverlayScanExec"), bool(re.search(r"sensor@\d+ = 12", plan))), (1, True), plan)
        self.assertEqual(self.rows_of("SELECT count(*) FROM pruned_daily WHERE parameter = 'CO'"), [(0,)])

    def test_long_table_with_sites_in_another_table(self):
        spellings = {"pm25": [("pm25", "µg/m³"), ("PM2.5", "ug/m3")], "o3": [("O3", "ppb"), ("ozone", "PPB")]}
        rows = [(site, time.replace(tzinfo=None), *spellings[column][time.second % 2], value) for site, column, time, value in self.readings]
        write_csv(self.node, "long.csv", "station time pollutant units value", [*rows, ("", "2024-11-01 00:00:00", "O3", "ppb", 1)])
        [suggested] = re.findall("overlay (table declare .*)", self.overlay("import long.csv"))
        self.assertIn("overlay table declare long", self.overlay("sql 'SELECT * FROM long_daily'", code=2))
        self.overlay(f"{suggested} --sites places --time-zone America/Denver")
        rules = self.flag_randomly("long")
        self.check("long", rules)
        hours = "SELECT count(*) FROM long_hourly WHERE"
        self.assertEqual(self.rows_of(f"{hours} parameter = 'OZONE'"), self.rows_of(f"{hours} parameter = 'OZONE' OR value < 0"))
        self.assertIn("describes the sites", self.overlay("table rename places elsewhere", code=2))
        self.assertIn("describes the sites", self.overlay("sql 'ALTER TABLE places DROP COLUMN lat'", code=2))

    def write_airnow(self, root):
        """Writes one hour of two sites that share a name. Their NowCast is 50, and their readings are 7 and 9."""
        day = self.node.dir / root / "data/20200901"
        day.mkdir(parents=True)
        lines = [f"40.0,-120.0,2020-09-01T20:00,PM2.5,50.0,UG/M3,{raw}.0,137,3,N/A,Agency,06000000{raw},84006000000{raw}\n" for raw in (7, 9)]
        (day / "20200901-20.csv").write_text("".join(lines))

    def test_suggestion_for_a_copy_of_observations_uses_the_hourly_readings(self):
        self.write_airnow("season")
        self.overlay("import season")
        self.overlay("sql 'CREATE TABLE town AS SELECT * FROM season'")
        [suggested] = re.findall("suggest: overlay (table declare .*)", self.overlay("table declare town", code=2))
        self.overlay(suggested)
        hours = self.rows_of("SELECT site_id, value, is_agency FROM town_checked ORDER BY site_id")
        self.assertEqual(hours, [("840060000007", 7, True), ("840060000009", 9, True)])

    def test_import_warns_about_a_part_of_an_airnow_directory(self):
        self.write_airnow("whole")
        for path in ("whole/data", "whole/data/20200901/"):
            self.assertRegex(self.overlay(f"import {path} --table part --dry-run"), "If they are AirNow's, import .*whole instead")
        self.assertNotIn("AirNow's", self.overlay("import 'whole/data/*/*.csv' --table part --dry-run"))

    def test_line_protocol(self):
        def write(lines):
            headers = {"Authorization": f"Bearer {token}"}
            urllib.request.urlopen(urllib.request.Request(f"http://{self.node.state()}/write", "\n".join(lines).encode(), headers))

        def line(site, time, pm25, o3):
            fields = ["uptime=1i", *([f"pm25={pm25}"] * (pm25 is not None)), *([f"o3={o3}i"] * (o3 is not None))]
            return f"live,sensor={site},lat={SITES[site][0]},lon={SITES[site][1]} {','.join(fields)} {int(time.timestamp())}987654321"

        token = self.overlay("token create --team all --role append").split()[0]
        lines = [line(*row) for row in sorted(self.rows, key=lambda row: row[1])]
        write(lines[:400])
        self.overlay(f"table declare live --site sensor {VALUES} --latitude lat --longitude lon --time-zone America/Denver")
        write(lines[400:800])
        write([line.replace(" uptime", ",firmware=2 rssi=-60,uptime") for line in lines[800:]])
        self.check("live")
        self.check("live", self.flag_randomly("live"))

    def post(self, query, lines):
        headers = {"Authorization": f"Bearer {self.overlay('token create --team all --role append').split()[0]}"}
        urllib.request.urlopen(urllib.request.Request(f"http://{self.node.state()}/write?{query}", lines.encode(), headers))

    def test_line_does_not_turn_days_into_instants(self):
        write_csv(self.node, "means.csv", "day sensor pm25", [("2024-07-01", "a", 40.5)])
        self.overlay("import means.csv --key sensor")
        self.overlay("table declare means --site sensor --value pm25 --time-zone America/Denver")
        with self.assertRaisesRegex(urllib.error.HTTPError, "400"):
            self.post("precision=s", "means,sensor=a pm25=1 1719968461")
        self.assertEqual(self.rows_of("SELECT day::text, complete FROM means_daily"), [("2024-07-01", True)])

    def test_databases_and_retention_policies_are_not_averaged(self):
        for query, value in ("db=home", 10), ("db=home&rp=daily", 20), ("db=office", 90):
            self.post(f"{query}&precision=s", f"mixed,sensor=a pm25={value} 1719968400")
        self.overlay("table declare mixed --site sensor --value pm25")
        expected = [("import", 10), ("import/daily", 20), ("import:office", 90)]
        self.assertEqual(self.rows_of("SELECT source::text, value FROM mixed_hourly ORDER BY 2"), expected)
        self.assertEqual(self.rows_of("SELECT value FROM mixed_hourly WHERE source = 'import'"), [(10,)])
        for view in "mixed_checked", "mixed_daily":
            self.assertEqual(self.rows_of(f"SELECT source::text, value FROM {view}"), expected[:1])
        sites = self.rows_of("SELECT source::text, readings FROM mixed_sites")
        self.assertEqual(sorted(sites), [(source, 1) for source, _ in expected])

    def test_current_reads_one_source_of_each_site(self):
        now = int(datetime.now(UTC).timestamp())
        for query, values in ("db=home", {"a": 10}), ("db=home&rp=daily", {"a": 20, "b": 20, "c": 30}), ("db=office", {"a": 90, "b": 80}):
            self.post(f"{query}&precision=s", "\n".join(f"ranked,sensor={site} pm25={value},o3={value} {now - age}" for site, value in values.items() for age in (0, 3600)))
        self.overlay(f"table declare ranked --site sensor {VALUES}")
        expected = 2 * [("a", 10), ("b", 80), ("c", 30)]
        self.assertEqual(self.rows_of("SELECT site_id, value FROM ranked_current ORDER BY parameter, site_id"), expected)

    def test_doctor_reports_a_site_that_arrives_as_a_field(self):
        self.post("precision=s", "turned,sensor=a pm25=1 1719968400")
        self.overlay("table declare turned --site sensor --value pm25")
        self.post("precision=s", 'turned sensor="a",pm25=2 1719968460')
        warning = 'the views of turned omit readings that have "sensor::field" instead of "sensor"'
        self.assertIn(warning, self.node.call("doctor").stdout)
        self.node.run("sql", 'UPDATE turned SET sensor = "sensor::field" WHERE sensor IS NULL')
        self.node.run("sql", 'ALTER TABLE turned DROP COLUMN "sensor::field"')
        self.assertEqual(self.rows_of("SELECT readings FROM turned_sites"), [(2,)])
        self.assertNotIn(warning, self.node.call("doctor").stdout)

    def test_flagging_a_date_warns_unless_it_is_the_local_day(self):
        with Node() as node:
            (node.dir / "roof.csv").write_text("time,pm25,lat,lon\n2025-07-02T10:00:00Z,5,38.5,-121.5\n")
            node.run("import", "roof.csv")
            node.run(*"table declare roof --value pm25 --latitude lat --longitude lon".split())
            flag = "flag roof --site roof --from 2025-07-02 --reason stuck".split()
            self.assertIn("--tz Etc/GMT+8", node.run(*flag))
            self.assertNotIn("warning", node.run(*flag, "--tz", "Etc/GMT+8"))

    def test_flags_last_until_they_are_removed(self):
        self.declare_wide("kept")
        self.check("kept")
        rules = self.flag_randomly("kept")
        self.overlay("import wide.csv --table kept")
        self.overlay("import wide.csv --table kept --replace")
        self.overlay("table rename kept moved")
        self.overlay("sql 'ALTER TABLE moved RENAME COLUMN pm25 TO fine'")
        self.assertIn("overlay table declare", self.overlay("sql 'ALTER TABLE moved DROP COLUMN o3'", code=2))
        self.overlay("sql \"INSERT INTO moved_flags (site_id, parameter, to_utc) VALUES ('12', 'o3', '2024-11-02')\"")
        self.check("moved", [*rules, ("12", "OZONE", None, START + timedelta(days=1))])
        self.assertEqual(self.rows_of("SELECT count(fine) FROM moved"), [(sum(row[2] is not None for row in self.rows),)])

        self.overlay("backup saved")
        with Node() as other:
            other.run("restore", self.node.dir / "saved")
            sql = "SELECT * FROM moved_daily ORDER BY site_id, parameter, day"
            self.assertEqual(other.query(sql).fetchall(), self.rows_of(sql))

        self.assertIn("6 rules", self.overlay("flag moved"))
        self.assertIn("removed 3 rules", self.overlay("flag moved --site 11 --remove"))
        self.overlay("sql 'DELETE FROM moved_flags'")
        self.check("moved")
        shown = self.overlay("table declare moved").removeprefix("overlay ")
        self.overlay("table declare moved --remove")
        self.overlay("sql 'SELECT * FROM moved_daily'", code=2)
        self.overlay(shown)
        self.check("moved")

    def test_current(self):
        now = datetime.now(UTC).replace(microsecond=0)
        rows = [("a", 2, 999), ("a", 1, 100), ("a", 0, 10), ("b", 7, 9), ("b", 6, 9)]
        write_csv(self.node, "recent.csv", "site time pm25", [(site, (now - timedelta(hours=age)).isoformat(), value) for site, age, value in rows])
        self.overlay("import recent.csv")
        self.overlay("table declare recent --site site --value pm25")
        self.overlay(f"flag recent --site a --to {(now - timedelta(minutes=90)).isoformat()} --reason x")
        # The NowCast of a is (10 + 100 / 2) / 1.5.
        self.assertEqual(self.rows_of("SELECT site_id, value, aqi FROM recent_current"), [("a", 40, 112)])
        sql = "SELECT site_id, aqi, is_stale, (SELECT count(*) FROM recent_hourly) FROM recent_current(hours => 8) ORDER BY 1"
        self.assertEqual(self.rows_of(sql), [("a", 112, False, 5), ("b", 50, True, 5)])
        self.assertIn("from 1 to 168", self.overlay("sql 'SELECT * FROM recent_current(hours => 0)'", code=2))

    def test_constant_position(self):
        write_csv(self.node, "logger.csv", "time pm25", [("2024-06-01T03:00Z", 5)])
        self.overlay("import logger.csv")
        sql = "SELECT site_id, latitude, longitude, time_zone, day::text FROM logger_daily"
        self.overlay("table declare logger --value pm25 --latitude 37.8 --longitude -122.3")
        self.assertEqual(self.rows_of(sql), [("logger", 37.8, -122.3, "America/Los_Angeles", "2024-05-31")])
        self.overlay("table declare logger --value pm25 --latitude -33.9 --longitude 151.2")
        self.assertEqual(self.rows_of(sql), [("logger", -33.9, 151.2, "Australia/Sydney", "2024-06-01")])

    def test_mistakes_are_reported(self):
        self.declare_wide("t")
        for command, message in [
            ("table declare t --site sensr --value pm25", "did you mean sensor"),
            ("table declare t --site sensor --value o3", "needs a unit"),
            ("table declare t --value pm25", "several sites"),
            ("table declare t --site sensor --value time=PM10", "must hold numbers"),
            ("table declare t --site sensor --value pm25 --time-zone Mars", "Mars"),
            ("table declare t --site sensor --value pm25 --latitude 37.8 --longitude -122.3", "overlay site t SITE"),
            ("table declare t --value pm25 --latitude -122.3 --longitude 37.8", "the latitude comes first"),
            ("table declare t --value pm25 --latitude lat --longitude 37.8", "invalid position"),
            ("table declare places --site sensor --value lat=PM10", "no time column"),
            ("flag t --site 99 --reason x", 'no site "99"'),
            ("flag t --site 11 --parameter co --reason x", "has no CO"),
            ("flag t --site 11 --from 2024-11-03 --to 2024-11-02 --reason x", "must be later"),
            ("flag t --site 11 --from soon --reason x", "soon"),
            ("flag t --site 11 --from 2024-11-03", "--reason"),
            ("flag t --site 11 --remove", "no rule"),
            ("flag places --site 11 --reason x", "overlay table declare"),
        ]:
            self.assertIn(message, self.overlay(command, code=2), command)
        self.assertIn("no valid readings", self.overlay("flag t --site 11 --from 2030-01-01 --to 2030-01-01 --reason x"))
        self.assertIn("already", self.overlay("flag t --site 11 --from 2030-01-01 --to 2030-01-02T00:00 --reason x"))

        self.overlay("sql \"INSERT INTO t_flags (site_id) SELECT 'other ' || n FROM generate_series(2, 10000) AS s(n)\"")
        self.check("t")
        self.assertIn("limit", self.overlay("flag t --site 11 --reason x", code=2))
        self.overlay("sql \"INSERT INTO t_flags (site_id) VALUES ('11')\"")
        self.assertIn("limit is 10000", self.overlay("sql 'SELECT * FROM t_daily'", code=2))
        self.overlay("import places.csv --table t_flags --replace")
        self.assertIn('"site_id" does not exist', self.overlay("sql 'SELECT * FROM t_sites'", code=2))
        self.assertIn("lost its declaration", self.overlay("import places.csv --table t --replace --time none --key sensor"))

    def test_dates_end_stamps_and_the_most_values(self):
        names = [f"pm25_{number}" for number in range(65)]
        write_csv(self.node, "days.csv", f"date {' '.join(names)}", [("2024-07-01", *[12.5] * 65), ("2024-07-02", *[40.5] * 65)])
        self.overlay("import days.csv")
        values = [f"--value {name}" for name in names]
        self.assertIn("1 to 64", self.overlay(f"table declare days {' '.join(values)}", code=2))
        self.overlay(f"table declare days {' '.join(values[:64])} --time-zone -05:00")
        self.assertIn("flagged 64 readings", self.overlay("flag days --site days --to 2024-07-01 --reason x"))
        sql = "SELECT day::text, aqi, flagged FROM days_daily WHERE variant = 'pm25_0' ORDER BY 1"
        self.assertEqual(self.rows_of(sql), [("2024-07-01", None, 64), ("2024-07-02", 113, 0)])
        self.assertEqual(self.rows_of("SELECT count(value), sum(flagged) FROM days_daily"), [(1, 64)])
        self.assertEqual(self.rows_of("SELECT hour(first_utc), readings, flagged FROM days_sites"), [(5, 64, 64)])

        ids = ["840060670010", "06-067-0010", "060670010", "000050308", "840MMFS10101"]
        write_csv(self.node, "ends.csv", "site time pm10", [(id, "2024-07-02T00:00Z", 7) for id in ids])
        self.overlay("import ends.csv")
        self.overlay("table declare ends --site site --value pm10 --duration 1h --stamp end")
        self.assertEqual(self.rows_of("SELECT DISTINCT day::text FROM ends_daily"), [("2024-07-01",)])
        codes = {id: (state, county) for id, state, county in self.rows_of("SELECT site_id, state_code, county_code FROM ends_sites")}
        self.assertEqual([codes[id] for id in ids], [("06", "067")] * 3 + [(None, None)] * 2)

    def test_time_zone_means_the_same_with_readings(self):
        times = [datetime(2024, month, 1, 12) for month in (1, 7)]
        write_csv(self.node, "local.csv", "time pm25", [(time, 5) for time in times])
        expected = [(time.replace(tzinfo=ZoneInfo("America/Denver")).timestamp(),) for time in times]
        standard = [(time.replace(tzinfo=UTC).timestamp() + 7 * 3600,) for time in times]
        for time, types, instants in [
            ("time AS utc", "", expected),
            ("time AS utc", 'types = { time = "TIMESTAMP" }', expected),
            ("time AS utc", 'types = { time = "VARCHAR" }', expected),
            ("time AS local_time", "", standard),
        ]:
            select = f"SELECT 'a' AS site_id, 'PM2.5' AS parameter, 'UG/M3' AS unit, pm25 AS value, {time} FROM input"
            (self.node.dir / "local.toml").write_text(f'time_zone = "America/Denver"\nselect = "{select}"\n{types}\n[readings]\nstamp = "start"')
            self.overlay("import local.csv --spec local.toml --replace")
            self.assertEqual(self.rows_of("SELECT to_unixtime(utc) FROM local ORDER BY 1"), instants, (time, types))


class Observations(unittest.TestCase):
    def test_unavailable_rules_are_never_ignored(self):
        config = linked_config("ABC", replicas=1, faults=True)
        config["teams"]["pink"] = {"from": "19900101", "to": "19901231"}
        config["processes"]["C"] |= {"team": "pink", "role": "team_leader"}
        with Cluster(config) as cluster:
            cluster.run("import", generate_dataset(cluster.dir / "air", days=2, sites=5)["root"])
            site, start = cluster.run("sql", "SELECT min(full_aqs_id), min(utc) FROM air").split()[1].split(",")
            views = ["air_sites", "air_hourly", "air_daily"]
            counts = "SELECT " + ", ".join(f"(SELECT sum(flagged) FROM {view}) AS {view}" for view in views)
            self.assertEqual(cluster.run("sql", counts).split()[1], "0,0,0")
            # With a time column, the rules are not on every node.
            write_csv(cluster, "air_flags.csv", "site_id parameter from_utc to_utc", [(site, "", start, "")])
            cluster.run("import", "air_flags.csv", "--team", "pink", "--type", "site_id=VARCHAR")
            covered = cluster.run("sql", f"SELECT count(raw_concentration) FROM air WHERE full_aqs_id = '{site}'").split()[1]
            self.assertEqual(cluster.run("sql", counts).split()[1], ",".join([covered] * 3))

            cluster.run("kill", "C")
            cluster.run("sql", "SELECT sum(aqi) FROM air")
            with ThreadPoolExecutor(6) as pool:
                commands = [("sql", f"SELECT * FROM {view}", *option) for view in views for option in ([], ["--allow-partial"])]
                self.assertEqual(list(pool.map(lambda command: cluster.call(*command).returncode, commands)), [1, 3] * 3)
