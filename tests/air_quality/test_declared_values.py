"""Expressions, channels and checks in declarations, flags on one channel, and the table of calibrations."""

import shlex
import unittest

import pytest

from .support import Node

pytestmark = pytest.mark.step("air-quality")

# The second reading of s1 has an impossible humidity, and the third no concentration.
ROWS = """time,sensor,name,kind,pm25_a,pm25_b,raw pm,humidity,temperature
2024-06-01T00:00:00Z,s1,Town Hall,a=b:c,5,3333,40,50,20.5
2024-06-01T01:00:00Z,s1,Town Hall,other,6,3333,100,255,20.5
2024-06-01T02:00:00Z,s1,Town Hall,other,7,,,50,20.5
2024-06-01T00:00:00Z,s2,School,other,8,9,10,0,20.5
"""
CHANNELS = "--site sensor --site-name name --value pm25_a --value pm25_b"
CALIBRATIONS = "(site_id TEXT, parameter TEXT, from_utc TIMESTAMPTZ, to_utc TIMESTAMPTZ, model TEXT, intercept FLOAT8, slope FLOAT8)"


class DeclaredValues(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.node = cls.enterClassContext(Node())
        (cls.node.dir / "air.csv").write_text(ROWS)

    def overlay(self, command, code=0):
        return self.node.run(*shlex.split(command), code=code)

    def sql(self, statement, code=0):
        return self.node.run("sql", statement, code=code)

    def rows_of(self, sql):
        return self.node.query(sql).fetchall()

    def load(self, table):
        return self.overlay(f"import air.csv --table {table} --key sensor")

    def printed(self, table):
        """Returns the printed declaration, after checking that it declares the same again."""
        command = self.overlay(f"table declare {table}").removeprefix("overlay ")
        self.overlay(command)
        self.assertEqual(self.overlay(f"table declare {table}").removeprefix("overlay "), command)
        return command

    def test_aqs_codes_name_parameters_and_units(self):
        readings = ["88101,105,40.0", "42602,8,20.0", "99999,105,1.0"]
        lines = [f"2024-06-05T{hour:02}:00:00Z,a,{reading}\n" for hour in range(24) for reading in readings]
        (self.node.dir / "codes.csv").write_text("time,site,code,unit,value\n" + "".join(lines))
        for table, options in [("integers", ""), ("strings", "--type code=VARCHAR --type unit=VARCHAR")]:
            self.overlay(f"import codes.csv --table {table} {options}")
            output = self.overlay(f"table declare {table} --site site --value value --parameter code --unit unit --duration 1h")
            self.assertIn("code has unknown AQS codes, whose readings get no AQI: 99999.", output)
            # 40.0 µg/m³ is AQI 112 under the breakpoints of 2024.
            days = self.rows_of(f"SELECT unit, value, aqi FROM {table}_daily WHERE parameter = 'PM2.5'")
            self.assertEqual(days, [("UG/M3", 40.0, 112)])
            self.assertEqual(self.rows_of(f"SELECT count(*) FROM {table}_hourly WHERE unit = 'PPB'"), [(24,)])

    def test_expressions_follow_their_columns(self):
        self.load("computed")
        corrected = 'purpleair_pm25("raw pm", HUMIDITY)=PM2.5'
        halved = "CASE WHEN kind = 'a=b:c' THEN pm25_a / 2 ELSE pm25_a::float8 / humidity END AS half=NO2:PPB"
        self.node.run("table", "declare", "computed", "--site", "sensor", "--value", corrected, "--value", halved)

        def check():
            hours = "SELECT round(value, 4) FROM computed_hourly WHERE parameter = '{}' ORDER BY site_id, utc"
            # The corrected values are those of EPA's ASNAT.
            self.assertEqual(self.rows_of(hours.format("PM2.5")), [(27.64,), (None,), (None,), (10.99,)])
            # As in PostgreSQL, the quotient of integers is an integer.
            self.assertEqual(self.rows_of(hours.format("NO2")), [(2,), (0.0235,), (0.14,), (None,)])
            self.assertEqual(self.rows_of("SELECT readings FROM computed_sites ORDER BY site_id"), [(4,), (1,)])

        check()
        self.assertIn("overlay table declare", self.sql("ALTER TABLE computed DROP COLUMN humidity", code=2))
        self.sql('ALTER TABLE computed RENAME COLUMN humidity TO "rh"") --"')
        self.assertIn('"rh"") --"', self.printed("computed"))
        check()
        self.assertIn("flagged 3 readings", self.overlay("flag computed --site s1 --parameter half --reason x"))

    def test_a_row_that_an_expression_cannot_compute_is_a_missing_reading(self):
        (self.node.dir / "odd.csv").write_text(
            "time,square,divisor,word\n2024-06-01T00:00:00Z,36,2,1\n2024-06-01T01:00:00Z,-1,2,1\n"
            "2024-06-01T02:00:00Z,36,0,1\n2024-06-01T03:00:00Z,36,2,ERR\n"
        )
        self.overlay("import odd.csv")
        self.overlay("table declare odd --value 'sqrt(square) + 8 / divisor + word::float8=PM2.5'")
        self.assertEqual(self.rows_of("SELECT value FROM odd_checked"), [(11,)])
        self.assertEqual(self.rows_of("SELECT readings FROM odd_sites"), [(1,)])
        self.printed("odd")

    def test_invalid_declarations_are_refused(self):
        self.load("refused")
        for expression, message in [
            ("sum(pm25_a)", "one row"),
            ("lag(pm25_a) OVER ()", "one row"),
            ("pm25_a + date_part('hour', now())", "one row"),
            ("pm25_a + (SELECT 1)", "query"),
            ("pm25_a) + (1", "parenthesis"),
            ("pm25_a -- x", "comment"),
            ("pm25_a > 1", "must be a number"),
            ("2 * humidty", "did you mean humidity"),
            ("date_part('hour', time)", "must hold numbers"),
            ("1 + 1", "no column"),
            ("unknown(pm25_a)", "unknown"),
        ]:
            output = self.node.run("table", "declare", "refused", "--site", "sensor", "--value", f"{expression}=PM2.5", code=2)
            self.assertIn(message, output, expression)
        for options, message in [
            ("--correction epa", "needs the humidity"),
            ("--value humidity --correction pm25_a=epa", "both channels"),
            ("--value humidity --correction humidity=epa", "only to PM2.5"),
            ("--value humidity --range 0:100", "needs a value or a parameter"),
            ("--value humidity --channels pm25_a,humidity", "same parameter"),
            ("--range 5:5", "must end above"),
            ("--range 0:inf", "MIN:MAX"),
            ("--error-value o3=1", "no --value"),
            ("--interval 0s", "at least 1 s"),
            (" ".join(f"--error-value {number}" for number in range(17)), "limit is 16"),
        ]:
            self.assertIn(message, self.overlay(f"table declare refused {CHANNELS} {options}", code=2), options)
        self.overlay(f"table declare refused {CHANNELS} " + " ".join(f"--error-value {number}" for number in range(16)))

    def test_a_unit_is_known_or_named_as_unknown(self):
        rows = [f"2024-06-01T{hour:02}:00:00Z,{150 + hour},pbb,{hour},40\n" for hour in range(24)]
        (self.node.dir / "gas.csv").write_text("time,no2,scale,rain_total,radon\n" + "".join(rows))
        remark, suggested = self.overlay("import gas.csv").split("overlay table declare")
        self.assertIn("replace each UNIT", remark)
        declare = "table declare" + suggested.splitlines()[0]
        self.assertIn("placeholder", self.overlay(declare, code=2))
        self.assertIn("not a unit of NO2", self.overlay(declare.replace("UNIT", "pbb"), code=2))
        self.assertIn("PRECIP_TOTAL is a running total", self.overlay(declare.replace("UNIT", "ppb")))

        notes = self.overlay("table declare gas --value no2 --unit scale --value radon=RADON:Bq/m3")
        for output in notes, self.node.call("doctor").stdout:
            self.assertIn('"PBB" of NO2 is unknown', output)
            self.assertIn('"BQ/M3" of RADON is unknown', output)
        self.overlay("report gas --parameter NO2 --month 2024-06 --output gas.html")
        self.assertRegex((self.node.dir / "gas.html").read_text(encoding="utf-8"), " PBB</strong>.*No verdict</span><small>unknown unit")

    def test_checks_are_suggested_explained_and_printed(self):
        suggested = self.load("paired")
        for option in "--channels pm25_a,pm25_b", "--value humidity ", "--value temperature ":
            self.assertIn(option, suggested)
        options = "--value humidity --correction epa --range pm25=-5:999.9 --error-value -1 --interval 2m --site-status kind"
        self.assertIn("two channels", self.overlay(f"table declare paired {CHANNELS} {options}"))
        printed = self.printed("paired")
        for option in "pm25_a,pm25_b", "pm25_b=-5:999.9", "humidity=-1", "pm25_a=epa", "--interval 120s", "--site-status kind":
            self.assertIn(option, printed)
        unpaired = "the views of paired do not compare pm25_a,pm25_b"
        self.assertNotIn(unpaired, self.node.call("doctor").stdout)
        self.overlay(f"table declare paired {CHANNELS} --channels none")
        self.assertIn(unpaired, self.node.call("doctor").stdout)
        self.assertIn("use the first", self.overlay(f"table declare paired {CHANNELS} --channels none --checked"))
        self.assertRegex(self.printed("paired"), "--channels none .*--checked")

    def test_one_channel_is_flagged_in_an_older_table_of_rules(self):
        self.load("twin")
        self.overlay(f"table declare twin {CHANNELS}")
        self.sql("CREATE TABLE twin_flags (site_id TEXT, parameter TEXT, from_utc TIMESTAMPTZ, to_utc TIMESTAMPTZ, reason TEXT)")
        self.assertIn("flagged 2 readings", self.overlay("flag twin --site s2 --reason moved"))
        self.assertIn("0 rules", self.overlay("flag twin --channel pm25_b --list"))
        self.assertIn("flagged 2 readings of site s1", self.overlay("flag twin --site 'town hall' --parameter PM25_B --reason insect"))
        self.assertIn("its channels are pm25_a, pm25_b", self.overlay("flag twin --site s1 --channel c --reason x", code=2))

        flagged = "SELECT site_id::text, variant::text, sum(flagged)::bigint FROM twin_hourly GROUP BY 1, 2 ORDER BY 1, 2"
        self.assertEqual(self.rows_of(flagged), [("s1", "pm25_a", 0), ("s1", "pm25_b", 2), ("s2", "pm25_a", 1), ("s2", "pm25_b", 1)])
        self.assertEqual(self.rows_of("SELECT readings, flagged FROM twin_sites ORDER BY site_id"), [(3, 2), (0, 2)])
        self.assertIn("removed 1 rule", self.overlay("flag twin --site s1 --channel pm25_b --remove"))

    def test_one_monitor_is_flagged(self):
        (self.node.dir / "7.csv").write_text("time_stamp,pm2.5_atm_a,pm2.5_atm_b\n2024-06-01T00:00:00Z,5,3333\n")
        self.overlay("import 7.csv --table purple")
        self.assertIn("flagged 1 reading", self.overlay("flag purple --site 7 --channel 7-b --reason insect"))
        self.assertEqual(self.rows_of("SELECT value, flagged FROM purple_hourly ORDER BY monitor_id"), [(5, 0), (None, 1)])
        self.assertEqual(self.rows_of("SELECT readings, flagged FROM purple_sites"), [(1, 1)])

    def test_calibrations_are_renamed_and_never_ignored(self):
        self.load("before")
        self.overlay("table declare before --site sensor --value pm25_a")
        self.overlay("flag before --site s2 --reason x")
        self.sql(f"CREATE TABLE before_calibrations {CALIBRATIONS}")
        self.overlay("table rename before later")
        self.assertEqual(self.rows_of("SELECT (SELECT count(*) FROM later_flags), count(*) FROM later_calibrations"), [(1, 0)])
        insert = "INSERT INTO later_calibrations (site_id, parameter, model) SELECT 'other ' || n, 'PM2.5', 'none' FROM generate_series({}) AS s(n)"
        self.sql(insert.format("1, 40000"))
        self.sql("SELECT * FROM later_daily")
        self.sql(insert.format("0, 0"))
        self.assertIn("limit is 40000", self.sql("SELECT * FROM later_daily", code=2))
        self.sql("ALTER TABLE later_calibrations DROP COLUMN slope")
        self.assertIn("must hold the calibrations", self.sql("SELECT * FROM later_daily", code=2))
