#!/usr/bin/env bash
# chdb 4.5.1: the same query returns timestamps to pandas but plain integers to Arrow. Times in CSV and JSON are
# inferred as DateTime, which loses its zone and unit in Arrow output. Workaround: toDateTime64(t, 0, 'UTC') preserves
# both.
#
# Exits with 0 if the behaviour reproduces and with 1 if it has changed.
set -euo pipefail
work_dir=$(mktemp -d)
trap 'rm -rf "$work_dir"' EXIT
python3 -m venv "$work_dir/env"
"$work_dir/env/bin/pip" install --quiet chdb==4.5.1 pyarrow==26.0.1 pandas==3.1.2
printf 't\n2020-08-10T01:00:00Z\n' > "$work_dir/times.csv"
actual=$("$work_dir/env/bin/python" - "$work_dir/times.csv" <<'END'
import sys

import chdb

rows = f"SELECT t FROM file('{sys.argv[1]}', 'CSVWithNames')"
frame, table = chdb.query(rows, "DataFrame"), chdb.query(rows, "ArrowTable")
print(f"pandas: {frame['t'][0]}; Arrow: {table['t'][0].as_py()}")
END
)
recorded='pandas: 2020-08-10 01:00:00; Arrow: 1597021200'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
