#!/usr/bin/env bash
# DataFusion 55.0.0: a LIMIT is pushed through a window into the GROUP BY below it, so the window counts one group
# instead of three. Without the LIMIT it counts three.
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


groups = "SELECT a, count(*) OVER () AS n FROM (VALUES (1), (2), (3)) AS t(a) GROUP BY a ORDER BY a"
print(query(groups + " LIMIT 1")[0][1], query(groups)[0][1])
END
)
recorded='1 3'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
