"""A data source for PySpark 4.1 or later. Its tasks read from the nodes that store the rows.

    overlay_client.spark.register(spark)
    frame = spark.read.format("overlay").option("address", "127.0.0.1:60051").load("observations")

`load` takes a table name, or a SELECT that only filters and projects. The options are `part_rows`, and `address`,
`team`, `client`, `tz`, `token`, `ca_file` and `cluster_key` as in `connect`.

The nodes always apply the conditions of that SELECT. With the option `push_filters`, they also apply those that are
added to the frame later. Such a frame must be scanned only once: Spark 4.3 keeps the pushed filters, and silently
applies them to other scans of the same `load`.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterator, Mapping
from typing import Any

import pyarrow as pa
from pyspark.sql import datasource
from pyspark.sql.pandas.types import from_arrow_schema, to_arrow_schema

from .connection import connect
from .direct import PART_ROWS, Filter, Part

_CONNECTION_OPTIONS = ("team", "client", "tz", "token", "ca_file", "cluster_key")

_OPERATORS = {
    datasource.EqualTo: "=",
    datasource.LessThan: "<",
    datasource.LessThanOrEqual: "<=",
    datasource.GreaterThan: ">",
    datasource.GreaterThanOrEqual: ">=",
    datasource.In: "in",
    datasource.IsNull: "is",
    datasource.IsNotNull: "is not",
}

#: Keeps a statement well below its limit of 500 parameters.
_VALUES_MAX = 200


def register(spark: Any) -> None:
    """Adds the format "overlay" to a Spark session, and enables filter pushdown for Python data sources."""
    spark.conf.set("spark.sql.python.filterPushdown.enabled", "true")
    spark.dataSource.register(OverlaySource)


class OverlaySource(datasource.DataSource):  # type: ignore[misc]
    """The format "overlay". Use `register` to add it to a session."""

    @classmethod
    def name(cls) -> str:
        return "overlay"

    def schema(self) -> Any:
        fields = [(field.name, _spark_type(field.type)) for field in _parts(self.options, [], [])[0].schema]
        return from_arrow_schema(pa.schema(fields), prefer_timestamp_ntz=True)

    def reader(self, schema: Any) -> _Reader:
        return _Reader(dict(self.options), _arrow_schema(schema))


class _Reader(datasource.DataSourceReader):  # type: ignore[misc]
    def __init__(self, options: Mapping[str, str], schema: pa.Schema) -> None:
        self._options, self._schema = options, schema
        self._filters: list[Filter] = []

    def pushFilters(self, filters: list[Any]) -> Iterator[Any]:
        """Keeps the filters that Overlay evaluates, and yields the others."""
        is_enabled, values = self._options.get("push_filters", "").lower() == "true", 0
        for condition in filters:
            operator, value = _OPERATORS.get(type(condition)), getattr(condition, "value", None)
            values += len(condition.value) if operator == "in" else 1
            if is_enabled and operator and len(condition.attribute) == 1 and values <= _VALUES_MAX:
                self._filters.append((condition.attribute[0], operator, value))
            else:
                yield condition

    def partitions(self) -> list[Any]:
        return [datasource.InputPartition(part) for part in _parts(self._options, self._schema.names, self._filters)]

    def read(self, partition: Any) -> Iterator[pa.RecordBatch]:
        return (batch.cast(self._schema) for batch in partition.value.batches())


def _parts(options: Mapping[str, str], columns: list[str], filters: list[Filter]) -> list[Part]:
    if "path" not in options:
        raise ValueError('name a table or a SELECT, as in load("observations")')
    settings: dict[str, Any] = {name: options.get(name) for name in _CONNECTION_OPTIONS}
    with connect(options.get("address"), **settings) as overlay:
        part_rows = int(options.get("part_rows", PART_ROWS))
        return overlay.parts(options["path"], columns=columns, filters=filters, part_rows=part_rows)


def _arrow_schema(schema: Any) -> pa.Schema:
    # Newer releases require a time zone. Older ones assume UTC, and lack the parameter.
    takes_time_zone = "timezone" in inspect.signature(to_arrow_schema).parameters
    return to_arrow_schema(schema, **({"timezone": "UTC"} if takes_time_zone else {}))


def _spark_type(kind: pa.DataType) -> pa.DataType:
    """Spark has no unsigned integers."""
    if pa.types.is_unsigned_integer(kind):
        return pa.int64() if kind.bit_width < 64 else pa.decimal128(20, 0)
    return kind
