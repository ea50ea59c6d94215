#!/usr/bin/env bash
# DataFusion 55.0.0: a window fails if it is partitioned by another window's running count and by a column from a GROUP
# BY. The plan assumes an ordering that is missing at execution. Partitioning by the GROUP BY's columns alone works.
#
# Exits with 0 if the behaviour reproduces and with 1 if it has changed.
set -euo pipefail
work_dir=$(mktemp -d)
trap 'rm -rf "$work_dir"' EXIT
python3 -m venv "$work_dir/env"
"$work_dir/env/bin/pip" install --quiet datafusion==55.0.0 pyarrow==26.0.1
actual=$("$work_dir/env/bin/python" - <<'END'
import datafusion

sql = """
    SELECT row_number() OVER (PARTITION BY {keys}) AS r
    FROM (SELECT count(*) OVER (ORDER BY c) AS n, c, s
          FROM (SELECT a, count(*) AS c, max(b) AS s FROM (VALUES (1, 2), (2, 1)) AS t(a, b) GROUP BY a) AS g) AS q
"""
for keys in ("n, s", "c, s"):
    try:
        batches = datafusion.SessionContext().sql(sql.format(keys=keys)).collect()
        print([row["r"] for batch in batches for row in batch.to_pylist()])
    except Exception as error:
        print(str(error).strip())
END
)
recorded='DataFusion error: Execution error: Expects PARTITION BY expression to be ordered
[1, 1]'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
