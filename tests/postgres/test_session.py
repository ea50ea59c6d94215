"""Tests values, parameters, settings, transactions and catalog statements through psycopg."""

import concurrent.futures
import csv
import math
import unittest
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal

import psycopg

import pytest

from .support import SLOW, Cluster, cluster

pytestmark = pytest.mark.step("postgresql-port")


class Session(unittest.TestCase):
    def setUp(self):
        self.connection = self.enterContext(cluster().connect())

    def rows(self, *statement, **options):
        return self.connection.execute(*statement, **options).fetchall()

    def text(self, sql):
        return self.connection.execute(sql).pgresult.get_value(0, 0).decode()

    def assert_fails(self, sqlstate, sql):
        with self.assertRaises(psycopg.Error) as caught:
            self.connection.execute(sql)
        self.assertEqual(caught.exception.sqlstate, sqlstate, caught.exception)

    def test_values_survive_both_formats(self):
        moment = datetime(1969, 8, 10, 1, 2, 3, 450000)
        values = [None, True, False, -7, 70000, -(2**62), 100.5, 1e300, -math.inf, "", "é'; -- \\ $1", "a''b", "a\\'b", "2020-08-10 -07"]
        values += [moment, moment.replace(tzinfo=timezone.utc), date(2020, 8, 10), time(1, 2, 3, 4), timedelta(-2, 5, 6)]
        values += map(Decimal, ["0", "-12345.678", "0.00001", "100000000", "0.1234567890123456789012", "1.5E-20", "1E+25"])
        for value in values:
            for placeholder, binary in [("%t", True), ("%b", False)]:
                with self.subTest(value=value, placeholder=placeholder):
                    self.assertEqual(self.rows(f"SELECT {placeholder}", [value], binary=binary), [(value,)])

    def test_nanoseconds_are_truncated(self):
        rows = self.rows("SELECT time '01:02:03.123456789', interval '1 day 1.123456789 seconds'")
        self.assertEqual(rows, [(time(1, 2, 3, 123456), timedelta(1, 1, 123456))])

    def test_parameters_equal_literals(self):
        for condition, value, literal in [
            ("aqi > %s", 100.5, "100.5"),
            ("aqi < %s", 70000, "70000"),
            ("aqi > %s", "50", "50"),
            ("concentration = %s", Decimal("5.1"), "5.1"),
            ("utc > %s", date(2020, 8, 11), "'2020-08-11'"),
            ("site_name = ANY(%s)", ["San Jose - Jackson St.", "Eloy"], "ARRAY['San Jose - Jackson St.', 'Eloy']"),
            ("aqi = ANY(%b)", [20, None, 30], "ARRAY[20, 30]"),
            ("true LIMIT %s", 0, "0"),
            ("true LIMIT %s", "1", "1"),
            ("aqi / %s > 10", Decimal(4), "4.0"),
        ]:
            with self.subTest(condition):
                sql = f"SELECT count(*) FROM observations WHERE {condition}"
                self.assertEqual(self.rows(sql, [value], prepare=True), self.rows(sql.replace("%b", "%s") % literal))

    def test_describes_statement_before_binding(self):
        libpq = self.connection.pgconn
        libpq.prepare(b"s", b"SELECT utc, aqi FROM observations WHERE concentration > $1 AND parameter = $2")
        found = libpq.describe_prepared(b"s")
        self.assertEqual([found.param_type(0), found.param_type(1), found.ftype(0), found.ftype(1), found.ftable(0)], [701, 25, 1184, 21, 0])

    def test_time_zone_decides_dates_and_offsets(self):
        instant = "SELECT '2020-08-10T01:00:00Z'::timestamptz"
        for time_zone, expected in [("Asia/Kolkata", "2020-08-10 06:30:00+05:30"), ("America/Los_Angeles", "2020-08-09 18:00:00-07")]:
            self.connection.execute(f"SET TIME ZONE '{time_zone}'")
            self.assertEqual(self.connection.info.parameter_status("TimeZone"), time_zone)
            self.assertEqual((self.text(instant), self.text(f"{instant}::date")), (expected, expected[:10]))
        self.connection.execute("RESET timezone; BEGIN; SET timezone TO 'Asia/Tokyo'; ROLLBACK")
        self.assertEqual(self.text(instant), "2020-08-10 01:00:00+00")
        with cluster().connect(options="-c timezone=Asia/Tokyo") as other:
            self.assertEqual(other.execute("SHOW TIME ZONE").fetchone(), ("Asia/Tokyo",))

    def test_rejects_what_it_cannot_honour(self):
        self.assert_fails("22023", "SET timezone = 'Mars/Olympus'")
        self.assert_fails("0A000", "SET datestyle = German")
        self.assert_fails("0A000", "SET client_encoding = 'LATIN1'")
        self.assert_fails("0A000", "BEGIN ISOLATION LEVEL SERIALIZABLE")
        self.assert_fails("42704", "SET array_nulls = off")
        self.assert_fails("25006", "DELETE FROM observations")
        self.assert_fails("25006", "COPY observations FROM STDIN")

    def test_tracks_transaction_status(self):
        self.connection.execute("BEGIN READ ONLY; SAVEPOINT a")
        self.assert_fails("22012", "SELECT 1 / 0")
        self.assert_fails("25P02", "SELECT 1")
        for sql, status in [("", "INERROR"), ("ROLLBACK TO a; RELEASE a", "INTRANS"), ("COMMIT", "IDLE")]:
            self.connection.execute(sql)
            self.assertEqual(self.connection.info.transaction_status.name, status)

    def test_replaces_only_session_functions(self):
        cursor = self.connection.execute("SELECT pg_catalog.version(), current_user, 'é\n;version()' AS version2 -- ;")
        self.assertEqual([column.name for column in cursor.description], ["version", "current_user", "version2"])
        version, *others = cursor.fetchone()
        self.assertEqual((version[:13], others), ("PostgreSQL 16", ["analyst", "é\n;version()"]))

    def test_cancel_and_timeout_keep_the_session(self):
        with concurrent.futures.ThreadPoolExecutor() as pool:
            query = pool.submit(self.rows, SLOW)
            while not concurrent.futures.wait([query], timeout=0.2).done:
                self.connection.cancel()
        self.assertRaisesRegex(psycopg.errors.QueryCanceled, "user request", query.result)
        self.connection.cancel()
        self.assertEqual(self.rows("SELECT 1"), [(1,)])
        self.assert_fails("57014", f"SET statement_timeout = '500ms'; {SLOW}")

    def test_statements_like_grafanas(self):
        self.connection.execute("-- ping")
        self.assertEqual(self.rows("SELECT current_setting('server_version_num')::int/100 as version"), [(1600,)])
        self.assertEqual(self.rows("SELECT extversion FROM pg_extension WHERE extname = 'timescaledb'"), [])
        self.assertEqual(self.rows("SELECT datname FROM pg_database WHERE datistemplate = false"), [("overlay",)])
        self.assertEqual(self.rows("SELECT schema_name FROM information_schema.schemata"), [("public",)])
        path = "string_to_array(current_setting('search_path'), ',')"
        on_path = f"""quote_ident(table_schema) IN (SELECT trim(s[i])
            FROM generate_series(array_lower({path}, 1), array_upper({path}, 1)) AS i, {path} s)"""
        tables = f"""SELECT CASE WHEN {on_path} THEN quote_ident(table_name) END AS "table" FROM information_schema.tables
            ORDER BY CASE WHEN {on_path} THEN 0 ELSE 1 END, 1"""
        self.assertIn(("observations",), self.rows(tables))
        for table in ["observations", "public.observations"]:
            columns = self.rows(f"""SELECT quote_ident(column_name) AS "column", data_type AS "type" FROM information_schema.columns
                WHERE CASE WHEN array_length(parse_ident('{table}'), 1) = 2 THEN quote_ident(table_name) = (parse_ident('{table}'))[2]
                ELSE quote_ident(table_name) = '{table}' AND {on_path} END""")
            self.assertEqual((len(columns), columns[0]), (13, ("latitude", "double precision")))
        panel = """SELECT floor(extract(epoch from utc)/21600)*21600 AS "time", max(aqi) FROM observations
            WHERE utc BETWEEN '2020-08-10T00:00:00Z' AND '2020-08-11T23:59:59.999Z' GROUP BY 1 ORDER BY 1"""
        _, *expected = csv.reader(cluster().run("sql", panel, "--format", "csv").splitlines())
        self.assertTrue(expected)
        self.assertEqual(self.rows(panel), [tuple(map(float, row)) for row in expected])

    def test_flag_opens_port_and_shutdown_ends_sessions(self):
        single = Cluster()
        self.addCleanup(single.call, "down")
        single.run("up", "--detach", "--postgres-port", "0")
        with single.connect("N1") as connection:
            self.assertEqual(connection.execute("SELECT 1").fetchone(), (1,))
            single.run("down")
            self.assertRaises(psycopg.OperationalError, connection.execute, "SELECT 1")
        self.assertEqual(list(single.dir.rglob("postgres_address")), [])
