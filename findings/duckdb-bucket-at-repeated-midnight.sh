#!/usr/bin/env bash
# DuckDB 2.0.1: where daylight saving time ends at 01:00 and midnight occurs twice, as in Havana, time_bucket with a zone splits
# November into two buckets, and puts the first hour of 1 November into the bucket of 31 October.
#
# Exits with 0 while it is so, with 1 once it has changed.
set -euo pipefail
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT
python3 -m venv "$place/env"
"$place/env/bin/pip" install --quiet duckdb==2.0.1
found=$("$place/env/bin/python" - <<'END'
import duckdb

duckdb.execute("SET TimeZone = 'America/Havana'")
print(duckdb.execute("""
    SELECT t::text, time_bucket(INTERVAL '1 day', t, 'America/Havana')::text, time_bucket(INTERVAL '1 month', t, 'America/Havana')::text
    FROM (VALUES (TIMESTAMPTZ '2020-11-01 04:30:00+00'), (TIMESTAMPTZ '2020-11-15 12:00:00+00')) AS v(t)
    ORDER BY t
""").fetchall())
END
)
seen="[('2020-11-01 00:30:00-04', '2020-10-31 00:00:00-04', '2020-11-01 00:00:00-04'), \
('2020-11-15 07:00:00-05', '2020-11-15 00:00:00-05', '2020-11-01 00:00:00-05')]"
printf 'found: %s\nseen:  %s\n' "$found" "$seen"
[ "$found" = "$seen" ]
