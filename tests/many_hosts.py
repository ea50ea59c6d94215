#!/usr/bin/env python3
"""Starts many nodes at once with one command, each in a network namespace, and then kills a tenth under load.

    tests/many_hosts.py OVERLAY FILE [--nodes 100]

FILE has observations, such as the 2020 season in Parquet. Requires root and iproute2, and about 60 MiB for each node.
Fails unless the nodes form one cluster in two minutes, share the partitions, and lose no row.
"""

import argparse
import collections
import contextlib
import http.client
import itertools
import json
import os
import random
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse
from pathlib import Path

KEY = "5a" * 32
PORT = 24051
REPLICAS = 4
TOTALS = "SELECT parameter, count(*) AS n, max(concentration) AS top FROM season GROUP BY 1 ORDER BY 1"


def address(host):
    """Each host has a subnet of its own, so that the kernel's shared table of neighbours stays small."""
    return f"10.{24 + host // 250}.{host % 250}.2"


def run(*command, **options):
    return subprocess.run(command, check=True, text=True, **options)


def create_hosts(count, work):
    """Makes this process the router, and gives all hosts the name `overlay`."""
    run("mount", "-t", "tmpfs", "none", "/run")
    run("sysctl", "-qw", "net.ipv4.ip_forward=1")
    run("ip", "link", "set", "lo", "up")
    (work / "hosts").write_text("".join(f"{address(host)} overlay\n" for host in range(count)))
    run("mount", "--bind", work / "hosts", "/etc/hosts")
    for host in range(count):
        router = address(host)[:-1] + "1"
        outside = f"netns add h{host}\nlink add v{host} type veth peer eth0 netns h{host}\naddr add {router}/24 dev v{host}\nlink set v{host} up\n"
        inside = f"link set lo up\naddr add {address(host)}/24 dev eth0\nlink set eth0 up\nroute add default via {router}\n"
        run("ip", "-b", "-", input=outside)
        run("ip", "-n", f"h{host}", "-b", "-", input=inside)
        (work / str(host)).mkdir()


def request(to, path, body=None, timeout=30):
    """Follows redirects. Returns the status, or 0 without a response, and the body."""
    with contextlib.closing(http.client.HTTPConnection(to, timeout=timeout)) as connection:
        try:
            connection.request("POST" if body else "GET", path, body, {"overlay-key": KEY})
            response = connection.getresponse()
            if response.status == 307:
                return request(urllib.parse.urlsplit(response.getheader("location")).netloc, path, body, timeout)
            return response.status, response.read().decode()
        except (OSError, http.client.HTTPException):
            return 0, ""


def query(to, statement):
    """Returns the rows of a complete and current result, or None."""
    status, body = request(to, "/api/v1/query?format=csv&require_current=true", statement)
    return body.split()[1:] if status == 200 else None


def wait_for_nodes(to, count, seconds):
    """Returns the ready nodes, once there are `count` that have all replicas and no more."""
    deadline = time.monotonic() + seconds
    while True:
        status, body = request(to, "/api/v1/snapshot")
        snapshot = json.loads(body) if status == 200 else {"nodes": [], "tables": []}
        ready = [node for node in snapshot["nodes"] if node["state"] == "ready"]
        partitions = sum(table["partitions"] for table in snapshot["tables"])
        stored = sum(node["partitions"] for node in ready)
        share = REPLICAS * partitions / count
        is_balanced = all(node["partitions"] <= 1.5 * share + 1 for node in ready)
        if len(ready) == count and stored >= REPLICAS * partitions > 0 and is_balanced:
            print(f"{count} nodes are ready; the fullest has {max(node['partitions'] for node in ready)} partitions for a share of {share:.1f}")
            return ready
        held = collections.Counter(node["partitions"] for node in ready)
        assert time.monotonic() < deadline, f"{len(ready)} of {count} nodes are ready, with these numbers of partitions: {held}"
        time.sleep(2)


