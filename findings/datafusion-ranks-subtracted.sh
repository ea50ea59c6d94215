#!/usr/bin/env bash
# DataFusion 55.0.0: row_number() and rank() return unsigned integers, so their difference wraps around. A difference of
# -2, which is common in gaps-and-islands queries, becomes 18446744073709551614.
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


rows = query("SELECT row_number() OVER (ORDER BY a) - rank() OVER (ORDER BY a DESC) AS d FROM (VALUES (1), (2), (3)) AS t(a)")
print(max(row[0] for row in rows))
END
)
recorded='18446744073709551614'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
