"""Tests that a trickle of readings writes few bytes. `benches/wear.py` measures them at the device."""

import os
import signal

import pytest
from influx import post
from launcher import Cluster

pytestmark = pytest.mark.step("operations")


def write_url(node):
    token = node.run("token", "create", "--name", "sensor", "--role", "append")
    return f"http://{node.state()}/write?precision=s&p={token}"


def write(url, rounds, sensors, fields):
    values = ",".join(f"field{number}={number}.5" for number in range(fields))
    lines = [f"air,sensor=s{sensor} {values} {1780272000 + 120 * number}" for number in rounds for sensor in range(sensors)]
    assert post(url, "\n".join(lines).encode())[0] == 204


def select(node, statement):
    return node.run("sql", statement, "--format", "csv").split()[1:]


def test_small_flushes_do_not_rewrite_the_stored_days():
    with Cluster() as node:
        url = write_url(node)
        write(url, range(1440), sensors=30, fields=1)
        # A listing flushes.
        node.run("table", "list")
        for first in range(1440, 1470, 5):
            write(url, range(first, first + 5), sensors=30, fields=1)
            node.run("table", "list")
        assert select(node, "SELECT row_count FROM system.partitions ORDER BY 1") == ["900", "43200"]


def test_compressed_records_in_an_extended_segment_survive_a_crash():
    node = Cluster()
    with node:
        url = write_url(node)
        for number in range(60):
            write(url, [number], sensors=1, fields=30)
        os.kill(int(node.state(name="pid")), signal.SIGKILL)
    [segment] = node.dir.glob(".overlay/nodes/*/wal/*/*.log")
    assert segment.stat().st_size in [64 << 10, 96 << 10]
    with node:
        assert select(node, "SELECT count(*) FROM air WHERE field29 = 29.5") == ["60"]
