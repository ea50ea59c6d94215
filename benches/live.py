#!/usr/bin/env python3
"""Measures writes of line protocol, against InfluxDB and VictoriaMetrics. Requires Linux, and `influxd` and `victoria-metrics` in PATH.

    cargo build --release
    python3 benches/live.py                 # all scenarios except soak
    python3 benches/live.py single writers --seconds 5
    python3 benches/live.py --quick --previous old/overlay
    python3 benches/live.py untidy --preload 20000000 --restart
    python3 benches/live.py soak --minutes 30

Scenarios:
  single   the latency of one writer that sends one row per request
  writers  the throughput of 50 and of 500 such writers
  devices  the same if each writer is a device with its own token, against the program of --previous
  batches  the throughput and peak memory with four writers of 5,000 rows per request, for a narrow and a TSBS-like schema
  cluster  three nodes with two replicas against one node, and the pause in writes after kill -9 of the Leader
  queries  the latency of small queries with and without writes, and whether acknowledged rows are visible
  soak     memory, disk space and files while one of three members is dead

These scenarios also measure the program of --previous, and compare the stored values with a model:
  untidy      20 writers of one row per request, of which some are repeated, fill a gap, add a field or write 12 tables
  backfill    one writer of 5,000 lines per request that are all new, all late, or all add a field to a row
  dashboards  8 readers of statements with moving ranges, during writes
  tables      the cost of creating and flushing tables of one row, and the CPU time of the idle server afterwards
  overlap     generated queries while the tail has corrections of 5% of the rows, against a node that has flushed them

Rounds alternate between the things that they compare. Results are medians, with the minimum and the maximum in parentheses.
A request that fails is counted as rejected, and repeated. The exit code is 1 if the stored rows differ from the acknowledged ones,
or if results differ between the systems.
"""

import argparse
import collections
import contextlib
import csv
import datetime
import http.client
import itertools
import json
import math
import os
import random
import re
import resource
import selectors
import signal
import socket
import statistics
import sys
import tempfile
import threading
import time
import urllib.parse
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from nodes import Cluster, body, launcher, spread, timed

# Importing `nodes` has added `tests/` to the path.
import influx

SERIES = 5000
# A batch has one row of each series.
BATCH_ROWS = SERIES
BATCH_WRITERS = 4
# The size of a request at a fixed rate.
PACED_ROWS = 200
RETRY_PAUSE_S = 0.05
# The run fails if no request is acknowledged for this long.
SILENCE_S_MAX = 60
CPU_FIELDS = "user system idle nice iowait irq softirq steal guest guest_nice".split()
AIR_FIELDS = [b"pm25", b"pm10", b"temperature"]
TWELVE_TABLES = [b"part%d" % index for index in range(12)]
UNTIDY_WRITERS = 20
READERS = 8
HOUR_NS = 3600 * 10**9
MONTH_NS = 30 * 24 * HOUR_NS
# A larger integer in a result is a time in nanoseconds.
COUNT_MAX = 10**15
# A clock that reports -1 as unsigned 32-bit seconds.
YEAR_2106_NS = (2**32 - 1) * 10**9
# The shares of the requests that are not one new row. A mixture draws each share up to this value, and has a time in 2106.
WORKLOADS = {
    "new": {},
    "repeat": {"repeat": 0.01},
    "gap": {"gap": 0.01},
    "field": {"field": 0.1},
    "tables": {"tables": 1},
    "mixture": {"repeat": 0.05, "gap": 0.05, "field": 0.2, "correction": 0.05, "tables": 0.05},
}
# The length of the range, the number of sensors or `None` for the latest value of all, and the minutes of a mean or `None` for rows.
PANELS = {
    "hour": (HOUR_NS, 1, None),
    "day": (24 * HOUR_NS, 1, 5),
    "month": (MONTH_NS, 1, 60),
    "latest": (24 * HOUR_NS, None, None),
    "week": (7 * 24 * HOUR_NS, 10, 60),
}

# InfluxDB returns a time with every row. `has_time` is whether the SQL does too.
Statement = collections.namedtuple("Statement", "sql influxql has_time", defaults=[None, True])


class Schema:
    """Prepares lines without times, so that making a request is a single `join`."""

    def __init__(self, table, field, line):
        self.table = table
        self.field = field
        self.lines = [line(index % SERIES).encode() + b" " for index in range(8 * SERIES)]

    def body(self, index, rows, time_ns):
        start = index * rows % len(self.lines)
        end = b"%d\n" % time_ns
        return end.join(self.lines[start : start + rows]) + end

    def history(self, rows):
        """Returns batches that are a second apart and end now."""
        count = math.ceil(rows / BATCH_ROWS)
        start_s = int(time.time()) - count
        return ((BATCH_ROWS, self.body(index, BATCH_ROWS, (start_s + index) * 10**9)) for index in range(count))

    def live(self, rows, seconds=math.inf):
        """Yields requests with the current time, until `seconds` after the first."""
        deadline = time.monotonic() + seconds
        for index in itertools.count():
            if time.monotonic() >= deadline:
                return
            yield rows, self.body(index, rows, time.time_ns())


def air_line(sensor):
    pm25 = random.lognormvariate(2, 0.6)
    return f"air,sensor=s{sensor:04} pm25={pm25:.1f},pm10={pm25 * random.uniform(1.4, 1.8):.1f},temperature={random.gauss(15, 5):.1f}"


def cpu_line(host):
    """Returns a line with the ten tags and the ten integer fields of TSBS's `cpu-only`."""
    tags = (
        f"arch=x{64 + host % 2 * 22},datacenter=region-{host % 9}{'abc'[host // 9 % 3]},hostname=host_{host},os=Ubuntu1{4 + host % 3}.10,"
        f"rack={host % 100},region=region-{host % 9},service={host % 20},service_environment={['production', 'staging', 'test'][host // 7 % 3]},"
        f"service_version={host // 3 % 2},team={['SF', 'NYC', 'LON', 'CHI'][host // 5 % 4]}"
    )
    return f"cpu,{tags} " + ",".join(f"usage_{name}={int(random.random() * 101)}i" for name in CPU_FIELDS)


