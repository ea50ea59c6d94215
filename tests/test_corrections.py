"""Applies random SQL writes and undos to three nodes and to PostgreSQL, and compares the tables after every step.

Meanwhile a sensor writes to the same partitions, and the Leader is killed during some steps. `OVERLAY_STEPS` is the
number of steps, `OVERLAY_KILLS` the number of kills, and `OVERLAY_SEED` repeats the statements of a run.
"""

import collections
import contextlib
import dataclasses
import datetime
import http.client
import itertools
import os
import random
import re
import signal
import threading
import urllib.error
import urllib.parse
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import launcher
import pyarrow.ipc
import pytest
from ask_oracle import temporary_postgresql

pytestmark = pytest.mark.step("write-model")

STEPS = int(os.environ.get("OVERLAY_STEPS", 60))
KILLS = int(os.environ.get("OVERLAY_KILLS", 1))
SEED = int(os.environ.get("OVERLAY_SEED", random.randrange(1 << 32)))
# The rows span the start of September, and therefore two partitions.
START_S = 1_598_918_400 - 6 * 3600
HOURS = 12
COLUMNS = "sensor TEXT NOT NULL, time TIMESTAMPTZ NOT NULL, seq BIGINT, x BIGINT"
TABLES = {"keyed": f"{COLUMNS}, PRIMARY KEY (sensor, time)", "plain": COLUMNS}
# The types that each type can become without changing the text of a small integer.
CONVERSIONS = {"BIGINT": ["DOUBLE PRECISION", "TEXT"], "DOUBLE PRECISION": ["BIGINT"], "TEXT": ["BIGINT"]}


class Cluster(launcher.Cluster):
    def request(self, path, body=None):
        """Returns the first response of any node that is neither a temporary failure nor marked as stale."""
        headers = {"Authorization": f"Bearer {(self.dir / '.overlay/cluster.key').read_text().strip()}"}
        bodies = []

        def attempt():
            try:
                request = urllib.request.Request(f"http://{self.state(random.choice('ABC'))}{path}", body, headers)
                with urllib.request.urlopen(request, timeout=30) as response:
                    if "overlay-stale" not in response.headers:
                        bodies.append(response.read())
            except urllib.error.HTTPError as response:
                assert response.code == 503, response.read()
            except (OSError, ValueError, http.client.HTTPException):
                pass
            return bodies

        launcher.wait_until(attempt, seconds=90)
        return bodies[0]

    def query(self, sql):
        path = "/api/v1/query?" + urllib.parse.urlencode({"sql": sql, "format": "arrow"})
        return pyarrow.ipc.open_stream(self.request(path)).read_all()

    @contextlib.contextmanager
    def killing_leader(self, delay_s):
        """Kills the Leader `delay_s` after the block begins, and restarts it after the block."""
        leader = self.query("SELECT id FROM system.nodes WHERE is_leader")["id"][0].as_py()
        timer = threading.Timer(delay_s, os.kill, [int(self.state(leader, "pid")), signal.SIGKILL])
        timer.start()
        yield
        timer.join()
        self.run("restart", leader)


