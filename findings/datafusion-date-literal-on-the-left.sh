#!/usr/bin/env bash
# DataFusion 55.0.0: of two bounds on a date, the weaker one is kept if a string literal is the left operand. a >=
# '2020-08-31' AND '2020-08-31' < a also returns 31 August. The result is correct with integers, or with the literal on
# the right.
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
    SELECT a
    FROM (VALUES (DATE '2020-08-31'), (DATE '2020-09-01')) AS t(a)
    WHERE a >= '2020-08-31' AND '2020-08-31' < a
""").collect()
print([str(row["a"]) for batch in batches for row in batch.to_pylist()])
END
)
recorded="['2020-08-31', '2020-09-01']"
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
