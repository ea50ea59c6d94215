#!/usr/bin/env bash
# DataFusion 55.0.0: SELECT DISTINCT over a column and (condition) IS TRUE fails with an internal error about
# nullability, although each works alone. Workaround: use IS NOT DISTINCT FROM true.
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


t = "(VALUES (1), (NULL)) AS t(a)"
try:
    print(len(query(f"SELECT DISTINCT a, (a = 0) IS TRUE AS x FROM {t}")), end=" ")
except Exception as error:
    print("internal error" if "nternal error" in str(error) else "another error", end=" ")
print(len(query(f"SELECT DISTINCT a, (a = 0) IS NOT DISTINCT FROM true AS x FROM {t}")))
END
)
recorded='internal error 2'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
