"""Tests the role `append` and tokens that are restricted to tables."""

import datetime
import json

import pytest
from launcher import wait_until

from .clients import ClientTest, call_options, statement
from .support import TOTAL, TOTAL_SQL

import grpc
import overlay_client
import psycopg
import pyarrow as pa
from overlay_client.protobuf import command, field, first, integer
from pyarrow import flight

pytestmark = pytest.mark.step("operations")


def reading(hour, value):
    return f"time,value\n2020-08-01T{hour:02}:00:00Z,{value}\n"


class Permissions(ClientTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.writer = cls.cluster.token("writer", "write")
        cls.restricted = cls.cluster.token("restricted", "admin", "green", "--table", "mine,copy,moved")
        for hour in 0, 1:
            assert cls.cluster.http(cls.cluster.state("C"), "/api/v1/tables/mine", cls.restricted, reading(hour, 7))[0] == 200

    def assert_denied(self, token, *arguments):
        self.assertRegex(self.cluster.run(*arguments, code=2, OVERLAY_TOKEN=token), "may not|needs the role")

    def test_append_token_only_adds_rows(self):
        sensor = self.cluster.token("sensor", "append")
        for hour in 0, 1, 1:
            self.assertEqual(self.http("tables/log?key=time", sensor, reading(hour, 1))[0], 200)
        new_column = "time,value,more\n2020-08-01T05:00:00Z,1,1\n"
        for path, body in [("log?replace=true", reading(2, 1)), ("log", reading(1, 9)), ("log", new_column)]:
            self.assertEqual(self.http(f"tables/{path}", sensor, body)[0], 403, body)
        with self.assertRaisesRegex(overlay_client.OverlayError, "may not replace"):
            self.python(sensor).upload("log", pa.table({"time": [datetime.datetime(2020, 8, 1)], "value": [1]}), mode="replace")
        (self.cluster.dir / "log.csv").write_text(reading(3, 1))
        for options in ["--replace"], ["--tag", "x"], ["--team", "green"]:
            self.assert_denied(sensor, "import", "log.csv", "--table", "log", *options)
        for edit in ["remove", "log"], ["rename", "log", "other"], ["retain", "log", "9999d"]:
            self.assert_denied(sensor, "table", *edit)
        self.cluster.run("import", "log.csv", "--table", "log", OVERLAY_TOKEN=sensor)
        with self.postgres(sensor).cursor().copy("COPY log FROM STDIN CSV HEADER") as copy:
            copy.write(reading(4, 1))
        self.assertEqual(self.http("query", self.writer, "SELECT sum(value) AS n FROM log"), (200, "n\n4\n"))

    def test_conflicting_lines_change_no_column(self):
        device = self.cluster.token("gauge", "append")

        def write(*lines):
            return self.cluster.http(self.cluster.state("C"), "/write?precision=s", device, "\n".join(lines))

        self.assertEqual(write("levels,s=a v=1i 1596240000")[0], 204)
        for place in "tail", "partition":
            if place == "partition":
                self.cluster.run("table", "list")
            for fields in "v=2i,refused=1", "v=1.5":
                status, text = write(f"levels,s=a {fields} 1596240000")
                self.assertEqual(status, 400, place)
                self.assertIn("cannot change a stored value", text)
        # A new tag makes another series, and a new field changes no value.
        lines = ["s=a v=true,invalid=1", "s=a,depth=x v=3i", "s=a v=2i,refused=1", "s=a v=1i,added=4i"]
        _, text = write(*(f"levels,{line} 1596240000" for line in lines))
        self.assertEqual([number for number in range(1, 5) if f"line {number}:" in text], [1, 3], text)
        result = self.postgres(self.writer).execute("SELECT * FROM levels")
        self.assertCountEqual([column.name for column in result.description], ["time", "s", "v", "depth", "added"])
        sql = "SELECT v, arrow_typeof(v) AS type, added FROM levels ORDER BY v"
        self.assertEqual(self.http("query", self.writer, sql), (200, "v,type,added\n1,Int64,4\n3,Int64,\n"))

    def test_append_token_reads_nothing(self):
        device = self.cluster.token("device", "append")
        self.assertEqual(self.http("tables/homes?key=time,owner", self.writer, "time,owner\n2020-08-01T00:00:00Z,alice\n")[0], 200)
        # The statistics of a partition list its strings.
        self.assertIn("alice", str(self.grpc("Tables/ListTables", self.writer)))
        self.assertNotIn("alice", str(self.grpc("Tables/ListTables", device)))
        self.assertNotIn("homes", str(self.grpc("Overlay/GetStatus", device)))
        for sql, values in ("SELECT * FROM homes", None), ("SELECT * FROM homes WHERE owner = %s", ["alice"]):
            self.assertRaises(psycopg.errors.InsufficientPrivilege, self.postgres(device).execute, sql, values)
        self.cluster.run("sql", "SELECT * FROM homes", code=2, message="may not read", OVERLAY_TOKEN=device)
        self.assert_denied(device, "table", "history", "homes")

    def test_append_token_does_not_hide_or_control_views(self):
        cluster = self.cluster
        device = cluster.token("box", "append")

        def write(lines):
            return cluster.http(cluster.state("C"), "/write?db=home&precision=s&db=town", device, lines)

        early = ["air_hourly,sensor=a value=1", "air_flags,sensor=a low_battery=true", "places,sensor=a lat=48.1,lon=9.1"]
        self.assertEqual(write("\n".join(f"{line} 1596240000" for line in [*early, "air,sensor=a pm25=12.5"]))[0], 204)
        self.assertEqual(self.http("tables/air_daily", device, reading(0, 1))[0], 403)
        cluster.run(*"table declare air --site sensor --value pm25 --sites places".split())
        for table in "air_hourly", "air_flags", "air_current", "places":
            status, text = write(f"{table},sensor=a value=2 1596240060\nrain_daily,of={table} mm=1 1596240060")
            self.assertEqual((status, json.loads(text)["lines_rejected"]), (400, 1), table)
        self.assertEqual(write("air_calibrations,site_id=a slope=0 1596240060")[0], 400)
        self.assertEqual(self.http("tables/places", device, "time,sensor,lat,lon\n2020-08-02T00:00:00Z,b,1.5,1.5\n")[0], 403)
        for table, value in ("air_hourly", 12.5), ("air_daily", 12.5), ("air_hourly_1", 1):
            self.assertEqual(self.postgres(self.writer).execute(f"SELECT value FROM {table}").fetchall(), [(value,)])
        self.assertEqual(self.http("query", self.writer, "SELECT count(*) AS n FROM rain_daily"), (200, "n\n4\n"))
        # A table that predates the view of its name keeps its writers.
        self.assertEqual(self.http("tables/air_annual", device, reading(0, 1))[0], 403)
        for number, token in enumerate([self.writer, device]):
            self.assertEqual(self.http("tables/air_annual", token, reading(number, 1))[0], 200)

    def test_undo_needs_the_role_and_the_table_and_names_its_token(self):
        self.assertEqual(self.http("tables/undone", self.writer, reading(0, 1))[0], 200)
        for token in self.cluster.token("undoer", "append"), self.restricted:
            self.assertEqual(self.http("undo/undone?version=1", token, "")[0], 403)
        self.assertEqual(self.http("undo/undone?version=1", self.writer, "")[0], 204)
        changes = json.loads(self.http("history?table=undone", self.writer)[1])
        self.assertEqual([(change["change"], change["user"]) for change in changes], [("undo 1", "writer"), ("import", "writer")])

    def test_other_tables_do_not_exist_for_queries(self):
        for sql in [
            "SELECT * FROM readings",
            "SELECT (SELECT max(value) FROM overlay.public.readings) FROM mine",
            "DESCRIBE readings",
            "SELECT * FROM system.partitions",
            "SELECT * FROM system.queries",
        ]:
            # The first request fills the caches of plans, results and byte ranges.
            path = "query?sql=" + sql.replace(" ", "+")
            self.assertEqual(self.http(path, self.writer, method="HEAD")[0], 200, sql)
            self.assertEqual(self.http(path, self.restricted, range="bytes=1-2")[0], 400, sql)
        self.assertIn("does not exist", self.http("query?table=readings", self.restricted)[1])
        self.assertRaises(psycopg.Error, self.postgres(self.restricted).execute, TOTAL_SQL)
        self.assertRaises(overlay_client.InvalidRequest, self.python(self.restricted).sql, TOTAL_SQL)
        self.assertRaises(overlay_client.InvalidRequest, self.python(self.restricted).parts, "readings")
        widened = field(2, TOTAL_SQL.encode()) + field(17, b"readings")
        self.assertRaisesRegex(grpc.RpcError, "INVALID_ARGUMENT", self.grpc, "Overlay/Ask", self.restricted, widened)
        self.assertEqual(self.postgres(self.restricted).execute('SELECT value FROM "mine@1"').fetchall(), [(7,)])

    def test_views_do_not_reveal_other_tables(self):
        owner = self.postgres(self.writer)
        reader = self.postgres(self.cluster.token("viewer", "write", "green", "--table", "mine,allowed,granted,stolen"))
        for name, table in ("allowed", "mine"), ("granted", "readings"), ("unnamed", "mine"):
            owner.execute(f"CREATE VIEW {name} AS SELECT count(*) > 0 AS has_rows FROM {table}")
            self.addCleanup(owner.execute, f"DROP VIEW {name}")
            # This fills the caches of plans and results.
            self.assertEqual(owner.execute(f"SELECT * FROM {name}").fetchall(), [(True,)])
        self.assertEqual(reader.execute("SELECT * FROM allowed, granted").fetchall(), [(True, True)])
        for sql in [
            "SELECT * FROM granted, readings",
            "SELECT * FROM unnamed",
            "CREATE VIEW stolen AS SELECT * FROM readings",
            "CREATE OR REPLACE VIEW granted AS SELECT * FROM readings",
        ]:
            self.assertRaisesRegex(psycopg.Error, "does not exist", reader.execute, sql)
        for sql in "DROP VIEW unnamed", "CREATE VIEW other AS SELECT 1":
            self.assertRaisesRegex(psycopg.Error, "may not", reader.execute, sql)

    def test_token_for_a_view_reads_only_its_rows(self):
        cluster = self.cluster
        lines = "town,sensor=1 pm25=5 1596240000\ntown,sensor=neighbour pm25=6 1596240000"
        self.assertEqual(cluster.http(cluster.state("C"), "/write?precision=s", self.writer, lines)[0], 204)
        cluster.run(*"table declare town --site sensor --value pm25".split())
        owner = self.postgres(self.writer)
        for name, query in [
            ("everyone", "SELECT * FROM town"),
            ("own", "SELECT * FROM everyone WHERE sensor IN (SELECT '1')"),
            ("own_hours", "SELECT value FROM town_hourly WHERE site_id = '1'"),
        ]:
            owner.execute(f"CREATE VIEW {name} AS {query}")
            self.addCleanup(owner.execute, f"DROP VIEW {name}")
        token = cluster.token("volunteer", "read", "green", "--table", "own,own_hours")
        volunteer = self.postgres(token)
        # Both conditions would fail for the neighbour's row.
        filtered = [f"SELECT pm25 FROM own WHERE {condition}" for condition in ["1 / (6 - pm25::int) = 1", "sensor::int = 1"]]
        for sql in "SELECT pm25 FROM own", "SELECT * FROM own_hours", *filtered:
            self.assertEqual(volunteer.execute(sql).fetchall(), [(5,)], sql)
        for other in "town", "everyone", "town_hourly", '"town@1"', "town AS OF TIMESTAMP '2020-08-02'":
            self.assertRaisesRegex(psycopg.Error, "does not exist", volunteer.execute, f"SELECT 1 FROM own, own_hours, {other}")
        self.assertRaisesRegex(psycopg.Error, "needs a token", volunteer.execute, "EXPLAIN SELECT * FROM own")
        with self.assertRaisesRegex(pa.ArrowException, "a direct read can only"):
            self.flight().get_flight_info(statement("SELECT * FROM own"), call_options(token, (b"overlay-direct-rows", b"100000")))

        daily = cluster.token("daily", "read", "green", "--table", "town_daily")
        self.assertEqual(self.postgres(daily).execute("SELECT sum(value) FROM town_daily(hours_min => 1)").fetchall(), [(11,)])
        self.assertRaisesRegex(psycopg.Error, "does not exist", self.postgres(daily).execute, "SELECT 1 FROM town_daily, town_hourly")
        # The cached plan of one token grants nothing to another.
        sites = "SELECT count(*) FROM town_sites WHERE last_utc < now()"
        for permitted in owner, self.postgres(cluster.token("sites", "read", "green", "--table", "town_sites")):
            self.assertEqual(permitted.execute(sites).fetchall(), [(2,)])
            self.assertRaisesRegex(psycopg.Error, "does not exist", self.postgres(daily).execute, sites)
        for reader, names in (token, ["own", "own_hours"]), (daily, ["town_daily"]):
            self.assertEqual(sorted(table["name"] for table in json.loads(self.http("tables", reader)[1])), names)
            listed = self.postgres(reader).execute("SELECT table_name FROM information_schema.tables WHERE table_schema = 'public'")
            self.assertEqual(sorted(name for (name,) in listed), names)

    def test_copy_needs_the_role_and_the_table(self):
        reader = self.cluster.token("copier", "read")
        for token, table, message in (reader, "mine", "needs the role append"), (self.restricted, "readings", "does not exist"):
            with self.assertRaisesRegex(psycopg.Error, message):
                with self.postgres(token).cursor().copy(f"COPY {table} FROM STDIN CSV HEADER") as copy:
                    copy.write(reading(23, 1))

    def test_listings_omit_other_tables(self):
        client, options = self.flight(), call_options(self.restricted)
        info = client.get_flight_info(flight.FlightDescriptor.for_command(command("CommandGetTables")), options)
        listings = [str(client.do_get(info.endpoints[0].ticket, options).read_all())]
        listings += [self.http(path, self.restricted)[1] for path in ["tables", "history", "status", "query?sql=SHOW+TABLES"]]
        listings += [str(self.grpc(method, self.restricted)) for method in ["Tables/ListTables", "Overlay/GetStatus"]]
        for catalog in ["pg_class", "pg_tables", "information_schema.columns", "(SELECT attrelid::regclass FROM pg_attribute)"]:
            self.assertIn("readings", str(self.postgres(self.writer).execute(f"SELECT * FROM {catalog}").fetchall()))
            listings.append(str(self.postgres(self.restricted).execute(f"SELECT * FROM {catalog}").fetchall()))
        privileges = "SELECT has_table_privilege('mine', 'select'), has_table_privilege('readings', 'select')"
        self.assertEqual(self.postgres(self.restricted).execute(privileges).fetchone(), (True, False))
        for listing in listings:
            self.assertIn("mine", listing)
            self.assertNotIn("readings", listing)
        for path in "snapshot", "queries/0", "logs/A", "load", "history?table=readings":
            self.assertEqual(self.http(path, self.restricted)[0], 403)

    def test_tickets_for_other_tables_are_denied(self):
        client = self.flight()
        for headers in [], [(b"overlay-direct-rows", b"100000")]:

            def read(table, owner):
                info = client.get_flight_info(statement(f"SELECT * FROM {table}"), call_options(owner, *headers))
                return client.do_get(info.endpoints[0].ticket, call_options(self.restricted)).read_all()

            self.assertRaises(flight.FlightUnauthorizedError, read, "readings", self.writer)
            self.assertEqual(read("mine", self.restricted).num_rows, 2)

    def test_status_hides_the_rows_of_other_tables(self):
        for token, sees_rows in (self.writer, True), (self.restricted, False):
            status = json.loads(self.http("status", token)[1])
            self.assertEqual(any(node["rows"] for node in [status, *status["members"]]), sees_rows)

    def test_partition_id_does_not_grant_its_rows(self):
        cluster = self.cluster
        cluster.run("import", "readings.csv", "--table", "keyed", "--key", "time,value")

        def partitions():
            rows = json.loads(self.http("status", self.writer)[1])["partitions"]
            return [row["partition"] for row in rows if row["table"] == "keyed"]

        # A majority acknowledges the import without this node.
        wait_until(partitions)
        date, digest = partitions()[0].split("-")
        day = (datetime.datetime.strptime(date, "%Y%m%d") - datetime.datetime(1970, 1, 1)).days
        partition = integer(1, 2 * day) + field(2, bytes.fromhex(digest))
        self.assertTrue(first(self.grpc("Tables/DownloadPartition", self.writer, partition)[0], 1))
        self.assertRaisesRegex(grpc.RpcError, "PERMISSION_DENIED", self.grpc, "Tables/DownloadPartition", self.restricted, partition)
        addition = field(1, b"copy") + field(2, partition) + b"\x31" + b"changeid"
        self.assertRaisesRegex(grpc.RpcError, "with this token", self.grpc, "Tables/WriteTable", self.restricted, addition)
        # Having the same rows is allowed.
        for arguments in [
            ["import", "readings.csv", "--table", "copy", "--key", "time,value"],
            ["table", "rename", "copy", "moved"],
            ["backup", "backup"],
        ]:
            cluster.run(*arguments, OVERLAY_TOKEN=self.restricted)
        self.assertEqual(self.http("query", self.restricted, "SELECT sum(value) AS n FROM moved"), (200, f"n\n{TOTAL}\n"))

    def test_restricted_admin_changes_nothing_else(self):
        self.assertEqual(self.http("tables/readings", self.restricted, reading(0, 1))[0], 403)
        for arguments in [
            "import readings.csv --table readings --replace",
            "table remove readings",
            "table rename readings copy",
            "table rename mine other",
            "token create --team green --role admin",
            "join-token",
            "key rotate",
        ]:
            self.assert_denied(self.restricted, *arguments.split())
        self.assertEqual(self.cluster.total(self.cluster.state("A"), self.writer), TOTAL)

    def test_table_names_are_validated(self):
        names = [f"t{number}" for number in range(17)]
        for tables, code in (names[:16], 0), (names, 2), ([""], 2), (["t@1"], 2):
            self.cluster.run("token", "create", "--team", "green", "--role", "read", "--table", ",".join(tables), code=code)
