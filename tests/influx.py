"""Runs InfluxDB 1.x, the oracle and the peer for line protocol. It needs only the standard library, and `influxd` in PATH.

    with InfluxDB() as influx:
        post(f"http://{influx.address}/write?db={DATABASE}", b"air pm25=7")
        print(influx.query("SELECT * FROM air"))
"""

import contextlib
import json
import os
import re
import subprocess
import tempfile
import urllib.parse
import urllib.request
from pathlib import Path

from launcher import wait_until

DATABASE = "sensors"


def post(url, body, headers={}, timeout=120):
    """Sends a request, and returns the status and the body of the response, also if it is an error."""
    try:
        response = urllib.request.urlopen(urllib.request.Request(url, body, headers, method="POST"), timeout=timeout)
    except urllib.request.HTTPError as error:
        response = error
    with response:
        return response.status, response.read()


@contextlib.contextmanager
def serving(command, directory, ready, **variables):
    """Runs a server until the block ends. Yields its process id, and the match of the pattern `ready` in its log."""
    log = Path(directory, "log")
    with log.open("w") as file, subprocess.Popen(command, cwd=directory, env=os.environ | variables, stdout=file, stderr=file) as process:
        try:
            wait_until(lambda: process.poll() is not None or re.search(ready, log.read_text()))
            assert process.poll() is None, log.read_text()
            yield process.pid, re.search(ready, log.read_text())
        finally:
            process.kill()


class InfluxDB(contextlib.ExitStack):
    """A server on a free port with the empty database `DATABASE`. As by default, it syncs every write."""

    def __init__(self, parent_directory=None):
        super().__init__()
        self.parent_directory = parent_directory

    def __enter__(self):
        with contextlib.ExitStack() as stack:
            self.directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="overlay-influxdb-", dir=self.parent_directory))
            self.process = stack.enter_context(contextlib.ExitStack())
            self.restart()
            self.query(f"CREATE DATABASE {DATABASE}")
            self.push(stack.pop_all())
        return self

    def restart(self):
        """Kills the server if it is running, and starts it on another port."""
        self.process.close()
        settings = {
            "BIND_ADDRESS": "127.0.0.1:0", "HTTP_BIND_ADDRESS": "127.0.0.1:0",
            "META_DIR": "meta", "DATA_DIR": "data", "DATA_WAL_DIR": "wal",
            # These would cost time that Overlay does not spend.
            "HTTP_LOG_ENABLED": "false", "MONITOR_STORE_ENABLED": "false",
        }
        variables = {f"INFLUXDB_{name}": value for name, value in settings.items()}
        command = ["influxd", "run", "-config", os.devnull]
        self.pid, match = self.process.enter_context(serving(command, self.directory, r"Listening on HTTP.* addr=(\S+) ", **variables))
        self.address = match[1]

    def query(self, statement):
        """Runs InfluxQL, and returns the series of its result. Times are in nanoseconds."""
        status, body = post(f"http://{self.address}/query?" + urllib.parse.urlencode({"db": DATABASE, "epoch": "ns", "q": statement}), b"")
        assert status == 200, body
        [result] = json.loads(body)["results"]
        assert "error" not in result, result
        return result.get("series", [])
