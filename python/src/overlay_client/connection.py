"""The connection to the Leader, and the methods that query and upload."""

from __future__ import annotations

import datetime
import json
import math
import os
import pathlib
import re
import urllib.parse
from collections.abc import Callable, Sequence
from types import TracebackType
from typing import Any

import pyarrow as pa
import pyarrow.flight

from .calls import call, open_flight
from .direct import PART_ROWS, Filter, Part, quoted, select, to_dask
from .discovery import LEADER, LocalCluster
from .errors import warn_if_stale
from .protobuf import command, content, field, first, flag
from .result import Result, stale_reason
from .upload import Mode, checked_key, find_key, ingest

#: The column that identifies a site in AirNow observations.
KEY = "full_aqs_id"

#: A statement has at most 500 parameters.
_KEYS_MAX = 500

#: Endpoints of one result that are read in parallel.
_ENDPOINTS_MAX = 8

#: Seconds to wait for a cancellation, so that a silent Leader does not delay Ctrl-C for long.
_CANCEL_TIMEOUT = 3.0

_KEY_HEADER = b"overlay-key"

#: Matches the start of a statement that writes.
_WRITE = re.compile(r"(?:\s|--[^\n]*\n|/\*(?:[^*]|\*(?!/))*\*/)*(?:insert|update|delete|truncate|create|alter|drop)\b", re.IGNORECASE)

Date = str | datetime.date


def connect(
    address: str | None = None,
    *,
    team: str | None = None,
    client: str | None = None,
    timeout: float | None = None,
    allow_partial: bool = False,
    require_current: bool = False,
    tz: str | None = None,
    cluster_key: str | None = None,
    token: str | None = None,
    ca_file: str | os.PathLike[str] | None = None,
) -> Connection:
    """Connects to the Leader at `host:port`, or with TLS at `tls://host:port`.

    The default is the cluster that the `overlay` command would use: that of `OVERLAY_CONFIG`, or of the working directory
    or one of its parents. Its TLS setting, authority and key apply too. Where there is none, the default is the Leader of
    the shipped configuration, 127.0.0.1:60051.

    With TLS, `token` is an access token, which determines the team, and `ca_file` is the cluster's `ca.crt`. The
    defaults are the variables `OVERLAY_TOKEN` and `OVERLAY_CA`. A publicly signed certificate needs no `ca_file`.

    Queries are charged to `team`. `client` identifies the caller for fair sharing between clients. A query fails after
    `timeout` seconds; the default is the Leader's limit. With `allow_partial`, a result may omit dates that no node can
    serve, and `Result.coverage` lists them.

    If no majority of the cluster is reachable, a query issues a `StaleResultWarning` and sets `Result.stale`. With
    `require_current`, it raises `Unavailable` instead.

    `tz` is the session time zone, an IANA name such as "America/Los_Angeles"; the default is UTC. It determines where
    days begin, both in SQL and in `query(dates=...)`, and it is the time zone of the timestamps in a result.

    `cluster_key` is the content of the cluster's `cluster.key` file, which writes require. The default is the variable
    `OVERLAY_KEY`. Without it, and only for a loopback address, the key of the local cluster is used.

    The connection is opened by the first query.
    """
    return Connection(
        address,
        team=team,
        client=client,
        timeout=timeout,
        allow_partial=allow_partial,
        require_current=require_current,
        tz=tz,
        cluster_key=cluster_key,
        token=token,
        ca_file=ca_file,
    )


