"""Records the requests of clients to three nodes during kills, pauses and splits, and checks that they explain every result.

Each node has its own sensors, editor and reader, so no client waits for another node. The sensors send new, late, repeated
and corrected rows as line protocol, and the editors run UPDATE and DELETE.

| Variable | Meaning |
|---|---|
| `OVERLAY_SECONDS` | The time after which no further fault begins. Those in `FIRST_FAULTS` run in any case. |
| `OVERLAY_SEED` | Repeats the order of the faults, but not the timing of the requests. |
| `OVERLAY_FAULTS` | The comma-separated names of the faults to choose from, instead of all. |
| `OVERLAY_RESUME_S_MAX` | How soon writes must resume after the Leader is paused or cut off. By default, that is only printed. |
"""

import collections
import contextlib
import dataclasses
import http.client
import itertools
import json
import math
import os
import random
import signal
import threading
import time
import urllib.parse
from concurrent.futures import ThreadPoolExecutor

import launcher
import pytest
from influx import post

pytestmark = pytest.mark.step("history")

SECONDS = float(os.environ.get("OVERLAY_SECONDS", 40))
SEED = int(os.environ.get("OVERLAY_SEED", random.randrange(1 << 32)))
RESUME_S_MAX = float(os.environ.get("OVERLAY_RESUME_S_MAX", math.inf))
FIRST_FAULTS = ["pause_busy_leader", "kill_leader", "cut_off_leader"]
FAULTS = FIRST_FAULTS + ["pause_leader", "pause_briefly", "kill_follower", "kill_all", "cut_off_follower", "cut_link"]
# In the order of succession, so A leads whenever all nodes are up.
NODES = "ABC"
# Only a cluster that is stuck takes this long, even on an overloaded machine.
WAIT_S = 300
# Rows are numbered in the order of their time and series. The first 40 are in August, and in a partition of their own.
SERIES = 4
STEP_S = 3600
START_S = 1_598_918_400 - 10 * STEP_S
FIELDS = ["v", "w"]

# ---- The checker


@dataclasses.dataclass
class Write:
    """A request that sets *cells*, which are pairs of a row number and a field. `None` is the value of an absent cell.

    It takes effect between `start` and `end`, possibly more than once, because nodes repeat line protocol. Unless it is
    acknowledged it has no end: it may take effect at any later time, or never.
    """

    cells: dict
    start: float
    end: float = math.inf
    text: str = ""


@dataclasses.dataclass
class Read:
    """A result for the row numbers in `scope`. `rows` has pairs of a number and the values of `FIELDS`."""

    scope: range
    rows: list
    start: float
    end: float
    # Whether the result says that it is partial or possibly stale.
    is_marked: bool = False
    text: str = ""


Anomaly = collections.namedtuple("Anomaly", "kind cell read")


def find_anomalies(writes, reads):
    """Returns the first anomaly of each row.

    A read may return the value of any write that began before the read ended, unless that write was *replaced* before the
    read began. A write is replaced once a later one is acknowledged, or a later read has returned another acknowledged
    value. These are the guarantees of docs/design/consistency.md.
    """
    # The value, the start and the end of the writes to each cell, which is absent at first.
    versions = collections.defaultdict(lambda: [(None, -math.inf, -math.inf)])
    for write in writes:
        for cell, value in write.cells.items():
            versions[cell].append((value, write.start, write.end))
    # When each version of a cell was replaced, and by which value.
    replaced = collections.defaultdict(dict)

    def replace(cell, value, start, end):
        for old in versions[cell]:
            if old[2] < start and old[0] != value and end < replaced[cell].get(old, [math.inf])[0]:
                replaced[cell][old] = (end, value)

    def judge(cell, value, read):
        sources = [version for version in versions[cell] if version[0] == value and version[1] < read.end]
        if not sources:
            return "invented"
        if read.is_marked:
            return None
        replacements = [replaced[cell].get(source, (math.inf, None)) for source in sources]
        last_replaced_at, successor = max(replacements, key=lambda replacement: replacement[0])
        if last_replaced_at < read.start:
            return "lost" if value is None else "resurrected" if successor is None else "reverted"
        if all(end < read.start for _, _, end in sources):
            replace(cell, value, read.start, read.end)
        return None

    for cell in versions:
        for version in versions[cell]:
            replace(cell, *version)
    anomalies = {}
    for read in sorted(reads, key=lambda read: read.start):
        counts = collections.Counter(number for number, _ in read.rows)
        rows = dict.fromkeys(read.scope, [None] * len(FIELDS)) | dict(read.rows)
        for number, values in rows.items():
            for field, value in zip(FIELDS, values):
                if kind := "duplicated" if counts[number] > 1 else judge((number, field), value, read):
                    anomalies.setdefault(number, Anomaly(kind, (number, field), read))
    return [*anomalies.values()]


