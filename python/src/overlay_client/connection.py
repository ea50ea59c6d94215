"""A connection to the Leader of an Overlay, and what can be asked."""

from __future__ import annotations

import datetime
import math
import re
from collections.abc import Sequence
from types import TracebackType
from typing import Any

import pyarrow as pa
import pyarrow.flight

from .answer import Answer
from .calls import call
from .errors import DetailsOfCalls
from .protobuf import command, content, field, first, flag

#: The Leader of the configuration that the project ships.
LEADER = "127.0.0.1:60051"

#: What identifies a site, in every row.
KEY = "full_aqs_id"

#: A statement has at most 500 parameters.
_KEYS_MAX = 500

#: Endpoints of one result that are read in parallel.
_ENDPOINTS_MAX = 8

#: Seconds to wait for a cancellation, so that a silent Leader does not delay Ctrl-C for long.
_CANCEL_TIMEOUT = 3.0

#: A Leader that says nothing for so long is taken for lost.
_KEEPALIVE = [("grpc.keepalive_time_ms", 10_000), ("grpc.keepalive_timeout_ms", 15_000)]

Date = str | datetime.date


def connect(
    address: str = LEADER,
    *,
    team: str | None = None,
    client: str | None = None,
    timeout: float | None = None,
    allow_partial: bool = False,
    tz: str | None = None,
) -> Connection:
    """Connects to the Leader at `host:port`.

    `team` is billed for the queries, `client` is a name of yours that fairness between clients goes by. An answer that is not there
    after `timeout` seconds is an error; without one the Leader's own limit holds. With `allow_partial` an answer may lack dates that
    no node can give: `Answer.coverage` names them.

    `tz` is the session time zone, an IANA name such as "America/Los_Angeles"; the default is UTC. It decides where days begin, both in SQL
    and in `query(dates=...)`, and it is the zone of the instants in a result.

    Nothing is sent before the first question.
    """
    return Connection(address, team=team, client=client, timeout=timeout, allow_partial=allow_partial, tz=tz)


