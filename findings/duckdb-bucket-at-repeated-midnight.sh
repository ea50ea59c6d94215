#!/usr/bin/env bash
# DuckDB 2.0.1: where daylight saving time ends at 01:00 and midnight occurs twice, as in Havana, time_bucket with a zone splits
# November into two buckets, and puts the first hour of 1 November into the bucket of 31 October.
#
# Exits with 0 if the behaviour reproduces and with 1 if it has changed.
set -euo pipefail
work_dir=$(mktemp -d)
trap 'rm -rf "$work_dir"' EXIT
python3 -m venv "$work_dir/env"
"$work_dir/env/bin/pip" install --quiet duckdb==2.0.1
actual=$("$work_dir/env/bin/python" - <<'END'
import duckdb

duckdb.execute("SET TimeZone = 'America/Havana'")
print(duckdb.execute("""
    SELECT t::text, time_bucket(INTERVAL '1 day', t, 'America/Havana')::text, time_bucket(INTERVAL '1 month', t, 'America/Havana')::text
    FROM (VALUES (TIMESTAMPTZ '2020-11-01 04:30:00+00'), (TIMESTAMPTZ '2020-11-15 12:00:00+00')) AS v(t)
    ORDER BY t
""").fetchall())
END
)
recorded="[('2020-11-01 00:30:00-04', '2020-10-31 00:00:00-04', '2020-11-01 00:00:00-04'), \
('2020-11-15 07:00:00-05', '2020-11-15 00:00:00-05', '2020-11-01 00:00:00-05')]"
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
