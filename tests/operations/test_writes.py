"""Tests SQL statements that write: their effect, compared with DuckDB, and each protocol and role.

`tests/sql/node` has the cases that need neither a protocol nor an oracle.
"""

import json
import random
import unittest
from urllib.parse import quote

import pytest

from .clients import ClientTest, call_options, statement
from .support import TOTAL

import adbc_driver_flightsql.dbapi as adbc
import duckdb
import grpc
import launcher
import overlay_client
import psycopg
import pyarrow as pa
from overlay_client.protobuf import field
from pyarrow import flight

pytestmark = pytest.mark.step("operations")


class Protocols(ClientTest):
    """C forwards each statement to the Leader."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.writer = cls.cluster.token("writer", "write")

    def rows(self, sql):
        return self.postgres(self.writer).execute(sql).fetchall()

    def test_postgres_tags_and_transactions(self):
        db = self.postgres(self.writer)
        for sql, values, tag in [
            ("CREATE TABLE pg (id INT PRIMARY KEY, x REAL)", None, "CREATE TABLE"),
            ("INSERT INTO pg VALUES (%s, %s), (2, DEFAULT)", (1, 0.5), "INSERT 0 2"),
            ("UPDATE pg SET x = x + %s WHERE id = %s", (1, "1"), "UPDATE 1"),
            ("DELETE FROM pg WHERE x IS NULL", None, "DELETE 1"),
            ("CREATE TABLE pg2 AS SELECT * FROM pg", None, "SELECT 1"),
            ("ALTER TABLE pg ADD note TEXT", None, "ALTER TABLE"),
            ("DROP TABLE pg2", None, "DROP TABLE"),
            ("DROP TABLE IF EXISTS pg2", None, "DROP TABLE"),
        ]:
            self.assertEqual(db.execute(sql, values).statusmessage, tag)
        db.pgconn.prepare(b"described", b"INSERT INTO pg VALUES ($1, $2)")
        described = db.pgconn.describe_prepared(b"described")
        self.assertEqual([described.nfields, described.param_type(0), described.param_type(1)], [0, 23, 700])
        db.execute("BEGIN; UPDATE pg SET x = x + 1; SAVEPOINT a; ROLLBACK TO a; COMMIT; BEGIN; ROLLBACK")
        for sql, sqlstate in [
            ("BEGIN; SAVEPOINT a; UPDATE pg SET x = x + 1; ROLLBACK TO a", "0A000"),
            ("ROLLBACK", "0A000"),
            ("BEGIN READ ONLY; DELETE FROM pg", "25006"),
            ("ROLLBACK; SET default_transaction_read_only = on; DELETE FROM pg", "25006"),
        ]:
            with self.assertRaises(psycopg.Error) as caught:
                db.execute(sql)
            self.assertEqual(caught.exception.sqlstate, sqlstate, sql)
        self.assertEqual(db.execute("SELECT * FROM pg").fetchall(), [(1, 3.5, None)])

    def test_flight_sql_and_python(self):
        python = self.python(self.writer)
        self.assertEqual(python.sql("CREATE TABLE f (n BIGINT)").to_arrow().to_pylist(), [{"rows": 0, "version": 1}])
        for _ in range(2):
            result = python.sql("INSERT INTO f VALUES (?)", 1, idempotency_key="first")
            self.assertEqual(result.to_arrow().to_pylist(), [{"rows": 1, "version": 2}])
        options = {
            "adbc.flight.sql.authorization_header": f"Bearer {self.writer}",
            "adbc.flight.sql.client_option.tls_root_certs": self.ca.decode(),
        }
        db = self.enter(adbc.connect(f"grpc+tls://{self.cluster.state('C')}", db_kwargs=options, autocommit=True))
        cursor = self.enter(db.cursor())
        cursor.executemany("INSERT INTO f VALUES (?)", [(2,), (3,)])
        self.assertEqual(cursor.rowcount, 2)
        cursor.execute("UPDATE f SET n = n * 10 WHERE n > ?", (1,))
        self.assertEqual(cursor.fetchall(), [(2, 5)])
        cursor.executescript("DELETE FROM f WHERE n = 30")
        cursor.adbc_prepare("DELETE FROM f WHERE n = ?")
        self.flight().get_schema(statement("DELETE FROM f"), call_options(self.writer))
        with self.assertRaisesRegex(pa.ArrowException, "expected a query"):
            self.flight().get_flight_info(statement("DELETE FROM f"), call_options(self.writer, (b"overlay-direct-rows", b"9")))
        self.assertEqual(self.rows("SELECT n FROM f ORDER BY n"), [(1,), (20,)])

    def test_http_grpc_and_command_line(self):
        self.assertEqual(self.cluster.run("sql", "CREATE TABLE h AS SELECT 0 AS n"), "rows,version\n1,1")
        increment = "UPDATE h SET n = n + 1"
        for _ in range(2):
            status, text = self.http("query.json", self.writer, increment, **{"idempotency-key": "once"})
            self.assertEqual((status, json.loads(text)), (200, [{"rows": 1, "version": 2}]))
        for node in "AC":
            self.grpc("Overlay/Ask", self.writer, field(2, increment.encode()), node)
        for method in "GET", "HEAD":
            self.assertEqual(self.http(f"query?sql={quote(increment)}", self.writer, method=method)[0], 400)
        for words in [f"EXPLAIN ANALYZE {increment}"], [increment, "--limit", "0"], [increment, "--allow-partial"]:
            self.cluster.run("sql", *words, code=2)
        self.assertEqual(self.rows("SELECT n FROM h"), [(3,)])

    def test_roles_and_restricted_tokens(self):
        for role, refusal in ("read", "may not run DELETE"), ("append", "may not read"):
            token = self.cluster.token(role, role)
            sql = "DELETE FROM readings"
            self.assertEqual(self.http("query", token, sql)[0], 403)
            self.cluster.run("sql", sql, code=2, message=refusal, OVERLAY_TOKEN=token)
            self.assertRaises(psycopg.errors.InsufficientPrivilege, self.postgres(token).execute, sql)
            self.assertRaisesRegex(overlay_client.OverlayError, "may not", self.python(token).sql, sql)
            for node in "AC":
                self.assertRaisesRegex(grpc.RpcError, "may not", self.grpc, "Overlay/Ask", token, field(2, sql.encode()), node)
        restricted = self.cluster.token("restricted", "write", "green", "--table", "mine")
        for sql, status in [
            ("CREATE TABLE mine AS SELECT * FROM readings", 400),
            ("CREATE TABLE mine AS SELECT 1 AS n", 200),
            ("UPDATE mine SET n = (SELECT max(value) FROM readings)", 400),
            ("ALTER TABLE mine RENAME TO other", 403),
            ("CREATE TABLE other (n INT)", 403),
            ("DELETE FROM readings", 403),
            ("DROP TABLE readings", 403),
        ]:
            self.assertEqual(self.http("query", restricted, sql)[0], status, sql)
        self.assertEqual(self.cluster.total(self.cluster.state("C"), self.writer), TOTAL)

    def test_views_apply_flags_and_sites_that_a_token_cannot_read(self):
        self.postgres(self.writer).execute("""CREATE TABLE places AS SELECT 'a' AS site, 51.5::float8 AS lat, 0::float8 AS lon;
            CREATE TABLE air (site TEXT, t TIMESTAMPTZ, pm25 DOUBLE PRECISION, PRIMARY KEY (site, t));
            INSERT INTO air VALUES ('a', '2024-01-01', 5)""")
        declare = "table declare air --site site --value pm25 --sites places".split()
        self.cluster.run(*declare)
        self.cluster.run("flag", "air", "--site", "a", "--reason", "test")
        token = self.cluster.token("air-only", "write", "green", "--table", "air")
        sql = "SELECT (SELECT sum(flagged) FROM air_sites), sum(flagged), max(latitude) FROM air_daily"
        self.assertEqual(self.postgres(token).execute(sql).fetchall(), [(1, 1, 51.5)])
        for command in ["sql", "SELECT * FROM air_sites, air_flags"], ["sql", "SELECT * FROM places"], declare:
            self.cluster.run(*command, code=2, OVERLAY_TOKEN=token)

        self.postgres(self.writer).execute("""DELETE FROM air_flags;
            CREATE TABLE air_calibrations AS SELECT 'a' AS site_id, 'PM2.5' AS parameter, NULL::timestamptz AS from_utc,
                NULL::timestamptz AS to_utc, 'linear' AS model, 1::float8 AS intercept, 2::float8 AS slope""")
        self.assertEqual(self.postgres(token).execute("SELECT raw, value FROM air_checked").fetchall(), [(5, 11)])
        self.cluster.run("sql", "SELECT * FROM air_calibrations", code=2, OVERLAY_TOKEN=token)

        self.cluster.run("site", "air", "a", "--status", "private")
        self.cluster.run("backup", "limited", OVERLAY_TOKEN=token)
        self.assertIn("air_site_edits", (self.cluster.dir / "limited/snapshots/00000001.json").read_text())


class Effects(unittest.TestCase):
    """One node without TLS, where writes need the cluster key."""

    @classmethod
    def setUpClass(cls):
        cls.cluster = launcher.Cluster(launcher.linked_config("A", node_settings={"postgres_port": 0}))
        cls.cluster.__enter__()
        cls.addClassCleanup(cls.cluster.__exit__)
        cls.key = (cls.cluster.dir / ".overlay/cluster.key").read_text().strip()
        cls.db = cls.connect(f"operator:{cls.key}")
        cls.addClassCleanup(cls.db.close)

    @classmethod
    def connect(cls, user):
        return psycopg.connect(f"postgresql://{user}@{cls.cluster.state('A', 'postgres_address')}", autocommit=True)

    def rows(self, sql):
        return self.db.execute(sql).fetchall()

    def test_callers_without_the_key_cannot_write(self):
        self.assertRaises(psycopg.OperationalError, self.connect, "operator:wrong")
        with self.connect("analyst") as db:
            self.assertRaises(psycopg.errors.ReadOnlySqlTransaction, db.execute, "CREATE TABLE no (n INT)")
        with flight.FlightClient(f"grpc://{self.cluster.state('A')}") as client:
            self.assertRaisesRegex(pa.ArrowException, "cluster key", client.get_flight_info, statement("CREATE TABLE no (n INT)"))

    def test_random_statements_match_duckdb(self):
        seed = random.randrange(1 << 32)
        print("seed", seed)
        choice = random.Random(seed).choice
        time = lambda: f"TIMESTAMP '2020-{choice([1, 2, 12]):02}-{choice([1, 28]):02} 00:00:00'"
        number = lambda: choice(["NULL", "-1", "0", "1", "2"])
        text = lambda: choice(["NULL", "''", "'NA'", "'a'''''", "'\\'"])
        condition = lambda: choice([f"n = {number()}", f"s IS DISTINCT FROM {text()}", f"t >= {time()} AND k = 1", "n IS NULL"])
        for name, time_type, key in [("keyed", "TIMESTAMP", ", PRIMARY KEY (k, t)"), ("timed", "TIMESTAMP NOT NULL", ""), ("bag", "TIMESTAMP", "")]:
            oracle = duckdb.connect()
            for db in self.db, oracle:
                db.execute(f"CREATE TABLE {name} (k INT, t {time_type}, n BIGINT, s TEXT{key})")
            for _ in range(25):
                row = lambda k: f"({k}, {time()}, {number()}, {text()})"
                sql = choice([
                    f"INSERT INTO {name} VALUES {row(1)}, {row(2)}, {row(3)}",
                    f"INSERT INTO {name} (t, k, s) SELECT t, k, 'copy' FROM {name} WHERE {condition()}",
                    f"UPDATE {name} SET n = n + 1, s = {text()} WHERE {condition()}",
                    f"UPDATE {name} AS a SET t = a.t + INTERVAL '40 days 1 second' WHERE k = {choice([1, 2])}",
                    f"DELETE FROM {name} WHERE k = {choice([1, 2])} AND {condition()}",
                    f"DELETE FROM {name} WHERE n IN (SELECT max(n) FROM {name})",
                ])
                [(count,)] = oracle.execute(sql.replace("INSERT", "INSERT OR REPLACE") if key else sql).fetchall()
                self.assertEqual(self.db.execute(sql).rowcount, count, sql)
                query = f"SELECT * FROM {name} ORDER BY k, t, n NULLS LAST, s NULLS LAST"
                self.assertEqual(self.rows(query), oracle.execute(query).fetchall(), sql)

    def test_deleted_rows_can_be_imported_again(self):
        (self.cluster.dir / "file.csv").write_text("time,value,empty\n2020-08-01,1,\n2020-08-02,2,\n")
        self.cluster.run("import", "file.csv")
        self.db.execute("TRUNCATE file")
        self.cluster.run("import", "file.csv")
        self.db.execute("UPDATE file SET empty = 'set'")
        self.cluster.run("import", "file.csv")
        self.assertEqual(self.rows("SELECT value, empty FROM file ORDER BY 1"), [(1, "set"), (2, "set")])

    def test_sizes_beyond_one_query_and_one_buffer(self):
        self.db.execute("CREATE TABLE big (n BIGINT PRIMARY KEY, x DOUBLE PRECISION)")
        self.db.execute("INSERT INTO big VALUES " + ",".join(f"(-{n},-1)" for n in range(1, 601)))
        self.db.execute("INSERT INTO big SELECT a * 1000 + b, 1 FROM generate_series(0, 299) s(a), generate_series(0, 999) t(b)")
        self.assertEqual(self.db.execute("DELETE FROM big WHERE n >= 10").rowcount, 299_990)
        self.assertEqual(self.rows("SELECT count(*), sum(x) FROM big"), [(610, -590)])
        days = "SELECT DATE '1990-01-01' + n::int FROM generate_series(0, 10000) s(n)"
        with self.assertRaisesRegex(psycopg.Error, "exceed 10000 time ranges"):
            self.db.execute(f"CREATE TABLE days (day DATE NOT NULL) WITH (granularity = day) AS {days}")
