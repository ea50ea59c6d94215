"""Tests on the publishers' real files in the directories SAMPLES and DATASETS, and on the 2020 fire season in FIRE."""

import os
from pathlib import Path


def required_directory(variable):
    """Returns the directory in an environment variable, or skips the calling module."""
    if not os.environ.get(variable):
        # Benchmarks import this package without pytest.
        import pytest

        pytest.skip(f"{variable} is not set", allow_module_level=True)
    return Path(os.environ[variable]).resolve()
