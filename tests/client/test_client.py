"""Compares the package's results with those of ADBC, of HTTP, and of pandas on the CSV files.

`conftest.py` runs a cluster in the working directory and puts the programs on PATH.
"""

from __future__ import annotations

import csv
import datetime
import http.client
import io
import json
import os
import pickle
import re
import runpy
import signal
import subprocess
import sys
import tempfile
import threading
import time
import unittest
import unittest.mock
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import adbc_driver_flightsql.dbapi
import duckdb
import pandas
import polars
import pyarrow as pa
import pyarrow.parquet

import overlay_client
import overlay_client.upload
import pytest

pytestmark = pytest.mark.step("python")

ORACLE = os.environ.get("ORACLE") and Path(os.environ["ORACLE"]).resolve()
DOCS = Path(__file__).resolve().parents[2] / "docs"


def node(name: str, filename: str) -> str:
    """Reads a file from a node's state directory."""
    [path] = Path(".overlay/nodes").glob(f"{name}*/{filename}")
    return path.read_text().strip()


def start(*only: str) -> None:
    """Starts the selected nodes again."""
    subprocess.run(["overlay", "up", "--detach", *only], check=True, stdout=subprocess.DEVNULL)


def kill(name: str) -> None:
    """Kills a node with SIGKILL and waits for it to exit."""
    process = int(node(name, "pid"))
    os.kill(process, signal.SIGKILL)
    while Path(f"/proc/{process}").exists():
        time.sleep(0.01)


def formatted_rows(table: pa.Table) -> list[list[str]]:
    """Formats the rows as the oracle files do."""

    def cell(value: Any) -> str:
        if value is None:
            return ""
        if isinstance(value, datetime.datetime):
            return value.strftime("%Y-%m-%dT%H:%M:%SZ")
        return value.isoformat() if isinstance(value, datetime.date) else str(value)

    return [[cell(value) for value in row.values()] for row in table.to_pylist()]


def as_csv(table: pa.Table) -> str:
    text = io.StringIO()
    csv.writer(text).writerows([table.column_names, *formatted_rows(table)])
    return text.getvalue()


def by_cli(statement: str) -> str:
    command = ["overlay", "sql", "--format", "csv", "--", statement]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout


def by_adbc(address: str, statement: str) -> pa.Table:
    with adbc_driver_flightsql.dbapi.connect(f"grpc://{address}", autocommit=True) as db, db.cursor() as cursor:
        cursor.execute(statement)
        return cursor.fetch_arrow_table()


def url(address: str, statement: str, file_format: str) -> str:
    return f"http://{address}/api/v1/query?" + urllib.parse.urlencode({"sql": statement, "format": file_format})


def by_csv(address: str, statement: str) -> str:
    with urllib.request.urlopen(url(address, statement, "csv")) as reply:
        return str(reply.read().decode())


def by_arrow(address: str, statement: str) -> pa.Table:
    with urllib.request.urlopen(url(address, statement, "arrow")) as reply:
        return pa.ipc.open_stream(reply.read()).read_all()


def by_parquet(address: str, statement: str) -> pa.Table:
    with urllib.request.urlopen(url(address, statement, "parquet")) as reply:
        return pyarrow.parquet.read_table(pa.BufferReader(reply.read()))


def by_package(address: str, statement: str) -> pa.Table:
    with overlay_client.connect(address) as overlay:
        return overlay.sql(statement).to_arrow()


CLIENTS: dict[str, Callable[[str, str], pa.Table]] = {
    "package": by_package,
    "ADBC": by_adbc,
    "HTTP, Arrow": by_arrow,
    "HTTP, Parquet": by_parquet,
}


