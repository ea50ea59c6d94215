#!/usr/bin/env bash
# Arquero 8.0.3: if the batches of an Arrow stream have different dictionaries, every row of a string column is decoded
# with the last dictionary, without an error. The stream is valid, because a dictionary may replace the previous one;
# apache-arrow and flechette return the correct strings. Workaround: write each dictionary as an extension of the
# previous one.
#
# Exits with 0 if the behaviour reproduces and with 1 if it has changed.
set -euo pipefail
work_dir=$(mktemp -d)
trap 'rm -rf "$work_dir"' EXIT
python3 -m venv "$work_dir/env"
"$work_dir/env/bin/pip" install --quiet pyarrow==26.0.1
cd "$work_dir"
npm install --silent --no-audit --no-fund arquero@8.0.3 apache-arrow@21.2.0
"$work_dir/env/bin/python" - <<'END'
import pyarrow as pa

schema = pa.schema([("site", pa.dictionary(pa.int32(), pa.string()))])
with pa.OSFile("sites.arrows", "wb") as file, pa.ipc.new_stream(file, schema) as stream:
    for sites in [["Oakland", "Reno"], ["Tahoe", "Bend"]]:
        stream.write_batch(pa.record_batch([pa.array(sites).dictionary_encode()], schema=schema))
END
cat > read.mjs <<'END'
import { readFileSync } from 'node:fs';
import { tableFromIPC } from 'apache-arrow';
import { fromArrow } from 'arquero';

const bytes = readFileSync('sites.arrows');
const right = tableFromIPC(bytes).toArray().map((row) => row.site);
console.log(`apache-arrow: ${right.join(' ')}; Arquero: ${fromArrow(bytes).array('site').join(' ')}`);
END
actual=$(node read.mjs)
recorded='apache-arrow: Oakland Reno Tahoe Bend; Arquero: Tahoe Bend Tahoe Bend'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
