#!/usr/bin/env bash
# DataFusion 55.0.0: WHERE source = 'b' returns a row although source is the constant 'a', selected together with an
# aggregate. After constant substitution the filter references no column and is pushed below the aggregate, which
# returns one row even for empty input.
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
    SELECT a FROM (SELECT 'a' AS source, max(b) AS a FROM (VALUES (1)) AS t(b)) AS q WHERE source = 'b'
""").collect()
print([str(row["a"]) for batch in batches for row in batch.to_pylist()])
END
)
recorded="['None']"
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
