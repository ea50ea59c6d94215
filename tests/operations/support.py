"""Runs a three-node cluster for the tests of this directory."""

import http.client
import os
import signal
import ssl
import sys

import launcher
from launcher import PROGRAM, PROJECT

sys.path.insert(0, str(PROJECT / "python/src"))

NODES = "ABC"
ROWS = 2000
TOTAL_SQL, TOTAL = "SELECT sum(value) AS total FROM readings", sum(range(ROWS))
#: Returns 80 MB, which is more than all buffers on the way.
LARGE_SQL = f"SELECT '{'x' * 1000}' AS text FROM readings a, readings b WHERE b.value < 40"


class Cluster(launcher.Cluster):
    """Has the table `readings`. Nodes connect over TCP, as they would between hosts."""

    def __init__(self, add_cleanup, program=PROGRAM, node_settings={}, **settings):
        config = launcher.linked_config(NODES, "green", node_settings, replicas=2, unix_sockets=False) | settings
        config["teams"]["pink"] = {}
        super().__init__(config, program, timeout=120)
        self.ca_file = str(self.dir / ".overlay/tls/ca.crt") if settings.get("tls") else None
        if self.ca_file:
            self.run("tls", "init")
        add_cleanup(self.run, "down")
        self.run("up", "--detach")
        rows = "".join(f"2020-08-{1 + n % 8:02}T00:00:00Z,{n}\n" for n in range(ROWS))
        (self.dir / "readings.csv").write_text("time,value\n" + rows)
        self.run("import", "readings.csv", "--granularity", "day")

    def token(self, name, role="read", team="green", *options):
        return self.run("token", "create", "--name", name, "--role", role, "--team", team, *options)

    def kill(self, node):
        os.kill(int(self.state(node, "pid")), signal.SIGKILL)

    def tls_context(self):
        context = ssl.create_default_context(cafile=self.ca_file)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        # The node would otherwise request a second ClientHello with P-384, which is slow in a debug build.
        context.set_ecdh_curve("prime256v1")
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