def describe(anomaly, writes, reads, faults):
    """Returns the writes of the anomaly's cell, the reads in which it changed, and the faults around them."""
    number, field = anomaly.cell
    events = []
    for write in writes:
        if anomaly.cell in write.cells and write.start < anomaly.read.end:
            events.append((write.start, write.end, write.text))
    previous = []
    for read in sorted(reads, key=lambda read: read.start):
        if number not in read.scope and read is not anomaly.read:
            continue
        values = [row[FIELDS.index(field)] for other, row in read.rows if other == number]
        if values != previous or read is anomaly.read:
            remark = " (marked)" * read.is_marked + f"  <-- {anomaly.kind}" * (read is anomaly.read)
            events.append((read.start, read.end, f"{read.text}: {field} = {values}{remark}"))
        previous = values
    first = min(start for start, _, _ in events)
    events += [(at, at, f"FAULT {text}") for at, text in faults if first - 15 < at < anomaly.read.end]
    lines = [f"{start:8.2f} to {end:8.2f}  {text}" for start, end, text in sorted(events)]
    return "\n".join([f"{anomaly.kind}: field {field} where {condition(number)}", *lines])


def kinds(history):
    """Checks a history of one cell, such as `w1:0-1 w-:2- r1:3-4`, which has the value, start and end of each request.

    `w` is a write, `r` a read, `m` a marked read, and `-` an absent row. A write without an end is not acknowledged.
    """
    writes = []
    reads = []
    for request in history.split():
        values, times = request[1:].split(":")
        start, end = (float(word or math.inf) for word in times.split("-"))
        if request[0] == "w":
            writes.append(Write({(0, "v"): None if values == "-" else values}, start, end))
        else:
            reads.append(Read(range(1), [(0, [value, None]) for value in values.strip("-")], start, end, request[0] == "m"))
    return [anomaly.kind for anomaly in find_anomalies(writes, reads)]


@pytest.mark.parametrize("kind, history", [
    ("lost", "w1:0-1 r-:2-3"),
    ("lost", "w-:0-1 w1:2-3 r-:4-5"),
    ("lost", "w1:0-1 w2:2- r-:3-4"),
    ("duplicated", "w1:0-1 r11:2-3"),
    ("duplicated", "w1:0-1 w2:2-3 m12:4-5"),
    ("reverted", "w1:0-1 w2:2-3 r1:4-5"),
    ("reverted", "w1:0-1 w2:2-3 w3:4- r1:5-6"),
    ("reverted", "w1:0-2 w2:1-3 r2:4-5 r1:6-7"),
    ("resurrected", "w1:0-1 w-:2-3 r-:4-5 r1:6-7"),
    ("resurrected", "w1:0-1 w1:2-3 w-:4-5 r1:6-7"),
    ("invented", "w1:0-1 m2:2-3"),
    ("invented", "r1:0-1 w1:2-3"),
])
def test_checker_finds_anomaly(kind, history):
    assert kinds(history) == [kind]


@pytest.mark.parametrize("history", [
    pytest.param("r-:0-1 w1:2-3 r1:4-5 w2:6-7 r2:8-9 w-:10-11 r-:12-13", id="sequential"),
    pytest.param("w1:0-1 w2:2-5 r1:3-7 r2:3-4", id="reads during a write"),
    pytest.param("w1:0-2 w2:1-3 r1:4-5 r1:6-7", id="concurrent writes in either order"),
    pytest.param("w1:0-9 r1:1-2 w-:3-4 r-:5-6 r1:10-11", id="write repeated before its acknowledgement"),
    pytest.param("w1:0- r-:1-2 w2:3-4 w-:5-6 r1:7-8", id="unacknowledged write takes effect late"),
    pytest.param("w-:0- w1:1-2 r1:3-4 r-:5-6", id="unacknowledged deletion takes effect late"),
    pytest.param("w1:0-1 w2:2- r2:3-4 r1:5-6", id="unacknowledged write has no guarantee"),
    pytest.param("w1:0-1 w-:2-3 w1:4-5 r1:6-7", id="client repeats a deleted row"),
    pytest.param("w1:0-1 w2:2-3 m1:4-5 m-:6-7 r2:8-9", id="marked results"),
])
def test_checker_accepts(history):
    assert kinds(history) == []