class Server:
    """A system under test, which has `addresses`, `pids` and `count`."""

    key = "none"
    acknowledged = 0
    rejected = 0

    def flush(self):
        """Finishes the work that acknowledged writes have left, if the system has a command for that."""

    def signal(self, number):
        for pid in self.pids:
            os.kill(pid, number)

    def resident_mib(self, field="VmRSS"):
        return sum(int(re.search(rf"{field}:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) for pid in self.pids) >> 10

    def usage(self):
        """Returns the CPU time and the bytes written to storage since the processes started."""
        usage = collections.Counter()
        for pid in self.pids:
            user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
            usage["cpu_s"] += (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")
            usage["bytes"] += int(re.search(r"^write_bytes: (\d+)", Path(f"/proc/{pid}/io").read_text(), re.M)[1])
        return usage

    def verify(self, schema):
        if (stored := self.count(schema)) != self.acknowledged:
            sys.exit(f"{self.name} acknowledged {self.acknowledged:,} rows, but has {stored:,}")


class Overlay(Server):
    def __init__(self, stack, program, nodes="A", name="Overlay"):
        self.name = name if len(nodes) == 1 else f"{name}, {len(nodes)} nodes"
        config = launcher.linked_config(nodes, replicas=min(2, len(nodes)))
        self.cluster = stack.enter_context(Cluster(config, program))
        self.key = (self.cluster.dir / ".overlay/cluster.key").read_text().strip()
        self.locate()

    def locate(self):
        self.addresses = self.cluster.states("address")
        self.pids = [int(pid) for pid in self.cluster.states("pid")]

    def restart(self):
        self.cluster.run("down")
        self.cluster.__enter__()
        self.locate()

    def path(self, statement):
        return f"/api/v1/query?format=csv&sql={statement.sql}"

    def rows(self, statement):
        return [tuple(map(parse_value, row)) for row in csv.reader(self.cluster.query(statement.sql).decode().splitlines()[1:])]

    def flush(self):
        self.cluster.run("table", "list")

    def count(self, schema):
        return self.cluster.count(schema.table)

    def kill(self, index):
        os.kill(self.pids.pop(index), signal.SIGKILL)
        self.addresses.pop(index)
        self.cluster.address = self.addresses[0]


def parse_value(text):
    """Parses a value of a CSV result. A time becomes nanoseconds."""
    if match := re.fullmatch(r"(\d{4}-\d\d-\d\d.\d\d:\d\d:\d\d)\.?(\d*).*", text):
        return int(datetime.datetime.fromisoformat(match[1] + "+00:00").timestamp()) * 10**9 + int(match[2].ljust(9, "0"))
    try:
        return float(text)
    except ValueError:
        return text or None


class InfluxDB(Server):
    name = "InfluxDB"

    def __init__(self, stack):
        self.server = stack.enter_context(influx.InfluxDB())
        self.locate()

    def locate(self):
        self.addresses = [self.server.address]
        self.pids = [self.server.pid]

    def restart(self):
        self.server.restart()
        self.locate()

    def path(self, statement):
        return f"/query?db={influx.DATABASE}&epoch=ms&q={statement.influxql}"

    def rows(self, statement):
        rows = []
        for series in self.server.query(statement.influxql):
            for time_ns, *values in series["values"]:
                times = [time_ns] if statement.has_time else []
                rows.append((*series.get("tags", {}).values(), *times, *map(float, values)))
        return rows

    def count(self, schema):
        return self.server.query(f"SELECT count({schema.field}) FROM {schema.table}")[0]["values"][0][1]


class VictoriaMetrics(Server):
    name = "VictoriaMetrics"

    def __init__(self, stack):
        # It does not report the port that it gets for 0.
        with socket.create_server(("127.0.0.1", 0)) as probe:
            self.addresses = ["%s:%d" % probe.getsockname()]
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="overlay-victoria-"))
        command = ["victoria-metrics", f"-httpListenAddr={self.addresses[0]}", "-storageDataPath=data", "-search.latencyOffset=0s"]
        pid, _ = stack.enter_context(influx.serving(command, directory, "starting (http )?server at"))
        self.pids = [pid]

    def flush(self):
        body(f"http://{self.addresses[0]}/internal/force_flush")

    def count(self, schema):
        query = urllib.parse.urlencode({"query": f"sum(count_over_time({schema.table}_{schema.field}[7d]))", "nocache": 1})
        return int(json.loads(body(f"http://{self.addresses[0]}/api/v1/query?{query}"))["data"]["result"][0]["value"][1])


class Writer:
    """A connection with at most one request in progress. After a failure, it moves to the server's next address."""

    def __init__(self, server, selector, node):
        self.server = server
        self.selector = selector
        self.node = node
        self.request = None
        self.connect()

    def connect(self):
        host, port = self.server.addresses[self.node % len(self.server.addresses)].split(":")
        self.socket = socket.socket()
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # A failure shows in the next call of `send`.
        self.socket.connect_ex((host, int(port)))
        self.socket.setblocking(False)
        self.selector.register(self.socket, selectors.EVENT_READ, self)

    def close(self):
        if self.socket:
            self.selector.unregister(self.socket)
            self.socket.close()
            self.socket = None

    def start(self):
        if not self.socket:
            self.connect()
        self.unsent = memoryview(self.request)
        self.response = b""
        self.send()

    def send(self):
        try:
            self.unsent = self.unsent[self.socket.send(self.unsent) :]
        except BlockingIOError:
            pass
        except OSError:
            # The failure shows in `receive`.
            self.unsent = b""
        self.selector.modify(self.socket, selectors.EVENT_READ | (selectors.EVENT_WRITE if self.unsent else 0), self)

    def receive(self):
        """Returns whether the response's head is complete, or the connection has ended."""
        try:
            data = self.socket.recv(4096)
        except OSError:
            return True
        self.response += data
        return not data or b"\r\n\r\n" in self.response


def write(server, requests, writers, rate=math.inf, nodes=1, tokens=None):
    """Sends pairs of a row count and a body until all are acknowledged, at up to `rate` rows/s, to the first `nodes` nodes.

    `tokens` has one for each writer. Returns the rows per second, and the times at which each request was first sent and was acknowledged.
    """
    spans = []
    failure = None
    sent_rows = 0
    with selectors.DefaultSelector() as selector:
        everyone = [Writer(server, selector, index % nodes) for index in range(writers)]
        for writer, token in zip(everyone, tokens or itertools.repeat(server.key)):
            writer.head = f"POST /write?db={influx.DATABASE} HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: Token {token}\r\nContent-Length: %d\r\n\r\n".encode()
        idle = collections.deque(everyone)
        retries = collections.deque()
        is_exhausted = False
        start = progress = time.perf_counter()
        while True:
            while retries and retries[0][0] <= time.perf_counter():
                retries.popleft()[1].start()
            while idle and not is_exhausted and start + sent_rows / rate <= time.perf_counter():
                rows, lines = next(requests, (0, b""))
                is_exhausted = not rows
                if rows:
                    writer = idle.popleft()
                    writer.rows = rows
                    writer.request = writer.head % len(lines) + lines
                    writer.sent = time.perf_counter()
                    writer.start()
                    sent_rows += rows
            if is_exhausted and len(idle) == writers:
                break
            now = time.perf_counter()
            if now > progress + SILENCE_S_MAX:
                sys.exit(f"{server.name} acknowledged nothing for {SILENCE_S_MAX} s; the last failure was {failure}")
            due = start + sent_rows / rate if idle and not is_exhausted else now + 1
            for key, events in selector.select(min(due, retries[0][0] if retries else due) - now):
                writer = key.data
                if not events & selectors.EVENT_READ:
                    writer.send()
                elif not writer.request:
                    writer.close()
                elif not writer.receive():
                    continue
                elif writer.response.startswith(b"HTTP/1.1 204"):
                    progress = time.perf_counter()
                    spans.append((writer.sent, progress))
                    server.acknowledged += writer.rows
                    writer.request = None
                    idle.append(writer)
                else:
                    failure = writer.response or "a closed connection"
                    if writer.response.startswith(b"HTTP/1.1 4") and not writer.response.startswith(b"HTTP/1.1 429"):
                        sys.exit(f"{server.name} responded with {failure}")
                    server.rejected += 1
                    writer.close()
                    writer.node += 1
                    retries.append((time.perf_counter() + RETRY_PAUSE_S, writer))
        for writer in everyone:
            writer.close()
    if failure:
        print(f"  {server.name}: the last failure was {failure!s:.400}", file=sys.stderr)
    # The first request is due at once, so a short run could otherwise exceed its rate.
    return min(rate, sent_rows / (progress - start)), spans


def alternate(subjects, rounds, measure):
    """Measures each subject in each round, and returns the results by subject."""
    results = {subject: [] for subject in subjects}
    for index in range(rounds):
        for subject in subjects[:: -1 if index % 2 else 1]:
            results[subject].append(measure(subject))
    return results


def ratio(ours, theirs):
    return f"{statistics.median(ours) / statistics.median(theirs):.2f}x"


def rates(values, unit="rows/s"):
    return f"{statistics.median(values):,.0f} ({min(values):,.0f} to {max(values):,.0f}) {unit}"


def rate_of(spans):
    return len(spans) / (max(end for _, end in spans) - min(start for start, _ in spans))


def p99(values):
    return sorted(values)[len(values) * 99 // 100]


def preload(server, arguments):
    write(server, arguments.air.history(arguments.preload), BATCH_WRITERS)
    server.flush()
    server.rejected = 0
    return server


def single(arguments, stack):
    servers = [preload(server, arguments) for server in [Overlay(stack, arguments.overlay), InfluxDB(stack)]]

    def median_ms(server):
        _, spans = write(server, arguments.air.live(1, arguments.seconds), 1)
        return statistics.median(end - start for start, end in spans) * 1e3

    results = alternate(servers, arguments.rounds, median_ms)
    for server in servers:
        server.verify(arguments.air)
        print(f"{server.name:18} {spread(results[server])} ms, {server.rejected} rejected")
    print(f"latency: {ratio(*results.values())} of InfluxDB's")


def writers(arguments, stack):
    servers = [preload(server, arguments) for server in [Overlay(stack, arguments.overlay), InfluxDB(stack)]]
    for count in arguments.writers:
        results = alternate(servers, arguments.rounds, lambda server: write(server, arguments.air.live(1, arguments.seconds), count)[0])
        for server in servers:
            server.verify(arguments.air)
            print(f"{server.name:18} {rates(results[server])}, {server.rejected} rejected")
            server.rejected = 0
        print(f"{count} writers: {ratio(*results.values())} of InfluxDB's throughput")


def devices(arguments, stack):
    servers = [Overlay(stack, arguments.overlay)]
    if arguments.previous:
        servers.append(Overlay(stack, arguments.previous, name="previous"))
    # The token supplies the site.
    schema = Schema("air", "pm25", lambda sensor: "air " + air_line(sensor).split()[1])
    names = [f"s{index:04}" for index in range(max(arguments.writers))]
    tokens = {}
    for server in servers:
        settings = server.cluster.run("device", "add", "line-protocol", *names)
        tokens[server] = list(dict.fromkeys(re.findall(r"ovl_\w+", settings)))
        # No round pays for a device's first reading.
        write(server, itertools.islice(schema.live(1), len(names)), len(names), tokens=tokens[server])

    def measure(server, count):
        before_s = server.cluster.cpu_s()
        rate, spans = write(server, schema.live(1, arguments.seconds), count, tokens=tokens[server])
        return rate, (server.cluster.cpu_s() - before_s) / len(spans) * 1e6

    for count in arguments.writers:
        results = alternate(servers, arguments.rounds, lambda server: measure(server, count))
        throughputs = []
        for server in servers:
            server.verify(schema)
            throughput, cpu_us = zip(*results[server])
            throughputs.append(throughput)
            print(f"{server.name:18} {count} devices: {rates(throughput)}, {rates(cpu_us, 'µs')} of CPU time each, {server.rejected} rejected")
            server.rejected = 0
        if arguments.previous:
            print(f"{count} devices: {ratio(*throughputs)} of the previous throughput")


def batches(arguments, _):
    """Writes a part of the rows in each round. Servers are suspended between their rounds, so each pays for its own background work."""
    for name in arguments.schemas:
        schema = arguments.air if name == "narrow" else Schema("cpu", "usage_user", cpu_line)
        with contextlib.ExitStack() as stack:
            servers = [Overlay(stack, arguments.overlay), InfluxDB(stack), VictoriaMetrics(stack)]
            totals = dict(zip(servers, [arguments.rows, arguments.peer_rows, arguments.peer_rows]))
            parts = {server: math.ceil(rows / BATCH_ROWS / arguments.rounds) for server, rows in totals.items()}
            requests = {server: schema.history(parts[server] * arguments.rounds * BATCH_ROWS) for server in servers}
            for server in servers:
                stack.callback(server.signal, signal.SIGCONT)
                server.signal(signal.SIGSTOP)

            def rows_per_second(server):
                server.signal(signal.SIGCONT)
                seconds, _ = timed(lambda: (write(server, itertools.islice(requests[server], parts[server]), BATCH_WRITERS), server.flush()))
                server.signal(signal.SIGSTOP)
                return parts[server] * BATCH_ROWS / seconds

            results = alternate(servers, arguments.rounds, rows_per_second)
            overall = [statistics.harmonic_mean(results[server]) for server in servers]
            for server, rate in zip(servers, overall):
                peak = server.resident_mib("VmHWM")
                server.signal(signal.SIGCONT)
                server.verify(schema)
                print(f"{server.name:18} {rates(results[server])}, {rate:,.0f} over all {server.acknowledged:,} rows, at most {peak} MiB, {server.rejected} rejected")
            print(f"{name}: {overall[0] / overall[1]:.2f}x of InfluxDB's throughput, {overall[0] / overall[2]:.2f}x of VictoriaMetrics's")


def cluster(arguments, _):
    air = arguments.air
    for rows, count in [(1, 50), (BATCH_ROWS, BATCH_WRITERS)]:

        def rows_per_second(nodes):
            with contextlib.ExitStack() as stack:
                server = Overlay(stack, arguments.overlay, nodes)
                # The first write creates the table.
                write(server, air.history(1), 1)
                seconds, _ = timed(lambda: (write(server, air.live(rows, arguments.seconds), count), server.flush()))
                server.verify(air)
                return (server.acknowledged - BATCH_ROWS) / seconds

        results = alternate(["ABC", "A"], arguments.rounds, rows_per_second)
        print(f"{count} writers, requests of {rows:,}: three nodes {rates(results['ABC'])}, one node {rates(results['A'])}, {ratio(*results.values())}")
    pauses, waits = zip(*(kill_leader(arguments) for _ in range(arguments.kills)))
    print(f"kill -9 of the Leader: writes resume after {spread(pauses)} s, the slowest request takes {spread(waits)} s, no row is lost or duplicated")


def kill_leader(arguments):
    """Returns the longest time without an acknowledgement, and the longest time for one request with its retries."""
    air = arguments.air
    with contextlib.ExitStack() as stack:
        server = Overlay(stack, arguments.overlay, "ABC")
        write(server, air.history(1), 1)

        def requests():
            # No node takes over during the first 5 s after its start.
            yield from air.live(1, max(arguments.seconds, 5 + random.random()))
            server.kill(0)
            yield from itertools.islice(air.live(1), 1000)

        _, spans = write(server, requests(), 12, nodes=3)
        # The command waits for the new Leader, whereas HTTP may still redirect to the dead one.
        server.cluster.run("sql", "SELECT 1")
        server.verify(air)
        # A lost row and a duplicate would cancel out in the plain count.
        if (distinct := server.cluster.count("(SELECT DISTINCT sensor, time FROM air) AS t")) != server.acknowledged:
            sys.exit(f"{server.name} acknowledged {server.acknowledged:,} rows, but has {distinct:,} distinct ones")
        return max(later[1] - earlier[1] for earlier, later in zip(spans, spans[1:])), max(end - start for start, end in spans)


def queries(arguments, stack):
    air = arguments.air
    server = preload(Overlay(stack, arguments.overlay), arguments)
    pool = stack.enter_context(ThreadPoolExecutor(1))
    statements = itertools.cycle([
        "SELECT avg(pm25), count(*) FROM air WHERE sensor = 's{:04}' AND pm25 > {}",
        "SELECT time, pm25 FROM air WHERE sensor = 's{:04}' AND pm10 > {} ORDER BY time DESC LIMIT 10",
    ])
    achieved = []

    def latencies_ms(is_writing):
        seconds = 2 * arguments.seconds
        writing = is_writing and pool.submit(write, server, air.live(PACED_ROWS, seconds), BATCH_WRITERS, arguments.rate)
        deadline = time.monotonic() + seconds
        latencies = []
        with contextlib.closing(http.client.HTTPConnection(server.addresses[0])) as connection:
            while time.monotonic() < deadline:
                # The constants vary, so that no result comes from a cache.
                sql = next(statements).format(random.randrange(SERIES), random.random())
                start = time.perf_counter()
                connection.request("GET", "/api/v1/query?format=csv&sql=" + urllib.parse.quote(sql))
                response = connection.getresponse()
                result = response.read()
                latencies.append((time.perf_counter() - start) * 1e3)
                assert response.status == 200, result
                if len(latencies) % 20 == 1 and (acknowledged := server.acknowledged) > (visible := server.count(air)):
                    sys.exit(f"{acknowledged:,} rows were acknowledged before a query that counted {visible:,}")
        if writing:
            achieved.append(writing.result()[0])
        return latencies

    results = alternate([True, False], arguments.rounds, latencies_ms)
    server.verify(air)
    pooled = {is_writing: sum(rounds, []) for is_writing, rounds in results.items()}
    for is_writing, rounds in results.items():
        medians = spread([statistics.median(values) for values in rounds])
        print(f"{'writing' if is_writing else 'idle':8} median {medians} ms, p99 {spread([p99(values) for values in rounds])} ms, {len(pooled[is_writing]):,} queries")
    print(f"during {rates(achieved)}: the p99 of all rounds is {p99(pooled[True]) / p99(pooled[False]):.2f}x of idle, {server.rejected} rejected")


class History:
    """A month of readings in the table `air`, at regular times that end now."""

    def __init__(self, arguments):
        self.sensors = [b"s%04d" % index for index in range(arguments.sensors)]
        self.end = time.time_ns() // 10**9 * 10**9
        steps = math.ceil(arguments.preload / arguments.sensors)
        step = MONTH_NS // steps // 10**6 * 10**6
        self.times = range(self.end - steps * step, self.end, step)
        self.rows = steps * arguments.sensors
        # The values of a sensor repeat, so that a model does not have to store them. The period is a prime.
        self.values = {(b"air", sensor, field): [round(random.lognormvariate(2, 0.6), 1) for _ in range(251)] for sensor in self.sensors for field in AIR_FIELDS}
        self.readings = [[b",".join(b"%s=%.1f" % (field, self.values[b"air", sensor, field][index]) for field in AIR_FIELDS) for sensor in self.sensors] for index in range(251)]

    def value(self, series, time_ns):
        """Returns the value of a table, sensor and field at a time, or `None`."""
        if series in self.values and time_ns in self.times:
            return self.values[series][self.times.index(time_ns) % len(self.readings)]

    def requests(self):
        lines = [[b"air,sensor=%s %s " % pair for pair in zip(self.sensors, readings)] for readings in self.readings]
        bodies = ((end := b"%d\n" % time_ns).join(step) + end for time_ns, step in zip(self.times, itertools.cycle(lines)))
        while part := list(itertools.islice(bodies, math.ceil(BATCH_ROWS / len(self.sensors)))):
            yield len(part) * len(self.sensors), b"".join(part)

    def key(self, row):
        """Returns the sensor and the time of a row. Rows are numbered from the newest, and the numbers wrap around."""
        step, sensor = divmod(row % self.rows, len(self.sensors))
        return self.sensors[sensor], self.times[-1 - step]

    def line(self, kind, sensor, time_ns):
        """Returns a line whose values depend only on the arguments, so that the order of concurrent requests does not matter."""
        number = (time_ns + int(sensor[1:]) * 7919) % 99_991
        if kind == "field":
            fields = b"humidity=%.1f" % (number % 1000 / 10)
        elif kind == "correction":
            fields = b"pm25=%.1f" % (100 + number % 1000 / 10)
        else:
            fields = self.readings[number % len(self.readings)][number % len(self.sensors)]
        return b"air,sensor=%s %s %d\n" % (sensor, fields, time_ns)


class Model:
    """The expected contents of a server. Lines are parsed only for a check, so that they cost no time during a round."""

    def __init__(self, history=None):
        self.history = history
        self.bodies = []
        self.written = collections.defaultdict(dict)
        self.counts = collections.Counter()
        self.sums = collections.Counter()
        for series, values in history.values.items() if history else []:
            periods, rest = divmod(len(history.times), len(values))
            self.counts[series] = len(history.times)
            self.sums[series] = periods * sum(values) + sum(values[:rest])

    def request(self, lines):
        self.bodies.append(lines)
        return lines.count(b"\n"), lines

    def apply(self, line):
        key, fields, time_ns = line.split()
        table, sensor = key.split(b",sensor=")
        time_ns = int(time_ns)
        for pair in fields.split(b","):
            field, value = pair.split(b"=")
            series = table, sensor, field
            old = self.written[series].get(time_ns, self.history and self.history.value(series, time_ns))
            self.written[series][time_ns] = float(value)
            self.counts[series] += old is None
            self.sums[series] += float(value) - (old or 0)

    def check(self, server):
        """Compares the count and the sum of every field of every sensor, and each value of the first sensor of `air`."""
        for line in b"".join(self.bodies).splitlines():
            self.apply(line)
        self.bodies.clear()
        totals = collections.defaultdict(list)
        for series, count in self.counts.items():
            table, sensor, field = map(bytes.decode, series)
            totals[table, field].append((sensor, count, self.sums[series]))
            if (table, sensor) == ("air", "s0000"):
                values = {time_ns: self.history.value(series, time_ns) for time_ns in self.history.times} | self.written[series]
                rest = f"{field} FROM air WHERE sensor = '{sensor}'"
                expect(server, Statement(f"SELECT time, {rest} AND {field} IS NOT NULL", f"SELECT {rest}"), [row for row in values.items() if row[1] is not None])
        for (table, field), rows in totals.items():
            rest = f"count({field}), sum({field}) FROM {table} GROUP BY sensor"
            expect(server, Statement(f"SELECT sensor, {rest} HAVING count({field}) > 0", f"SELECT {rest}", has_time=False), rows)


def expect(server, statement, expected):
    """Exits unless the result has these rows, in any order. Sums may differ by rounding, and times below a microsecond."""

    def is_equal(ours, theirs):
        if isinstance(ours, float) and isinstance(theirs, float):
            return math.isclose(ours, theirs, rel_tol=1e-9)
        if isinstance(ours, int) and isinstance(theirs, int) and theirs > COUNT_MAX:
            return ours // 1000 == theirs // 1000
        return ours == theirs

    # NULL cannot be compared with a number.
    ordered = [sorted(rows, key=lambda row: [(value is None, value) for value in row]) for rows in [server.rows(statement), expected]]
    for ours, theirs in itertools.zip_longest(*ordered, fillvalue=()):
        if len(ours) != len(theirs) or not all(map(is_equal, ours, theirs)):
            sys.exit(f"{server.name} returned {ours} instead of {theirs}, and {len(ordered[0]):,} rows for {len(expected):,}: {statement.sql}")


def contenders(arguments, stack, peer=InfluxDB):
    """Starts the program, the previous one if there is one, and a peer."""
    servers = [Overlay(stack, arguments.overlay)]
    if arguments.previous:
        servers.append(Overlay(stack, arguments.previous, name="previous"))
    return servers + [peer(stack)]


def load(servers, history):
    """Writes the history to each server, and returns a model for each."""
    models = {server: Model(history) for server in servers}
    for server, model in models.items():
        write(server, history.requests(), BATCH_WRITERS)
        # No round pays for a new column.
        write(server, iter([model.request(history.line("field", *history.key(0)))]), 1)
        server.flush()
    print(f"{history.rows:,} rows of {len(history.sensors)} sensors")
    return models


def compare(title, servers, rounds, measure, unit, models=None):
    """Prints a line for each server, and returns their median rates and the bytes that they wrote.

    `measure` runs a round, and returns its rate and the spans of its requests. The costs include the background work during the
    other servers' rounds. With `models`, they include a final flush, before and after which Overlay's contents are checked.
    """
    start = {server: server.usage() for server in servers}
    client_s = time.process_time()
    results = alternate(servers, rounds, measure)
    client_s = time.process_time() - client_s
    costs = {server: server.usage() - start[server] for server in servers}
    flushes = {}
    for server in servers:
        if models and isinstance(server, Overlay):
            models[server].check(server)
            before = server.usage()
            flushes[server] = f"; the flush took {timed(server.flush)[0]:.2f} s"
            costs[server].update(server.usage() - before)
            models[server].check(server)
    latencies = {server: [(end - sent) * 1e3 for _, spans in results[server] for sent, end in spans] for server in servers}
    medians = {server: statistics.median(rate for rate, _ in results[server]) for server in servers}
    print(f"{title}; the client used {client_s / sum(map(len, latencies.values())) * 1e3:.3f} ms of CPU time per request")
    for server in servers:
        requests = len(latencies[server])
        print(
            f"  {server.name:9} {rates([rate for rate, _ in results[server]], unit):42} p99 {p99(latencies[server]):7.1f} ms; per request"
            f" {costs[server]['cpu_s'] / requests * 1e3:8.3f} ms of CPU time, {costs[server]['bytes'] / requests:10,.0f} bytes written; {server.rejected} rejected{flushes.get(server, '')}"
        )
        server.rejected = 0
    ours, *others = servers
    print("  " + "; ".join(f"{medians[ours] / medians[other]:.2f}x the rate and {p99(latencies[ours]) / p99(latencies[other]):.2f}x the p99 of {other.name}" for other in others))
    return medians, {server: costs[server]["bytes"] for server in servers}


def traffic(history, shares, seed):
    """Yields the bodies of requests without end. Those that `shares` does not assign to another kind have one new row."""
    generator = random.Random(seed)
    kinds = generator.choices([*shares, "new"], [*shares.values(), 1 - sum(shares.values())], k=100_003)
    latest = {}
    for kind, sensor in zip(itertools.cycle(kinds), itertools.cycle(history.sensors)):
        if kind == "tables":
            rest = b",sensor=%s value=%d %d\n" % (sensor, generator.randrange(1000), time.time_ns())
            yield rest.join(TWELVE_TABLES) + rest
        elif kind == "gap":
            yield history.line(kind, sensor, history.end - generator.randrange(HOUR_NS, 12 * HOUR_NS))
        elif kind == "correction":
            yield history.line(kind, *history.key(generator.randrange(history.rows)))
        elif kind in ("repeat", "field") and sensor in latest:
            yield history.line(kind, sensor, latest[sensor])
        else:
            latest[sensor] = time.time_ns()
            yield history.line("new", sensor, latest[sensor])


def untidy(arguments, stack):
    history = History(arguments)
    servers = contenders(arguments, stack)
    models = load(servers, history)
    for index, name in enumerate(arguments.workloads):
        seed = f"{arguments.seed} {index}"
        shares = WORKLOADS[name]
        first = b""
        if name == "mixture":
            generator = random.Random(seed)
            shares = {kind: generator.uniform(0, share_max) for kind, share_max in shares.items()}
            first += history.line("new", history.sensors[0], YEAR_2106_NS)
        if "tables" in shares:
            first += next(traffic(history, {"tables": 1}, seed))
        for server in servers:
            if first:
                write(server, iter([models[server].request(first)]), 1)
            if arguments.restart:
                server.restart()
        bodies = {server: traffic(history, shares, seed) for server in servers}

        def measure(server):
            deadline = time.monotonic() + arguments.seconds
            requests = (models[server].request(next(bodies[server])) for _ in iter(lambda: time.monotonic() < deadline, False))
            _, spans = write(server, requests, UNTIDY_WRITERS)
            return rate_of(spans), spans

        title = ", ".join([name, *(f"{share:.1%} {kind}" for kind, share in shares.items())])
        compare(title, servers, arguments.rounds, measure, "requests/s", models)
    models[servers[-1]].check(servers[-1])


def backfill(arguments, stack):
    history = History(arguments)
    servers = contenders(arguments, stack)
    # All servers get the same requests.
    model = load(servers, history)[servers[0]]
    written = {}
    for kind in ["new", "late", "field"]:

        def line(row):
            sensor, time_ns = history.key(row)
            if kind == "new":
                time_ns = history.end + row // len(history.sensors) * 10**6
            elif kind == "late":
                time_ns -= history.times.step // 2 + row // history.rows * 1000
            return history.line(kind, sensor, time_ns)

        starts = range(0, arguments.rounds * arguments.batches * BATCH_ROWS, BATCH_ROWS)
        batches = [model.request(b"".join(map(line, range(start, start + BATCH_ROWS)))) for start in starts]
        requests = {server: iter(batches) for server in servers}

        def measure(server):
            # Concurrent batches of new rows could overtake each other, and so be late.
            return write(server, itertools.islice(requests[server], arguments.batches), 1)

        _, written[kind] = compare(kind, servers, arguments.rounds, measure, "rows/s", dict.fromkeys(servers, model))
        if kind != "new":
            print("  bytes written, relative to new rows: " + ", ".join(f"{server.name} {written[kind][server] / max(written['new'][server], 1):.2f}x" for server in servers))
    model.check(servers[-1])


def timestamp(time_ns):
    return time.strftime("'%Y-%m-%dT%H:%M:%S", time.gmtime(time_ns // 10**9)) + f".{time_ns // 1000 % 10**6:06}Z'"


def panel(name, history):
    """Returns the statement of a dashboard's panel. Its range ends at this microsecond, so that no result comes from a cache."""
    length_ns, sensor_count, minutes = PANELS[name]
    now = time.time_ns()
    rest = f"FROM air WHERE time >= {timestamp(now - length_ns)} AND time <= {timestamp(now)}"
    if not sensor_count:
        return Statement(f"SELECT sensor, last(pm25, time) {rest} GROUP BY sensor", f"SELECT last(pm25) {rest} GROUP BY sensor", has_time=False)
    sensors = [f"'{sensor.decode()}'" for sensor in random.sample(history.sensors, sensor_count)]
    means = f"date_bin(INTERVAL '{minutes} minutes', time) AS bucket, avg(pm25) {rest}"
    if sensor_count > 1:
        return Statement(
            f"SELECT sensor, {means} AND sensor IN ({', '.join(sensors)}) GROUP BY 1, 2 ORDER BY 1, 2",
            f"SELECT mean(pm25) {rest} AND (sensor = {' OR sensor = '.join(sensors)}) GROUP BY time({minutes}m), sensor fill(none)",
        )
    condition = f"AND sensor = {sensors[0]}"
    if minutes:
        return Statement(f"SELECT {means} {condition} GROUP BY 1 ORDER BY 1", f"SELECT mean(pm25) {rest} {condition} GROUP BY time({minutes}m) fill(none)")
    return Statement(f"SELECT time, pm25 {rest} {condition} ORDER BY time", f"SELECT pm25 {rest} {condition}")


def read(server, statements):
    """Sends one statement after the other, and returns their spans. It omits the costly parsing of headers in `http.client`."""
    host, port = server.addresses[0].split(":")
    spans = []
    file = None
    with contextlib.ExitStack() as stack:
        for statement in statements:
            path = server.path(statement).replace(" ", "%20").replace("<", "%3C").replace(">", "%3E")
            start = time.perf_counter()
            if not file:
                connection = stack.enter_context(socket.socket())
                connection.connect((host, int(port)))
                file = stack.enter_context(connection.makefile("rb"))
            connection.sendall(f"GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
            head = b""
            while (line := file.readline()).strip():
                head += line.lower()
            if length := re.search(rb"content-length: (\d+)", head):
                result = file.read(int(length[1]))
            else:
                result = b""
                while size := int(file.readline(), 16):
                    result += file.read(size + 2)
                file.readline()
            spans.append((start, time.perf_counter()))
            if not head.startswith(b"http/1.1 200") or b'"error"' in result:
                sys.exit(f"{server.name} responded with {head + result!s:.1000}: {statement.sql}")
            if b"connection: close" in head:
                stack.close()
                file = None
    return spans


def dashboards(arguments, stack):
    history = History(arguments)
    servers = contenders(arguments, stack)
    # All servers get the same rows, so that their results can be compared.
    model = load(servers, history)[servers[0]]
    pool = stack.enter_context(ThreadPoolExecutor(READERS))
    rows = math.ceil(arguments.dashboard_rate * arguments.seconds)
    keys = zip(itertools.cycle(history.sensors), itertools.count(history.end, 10**9 // arguments.dashboard_rate))
    medians = []
    for name in arguments.panels:
        lines = [model.request(history.line("new", *next(keys))) for _ in range(arguments.rounds * rows)]
        requests = {server: iter(lines) for server in servers}
        achieved = collections.defaultdict(list)

        def measure(server):
            finished = threading.Event()
            readers = [pool.submit(read, server, (panel(name, history) for _ in iter(finished.is_set, True))) for _ in range(READERS)]
            try:
                achieved[server].append(write(server, itertools.islice(requests[server], rows), UNTIDY_WRITERS, arguments.dashboard_rate)[0])
            finally:
                finished.set()
            spans = [span for reader in readers for span in reader.result()]
            return rate_of(spans), spans

        medians.append(compare(name, servers, arguments.rounds, measure, "queries/s")[0])
        print("  rows written per second: " + ", ".join(f"{server.name} {statistics.median(achieved[server]):,.0f}" for server in servers))
        for statement in [panel(name, history) for _ in range(5)]:
            expected = servers[-1].rows(statement)
            for server in servers[:-1]:
                expect(server, statement, expected)
    for server in servers:
        model.check(server)
    for other in servers[1:]:
        ratios = [median[servers[0]] / median[other] for median in medians]
        print(f"the rate of {other.name}: {statistics.geometric_mean(ratios):.2f}x in the geometric mean, {min(ratios):.2f}x at worst")


def tables(arguments, stack):
    """Runs one round, because a cluster cannot hold the tables of a second."""
    for server in contenders(arguments, stack):

        def idle_percent():
            before = server.usage()
            time.sleep(2 * arguments.seconds)
            return (server.usage() - before)["cpu_s"] / (2 * arguments.seconds) * 100

        model = Model()
        requests = (model.request(b"entity%d,sensor=s0000 value=%d %d\n" % (index, index, time.time_ns())) for index in range(arguments.tables))
        idle_before = idle_percent()
        before = server.usage()
        seconds, ((_, spans), _) = timed(lambda: (write(server, requests, UNTIDY_WRITERS), server.flush()))
        cost = server.usage() - before
        print(
            f"{server.name:9} {arguments.tables:,} tables in {seconds:.1f} s, p99 {p99([end - start for start, end in spans]) * 1e3:,.0f} ms, {cost['cpu_s']:.2f} s of CPU time,"
            f" {cost['bytes']:,} bytes written, {server.rejected} rejected; idle at {idle_percent():.1f}% of a core, {idle_before:.1f}% before"
        )
        model.check(server)


def generated_query(history):
    start, end = sorted(random.sample(history.times, 2))
    sensors = [f"'{sensor.decode()}'" for sensor in random.sample(history.sensors, 10)]
    field = random.choice(["pm25", "pm25", "pm10"])
    conditions = [
        f"time >= {timestamp(start)} AND time < {timestamp(end)}",
        random.choice([f"sensor = {sensors[0]}", f"sensor IN ({', '.join(sensors)})"]),
        f"pm25 {random.choice('<>')} {random.choice([5, 10, 20, 150])}",
    ]
    rest = "FROM air WHERE " + (" AND ".join(random.sample(conditions, random.randrange(3))) or "true")
    aggregate = random.choice(["count(*)", f"avg({field})", f"min({field}), max({field})", f"sum({field}), count({field})", f"stddev({field})"])
    return random.choice([
        f"SELECT {aggregate} {rest}",
        f"SELECT sensor, {aggregate} {rest} GROUP BY 1",
        f"SELECT date_trunc('{random.choice(['hour', 'day'])}', time), {aggregate} {rest} GROUP BY 1",
        f"SELECT sensor, last({field}, time) {rest} GROUP BY 1",
        f"SELECT sensor, time, {field} {rest} ORDER BY {random.choice([field, 'time'])} DESC, sensor, time LIMIT 100",
        f"SELECT max(step) FROM (SELECT {field} - lag({field}) OVER (PARTITION BY sensor ORDER BY time) AS step {rest}) AS steps",
    ])


def overlap(arguments, stack):
    """Compares two nodes with the same rows, of which only one has flushed, so that they can alternate."""
    history = History(arguments)
    servers = contenders(arguments, stack, lambda stack: Overlay(stack, arguments.overlay, name="flushed"))
    ours, *others = servers
    model = load(servers, history)[ours]
    lines = [history.line("correction", *history.key(row)) for row in random.sample(range(history.rows), history.rows // 20)]
    requests = [model.request(b"".join(lines[start : start + BATCH_ROWS])) for start in range(0, len(lines), BATCH_ROWS)]
    for server in servers:
        write(server, iter(requests), 1)
    for server in others:
        server.flush()
        server.cluster.wait_until_compacted()
    for server in servers:
        model.check(server)
    ratios = {other: [] for other in others}
    for sql in [generated_query(history) for _ in range(arguments.queries)]:
        expected = servers[-1].rows(Statement(sql))
        for server in servers[:-1]:
            expect(server, Statement(sql), expected)

        def seconds(server):
            # The comment makes each text new to the caches.
            return statistics.median(end - start for start, end in read(server, (Statement(f"{sql} -- {random.random()}") for _ in range(3))))

        results = alternate(servers, arguments.rounds, seconds)
        for other in others:
            ratios[other].append((statistics.median(results[ours]) / statistics.median(results[other]), sql))
    for other in others:
        mean = statistics.geometric_mean(value for value, _ in ratios[other])
        print(f"{arguments.queries} equal results; the time of {other.name}: {mean:.2f}x in the geometric mean, {min(ratios[other])[0]:.2f}x at best, and at worst")
        for value, sql in sorted(ratios[other], reverse=True)[:3]:
            print(f"  {value:.2f}x {sql}")
    before = ours.usage()
    ours.flush()
    print(f"flushing the {len(lines):,} corrections wrote {(ours.usage() - before)['bytes']:,} bytes; next to none means that they were not in the tail")
    model.check(ours)


def file_sizes(directory):
    """Yields the suffix and the allocated bytes of each file, although the nodes delete files meanwhile."""
    for parent, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                yield Path(name).suffix, Path(parent, name).stat().st_blocks * 512


def soak(arguments, stack):
    samples = 30
    server = preload(Overlay(stack, arguments.overlay, "ABC"), arguments)
    server.kill(2)
    print("Sums over the two live nodes. `data` is the part of the resident memory that caches partitions.")
    print("minutes        rows  rows/s  rejected  resident MiB  data MiB  Parquet MiB  other files MiB  files")
    start = time.monotonic()
    for _ in range(samples):
        rate, _ = write(server, arguments.air.live(PACED_ROWS, arguments.minutes * 60 / samples), BATCH_WRITERS, arguments.soak_rate)
        files = [file for node in "AB" for file in file_sizes(server.cluster.dir / ".overlay/nodes" / node)]
        parquet = sum(size for suffix, size in files if suffix == ".parquet")
        other = sum(size for _, size in files) - parquet
        pages = [body(f"http://{address}/metrics").decode() for address in server.addresses]
        data = sum(float(re.search(r"^overlay_data_bytes_held\S* (\S+)", page, re.M)[1]) for page in pages)
        print(
            f"{(time.monotonic() - start) / 60:7.1f} {server.acknowledged:11,} {rate:7,.0f} {server.rejected:9} {server.resident_mib():13}"
            f" {data / 2**20:9.1f} {parquet / 2**20:12.1f} {other / 2**20:16.1f} {len(files):6}"
        )
    server.verify(arguments.air)


def main():
    quick = [untidy, backfill, dashboards, tables, overlap]
    scenarios = {scenario.__name__: scenario for scenario in [single, writers, devices, batches, cluster, queries, *quick, soak]}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", default=list(scenarios)[:-1])
    parser.add_argument("--overlay", type=os.path.abspath, default="target/release/overlay", help="the program (default: %(default)s)")
    parser.add_argument("--previous", type=os.path.abspath, help="another program to compare with")
    parser.add_argument("--quick", action="store_true", help="change the defaults to 3 rounds, and the scenarios from untidy to overlap")
    parser.add_argument("--restart", action="store_true", help="untidy: restart the servers before each workload")
    for name, type, default, help in [
        ("--rounds", int, 5, "the number of rounds"),
        ("--seconds", float, 2, "the length of a round; twice as long for queries"),
        ("--preload", int, 500_000, "the rows that are written first, except in devices, batches, cluster and tables"),
        ("--sensors", int, 200, "untidy, backfill, dashboards and overlap: the number of sensors, at least 10"),
        ("--batches", int, 15, "backfill: the requests in a round"),
        ("--dashboard-rate", int, 500, "dashboards: the requests of one row per second"),
        ("--tables", int, 200, "tables: their number, at most 1,000"),
        ("--queries", int, 36, "overlap: the number of queries"),
        ("--rows", int, 20_000_000, "batches: the rows for Overlay, in all rounds together"),
        ("--peer-rows", int, 2_000_000, "batches: the rows for each peer"),
        ("--kills", int, 3, "cluster: the number of Leader kills"),
        ("--rate", int, 20_000, "queries: the rows per second"),
        ("--soak-rate", int, 5000, "soak: the rows per second"),
        ("--minutes", float, 30, "soak: the duration"),
        ("--seed", int, 1, "the seed of the values, the mixtures and the queries"),
    ]:
        parser.add_argument(name, type=type, default=default, help=f"{help} (default: %(default)s)")
    parser.add_argument("--writers", type=int, nargs="+", default=[50, 500], help="writers and devices: their numbers (default: 50 500)")
    parser.add_argument("--schemas", nargs="+", choices=["narrow", "tsbs"], default=["narrow", "tsbs"], help="batches: the schemas (default: both)")
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=[*WORKLOADS, "mixture"], help="untidy: the workloads (default: all, with two mixtures)")
    parser.add_argument("--panels", nargs="+", choices=PANELS, default=list(PANELS), help="dashboards: the statements (default: all)")
    if parser.parse_args().quick:
        parser.set_defaults(scenarios=[scenario.__name__ for scenario in quick], rounds=3)
    arguments = parser.parse_args()
    if unknown := set(arguments.scenarios) - set(scenarios):
        parser.error(f"unknown scenario {unknown.pop()}; choose from {', '.join(scenarios)}")

    # Stop the servers after SIGTERM too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    sys.stdout.reconfigure(line_buffering=True)
    print(f"seed {arguments.seed}, {arguments.rounds} rounds")
    random.seed(arguments.seed)
    arguments.air = Schema("air", "pm25", air_line)
    for name in arguments.scenarios:
        print(f"\n=== {name}")
        # A scenario gets the same values, whichever others are selected.
        random.seed(arguments.seed)
        start = time.monotonic()
        start_cpu = time.process_time()
        with contextlib.ExitStack() as stack:
            scenarios[name](arguments, stack)
        print(f"took {time.monotonic() - start:.0f} s, of which this client used {time.process_time() - start_cpu:.1f} s of CPU time")


if __name__ == "__main__":
    main()
