"""Tests a node of 512 MiB under idle and slow visitors and a faulty device, all at the owner's address.

VISITORS=2000 is the full run. The node runs in a cgroup if this user can create one.
"""

import contextlib
import http.client
import itertools
import json
import os
import re
import resource
import socket
import ssl
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from influx import post
from launcher import Cluster, memory_cgroup, wait_until

pytestmark = pytest.mark.step("operations")

VISITORS = int(os.environ.get("VISITORS", 240))
MIB = 1 << 20
#: Exceeding the budget of bytes takes 64 MiB, so only the full run does that.
BUDGETS = ["columns", "partitions"] + ["bytes"] * ("VISITORS" in os.environ)


class Town(Cluster):
    """A node as `overlay init` sets it up."""

    def initialize(self, cgroup):
        def enter_cgroup():
            if cgroup:
                (cgroup / "cgroup.procs").write_text(str(os.getpid()))

        with self.start("init", "--host", "127.0.0.1", "--port", "0", "--device-port", "0", preexec_fn=enter_cgroup) as process:
            self.finish(process)
        self.tls = ssl.create_default_context(cafile=self.dir / ".overlay/tls/ca.crt")
        self.port = int(self.state().split(":")[1])
        self.owner = {"authorization": f"Bearer {(self.dir / 'admin.token').read_text().strip()}"}

    def fetch(self, path, headers={}, body=None):
        """Sends a request on a new connection, which is a visitor's until the node has read the token."""
        with contextlib.closing(http.client.HTTPSConnection(self.state(), timeout=60, context=self.tls)) as connection:
            connection.request("POST" if body else "GET", path, body, headers)
            response = connection.getresponse()
            text = response.read().decode()
        assert response.status == 200, text
        return text

    def add_device(self, name):
        return re.search(r"ovl_\w+", self.run("device", "add", "line-protocol", name, "--position", "48.7,9.1"))[0]

    def write(self, token, lines):
        return post(f"http://{self.state(name='device_address')}/write?precision=s&p={token}", lines.encode(), {})[0]

    def memory_bytes(self):
        """Returns the heap and the queues of the node's sockets, including closed ones. A cgroup of version 1 omits those."""
        total = int(re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{self.state(name='pid')}/status").read_text())[1]) << 10
        for fields in map(str.split, Path("/proc/net/tcp").read_text().splitlines()):
            if fields[1].endswith(f":{self.port:04X}"):
                total += sum(int(queue, 16) for queue in fields[4].split(":"))
        return total


def frame(kind, flags, stream, payload):
    return len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + payload


def http2_requests(path, count, window):
    """Returns the start of an HTTP/2 connection with `count` requests, each of which accepts `window` bytes."""
    headers = b"\x82\x87\x01\x09127.0.0.1\x04" + bytes([len(path)]) + path.encode()
    settings = frame(4, 0, 0, b"\0\4" + window.to_bytes(4, "big")) + frame(8, 0, 0, (1 << 30).to_bytes(4, "big"))
    return b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + settings + b"".join(frame(1, 5, 2 * n + 1, headers) for n in range(count))


def visits(asset):
    """Returns the request of each kind of visitor. `None` does not even start TLS. None of them reads a response."""
    page = b"GET /api/v1/public/air HTTP/1.1\r\nhost: x\r\n\r\n"
    return [
        None,
        page[:-2],
        page,
        f"GET {asset} HTTP/1.1\r\nhost: x\r\n\r\n".encode(),
        b"POST /api/v1/accept-invitation HTTP/1.1\r\nhost: x\r\ncontent-length: 200000\r\n\r\n" + bytes(190_000),
        http2_requests(asset, 20, 1 << 30),
        http2_requests(asset, 20, 1),
        http2_requests("/api/v1/public/air/hourly.csv", 50, 0),
    ]


def visit(town, message):
    connection = socket.socket()
    connection.settimeout(60)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.connect(("127.0.0.1", town.port))
    if message:
        # The node may close any visitor.
        with contextlib.suppress(ConnectionError, ssl.SSLError):
            connection = town.tls.wrap_socket(connection, server_hostname="127.0.0.1")
            connection.sendall(message)
    return connection


def exceed_budgets(town, token, stop):
    """Sends ever new columns, days and long texts, until `stop` is set and each kind has been refused."""
    now = int(time.time())
    refused = set()
    for turn in range(1000):
        numbers = range(50 * turn, 50 * turn + 50)
        for kind, lines in {
            "columns": [f"air sample_{n}=1 {now - n}" for n in numbers],
            "partitions": [f"air pm25=1 {now - 20 * 86400 * (n % 500)}" for n in numbers],
            "bytes": [f'air note="{os.urandom(10_000).hex()}" {now - 60_000 - n}' for n in numbers],
        }.items():
            if kind in BUDGETS and town.write(token, "\n".join(lines)) != 204:
                refused.add(kind)
        if stop.is_set() and refused == set(BUDGETS):
            break
    return refused


@pytest.fixture
def town():
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    town = Town(OVERLAY_MEMORY="512MiB")
    with memory_cgroup(512 * MIB) as cgroup:
        print("cgroup:", cgroup)
        try:
            town.initialize(cgroup)
            yield town
            for file in ["memory.max_usage_in_bytes", "memory.peak"]:
                if cgroup and (cgroup / file).exists():
                    print(f"peak of the cgroup, with the page cache: {int((cgroup / file).read_text()) // MIB} MiB")
        finally:
            town.call("down")


def test_visitors_and_a_faulty_device_do_not_affect_other_clients(town):
    park, shed = town.add_device("park"), town.add_device("shed")
    start = int(time.time()) - 3000
    assert town.write(park, f"air pm25=5 {start}") == town.write(shed, f'air pm25=5,note="" {start + 3001}') == 204
    wait_until(lambda: town.call("publish", "air").returncode == 0)
    town.fetch("/api/v1/alerts/smoke", town.owner, json.dumps({"sql": "SELECT DISTINCT sensor FROM air WHERE pm25 > 200", "interval_s": 1}))
    town.fetch("/api/v1/public/air/hourly.csv")
    asset = max(re.findall(r"/assets/[\w.-]+\.js", town.fetch("/")) + ["/api/v1/openapi.json"], key=lambda path: len(town.fetch(path)))
    before = peak = town.memory_bytes()

    stop = threading.Event()
    with ThreadPoolExecutor(9) as pool, contextlib.ExitStack() as stack:
        stack.callback(stop.set)
        faulty = pool.submit(exceed_budgets, town, shed, stop)
        arrivals = [pool.submit(visit, town, message) for message in itertools.islice(itertools.cycle(visits(asset)), VISITORS)]
        rows = 1
        for number, arrival in enumerate(arrivals):
            stack.enter_context(arrival.result())
            if number % 40 == 39:
                assert town.write(park, f"air pm25=6 {start + rows}") == 204
                rows += 1
                assert town.fetch("/api/v1/query.csv", town.owner, "SELECT count(*) FROM air WHERE sensor = 'park'").split()[1] == str(rows)
                peak = max(peak, town.memory_bytes())
        stop.set()
        assert faulty.result() == set(BUDGETS)
        assert town.write(park, "air pm25=300,pm10=400") == 204
        wait_until(lambda: json.loads(town.fetch("/api/v1/alerts", town.owner))[0]["state"] == "firing")
        assert json.loads(town.fetch("/api/v1/public/air"))["sites"]
        assert town.fetch(asset)
        peak = max(peak, town.memory_bytes())
    print(f"{VISITORS} visitors: heap and sockets grew from {before // MIB} to {peak // MIB} MiB")
    assert peak - before < (384 if "bytes" in BUDGETS else 96) * MIB
