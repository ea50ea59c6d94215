"""Query results, read as a stream of batches or as one table."""

from __future__ import annotations

import contextlib
import html
import json
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.flight

from .calls import call
from .errors import IncompleteResult
from .progress import Progress
from .protobuf import first

if TYPE_CHECKING:
    import pandas
    import polars

#: The number of rows that a notebook shows of a result.
SHOWN_ROWS = 10


@dataclass(frozen=True)
class Coverage:
    """Reports whether a result includes every partition that the query required."""

    #: `ready`, or `partial` if partitions are missing and `allow_partial` was set.
    status: str
    rows: int
    #: The counts `partitions`, `answered`, `pruned` and `not_needed`; the `gaps`; and the `unassigned_days`.
    details: dict[str, Any]

    @property
    def is_complete(self) -> bool:
        return self.status == "ready"


def stale_reason(info: pyarrow.flight.FlightInfo) -> str | None:
    """Returns the reason why a result is possibly stale, if there is one."""
    # pyarrow 17 does not expose `app_metadata`, which is field 7.
    reason: str | None = json.loads(first(info.serialize(), 7) or b"{}").get("stale")
    return reason


class _StreamGroup:
    """The streams of one result. Several threads may read them concurrently."""

    def __init__(
        self, open_stream: Callable[[pyarrow.flight.Ticket], pyarrow.flight.FlightStreamReader], progress: Progress
    ) -> None:
        self._open = open_stream
        self._progress = progress
        self._lock = threading.Lock()
        self._unfinished: list[pyarrow.flight.FlightStreamReader] = []
        self._is_closed = False
        #: Set from the footer of the last stream.
        self.coverage: Coverage | None = None

    def rows(self, ticket: pyarrow.flight.Ticket) -> Iterator[pa.RecordBatch]:
        stream = call(lambda: self._open(ticket))
        with self._lock:
            self._unfinished.append(stream)
            if self._is_closed:
                stream.cancel()
        while (message := call(lambda: next(stream, None))) is not None:
            if message.app_metadata is not None:
                end = json.loads(message.app_metadata.to_pybytes())
                self.coverage = Coverage(end["status"], end["rows"], end["coverage"])
            if message.data is not None and message.data.num_rows > 0:
                with self._lock:
                    self._progress.add(message.data.num_rows)
                yield message.data
        with self._lock:
            self._unfinished.remove(stream)

    def end(self) -> None:
        """Cancels unfinished streams, so that the server stops computing rows after an early exit or an interrupt."""
        with self._lock:
            self._is_closed = True
            self._progress.end()
            for stream in self._unfinished:
                stream.cancel()


