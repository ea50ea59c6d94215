import os
from pathlib import Path

import pytest
from launcher import PROGRAM


@pytest.fixture(scope="session")
def programs(tmp_path_factory):
    """Maps each system to its `overlay`. The same directory has its `overlay-ingest`."""
    if "WINDOWS_BIN_DIR" not in os.environ:
        pytest.skip("requires WINE and WINDOWS_BIN_DIR")
    directory = tmp_path_factory.mktemp("bin")
    for name in "overlay", "overlay-ingest":
        (directory / name).symlink_to(Path(__file__).with_name("wrapper"))
    return {"windows": directory / "overlay", "linux": PROGRAM}
