#!/usr/bin/env bash
# DataFusion 55.0.0 serializes plans that it cannot deserialize. An expression of 60 terms with alternating + and - is
# planned, executed and serialized without an error, but from_bytes rejects it because protobuf limits nesting to 100
# levels. 200 terms with only + work, because a chain of one operator is serialized flat. A system that sends plans sees
# the error only on the receiver.
#
# Exits with 0 if the behaviour reproduces and with 1 if it has changed.
set -euo pipefail
work_dir=$(mktemp -d)
trap 'rm -rf "$work_dir"' EXIT
python3 -m venv "$work_dir/env"
"$work_dir/env/bin/pip" install --quiet datafusion==55.0.0 pyarrow==26.0.1
actual=$("$work_dir/env/bin/python" - <<'END'
import datafusion
from datafusion.plan import LogicalPlan

context = datafusion.SessionContext()


def round_trip(signs, terms):
    total = " ".join(f"{signs[i % len(signs)]} a * {i}.5" for i in range(terms))
    frame = context.sql(f"SELECT a {total} AS total FROM (VALUES (1.0), (2.0)) AS t(a)")
    assert len(frame.to_pydict()["total"]) == 2
    written = frame.logical_plan().to_bytes()
    try:
        LogicalPlan.from_bytes(context, written)
        return "read"
    except Exception as error:
        return "not read" if "failed to decode Protobuf" in str(error) else str(error)


print("40 of + and -:", round_trip("+-", 40), "| 60:", round_trip("+-", 60), "| 200 of +:", round_trip("+", 200))
END
)
recorded='40 of + and -: read | 60: not read | 200 of +: read'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
