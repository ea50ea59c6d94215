"""Runs the stored state of 0.2.0 through ten years of faults, without a command after the first day's settings.

The years consist of episodes, between which the clock jumps. Each has a fault, a recovery, and smoke at one of two sites. The model is
the list of the readings that were sent and acknowledged. EPISODES adds up to 150 random faults to the fixed ones, and SEED repeats a run.
"""

import atexit
import contextlib
import http.client
import json
import os
import random
import re
import shutil
import socket
import ssl
import subprocess
import sys
import threading
import time
from pathlib import Path

import launcher
import pytest

from .machine import DAY_S, Machine, run, write_old_certificates
from .test_objects import Receiver

pytestmark = pytest.mark.step("ten-years")

RELEASE = launcher.PROJECT / "tests/releases/0.2.0"
SECRETS = json.loads((RELEASE / "secrets.json").read_text())
#: The readings that tests/releases/write.py stored, by hour.
OLD_READINGS = {"park": [10, 99, 12], "home": [20, 21, 23, 24]}
OLD_START_S = 1_717_200_000
#: Ends after the expiry of the first authority.
DAYS = 3700
X509_V_FLAG_NO_CHECK_TIME = 0x200000
NETWORK_ERRORS = (OSError, http.client.HTTPException)


def test_ten_years(tmp_path):
    if os.geteuid() != 0 or not os.path.exists("/dev/loop-control"):
        pytest.skip("requires root and loop devices")
    # The namespaces take the mount and the node with them, however the test ends.
    command = ["unshare", "--mount-proc", "--pid", "--kill-child", sys.executable, "-Bum", __name__, tmp_path]
    subprocess.run(command, cwd=launcher.PROJECT / "tests", env=os.environ | {"BIN_DIR": str(launcher.PROGRAM.parent)}, check=True)


