#!/usr/bin/env bash
# DataFusion 55.0.0: OVER (w ORDER BY b) with WINDOW w AS (PARTITION BY a) ignores w and ranks over all rows. OVER w
# alone is partitioned, and the explicit OVER (PARTITION BY a ORDER BY b) returns the correct ranks.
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


def ranks(over):
    rows = "(VALUES (1, 5), (1, 3), (2, 4)) AS t (a, b)"
    sql = f"SELECT a, b, rank() OVER ({over} ORDER BY b) AS r FROM {rows} WINDOW w AS (PARTITION BY a) ORDER BY a, b"
    return [row["r"] for batch in context.sql(sql).collect() for row in batch.to_pylist()]


print(ranks("w"), ranks("PARTITION BY a"))
END
)
recorded='[1, 3, 2] [1, 2, 1]'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
