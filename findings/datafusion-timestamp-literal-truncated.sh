#!/usr/bin/env bash
# DataFusion 55.0.0: a timestamp literal is truncated to whole seconds when it is compared with a column in seconds.
# 01:00:00 then equals 01:00:00.5, is not less than it, and is included by BETWEEN. If both operands are columns, the
# coarser one is widened correctly. Parquet has no timestamps in seconds, but Arrow tables and CSV readers do.
#
# Exits with 0 if the behaviour reproduces and with 1 if it has changed.
set -euo pipefail
work_dir=$(mktemp -d)
trap 'rm -rf "$work_dir"' EXIT
python3 -m venv "$work_dir/env"
"$work_dir/env/bin/pip" install --quiet datafusion==55.0.0 pyarrow==26.0.1
actual=$("$work_dir/env/bin/python" - <<'END'
import datafusion
import pyarrow as pa

context = datafusion.SessionContext()
hour = pa.array([1598922000], pa.timestamp("s"))
half = pa.array([1598922000_500], pa.timestamp("ms"))
context.register_record_batches("t", [[pa.record_batch([hour, half], ["hour", "half"])]])


def count(condition):
    return context.sql(f"SELECT count(*) AS n FROM t WHERE {condition}").to_pydict()["n"][0]


constant = "TIMESTAMP '2020-09-01 01:00:00.5'"
print("constant: =", count(f"hour = {constant}"), "<", count(f"hour < {constant}"), end=" | ")
print("column: =", count("hour = half"), "<", count("hour < half"))
END
)
recorded='constant: = 1 < 0 | column: = 0 < 1'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
