#!/usr/bin/env bash
# influxdb 5.3.2 (Python) with pandas 3.1.2: DataFrameClient sends the integers of the index as nanoseconds, whatever
# their unit. pandas 3 parses times as microseconds, so a reading from 2024 is written to January 1970, without an error.
# Workaround: frame.index = frame.index.as_unit("ns").
#
# Exits with 0 if the behaviour reproduces and with 1 if it has changed.
set -euo pipefail
work_dir=$(mktemp -d)
trap 'rm -rf "$work_dir"' EXIT
python3 -m venv "$work_dir/env"
"$work_dir/env/bin/pip" install --quiet influxdb==5.3.2 pandas==3.1.2
actual=$("$work_dir/env/bin/python" - <<'END'
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pandas
from influxdb import DataFrameClient

dates = []


class Write(BaseHTTPRequestHandler):
    def do_POST(self):
        assert "precision" not in self.path  # so the time is in nanoseconds
        line = self.rfile.read(int(self.headers["Content-Length"]))
        dates.append(pandas.Timestamp(int(line.split()[-1]), unit="ns").date())
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass


server = HTTPServer(("127.0.0.1", 0), Write)
threading.Thread(target=server.serve_forever, daemon=True).start()
client = DataFrameClient("127.0.0.1", server.server_port, database="sensors")
index = pandas.to_datetime(["2024-06-01T12:00:00Z"])
for times in [index, index.as_unit("ns")]:
    client.write_points(pandas.DataFrame({"pm25": [7.5]}, times), "air")
print(*dates)
END
)
recorded='1970-01-20 2024-06-01'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
