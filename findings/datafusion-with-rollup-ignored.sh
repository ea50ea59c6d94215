#!/usr/bin/env bash
# DataFusion 55.0.0: GROUP BY a WITH ROLLUP is executed as GROUP BY a, so the total row is silently missing. GROUP BY
# ROLLUP (a) returns it.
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


values = "(VALUES (1), (2)) AS t(a)"
print(len(query(f"SELECT a, count(*) FROM {values} GROUP BY a WITH ROLLUP")), end=" ")
print(len(query(f"SELECT a, count(*) FROM {values} GROUP BY ROLLUP (a)")))
END
)
recorded='2 3'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
