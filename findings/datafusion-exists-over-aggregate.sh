#!/usr/bin/env bash
# DataFusion 55.0.0: EXISTS (SELECT max(b) FROM u WHERE b = t.a) keeps only the rows of t that have a match in u. The
# aggregate returns one row (NULL) even without a match, so every row should be kept. A count compared with = is
# evaluated correctly.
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


def query(condition):
    sql = f"SELECT a FROM (VALUES (1), (2)) AS t(a) WHERE {condition} ORDER BY a"
    return [row["a"] for batch in context.sql(sql).collect() for row in batch.to_pylist()]


matching = "FROM (VALUES (1)) AS u(b) WHERE b = a"
print(query(f"EXISTS (SELECT max(b) {matching})"), query(f"0 = (SELECT count(*) {matching})"))
END
)
recorded='[1] [2]'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
