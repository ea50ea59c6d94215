"""Runs the SQL tests of Overlay's added syntax through the PostgreSQL port, which rewrites statements of its own accord.

The files check the values. Here a query must succeed, and return as many rows.
"""

from pathlib import Path

import psycopg
import pytest

from .support import cluster

pytestmark = pytest.mark.step("postgresql-port")

TOPICS = ["any_all", "asof_join", "datetime_functions", "distinct_on", "gap_fill", "generate_series", "pivot", "time_bucket", "time_series"]


def statements(topic):
    """Yields each statement that must succeed, and its number of rows if that is known. See tests/sql/README.md."""
    definitions = ""
    for record in (Path(__file__).parents[1] / "sql" / f"{topic}.slt").read_text().split("\n\n"):
        lines = [line for line in record.strip().splitlines() if not line.startswith("#")]
        if not lines or lines[0].startswith("onlyif") or " error" in lines[0]:
            continue
        sql, separator, rows = "\n".join(lines[1:]).partition("\n----")
        if sql.startswith("DEFINE "):
            definitions = f"WITH {sql.removeprefix('DEFINE ')}\n"
        elif sql.startswith("SET "):
            yield sql, None
        # The tests of limits are slow, and `observations` has other rows here.
        elif not any(text in sql for text in ["COLUMNS OF", "100000", "observations"]):
            yield definitions + sql, rows.count("\n") if separator else None


@pytest.mark.parametrize("topic", TOPICS)
def test_documented_forms_run(topic):
    tested = list(statements(topic))
    assert tested
    failures = []
    with cluster().connect() as connection:
        for sql, expected in tested:
            try:
                count = connection.execute(sql).rowcount
            except psycopg.Error as error:
                failures.append((sql, str(error)))
                continue
            if expected not in (None, count):
                failures.append((sql, f"{count} rows instead of {expected}"))
    assert failures == []


def test_times_have_no_trailing_zeros():
    with cluster().connect() as connection:
        result = connection.pgconn.exec_(b"SELECT TIME '10:20:30.25', TIME '10:20:30', TIME '10:20:30.0000001'")
    assert [result.get_value(0, column) for column in range(3)] == [b"10:20:30.25", b"10:20:30", b"10:20:30"]
