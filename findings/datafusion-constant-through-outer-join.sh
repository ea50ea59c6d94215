#!/usr/bin/env bash
# DataFusion 55.0.0: a column that is constant on one side of a FULL JOIN is assumed to be constant in the result,
# although it is NULL in unmatched rows. ORDER BY k NULLS FIRST is then removed, and the NULL comes last.
#
# Exits with 0 if the behaviour reproduces and with 1 if it has changed.
set -euo pipefail
work_dir=$(mktemp -d)
trap 'rm -rf "$work_dir"' EXIT
python3 -m venv "$work_dir/env"
"$work_dir/env/bin/pip" install --quiet datafusion==55.0.0 pyarrow==26.0.1
actual=$("$work_dir/env/bin/python" - <<'END'
import datafusion

batches = datafusion.SessionContext().sql("""
    SELECT k
    FROM (SELECT a, k FROM (VALUES (1, 0), (2, 0), (3, 1)) AS t(a, k) WHERE k = 0 LIMIT 5) AS one
    FULL JOIN (VALUES (2), (3)) AS other(b) ON a = b
    ORDER BY k NULLS FIRST
""").collect()
print([row["k"] for batch in batches for row in batch.to_pylist()])
END
)
recorded='[0, 0, None]'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
