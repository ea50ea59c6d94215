#!/usr/bin/env bash
# DataFusion 55.0.0: a running maximum is assumed to be sorted because it never decreases, so ORDER BY m NULLS LAST is
# removed. The NULLs that precede its first value then come first.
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


rows = context.sql(
    "SELECT max(a) OVER (ORDER BY t) AS m FROM (VALUES (1, NULL), (2, 5)) AS v(t, a) ORDER BY m NULLS LAST"
).collect()
print([row["m"] for batch in rows for row in batch.to_pylist()])
END
)
recorded='[None, 5]'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