class Connection:
    """See `connect`. Threads may share one."""

    def __init__(
        self,
        address: str,
        *,
        team: str | None,
        client: str | None,
        timeout: float | None,
        allow_partial: bool,
        tz: str | None = None,
    ) -> None:
        address = address.removeprefix("grpc://")
        if not re.fullmatch(r"(\[[^]]+]|[^:/]+):\d+", address):
            raise ValueError(f"{address!r} is no address of a Leader; write host:port")
        self._flight = pyarrow.flight.FlightClient(
            f"grpc://{address}", generic_options=_KEEPALIVE, middleware=[DetailsOfCalls()]
        )
        named = {"team": team, "client": client, "timeout": timeout, "tz": tz, "allow-partial": str(allow_partial).lower()}
        headers = [(b"overlay-max-endpoints", str(_ENDPOINTS_MAX).encode())]
        for name, value in named.items():
            if not str(value).isascii():
                raise ValueError(f"{name} may have letters without accents only, not {value!r}")
            if value is not None:
                headers.append((f"overlay-{name}".encode(), str(value).encode()))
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

    def sql(self, statement: str, *values: Any) -> Answer:
        """Asks in SQL. `?` in the statement, or `$1`, stand for the values: strings, numbers, None, and the types of `datetime`.

        A `datetime` with a zone is an instant; one without is a wall-clock time. A `timedelta` is an interval.
        """

        def ask() -> Answer:
            if values:
                asked = command("CommandPreparedStatementQuery", field(1, self._bound(statement, values)))
            else:
                asked = command("CommandStatementQuery", field(1, statement.encode()))
            info = self._info(asked)
            return Answer(info, lambda ticket: self._flight.do_get(ticket, self._options), self._cancel)

        return call(ask, forget=Answer.cancel)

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
    ) -> Answer:
        """Asks for observations: a parameter such as "PM2.5" whatever its letter case, concentrations from `min` to `max`, whole days in
        the session time zone from the first to the second of `dates` (`date`, "YYYY-MM-DD" or "YYYYMMDD"), and `bbox` as south, west,
        north, east.

        All bounds are inclusive. A missing concentration matches no bound. Rows come in no particular order.
        `table` defaults to the only table, or else to `observations`.
        """
        conditions: list[str] = []
        values: list[Any] = []

        def require(condition: str, *wanted: Any) -> None:
            conditions.append(condition)
            values.extend(wanted)

        if any(bound is not None and math.isnan(bound) for bound in (min, max, *(bbox or ()))):
            raise ValueError("a bound is not a number")
        if parameter is not None:
            require("upper(parameter) = ?", parameter.upper())
        if min is not None:
            require("concentration >= ?", float(min))
        if max is not None:
            require("concentration <= ?", float(max))
        if dates is not None:
            begin, end = (_date(date) for date in dates)
            require("utc::date >= ? AND utc::date <= ?", begin, end)
        if bbox is not None:
            south, west, north, east = (float(degrees) for degrees in bbox)
            require("latitude >= ? AND latitude <= ?", south, north)
            # A box whose west is greater than its east crosses 180 degrees.
            require(f"(longitude >= ? {'AND' if west <= east else 'OR'} longitude <= ?)", west, east)
        wanted = ", ".join(_quoted(column) for column in columns) or "*"
        where = f" WHERE {' AND '.join(conditions)}" if conditions else ""
        at_most = f" LIMIT {int(limit)}" if limit is not None else ""
        return self.sql(f"SELECT {wanted} FROM {_quoted(table or self._default_table())}{where}{at_most}", *values)

    def get_all(self) -> Answer:
        """Every observation."""
        return self.query()

    def get_by_key(self, *keys: str) -> Answer:
        """The observations of these sites (`full_aqs_id`), in the order of the keys and then of time. At most 500 keys at a time."""
        if not 0 < len(keys) <= _KEYS_MAX:
            raise ValueError(f"{len(keys)} keys; at least one, and at most {_KEYS_MAX} at a time")
        marks = [f"${place + 1}" for place in range(len(keys))]
        places = ", ".join(f"({mark}, {place})" for place, mark in enumerate(marks))
        return self.sql(
            f"SELECT o.* FROM {_quoted(self._default_table())} AS o"
            f" JOIN (VALUES {places}) AS wanted (key, place) ON o.{KEY} = wanted.key"
            f" WHERE o.{KEY} IN ({', '.join(marks)}) ORDER BY place, utc, parameter",
            *keys,
        )

    def get_by_prefix(self, prefix: str) -> Answer:
        """The observations of all sites whose `full_aqs_id` begins so."""
        return self.sql(f"SELECT * FROM {_quoted(self._default_table())} WHERE starts_with({KEY}, ?)", prefix)

    def tables(self) -> dict[str, pa.Schema]:
        """The tables that there are, and their columns."""

        def ask() -> Any:
            info = self._info(command("CommandGetTables", flag(5)))
            return self._flight.do_get(info.endpoints[0].ticket, self._options).read_all().to_pylist()

        found = call(ask)
        return {row["table_name"]: pa.ipc.read_schema(pa.py_buffer(row["table_schema"])) for row in found}

    def _default_table(self) -> str:
        """Returns the only table, or else `observations`. Earlier versions (`NAME@1`) do not count."""
        current = [name for name in self.tables() if "@" not in name]
        return current[0] if len(current) == 1 else "observations"

    def _info(self, asked: bytes) -> pyarrow.flight.FlightInfo:
        return self._flight.get_flight_info(pyarrow.flight.FlightDescriptor.for_command(asked), self._options)

    def _bound(self, statement: str, values: Sequence[Any]) -> bytes:
        """The handle of the statement with these values."""
        request = command("ActionCreatePreparedStatementRequest", field(1, statement.encode()))
        [result] = self._flight.do_action(pyarrow.flight.Action("CreatePreparedStatement", request), self._options)
        handle = first(content(result.body.to_pybytes()), 1)
        row = pa.record_batch([pa.array([value]) for value in values], names=[f"${n + 1}" for n in range(len(values))])
        asked = pyarrow.flight.FlightDescriptor.for_command(command("CommandPreparedStatementQuery", field(1, handle)))
        writer, reader = self._flight.do_put(asked, row.schema, self._options)
        with writer:
            writer.write_batch(row)
            writer.done_writing()
            return first(reader.read().to_pybytes(), 1)

    def _cancel(self, info: pyarrow.flight.FlightInfo) -> None:
        action = pyarrow.flight.Action("CancelFlightInfo", field(1, info.serialize()))
        list(self._flight.do_action(action, self._cancel_options))


def _date(date: Date) -> datetime.date:
    if isinstance(date, datetime.date):
        # A datetime is a date too, but would be bound as a timestamp.
        return datetime.date(date.year, date.month, date.day)
    parts = re.fullmatch(r"(\d{4})(-?)(\d{2})\2(\d{2})", date, re.ASCII)
    if parts is None:
        raise ValueError(f"{date!r} is not a date; write YYYY-MM-DD or YYYYMMDD")
    return datetime.date(int(parts[1]), int(parts[3]), int(parts[4]))


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'