class ClientConsistency(unittest.TestCase):
    def test_all_clients_match_the_cli(self) -> None:
        address = node("A", "address")
        for statement in [
            "SELECT * FROM observations WHERE concentration > 60 ORDER BY full_aqs_id, parameter, utc",
            "SELECT parameter, count(*), min(utc), max(aqi) FROM observations GROUP BY parameter ORDER BY parameter",
            "SELECT site_name FROM observations WHERE aqi = -7",
        ]:
            header, *expected = list(csv.reader(by_cli(statement).splitlines()))
            for client, fetch in CLIENTS.items():
                with self.subTest(statement=statement, client=client):
                    table = fetch(address, statement)
                    self.assertEqual(table.column_names, header)
                    number = lambda cell: float(cell) if cell.replace(".", "", 1).isdigit() else cell  # noqa: E731
                    cells = [[[number(cell) for cell in row] for row in rows] for rows in (formatted_rows(table), expected)]
                    self.assertEqual(cells[0], cells[1])

    @unittest.skipUnless(ORACLE, "needs the real data and its oracles")
    def test_all_clients_match_the_oracles(self) -> None:
        address = node("A", "address")
        statements = sorted(Path(str(ORACLE), "sql").glob("*.sql"))
        self.assertGreaterEqual(len(statements), 20)
        compare = runpy.run_path(f"{ORACLE}/compare.py")["main"]
        for path in statements:
            statement = path.read_text()
            results = {client: as_csv(fetch(address, statement)) for client, fetch in CLIENTS.items()}
            results |= {"HTTP, CSV": by_csv(address, statement), "CLI": by_cli(statement)}
            for client, text in results.items():
                with self.subTest(query=path.stem, client=client), tempfile.TemporaryDirectory() as directory:
                    result = Path(directory, "result.csv")
                    result.write_text(text, newline="")
                    order = ["--unordered"] if statement.startswith("-- unordered") else []
                    self.assertEqual(compare([str(path.with_suffix(".csv")), str(result), *order]), 0)


class DocumentedExamples(unittest.TestCase):
    def test_pandas_and_polars_read_query_urls(self) -> None:
        address = node("A", "http_address")
        as_csv, as_parquet = (f"http://{address}/api/v1/query.{file_format}?parameter=CO&min=0.3" for file_format in ("csv", "parquet"))
        totals = "SELECT count(*), sum(concentration) FROM observations WHERE parameter = 'CO' AND concentration >= 0.3"
        rows, total = by_cli(totals).splitlines()[1].split(",")
        self.assertGreater(int(rows), 0)
        for reader, values in {
            "pandas, CSV": pandas.read_csv(as_csv, usecols=["concentration"])["concentration"],
            "pandas, Parquet": pandas.read_parquet(as_parquet)["concentration"],
            "Polars, Parquet": polars.scan_parquet(as_parquet).select("concentration").collect()["concentration"],
            "Polars, CSV": polars.read_csv(as_csv, columns=["concentration"])["concentration"],
        }.items():
            with self.subTest(reader=reader):
                self.assertEqual(len(values), int(rows))
                self.assertAlmostEqual(float(values.sum()), float(total), places=4)

    def test_types_match_the_documented_table(self) -> None:
        address, table = node("A", "address"), (DOCS / "analyse/flight_sql.md").read_text().split("## Types")[1].split("\n## ")[0]
        rows = [[cell.strip(" `") for cell in line.split("|")[1:-1]] for line in table.splitlines() if line.startswith("| `")]
        self.assertGreaterEqual(len(rows), 10)
        for expression, *documented in rows:
            statement = f"SELECT {expression} AS x FROM observations LIMIT 1"
            with self.subTest(expression=expression), overlay_client.connect(address) as overlay:
                arrow, adbc, package, parquet = (
                    str(fetch(address, statement).schema[0].type) for fetch in (by_arrow, by_adbc, by_package, by_parquet)
                )
                self.assertEqual([adbc, package], [arrow, arrow])
                frames = [overlay.sql(statement).to_pandas().dtypes["x"], overlay.sql(statement).to_polars().dtypes[0]]
                self.assertEqual([arrow, parquet, *map(str, frames)], documented[:4])

    @unittest.skipUnless(ORACLE, "needs the real data")
    def test_sensor_examples_match_duckdb(self) -> None:
        address, text = node("A", "address"), (DOCS / "analyse/sql.md").read_text().split("## Distances and as-of joins")[1]
        near, as_of = (by_package(address, statement) for statement in re.findall(r'overlay sql "(.*?)"', text, re.S)[:2])
        other = duckdb.connect()
        other.register("o", by_package(address, "SELECT * FROM observations WHERE parameter = 'PM2.5'"))
        expected = other.sql("""SELECT name, concentration FROM (VALUES
                ('evacuation', TIMESTAMPTZ '2020-09-09 17:20:00Z'), ('rain', TIMESTAMPTZ '2020-09-18 03:10:00Z')) AS m (name, moment)
            ASOF JOIN (FROM o WHERE site_name = 'San Francisco') AS o ON moment >= utc ORDER BY moment""").fetchall()
        self.assertEqual([(row["name"], row["concentration"]) for row in as_of.to_pylist()], expected)
        # The reference uses the spherical law of cosines; Overlay uses the haversine formula.
        angle = """acos(sin(radians(latitude)) * sin(radians(37.7749))
            + cos(radians(latitude)) * cos(radians(37.7749)) * cos(radians(longitude + 122.4194)))"""
        km = f"SELECT site_name, round(min(6371.0088 * {angle}), 1) AS km FROM o GROUP BY 1 HAVING km < 30"
        self.assertEqual({(row["site_name"], row["km"]) for row in near.to_pylist()}, set(other.sql(km).fetchall()))
        self.assertGreater(min(len(near), len(as_of)), 1)


