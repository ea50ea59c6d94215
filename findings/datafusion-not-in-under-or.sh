#!/usr/bin/env bash
# DataFusion 55.0.0: a NOT IN (subquery that returns a NULL) is never true, and on its own it correctly selects no rows.
# As an operand of OR, the same condition selects every row that has no match in the subquery.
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


t, u = "(VALUES (1), (2)) AS t(a)", "(SELECT b FROM (VALUES (1), (NULL)) AS u(b))"
print(len(query(f"SELECT a FROM {t} WHERE a NOT IN {u}")), end=" ")
print(len(query(f"SELECT a FROM {t} WHERE a NOT IN {u} OR a = 7")))
END
)
recorded='0 1'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
