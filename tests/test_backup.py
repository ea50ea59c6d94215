"""Tests backup, restore and retention with real processes, against the rows that were imported.

The retention test is idle for most of its 90 s, because nodes delete a file 70 s after its partition was dropped. The
backup test also uses the prefix in S3_URL, if it is set. The header of `test_delta_export.py` shows how to run a server.
"""

import functools
import json
import os
import re
import signal
import tempfile
import threading
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import datetime, timedelta, timezone
from pathlib import Path

import launcher
import pytest

pytestmark = pytest.mark.step("backup")

TIMEOUT_S = 180
NOON = datetime.now(timezone.utc).replace(hour=12, minute=0, second=0, microsecond=0)

wait_until = functools.partial(launcher.wait_until, seconds=TIMEOUT_S, interval=0.2)


@pytest.fixture
def root():
    # The paths of `tmp_path` are too long for Unix sockets.
    with tempfile.TemporaryDirectory() as directory:
        yield Path(directory)


class Cluster(launcher.Cluster):
    """Fully linked nodes of one team, in a directory of their own. The first is the Leader."""

    def __init__(self, directory, nodes, team="green", **settings):
        defaults = {"replicas": min(2, len(nodes)), "faults": True, "membership": {"down_after_ms": 3000}}
        super().__init__(launcher.linked_config(nodes, team, **defaults | settings), directory=directory, timeout=TIMEOUT_S)

    def load(self, table, rows, *flags, header="at,id", **expected):
        lines = [header, *(",".join(map(str, row)) for row in rows)]
        (self.dir / f"{table}.csv").write_text("\n".join(lines) + "\n")
        self.run("import", f"{table}.csv", "--table", table, *flags, **expected)

    def rows(self, table, columns="*"):
        return sorted(self.run("sql", f'SELECT {columns} FROM "{table}"', "--format", "csv").splitlines()[1:])

    def ids(self, table):
        return sorted(map(int, self.rows(table, "id")))

    def entries(self):
        return {entry["name"]: entry for entry in json.loads(self.run("table", "list", "--format", "json"))}

    def definitions(self):
        layout = lambda version: [version[key] for key in ("columns", "key", "granularity")]
        return {name: (d["tags"], d["retention_hours"], layout(d["versions"][-1])) for name, d in self.entries().items()}

    def partitions(self, table):
        return [partition["partition"] for partition in self.entries()[table]["versions"][-1]["partitions"]]

    def stored(self, kind="*"):
        """Returns the partition of each replica and upload on the disk of any node."""
        return [path.name for path in self.dir.glob(f".overlay/nodes/*/{kind}/????????-*")]


def days_ago(days):
    return NOON - timedelta(days=days)


def soon_expired():
    return datetime.now(timezone.utc) - timedelta(days=90, seconds=-10)


@contextmanager
def stalled_backup(cluster, backup, partition, **expected):
    """Runs the block after a backup has listed the tables, and before it downloads `partition`."""
    # The backup first looks for the partition's manifest, and opening a pipe blocks until it has a writer.
    pipe = backup / "partitions" / f"{partition}.json"
    pipe.parent.mkdir(parents=True)
    os.mkfifo(pipe)
    with cluster.start("backup", backup) as process:
        wait_until(lambda: any(pipe.parent.glob("*.parquet")) or process.poll() is not None)
        yield
        assert process.poll() is None, process.communicate()
        with open(pipe, "r+b", buffering=0):
            cluster.finish(process, **expected)


def back_up_during_appends_and_failover(cluster, backup):
    """Returns the versions of table `live` that the snapshot may have, as lists of ids."""
    versions, is_done = [], threading.Event()

    def append():
        # Each append is merged into three partitions, so a mix of two versions would have gaps.
        first = 3 * len(versions)
        cluster.load("live", [(days_ago(day), first + day) for day in range(3)], "--granularity", "day", "--key", "id")
        versions.append(list(range(first + 3)))

    def keep_appending():
        while not is_done.is_set():
            append()

    def wait_for_appends(count):
        target = len(versions) + count
        wait_until(lambda: len(versions) >= target or (writer.done() and writer.result()))

    with ThreadPoolExecutor() as threads:
        writer = threads.submit(keep_appending)
        try:
            wait_for_appends(2)
            acknowledged = len(versions)
            with stalled_backup(cluster, backup, cluster.partitions("events")[0]):
                wait_for_appends(2)
                cluster.run("kill", "A")
            wait_for_appends(1)
        finally:
            is_done.set()
        writer.result()
    return versions[acknowledged - 1 :]


