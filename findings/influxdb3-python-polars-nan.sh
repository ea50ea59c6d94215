#!/usr/bin/env bash
# influxdb3-python 0.21.0: writes a NaN in a Polars frame as `nan`, which is not valid line protocol, so InfluxDB rejects
# the line with its other fields. It omits the same value in a pandas frame. Workaround: frame.fill_nan(None).
#
# Exits with 0 if the behaviour reproduces and with 1 if it has changed.
set -euo pipefail
work_dir=$(mktemp -d)
trap 'rm -rf "$work_dir"' EXIT
python3 -m venv "$work_dir/env"
"$work_dir/env/bin/pip" install --quiet influxdb3-python==0.21.0 pandas==3.1.2 polars==2.2.0
actual=$("$work_dir/env/bin/python" - <<'END'
import threading
from datetime import datetime
from http.server import BaseHTTPRequestHandler, HTTPServer

import pandas
import polars
from influxdb_client_3 import InfluxDBClient3

fields = []


class Write(BaseHTTPRequestHandler):
    def do_POST(self):
        fields.append(self.rfile.read(int(self.headers["Content-Length"])).decode().split()[1])
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass


server = HTTPServer(("127.0.0.1", 0), Write)
threading.Thread(target=server.serve_forever, daemon=True).start()
columns = {"time": [datetime(2024, 6, 1)], "pm10": [9.5], "pm25": [float("nan")]}
with InfluxDBClient3(f"http://127.0.0.1:{server.server_port}", database="sensors", token="token") as client:
    for frame in [pandas.DataFrame(columns), polars.DataFrame(columns), polars.DataFrame(columns).fill_nan(None)]:
        client.write(frame, data_frame_measurement_name="air", data_frame_timestamp_column="time")
print(*fields)
END
)
recorded='pm10=9.5 pm10=9.5,pm25=nan pm10=9.5'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
