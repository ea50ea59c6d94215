"""Runs the oracle queries, and a query that fails after its first rows, through each client.

QGIS and GDAL must show the same for Overlay as for PostgreSQL.
"""

import contextlib
import csv
import os
import re
import runpy
import shutil
import tempfile
import unittest
from pathlib import Path

import psycopg
import psycopg2

import pytest

from . import tools
from .support import FAILS_LATE, SLOW, cluster, run

pytestmark = pytest.mark.step("postgresql-port")

HERE = Path(__file__).parent
ORACLE = os.environ.get("ORACLE")
JDBC_JAR = Path("/usr/share/java/postgresql.jar")
# The distribution installs the bindings of QGIS for its own Python.
SYSTEM_PYTHON = "/usr/bin/python3"


class Clients(unittest.TestCase):
    def setUp(self):
        client = self.id().rpartition("test_")[2]
        if client not in os.environ.get("OVERLAY_CLIENTS", client).split():
            self.skipTest("not in OVERLAY_CLIENTS")
        directory = self.enterContext(tempfile.TemporaryDirectory())
        self.queries = [Path(shutil.copy(file, directory)) for file in Path(ORACLE).glob("sql/*.sql")] if ORACLE else []
        self.assertEqual(bool(self.queries), bool(ORACLE))

    def check_results(self, count=1):
        """Compares the `count` files QUERY*.csv of each query with the oracle's result."""
        for query in self.queries:
            compare = runpy.run_path(f"{ORACLE}/compare.py")["main"]
            order = ["--unordered"] if query.read_text().startswith("-- unordered") else []
            results = list(query.parent.glob(f"{query.name}*.csv"))
            self.assertEqual(len(results), count)
            for result in results:
                result.write_text(re.sub(r" (\d\d:\d\d:\d\d)\+00(:00)?", r"T\1Z", result.read_text()))
                self.assertEqual(compare([f"{ORACLE}/sql/{query.stem}.csv", str(result), *order]), 0, result.name)

    def check_cursor(self, cursor, error):
        self.assertRaises(error, cursor.execute, FAILS_LATE)
        cursor.connection.rollback()
        for query in self.queries:
            cursor.execute(query.read_text())
            with open(f"{query}.csv", "w", newline="") as file:
                csv.writer(file).writerows([[column.name for column in cursor.description], *cursor.fetchall()])
        self.check_results()

    def check_program(self, *command):
        result = run(*command)
        self.assertEqual((result.returncode, result.stderr), (0, ""), result.stderr)
        return result.stdout

    def test_psql(self):
        psql = ["psql", "-X", "--csv", cluster().url()]
        failed = run(*psql, "-c", FAILS_LATE)
        self.assertEqual((failed.returncode, failed.stdout), (1, ""))
        for command, expected, absent in [
            (r"\dt", "public,observations,table", "view"),
            (r"\dv *daily", "public,observations_daily,view", "hourly"),
            (r"\d observations", "utc,timestamp with time zone,,not null", "day,"),
            (r"\d+ observations", "latitude,double precision", "day,"),
            (r"\d public.observations_daily", "day,date", "raw_concentration"),
        ]:
            output = self.check_program(*psql, "-c", command)
            self.assertIn(expected, output)
            self.assertNotIn(absent, output)
        self.assertEqual(run(*psql, "-c", r"\d absent").returncode, 1)
        for query in self.queries:
            self.check_program(*psql, "-f", query, "-o", f"{query}.csv")
        self.check_results()

    def test_psycopg2(self):
        with contextlib.closing(psycopg2.connect(cluster().url())) as connection:
            self.check_cursor(connection.cursor(), psycopg2.DataError)

    def test_psycopg3(self):
        with cluster().connect("B", autocommit=False) as connection:
            self.check_cursor(connection.cursor(binary=True), psycopg.DataError)

    @unittest.skipUnless(shutil.which("javac") and JDBC_JAR.exists(), "requires a JDK and libpostgresql-jdbc-java")
    def test_jdbc(self):
        self.check_program("java", "-cp", JDBC_JAR, HERE / "Client.java", cluster().url(), FAILS_LATE, SLOW, *self.queries)
        self.check_results(7)

    @unittest.skipUnless(shutil.which("Rscript"), "requires r-cran-rpostgresql and r-cran-dbplyr")
    def test_r(self):
        self.check_program("Rscript", HERE / "client.R", *map(str, cluster().address()), FAILS_LATE, *self.queries)
        self.check_results()

    @unittest.skipUnless(Path("/usr/lib/python3/dist-packages/qgis").exists(), "requires python3-qgis and qgis-providers")
    def test_qgis(self):
        with tools.servers() as urls:
            overlay, postgresql = (run(SYSTEM_PYTHON, "-B", HERE / "qgis_layers.py", url) for url in urls)
        self.assertEqual((overlay.returncode, postgresql.returncode), (0, 0), overlay.stderr + postgresql.stderr)
        self.assertEqual(overlay.stdout, postgresql.stdout)

    @unittest.skipUnless(shutil.which("ogr2ogr"), "requires gdal-bin")
    def test_gdal(self):
        to_csv = ["ogr2ogr", "-f", "CSV", "/vsistdout/"]
        with tools.servers() as urls:
            for command, options in [
                (["ogrinfo", "-so"], ["air", "high"]),
                (to_csv, ["air", "-where", "level < 0"]),
                (to_csv, ["high"]),
                (to_csv, ["-sql", 'SELECT time, site, pm25, n, ok, day FROM air ORDER BY "time"']),
            ]:
                overlay, postgresql = (self.check_program(*command, f"PG:{url}", *options) for url in urls)
                # The first line of ogrinfo has the URL.
                self.assertEqual(*(re.sub(r"INFO: Open of.*", "", output) for output in (overlay, postgresql)))
            listings = [re.findall(r"^\d+: (\w+)", self.check_program("ogrinfo", "-ro", f"PG:{url}"), re.MULTILINE) for url in urls]
            self.assertEqual([sorted(names) for names in listings], [["air", "high"]] * 2)