class Sensor:
    """Writes the numbers from 1 to the table `keyed`, each until it is acknowledged. No statement selects them."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.acknowledged = 0
        self.is_stopped = threading.Event()

    def write(self):
        while not self.is_stopped.wait(0.02):
            seq = self.acknowledged + 1
            self.cluster.request("/write?precision=s", f"keyed,sensor=live seq={seq}i {START_S + seq}".encode())
            self.acknowledged = seq

    def check(self):
        acknowledged = self.acknowledged
        sql = "SELECT count(*) n, count(DISTINCT seq) d, coalesce(max(seq), 0) m FROM keyed WHERE sensor = 'live'"
        [rows, distinct, last] = self.cluster.query(sql).to_pylist()[0].values()
        assert rows == distinct == last >= acknowledged


@dataclasses.dataclass
class Change:
    version: int
    before: list
    after: list


class Table:
    """One table in both systems. Each method that takes no argument is a step."""

    def __init__(self, name, cluster, model, rng):
        self.name = name
        self.cluster = cluster
        self.model = model
        self.rng = rng
        # The types of the columns that steps add, rename, convert and drop.
        self.extra = {}
        self.new_names = (f"c{number}" for number in itertools.count())
        # The changes that can be undone.
        self.changes = []
        self.undone = collections.Counter()
        self.execute(f"CREATE TABLE {name} ({TABLES[name]})")

    def rows(self):
        return self.model.execute(f"SELECT * FROM {self.name}").fetchall()

    def check(self):
        def normalize(rows):
            plain = lambda value: value.timestamp() if isinstance(value, datetime.datetime) else value
            return sorted(repr([*map(plain, row)]) for row in rows)

        actual = self.cluster.query(f"SELECT * FROM {self.name} WHERE sensor <> 'live'")
        assert actual.column_names == ["sensor", "time", "seq", "x", *self.extra]
        assert normalize(row.values() for row in actual.to_pylist()) == normalize(self.rows())

    def execute(self, sql, model_suffix=""):
        """Runs a statement in both systems, compares their row counts, and returns the new version."""
        print(sql)
        rows, version = self.cluster.run("sql", "--format", "csv", sql).splitlines()[1].split(",")
        expected = self.model.execute(sql + model_suffix).rowcount
        assert expected < 0 or int(rows) == expected
        return int(version)

    def change_rows(self, sql, model_suffix=""):
        before = self.rows()
        version = self.execute(sql, model_suffix)
        if collections.Counter(before) != collections.Counter(self.rows()):
            self.changes.append(Change(version, before, self.rows()))

    def time(self):
        return datetime.datetime.fromtimestamp(START_S + 3600 * self.rng.randrange(HOURS), datetime.timezone.utc)

    def value(self, column):
        number = self.rng.randrange(-3, 10)
        return "NULL" if number < -1 else f"'{number}'" if self.extra.get(column) == "TEXT" else str(number)

    def condition(self):
        rng = self.rng
        terms = [f"sensor = '{rng.choice('abcd')}'", f"time >= '{self.time()}'", f"time < '{self.time()}'", "x IS NULL"]
        terms += [f"x % 3 = {rng.randrange(3)}", f"x > (SELECT avg(x) FROM {self.name})"]
        return f"sensor <> 'live' AND ({rng.choice([' AND ', ' OR ']).join(rng.sample(terms, rng.randint(1, 2)))})"

    def upsert(self, columns):
        """Returns the clause that gives PostgreSQL's INSERT the meaning of Overlay's."""
        assignments = ", ".join(f"{column} = excluded.{column}" for column in columns)
        return f" ON CONFLICT (sensor, time) DO UPDATE SET {assignments}" if self.name == "keyed" else ""

    def insert(self):
        columns = ["x", *self.rng.sample([*self.extra], self.rng.randint(0, len(self.extra)))]
        keys = sorted({(self.rng.choice("abcd"), self.time()) for _ in range(self.rng.randint(1, 12))})
        rows = ", ".join(f"('{sensor}', '{time}', {', '.join(map(self.value, columns))})" for sensor, time in keys)
        self.change_rows(f"INSERT INTO {self.name} (sensor, time, {', '.join(columns)}) VALUES {rows}", self.upsert(columns))

    def insert_select(self):
        source, target = self.rng.sample("abcd", 2)
        query = f"SELECT '{target}', time, x + 1 FROM keyed WHERE sensor = '{source}'"
        self.change_rows(f"INSERT INTO {self.name} (sensor, time, x) {query}", self.upsert(["x"]))

    def update(self):
        column = self.rng.choice(["x", "x", *self.extra])
        value = "x + 1" if column == "x" else self.value(column)
        self.change_rows(f"UPDATE {self.name} SET {column} = {value} WHERE {self.condition()}")

    def delete(self):
        self.change_rows(f"DELETE FROM {self.name} WHERE {self.condition()}")

    def write_point(self):
        """Writes a row that the next step finds in the log, or corrects a stored one."""
        sensor, time, x = self.rng.choice("abcd"), self.time(), self.rng.randrange(10)
        line = f"keyed,sensor={sensor} x={x}i {time.timestamp():.0f}"
        print(line)
        self.cluster.request("/write?precision=s", line.encode())
        self.model.execute("INSERT INTO keyed (sensor, time, x) VALUES (%s, %s, %s)" + self.upsert(["x"]), [sensor, time, x])

    def alter(self):
        """Changes a column, and sometimes undoes that."""
        new = next(self.new_names)
        old = self.rng.choice([*self.extra] + [None] * (3 - len(self.extra)))
        kind = self.rng.choice(["rename", "drop", "convert"]) if old else "add"
        new_type = self.rng.choice(CONVERSIONS[self.extra[old]] if old else [*CONVERSIONS])
        action, extra = {
            "add": (f"ADD COLUMN {new} {new_type}", self.extra | {new: new_type}),
            "rename": (f"RENAME COLUMN {old} TO {new}", {new if name == old else name: it for name, it in self.extra.items()}),
            "drop": (f"DROP COLUMN {old}", {name: it for name, it in self.extra.items() if name != old}),
            "convert": (f"ALTER COLUMN {old} TYPE {new_type} USING CAST({old} AS {new_type})", self.extra | {old: new_type}),
        }[kind]
        is_undone = self.rng.random() < 0.4
        with self.model.transaction(force_rollback=is_undone):
            version = self.execute(f"ALTER TABLE {self.name} {action}")
        if is_undone:
            print(self.cluster.run("table", "undo", self.name, str(version)))
            self.undone["alter"] += 1
        else:
            self.extra = extra
            self.changes.clear()

    def purge(self):
        """Erases the history. That also keeps a long run fast, because every step leaves a file in it."""
        print(self.cluster.run("table", "purge", self.name))
        self.changes.clear()

    def undo(self):
        """Undoes one of the last changes, which Overlay must refuse exactly if `reverted` does."""
        if not self.changes:
            return self.insert()
        change = self.changes.pop(-self.rng.randint(1, min(4, len(self.changes))))
        current = self.rows()
        expected = reverted(change, current, has_key=self.name == "keyed")
        command = ["table", "undo", self.name, str(change.version)]
        print(*command)
        self.undone["refused" if expected is None else "rows"] += 1
        if expected is None:
            return self.cluster.run(*command, code=1, message="cannot undo")
        version = int(re.search(r"version (\d+) has", self.cluster.run(*command))[1])
        self.changes.append(Change(version, current, expected))
        self.model.execute(f"DELETE FROM {self.name}")
        with self.model.cursor().copy(f"COPY {self.name} FROM STDIN") as copy:
            for row in expected:
                copy.write_row(row)


def reverted(change, current, has_key):
    """Returns the rows without the effect of `change`, or `None` if later changes overlap it or have reverted it."""
    if not has_key:
        before, after, rows = map(collections.Counter, [change.before, change.after, current])
        return [*(rows - (after - before) + (before - after)).elements()] if after - before <= rows else None
    before, after, rows = ({row[:2]: row for row in rows} for rows in [change.before, change.after, current])
    touched = [key for key in before | after if before.get(key) != after.get(key)]
    remaining = [key for key in touched if rows.get(key) != before.get(key)]
    if not remaining or any(rows.get(key) != after.get(key) for key in remaining):
        return None
    return [row for row in (rows | {key: before.get(key) for key in remaining}).values() if row]


def test_tables_equal_the_model_after_every_step():
    print(f"OVERLAY_SEED={SEED}")
    rng = random.Random(SEED)
    kill_delays_s = {step: rng.uniform(0, 0.15) for step in rng.sample(range(STEPS), KILLS)}
    config = launcher.linked_config("ABC", replicas=2, faults=True)
    with Cluster(config, timeout=120) as cluster, temporary_postgresql() as model, ThreadPoolExecutor() as threads:
        tables = [Table(name, cluster, model, rng) for name in TABLES]
        weights = {Table.insert: 5, Table.insert_select: 1, Table.update: 5, Table.delete: 2, Table.alter: 2, Table.undo: 4}
        weights[Table.purge] = 0.3
        sensor = Sensor(cluster)
        writer = threads.submit(sensor.write)
        try:
            for step in range(STEPS):
                table = rng.choice(tables)
                [method] = rng.choices([*weights], [*weights.values()])
                print(f"step {step}{', with a kill' if step in kill_delays_s else ''}:", end=" ")
                if table.name == "keyed" and rng.random() < 0.3:
                    table.write_point()
                with cluster.killing_leader(kill_delays_s[step]) if step in kill_delays_s else contextlib.nullcontext():
                    method(table)
                table.check()
                sensor.check()
        finally:
            sensor.is_stopped.set()
        writer.result()
        for table in tables:
            table.check()
            print(f"{table.name}: undos {dict(table.undone)}")
        print(f"{STEPS} steps, {KILLS} kills, {sensor.acknowledged} live rows")
        assert sensor.acknowledged > 0
