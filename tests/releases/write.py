#!/usr/bin/env python3
"""Writes the test data of a release, which `tests/it/processes/releases.rs` opens with every later build.

    python3 tests/releases/write.py PROGRAM

The new directory is named after the program's version. Commit it, and never change it afterwards.

    overlay.json    the configuration of one node
    state/          its state directory after it was killed, without the cluster key and temporary files
    backup/         a backup, which lacks only the unflushed changes
    secrets.json    the secrets of its tokens, which are valid nowhere else

All data is made up. Nothing may expire, so tokens have no expiry, and tables no retention period.
A function that names a release did not run for the earlier ones.
"""

import json
import re
import shutil
import socket
import sys
import urllib.request
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent))

import launcher

START_S = 1_717_200_000  # 2024-06-01 00:00 UTC
# The maximum, ten years. A longer pause counts as a jump of the clock, after which a node also keeps its history.
HISTORY_HOURS = 87_600
CALIBRATIONS = """CREATE TABLE air_calibrations AS SELECT 'park' AS site_id, 'PM2.5' AS parameter, NULL::timestamptz AS from_utc,
    NULL::timestamptz AS to_utc, 'linear' AS model, 1::float8 AS intercept, 2::float8 AS slope"""
OMITTED = ["reserve", "lock", "_lock", "pid", ".*", "*address", "fingerprint", "spool", "spill", "imports"]


def cluster_key(cluster):
    return (cluster.dir / ".overlay/cluster.key").read_text().strip()


def send(cluster, site, values_by_hour, secret=None):
    """Writes readings with a device's token, or else with the cluster key, which may also change values."""
    lines = "\n".join(f"air,sensor={site} pm25={value} {START_S + 3600 * hour}" for hour, value in values_by_hour.items())
    headers = {"Authorization": f"Bearer {secret}"} if secret else {"overlay-key": cluster_key(cluster)}
    request = urllib.request.Request(f"http://{cluster.state()}/write?precision=s", lines.encode(), headers)
    urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request).close()


def fill(cluster):
    """Creates the state and the backup, and returns the secrets of the tokens by name."""
    outputs = {
        "park": cluster.run("device", "add", "line-protocol", "park", "--position", "42.1,-122.7"),
        "home": cluster.run("device", "add", "line-protocol", "home", "--position", "42.2,-122.6"),
        "logger": cluster.run("cluster", "token", "create", "--role", "append", "--name", "logger"),
        "revoked": cluster.run("cluster", "token", "create", "--role", "append", "--name", "revoked"),
    }
    secrets = {name: re.search("ovl_[0-9a-f]+", output)[0] for name, output in outputs.items()}
    cluster.run("cluster", "token", "revoke", "revoked")
    send(cluster, "park", {0: 10, 1: 99, 2: 12}, secrets["park"])
    send(cluster, "home", {0: 20, 1: 21, 2: 22}, secrets["home"])
    cluster.run("site", "air", "home", "--status", "private")
    cluster.run("flag", "air", "--site", "park", "--from", "2024-06-01T01:00Z", "--to", "2024-06-01T02:00Z", "--reason", "barbecue")
    cluster.run("sql", CALIBRATIONS)
    cluster.run("publish", "air", "--title", "Air in Springfield", "--names", "--grid", "0")

    (cluster.dir / "visits.csv").write_text("id,task\n1,install\n2,clean\n3,repair\n")
    cluster.run("import", "visits.csv", "--key", "id")
    cluster.run("sql", "UPDATE visits SET task = 'inspect' WHERE id = 2")
    cluster.run("sql", "DELETE FROM visits WHERE id = 3")
    cluster.run("sql", "CREATE VIEW peaks AS SELECT sensor, max(pm25) AS pm25 FROM air GROUP BY sensor")
    cluster.run("alert", "add", "smoke", "--table", "air", "--aqi", "101")
    fill_town(cluster)
    fill_village(cluster)
    cluster.run("backup", "backup")

    # The backup has flushed the log. An update and a new row now stay in it.
    send(cluster, "home", {2: 23, 3: 24})
    return secrets


def fill_town(cluster):
    """Creates a network with its own rules, and the settings of notifications. Both are new in 0.3.0."""
    for table, site, value in ("town", "square", 30), ("archive", "bridge", 60):
        rows = "".join(f"2024-06-01T{hour:02}:00Z,{site},{value}\n" for hour in range(24))
        (cluster.dir / f"{table}.csv").write_text(f"time,sensor,pm10\n{rows}")
        cluster.run("import", f"{table}.csv")
        cluster.run("table", "declare", table, "--site", "sensor", "--value", "pm10", "--duration", "1h", "--checked")
    (cluster.dir / "limits.csv").write_text("parameter,statistic,basis,level,unit,name\nPM10,count,daily mean,40,UG/M3,goal\n")
    cluster.run("network", "town", "--add", "archive")
    cluster.run("network", "town", "--jurisdiction", "uk", "--limits", "limits.csv")
    cluster.run("notify", "set", "--smtp", "smtp.example.org", "--from", "air@example.org")


def fill_village(cluster):
    """Creates a public list with a site in each state, and a paused alert for one site. Both are new in 0.4.0."""
    (cluster.dir / "village.csv").write_text("time,sensor,pm25\n2024-06-01T00:00Z,well,5\n2024-06-01T00:00Z,mill,6\n")
    cluster.run("import", "village.csv")
    cluster.run("table", "declare", "village", "--site", "sensor", "--value", "pm25", "--duration", "1h", "--checked")
    cluster.run("site", "village", "--accept", "well", "mill")
    cluster.run("site", "village", "mill", "--status", "private")
    cluster.run("sql", "INSERT INTO village (time, sensor, pm25) VALUES ('2024-06-01T00:00Z', 'barn', 7)")
    cluster.run("alert", "add", "well", "--table", "village", "--aqi", "101", "--site", "well")
    cluster.run("alert", "pause", "well", "--until", "2100-01-01 00:00")


def main(program):
    config = launcher.linked_config("A", replicas=1, history_hours=HISTORY_HOURS)
    cluster = launcher.Cluster(config, program)
    target = HERE / cluster.run("--version").split()[1]
    if target.exists():
        sys.exit(f"{target} exists, and must not change")
    # Leaving the block kills the node, so that it cannot flush its log.
    with cluster.start("node", "--id", "A"):
        launcher.wait_until(lambda: list(cluster.dir.glob(".overlay/nodes/A/pid")))
        cluster.run("status", "--wait", "60")
        secrets = fill(cluster)

    shutil.copytree(cluster.dir / ".overlay/nodes", target / "state/nodes", ignore=shutil.ignore_patterns(*OMITTED))
    shutil.copytree(cluster.dir / "backup", target / "backup")
    for name, content in {"overlay.json": config | {"state_dir": "state"}, "secrets.json": secrets}.items():
        (target / name).write_text(json.dumps(content, indent=2) + "\n")
    assert any(path.stat().st_size for path in target.glob("state/nodes/A/wal/*/*.log")), "the log is empty"
    for path in sorted(target.rglob("*"), reverse=True):
        if path.is_file():
            for private in cluster_key(cluster), str(cluster.dir), socket.gethostname():
                assert private.encode() not in path.read_bytes(), f"{path} contains {private}"
        elif not any(path.iterdir()):
            # Git does not store empty directories.
            path.rmdir()


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(sys.argv[1])
