#!/usr/bin/env bash
# influxdb 5.3.2 (Python): doubles a backslash in a tag, and writes a newline in a string field as backslash-n. InfluxDB
# 1.6.7 reverses neither, so both values change. influxdb-client 1.50.0 writes them as they are. The two clients therefore
# put the same tag into different series.
#
# Exits with 0 if the behaviour reproduces and with 1 if it has changed.
set -euo pipefail
work_dir=$(mktemp -d)
trap 'rm -rf "$work_dir"' EXIT
python3 -m venv "$work_dir/env"
"$work_dir/env/bin/pip" install --quiet influxdb==5.3.2 influxdb-client==1.50.0
actual=$("$work_dir/env/bin/python" - <<'END'
from influxdb.line_protocol import make_lines
from influxdb_client import Point

point = {"measurement": "disk", "tags": {"path": r"c:\data"}, "fields": {"note": "one\ntwo"}}
old = make_lines({"points": [point]}).strip()
new = Point.from_dict(point).to_line_protocol()
print(f"influxdb: {old}; influxdb-client: {new}".replace("\n", "<newline>"))
END
)
recorded='influxdb: disk,path=c:\\data note="one\ntwo"; influxdb-client: disk,path=c:\data note="one<newline>two"'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
