"""Starts nodes and runs commands for the Python tests and benchmarks. It needs only the standard library.

    with Cluster(linked_config("ABC"), program="target/release/overlay") as cluster:
        cluster.run("import", "readings.csv")
        print(cluster.state("A", "http_address"))
"""

import contextlib
import json
import os
import subprocess
import tempfile
import time
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[1]
PROGRAM = Path(os.environ.get("BIN_DIR", PROJECT / "target/debug")).resolve() / "overlay"


class CommandError(RuntimeError):
    """A command ended with an unexpected exit code or output."""


def wait_until(condition, seconds=30, interval=0.02):
    """Polls until `condition` returns a true value. A costly one, which may start a program, is polled less often."""
    deadline = time.monotonic() + seconds
    while True:
        start = time.monotonic()
        if condition():
            return
        end = time.monotonic()
        assert end < deadline, f"the condition did not hold within {seconds} s"
        time.sleep(max(interval, min(8 * (end - start), 0.25)))


@contextlib.contextmanager
def memory_cgroup(bytes_max):
    """Yields the directory of a new cgroup of version 1 or 2, or `None` if this user cannot create one."""
    for root, limit in [("/sys/fs/cgroup/memory", "memory.limit_in_bytes"), ("/sys/fs/cgroup", "memory.max")]:
        if not os.access(f"{root}/cgroup.procs", os.W_OK):
            continue
        group = Path(root, f"overlay-{os.getpid()}")
        group.mkdir()
        try:
            if (group / limit).exists():
                (group / limit).write_text(str(bytes_max))
                yield group
                return
        finally:
            wait_until(lambda: not (group / "cgroup.procs").read_text())
            group.rmdir()
    yield None


def linked_config(nodes, team="green", node_settings={}, **settings):
    """Returns a configuration of fully linked nodes of one team, on free ports. The first node is the Leader."""
    roles = ["leader", "team_leader"] + ["worker"] * len(nodes)
    common = {"team": team, "host": "127.0.0.1", "port": 0, "holds_data": True, **node_settings}
    processes = {
        id: {"id": id, "role": role, "neighbors": [other for other in nodes if other != id], **common}
        for id, role in zip(nodes, roles)
    }
    return {"teams": {team: {"from": "20000101", "to": "20991231"}}, "processes": processes, **settings}


def shipped_config(name, dataset=None, **settings):
    """Returns a file of `configs/` with free ports, and with the state in the cluster's directory.

    `dataset` has the fields that change in the configured dataset. Without it, no dataset is configured.
    """
    config = json.loads((PROJECT / "configs" / name).read_text()) | {"state_dir": ".overlay"} | settings
    if dataset is None:
        del config["dataset"]
    else:
        config["dataset"] |= dataset
    for process in config["processes"].values():
        process["port"] = 0
    return config


def generate_dataset(directory, days, sites, program=PROGRAM):
    """Writes synthetic AirNow files, and returns the configuration of their dataset."""
    command = [Path(program).with_name("overlay-ingest"), "generate", directory, "--days", str(days), "--sites", str(sites)]
    subprocess.run(command, check=True, capture_output=True)
    return {"name": directory.name, "root": str(directory), "cache": str(directory / ".overlay")}


class Cluster:
    """A working directory for `overlay`. As a context manager, it runs its nodes, and it can be entered again.

    Without `config`, it has the one node that `overlay up` starts by default. Without `directory`, it uses a temporary
    one, which lasts as long as this object. `variables` replace the caller's `OVERLAY_*` environment variables.
    """

    def __init__(self, config=None, program=PROGRAM, directory=None, timeout=600, **variables):
        if directory is None:
            self.temporary = tempfile.TemporaryDirectory(prefix="overlay-")
            directory = self.temporary.name
        self.dir = Path(directory).absolute()
        self.dir.mkdir(exist_ok=True)
        self.config = config
        self.program = Path(program).absolute()
        self.timeout = timeout
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("OVERLAY_")}
        # The default limits would otherwise depend on the machine.
        self.environment = inherited | {"OVERLAY_MEMORY": "1TiB"} | variables
        if config:
            (self.dir / "overlay.json").write_text(json.dumps(config))

    def __enter__(self):
        try:
            self.run("up", "--detach")
        except BaseException:
            self.call("down")
            raise
        return self

    def __exit__(self, *_):
        self.run("down")

    @contextlib.contextmanager
    def start(self, *words, variables={}, **options):
        """Runs a command in the background until the block ends. `options` are those of `subprocess.Popen`."""
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        defaults = {"cwd": self.dir, "env": self.environment | variables, **pipes}
        with subprocess.Popen([self.program, *words], **defaults | options) as process:
            try:
                yield process
            finally:
                process.kill()

    def finish(self, process, code=0, message=""):
        """Waits for a started command, and checks its exit code and that it printed `message`.

        Returns its output, or its errors if `code` is not 0. Text is stripped, and bytes are unchanged.
        """
        output, errors = process.communicate(timeout=self.timeout)
        if process.returncode != code or message and message not in output + errors:
            raise CommandError(f"{process.args}: exit code {process.returncode}, expected {code} {message}\n{output}\n{errors}")
        result = errors if code else output
        return result.strip() if isinstance(result, str) else result

    def run(self, *words, code=0, message="", cwd=None, text=True, **variables):
        """Runs a command with further environment variables. `finish` describes the checks and the result."""
        with self.start(*words, variables=variables, cwd=cwd or self.dir, text=text) as process:
            return self.finish(process, code, message)

    def call(self, *words, **options):
        """Runs a command without checking it, and returns its `subprocess.CompletedProcess`."""
        with self.start(*words, **options) as process:
            output, errors = process.communicate(timeout=self.timeout)
        return subprocess.CompletedProcess(process.args, process.returncode, output, errors)

    def state(self, node="", name="address"):
        """Reads a file of a node's state directory, such as `pid`. `node` may be omitted if there is only one."""
        [file] = self.dir.glob(f".overlay/nodes/{node}*/{name}")
        return file.read_text().strip()

    def log(self, node):
        """Reads the log of a node that `overlay up` started."""
        return (self.dir / f"logs/{node}.log").read_text()
