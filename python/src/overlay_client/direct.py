"""Direct reads: parts of a table that other processes fetch in parallel, from the nodes that store them."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Sequence
from typing import Any

import pyarrow as pa
import pyarrow.flight

from .calls import open_flight
from .errors import OverlayError, Refused, Unavailable, convert_errors

#: The default number of stored rows per part: about 100 MB in pandas.
PART_ROWS = 1_000_000

#: A condition: a column, an operator and a value. NULL and NaN compare as in SQL.
Filter = tuple[str, str, Any]

_COMPARISONS = {"=": "=", "==": "=", "!=": "<>", "<": "<", "<=": "<=", ">": ">", ">=": ">="}
_OPERATORS = [*_COMPARISONS, "in", "not in", "is", "is not"]


@dataclasses.dataclass(frozen=True)
class Part:
    """Some rows of one table version. A part can be pickled, and has the same rows whenever it is read within an hour."""

    schema: pa.Schema = dataclasses.field(repr=False)
    #: The nodes to try, in order.
    locations: tuple[str, ...]
    ticket: bytes = dataclasses.field(repr=False)
    headers: tuple[tuple[bytes, bytes], ...] = dataclasses.field(repr=False)
    authorities: bytes | None = dataclasses.field(default=None, repr=False)

    def batches(self) -> Iterator[pa.RecordBatch]:
        """Yields the rows in no particular order. Tries the next node only until a row has arrived."""
        options, has_rows = pyarrow.flight.FlightCallOptions(headers=list(self.headers)), False
        for location in self.locations:
            try:
                with open_flight(location, self.authorities) as flight, convert_errors():
                    for chunk in flight.do_get(pyarrow.flight.Ticket(self.ticket), options):
                        has_rows = True
                        yield chunk.data
                return
            except OverlayError as error:
                if has_rows or location == self.locations[-1] or not isinstance(error, (Unavailable, Refused)):
                    raise

    def to_arrow(self) -> pa.Table:
        """Reads all rows of the part."""
        return pa.Table.from_batches(list(self.batches()), self.schema)


def quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def select(source: str, columns: Sequence[str], filters: Sequence[Filter]) -> tuple[str, list[Any]]:
    """Returns a statement over a table or a SELECT, and the values of its placeholders."""
    conditions: list[str] = []
    values: list[Any] = []
    for column, operator, value in filters:
        if operator in _COMPARISONS:
            conditions.append(f"{quoted(column)} {_COMPARISONS[operator]} ?")
            values.append(value)
        elif operator in ("in", "not in") and not isinstance(value, str):
            marks = ", ".join("?" for _ in value)
            conditions.append(f"{quoted(column)} {operator} ({marks})" if marks else str(operator == "not in"))
            values.extend(value)
        elif operator in ("is", "is not") and value is None:
            conditions.append(f"{quoted(column)} {operator} NULL")
        else:
            raise ValueError(
                f"invalid filter {(column, operator, value)!r}; the operators are {', '.join(_OPERATORS)}, "
                "where 'in' takes a list and 'is' takes None"
            )
    # A table name has no spaces.
    relation = f"({source.strip().removesuffix(';')}\n) AS source" if len(source.split()) > 1 else quoted(source)
    where = f" WHERE {' AND '.join(conditions)}" if conditions else ""
    return f"SELECT {', '.join(map(quoted, columns)) or '*'} FROM {relation}{where}", values


def to_dask(parts: Sequence[Part]) -> Any:
    import dask.dataframe

    return dask.dataframe.from_map(_read_frame, parts, meta=_to_frame(parts[0].schema.empty_table()), label="overlay")


def _read_frame(part: Part) -> Any:
    return _to_frame(part.to_arrow())


def _to_frame(table: pa.Table) -> Any:
    import pandas

    # With NumPy's types, an integer column would become a float column only in the parts that contain a null.
    def dtype(kind: pa.DataType) -> Any:
        return None if pa.types.is_floating(kind) or pa.types.is_timestamp(kind) else pandas.ArrowDtype(kind)

    return table.to_pandas(types_mapper=dtype)