# ---- The clients


def time_s(number):
    return START_S + number // SERIES * STEP_S


def condition(number):
    return f"sensor = '{number % SERIES}' AND time = to_timestamp({time_s(number)})"


class Clients:
    """Sends requests and records them. No two writes have the same value, unless one repeats the other."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.headers = {"overlay-key": (cluster.dir / ".overlay/cluster.key").read_text().strip()}
        self.started_at = time.monotonic()
        self.is_stopped = threading.Event()
        # Another program may take the port of a killed node.
        self.killed = set()
        self.writes = []
        self.reads = []
        # Guards the following.
        self.lock = threading.Lock()
        self.outcomes = collections.Counter()
        self.values = itertools.count(1)
        self.row_count = 0
        # The row numbers that were skipped, for late rows.
        self.gaps = []
        self.recent_lines = collections.deque(maxlen=40)
        # How long the acknowledgement took, for each row that no statement has changed since.
        self.delays_s = {}

    def now(self):
        return time.monotonic() - self.started_at

    def repeat(self, action, node, pause_s_max, rng):
        while not self.is_stopped.wait(rng.uniform(0, pause_s_max)):
            if node not in self.killed:
                action(node, rng)

    def request(self, kind, node, path, body):
        """Returns the body of a successful response, or `None`."""
        try:
            status, response = post(f"http://{self.cluster.state(node)}{path}", body.encode(), self.headers)
        except (OSError, ValueError, http.client.HTTPException):
            status, response = "no response", None
        with self.lock:
            self.outcomes[f"{kind} {status}"] += 1
        return response if status in (200, 204) else None

    def run_sql(self, node, sql, **options):
        """Returns the rows and whether they are marked, or `None` after a failure."""
        form = urllib.parse.urlencode({"sql": sql, "format": "jsonl", **options})
        response = self.request(sql.split()[0], node, "/api/v1/query", form)
        if response is None:
            return None
        *rows, footer = map(json.loads, response.splitlines())
        return rows, footer["status"] == "partial" or footer["stale"] is not None

    def new_row(self, rng):
        if rng.random() < 0.1:
            self.gaps.append(self.row_count)
            self.row_count += 1
        self.row_count += 1
        return self.row_count - 1

    def recent_row(self, rng):
        return rng.randrange(max(0, self.row_count - 40), self.row_count)

    def write_new_row(self, node, rng):
        with self.lock:
            cells = {(self.new_row(rng), "v"): next(self.values)}
        return self.write_lines("new", node, cells)

    def write_any_rows(self, node, rng):
        [kind] = rng.choices(["new", "late", "repeated", "corrected"], [17, 1, 1, 1])
        with self.lock:
            if kind == "repeated":
                cells = rng.choice(self.recent_lines)
            elif kind == "corrected":
                cells = {(self.recent_row(rng), rng.choice(FIELDS)): next(self.values)}
            elif kind == "late" and self.gaps:
                cells = {(self.gaps.pop(rng.randrange(len(self.gaps))), "v"): next(self.values)}
            else:
                kind = "new"
                cells = {(self.new_row(rng), "v"): next(self.values) for _ in range(rng.choice([1, 1, 1, 3]))}
        self.write_lines(kind, node, cells)

    def write_lines(self, kind, node, cells):
        """Sends one line for each cell, once, and returns whether that was acknowledged."""
        lines = [f"air,sensor={number % SERIES} {field}={value}i {time_s(number)}" for (number, field), value in cells.items()]
        write = Write(cells, self.now(), text=f"{node}: {'; '.join(lines)} ({kind})")
        self.writes.append(write)
        if self.request(kind, node, "/write?precision=s", "\n".join(lines)) is None:
            return False
        write.end = self.now()
        with self.lock:
            self.recent_lines.append(cells)
            self.delays_s |= {number: write.end - write.start for number, _ in cells}
        return True

    def edit(self, node, rng):
        """Updates or deletes a row. It prefers one that was slow to write, because a node may still hold an attempt."""
        with self.lock:
            is_any = rng.random() < 0.2 or not self.delays_s
            number = self.recent_row(rng) if is_any else max(self.delays_s, key=self.delays_s.get)
            self.delays_s.pop(number, None)
            value = next(self.values)
        if rng.random() < 0.5:
            sql = f"UPDATE air SET v = {value} WHERE {condition(number)}"
            cells = {(number, "v"): value}
        else:
            sql = f"DELETE FROM air WHERE {condition(number)}"
            cells = {(number, field): None for field in FIELDS}
        write = Write(cells, self.now(), text=f"{node}: {sql}")
        result = self.run_sql(node, sql)
        if result is None:
            return self.writes.append(write)
        [row], is_marked = result
        if row["rows"]:
            write.end = self.now()
            self.writes.append(write)
        if row["rows"] != 1:
            # The statement has read that the row is absent, or duplicated.
            rows = [(number, [None] * len(FIELDS))] * row["rows"]
            self.reads.append(Read(range(number, number + 1), rows, write.start, self.now(), is_marked, write.text))

    def read_some(self, node, rng):
        last = self.row_count if rng.random() < 0.8 else rng.randrange(self.row_count)
        self.read(node, max(0, last - 200), last, allow_partial=rng.choice(["true", "false"]))

    def read(self, node, first, last, **options):
        """Reads the rows from the time of `first` to that of `last`, and returns whether the result is unmarked."""
        times = f"time BETWEEN to_timestamp({time_s(first)}) AND to_timestamp({time_s(last)})"
        sql = f"SELECT sensor, extract(epoch FROM time)::bigint AS time_s, v, w FROM air WHERE {times}"
        start = self.now()
        result = self.run_sql(node, sql, **options)
        if result is None:
            return False
        rows, is_marked = result
        rows = [((row["time_s"] - START_S) // STEP_S * SERIES + int(row["sensor"]), (row["v"], row["w"])) for row in rows]
        scope = range(first // SERIES * SERIES, (last // SERIES + 1) * SERIES)
        self.reads.append(Read(scope, rows, start, self.now(), is_marked, f"{node}: SELECT"))
        return not is_marked

    def edit_count(self):
        return self.outcomes["UPDATE 200"] + self.outcomes["DELETE 200"]


# ---- The faults


class Faults:
    """Injects faults. Each method that `FAULTS` names begins with all nodes up, and `recover` ends its fault.

    A fault lasts until the clients have made progress, so a slow machine tests the same sequences as a fast one.
    """

    def __init__(self, cluster, clients, rng):
        self.cluster = cluster
        self.clients = clients
        self.rng = rng
        self.log = []
        self.paused = {}
        self.resume_times_s = []

    def record(self, text):
        self.log.append((self.clients.now(), text))
        print(f"{self.clients.now():8.2f} {text}")

    def pause(self, node):
        self.record(f"pause {node}")
        self.paused[node] = int(self.cluster.state(node, "pid"))
        os.kill(self.paused[node], signal.SIGSTOP)

    def resume(self, nodes):
        for node in [*nodes]:
            self.record(f"resume {node}")
            os.kill(self.paused.pop(node), signal.SIGCONT)

    def inject(self, *words):
        self.record(" ".join(words))
        self.cluster.run("fault", *words)

    def kill(self, node):
        self.clients.killed.add(node)
        self.inject("kill", node)

    def restart(self, node):
        self.record(f"restart {node}")
        self.cluster.run("restart", node)
        self.clients.killed.remove(node)

    def cut_off(self, node):
        for other in NODES.replace(node, ""):
            self.inject("cut", f"{node}-{other}")

    def await_write(self, node):
        launcher.wait_until(lambda: self.clients.write_new_row(node, self.rng), WAIT_S, interval=0.1)

    def await_edits(self, count):
        target = self.clients.edit_count() + count
        launcher.wait_until(lambda: self.clients.edit_count() >= target, WAIT_S, interval=0.1)

    def await_failover(self):
        """Measures the time from the fault's last step to a new write of the majority, and lets it edit the delayed rows."""
        self.await_write(self.rng.choice("BC"))
        self.resume_times_s.append(self.clients.now() - self.log[-1][0])
        self.record(f"writes resumed after {self.resume_times_s[-1]:.1f} s")
        self.await_edits(8)

    def pause_leader(self):
        self.pause("A")
        self.await_failover()

    def pause_busy_leader(self):
        """Pauses the Leader while forwarded requests are in its queue, which waits for the copy of the log on B."""
        with ThreadPoolExecutor(8) as threads:
            self.pause("B")
            burst = []
            for _ in range(8):
                burst.append(threads.submit(self.clients.write_new_row, "C", random.Random(self.rng.random())))
                time.sleep(0.15)
            self.pause("A")
            self.resume("B")
            self.await_failover()
        for task in burst:
            task.result()

    def pause_briefly(self):
        """Pauses a node, which may resume before or after the others declare it down."""
        self.pause(self.rng.choice("AABC"))
        time.sleep(self.rng.uniform(1, 7))

    def cut_off_leader(self):
        self.cut_off("A")
        self.await_failover()

    def cut_off_follower(self):
        self.cut_off(self.rng.choice("BC"))
        time.sleep(self.rng.uniform(1, 7))
        self.await_edits(2)

    def cut_link(self):
        self.inject("cut", self.rng.choice(["A-B", "A-C", "B-C"]))
        time.sleep(self.rng.uniform(1, 7))
        self.await_edits(2)

    def kill_leader(self):
        self.kill("A")
        self.await_edits(self.rng.choice([0, 4]))

    def kill_follower(self):
        self.kill(self.rng.choice("BC"))
        self.await_edits(self.rng.choice([0, 4]))

    def kill_all(self):
        for node in self.rng.sample(NODES, len(NODES)):
            self.kill(node)

    def recover(self):
        """Ends all faults, and waits until A leads again and every node has served a write and a complete read."""
        self.resume(self.paused)
        self.inject("heal")
        for node in sorted(self.clients.killed):
            self.restart(node)
        for node in NODES:
            leader_sql = "SELECT id FROM system.nodes WHERE is_leader"
            launcher.wait_until(lambda: self.clients.run_sql(node, leader_sql) == ([{"id": "A"}], False), WAIT_S, interval=0.2)
            self.await_write(node)
            last = self.clients.row_count
            launcher.wait_until(lambda: self.clients.read(node, max(0, last - 200), last), WAIT_S, interval=0.2)
        # The editors must prefer the rows that the next fault delays.
        with self.clients.lock:
            self.clients.delays_s.clear()
        self.record("recovered")


