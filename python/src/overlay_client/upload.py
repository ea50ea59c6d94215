"""Sends data frames to a table with Flight SQL bulk ingestion, and finds the key that permits it."""

from __future__ import annotations

import contextlib
import os
import re
import sys
import threading
from collections.abc import Iterator, Mapping
from typing import Any, Literal

import pyarrow as pa
import pyarrow.flight

from .calls import call
from .discovery import LocalCluster, is_loopback
from .protobuf import command, field, fields, integer

Mode = Literal["create_append", "create", "append", "replace"]

#: The values of `TableNotExistOption` and `TableExistsOption` for each mode. The names are ADBC's.
_MODES = {"create_append": (1, 2), "create": (1, 1), "append": (2, 2), "replace": (1, 3)}

#: The size above which a batch is split. A node accepts messages of up to 16 MiB.
_BATCH_BYTES_MAX = 4 << 20


def find_key(host: str) -> str | None:
    """Returns the key in `OVERLAY_KEY`, or for a loopback address that of the local cluster."""
    if key := os.environ.get("OVERLAY_KEY"):
        return checked_key(key, "OVERLAY_KEY")
    # The key is sent unencrypted, and another host may belong to another cluster.
    if not is_loopback(host):
        return None
    local = LocalCluster.find()
    key = local.key() if local else None
    return checked_key(key, f"cluster.key in {local.state}") if local and key else None


def checked_key(key: str, source: str) -> str:
    """Returns the key without surrounding white space. Raises `ValueError` if it is malformed."""
    if not re.fullmatch(r"[0-9a-fA-F]{64}", key.strip()):
        raise ValueError(f"{source} is not a cluster key: expected 64 hexadecimal digits")
    return key.strip()


def ingest(
    flight: pyarrow.flight.FlightClient,
    call_options: pyarrow.flight.FlightCallOptions,
    table: str,
    data: Any,
    mode: Mode,
    options: Mapping[str, str],
) -> int:
    """Uploads the rows and returns their number."""
    if mode not in _MODES:
        raise ValueError(f"invalid mode {mode!r}; expected one of {', '.join(_MODES)}")
    if_not_exist, if_exists = _MODES[mode]
    request = field(1, integer(1, if_not_exist) + integer(2, if_exists)) + field(2, table.encode())
    request += b"".join(field(1000, field(1, name.encode()) + field(2, value.encode())) for name, value in options.items())
    descriptor = pyarrow.flight.FlightDescriptor.for_command(command("CommandStatementIngest", request))
    batches = _to_reader(data)
    schema = pa.schema([column.with_type(_without_views(column.type)) for column in batches.schema])
    interrupted = threading.Event()
    source_errors: list[Exception] = []

    def parts() -> Iterator[pa.RecordBatch]:
        try:
            for batch in batches:
                yield from _split(batch if batch.schema == schema else batch.cast(schema))
        except Exception as error:
            source_errors.append(error)
            raise

    def send() -> int:
        writer, reader = flight.do_put(descriptor, schema, call_options)
        try:
            for part in parts():
                writer.write_batch(part)
                if interrupted.is_set():
                    raise InterruptedError
        except BaseException:
            # pyarrow cannot cancel the call, and closing it would commit the rows that were sent. A message without
            # Arrow data makes the node discard them.
            with contextlib.suppress(pa.ArrowException, OSError), writer:
                writer.write_metadata(pa.py_buffer(b"abort"))
            raise
        with writer:
            writer.done_writing()
            result = reader.read()
        return int(dict(fields(result.to_pybytes())).get(1, 0))

    try:
        return call(send)
    except Exception:
        # The status of the abandoned call would hide the cause.
        if source_errors:
            raise source_errors[0] from None
        raise
    finally:
        interrupted.set()


def _to_reader(data: Any) -> pa.RecordBatchReader:
    pandas, polars = sys.modules.get("pandas"), sys.modules.get("polars")
    if pandas is not None and isinstance(data, pandas.DataFrame):
        # Any other index only numbers the rows.
        if any(name is not None for name in data.index.names) or isinstance(data.index, pandas.DatetimeIndex):
            data = data.reset_index()
        data = pa.Table.from_pandas(data, preserve_index=False)
    elif polars is not None and isinstance(data, polars.DataFrame):
        # Unlike the stream interface, this converts nested string views too.
        data = data.to_arrow()
    if not hasattr(data, "__arrow_c_stream__"):
        raise TypeError(f"cannot upload a {type(data).__name__}; pass a data frame or an object with __arrow_c_stream__")
    return pa.RecordBatchReader.from_stream(data)


def _without_views(data_type: pa.DataType) -> pa.DataType:
    """Replaces view types, because each slice of such a column would be sent with the values of all."""
    return {pa.string_view(): pa.large_string(), pa.binary_view(): pa.large_binary()}.get(data_type, data_type)


def _split(batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
    # A dictionary is sent once, in a message of its own.
    size = sum((column.indices if pa.types.is_dictionary(column.type) else column).nbytes for column in batch.columns)
    if size <= _BATCH_BYTES_MAX or batch.num_rows == 1:
        yield batch
    else:
        yield from _split(batch.slice(0, batch.num_rows // 2))
        yield from _split(batch.slice(batch.num_rows // 2))
