#!/usr/bin/env bash
# DataFusion 55.0.0: SELECT min(a), max(b + 1) on Parquet returns a maximum that is too small. The scan skips row groups
# that cannot lower min(a), although they can raise the other aggregate. Its dynamic filter ignores any min or max whose
# argument is not a plain column. With that filter disabled, the result is right.
#
# Exits with 0 if the behaviour reproduces and with 1 if it has changed.
set -euo pipefail
work_dir=$(mktemp -d)
trap 'rm -rf "$work_dir"' EXIT
python3 -m venv "$work_dir/env"
"$work_dir/env/bin/pip" install --quiet datafusion==55.0.0 pyarrow==26.0.1
mkdir "$work_dir/table"
actual=$("$work_dir/env/bin/python" - "$work_dir/table" <<'END'
import sys

import datafusion
import pyarrow
import pyarrow.parquet

for number in range(40):
    # Only one file in the middle has the largest b.
    rows = pyarrow.table({"a": [0, 1], "b": [0, 100 if number == 15 else 1]})
    pyarrow.parquet.write_table(rows, f"{sys.argv[1]}/{number:02}.parquet")
for is_enabled in ["true", "false"]:
    config = datafusion.SessionConfig().with_target_partitions(2)
    context = datafusion.SessionContext(config.set("datafusion.optimizer.enable_aggregate_dynamic_filter_pushdown", is_enabled))
    context.register_parquet("t", sys.argv[1])
    print(context.sql("SELECT min(a) AS low, max(b + 1) AS high FROM t").to_pylist(), end=" ")
END
)
recorded="[{'low': 0, 'high': 2}] [{'low': 0, 'high': 101}] "
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
