"""Runs a three-node cluster for the tests of this directory.

    pip install grpcio pyarrow adbc-driver-flightsql 'psycopg[binary]'
    BIN_DIR=target/debug python -B -m unittest discover -s tests/operations
"""

import http.client
import json
import os
import pathlib
import ssl
import subprocess
import sys
import tempfile
import time

PROJECT = pathlib.Path(__file__).resolve().parents[2]
PROGRAM = pathlib.Path(os.environ.get("BIN_DIR", PROJECT / "target/debug")).resolve() / "overlay"
sys.path.insert(0, str(PROJECT / "python/src"))

NODES = "ABC"
ROWS = 2000
TOTAL_SQL, TOTAL = "SELECT sum(value) AS total FROM readings", sum(range(ROWS))
#: Returns 80 MB, which is more than all buffers on the way.
LARGE_SQL = f"SELECT '{'x' * 1000}' AS text FROM readings a, readings b WHERE b.value < 40"


def wait_until(condition, seconds=30):
    """Polls until `condition` returns a true value."""
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, f"the condition did not hold within {seconds} s"
        time.sleep(0.02)


class Cluster:
    """Has the table `readings`. Nodes connect over TCP, as they would between hosts."""

    def __init__(self, add_cleanup, program=PROGRAM, node_settings={}, **settings):
        temporary = tempfile.TemporaryDirectory()
        add_cleanup(temporary.cleanup)
        self.dir, self.program = pathlib.Path(temporary.name), program
        node = {"team": "green", "host": "127.0.0.1", "port": 0, "holds_data": True, **node_settings}
        self.config = {
            "teams": {"green": {"from": "20000101", "to": "20991231"}, "pink": {}},
            "replicas": 2,
            "unix_sockets": False,
            "processes": {
                name: {"id": name, "role": role, "neighbors": sorted(set(NODES) - {name}), **node}
                for name, role in zip(NODES, ["leader", "team_leader", "worker"])
            },
            **settings,
        }
        (self.dir / "overlay.json").write_text(json.dumps(self.config))
        self.ca_file = str(self.dir / ".overlay/tls/ca.crt") if settings.get("tls") else None
        if self.ca_file:
            self.run("tls", "init")
        add_cleanup(self.run, "down")
        self.run("up", "--detach")
        rows = "".join(f"2020-08-{1 + n % 8:02}T00:00:00Z,{n}\n" for n in range(ROWS))
        (self.dir / "readings.csv").write_text("time,value\n" + rows)
        self.run("import", "readings.csv", "--granularity", "day")

    def run(self, *arguments, code=0, cwd=None, **variables):
        """Runs a command, checks its exit code, and returns its output or its error."""
        result = subprocess.run(
            [self.program, *arguments], cwd=cwd or self.dir, env=os.environ | variables, capture_output=True, text=True, timeout=120
        )
        assert result.returncode == code, f"{arguments}: exit {result.returncode}\n{result.stdout}{result.stderr}"
        return result.stderr if code else result.stdout.strip()

    def token(self, name, role="read", team="green", *options):
        return self.run("token", "create", "--name", name, "--role", role, "--team", team, *options)

    def state(self, node, name="address"):
        """Reads a file of a node's state directory."""
        [file] = self.dir.glob(f".overlay/nodes/{node}*/{name}")
        return file.read_text().strip()

    def log(self, node):
        return (self.dir / f"logs/{node}.log").read_text()

    def tls_context(self):
        context = ssl.create_default_context(cafile=self.ca_file)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    def connect_http(self, address):
        if self.ca_file:
            return http.client.HTTPSConnection(address, timeout=60, context=self.tls_context())
        return http.client.HTTPConnection(address, timeout=60)

    def http(self, address, path, token=None, body=None, method=None, **headers):
        """Returns the status and the text of a response. Does not read an event stream."""
        connection = self.connect_http(address)
        try:
            headers |= {"authorization": f"Bearer {token}"} if token else {}
            connection.request(method or ("GET" if body is None else "POST"), path, body, headers)
            response = connection.getresponse()
            is_stream = response.getheader("content-type") == "text/event-stream"
            return response.status, "" if is_stream else response.read().decode(errors="replace")
        finally:
            connection.close()

    def total(self, address, token=None):
        """Runs `TOTAL_SQL` over HTTP, and returns the sum or the failed response."""
        status, text = self.http(address, "/api/v1/query.csv", token, TOTAL_SQL)
        return int(text.split()[1]) if status == 200 else (status, text)
