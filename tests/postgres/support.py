"""A cluster in a temporary directory whose nodes serve the PostgreSQL protocol."""

import atexit
import functools
import json
import os
import subprocess
import tempfile
from pathlib import Path

import psycopg

TIMEOUT_S = 300
# Returns more rows than all buffers hold, and then divides by zero.
FAILS_LATE = "SELECT a, 1 / (100000 - a) AS quotient, b FROM generate_series(1, 3) u(b), generate_series(1, 100000) t(a)"
# Computes for much longer than any test waits.
SLOW = "SELECT sum(sin(a + b)) FROM generate_series(1, 100000) t(a), generate_series(1, 100000) u(b)"


def run(*command, **options):
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("OVERLAY_", "PG"))}
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, **options)


class Cluster:
    """A working directory for `overlay`. Its nodes stop when Python exits."""

    def __init__(self, bin_dir):
        self.bin_dir = Path(bin_dir).resolve()
        self.temporary = tempfile.TemporaryDirectory()
        self.directory = Path(self.temporary.name)
        self.options = []
        atexit.register(self.stop)

    def start(self, dataset):
        """Starts the Leader A, which stores the dataset, and B, which forwards queries. The dataset is only read."""
        common = {"team": "all", "host": "127.0.0.1", "port": 0, "postgres_port": 0}
        config = {
            "dataset": {"name": "data", "root": str(Path(dataset).resolve()), "cache": "cache", "table": "observations"},
            "teams": {"all": {"from": "20000101", "to": "20991231"}},
            "strategies": {"forwarding_strategy": "parallel", "async_forwarding": True, "chunking_strategy": "adaptive", "fairness_strategy": "fair_queue"},
            "state_dir": ".overlay",
            "processes": {
                "A": {"id": "A", "role": "leader", "neighbors": ["B"], "holds_data": True, **common},
                "B": {"id": "B", "role": "team_leader", "neighbors": ["A"], "holds_data": False, **common},
            },
        }
        (self.directory / "config.json").write_text(json.dumps(config))
        self.options = ["--config", "config.json"]
        self.overlay("up", "--detach")
        return self

    def stop(self):
        run(self.bin_dir / "overlay", *self.options, "down", cwd=self.directory)

    def overlay(self, *words):
        result = run(self.bin_dir / "overlay", *self.options, *words, cwd=self.directory)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def address(self, node="A"):
        [file] = self.directory.glob(f".overlay/nodes/{node}*/postgres_address")
        host, port = file.read_text().split(":")
        return host, int(port)

    def url(self, node="A"):
        return "postgresql://%s:%d/overlay?user=analyst" % self.address(node)

    def connect(self, node="A", autocommit=True, **options):
        return psycopg.connect(self.url(node), autocommit=autocommit, **options)


@functools.cache
def cluster():
    """Returns the cluster that all tests share."""
    shared, dataset = Cluster(os.environ["BIN_DIR"]), os.environ.get("FIRE")
    if not dataset:
        dataset = shared.directory / "data"
        run(shared.bin_dir / "overlay-ingest", "generate", dataset, "--days", "3", "--sites", "20", check=True)
    return shared.start(dataset)
