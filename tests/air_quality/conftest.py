import tarfile

import pytest

from . import required_directory


@pytest.fixture(scope="session")
def denver(tmp_path_factory):
    """Returns a directory with `sensors.csv` and `monitors.csv`, the uncleaned hours of Denver's network in 2018 and 2019."""
    directory = tmp_path_factory.mktemp("denver")
    with tarfile.open(required_directory("DATASETS") / "denver-network-2018.tar.xz") as archive:
        for name in "sensors.csv", "monitors.csv":
            (directory / name).write_bytes(archive.extractfile(f"denver-network-2018/{name}").read())
    return directory
