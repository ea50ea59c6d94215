"""Imports the publishers' real files, and compares the tables and their views with independent figures."""

import os
import random
import re
import unittest
from collections import defaultdict
from datetime import datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from . import required_directory
from .checks import check_series, clock_hours
from .support import DAILY_COLUMNS, DAILY_SQL, Node, comparable

pytestmark = pytest.mark.step("air-quality")

SAMPLES = required_directory("SAMPLES")
FIRE = required_directory("FIRE")
# The preset of each sample, and the standard offset of its sites in hours.
LAYOUTS = {
    "airnow-hourlydata": ("airnow-hourlydata", None),
    "airnow-hourlyaqobs": ("airnow-hourlyaqobs", None),
    "aqs-airdata": ("aqs-airdata", -5),
    "aqs-api": ("aqs-api", -5),
    "aqs-daily": ("aqs-daily", -5),
    "location-2178": ("openaq-archive", -7),
    "location-2975": ("openaq-archive", 2),
    "openaq-explorer": ("openaq-explorer", -5),
    "eea": ("eea", 1),
    "uk-air": ("uk-air", 0),
    "sensor-community": ("sensor-community", 1),
    "cpcb": ("cpcb", 5.5),
}
# The live samples have some impossible pressures, and India's hours, which start at half past, need three quarters.
KEPT_LIVE = """SELECT * EXCEPT (value), CASE WHEN
        (parameter <> 'BARPR' OR value * CASE WHEN unit = 'MMHG' THEN 1.333 ELSE 1 END BETWEEN 300 AND 1100)
        AND (duration = 3600 OR count(value) OVER (PARTITION BY parameter, (to_unixtime(utc) + 1800) / 3600) >= 3)
    THEN value END AS value FROM t"""


def samples():
    """Yields the path, preset, offset and figures of each sample that the samples' README lists, except ISD-Lite."""
    rows = re.findall(r"^\| (\S+/\S+) \| (\d+ \|.*) \|$", (SAMPLES / "README.md").read_text(), re.M)
    assert len(rows) >= 18
    for name, figures in rows:
        if not name.startswith("isd-lite"):
            yield SAMPLES / name, *next(layout for part, layout in LAYOUTS.items() if part in name), figures.split(" | ")


def standard_offset_s(time_zone, time):
    if fixed := re.match(r"<([-+])(\d\d)(\d\d)>", time_zone):
        return int(fixed[1] + "60") * (int(fixed[2]) * 60 + int(fixed[3]))
    return int((ZoneInfo(time_zone).utcoffset(time) - ZoneInfo(time_zone).dst(time)).total_seconds())


