"""Exports tables in the Delta format, and compares what other libraries read with the rows that were imported.

Requires `deltalake`, `duckdb`, `polars` and `pyarrow`. DuckDB reads through `deltalake`, because its own Delta
extension is a download. To test S3 with SeaweedFS:

    export AWS_ENDPOINT=http://127.0.0.1:8333 AWS_ALLOW_HTTP=true AWS_REGION=us-east-1
    export AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test
    weed mini -dir="$(mktemp -d)" -ip=127.0.0.1 -ip.bind=127.0.0.1 &
    echo 's3.bucket.create -name exports' | weed shell -master=127.0.0.1:9333
    S3_URL=s3://exports .ci/run delta-export
"""

import os
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal

import duckdb
import polars
import pyarrow as pa
import pyarrow.compute
import pyarrow.parquet
import pytest
from deltalake import DeltaTable

pytestmark = pytest.mark.step("delta-export")

# Not a whole millisecond, which is the precision of a file's bounds.
START = datetime(2024, 1, 1, 0, 0, 0, 500, timezone.utc)
VALUES = {
    "site name": (pa.string(), ["north", "Süd"]),
    "tiny": (pa.int8(), [-128, 127]),
    "byte": (pa.uint8(), [0, 255]),
    "word": (pa.uint32(), [0, 2**32 - 1]),
    "huge": (pa.uint64(), [0, 2**64 - 1]),
    "level": (pa.float64(), [0.1, float("inf")]),
    "price": (pa.decimal128(9, 2), [Decimal("-0.01"), Decimal("9999999.99")]),
    "valid": (pa.bool_(), [True, False]),
    "day": (pa.date32(), [date(1969, 12, 31), date(2024, 2, 29)]),
    "clock": (pa.time64("us"), [time(0), time(23, 59, 59)]),
    "bytes": (pa.binary(), [b"", b"\xff"]),
    "list": (pa.list_(pa.uint16()), [[], [65535, None]]),
    "point": (pa.struct({"x": pa.uint8(), "label": pa.string()}), [{"x": 200, "label": "a"}, {"x": None, "label": None}]),
}


def make_rows(ids):
    columns = {name: pa.array([[*values, None][id % 3] for id in ids], type) for name, (type, values) in VALUES.items()}
    return pa.table({"at": [START + timedelta(days=10 * id) for id in ids], "id": list(ids), **columns})


def check_readers(location, expected):
    table = DeltaTable(location)
    readers = {
        "deltalake": table.to_pyarrow_dataset().to_table(),
        "Polars": polars.read_delta(location).to_arrow(),
        "DuckDB": duckdb.from_arrow(table.to_pyarrow_dataset()).to_arrow_table(),
    }
    for reader, rows in readers.items():
        assert rows.num_rows == len(expected), (reader, rows.num_rows)
        for actual, wanted in zip(rows.sort_by("id").to_pylist(), expected):
            assert actual == wanted, (reader, actual, wanted)
    # Readers skip files by their bounds, which must include the first and the last row.
    assert len(table.file_uris()) > 1
    for row in expected[0], expected[-1]:
        assert table.to_pyarrow_dataset().to_table(filter=pyarrow.compute.field("at") == row["at"])["id"].to_pylist() == [row["id"]]
        assert polars.scan_delta(location).filter(polars.col("at") == row["at"]).collect()["id"].to_list() == [row["id"]]


def test_other_libraries_read_the_exported_rows(cluster):
    directory = cluster.dir
    root = f"{s3}/{directory.name}" if (s3 := os.environ.get("S3_URL")) else directory

    def overlay(*words, code=0, message=""):
        assert message in cluster.run(*words, code=code)

    def load(name, rows, *flags):
        pyarrow.parquet.write_table(rows, f"{directory}/rows.parquet")
        overlay("import", "rows.parquet", "--table", name, *flags)

    def export(name, to, **expected):
        overlay("table", "export", name, "-o", f"{root}/{to}", "--format", "delta", **expected)

    as_exported = lambda rows: [row | {"clock": row["clock"] and str(row["clock"])} for row in rows.to_pylist()]
    first, later = make_rows(range(90)), make_rows(range(90, 99))
    load("readings", first, "--time", "at")
    export("readings", "first")
    export("readings", "first", code=1, message="is not empty")
    check_readers(f"{root}/first", as_exported(first))

    later = later.append_column("added", [range(9)])
    load("readings", later)
    export("readings", "second")
    check_readers(f"{root}/second", [row | {"added": None} for row in as_exported(first)] + as_exported(later))

    # The first partition has been written when the second fails.
    load("precise", pa.table({"at": pa.array([10**18, 11 * 10**17 + 1], pa.timestamp("ns", "UTC")), "id": [0, 1]}))
    export("precise", "third", code=1, message='.000000001Z of column "at"')
    export("readings", "third")
    load("cases", pa.table({"pair": [{"t": 1, "T": 2}], "id": [0]}))
    export("cases", "fourth", code=1, message="only in case")
    overlay("table", "export", "readings", "-o", "s3://bucket/key", code=2, message="--format delta")
