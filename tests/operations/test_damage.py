"""Damages the files of a single node, and checks that only the times that they cover are affected."""

import json
import os
import signal
import time
import urllib.error
import urllib.request

import pytest
from influx import post
from launcher import Cluster, linked_config, wait_until
from mqtt.harness import add_device, select

pytestmark = pytest.mark.step("operations")

DAY_S = 86_400


def get(node, path):
    """Returns the body of a response, or None if its status is an error."""
    try:
        with urllib.request.urlopen(f"http://{node.state()}/api/v1/{path}", timeout=60) as response:
            return response.read().decode()
    except urllib.error.HTTPError as error:
        error.close()


def write(node, token, end_s, value, hours=3):
    times = range(end_s - 3600 * hours, end_s + 1, 120)
    lines = "\n".join(f'air pm25={value}.{at % 7},site_status="outdoor" {at}' for at in times)
    assert post(f"http://{node.state()}/write?precision=s&p={token}", lines.encode(), {})[0] == 204


def flip_bit(file, position, bit=1):
    content = bytearray(file.read_bytes())
    content[position] ^= bit
    file.write_bytes(content)


def flush(node):
    node.run("table", "list")
    wait_until(lambda: not list(node.dir.glob(".overlay/nodes/*/uploads/*")))


def alert(node):
    [status] = json.loads(get(node, "alerts"))
    return status["state"], [instance.get("is_private", False) for instance in status["instances"]]


def start_network(node, now):
    """Publishes one sensor with three hours of smoke, and returns its token."""
    token = add_device(node, "line-protocol", "park", "--position", "42.1,-122.7")
    write(node, token, now, 200)
    node.run("publish", "air")
    return token


def add_alert(node):
    node.run("alert", "add", "smoke", "--table", "air", "--aqi", "101", "--every", "1s")


@pytest.mark.parametrize("age_s, state", [(20 * DAY_S, "firing"), (60, "no_data")])
def test_smoke_alerts_after_damage_to_the_last_record(age_s, state):
    node = Cluster(linked_config("A"))
    now = int(time.time())
    with node:
        token = start_network(node, now)
        flush(node)
        write(node, token, now - age_s, 200, hours=0)
        os.kill(int(node.state(name="pid")), signal.SIGKILL)
    for segment in node.dir.glob(".overlay/nodes/*/wal/*/*.log"):
        flip_bit(segment, 100)
    flip_bit(node.dir / ".overlay/cluster.key", 0, bit=128)
    with node:
        wait_until(lambda: "damage" in get(node, "health"))
        add_alert(node)
        wait_until(lambda: alert(node) == (state, [False]))
        is_complete = state == "firing"
        assert json.loads(get(node, "public/air"))["is_complete"] == is_complete
        assert bool(get(node, "public/air/hourly.csv")) == is_complete
        node.run("sql", "SELECT count(*) FROM air", code=1, message="may lack rows on ")


def test_old_partition_affects_nothing_recent_and_is_repaired_after_a_late_row():
    node = Cluster(linked_config("A"))
    now = int(time.time())
    with node:
        token = start_network(node, now)
        write(node, token, now - 400 * DAY_S, 5)
        write(node, token, now - 4 * 3600, 5, hours=72)
        flush(node)
        node.run("backup", "backup")
        [before] = select(node, "SELECT count(*) AS n FROM air")
    flip_bit(min(node.dir.glob(".overlay/nodes/*/copies/2*/*.parquet")), 100)
    with node:
        wait_until(lambda: "--repair" in get(node, "problems"))
        assert get(node, "public/air/hourly.csv")
        node.run("sql", "SELECT * FROM air_health")
        node.run("report", "air", "-o", "report.html")
        node.run("sql", "SELECT * FROM air_site_states", code=1, message="--repair")
        node.run("site", "air", code=3, message="some readings are lost")
        node.run("site", "air", "farm", code=2, message="has lost some readings")
        node.run("flag", "air", "--site", "park", "--reason", "spider", message="the count omits")
        write(node, token, now - 400 * DAY_S - 60, 6)
        node.run("sql", "SELECT count(*) FROM air", code=1, message="--repair")
        node.run("restore", "backup", "--repair", message="repaired 1 partition")
        assert select(node, "SELECT count(*) AS n FROM air") == [{"n": before["n"] + 91}]
        wait_until(lambda: "damage" not in get(node, "health"))


