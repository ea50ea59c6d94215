import os
import subprocess
import tempfile
from pathlib import Path

import pytest
from launcher import PROGRAM, Cluster, generate_dataset, shipped_config


@pytest.fixture(scope="module", autouse=True)
def six_nodes(tmp_path_factory):
    """Runs six nodes in the working directory, where the package finds their key, and puts the programs on PATH."""
    if os.environ.get("FIRE"):
        root = Path(os.environ["FIRE"]).resolve()
    else:
        root = tmp_path_factory.mktemp("client") / "data"
        generate_dataset(root, days=46, sites=20)
    ingest = subprocess.run([PROGRAM.with_name("overlay-ingest"), root], capture_output=True, text=True)
    # Exit code 3 means that some rows were rejected, which is expected.
    assert ingest.returncode in (0, 3), ingest.stderr
    dataset = {"name": root.name, "root": str(root), "cache": str(root / ".overlay")}
    # Disable replication and repair, so that the partitions of a killed node stay unavailable during the tests.
    config = shipped_config("one_host.json", dataset, replicas=1, repair_after_s=3600)
    with tempfile.TemporaryDirectory() as directory, Cluster(config, directory=directory), pytest.MonkeyPatch.context() as patch:
        patch.chdir(directory)
        patch.setenv("PATH", str(PROGRAM.parent), prepend=os.pathsep)
        yield


@pytest.fixture(autouse=True)
def print_logs():
    """Prints the end of each node's log, which pytest shows if the test has failed."""
    yield
    for log in sorted(Path("logs").glob("*.log")):
        print(log, *log.read_text(errors="replace").splitlines()[-5:], sep="\n")
