#!/usr/bin/env bash
# DataFusion 55.0.0 (sqlparser 0.62): a IS DISTINCT FROM b AND c is parsed as a IS DISTINCT FROM (b AND c). If b is
# Boolean, the query returns the wrong rows without an error.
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


def query(sql):
    rows = [tuple(row.values()) for batch in context.sql(sql).collect() for row in batch.to_pylist()]
    return sorted(rows, key=str)


t = "(VALUES (true, true, false)) AS t(a, b, c)"
print(len(query(f"SELECT 1 AS x FROM {t} WHERE a IS DISTINCT FROM b AND c")), end=" ")
print(len(query(f"SELECT 1 AS x FROM {t} WHERE (a IS DISTINCT FROM b) AND c")))
END
)
recorded='1 0'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
