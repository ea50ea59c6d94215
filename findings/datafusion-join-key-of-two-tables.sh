#!/usr/bin/env bash
# DataFusion 55.0.0: when inner joins are reordered, an equality whose one side is computed from two tables is dropped.
# No row satisfies a.k = c.k AND a.k + b.k = c.k, but the join returns 6. The same conditions in WHERE return 0.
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
context.sql("CREATE TABLE t(k INT) AS VALUES (1), (2), (NULL)").collect()


def count(tables):
    return context.sql(f"SELECT count(*) AS n FROM {tables}").to_pydict()["n"][0]


conditions = "a.k = c.k AND a.k + b.k = c.k"
print(count(f"t a CROSS JOIN t b JOIN t c ON {conditions}"), count(f"t a, t b, t c WHERE {conditions}"))
END
)
recorded='6 0'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
