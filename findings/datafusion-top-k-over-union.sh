#!/usr/bin/env bash
# DataFusion 55.0.0: ORDER BY a, b LIMIT 3 over a UNION ALL can omit the rows with the smaller b if b is constant in
# each branch. Each branch drops b from its sort keys, but the branches share one top-k threshold. The result is correct
# without the LIMIT.
#
# Exits with 0 if the behaviour reproduces and with 1 if it has changed.
set -euo pipefail
work_dir=$(mktemp -d)
trap 'rm -rf "$work_dir"' EXIT
python3 -m venv "$work_dir/env"
"$work_dir/env/bin/pip" install --quiet datafusion==55.0.0 pyarrow==26.0.1
actual=$("$work_dir/env/bin/python" - <<'END'
import datafusion

context = datafusion.SessionContext()
context.sql("CREATE TABLE t AS SELECT column1 AS a FROM (VALUES (1), (1), (2), (1))").collect()
parts = "SELECT a, 128 AS b FROM t UNION ALL SELECT 1, 5"


def first(limit):
    rows = context.sql(f"SELECT b FROM ({parts}) AS q ORDER BY a, b {limit}").collect()
    return [row["b"] for batch in rows for row in batch.to_pylist()][:3]


print(first("LIMIT 3"), first(""))
END
)
recorded='[128, 128, 128] [5, 128, 128]'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
