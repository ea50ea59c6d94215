"""Shows a row counter in a notebook while a result is being read."""

from __future__ import annotations

import sys
import time
from typing import Any

#: Seconds before the counter first appears, and between updates.
UPDATE_INTERVAL_S = 0.5


class Progress:
    """A line below the notebook cell that is updated as rows arrive."""

    def __init__(self, total: int) -> None:
        """Creates a counter. `total` is negative if the row count is unknown."""
        self._rows = 0
        self._of = f" of {total:,}" if total >= 0 else ""
        self._shown_at = time.monotonic()
        self._line: Any = None
        ipython = sys.modules.get("IPython")
        shell = ipython.get_ipython() if ipython is not None else None
        # Only Jupyter kernels can update a line in place; terminal IPython uses another shell class.
        self._is_notebook = type(shell).__name__ == "ZMQInteractiveShell"

    def add(self, rows: int) -> None:
        self._rows += rows
        if self._is_notebook and time.monotonic() - self._shown_at >= UPDATE_INTERVAL_S:
            self._shown_at = time.monotonic()
            self._show(f"{self._rows:,}{self._of} rows …")

    def end(self) -> None:
        if self._line is not None:
            self._show(f"{self._rows:,} rows")

    def _show(self, text: str) -> None:
        from IPython.display import TextDisplayObject, display  # type: ignore[import-not-found]

        class Line(TextDisplayObject):  # type: ignore[misc]
            def __repr__(self) -> str:
                return text

        if self._line is None:
            self._line = display(Line(), display_id=True)
        else:
            self._line.update(Line())