def test_partition_without_manifests_stays_marked_in_a_report_and_after_a_restore():
    node = Cluster(linked_config("A"))
    now = int(time.time())
    with node:
        token = add_device(node, "line-protocol", "park", "--position", "42.1,-122.7")
        for age_days in 800, 400:
            write(node, token, now - age_days * DAY_S, 5, hours=0)
        flush(node)
        node.run("backup", "whole")
    for manifest in max(node.dir.glob(".overlay/nodes/*/copies/2*")).glob("_manifest.*"):
        flip_bit(manifest, 100)
    with node:
        wait_until(lambda: "--repair" in get(node, "problems"))
        node.run("report", "air", "-o", "report.html", code=1, message="is missing")
        node.run("backup", "partial", code=3)
        node.run("table", "remove", "air")
        write(node, token, now, 5, hours=0)
        node.run("restore", "partial", "--table", "air", code=3, message="merged it")
        node.run("sql", "SELECT count(*) FROM air", code=1, message="may lack rows")
        assert select(node, "SELECT count(*) AS n FROM air WHERE time > now() - INTERVAL '7 days'") == [{"n": 1}]
        node.run("restore", "whole", "--repair", message="repaired 1 partition")
        assert select(node, "SELECT count(*) AS n FROM air") == [{"n": 3}]


def test_damaged_site_edits_publish_nothing_but_smoke_alerts_until_the_backup_repairs_them():
    node = Cluster(linked_config("A"))
    with node:
        token = start_network(node, int(time.time()))
        node.run("site", "air", "park", "--status", "private")
        node.run("backup", node.dir / "stick", "--every", "1d")
        flush(node)
    for manifest in node.dir.glob(".overlay/nodes/*/copies/*/_manifest.json"):
        if "edited_utc" in manifest.read_text():
            flip_bit(next(manifest.parent.glob("*.parquet")), 100)
    with node:
        write(node, token, int(time.time()), 200, hours=0)
        add_alert(node)
        wait_until(lambda: alert(node) == ("no_data", [True]))
        assert get(node, "public/air") is None
        key = {"overlay-key": (node.dir / ".overlay/cluster.key").read_text().strip()}
        wait_until(lambda: "air_site_edits" in get(node, "problems"))
        assert post(f"http://{node.state()}/api/v1/back-up", b"", key)[0] == 200
        wait_until(lambda: "air_site_edits" not in get(node, "problems"))
        # The page reuses its failure for a while, unless its settings change.
        wait_until(lambda: "private" in node.call("site", "air").stdout)
        node.run("publish", "air", "--title", "Repaired")
        assert json.loads(get(node, "public/air"))["sites"] == []


def test_damaged_configuration_is_repaired_and_reported_but_an_edit_is_not():
    node = Cluster(linked_config("A"))
    file, copy = node.dir / "overlay.json", node.dir / ".overlay/overlay.json.copy"
    original = file.read_bytes()

    def damage(position):
        before = file.stat()
        flip_bit(file, position)
        os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))

    with node:
        wait_until(copy.exists)
    # This leaves the file valid.
    damage(original.index(b"2099") + 3)
    node.run("cluster", "config", "check", message="was damaged")
    damage(0)
    with node:
        wait_until(lambda: "damage" in (get(node, "health") or ""))
    assert file.read_bytes() == original

    flip_bit(copy, -1)
    node.run("cluster", "config", "check")
    flip_bit(copy, -1)
    flip_bit(file, 0)
    node.run("node", "--id", "A", code=2, message="overlay.json:1:")
