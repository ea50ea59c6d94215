#!/usr/bin/env bash
# influxdb-line-protocol 2.0.0: reads some lines differently from InfluxDB 1.6.7. It halves doubled backslashes in a tag value,
# which InfluxDB keeps, so a series would get another key. It also rejects the floats .5 and 5., which InfluxDB accepts.
#
# Exits with 0 if the behaviour reproduces and with 1 if it has changed.
set -euo pipefail
work_dir=$(mktemp -d)
trap 'rm -rf "$work_dir"' EXIT
cd "$work_dir"
cargo init --quiet --vcs none --name finding
cargo add --quiet influxdb-line-protocol@=2.0.0
cat > src/main.rs <<'END'
fn main() {
    for text in [r"air,site=a\\b v=1", "air,site=a v=.5", "air,site=a v=5."] {
        match influxdb_line_protocol::parse_lines(text).next().unwrap() {
            Ok(line) => print!("[{}]", line.tag_value("site").unwrap()),
            Err(_) => print!("[rejected]"),
        }
    }
}
END
actual=$(cargo run --quiet)
recorded='[a\b][rejected][rejected]'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
