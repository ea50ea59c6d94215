"""The demo and the guides give the same results as on Linux. The guides contain their own checks."""

import os
import re
import sys
from pathlib import Path

import pytest
from launcher import PROJECT, Cluster

sys.path.insert(0, str(PROJECT / ".ci"))
import docs

pytestmark = pytest.mark.step("wine")


@pytest.fixture(autouse=True)
def allow_for_unoptimised_programs(monkeypatch):
    monkeypatch.setattr(docs, "RUN_TIMEOUT_S", 300)


def test_demo(programs):
    results = {}
    for system, program in programs.items():
        output = Cluster(program=program).run("demo")
        print(output)
        assert re.search(r"stopped +A B C D E F", output)
        results[system] = re.findall(r"^ +(result|verified|exit code) +([\d,]+)", output, re.M)
    assert {label for label, _ in results["linux"]} == {"result", "verified", "exit code"}
    assert results["windows"] == results["linux"]


@pytest.mark.parametrize("lab", ["lab_routing.md", "lab_failure.md"])
def test_lab(programs, lab):
    pages = [docs.BOOK / "teach/labs.md", docs.BOOK / "teach" / lab]
    assert docs.run_pages(pages, programs["windows"].parent) == 0


def test_network_guide(programs, tmp_path, monkeypatch):
    # Linux cannot install the wheel for Windows, so `pip` does nothing, and the checks use the client's source.
    (tmp_path / "pip").symlink_to("/bin/true")
    monkeypatch.setenv("PATH", f"{tmp_path}:{Path(sys.executable).parent}", prepend=os.pathsep)
    monkeypatch.setenv("PYTHONPATH", str(PROJECT / "python/src"))
    pages = [docs.BOOK / "network.md", PROJECT / "tests/network_guide.py"]
    assert docs.run_pages(pages, programs["windows"].parent) == 0
