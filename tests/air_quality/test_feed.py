"""Runs `--preset airnow` and its job against a local server that replays the samples, with delays, errors and truncated downloads."""

import json
import threading
import unittest
import zlib
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from launcher import wait_until

from . import required_directory
from .support import TIMEOUT_S, Node

pytestmark = pytest.mark.step("air-quality")

SAMPLES = required_directory("SAMPLES")
HOUR = datetime(2024, 4, 10, 18)
# The figures of the HourlyData sample, and one of its readings.
READINGS, TOTAL = 2589, 215703.82
OZONE = b"060830011|Santa Barbara|-8|OZONE|PPB|39|"


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        server = self.server
        server.requests.append(self.path)
        content, fault = server.files.get(self.path), (server.faults.get(self.path) or [None]).pop(0)
        etag = f'"{zlib.crc32(content or b"")}"'
        if fault == "disconnect":
            return
        if fault == "error" or content is None or self.headers["If-None-Match"] == etag:
            return self.send_error(503 if fault else 304 if content else 404)
        self.send_response(200)
        self.send_header("ETag", etag)
        if fault != "cut without length":
            self.send_header("Content-Length", len(content))
        self.end_headers()
        line_end = content.index(b"\n", len(content) // 2) + 1
        # This response stalls until another file has survived its faults.
        if fault == "delay":
            server.delivered.wait(TIMEOUT_S)
        with suppress(ConnectionError):
            self.wfile.write(content[: {"cut": line_end, "cut without length": line_end - 3}.get(fault)])
        if fault is None:
            server.delivered.set()

    def log_message(self, *_):
        pass


class Feed(unittest.TestCase):
    def setUp(self):
        self.node = self.enterContext(Node())
        self.server = server = self.enterContext(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        server.files, server.faults, server.requests, server.delivered = {}, {}, [], threading.Event()
        threading.Thread(target=server.serve_forever).start()
        self.addCleanup(server.shutdown)
        self.command = ["import", "--preset", "airnow", "--base-url", f"http://127.0.0.1:{server.server_port}/"]

    def publish(self, name, hour):
        """Serves a sample as the file of another hour, and returns its path."""
        content = next(SAMPLES.glob(f"*/{name}_*.dat")).read_bytes()
        for stamp in ("%m/%d/%y|%H:", '%m/%d/%Y","%H:'):
            content = content.replace(HOUR.strftime(stamp).encode(), hour.strftime(stamp).encode())
        path = hour.strftime(f"/%Y/%Y%m%d/{name}_%Y%m%d%H.dat")
        self.server.files[path] = content
        return path

    def download(self, to="2024-04-10T18", code=0):
        return self.node.run(*self.command, "--from", "2024-04-10T18", "--to", to, code=code)

    def ozone(self):
        return self.node.query("SELECT value, flag, time_zone FROM airnow WHERE site_id = '060830011' AND parameter = 'OZONE' ORDER BY utc").fetchall()

    def test_retries_and_applies_revisions(self):
        data, sites = self.publish("HourlyData", HOUR), self.publish("HourlyAQObs", HOUR)
        self.server.faults = {data: ["error", "disconnect", "cut", "cut without length"], sites: ["delay"]}
        self.download()
        self.assertEqual(self.node.query("SELECT count(*), round(sum(value), 2) FROM airnow").fetchall()[0], (READINGS, TOTAL))
        self.assertEqual(self.ozone(), [(39, None, "America/Los_Angeles")])

        files = self.server.files
        complete = files.pop(data)
        self.assertIn("no longer available", self.download(code=1))
        files[data] = complete[: complete.index(b"\n") + 1]
        self.assertIn("less than half", self.download(code=1))

        files[sites] += b"damaged\n"
        files[data] = b"".join(line for line in complete.splitlines(keepends=True) if OZONE not in line)
        self.assertIn("0 inserted, 1 updated, 2,588 unchanged", self.download())
        self.assertEqual(self.ozone(), [(None, "withdrawn", "America/Los_Angeles")])

    def test_joins_the_network_of_a_table_with_other_columns(self):
        (self.node.dir / "own.csv").write_text("time,sensor,pm25\n2024-04-10T18:00:00Z,roof,5\n")
        self.node.run("import", "own.csv", "--table", "airnow")
        self.node.run("table", "declare", "airnow", "--site", "sensor", "--value", "pm25")
        self.publish("HourlyAQObs", HOUR)
        self.download()
        sites = self.node.query("SELECT site_id FROM airnow_sites WHERE site_id IN ('roof', '060830011')").fetchall()
        self.assertEqual(len(sites), 2)

    def test_lists_the_hours_that_it_could_not_import(self):
        self.assertIn("nothing was added", self.download(code=1))
        self.publish("HourlyAQObs", HOUR)
        damaged, mislabelled, large, *failing, untried = (self.publish("HourlyData", HOUR + timedelta(hours=n)) for n in range(1, 7))
        files = self.server.files
        files[damaged] = files[damaged].replace(OZONE, OZONE.replace(b"39", b"3g"))
        files[mislabelled] = files[untried]
        files[large] = b"\n" * ((16 << 20) + 1)
        self.server.faults = {path: ["error"] * 5 for path in failing}
        output = self.download(to="2024-04-11", code=3)
        for part in ["958 inserted", '"3g"', "another hour", "exceeds 16777216 bytes", "--from 2024-04-10T19 --to 2024-04-11T23"]:
            self.assertIn(part, output)
        self.assertEqual([self.server.requests.count(path) for path in (large, *failing, untried)], [1, 5, 5, 0])

    def test_a_job_imports_new_hours_and_the_revisions_of_48_in_its_area(self):
        old, revised, new = (datetime.now(UTC) - timedelta(hours=hours) for hours in (52, 48, 0))
        files = self.server.files

        def publish(hour):
            self.publish("HourlyAQObs", hour)
            return self.publish("HourlyData", hour)

        def job():
            return json.loads(self.node.run("job", "list", "--json"))[0]

        def wait_for(values):
            wait_until(lambda: [value for value, *_ in self.ozone()] == values, 60)

        publish(old)
        path = publish(revised)
        self.node.run("job", "add", "airnow", "airnow", "--area", "34.3,-119.8,34.5,-119.6", "--every", "1s", *self.command[-2:])
        wait_until(lambda: "does not have" in job()["message"], 60)
        self.assertEqual(job()["state"], "failing")
        publish(new)
        wait_for([39, 39])
        wait_until(lambda: "0 inserted, 0 updated, 0 unchanged" in job()["message"])
        files[path] = files[path].replace(OZONE, OZONE.replace(b"39", b"41"))
        wait_for([41, 39])
        files[path] = b"".join(line for line in files[path].splitlines(keepends=True) if OZONE[:-3] not in line)
        wait_for([None, 39])
        self.assertEqual(self.node.query("SELECT DISTINCT site_id FROM airnow").fetchall(), [("060830011",)])