def schedule(clients, rng):
    """Yields the names of faults until the time is up."""
    names = os.environ.get("OVERLAY_FAULTS", ",".join(FAULTS)).split(",")
    yield from (name for name in FIRST_FAULTS if name in names)
    while True:
        for name in rng.sample(names, len(names)):
            if clients.now() >= SECONDS:
                return
            yield name


@contextlib.contextmanager
def running(clients, faults):
    """Runs the clients of all nodes until the block ends, and then waits for their last requests."""
    # The action of each client of a node, and the longest pause before it in seconds.
    roles = [(clients.write_any_rows, 3)] * 3 + [(clients.edit, 3), (clients.read_some, 3)]
    with ThreadPoolExecutor(len(NODES) * len(roles)) as threads:
        tasks = [
            threads.submit(clients.repeat, action, node, pause_s_max, random.Random(faults.rng.random()))
            for node in NODES
            for action, pause_s_max in roles
        ]
        try:
            yield
        finally:
            clients.is_stopped.set()
            faults.resume(faults.paused)
            for task in tasks:
                task.result()


def test_no_row_is_lost_duplicated_reverted_or_resurrected():
    print(f"OVERLAY_SEED={SEED}")
    rng = random.Random(SEED)
    with launcher.Cluster(launcher.linked_config(NODES, replicas=2, faults=True)) as cluster:
        clients = Clients(cluster)
        faults = Faults(cluster, clients, random.Random(rng.random()))
        # These lines create the table with all its fields.
        first_row = {(clients.new_row(rng), field): next(clients.values) for field in FIELDS}
        launcher.wait_until(lambda: clients.write_lines("new", "A", first_row), WAIT_S)
        try:
            with running(clients, faults):
                for name in schedule(clients, rng):
                    faults.await_edits(2)
                    getattr(faults, name)()
                    faults.recover()
            for node in NODES:
                launcher.wait_until(lambda: clients.read(node, 0, clients.row_count), WAIT_S, interval=0.2)
        finally:
            # The history may also explain why the cluster is stuck.
            print(f"responses: {dict(sorted(clients.outcomes.items()))}")
            print(f"{len(clients.reads)} results, of which {sum(read.is_marked for read in clients.reads)} are marked")
            print(f"seconds until writes resumed: {[round(seconds, 1) for seconds in sorted(faults.resume_times_s)]}")
            anomalies = find_anomalies(clients.writes, clients.reads)
            for anomaly in anomalies[:5]:
                print(f"\n{describe(anomaly, clients.writes, clients.reads, faults.log)}")
    assert [anomaly.kind for anomaly in anomalies] == []
    assert max(faults.resume_times_s, default=0) <= RESUME_S_MAX