class Connection:
    """A connection created by `connect`. It is thread-safe."""

    def __init__(
        self,
        address: str | None,
        *,
        team: str | None,
        client: str | None,
        timeout: float | None,
        allow_partial: bool,
        require_current: bool = False,
        tz: str | None = None,
        cluster_key: str | None = None,
        token: str | None = None,
        ca_file: str | os.PathLike[str] | None = None,
    ) -> None:
        try:
            local = LocalCluster.find()
        except (OSError, ValueError):
            # As for the command, a configuration matters only if it must supply the address.
            if not address:
                raise
            local = None
        variables = os.environ.get("OVERLAY_TOKEN"), os.environ.get("OVERLAY_CA")
        if not address and local:
            address = f"{'tls' if local.uses_tls else 'grpc'}://{local.address()}"
        address = address or LEADER
        is_plain = address.startswith("grpc://")
        address, has_scheme = re.subn(r"^((grpc\+)?tls|https)://", "", address.removeprefix("grpc://"))
        uses_tls = has_scheme or (not is_plain and (any(variables) or (local and local.uses_tls)))
        if not re.fullmatch(r"(\[[^]]+]|[^:/]+):\d+", address):
            raise ValueError(f"invalid Leader address {address!r}; expected host:port")
        if uses_tls:
            token, ca_file = token or variables[0], ca_file or variables[1]
            if local and not ca_file:
                ca_file = local.ca_file()
                # The cluster's own authority proves that the peer may see the key.
                if not token and not cluster_key and (ca_file or local.has_address(address)):
                    cluster_key = local.key()
            if not token and not cluster_key:
                cluster_key = os.environ.get("OVERLAY_KEY") or None
        elif token or ca_file:
            raise ValueError(f"token and ca_file require TLS; connect to tls://{address}")
        if token and not re.fullmatch(r"ovl_[0-9a-f]{64}", token.strip()):
            raise ValueError("invalid token; expected the line that `overlay cluster token create` printed")
        self._token_headers = [(b"authorization", f"Bearer {token.strip()}".encode())] if token else []
        self._authorities = pathlib.Path(ca_file).read_bytes() if ca_file else None
        self._location = f"grpc+{'tls' if uses_tls else 'tcp'}://{address}"
        self._flight = open_flight(self._location, self._authorities)
        named = {"team": team, "client": client, "timeout": timeout, "tz": tz, "allow-partial": str(allow_partial).lower()}
        named["require-current"] = "true" if require_current else None
        headers = [(b"overlay-max-endpoints", str(_ENDPOINTS_MAX).encode()), *self._token_headers]
        for name, value in named.items():
            if not str(value).isascii():
                raise ValueError(f"{name} must contain only ASCII characters, got {value!r}")
            if value is not None:
                headers.append((f"overlay-{name}".encode(), str(value).encode()))
        self._host = address.rpartition(":")[0]
        self._key = None if cluster_key is None else checked_key(cluster_key, "cluster_key")
        if self._key is not None:
            headers.append((_KEY_HEADER, self._key.encode()))
        self._headers = tuple(headers)
        self._options = pyarrow.flight.FlightCallOptions(headers=headers)
        self._cancel_options = pyarrow.flight.FlightCallOptions(headers=headers, timeout=_CANCEL_TIMEOUT)

    def __enter__(self) -> Connection:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        self._flight.close()

    def sql(self, statement: str, *values: Any, idempotency_key: str | None = None) -> Result:
        """Runs a SQL statement. `values` are bound to its `?` or `$1` placeholders: strings, numbers, None or `datetime` types.

        A `datetime` with a time zone is an instant; one without is a wall-clock time. A `timedelta` is an interval.
        A list can be the operand of `= ANY(?)`.

        A statement that writes, such as INSERT or DELETE, needs the same credential as `upload`. It has been applied when
        this method returns, and its result is one row with the columns `rows` and `version`. If the connection fails, it
        can be repeated safely only with the same `idempotency_key`, a unique ASCII string.
        """
        headers = list(self._headers)
        if _WRITE.match(statement) and not (self._key or self._token_headers) and (key := find_key(self._host)):
            headers.append((_KEY_HEADER, key.encode()))
        if idempotency_key is not None:
            headers.append((b"overlay-idempotency-key", idempotency_key.encode("ascii")))

        return self._run(lambda: self._command(statement, values), pyarrow.flight.FlightCallOptions(headers=headers))

    def _run(self, encode: Callable[[], bytes], options: pyarrow.flight.FlightCallOptions) -> Result:
        def execute() -> Result:
            info = self._info(encode(), options)
            return Result(info, lambda ticket: self._flight.do_get(ticket, self._options), self._cancel)

        query_result = call(execute, discard=Result.cancel)
        warn_if_stale(query_result.stale)
        return query_result

    def query(
        self,
        parameter: str | None = None,
        min: float | None = None,
        max: float | None = None,
        *,
        dates: tuple[Date, Date] | None = None,
        bbox: tuple[float, float, float, float] | None = None,
        columns: Sequence[str] = (),
        limit: int | None = None,
        table: str | None = None,
    ) -> Result:
        """Runs a range query and returns the matching observations in no particular order.

        - `parameter`: a name such as "PM2.5", case-insensitive.
        - `min`, `max`: bounds on `concentration`, in a table of air-quality files on `value`, and in a declared table on any
          value of the parameter. A null matches no bound.
        - `dates`: the first and last day in the session time zone, each a `date`, "YYYY-MM-DD" or "YYYYMMDD".
        - `bbox`: south, west, north and east in degrees.
        - `table`: defaults to the only table, or else to `observations`, or else to the only table of air-quality data.

        All bounds are inclusive.
        """
        if any(bound is not None and math.isnan(bound) for bound in (min, max, *(bbox or ()))):
            raise ValueError("a bound is not a number")
        filters = {"table": table or self._default_table()[0], "parameter": parameter, "min": min, "max": max, "limit": limit}
        if dates is not None:
            filters["from"], filters["to"] = (_date(date).isoformat() for date in dates)
        if bbox is not None:
            filters["bbox"] = ",".join(str(float(degrees)) for degrees in bbox)
        if columns:
            filters["columns"] = ",".join(columns)
        encoded = urllib.parse.urlencode({name: value for name, value in filters.items() if value is not None})
        return self._run(lambda: f"?{encoded}".encode(), self._options)

    def get_all(self) -> Result:
        """Returns all observations."""
        return self.query()

    def get_by_key(self, *keys: str, table: str | None = None) -> Result:
        """Returns the observations of up to 500 sites, ordered as the keys are and then by time."""
        if not 0 < len(keys) <= _KEYS_MAX:
            raise ValueError(f"expected 1 to {_KEYS_MAX} keys, got {len(keys)}")
        table, key, order = self._site_table(table)
        marks = [f"${index + 1}" for index in range(len(keys))]
        key_rows = ", ".join(f"({mark}, {index})" for index, mark in enumerate(marks))
        return self.sql(
            f"SELECT o.* FROM {quoted(table)} AS o"
            f' JOIN (VALUES {key_rows}) AS wanted ("wanted key", "wanted place") ON {key} = "wanted key"'
            f' WHERE {key} IN ({", ".join(marks)}) ORDER BY "wanted place", {order}',
            *keys,
        )

    def get_by_prefix(self, prefix: str, *, table: str | None = None) -> Result:
        """Returns the observations of all sites whose ID starts with `prefix`."""
        table, key, _ = self._site_table(table)
        return self.sql(f"SELECT * FROM {quoted(table)} WHERE starts_with({key}, ?)", prefix)

    def parts(
        self, source: str, *, columns: Sequence[str] = (), filters: Sequence[Filter] = (), part_rows: int = PART_ROWS
    ) -> list[Part]:
        """Divides the current version of a table into at least one part. Parts are read without passing the Leader.

        - `source`: a table name, or a SELECT that only filters and projects one table.
        - `columns`: the columns to read; all by default.
        - `filters`: conditions such as `("aqi", ">", 100)`, all of which a row must meet. The nodes evaluate them. The
          operators are those of comparisons, "in" and "not in" with a list, and "is" and "is not" with None.
        - `part_rows`: the approximate number of rows per part before filtering. A partition is never divided.
        """
        statement, values = select(source, columns, filters)
        options = pyarrow.flight.FlightCallOptions(headers=[*self._headers, (b"overlay-direct-rows", b"%d" % part_rows)])
        info = call(lambda: self._info(self._command(statement, values), options))
        warn_if_stale(stale_reason(info))

        def part(endpoint: pyarrow.flight.FlightEndpoint) -> Part:
            # Any node serves a ticket, so a client that can reach only one still gets its rows.
            locations = dict.fromkeys([*(location.uri.decode() for location in endpoint.locations), self._location])
            return Part(info.schema, tuple(locations), endpoint.ticket.ticket, self._headers, self._authorities)

        return [part(endpoint) for endpoint in info.endpoints]

    def to_dask(
        self, source: str, *, columns: Sequence[str] = (), filters: Sequence[Filter] = (), part_rows: int = PART_ROWS
    ) -> Any:
        """Returns a Dask DataFrame with one partition for each of the `parts`. It can be computed for one hour."""
        return to_dask(self.parts(source, columns=columns, filters=filters, part_rows=part_rows))

    def upload(
        self,
        table: str,
        data: Any,
        *,
        mode: Mode = "create_append",
        time: str | None = None,
        key: str | Sequence[str] | None = None,
        time_format: str | None = None,
        time_zone: str | None = None,
        granularity: str | None = None,
        preset: str | None = None,
        stamp: str | None = None,
        file_name: str | None = None,
    ) -> int:
        """Writes all rows of `data` to a table, or none of them, and returns their number.

        Requires a token with the write role, or the cluster key.

        `data` is a pandas or Polars DataFrame, or any object with `__arrow_c_stream__`, such as a pyarrow Table or a
        DuckDB relation. A pandas index becomes a column if it has a name or holds times.

        - `mode`: "create_append" creates the table if necessary. "create" fails if it exists, and "append" if it does
          not. "replace" discards its rows and columns.
        - `time`: the time column of a new table, or "none". It is inferred by default.
        - `key`: the columns that, with the time, identify a row of a new table. Writing such a row again updates it.
        - `time_format`: the `strftime` format of times that are strings.
        - `time_zone`: the time zone of times that have none; the default is that of the table's first import, or UTC.
        - `granularity`: the time range of a partition: "hour", "day", "month" or "year".
        - `preset`: the layout of a publisher's data, or "none" to keep its own columns. It is recognised by default.
        - `stamp`: with a preset, whether a time is the "start" or the "end" of its interval.
        - `file_name`: for the presets that name a site after its file.
        """
        named = {
            "time": time,
            "key": key if key is None or isinstance(key, str) else ",".join(key),
            "time_format": time_format,
            "time_zone": time_zone,
            "granularity": granularity,
            "preset": preset,
            "stamp": stamp,
            "file_name": file_name,
        }
        options = {name: value for name, value in named.items() if value is not None}
        cluster_key = self._key or (None if self._token_headers else find_key(self._host))
        headers = [(_KEY_HEADER, cluster_key.encode())] if cluster_key else self._token_headers
        return ingest(self._flight, pyarrow.flight.FlightCallOptions(headers=headers), table, data, mode, options)

    def tables(self) -> dict[str, pa.Schema]:
        """Returns the schema of each table and view, by name."""
        return {row["table_name"]: pa.ipc.read_schema(pa.py_buffer(row["table_schema"])) for row in self._listing()}

    def _listing(self) -> Any:
        def execute() -> Any:
            info = self._info(command("CommandGetTables", flag(5)))
            return self._flight.do_get(info.endpoints[0].ticket, self._options).read_all().to_pylist()

        return call(execute)

    def _default_table(self) -> tuple[str, pa.Schema]:
        """Returns the name and the schema of the default table."""
        # Views and the sides of a conflict (`NAME@A`) do not count.
        listing = [row for row in self._listing() if row["table_type"] == "TABLE" and "@" not in row["table_name"]]
        tables = {row["table_name"]: pa.ipc.read_schema(pa.py_buffer(row["table_schema"])) for row in listing}
        observations = [name for name in tables if name == "observations"]
        air_quality = [name for name, schema in tables.items() if _declaration(schema) or {"parameter", "utc"} <= set(schema.names)]
        for candidates in list(tables), observations, air_quality:
            if len(candidates) == 1:
                return candidates[0], tables[candidates[0]]
        if not tables:
            raise ValueError("there are no tables; create one with `upload` or `overlay import`")
        raise ValueError(f"there is no default table among {', '.join(sorted(tables))}; use `table=...` or `sql`")

    def _site_table(self, table: str | None) -> tuple[str, str, str]:
        """Returns the name of `table` or of the default table, and as SQL its site IDs and the order of a site's rows."""
        table, schema = (table, self.tables().get(table.partition("@")[0], pa.schema([]))) if table else self._default_table()
        declaration = _declaration(schema)
        if declaration is None:
            return table, "site_id" if "site_id" in schema.names and KEY not in schema.names else KEY, "utc, parameter"
        site = declaration["site"]
        key = f"{quoted(site['column'])}::text" if "column" in site else "'" + site["constant"].replace("'", "''") + "'"
        order = [schema.metadata[b"overlay:time_column"].decode(), declaration["values"][0]["parameter"].get("column")]
        return table, key, ", ".join(quoted(column) for column in order if column)

    def _info(self, encoded: bytes, options: pyarrow.flight.FlightCallOptions | None = None) -> pyarrow.flight.FlightInfo:
        return self._flight.get_flight_info(pyarrow.flight.FlightDescriptor.for_command(encoded), options or self._options)

    def _command(self, statement: str, values: Sequence[Any]) -> bytes:
        if values:
            return command("CommandPreparedStatementQuery", field(1, self._prepare_and_bind(statement, values)))
        return command("CommandStatementQuery", field(1, statement.encode()))

    def _prepare_and_bind(self, statement: str, values: Sequence[Any]) -> bytes:
        """Prepares the statement, binds the values and returns the handle."""
        request = command("ActionCreatePreparedStatementRequest", field(1, statement.encode()))
        [result] = self._flight.do_action(pyarrow.flight.Action("CreatePreparedStatement", request), self._options)
        handle = first(content(result.body.to_pybytes()), 1)
        row = pa.record_batch([pa.array([value]) for value in values], names=[f"${n + 1}" for n in range(len(values))])
        descriptor = pyarrow.flight.FlightDescriptor.for_command(command("CommandPreparedStatementQuery", field(1, handle)))
        writer, reader = self._flight.do_put(descriptor, row.schema, self._options)
        with writer:
            writer.write_batch(row)
            writer.done_writing()
            return first(reader.read().to_pybytes(), 1)

    def _cancel(self, info: pyarrow.flight.FlightInfo) -> None:
        action = pyarrow.flight.Action("CancelFlightInfo", field(1, info.serialize()))
        list(self._flight.do_action(action, self._cancel_options))


def _declaration(schema: pa.Schema) -> Any:
    """Returns the declaration of a listed table, or None."""
    return json.loads((schema.metadata or {}).get(b"overlay:declaration", b"null"))


def _date(date: Date) -> datetime.date:
    if isinstance(date, datetime.date):
        # A datetime is a date too, but would be bound as a timestamp.
        return datetime.date(date.year, date.month, date.day)
    parts = re.fullmatch(r"(\d{4})(-?)(\d{2})\2(\d{2})", date, re.ASCII)
    if parts is None:
        raise ValueError(f"{date!r} is not a date; write YYYY-MM-DD or YYYYMMDD")
    return datetime.date(int(parts[1]), int(parts[3]), int(parts[4]))