class Queries(unittest.TestCase):
    """Compares the package's query methods with pandas on the CSV files."""

    rows: pandas.DataFrame

    @classmethod
    def setUpClass(cls) -> None:
        names = ["latitude", "longitude", "utc", "parameter", "concentration", "unit", "raw_concentration"]
        names += ["aqi", "category", "site_name", "agency", "aqs_id", "full_aqs_id"]
        root = Path(json.loads(Path("overlay.json").read_text())["dataset"]["root"])
        days = (path for path in (root / "data").rglob("*.csv") if "20200825" <= path.parent.name <= "20200826")
        texts = {"aqs_id": str, "full_aqs_id": str}
        frames = [pandas.read_csv(day, header=None, names=names, dtype=texts, na_values=["-999", "-999.0"]) for day in days]
        cls.rows = pandas.concat(frames)
        cls.enterClassContext(overlay := overlay_client.connect(node("A", "address")))
        cls.overlay = overlay

    overlay: overlay_client.Connection

    def test_range_query_matches_pandas(self) -> None:
        dates = ("20200825", datetime.date(2020, 8, 26))
        found = self.overlay.query("pm2.5", 5, 35, dates=dates, bbox=(30, -125, 45, -100)).to_pandas()
        rows = self.rows[(self.rows.parameter == "PM2.5") & self.rows.concentration.between(5, 35)]
        rows = rows[rows.latitude.between(30, 45) & rows.longitude.between(-125, -100)]
        self.assertGreater(len(rows), 0)
        self.assertEqual(sorted(found.full_aqs_id), sorted(rows.full_aqs_id))
        self.assertAlmostEqual(found.concentration.sum(), rows.concentration.sum())
        self.assertEqual(str(found.dtypes["utc"]), "datetime64[s, UTC]")
        self.assertEqual(str(found.dtypes["aqi"]), "Int16")

    def test_tz_selects_local_days(self) -> None:
        statement = "SELECT utc FROM observations WHERE utc::date = DATE '2020-08-25'"
        for tz, hour in [("UTC", "00"), ("America/Los_Angeles", "07")]:
            expected = sorted(utc for utc in self.rows.utc if f"2020-08-25T{hour}" <= utc < f"2020-08-26T{hour}")
            with self.subTest(tz=tz), overlay_client.connect(node("A", "address"), tz=tz) as overlay:
                for result in (overlay.sql(statement), overlay.query(dates=("2020-08-25", "20200825"))):
                    times = result.to_pandas()["utc"]
                    self.assertEqual(str(times.dt.tz), tz)
                    self.assertEqual(sorted(times.dt.tz_convert("UTC").dt.strftime("%Y-%m-%dT%H:%M")), expected)
        with overlay_client.connect(node("A", "address"), tz="Los Angeles") as overlay:
            self.assertRaisesRegex(overlay_client.InvalidRequest, "America/Los_Angeles", overlay.sql, "SELECT 1")

    def test_intervals_are_read_by_pandas_and_rejected_by_polars(self) -> None:
        result = self.overlay.sql("SELECT INTERVAL '1 month' AS span")
        self.assertRaisesRegex(TypeError, "'span' is an interval", result.to_polars)
        self.assertEqual(result.to_pandas()["span"][0].months, 1)

    def test_binds_temporal_values(self) -> None:
        noon = datetime.datetime(2020, 8, 25, 12)
        for condition, values in [
            ("? = TIMESTAMPTZ '2020-08-25 12:00:00Z'", [noon.replace(tzinfo=datetime.timezone.utc)]),
            ("? = TIMESTAMPTZ '2020-08-25 19:00:00Z'", [noon]),
            ("? - ? = TIMESTAMP '2020-08-24 06:00:00'", [noon, datetime.timedelta(hours=30)]),
            ("TIMESTAMP '2020-08-25 06:00:00'::time = ?", [datetime.time(6)]),
            ("now() BETWEEN ? AND ?", [datetime.datetime.min, datetime.datetime.max]),
        ]:
            with self.subTest(condition), overlay_client.connect(node("A", "address"), tz="America/Los_Angeles") as overlay:
                self.assertEqual(overlay.sql(f"SELECT {condition} AS holds", *values).to_arrow()["holds"].to_pylist(), [True])

    def test_keys_and_prefixes(self) -> None:
        keys = list(self.rows.full_aqs_id.drop_duplicates()[:3])[::-1]
        found = self.overlay.get_by_key(*keys).to_arrow()["full_aqs_id"].to_pylist()
        self.assertEqual(list(dict.fromkeys(found)), keys, "in the order of the keys")
        found = self.overlay.get_by_prefix(keys[0][:6]).to_polars()["full_aqs_id"].unique()
        self.assertTrue(keys[0] in found and all(key.startswith(keys[0][:6]) for key in found))
        everything = self.overlay.get_all()
        counted = sum(batch.num_rows for batch in everything)
        self.assertEqual(counted, everything.coverage.rows)

    def test_bound_values_cannot_inject_sql(self) -> None:
        injected = self.overlay.sql("SELECT count(*) AS n FROM observations WHERE site_name = ?", "' OR 1 = 1 --")
        self.assertEqual(injected.to_arrow()["n"].to_pylist(), [0])

    def test_errors_include_reason_and_suggestion(self) -> None:
        with self.assertRaisesRegex(overlay_client.InvalidRequest, "did you mean parameter") as raised:
            self.overlay.sql("SELECT parametre FROM observations")
        self.assertEqual((raised.exception.reason, raised.exception.node), ("QUERY", "A"))
        with self.assertRaises(overlay_client.Unavailable):
            overlay_client.connect("127.0.0.1:1").sql("SELECT 1")


