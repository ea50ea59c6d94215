#!/usr/bin/env bash
# DataFusion 55.0.0: table function names are case-sensitive, unlike all other unquoted function, table and column
# names. range(1, 3) works and RANGE(1, 3) is not found, although ABS(-1) resolves to abs(-1).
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
for statement in ["SELECT ABS(-1)", "SELECT * FROM range(1, 3)", "SELECT * FROM RANGE(1, 3)"]:
    try:
        outcome = f"{len(context.sql(statement).to_pylist())} rows"
    except Exception as error:
        outcome = str(error).splitlines()[0].split(": ")[-1]
    print(f"{statement}: {outcome}", end="; ")
END
)
recorded="SELECT ABS(-1): 1 rows; SELECT * FROM range(1, 3): 2 rows; SELECT * FROM RANGE(1, 3): table function 'RANGE' not found; "
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