class Town:
    """The node as its sensors and its owner see it, and a model of its expected data."""

    def __init__(self, directory, generator):
        self.dir = directory
        self.random = generator
        self.machine = Machine(directory, [launcher.PROGRAM, "node", "--id", "A", "--log-to-stderr"], {"OVERLAY_MEMORY": "1GiB", "NO_COLOR": "1"})
        self.state = self.machine.card / "state"
        self.receiver = Receiver(atexit.register)
        self.offset_s = 0
        self.token = ""
        self.sent = {(site, OLD_START_S + 3600 * hour): value for site, values in OLD_READINGS.items() for hour, value in enumerate(values)}
        self.acknowledged = set(self.sent)
        self.lost = set()
        self.damaged_files = 0
        #: The subjects of the earlier losses, which every start reports again.
        self.known_losses = set()
        self.may_lose_rows = False
        self.is_page_required = True

    def install(self):
        """Starts the new program on the old state, and sets the destinations of messages and backups."""
        shutil.copytree(RELEASE / "state", self.state)
        write_old_certificates(self.state)
        shutil.copy(self.state / "tls/ca.crt", self.dir / "old.crt")
        # As after `init`, the ports stay the same. They are part of the directory's name.
        with socket.create_server(("127.0.0.1", 0)) as main, socket.create_server(("127.0.0.1", 0)) as devices:
            self.port = main.getsockname()[1]
            self.device_port = devices.getsockname()[1]
        (self.state / "nodes/A").rename(self.state / f"nodes/A@{self.port}")
        config = json.loads((RELEASE / "overlay.json").read_text()) | {"tls": True}
        del config["history_hours"]
        config["processes"]["A"] |= {"port": self.port, "device_address": f"127.0.0.1:{self.device_port}"}
        owner = launcher.Cluster(config, directory=self.machine.card)
        self.machine.sync()
        self.boot()
        shutil.copy(self.state / "tls/ca.crt", self.dir / "new.crt")
        self.token = owner.run("cluster", "token", "create", "--role", "admin", "--name", "owner")
        owner.run("notify", "set", "--webhook", self.receiver.url)
        owner.run("alert", "add", "smoke", "--table", "air", "--aqi", "101", "--every", "1s", "--webhook", self.receiver.url)
        (self.dir / "backups").mkdir()
        owner.run("backup", self.dir / "backups", "--every", "1d", "--keep", "3")

    def now(self):
        return int(time.time() + self.offset_s)

    def wait(self, description, condition):
        def holds():
            assert self.machine.process.poll() is None, "the node has exited"
            with contextlib.suppress(*NETWORK_ERRORS):
                return condition()

        print(f"  {time.strftime('%T')} waiting for {description}")
        launcher.wait_until(holds, seconds=180, interval=0.1)

    def boot(self, clock=None):
        self.machine.boot(clock or self.now())
        self.wait("a stored reading", self.send_one)

    def connect(self):
        """Connects as a client that trusts only the first day's authority. `check_certificate` checks the dates."""
        context = ssl.create_default_context(cafile=self.dir / "old.crt")
        context.verify_flags |= X509_V_FLAG_NO_CHECK_TIME
        return contextlib.closing(http.client.HTTPSConnection("127.0.0.1", self.port, timeout=60, context=context))

    def request(self, path, body=None):
        with self.connect() as connection:
            connection.request("POST" if body else "GET", f"/api/v1/{path}", body, {"authorization": f"Bearer {self.token}"})
            response = connection.getresponse()
            return response.status, response.read().decode()

    def send(self, site, times, level):
        """Sends readings near `level`, and returns whether they were acknowledged. A repeated time has its earlier value."""
        lines = [f"air pm25={self.sent.setdefault((site, at), level + self.random.randrange(16) / 8)} {at}" for at in times]
        connection = http.client.HTTPConnection("127.0.0.1", self.device_port, timeout=60)
        with contextlib.closing(connection), contextlib.suppress(*NETWORK_ERRORS):
            connection.request("POST", f"/write?precision=s&p={SECRETS[site]}", "\n".join(lines))
            if connection.getresponse().status == 204:
                self.acknowledged.update((site, at) for at in times)
                return True
        return False

    def send_one(self):
        """Sends a late reading, which does not affect the present index."""
        return self.send("park", [self.now() - self.random.randrange(13 * 3600, 20 * 3600)], 4)

    def select(self, condition):
        """Returns the keys of the rows, and whether the result claims to be complete. Every value must be one that was sent."""
        sql = f"SELECT sensor, extract(epoch FROM time)::bigint AS at, pm25 FROM air WHERE {condition}"
        status, text = self.request("query?format=jsonl&allow_partial=true", sql)
        assert status == 200, text
        *rows, footer = map(json.loads, text.splitlines())
        found = {(row["sensor"], row["at"]): row["pm25"] for row in rows}
        assert len(found) == len(rows) and found.items() <= self.sent.items(), found.items() - self.sent.items()
        return set(found), not footer["coverage"]["gaps"]

    def expect_report(self, kind):
        def is_reported():
            problems = [problem for body in self.receiver.accepted for problem in body.get("problems", [])]
            subjects = {it["subject"] for it in problems if (it["kind"], it["status"]) == (kind, "firing")}
            return subjects - self.known_losses

        self.wait(f"a message about the {kind}", is_reported)

    def check_smoke(self, smoky, clean):
        for site, level in (clean, 4), (smoky, 200):
            assert self.send(site, range(self.now(), self.now() - 3 * 3600, -300), level)

        def has_alerted():
            instances = [instance for body in self.receiver.accepted for instance in body.get("instances", [])]
            began = [it for it in instances if it["status"] == "firing" and it["started_at"] > (self.now() - DAY_S) * 1000]
            return any(it["labels"].get("site_id") == smoky for it in began)

        self.wait(f"the alert for {smoky}", has_alerted)
        if self.is_page_required and self.may_lose_rows:
            self.wait("the public CSV", lambda: self.request("public/air/hourly.csv")[0] == 200)
        assert '"home"' not in self.request("public/air")[1], "the private site is published"

    def has_ended(self, site):
        [alert] = json.loads(self.request("alerts")[1])
        return all(it["labels"].get("site_id") != site for it in alert["instances"])

    def check_readings(self):
        found, is_complete = self.select("true")
        lost = self.acknowledged - found
        assert not (lost and is_complete), f"lost without a mark: {sorted(lost)}"
        assert self.may_lose_rows or lost <= self.lost, f"lost without damage: {sorted(lost - self.lost)}"
        for at in {at // DAY_S: at for _, at in lost}.values():
            # A backup may have repaired it meanwhile.
            rows, is_complete = self.select(f"time = to_timestamp({at})")
            assert not is_complete or all(key in rows for key in lost if key[1] == at), f"the loss at {at} is not marked"
        if lost - self.lost:
            self.expect_report("damage")
        self.lost = lost
        self.known_losses = {it["subject"] for it in json.loads(self.request("problems")[1]) if it["subject"].startswith("air ")}
        self.may_lose_rows = False
        assert self.select(f"time > to_timestamp({self.now() - DAY_S})")[1], "old damage affects today"

    def check_certificate(self):
        """Verifies the presented certificate with OpenSSL, at the true time."""
        authority = self.dir / ("old.crt" if self.offset_s < 3649 * DAY_S else "new.crt")
        command = ["openssl", "verify", "-CAfile", authority, "-verify_hostname", "air.example", "-attime", str(self.now())]

        def is_valid():
            pem = ssl.get_server_certificate(("127.0.0.1", self.port), timeout=30)
            return subprocess.run(command, input=pem.encode(), capture_output=True).returncode == 0

        self.wait("a valid certificate", is_valid)

    def check_resources(self):
        """Allows no growth, except of the partitions, which `check_expiry` counts, and of the 16 logs that gaps may keep."""
        process = Path(f"/proc/{self.machine.process.pid}")
        memory_mib = int(re.search(r"RssAnon:\s+(\d+)", (process / "status").read_text())[1]) // 1024
        descriptors = len(os.listdir(process / "fd"))
        files = sum(len(names) for path, _, names in os.walk(self.state) if Path(path).parent.name not in ("copies", "uploads"))
        print(f"  {memory_mib} MiB, {descriptors} descriptors, {len(self.replicas())} replicas, {files} other files, {len(self.lost)} rows lost")
        assert memory_mib < 200 and descriptors < 100 and files < 60 + 4 * min(self.damaged_files, 16)
        # Beside the three newest and one in progress, a snapshot may stay for each loss.
        assert len(list(self.dir.glob("backups/snapshots/*.json"))) <= 4 + self.damaged_files

    def replicas(self):
        """Returns the directories of partitions that are neither quarantined nor marked for deletion."""
        paths = [*self.state.glob("nodes/*/copies/*"), *self.state.glob("nodes/*/uploads/*")]
        return [path for path in paths if not path.suffix and not (path / "_unreferenced").exists()]

    def check_expiry(self, episodes):
        """Lets two periods of history pass, after which the faults must have left about one partition for each month."""
        [clock] = self.state.glob("nodes/*/clock.json")
        for days in 0, 8, 8:
            self.offset_s += days * DAY_S
            uninterrupted(self)
            assert all(self.send(site, [self.now()], 4) for site in OLD_READINGS)
            self.wait("a checkpoint", lambda: any(self.is_within(1, int(it)) for it in re.findall(rb'"confirmed_ms":(\d+)', clock.read_bytes())))
        self.wait("a short history", lambda: all(self.is_within(18, it["time_ms"]) for it in json.loads(self.request("history?table=air")[1])))
        months = len({time.gmtime(at)[:2] for _, at in self.acknowledged})
        # The other tables have up to 8 and the history a few, and a power cut between a commit and its marks leaves orphans.
        limit = months + 14 + episodes // 5
        self.wait(f"at most {limit} replicas for {months} months", lambda: len(self.replicas()) <= limit)
        self.check_readings()
        self.check_resources()

    def check_deletion(self):
        """Waits for the end of the grace period, which is a minute of real time."""
        marks = []
        for path in self.state.glob("nodes/*/copies/*"):
            with contextlib.suppress(FileNotFoundError):
                if not path.suffix and (path / "_unreferenced").read_bytes().strip() == b"dropped":
                    marks.append(path / "_unreferenced")
        self.wait(f"the deletion of {len(marks)} replicas", lambda: not any(mark.exists() for mark in marks))

    def is_within(self, days, unix_ms):
        return abs(self.now() - unix_ms / 1000) < days * DAY_S

    def flip(self, path):
        data = bytearray(path.read_bytes())
        position = self.random.randrange(len(data.rstrip(b"\0")) or 1)
        data[position] ^= 1 << self.random.randrange(8)
        print(f"  flipping a bit in byte {position} of {len(data)} of {path.relative_to(self.state)}")
        path.write_bytes(data)
        self.machine.sync()

    def files(self, pattern):
        return sorted(path for path in self.state.rglob(pattern) if path.is_file() and path.stat().st_size)


def uninterrupted(town):
    town.machine.set_clock(town.now())
    town.wait("the new date", lambda: "true" in town.request("query", f"SELECT now() > to_timestamp({town.now() - 60}) AND now() < to_timestamp({town.now() + 60})")[1])


def power_cut_while_writing(town):
    uninterrupted(town)
    timer = threading.Timer(town.random.uniform(0.05, 0.5), town.machine.cut_power)
    timer.start()
    while timer.is_alive():
        town.send_one()
    town.boot()


def boot_with_clock(town, clock):
    town.machine.cut_power()
    town.boot(clock)
    assert town.send("home", [town.now() - 14 * 3600], 4)
    if clock < town.now():
        town.expect_report("clock")
    uninterrupted(town)


def clock_in_1970(town):
    boot_with_clock(town, 60)


def clock_far_ahead(town):
    boot_with_clock(town, town.now() + 40 * 365 * DAY_S)


def expect_storage_failure(town):
    town.expect_report("storage")
    assert town.request("health")[0] == 503


def full_disk(town):
    town.machine.cut_power()
    town.boot()
    town.wait("a refused reading", lambda: town.machine.fill() or not town.send_one())
    expect_storage_failure(town)
    town.machine.free()
    town.wait("a stored reading", town.send_one)


def read_only_disk(town):
    """The disk fails under the running node, is still read-only after a reboot, and then recovers."""
    town.machine.cut_power()
    town.boot()
    town.machine.remount("abort")
    assert not town.send_one()
    expect_storage_failure(town)
    town.machine.cut_power()
    town.receiver.accepted.clear()
    town.machine.remount("ro")
    town.machine.boot(town.now())
    town.expect_report("storage")
    town.machine.remount("rw")
    town.wait("a stored reading", town.send_one)


def damaged_metadata(town):
    """Damages one file of each kind that has no rows. A file and its copy are one kind, and so are all certificates and their keys."""
    town.machine.cut_power()
    kinds = {}
    for path in town.files("*"):
        if path.suffix != ".parquet" and "wal" not in path.parts:
            kind = "tls" if path.parent.name in ("ca", "tls") else re.match(r"[^.\d]*", path.name)[0]
            kinds.setdefault(kind, []).append(path)
    for paths in kinds.values():
        town.flip(town.random.choice(paths))
    town.boot()
    town.expect_report("damage")


def damage_rows(town, pattern):
    """Damages a file on the day of the last episode, because a damaged log may affect the day of its recovery."""
    offset_s = town.offset_s
    town.offset_s = max(at for _, at in town.sent) + 60 - time.time()
    while True:
        assert all(town.send_one() for _ in range(3))
        town.machine.cut_power()
        if town.files(pattern):
            break
        # A backup has just flushed the log.
        town.boot()
    # Most readings of 2024 are in the history only, and a directory with a suffix is already quarantined.
    files = [path for path in town.files(pattern) if not path.name.startswith("2024") and not path.parent.suffix]
    town.flip(town.random.choice(files))
    town.may_lose_rows = True
    town.damaged_files += 1
    town.boot()
    town.offset_s = offset_s
    uninterrupted(town)


def damaged_log(town):
    damage_rows(town, "wal/*/*.log")


def damaged_log_metadata(town):
    damage_rows(town, "wal/*/_*")


def damaged_readings(town):
    damage_rows(town, "copies/2*/*.parquet")


def damaged_supporting_table(town):
    """Damages sites, flags or calibrations, without which the node may refuse to publish."""
    town.is_page_required = False
    damage_rows(town, "copies/0*/*.parquet")


FAULTS = [power_cut_while_writing, clock_in_1970, damaged_log, full_disk, damaged_metadata, clock_far_ahead, damaged_readings, read_only_disk]


def main(directory):
    seed = int(os.environ.get("SEED", random.getrandbits(32) if "EPISODES" in os.environ else 1))
    print(f"SEED={seed}")
    town = Town(directory, random.Random(seed))
    others = [uninterrupted, damaged_log_metadata]
    faults = [uninterrupted, *FAULTS]
    # Equal shares keep the readings under a wrong clock within the device's budget of 36 old partitions.
    episodes = int(os.environ.get("EPISODES", 0))
    faults += town.random.sample(((FAULTS + others) * episodes)[:episodes], episodes)
    expiry_episode = len(faults) - 1
    if episodes:
        faults += [damaged_supporting_table] * 3
    sites = ["park", "home"]
    try:
        town.install()
        for number, fault in enumerate(faults):
            day = DAYS * number // (len(faults) - 1)
            print(f"day {day}: {fault.__name__}")
            if fault is uninterrupted:
                # An end takes a number of evaluations, which the jump would skip.
                town.wait("the end of the earlier alert", lambda: town.has_ended(sites[0]))
            town.offset_s = day * DAY_S
            town.receiver.accepted.clear()
            fault(town)
            town.check_smoke(*sites)
            town.check_readings()
            town.check_certificate()
            town.check_resources()
            if number == expiry_episode:
                town.check_expiry(number)
                if episodes:
                    town.check_deletion()
            sites.reverse()
        town.wait("a healthy node", lambda: town.request("health")[0] == 200)
        assert "panicked" not in town.machine.log.read_text()
    except BaseException:
        print(run("tail", "-n", 20, town.machine.log).decode(), *(body["text"] for body in town.receiver.accepted), sep="\n")
        with contextlib.suppress(*NETWORK_ERRORS):
            print(town.request("problems"))
        raise


if __name__ == "__main__":
    main(Path(sys.argv[1]))
