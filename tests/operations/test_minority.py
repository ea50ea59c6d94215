"""Tests a node that has missed a write and a revocation, and is the first to start after a power cut."""

import json
import os
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
from launcher import wait_until

from .clients import ClientTest, call_options, statement
from .support import TOTAL, TOTAL_SQL

import grpc
import overlay_client
import psycopg

pytestmark = pytest.mark.step("operations")

REASON = "C reaches 1 of 3 members"


class Minority(ClientTest):
    def test_marks_results_and_lets_no_revoked_token_change_anything(self):
        cluster = self.cluster
        self.reader, revoked = cluster.token("reader"), cluster.token("old", "admin")
        self.assertIsNone(self.stale_header())
        self.assertEqual(self.http("control", revoked, "")[0], 200)
        cluster.run("down", "--only", "C")
        cluster.run("token", "revoke", "old")
        cluster.run("import", "readings.csv", "--table", "missed")
        for node in "AB":
            os.kill(int(cluster.state(node, "pid")), signal.SIGKILL)
        cluster.run("up", "--only", "C", "--detach")
        wait_until(lambda: cluster.total(cluster.state("C"), self.reader) == TOTAL)

        self.check_http()
        self.check_flight()
        self.check_postgres()
        self.check_commands()

        self.assertIn("NO_MAJORITY", self.http("control", revoked, "")[1])
        self.assertRaisesRegex(grpc.RpcError, REASON, self.grpc, "Members/CreateJoinToken", revoked, node="C")
        with ThreadPoolExecutor() as threads:
            requests = [("tables/late", "value\n1\n"), ("control", "")]
            attempts = [threads.submit(self.repeat_until_rejected, path, revoked, body) for path, body in requests]
            cluster.run("up", "--only", "A,B", "--detach")
            for attempt in attempts:
                attempt.result()
        wait_until(lambda: self.http("query?require_current=true", self.reader, "SELECT * FROM missed")[0] == 200)
        self.assertIsNone(self.stale_header())
        self.assertNotIn("late", cluster.run("table", "list"))

    def repeat_until_rejected(self, path, token, body):
        def is_rejected():
            status, text = self.http(path, token, body)
            self.assertGreaterEqual(status, 400, text)
            return status == 401

        wait_until(is_rejected, seconds=60)

    def stale_header(self, method="GET", **headers):
        connection = self.enter(self.cluster.connect_http(self.cluster.state("C")))
        headers["authorization"] = f"Bearer {self.reader}"
        connection.request(method, "/api/v1/query.csv?sql=SELECT+*+FROM+readings", headers=headers)
        response = connection.getresponse()
        self.assertLess(response.status, 300, response.read())
        return response.getheader("overlay-stale")

    def check_http(self):
        # The second result is cached, and the last one is retained.
        for header in self.stale_header(), self.stale_header(), self.stale_header("HEAD"), self.stale_header(range="bytes=5-9"):
            self.assertIn(REASON, header)
        footer = json.loads(self.http("query.jsonl", self.reader, TOTAL_SQL)[1].splitlines()[-1])
        self.assertIn(REASON, footer["stale"])
        self.assertIn("possibly stale", footer["remark"])
        self.assertIn("possibly stale", self.http("query", self.reader, "SELECT * FROM missed")[1])
        self.assertIn("NO_MAJORITY", self.http("query?require_current=true", self.reader, TOTAL_SQL)[1])
        self.assertIn(REASON, json.loads(self.http("snapshot", self.reader)[1])["no_majority"])
        status, health = self.http("health", None)
        self.assertEqual((status, json.loads(health)["has_majority"]), (503, False))

    def check_flight(self):
        with self.assertWarns(overlay_client.StaleResultWarning):
            self.assertIn(REASON, self.python(self.reader).sql(TOTAL_SQL).stale)
        self.assertWarns(overlay_client.StaleResultWarning, self.python(self.reader).parts, "readings")
        self.assertRaisesRegex(overlay_client.Unavailable, REASON, self.python(self.reader, require_current=True).sql, TOTAL_SQL)
        client = self.flight()
        for options in call_options(self.reader), call_options(self.reader, (b"overlay-direct-rows", b"100000")):
            info = client.get_flight_info(statement("SELECT * FROM readings"), options)
            *_, last = client.do_get(info.endpoints[0].ticket, options)
            self.assertIn(REASON, json.loads(last.app_metadata.to_pybytes())["stale"])

    def check_postgres(self):
        session, notices = self.postgres(self.reader), []
        session.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        self.assertEqual(session.execute(TOTAL_SQL).fetchall(), [(TOTAL,)])
        self.assertEqual([REASON in notice for notice in notices], [True])
        session.execute("SET require_current = on")
        self.assertRaisesRegex(psycopg.Error, "NO_MAJORITY", session.execute, TOTAL_SQL)

    def check_commands(self):
        for arguments, succeeds, stream in [
            (["sql", "-q", TOTAL_SQL], True, "stderr"),
            (["sql", "--require-current", TOTAL_SQL], False, "stderr"),
            (["table", "export", "readings", "-o", "exported"], False, "stderr"),
            (["status"], False, "stdout"),
            (["doctor"], True, "stdout"),
        ]:
            result = self.cluster.call(*arguments)
            self.assertEqual(result.returncode == 0, succeeds, result)
            self.assertIn(REASON, " ".join(getattr(result, stream).split()), arguments)
