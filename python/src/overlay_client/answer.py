"""The rows of an answer, as they come or all at once."""

from __future__ import annotations

import contextlib
import json
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.flight

from .calls import call
from .errors import IncompleteAnswer
from .progress import Progress

if TYPE_CHECKING:
    import pandas
    import polars


@dataclass(frozen=True)
class Coverage:
    """What became of the dates that a query was about."""

    #: `ready`, or `partial` if some are missing and that was allowed.
    status: str
    rows: int
    #: How many `partitions` were `answered`, `pruned` or `not_needed`; the `gaps`; days that are `left_out` of all answers.
    details: dict[str, Any]

    @property
    def is_complete(self) -> bool:
        return self.status == "ready"


class _Reading:
    """The streams of one answer, which several threads may read at the same time."""

    def __init__(
        self, open_stream: Callable[[pyarrow.flight.Ticket], pyarrow.flight.FlightStreamReader], progress: Progress
    ) -> None:
        self._open = open_stream
        self._progress = progress
        self._lock = threading.Lock()
        self._unfinished: list[pyarrow.flight.FlightStreamReader] = []
        self._has_ended = False
        #: As the last part says it.
        self.coverage: Coverage | None = None

    def rows(self, ticket: pyarrow.flight.Ticket) -> Iterator[pa.RecordBatch]:
        stream = call(lambda: self._open(ticket))
        with self._lock:
            self._unfinished.append(stream)
            if self._has_ended:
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
        """Also if left early, or interrupted: what nobody reads is not computed either."""
        with self._lock:
            self._has_ended = True
            self._progress.end()
            for stream in self._unfinished:
                stream.cancel()


class Answer:
    """The answer to one query, to be read once.

    Iterating gives record batches as they arrive. An answer that breaks off raises an error, so rows that were read without one are all
    that there are.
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
        """The columns."""
        return self._info.schema

    @property
    def coverage(self) -> Coverage:
        """How the answer ended. Known once all rows were read."""
        if self._coverage is None:
            raise ValueError("the answer was not read to its end yet")
        return self._coverage

    def __iter__(self) -> Iterator[pa.RecordBatch]:
        with self._reading() as reading:
            for part in self._info.endpoints:
                yield from reading.rows(part.ticket)

    @contextlib.contextmanager
    def _reading(self) -> Iterator[_Reading]:
        """All parts are to be read in it: only then is the answer whole."""
        if self._is_read:
            raise ValueError("an answer can be read once; ask again, or keep the table of to_arrow()")
        self._is_read = True
        reading = _Reading(self._open, Progress(self._info.total_records))
        try:
            yield reading
        finally:
            reading.end()
            if len(self._info.endpoints) > 1 or reading.coverage is None:
                # Closing a stream ends nothing, because tickets can be read again. Stop the query and free its rows.
                with contextlib.suppress(Exception):
                    self._cancel(self._info)
        if reading.coverage is None:
            raise IncompleteAnswer("the answer ended without saying that it is whole", reason="NO_FOOTER")
        self._coverage = reading.coverage

    def cancel(self) -> None:
        """Ends the query. Reading on raises an error."""
        call(lambda: self._cancel(self._info))

    def __del__(self) -> None:
        # What is never read is not computed either. The Overlay would find out by itself, after half a minute.
        if not self._is_read:
            with contextlib.suppress(Exception):
                self._cancel(self._info)

    def to_arrow(self) -> pa.Table:
        """All rows as an Arrow table."""
        # A long answer that was there at once comes in parts.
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
        """All rows as a pandas frame: times with their zone, and whole numbers and truths that may be missing as such."""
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
        """All rows as a Polars frame. Raises `TypeError` for an interval column: Polars has only durations."""
        import polars

        for column in self.schema:
            if pa.types.is_interval(column.type):
                remedy = "cast it to text, use extract(epoch FROM ...), or call to_pandas()"
                raise TypeError(f"column {column.name!r} is an interval, which Polars cannot store; {remedy}")
        frame = polars.from_arrow(self.to_arrow())
        assert isinstance(frame, polars.DataFrame)
        return frame

    def __repr__(self) -> str:
        columns = ", ".join(self.schema.names)
        end = "not read yet" if self._coverage is None else f"{self._coverage.rows:,} rows, {self._coverage.status}"
        return f"<Answer: {columns}; {end}>"
