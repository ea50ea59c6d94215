#!/usr/bin/env bash
# DataFusion 55.0.0: stddev over a sliding window of three equal values is 8 if a large value has passed through the
# frame. Values that leave the frame are subtracted from running sums, and the rounding error remains. A plain aggregate
# over the same values returns 0.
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


rows = "(VALUES (1, 1e9), (2, 0.7), (3, 0.3), (4, 0.3), (5, 0.3)) AS t (n, v)"


def last(sql):
    return [round(row["d"], 3) for batch in context.sql(sql).collect() for row in batch.to_pylist()][-1]


moving = last(f"SELECT stddev(v) OVER (ORDER BY n ROWS 2 PRECEDING) AS d FROM {rows} ORDER BY n OFFSET 4")
print(moving, last(f"SELECT stddev(v) AS d FROM {rows} WHERE n >= 3"))
END
)
recorded='7.997 0.0'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
