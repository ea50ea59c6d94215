"""A node in a temporary directory, and TABLE_daily in DuckDB."""

import subprocess
from pathlib import Path

import duckdb
from launcher import PROGRAM, Cluster

TIMEOUT_S = 600
DAILY_SQL = (Path(__file__).parent / "daily.sql").read_text()
DAILY_COLUMNS = "site_id, monitor_id, parameter, variant, day, hours, complete, value, aqi, category"

# The upper ends of the AQI bands before and since 6 May 2024, in tenths for PM2.5 and CO (EPA-454/B-24-002).
BANDS = {
    "PM2.5": ([120, 354, 554, 1504, 2504, 3504, 5004], [90, 354, 554, 1254, 2254, 3254]),
    "PM10": ([54, 154, 254, 354, 424, 504, 604], [54, 154, 254, 354, 424, 604]),
    "NO2": ([53, 100, 360, 649, 1249, 1649, 2049], [53, 100, 360, 649, 1249, 2049]),
    "CO": ([44, 94, 124, 154, 304, 404, 504], [44, 94, 124, 154, 304, 504]),
    "OZONE": ([54, 70, 85, 105, 200],) * 2,
    "SO2": ([35, 75, 185, 304],) * 2,
}


def connect(path=":memory:"):
    """Returns a DuckDB connection with the macros and the table that daily.sql uses."""
    db = duckdb.connect(path)
    db.execute("""
        SET TimeZone = 'UTC';
        CREATE TEMP MACRO cut(value, steps) AS coalesce(trunc(round(value * steps, 9)) / steps, value);
        CREATE TEMP MACRO direction(value) AS (degrees(atan2(sum(sin(radians(value))), sum(cos(radians(value))))) + 360) % 360;
        CREATE TEMP TABLE bands (parameter TEXT, since DATE, until DATE, low INT, high INT, top INT, index_low INT, index_high INT)""")
    for parameter, (old, new) in BANDS.items():
        first = "2015-12-28" if parameter == "OZONE" else "2013-03-18"
        for since, until, ends, last in [(first, "2024-05-06", old, [400, 500]), ("2024-05-06", "9999-01-01", new, [500])]:
            indices = [50, 100, 150, 200, 300, *last]
            for below, high, index_below, index in zip([-1, *ends], ends, [-1, *indices], indices):
                band = [parameter, since, until, below + 1, high, 10**9 if index == 500 else high, index_below + 1, index]
                db.execute("INSERT INTO bands VALUES (?, ?, ?, ?, ?, ?, ?, ?)", band)
    return db


def comparable(rows):
    """Sorts rows, and rounds their floats at a point where decimal measurements do not end."""
    return sorted((tuple(round(cell + 3.1e-10, 7) + 0.0 if isinstance(cell, float) else cell for cell in row) for row in rows), key=repr)


class Node(Cluster):
    """A node without a configuration, whose results are read into DuckDB."""

    def __init__(self, program=PROGRAM):
        super().__init__(program=program, timeout=TIMEOUT_S)
        self.db = connect()

    def start(self, *words, **options):
        return super().start(*words, stderr=subprocess.STDOUT, **options)

    def run(self, *words, code=0):
        """Runs a command, checks its exit code, and returns its output together with its errors."""
        result = self.call(*words)
        assert result.returncode == code, f"exit code {result.returncode} of {words}: {result.stdout}"
        return result.stdout

    def query(self, sql):
        """Returns the result of a statement as a DuckDB relation, which is valid until the next query."""
        self.run("sql", sql, "-o", "result.parquet")
        self.db.execute(f"CREATE OR REPLACE TABLE result AS FROM '{self.dir}/result.parquet'")
        return self.db.table("result")