class Samples(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.node = cls.enterClassContext(Node())
        cls.node.run("import", FIRE, "--table", "fire")

    def apply_checks(self, offset_s):
        """Replaces the sensors' readings in the table `result` with their checked hours."""
        db = self.node.db
        key = "site_id, monitor_id, parameter, unit"
        series = defaultdict(list)
        for *labels, time, value in db.sql(f"SELECT {key}, epoch(utc)::BIGINT, value FROM result WHERE valid ORDER BY utc").fetchall():
            series[tuple(labels)].append((time, value, False))
        db.execute("DELETE FROM result")
        for labels, readings in series.items():
            for start, hour in check_series(readings, *labels[2:], clock_hours(offset_s)).items():
                db.execute(f"INSERT INTO result ({key}, utc, value, duration) VALUES (?, ?, ?, ?, to_timestamp(?), ?, 0)", [*labels, start, hour.value])

    def check_daily(self, view, readings, offset, hours_min=18, is_sensor=False):
        db = self.node.db
        time_zones = self.node.query(readings).aggregate("time_zone, min(utc)::TIMESTAMP").fetchall()
        offsets = " ".join(f"WHEN '{time_zone}' THEN {standard_offset_s(time_zone, time)}" for time_zone, time in time_zones)
        offset_s = f"CASE time_zone {offsets} END" if offset is None else int(offset * 3600)
        if is_sensor:
            self.apply_checks(offset_s)
        expected = db.sql(DAILY_SQL.format(readings=f"(SELECT *, {offset_s} AS offset_s FROM result)", hours_min=hours_min)).fetchall()
        actual = self.node.query(f"SELECT {DAILY_COLUMNS} FROM {view}").fetchall()
        self.assertTrue(len(actual) == len(expected) > 0, (len(actual), len(expected)))
        self.assertEqual([pair for pair in zip(comparable(actual), comparable(expected)) if pair[0] != pair[1]][:3], [])

    def check_hours_are_kept(self, table, readings):
        """Compares the checked hours with the means of the `readings` of each site."""
        readings = self.node.query(f"SELECT site_id, parameter, utc, value, time_zone FROM ({readings}) WHERE value IS NOT NULL AND duration < 82800")
        hours = defaultdict(list)
        for site, parameter, time, value, time_zone in readings.project("* REPLACE (utc::TIMESTAMP AS utc)").fetchall():
            local = time + timedelta(seconds=standard_offset_s(time_zone, time))
            hours[site, parameter, local.replace(minute=0, second=0)].append(value)
        checked = self.node.query(f"SELECT site_id, parameter, local_time, value FROM {table}_checked WHERE status = 'ok'").fetchall()
        actual = {(site, parameter, local.replace(minute=0)): value for site, parameter, local, value in checked}
        self.assertEqual(actual.keys() ^ hours.keys(), set())
        # Directions are averaged as vectors.
        means = {key: sum(values) / len(values) for key, values in hours.items() if not key[1].endswith("WD")}
        self.assertEqual([key for key, mean in means.items() if abs(actual[key] - mean) > 1e-6][:3], [])

    def test_figures_and_days(self):
        for path, preset, offset, (readings, _, sites, first, last, missing, total) in samples():
            with self.subTest(path.name):
                # These files of OpenAQ are those of monitors, but do not say so.
                source = ["--constant", f"source={preset}"] if "openaq" in preset else []
                self.assertIn(f"(preset {preset})", self.node.run("import", path, "--table", "t", "--replace", *source))
                # The README gives local dates for daily files, OpenAQ's own stamps, and AQS's monitors.
                shift = timedelta(hours=offset if len(first) == 10 else int("openaq" in preset))
                site = "monitor_id" if "aqs" in preset else "site_id"
                figures = f"count(*), count(DISTINCT {site}), count_if(NOT valid), min(utc)::timestamp, max(utc)::timestamp, sum(value)"
                *actual, actual_total = self.node.query(f"SELECT {figures} FROM t").fetchall()[0]
                times = [datetime.fromisoformat(time) - shift for time in (first, last)]
                self.assertEqual(actual, [int(readings), int(sites), int(missing), *times])
                self.assertAlmostEqual(actual_total, float(total), delta=6e-5)
                kept = KEPT_LIVE if preset in ("airnow-hourlydata", "cpcb") else "SELECT * FROM t"
                self.check_daily("t_daily(jurisdiction => 'us')", kept, offset, is_sensor=preset == "sensor-community")
                if preset != "sensor-community":
                    self.check_hours_are_kept("t", kept)

    def test_days_of_the_fire_season(self):
        readings = """SELECT full_aqs_id AS site_id, full_aqs_id AS monitor_id, parameter, unit, utc, raw_concentration AS value,
            3600 AS duration, NULL::text AS variant, NULL::text AS flag, 'mean' AS statistic, time_zone_at(latitude, longitude) AS time_zone
            FROM fire WHERE full_aqs_id LIKE '84006%'"""
        # The season has only every second hour.
        for view, hours_min in ("fire_daily", 9), ("fire_daily(hours_min => 18)", 18):
            self.check_daily(f"{view} WHERE site_id LIKE '84006%'", readings, -8, hours_min)

    def test_no_hour_of_the_fire_season_is_removed(self):
        checked = self.node.query("SELECT count(value), round(sum(value)) FROM fire_checked").fetchall()
        stored = "SELECT count(raw_concentration), round(sum(raw_concentration)) FROM fire"
        self.assertEqual(checked, self.node.query(stored).fetchall())
        self.assertGreater(checked[0][0], 0)

    def test_openaq_equals_airnow_at_the_same_instant(self):
        options = ["--stamp", "start", "--constant", "source=openaq-archive"]
        self.node.run("import", SAMPLES / "openaq-archive/location-2178-2020.csv", "--table", "openaq", *options)
        rows = self.node.query("""SELECT count(*), max(abs(convert_unit(parameter, value, o.unit, f.unit) - raw_concentration))
            FROM openaq o JOIN fire f USING (utc, parameter)
            WHERE full_aqs_id = '840350010023' AND parameter IN ('PM2.5', 'OZONE') GROUP BY parameter""").fetchall()
        self.assertEqual([(hours > 90, difference < 1e-9) for hours, difference in rows], [(True, True)] * 2, rows)
        self.check_daily("openaq_daily", "SELECT * FROM openaq", -7)

    def test_every_bad_file_among_those_of_a_preset_is_named(self):
        for position, page in enumerate(["0.csv", "2.csv"]):
            directory = self.node.dir / f"scraped{position}"
            directory.mkdir()
            for number in range(7):
                value = "12" if number in (3, 5) else "12\n"
                (directory / f"{number}.csv").write_text(f"time_stamp,sensor_index,pm2.5_atm\n1719792000,{number},{value}")
            for name in page, "6.csv":
                (directory / name).write_text("<html>\n<p>Please try again later</p>\n</html>\n")
            named = re.findall(r"\d\.csv", self.node.run("import", directory.name, code=1))
            # The rows can be checked only if the first file has the layout.
            self.assertEqual(named, [page, "3.csv", "5.csv", "6.csv"] if position else [page, "6.csv"])

    def test_damaged_files_change_nothing(self):
        seed = int(os.environ.get("SEED", random.randrange(2**32)))
        generator = random.Random(seed)
        for path, preset, *_ in samples():
            if path.suffix not in (".csv", ".dat"):
                continue
            lines = path.read_bytes().split(b"\n")[:100]
            line = generator.randrange(20, 99)
            truncated = [*lines[:line], lines[line][: generator.randrange(1, len(lines[line]) - 1)]]
            damaged = [*lines[:line], re.sub(rb"\d", b"x", lines[line]), *lines[line + 1 :], b""]
            for content in (truncated, damaged):
                with self.subTest(path.name, seed=seed, line=content[line]):
                    (self.node.dir / "bad.csv").write_bytes(b"\n".join(content))
                    self.assertRegex(self.node.run("import", "bad.csv", code=1), rf'\(preset {preset}\): bad.csv:{line + 1}: .*: ".')
        self.assertNotIn(("bad",), self.node.query("SHOW TABLES").fetchall())