class Result:
    """The result of one query. It can be read only once.

    Iteration yields record batches as they arrive. A truncated result raises an error, so a result that was read
    without an error is complete.
    """

    def __init__(
        self,
        info: pyarrow.flight.FlightInfo,
        open_stream: Callable[[pyarrow.flight.Ticket], pyarrow.flight.FlightStreamReader],
        cancel: Callable[[pyarrow.flight.FlightInfo], None],
    ) -> None:
        self._info = info
        self._open = open_stream
        self._cancel = cancel
        self._is_read = False
        self._coverage: Coverage | None = None

    @property
    def schema(self) -> pa.Schema:
        """The schema of the result."""
        return self._info.schema

    @property
    def stale(self) -> str | None:
        """The reason why the result may lack acknowledged writes, or None if it includes them all."""
        return stale_reason(self._info)

    @property
    def coverage(self) -> Coverage:
        """The coverage report. Raises `ValueError` until all rows have been read."""
        if self._coverage is None:
            raise ValueError("coverage is not available until all rows have been read")
        return self._coverage

    def __iter__(self) -> Iterator[pa.RecordBatch]:
        with self._reading() as reading:
            for part in self._info.endpoints:
                yield from reading.rows(part.ticket)

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        """Exports the rows through the Arrow PyCapsule interface, which DuckDB, Polars and pyarrow accept."""
        # The result counts as read only at the first batch, because DuckDB exports one stream just for its schema.
        return pa.RecordBatchReader.from_batches(self.schema, iter(self)).__arrow_c_stream__(requested_schema)

    @contextlib.contextmanager
    def _reading(self) -> Iterator[_StreamGroup]:
        """Yields the reader for all endpoints. On exit, verifies that the footer was received."""
        if self._is_read:
            raise ValueError("a result can be read only once; run the query again, or keep the table from to_arrow()")
        self._is_read = True
        reading = _StreamGroup(self._open, Progress(self._info.total_records))
        try:
            yield reading
        finally:
            reading.end()
            if len(self._info.endpoints) > 1 or reading.coverage is None:
                # Closing a stream does not stop the query, because tickets are reusable. Cancel it to free its rows.
                with contextlib.suppress(Exception):
                    self._cancel(self._info)
        if reading.coverage is None:
            raise IncompleteResult("the result ended without a footer and may be incomplete", reason="NO_FOOTER")
        self._coverage = reading.coverage

    def cancel(self) -> None:
        """Cancels the query. Further reads raise an error."""
        call(lambda: self._cancel(self._info))

    def __del__(self) -> None:
        # Cancel an unread query now. The server would otherwise expire it only after 30 seconds.
        if not self._is_read:
            with contextlib.suppress(Exception):
                self._cancel(self._info)

    def to_arrow(self) -> pa.Table:
        """Returns all rows as an Arrow table."""
        # A large result that is already complete has several endpoints, which are read in parallel.
        tickets = [part.ticket for part in self._info.endpoints]
        with self._reading() as reading:

            def read_all() -> list[pa.RecordBatch]:
                if len(tickets) == 1:
                    return list(reading.rows(tickets[0]))
                with ThreadPoolExecutor(len(tickets), "overlay-part") as threads:
                    parts = threads.map(lambda ticket: list(reading.rows(ticket)), tickets)
                    return [batch for part in parts for batch in part]

            batches = call(read_all)
        return pa.Table.from_batches(batches, schema=self.schema)

    def to_pandas(self) -> pandas.DataFrame:
        """Returns all rows as a pandas DataFrame, with time-zone-aware timestamps and nullable integer and Boolean types."""
        import pandas

        nullable = {
            pa.bool_(): pandas.BooleanDtype(),
            pa.int8(): pandas.Int8Dtype(),
            pa.int16(): pandas.Int16Dtype(),
            pa.int32(): pandas.Int32Dtype(),
            pa.int64(): pandas.Int64Dtype(),
        }
        return self.to_arrow().to_pandas(types_mapper=nullable.get)

    def to_polars(self) -> polars.DataFrame:
        """Returns all rows as a Polars DataFrame. Raises `TypeError` for an interval column: Polars has only durations."""
        import polars

        for column in self.schema:
            if pa.types.is_interval(column.type):
                remedy = "cast it to text, use extract(epoch FROM ...), or call to_pandas()"
                raise TypeError(f"column {column.name!r} is an interval, which Polars cannot store; {remedy}")
        frame = polars.from_arrow(self.to_arrow())
        assert isinstance(frame, polars.DataFrame)
        return frame

    def _repr_html_(self) -> str | None:
        """Shows the first rows in a notebook. Tickets are reusable, so the result can still be read afterwards."""
        if self._is_read:
            return None
        rows: list[tuple[Any, ...]] = []
        reading = _StreamGroup(self._open, Progress(self._info.total_records))
        try:
            for batch in (batch for part in self._info.endpoints for batch in reading.rows(part.ticket)):
                rows += zip(*(column.to_pylist() for column in batch.slice(0, SHOWN_ROWS + 1).columns))
                if len(rows) > SHOWN_ROWS:
                    break
        finally:
            reading.end()
        lines = ["".join(f"<th>{html.escape(name)}</th>" for name in self.schema.names)]
        lines += ["".join(f"<td>{html.escape(str(value))}</td>" for value in row) for row in rows[:SHOWN_ROWS]]
        more = f"<p>The first {SHOWN_ROWS} rows. <code>to_pandas()</code> reads all.</p>" if rows[SHOWN_ROWS:] else ""
        return f"<table><tr>{'</tr><tr>'.join(lines)}</tr></table>{more}"

    def __repr__(self) -> str:
        columns = ", ".join(self.schema.names)
        end = "not read yet" if self._coverage is None else f"{self._coverage.rows:,} rows, {self._coverage.status}"
        return f"<Result: {columns}; {end}>"