class Uploads(unittest.TestCase):
    def setUp(self) -> None:
        # B is not the Leader. The key is found in the working directory.
        self.overlay = overlay_client.connect(node("B", "address"))
        self.addCleanup(self.overlay.close)
        self.addCleanup(subprocess.run, ["overlay", "table", "remove", "uploaded"], capture_output=True)
        self.key = Path(".overlay/cluster.key").read_text().strip()

    def rows(self, columns: str = "*") -> list[tuple[Any, ...]]:
        table = self.overlay.sql(f"SELECT {columns} FROM uploaded ORDER BY 1").to_arrow()
        return [tuple(row.values()) for row in table.to_pylist()]

    def test_every_kind_of_frame_is_appended(self) -> None:
        frames = [
            pandas.DataFrame({"n": [9, 0], "s": ["x", "0"]}).query("n == 0"),
            pandas.DataFrame({"n": [1], "s": ["1"]}).set_index("n"),
            polars.DataFrame({"n": [2], "s": ["2"]}),
            pa.table({"n": [3], "s": pa.array(["3"], pa.string_view())}),
            duckdb.sql("SELECT 4::BIGINT AS n, '4' AS s"),
            self.overlay.sql("SELECT 5 AS n, '5' AS s"),
        ]
        self.assertEqual([self.overlay.upload("uploaded", frame) for frame in frames], [1] * 6)
        self.assertEqual(self.rows(), [(n, str(n)) for n in range(6)])

    def test_key_and_time_zone_are_applied(self) -> None:
        frame = pandas.DataFrame({"sensor": ["a", "b"], "level": [1.5, 2.5], "taken": datetime.datetime(2020, 8, 15, 3)})
        self.overlay.upload("uploaded", frame, key=["sensor"], time="taken", time_zone="Europe/Berlin")
        self.overlay.upload("uploaded", frame[1:].assign(level=3.5), mode="append", time_zone="Europe/Berlin")
        instant = datetime.datetime(2020, 8, 15, 1, tzinfo=datetime.timezone.utc)
        self.assertEqual(self.rows("sensor, level, taken"), [("a", 1.5, instant), ("b", 3.5, instant)])

    def test_frame_larger_than_a_message_is_split(self) -> None:
        frame = polars.select(n=polars.int_range(24_000)).with_columns(s=polars.col("n").cast(str).str.zfill(1000))
        self.assertEqual(self.overlay.upload("uploaded", frame), len(frame))
        self.assertTrue(polars.DataFrame(self.overlay.sql("SELECT * FROM uploaded ORDER BY n")).equals(frame))

    def test_failed_uploads_change_nothing(self) -> None:
        table = pa.table({"n": [1]})

        def failing() -> Iterator[pa.RecordBatch]:
            yield from table.to_batches()
            raise RuntimeError("the source failed")

        with self.assertRaisesRegex(Exception, "the source failed"):
            self.overlay.upload("uploaded", pa.RecordBatchReader.from_batches(table.schema, failing()))
        with overlay_client.connect(node("B", "address"), cluster_key="ab" * 32) as stranger:
            with self.assertRaises(overlay_client.OverlayError) as raised:
                stranger.upload("uploaded", pa.table({"n": range(2_000_000)}))
        self.assertEqual(raised.exception.reason, "CLUSTER_KEY")
        with self.assertRaisesRegex(overlay_client.InvalidRequest, "does not exist"):
            self.overlay.upload("uploaded", table, mode="append")

    def test_key_on_disk_is_used_for_loopback_only(self) -> None:
        hosts = ["127.0.0.1", "[::1]", "localhost", "192.0.2.1", "localhost.example.org"]
        self.assertEqual([overlay_client.upload.find_key(host) for host in hosts], [self.key] * 3 + [None] * 2)
        with unittest.mock.patch.dict(os.environ, OVERLAY_KEY="ab" * 32):
            self.assertEqual({overlay_client.upload.find_key(host) for host in hosts}, {"ab" * 32})

    def test_adbc_ingests_in_every_mode(self) -> None:
        uri, options = f"grpc://{node('B', 'address')}", {"adbc.flight.sql.rpc.call_header.overlay-key": self.key}
        with adbc_driver_flightsql.dbapi.connect(uri, options, autocommit=True) as db, db.cursor() as cursor:
            for mode, rows, total in [("create", 1, 1), ("append", 500_000, 500_001), ("replace", 2, 2), ("create_append", 3, 5)]:
                self.assertEqual(cursor.adbc_ingest("uploaded", pa.table({"n": range(rows)}), mode=mode), rows)
                self.assertEqual(self.rows("count(*)"), [(total,)])
            with self.assertRaisesRegex(Exception, "already exists"):
                cursor.adbc_ingest("uploaded", pa.table({"n": [1]}))

    def test_duckdb_and_polars_read_results_as_arrow_streams(self) -> None:
        statement = "SELECT parameter, aqi FROM observations"
        expected = self.overlay.sql("SELECT count(*) AS n, sum(aqi) AS total FROM observations").to_polars().row(0)
        result = self.overlay.sql(statement)
        self.assertEqual(duckdb.sql("SELECT count(*), sum(aqi) FROM result").fetchall(), [expected])
        self.assertTrue(result.coverage.is_complete)
        frame = polars.DataFrame(self.overlay.sql(statement))
        self.assertEqual((len(frame), frame["aqi"].sum()), expected)