def flip_bit(content, offset):
    return content[:offset] + bytes([content[offset] ^ 1]) + content[offset + 1 :]


def check_detects_corruption(empty, backup, partition):
    for name in f"partitions/{partition}.parquet", f"partitions/{partition}.json", "snapshots/00000001.json":
        intact = (backup / name).read_bytes()
        for damaged in flip_bit(intact, len(intact) // 2), intact[: len(intact) // 2]:
            (backup / name).write_bytes(damaged)
            empty.run("restore", backup, "--snapshot", "1", code=1, message=name)
        if name.startswith("partitions"):
            (backup / name).unlink()
            empty.run("restore", backup, code=1, message=f"{name}: it is missing")
        (backup / name).write_bytes(intact)
    assert not empty.entries() and not empty.stored()


def generate_dataset(files):
    """Returns the configuration of a dataset with two days of 2020."""
    return launcher.generate_dataset(files, days=2, sites=3) | {"name": "airnow"}


def test_backup(root):
    backup, dataset = root / "backup", generate_dataset(root / "airnow")
    events = [(days_ago(5), 0), (days_ago(5), 0), (days_ago(4), 1)]
    with Cluster(root / "source", "ABC", dataset=dataset) as source:
        source.load("events", events, "--granularity", "day", "--tag", "raw")
        source.load("events", [(days_ago(3), 2, "new")], "--team", "green", header="at,id,added")
        source.load("names", [(1, "north"), (2, "south")], header="id,name")
        source.load("emptied", [(days_ago(100), 0)])
        for table in "events", "emptied":
            source.run("table", "retain", table, "90d")
        source.run("table", "retain", "names", "90d", code=2, message="no time column")
        expected = {table: source.rows(table) for table in ("observations", "events", "names", "emptied")}
        assert expected["observations"] and len(expected["events"]) == 4 and not expected["emptied"]

        versions = back_up_during_appends_and_failover(source, backup)
        definitions, [partition] = source.definitions(), source.partitions("names")
        source.run("backup", backup, message="snapshot 2")
        source.run("backup", backup, message="copied 0 partitions")
        file = backup / "partitions" / f"{partition}.parquet"
        file.write_bytes(flip_bit(file.read_bytes(), 10))
        source.run("backup", backup, "--verify", message="copied 1 partition,")
        source.load("names", [(3, "east")], header="id,name")
        source.run("restore", backup, message="kept names, which has changed since the backup")
    source.run("restore", backup, "--dry-run", message="snapshot 4 is intact")

    def check_restored(cluster, replicas):
        assert cluster.definitions() == definitions
        assert cluster.ids("live") in versions
        # The table still knows which files it has.
        cluster.load("events", events)
        assert {table: cluster.rows(table) for table in expected} == expected
        assert all(cluster.stored("copies").count(id) >= replicas for id in cluster.partitions("live"))

    with Cluster(root / "one", "A") as one:
        check_detects_corruption(one, backup, partition)
        for _ in range(2):
            one.run("restore", backup, "--snapshot", "1")
        check_restored(one, replicas=1)
        if s3 := os.environ.get("S3_URL"):
            backup = f"{s3}/{root.name}"
            one.run("backup", backup)
            one.run("backup", backup, message="copied 0 partitions")

    with Cluster(root / "six", "ABCDEF", team="pink") as six:
        # This note appears between the two writes of table `events`. Leaving the block kills the process.
        with six.start("restore", backup, "--snapshot", "1") as interrupted:
            assert any("team green" in line for line in interrupted.stderr)
        six.run("restore", backup, "--snapshot", "1")
        check_restored(six, replicas=2)


def test_hidden_table(root):
    """Adds a dataset to the configuration under the name of an imported table."""
    cluster, backup = Cluster(root / "hidden", "A"), root / "hidden_backup"
    with cluster:
        cluster.load("air", [(days_ago(100), 7)])
    file, dataset = cluster.dir / "overlay.json", generate_dataset(root / "air") | {"table": "air"}
    file.write_text(json.dumps(json.loads(file.read_text()) | {"dataset": dataset}))
    with cluster:
        for command in ["backup", backup], ["restore", backup, "--dry-run"]:
            cluster.run(*command, code=3, message="not in the snapshot: the configured table air")
        for command in ["retain", "air", "90d"], ["export", "air", "-o", "out"]:
            cluster.run("table", *command, code=2, message="overlay table rename air")
        cluster.run("table", "rename", "air", "imported")
        assert cluster.ids("imported") == [7]
        cluster.run("backup", backup, message=f"2 tables, {len(cluster.rows('air')) + 1} rows")


def send(cluster, token, lines, database=""):
    """Writes line protocol with times in seconds, and returns the HTTP status."""
    url = f"http://{cluster.state()}/write?precision=s&db={database}"
    try:
        with urllib.request.urlopen(urllib.request.Request(url, lines.encode(), {"Authorization": f"Token {token}"})) as response:
            return response.status
    except urllib.error.HTTPError as error:
        return error.code


def create_token(cluster, name):
    return cluster.run("cluster", "token", "create", "--role", "append", "--name", name)


def test_merges_later_readings_and_restores_tokens(root):
    backup, day = root / "backup", 1767225600
    with Cluster(root / "lost", "A") as lost:
        old, leaked = (create_token(lost, name) for name in ("garden", "leaked"))
        assert send(lost, old, f"air,sensor=a pm=1.5,rh=40.5 {day}\nair,sensor=b pm=2.5,rh=50.5 {day}\ntyped v=1.5 {day}\nwind v=2.5 {day}") == 204
        lost.run("table", "declare", "air", "--site", "sensor", "--value", "pm=PM2.5:UG/M3")
        lost.run("backup", backup)
        lost.run("cluster", "token", "revoke", "leaked")
        lost.run("backup", backup)

    with Cluster(root / "new", "A") as new:
        restore = functools.partial(new.run, "restore", backup, "--snapshot", "1")
        token = create_token(new, "garden")
        lines = f'air,sensor=a co=7.5,pm=3.5 {day}\nair,room=x,sensor=c pm=4.5 {day}\ntyped v="text" {day}'
        assert send(new, token, lines) == 204
        assert send(new, old, f"air,sensor=a pm=0.5 {day + 1}") == 401

        is_done, times = threading.Event(), []

        def keep_sending():
            while not is_done.is_set():
                assert send(new, token, f"air,sensor=busy pm=5.5 {day + len(times)}") == 204
                times.append(len(times))

        with ThreadPoolExecutor() as threads:
            sender = threads.submit(keep_sending)
            try:
                errors = restore(code=1, message="restored the append token garden as garden-")
            finally:
                is_done.set()
            sender.result()
        assert [send(new, secret, f"air,sensor=d pm=6.5 {day}") for secret in (old, leaked)] == [204, 401]
        expected = ["a,,3.5,40.5,7.5", "b,,2.5,50.5,", *["busy,,5.5,,"] * len(times), "c,x,4.5,,", "d,,6.5,,"]
        assert new.rows("air", "sensor, room, pm, rh, co") == expected

        # The table that cannot be merged has held up neither the tokens nor the tables before and after it.
        assert "could not restore 1 table: typed" in errors and new.rows("wind", "v") == ["2.5"]
        assert [new.rows(table, "v") for table in ("typed", re.search(r"loaded as (\w+)", errors)[1])] == [["text"], ["1.5"]]
        new.run("table", "rename", "typed", "other")
        restore(message="restored typed")
        assert new.rows("typed", "v") == ["1.5"]
        assert sorted(new.entries()) == ["air", "other", "typed", "wind"] and "--site sensor" in new.run("table", "declare", "air")

        new.run("sql", "DELETE FROM air WHERE sensor = 'b'")
        new.run("cluster", "token", "revoke", re.search(r"garden-\w+", new.run("cluster", "token", "list"))[0])
        restore(message="the append token garden stays revoked")
        assert "b" not in new.rows("air", "sensor")


def test_merges_lines_as_the_lost_table_would_have_stored_them(root):
    backup, day = root / "backup", 1767225600
    with Cluster(root / "lost", "A") as lost:
        token = create_token(lost, "old")
        assert send(lost, token, f'one v=1i {day}\ntwo v=1i {day}\nroles,a=tag b="field" {day}', "raw") == 204
        lost.run("backup", backup)

    with Cluster(root / "new", "A") as new:
        token = create_token(new, "new")
        assert send(new, token, f"one v=2i {day}\ntwo v=2i {day}", "means") == 204
        assert send(new, token, f'two v=3i {day}\nroles,b=tag a="field" {day}', "raw") == 204
        new.run("restore", backup)
        assert send(new, token, f"one v=4i {day + 1}", "raw") == 204
        assert new.rows("one", "v, _database") == ["1,", "2,means", "4,"]
        assert new.rows("two", "v, _database") == ["2,means", "3,"]
        assert new.rows("roles", 'a, b, "a::field", "b::tag"') == [",,field,tag", "tag,field,,"]


def test_merge_changes_no_value_and_replaces_no_other_row(root):
    backup, day = root / "backup", 1767225600
    with Cluster(root / "lost", "A") as lost:
        # With this many rows, the import makes the constant column a tag, although it is not in the key.
        rows = [(f"2026-01-01T00:{minute:02}:00Z", 7, "hall", minute) for minute in range(40)]
        for table in "moved", "same":
            lost.load(table, rows, "--key", "id", header="time,id,room,v")
        lost.load("days", [("2026-01-01", 7, 1.5)], "--key", "id", header="day,id,pm25")
        lost.run("table", "declare", "days", "--site", "id", "--value", "pm25")
        assert send(lost, create_token(lost, "old"), f"switch v=0.5 {day}") == 204
        lost.run("backup", backup)

    with Cluster(root / "new", "A") as new:
        lines = f"moved,id=7,room=attic v=99 {day}\nsame,id=7,room=hall v=99 {day}\ndays,id=7 pm25=2 {day + 1}\nswitch v=true {day + 1}"
        assert send(new, create_token(new, "new"), lines) == 204
        new.run("restore", backup, code=1, message="could not restore 3 tables: days, moved, switch")
        assert sorted(map(int, new.rows("same", "v"))) == [*range(1, 40), 99]


def test_repairs_a_corrupt_file(root):
    cluster, backup = Cluster(root / "single", "A"), root / "backup"

    def corrupt(partition):
        wait_until(lambda: not cluster.stored("uploads"))
        [file] = cluster.dir.glob(f".overlay/nodes/*/copies/{partition}/*.parquet")
        file.write_bytes(flip_bit(file.read_bytes(), 10))

    with cluster:
        cluster.load("events", [(days_ago(day), day) for day in (1, 2, 3)], "--granularity", "day")
        cluster.run("backup", backup)
        first, second, _ = cluster.partitions("events")
        # The node has these rows in memory, and has not noticed the damage.
        corrupt(first)
        cluster.run("backup", backup, message="3 rows; copied 0 partitions")
        cluster.run("restore", backup, "--repair", message="repaired 1 partition")
        corrupt(second)
    with cluster:
        cluster.run("sql", "SELECT sum(id) FROM events", code=1, message="--repair")
        wait_until(lambda: "--repair" in cluster.call("doctor").stdout)
        cluster.run("restore", backup, "--repair", message="repaired 1 partition")
        assert cluster.ids("events") == [1, 2, 3]


def test_backs_up_a_table_with_a_gap(root):
    cluster, backup = Cluster(root / "single", "A"), root / "backup"
    now = int(NOON.timestamp())
    with cluster:
        token = create_token(cluster, "sensor")
        for number in 1, 2:
            assert send(cluster, token, f"air id={number}i {now + number}") == 204
        os.kill(int(cluster.state(name="pid")), signal.SIGKILL)
    [segment] = cluster.dir.glob(".overlay/nodes/*/wal/*/*.log")
    segment.write_bytes(flip_bit(segment.read_bytes(), 100))
    with cluster:
        errors = cluster.run("sql", "SELECT id FROM air", code=1, message="--abandon-log")
        assert "--allow-partial" in errors and "--repair" not in errors
        cluster.run("sql", "SELECT id FROM air", "--allow-partial", code=3, message='missing: table "air" may lack rows')
        errors = cluster.run("backup", backup, code=3, message="1 table, 1 row")
        assert "--abandon-log" in errors and "retrying" not in errors
        cluster.run("restore", backup, "--table", "air", "--as", "copy", code=3, message="may lack rows")
        cluster.run("sql", "SELECT id FROM copy", code=1, message="may lack rows on ")
        cluster.run("table", "resolve", "copy", "--abandon-log")
        assert cluster.ids("copy") == [2]


def check_isolated_node(root):
    """Leaves one of three nodes, which lacks most partitions of one table."""
    with Cluster(root / "isolated", "ABC", replicas=1, write_mode="available") as cluster:
        cluster.load("lost", [(days_ago(day), day) for day in range(20)], "--granularity", "day")
        cluster.load("readings", [(days_ago(100), 100)], "--granularity", "day")
        cluster.run("table", "retain", "readings", "90d")
        wait_until(lambda: not cluster.stored("uploads"))
        for node in "BC":
            cluster.run("kill", node)
        cluster.load("readings", [(days_ago(1), 1), (days_ago(100), 100)], code=3, message="rejected 1 expired row")
        cluster.load("readings", [(soon_expired(), 90)])
        backup = root / "isolated_backup"
        cluster.run("backup", backup, code=3, message="2 tables, ")
        for omission in "a part of table lost", "unreachable members have (2 of 3)":
            cluster.run("restore", backup, "--dry-run", code=3, message=omission)
        # The retries of the backup have outlasted several checks for expiry, which needs a majority.
        assert cluster.ids("readings") == [1, 90]
        cluster.run("restart", "B")
        wait_until(lambda: len(cluster.partitions("readings")) == 1)
    with Cluster(root / "restored", "A") as cluster:
        for _ in range(2):
            cluster.run("restore", backup, code=3, message="dropped 1 expired row of readings")


def check_retention(root):
    dataset = generate_dataset(root / "airnow")
    with Cluster(root / "cluster", "ABC", replicas="all", dataset=dataset) as cluster:
        wait_until(lambda: len(cluster.stored()) == 6)
        cluster.run("table", "retain", "observations", "90d")
        cluster.load("kept", [(days_ago(1), 0)], "--granularity", "day")
        for period in "0d", "3m", "90":
            cluster.run("table", "retain", "kept", period, code=2, message="invalid retention period")
        for period in "90d", "off":
            cluster.run("table", "retain", "kept", period)
        cluster.load("kept", [(days_ago(200), 1)])
        # A date lasts until the end of its day, and the file of an emptied table can be imported again.
        hours_since_midnight = 60 + (datetime.now(timezone.utc) - NOON) // timedelta(hours=1)
        for hours, ids in (1, []), (hours_since_midnight - 12, [0]):
            cluster.load("dates", [(days_ago(2).date(), 0)])
            for period in f"{hours}h", "off":
                cluster.run("table", "retain", "dates", period)
            assert cluster.ids("dates") == ids
        cluster.run("table", "remove", "dates")
        # The limit falls between two rows of one partition.
        march, november = (datetime(2020, month, 1, tzinfo=timezone.utc) for month in (3, 11))
        cluster.load("yearly", [(march, 0), (november, 1)], "--granularity", "year")
        cluster.run("table", "retain", "yearly", f"{(NOON - march).days - 100}d")

        cluster.load("readings", [(days_ago(day), day) for day in (88, 92, 100)], "--granularity", "day")
        cluster.load("readings", [(days_ago(1), 1)])
        oldest = cluster.partitions("readings")[0]
        assert cluster.stored("copies").count(oldest) == 3
        # A backup must also survive the deletion of a partition that it has listed.
        with stalled_backup(cluster, root / "backup", oldest, message="retrying"):
            cluster.run("table", "retain", "readings", "90d", message="had 4 rows and now has 2")
            assert (cluster.ids("readings"), cluster.ids("readings@1")) == ([1, 88], [88, 92, 100])
            cluster.load("readings", [(soon_expired(), 90)])
            wait_until(lambda: len(cluster.partitions("readings")) == 2)
            for table in "dates", *cluster.entries():
                cluster.run("table", "purge", table)
            remaining = [id for table in cluster.entries() for id in cluster.partitions(table)]
            wait_until(lambda: sorted(cluster.stored()) == sorted(3 * remaining))
        cluster.run("restore", root / "backup", "--dry-run", message="4 tables, 5 rows")

    # The period survives a restart, a rename and a failover.
    with cluster:
        cluster.run("table", "rename", "readings", "renamed")
        cluster.run("table", "show", "renamed", message="retention: 90d")
        cluster.run("kill", "A")
        cluster.load("renamed", [(soon_expired(), 90)])
        wait_until(lambda: len(cluster.partitions("renamed")) == 2)
        assert [cluster.ids(table) for table in ("renamed", "kept", "yearly")] == [[1, 88], [0, 1], [1]]
        assert not cluster.rows("observations") and list((root / "airnow").rglob("*.csv"))


def test_retention(root):
    with ThreadPoolExecutor() as threads:
        list(threads.map(lambda check: check(root), [check_retention, check_isolated_node]))
