import pytest
from launcher import Cluster


@pytest.fixture
def cluster():
    """Runs the node that `overlay up` starts without a configuration."""
    with Cluster() as cluster:
        yield cluster