def kill_under_load(nodes, ready, expected):
    by_address = {f"{address(host)}:{PORT}": node for host, node in enumerate(nodes)}
    leader = json.loads(request(ready[0]["address"], "/api/v1/snapshot")[1])["leader"]
    voters = [node for node in ready if node["is_voter"] and node["id"] != leader]
    workers = [node for node in ready if not node["is_voter"] and node["id"] != leader]
    seed = random.randrange(1000)
    random.Random(seed).shuffle(workers)
    killed_count = max(0, len(nodes) // 10 - 2)
    victims = [node for node in ready if node["id"] == leader] + voters[:1] + workers[:killed_count]
    entry = workers[-1]["address"]
    acknowledged = []
    results = []
    stop = threading.Event()

    def write():
        for number in itertools.takewhile(lambda _: not stop.wait(0.1), itertools.count()):
            sent_at = time.monotonic()
            if request(entry, "/write", f"air,sensor=a n={number}i {time.time_ns()}")[0] == 204:
                acknowledged.append((number, sent_at, time.monotonic()))

    def read():
        while not stop.wait(0.5):
            results.append(query(entry, TOTALS))

    threads = [threading.Thread(target=task, daemon=True) for task in (write, read)]
    for thread in threads:
        thread.start()
    time.sleep(10)
    print(f"killing {', '.join(victim['id'] for victim in victims)} (seed {seed})")
    for victim in victims:
        by_address[victim["address"]].kill()
    killed_at = time.monotonic()
    time.sleep(30)
    stop.set()
    for thread in threads:
        thread.join()

    resumed_s = min(ended_at for _, sent_at, ended_at in acknowledged if sent_at > killed_at) - killed_at
    print(f"writes resumed after {resumed_s:.1f} s; {results.count(expected)} of {len(results)} queries succeeded")
    assert all(result in (expected, None) for result in results), "a result is wrong"
    stored = collections.Counter(query(entry, "SELECT n FROM air"))
    assert all(stored[str(number)] == 1 for number, _, _ in acknowledged), "a row is lost or duplicated"
    print(f"all {len(acknowledged)} acknowledged rows are stored once")
    assert resumed_s <= 10
    wait_for_nodes(entry, len(nodes) - len(victims), 120)
    assert query(entry, TOTALS) == expected


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("overlay", type=os.path.abspath)
    parser.add_argument("file", type=os.path.abspath)
    parser.add_argument("--nodes", type=int, default=100)
    arguments = parser.parse_args()
    if os.getpid() != 1:
        # Everything in these namespaces ends with their first process.
        os.execvp("unshare", ["unshare", "--net", "--mount-proc", "--pid", "--kill-child", sys.executable, "-u", *sys.argv])

    os.environ["OVERLAY_KEY"] = KEY
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as cleanup:
        work = Path(directory)
        local = [arguments.overlay, "sql", "--local", TOTALS.replace("season", f"'{arguments.file}'"), "--format", "csv"]
        expected = run(*local, cwd=work, stdout=subprocess.PIPE).stdout.split()[1:]
        create_hosts(arguments.nodes, work)
        command = [arguments.overlay, "node", "--join", f"overlay:{PORT}", "--plaintext", "--replicas", str(REPLICAS)]
        started_at = time.monotonic()
        nodes = []
        for host in range(arguments.nodes):
            with open(work / str(host) / "output", "w") as output:
                options = {"cwd": work / str(host), "stdout": output, "stderr": output}
                nodes.append(subprocess.Popen(["ip", "netns", "exec", f"h{host}", *command], **options))
            cleanup.callback(nodes[-1].wait)
            cleanup.callback(nodes[-1].kill)
        first = f"{address(0)}:{PORT}"
        while request(first, "/api/v1/snapshot")[0] != 200:
            assert time.monotonic() < started_at + 120, "no node has founded the cluster"
            time.sleep(1)
        run(arguments.overlay, "--leader", first, "import", arguments.file, "--table", "season", "--granularity", "day", cwd=work)
        ready = wait_for_nodes(first, arguments.nodes, started_at + 120 - time.monotonic())
        print(f"the cluster has formed and imported the file in {time.monotonic() - started_at:.0f} s")
        assert query(ready[-1]["address"], TOTALS) == expected
        kill_under_load(nodes, ready, expected)


if __name__ == "__main__":
    main()
