"""Tests scheduled backups, and that neither a new node nor a failing disk yields a backup that only seems complete."""

import contextlib
import http.client
import json
import os
import resource
import shutil
import signal
import subprocess
import time

import launcher
import pytest

pytestmark = pytest.mark.step("operations")

NOW_S = int(time.time())


class Node(launcher.Cluster):
    def __init__(self):
        super().__init__(launcher.linked_config("A", replicas=1))

    def http(self, method, path, body=None):
        key = {"overlay-key": (self.dir / ".overlay/cluster.key").read_text().strip()}
        with contextlib.closing(http.client.HTTPConnection(self.state(), timeout=60)) as connection:
            connection.request(method, path, body, key)
            response = connection.getresponse()
            return response.status, response.read()

    def send(self, *ages_s):
        lines = "\n".join(f"air,sensor=park age={age_s}i {NOW_S - age_s}" for age_s in ages_s)
        assert self.http("POST", "/write?precision=s", lines)[0] == 204

    def ages(self):
        return sorted(map(int, self.run("sql", "SELECT age FROM air", "--format", "csv").split()[1:]))

    def get(self, route):
        return json.loads(self.http("GET", f"/api/v1/{route}")[1])

    def back_up_now(self):
        assert self.http("POST", "/api/v1/back-up")[0] == 200
        launcher.wait_until(lambda: self.get("backups")["state"] != "pending", seconds=90)
        return self.get("backups")

    def wait_for_problem(self, is_expected):
        launcher.wait_until(lambda: ("backup" in self.get("health").get("problems", [])) == is_expected)


def snapshots(backup):
    return sorted(int(file.stem) for file in backup.glob("snapshots/*.json"))


def corrupt(file):
    content = bytearray(file.read_bytes())
    content[10] ^= 1
    file.write_bytes(content)


def test_schedule_repairs_its_files_and_reports_a_missing_disk(tmp_path):
    stick = tmp_path / "stick"
    with Node() as node:
        node.send(1)
        assert node.get("backups") is None
        node.run("backup", "/media/overlay-no-such-disk/backups", "--every", "1d", code=2, message="no disk is mounted")
        node.run("backup", stick, "--every", "3599s", code=2, message="from 1 hour")
        node.run("backup", stick, "--every", "1d", "--keep", "1", message="snapshot 1 has 1 table, 1 row")
        corrupt(*stick.glob("partitions/*.parquet"))
        assert node.back_up_now()["state"] == "ok"
        node.run("restore", stick, "--dry-run", message="snapshot 2 is intact")

        # Unmounting a disk leaves an empty directory.
        stick.rename(tmp_path / "unplugged")
        stick.mkdir()
        assert node.back_up_now()["state"] == "failing" and not list(stick.iterdir())
        node.wait_for_problem(True)
        (tmp_path / "unplugged").replace(stick)
        assert node.back_up_now()["state"] == "ok" and len(snapshots(stick)) == 1
        node.wait_for_problem(False)


def test_a_new_node_adds_snapshots_only_after_a_restore(tmp_path):
    backup, empty = tmp_path / "backup", tmp_path / "empty"
    with Node() as lost:
        lost.send(100)
        lost.run("backup", backup, "--every", "1d")
    with Node() as new:
        new.run("backup", empty)
        new.run("restore", empty, code=1, message="has no tables")
        # Release 0.2.0 would have added this snapshot.
        shutil.copy(empty / "snapshots/00000001.json", backup / "snapshots/00000002.json")
        new.run("backup", backup, "--keep", "1", code=1, message="overlay restore")
        new.send(1, 200)
        new.run("backup", backup, "--keep", "1", code=1, message="overlay restore")
        new.run("restore", backup, message="restored snapshot 1")
        assert new.ages() == [1, 100, 200] and new.get("backups") is None
        new.send(2)
        new.run("backup", backup, "--keep", "1", message="4 rows")

        # Its owner can still erase rows.
        for command in "remove", "purge":
            new.run("table", command, "air")
        new.run("backup", backup, "--keep", "1")
        assert snapshots(backup) == [4] and not list(backup.glob("partitions/*"))


def test_a_lost_partition_stops_neither_backups_nor_pruning(tmp_path):
    node, backup = Node(), tmp_path / "backup"
    with node:
        node.send(400 * 86_400)
        node.run("table", "list")
    for file in node.dir.glob(".overlay/nodes/*/*/*/*.parquet"):
        corrupt(file)
    with node:
        node.send(1)
        node.run("backup", backup, "--every", "1d", "--keep", "1", code=3, message="lacks a part of table air: 1 row")
        node.send(0)
        job = node.back_up_now()
        assert (job["state"], job["is_partial"], len(snapshots(backup))) == ("ok", True, 1), job
        node.run("restore", backup, "--dry-run", code=3, message="2 rows")
        assert node.call("table", "export", "air", "-o", tmp_path / "delta", "--format", "delta").returncode != 0


def test_a_disk_that_takes_no_writes_yields_marked_copies_with_the_logged_rows(tmp_path):
    node, backup = Node(), tmp_path / "backup"
    # The node inherits this, so that writes beyond its size limit fail instead of killing it.
    node.call("up", "--detach", preexec_fn=lambda: signal.signal(signal.SIGXFSZ, signal.SIG_IGN)).check_returncode()
    pid = int(node.state(name="pid"))
    try:
        node.send(60)
        node.run("backup", backup)
        node.send(1, 2)
        resource.prlimit(pid, resource.RLIMIT_FSIZE, (0, 0))
        node.run("backup", backup, "--keep", "1", code=3, message="3 rows")
        for kind in "csv", "delta", "parquet":
            node.run("table", "export", "air", "-o", tmp_path / kind, "--format", kind, code=3)
    finally:
        os.kill(pid, signal.SIGKILL)
    assert snapshots(backup) == [1, 2]
    with Node() as new:
        new.run("restore", backup, code=3)
        assert new.ages() == [1, 2, 60]


def test_needs_no_hard_links(tmp_path):
    # This is how Linux responds on FAT.
    source = "#include <errno.h>\nint linkat() { errno = EPERM; return -1; }"
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", tmp_path / "fat.so"], input=source, text=True, check=True)
    with Node() as node:
        node.send(1)
        for command in ["backup", "stick"], ["table", "export", "air", "-o", "delta", "--format", "delta"]:
            node.run(*command, LD_PRELOAD=str(tmp_path / "fat.so"))
        node.run("restore", "stick", "--dry-run", message="1 row")
