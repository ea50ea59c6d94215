"""Queries the real dataset in `FIRE`, and compares the results with Linux and with the known ones in `ORACLE`."""

import csv
import json
import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
from launcher import PROJECT, Cluster, shipped_config

pytestmark = pytest.mark.step("wine")

DATASET = "datasets/2020-fire"


@pytest.fixture(scope="module")
def clones(programs):
    """Maps each system to a directory that stands in for a clone, in which that system has converted the dataset."""
    clones = {system: Cluster(program=program) for system, program in programs.items()}
    for clone in clones.values():
        shutil.copytree(Path(os.environ["FIRE"], "data"), clone.dir / DATASET / "data")
        (clone.dir / "configs").mkdir()
        config = shipped_config("one_host.json", dataset={}, state_dir="../.overlay")
        (clone.dir / "configs/one_host.json").write_text(json.dumps(config))
        command = [clone.program.with_name("overlay-ingest"), DATASET]
        subprocess.run(command, cwd=clone.dir, env=clone.environment, check=True, timeout=clone.timeout)
    return clones


def test_readme(clones):
    lines = re.findall(r"^overlay ((?:query|sql) .*)", (PROJECT / "README.md").read_text(), re.M)
    query, statement = map(shlex.split, lines)
    with clones["linux"] as linux:
        # A limit may select any of the rows.
        candidates = linux.run(*query[: query.index("--limit")]).splitlines()
        expected = linux.run(*statement, text=False)
    with clones["windows"] as windows:
        sample = windows.run(*query).splitlines()
        assert len(sample) == 1 + 5 and set(sample) <= set(candidates)
        assert windows.run(*statement, text=False) == expected


def test_mixed_cluster_matches_oracle_with_a_node_of_each_system_killed(clones):
    config = two_hosts_on_loopback()
    windows = host_with_data(clones["windows"], config)
    linux = host_with_data(clones["linux"], config)
    linux.run("tls", "init")
    shutil.copytree(linux.dir / ".overlay", windows.dir / ".overlay")
    with ExitStack() as stack:
        for host, nodes in (windows, "A,B,D"), (linux, "C,E,F"):
            stack.callback(host.run, "down", "--only", nodes)
            host.run("up", "--detach", "--only", nodes)
        linux.run("status", "--wait", "120")
        check_statements(linux)
        # Afterwards, only Windows has the days of team green, and only Linux those of team pink.
        windows.run("fault", "kill", "D")
        linux.run("fault", "kill", "C")
        check_statements(windows)
        check_ranges(windows)


def two_hosts_on_loopback():
    """Assigns free ports in advance, because the hosts share no state directory in which to find them."""
    config = shipped_config("two_hosts.json", dataset={}, faults=True)
    with ExitStack() as stack:
        for process in config["processes"].values():
            listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
            process["host"], process["port"] = listener.getsockname()
    return config


def host_with_data(clone, config):
    """Returns a directory beside the clone's `configs`, from which the relative path of the dataset is the same."""
    return Cluster(config, clone.program, clone.dir / "host", OVERLAY_KEY="5a" * 32)


def check_statements(client):
    oracle = Path(os.environ["ORACLE"])
    statements = sorted(oracle.glob("sql/*.sql"))
    assert len(statements) == 20
    for statement in statements:
        client.run("sql", "-f", statement, "-o", "result.csv")
        order = ["--unordered"] if statement.read_text().startswith("-- unordered") else []
        files = [statement.with_suffix(".csv"), client.dir / "result.csv"]
        subprocess.run([sys.executable, oracle / "compare.py", *files, *order], check=True)


def check_ranges(client):
    cases = json.loads(Path(os.environ["ORACLE"], "ranges.json").read_text())["cases"]
    assert len(cases) == 8
    for case in cases:
        words = "query {parameter} {min} {max} --from {from} --to {to} --columns utc,concentration".format(**case).split()
        if case["bbox"]:
            words.append("--bbox={south},{west},{north},{east}".format(**case["bbox"]))
        rows = list(csv.DictReader(client.run(*words).splitlines()))
        assert len(rows) == case["rows"], case
        assert sum(row["utc"] < "2020-08-21" for row in rows) == case["green_rows"], case
        assert sum(round(float(row["concentration"]) * 10) for row in rows) == case["sum_tenths"], case