class ClientBehaviour(unittest.TestCase):
    """Interrupts, progress display, pickling and argument validation."""

    def interrupted(self, work: Callable[[], Any]) -> None:
        # A process that a shell starts in the background ignores SIGINT by default.
        signal.signal(signal.SIGINT, signal.default_int_handler)
        timer = threading.Timer(0.5, lambda: os.kill(os.getpid(), signal.SIGINT))
        timer.start()
        started = time.monotonic()
        try:
            with self.assertRaises(KeyboardInterrupt):
                work()
        finally:
            timer.cancel()
        self.assertLess(time.monotonic() - started, 5)

    def test_ctrl_c_interrupts_a_query(self) -> None:
        with overlay_client.connect(node("A", "address")) as overlay:
            # Each query would take minutes. The first is interrupted before its first row, the second after it.
            pairs = "SELECT count(*) FROM observations a, observations b, observations c WHERE a.aqi * b.aqi * c.aqi = -1"
            self.interrupted(lambda: overlay.sql(pairs))
            self.interrupted(lambda: overlay.sql(NodeFailures.LARGE.replace("(1)", "(1),(1),(1),(1),(1)")).to_arrow())

    def test_notebook_shows_row_count(self) -> None:
        ipython = unittest.mock.Mock(TextDisplayObject=object)
        ipython.get_ipython.return_value = type("ZMQInteractiveShell", (), {})()
        with (
            overlay_client.connect(node("A", "address")) as overlay,
            unittest.mock.patch.dict(sys.modules, {"IPython": ipython, "IPython.display": ipython}),
            unittest.mock.patch("overlay_client.progress.UPDATE_INTERVAL_S", 0),
        ):
            rows = overlay.query("PM2.5", 5, 35).to_arrow().num_rows
        ipython.display.assert_called_once()
        self.assertRegex(repr(ipython.display.call_args.args[0]), r"^[\d,]+( of [\d,]+)? rows …$")
        self.assertEqual(repr(ipython.display.return_value.update.call_args.args[0]), f"{rows:,} rows")

    def test_notebook_shows_the_first_rows_and_leaves_them_to_be_read(self) -> None:
        with overlay_client.connect(node("A", "address")) as overlay:
            small = overlay.sql("SELECT '<b>' AS tag")
            self.assertEqual(small._repr_html_(), "<table><tr><th>tag</th></tr><tr><td>&lt;b&gt;</td></tr></table>")
            self.assertEqual(small.to_arrow().to_pylist(), [{"tag": "<b>"}])
            self.assertIsNone(small._repr_html_())
            large = overlay.get_all()
            self.assertEqual(str(large._repr_html_()).count("<tr>"), 11)
            self.assertEqual(large.to_arrow().num_rows, overlay.get_all().to_arrow().num_rows)

    def test_errors_can_be_pickled(self) -> None:
        for kind in [
            overlay_client.OverlayError,
            overlay_client.IncompleteResult,
            overlay_client.InvalidRequest,
            overlay_client.Refused,
            overlay_client.TimeIsOver,
            overlay_client.Unavailable,
        ]:
            error = kind("missing", reason="MISSING_PARTITIONS", dates=["2020-08-15"])
            again = pickle.loads(pickle.dumps(error))
            self.assertEqual((type(again), str(again)), (kind, str(error)))

    def test_invalid_arguments_are_rejected_locally(self) -> None:
        with self.assertRaisesRegex(ValueError, "host:port"):
            overlay_client.connect("somewhere")
        with overlay_client.connect(node("A", "address")) as overlay, self.assertRaisesRegex(ValueError, "not a number"):
            overlay.query("PM2.5", max=float("nan"))


