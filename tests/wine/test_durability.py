"""Rows survive when their node is killed, and when a backup takes them to the other system."""

import http.client
import itertools
import random
from concurrent.futures import ThreadPoolExecutor

import pytest
from influx import post
from launcher import Cluster, linked_config, wait_until

pytestmark = pytest.mark.step("wine")

KILLS = 20
WRITERS = 3
#: Wine's server can keep the sockets of a killed process open, so that only the timeout ends a request.
TIMEOUT_S = 20


def create_token(node):
    return node.run("token", "create", "--name", "sensors", "--role", "append", "--table", "air", "--team", "green")


def write(address, token, number):
    """Writes a row that `number` identifies, and checks that it is acknowledged."""
    line = f"air,sensor=s{number % 5} n={number}i {1_600_000_000 + number}"
    status, body = post(f"http://{address}/write?precision=s", line.encode(), {"Authorization": f"Token {token}"}, TIMEOUT_S)
    assert status == 204, body


def write_until_disconnected(address, token, numbers, acknowledged):
    for number in numbers:
        try:
            write(address, token, number)
        except (OSError, http.client.HTTPException):
            return
        acknowledged.append(number)


def stored_numbers(node):
    return [int(line) for line in node.run("sql", "SELECT n FROM air ORDER BY n").splitlines()[1:]]


def test_killed_node_loses_no_acknowledged_row(programs):
    seed = random.randrange(1 << 32)
    print(f"seed {seed}")
    rng = random.Random(seed)
    numbers = itertools.count()
    acknowledged = []
    # After a failure, the node stops first, which ends the writers.
    with ThreadPoolExecutor(WRITERS) as pool, Cluster(linked_config("A", faults=True), programs["windows"]) as node:
        token = create_token(node)
        for _ in range(KILLS):
            goal = len(acknowledged) + rng.randint(1, 100)
            writers = [pool.submit(write_until_disconnected, node.state(), token, numbers, acknowledged) for _ in range(WRITERS)]
            wait_until(lambda: len(acknowledged) >= goal or any(writer.done() for writer in writers), seconds=120)
            assert not [writer.result() for writer in writers if writer.done()], "a writer was disconnected before the kill"
            node.run("fault", "kill", "A")
            for writer in writers:
                writer.result(node.timeout)
            node.run("up", "--detach")
        stored = stored_numbers(node)
    assert set(acknowledged) <= set(stored)
    # Each kill leaves the outcome of one request per writer open.
    assert len(set(stored)) == len(stored) <= len(acknowledged) + KILLS * WRITERS


@pytest.mark.parametrize("source, target", [("windows", "linux"), ("linux", "windows")])
def test_backup_restores_on_the_other_system(programs, tmp_path, source, target):
    visits = "time,place\n2024-01-01T00:00:00Z,Québec\n2024-01-02T00:00:00Z,Zürich"
    backup = "../sauvegarde d'été"
    with Cluster(linked_config("A"), programs[source], tmp_path / source) as node:
        (node.dir / "visits.csv").write_text(visits, encoding="utf-8")
        # Windows reserves this name for a device.
        node.run("import", "visits.csv", "--table", "aux", "--granularity", "day")
        write(node.state(), create_token(node), 7)
        node.run("backup", backup)
    with Cluster(linked_config("A"), programs[target], tmp_path / target) as node:
        node.run("restore", backup)
        assert node.run("sql", "SELECT time, place FROM aux ORDER BY time") == visits
        assert stored_numbers(node) == [7]
