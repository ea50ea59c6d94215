"""Uses each feature that depends on the operating system once."""

import fcntl
import json
import os
import pty
import re
import termios

import pytest
from launcher import Cluster, linked_config, wait_until

pytestmark = pytest.mark.step("wine")


@pytest.fixture
def node(programs):
    """Prepares a node that detects the machine's memory."""
    node = Cluster(linked_config("A"), programs["windows"], timeout=120)
    del node.environment["OVERLAY_MEMORY"]
    yield node
    node.call("down")


def assert_stopped_gracefully(node):
    assert re.search(r"draining graceful=true.* stopped", node.log("A"), re.S), node.log("A")


def test_detached_node_releases_captured_output_and_stops_gracefully(node):
    node.run("up", "--detach", message="ready")
    assert node.run("down") == "A stopped"
    assert_stopped_gracefully(node)


def test_ctrl_c_stops_the_nodes_gracefully(node):
    primary, secondary = pty.openpty()
    termios.tcsetwinsize(primary, (24, 80))
    output = node.dir / "output"
    session = {"start_new_session": True, "preexec_fn": lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0)}
    with open(primary, "wb", buffering=0) as keyboard, open(secondary) as terminal, output.open("w") as file:
        with node.start("up", stdin=terminal, stdout=file, stderr=terminal, **session) as up:
            wait_until(lambda: "Ctrl-C" in output.read_text(), node.timeout)
            keyboard.write(b"\x03")
            assert up.wait(node.timeout) == 0
    assert_stopped_gracefully(node)


def test_meters_are_filled_and_limits_follow_the_machine(node):
    machine_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    with node:
        metrics = json.loads(node.run("inspect", "metrics", "--format", "json"))
        assert re.search(r"is writable.* [1-9][\d.]* [MGT]i?B free", node.run("doctor"))
    assert metrics["cpu_ms"] > 0
    assert 1 << 20 < metrics["memory_bytes"] < machine_bytes
    assert f"memory: {machine_bytes / (1 << 30):.1f} GiB" in node.log("A")
    assert metrics["result_bytes_max"] == pytest.approx(min(machine_bytes / 32, 512 << 20), rel=0.01)


def test_output_file_is_replaced_only_by_a_complete_result(node):
    with node:
        node.run("sql", "SELECT 1 AS n", "-o", "rows.csv")
        node.run("sql", "SELECT 'µg/m³' AS unit", "-o", "rows.csv")
        node.run("sql", "SELECT missing", "-o", "rows.csv", code=2)
    assert [file.read_bytes() for file in node.dir.glob("*rows.csv*")] == ["unit\nµg/m³\n".encode()]