class NodeFailures(unittest.TestCase):
    #: A result larger than all buffers between the server and a client that has stopped reading.
    LARGE = "SELECT o.* FROM observations AS o CROSS JOIN (VALUES " + ",".join(["(1)"] * 200) + ") AS times (n)"

    def test_missing_days_fail_unless_partial_results_are_allowed(self) -> None:
        kill("F")
        self.addCleanup(start, "--only", "F")
        address = node("A", "address")
        with overlay_client.connect(address) as overlay, self.assertRaises(overlay_client.Unavailable) as raised:
            overlay.get_all().to_arrow()
        self.assertTrue(raised.exception.dates and "allow_partial" in str(raised.exception), raised.exception)
        with overlay_client.connect(address, allow_partial=True) as overlay:
            result = overlay.get_all()
            result.to_arrow()
            self.assertFalse(result.coverage.is_complete)
            self.assertTrue(result.coverage.details["gaps"])

    def test_all_clients_detect_truncation_when_the_leader_dies(self) -> None:
        for client, batches in {"package": self.package, "ADBC": self.adbc, "HTTP": self.over_http}.items():
            with self.subTest(client=client):
                rows = batches(node("A", "address"))
                next(rows)
                kill("A")
                try:
                    with self.assertRaises((overlay_client.OverlayError, OSError, http.client.HTTPException)):
                        list(rows)
                finally:
                    start("--only", "A")

    def test_all_clients_detect_truncation_when_a_worker_dies(self) -> None:
        for client, batches in {"package": self.package, "ADBC": self.adbc, "HTTP": self.over_http}.items():
            with self.subTest(client=client):
                # Suspend F, so that only the other nodes deliver rows.
                os.kill(int(node("F", "pid")), signal.SIGSTOP)
                try:
                    rows = batches(node("A", "address"), "SELECT * FROM observations")
                    next(rows)
                finally:
                    kill("F")
                try:
                    with self.assertRaises((overlay_client.OverlayError, OSError, http.client.HTTPException)):
                        list(rows)
                finally:
                    start("--only", "F")

    def package(self, address: str, statement: str = LARGE) -> Iterator[Any]:
        with overlay_client.connect(address) as overlay:
            yield from overlay.sql(statement)

    def adbc(self, address: str, statement: str = LARGE) -> Iterator[Any]:
        # Leave the cursor open: closing it after the server has died raises a second error that hides the first.
        cursor = adbc_driver_flightsql.dbapi.connect(f"grpc://{address}", autocommit=True).cursor()
        cursor.execute(statement)
        yield from cursor.fetch_record_batch()

    def over_http(self, address: str, statement: str = LARGE) -> Iterator[Any]:
        with urllib.request.urlopen(url(address, statement, "csv")) as reply:
            while fragment := reply.read(1 << 16):
                yield fragment
