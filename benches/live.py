#!/usr/bin/env python3
"""Measures writes of line protocol, against InfluxDB and VictoriaMetrics. Requires Linux, and `influxd` and `victoria-metrics` in PATH.

    cargo build --release
    python3 benches/live.py                 # all scenarios except soak
    python3 benches/live.py single writers --seconds 5
    python3 benches/live.py soak --minutes 30

Scenarios:
  single   the latency of one writer that sends one row per request
  writers  the throughput of 50 and of 500 such writers
  batches  the throughput and peak memory with four writers of 5,000 rows per request, for a narrow and a TSBS-like schema
  cluster  three nodes with two replicas against one node, and the pause in writes after kill -9 of the Leader
  queries  the latency of small queries with and without writes, and whether acknowledged rows are visible
  soak     memory, disk space and files while one of three members is dead

Rounds alternate between the things that they compare. Results are medians, with the minimum and the maximum in parentheses.
A request that fails is counted as rejected, and repeated. The exit code is 1 if the stored rows differ from the acknowledged ones.
"""

import argparse
import collections
import contextlib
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

    def verify(self, schema):
        if (stored := self.count(schema)) != self.acknowledged:
            sys.exit(f"{self.name} acknowledged {self.acknowledged:,} rows, but has {stored:,}")


class Overlay(Server):
    def __init__(self, stack, program, nodes="A"):
        self.name = "Overlay" if len(nodes) == 1 else f"Overlay, {len(nodes)} nodes"
        config = launcher.linked_config(nodes, replicas=min(2, len(nodes)))
        self.cluster = stack.enter_context(Cluster(config, program))
        self.key = (self.cluster.dir / ".overlay/cluster.key").read_text().strip()
        self.addresses = self.cluster.states("address")
        self.pids = [int(pid) for pid in self.cluster.states("pid")]

    def flush(self):
        self.cluster.run("table", "list")

    def count(self, schema):
        return self.cluster.count(schema.table)

    def kill(self, index):
        os.kill(self.pids.pop(index), signal.SIGKILL)
        self.addresses.pop(index)
        self.cluster.address = self.addresses[0]


class InfluxDB(Server):
    name = "InfluxDB"

    def __init__(self, stack):
        self.server = stack.enter_context(influx.InfluxDB())
        self.addresses = [self.server.address]
        self.pids = [self.server.pid]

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


def write(server, requests, writers, rate=math.inf, nodes=1):
    """Sends pairs of a row count and a body until all are acknowledged, at up to `rate` rows/s, to the first `nodes` nodes.

    Returns the rows per second, and the times at which each request was first sent and was acknowledged.
    """
    head = f"POST /write?db={influx.DATABASE} HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: Token {server.key}\r\nContent-Length: %d\r\n\r\n".encode()
    spans = []
    failure = None
    sent_rows = 0
    with selectors.DefaultSelector() as selector:
        everyone = [Writer(server, selector, index % nodes) for index in range(writers)]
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
                    writer.request = head % len(lines) + lines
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


def rates(values):
    return f"{statistics.median(values):,.0f} ({min(values):,.0f} to {max(values):,.0f}) rows/s"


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

    def p99(values):
        return sorted(values)[len(values) * 99 // 100]

    results = alternate([True, False], arguments.rounds, latencies_ms)
    server.verify(air)
    pooled = {is_writing: sum(rounds, []) for is_writing, rounds in results.items()}
    for is_writing, rounds in results.items():
        medians = spread([statistics.median(values) for values in rounds])
        print(f"{'writing' if is_writing else 'idle':8} median {medians} ms, p99 {spread([p99(values) for values in rounds])} ms, {len(pooled[is_writing]):,} queries")
    print(f"during {rates(achieved)}: the p99 of all rounds is {p99(pooled[True]) / p99(pooled[False]):.2f}x of idle, {server.rejected} rejected")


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
    scenarios = {scenario.__name__: scenario for scenario in [single, writers, batches, cluster, queries, soak]}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", default=list(scenarios)[:-1])
    parser.add_argument("--overlay", type=os.path.abspath, default="target/release/overlay", help="the program (default: %(default)s)")
    for name, type, default, help in [
        ("--rounds", int, 5, "the number of rounds"),
        ("--seconds", float, 2, "the length of a round; twice as long for queries"),
        ("--preload", int, 500_000, "the rows that are written before single, writers, queries and soak"),
        ("--rows", int, 20_000_000, "batches: the rows for Overlay, in all rounds together"),
        ("--peer-rows", int, 2_000_000, "batches: the rows for each peer"),
        ("--kills", int, 3, "cluster: the number of Leader kills"),
        ("--rate", int, 20_000, "queries: the rows per second"),
        ("--soak-rate", int, 5000, "soak: the rows per second"),
        ("--minutes", float, 30, "soak: the duration"),
        ("--seed", int, 1, "the seed of the values and the queries"),
    ]:
        parser.add_argument(name, type=type, default=default, help=f"{help} (default: %(default)s)")
    parser.add_argument("--writers", type=int, nargs="+", default=[50, 500], help="writers: their numbers (default: 50 500)")
    parser.add_argument("--schemas", nargs="+", choices=["narrow", "tsbs"], default=["narrow", "tsbs"], help="batches: the schemas (default: both)")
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
        start = time.monotonic()
        start_cpu = time.process_time()
        with contextlib.ExitStack() as stack:
            scenarios[name](arguments, stack)
        print(f"took {time.monotonic() - start:.0f} s, of which this client used {time.process_time() - start_cpu:.1f} s of CPU time")


if __name__ == "__main__":
    main()
