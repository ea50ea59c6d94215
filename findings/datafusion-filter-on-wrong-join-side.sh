#!/usr/bin/env bash
# DataFusion 55.0.0: after a RIGHT JOIN, WHERE a.m IS NULL is applied to b.m if both sides have a column m. The usual
# anti-join idiom therefore returns no rows. If a.m is renamed, the query returns both unmatched rows.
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


context.sql(
    "CREATE TABLE o AS SELECT column1 AS p, column2 AS k, column3 AS m FROM "
    "(VALUES ('a', 1, NULL), ('b', 1, 2), ('b', 1, 3), ('b', 2, 4), ('b', 2, 5))"
).collect()
groups = "(SELECT k, max(m) AS m FROM o GROUP BY k HAVING count(*) > 1) AS b"
ones = "(SELECT k, m AS {0} FROM o WHERE p = 'a') AS a"
without = "SELECT b.k, b.m FROM " + ones + f" RIGHT JOIN {groups} ON a.k = b.k " + "WHERE a.{0} IS NULL"
print(len(query(without.format("m"))), len(query(without.format("n"))))
END
)
recorded='0 2'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
