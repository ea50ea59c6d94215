"""A client for Overlay, a distributed SQL engine for air-quality data.

    import overlay_client

    with overlay_client.connect("127.0.0.1:60051") as overlay:
        smoke = overlay.query("PM2.5", 35, 500, dates=("2020-08-15", "2020-09-15")).to_pandas()
        means = overlay.sql("SELECT utc, avg(concentration) FROM observations WHERE parameter = ? GROUP BY utc", "PM2.5")
        print(means.to_polars())

The client uses Arrow Flight SQL, so any other Flight SQL driver returns the same rows.
"""

from .connection import Connection, connect
from .direct import Part
from .errors import (
    IncompleteResult,
    InvalidRequest,
    OverlayError,
    Refused,
    StaleResultWarning,
    TimeIsOver,
    Unavailable,
)
from .result import Coverage, Result

__all__ = [
    "Connection",
    "Coverage",
    "IncompleteResult",
    "InvalidRequest",
    "OverlayError",
    "Part",
    "Refused",
    "Result",
    "StaleResultWarning",
    "TimeIsOver",
    "Unavailable",
    "connect",
]
