#!/usr/bin/env bash
# DataFusion 55.0.0: abs(v) FILTER (WHERE v > 0) is accepted and returns abs(v) for every row. FILTER is applied only to
# aggregates and is silently ignored elsewhere. DuckDB rejects the statement.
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


rows = "(VALUES (-1), (2)) AS t (v)"
found = context.sql(f"SELECT abs(v) FILTER (WHERE v > 0) AS a FROM {rows} ORDER BY v").collect()
print([row["a"] for batch in found for row in batch.to_pylist()])
END
)
recorded='[1, 2]'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
