"""A cluster in a temporary directory whose nodes serve the PostgreSQL protocol."""

import atexit
import contextlib
import functools
import os
import subprocess
import tempfile
from pathlib import Path

import launcher
import psycopg

TIMEOUT_S = 300
# Returns more rows than all buffers hold, and then divides by zero.
FAILS_LATE = "SELECT a, 1 / (100000 - a) AS quotient, b FROM generate_series(1, 3) u(b), generate_series(1, 100000) t(a)"
# Computes for much longer than any test waits.
SLOW = "SELECT sum(sin(a + b)) FROM generate_series(1, 100000) t(a), generate_series(1, 100000) u(b)"


def run(*command, **options):
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("OVERLAY_", "PG"))}
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, **options)


def configuration(dataset):
    """Configures the Leader A, which stores the dataset, and B, which forwards queries. The dataset is only read."""
    config = launcher.linked_config(
        "AB",
        "all",
        {"postgres_port": 0},
        dataset={"name": "data", "root": str(Path(dataset).resolve()), "cache": "cache", "table": "observations"},
        strategies={"forwarding_strategy": "parallel", "async_forwarding": True, "chunking_strategy": "adaptive", "fairness_strategy": "fair_queue"},
        state_dir=".overlay",
    )
    config["processes"]["B"]["holds_data"] = False
    return config


class Cluster(launcher.Cluster):
    def address(self, node="A"):
        host, port = self.state(node, "postgres_address").split(":")
        return host, int(port)

    def url(self, node="A"):
        return "postgresql://%s:%d/overlay?user=analyst" % self.address(node)

    def connect(self, node="A", autocommit=True, **options):
        return psycopg.connect(self.url(node), autocommit=autocommit, **options)


@functools.cache
def cluster():
    """Returns the cluster that all tests share. Its nodes stop when Python exits."""
    stack = contextlib.ExitStack()
    dataset = os.environ.get("FIRE")
    if not dataset:
        dataset = Path(stack.enter_context(tempfile.TemporaryDirectory()), "data")
        launcher.generate_dataset(dataset, days=3, sites=20)
    shared = stack.enter_context(Cluster(configuration(dataset)))
    atexit.register(stack.close)
    return shared
