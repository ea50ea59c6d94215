#!/usr/bin/env bash
# DataFusion 55.0.0: in a chain of inner joins, the last join decides whether NULL equals NULL in all of them. Both
# orders below should return 2 rows, but = matches NULL with NULL if IS NOT DISTINCT FROM comes last.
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


plain = "JOIN t b ON a.k = b.k"
null_safe = "JOIN t c ON (a.k IS NOT DISTINCT FROM c.k)"
print(count(f"t a {plain} {null_safe}"), count(f"t a {null_safe} {plain}"))
END
)
recorded='3 2'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
