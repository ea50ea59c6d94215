#!/usr/bin/env bash
# pyarrow 26.0.1: if a Flight connection has client middleware, Ctrl-C during a call is lost. Python raises
# KeyboardInterrupt in the next Python code that runs, which is the middleware callback, and Arrow logs it as a warning.
# The call returns its result and the program continues. Without middleware the call also completes, but
# KeyboardInterrupt is then raised.
#
# Exits with 0 if the behaviour reproduces and with 1 if it has changed.
set -euo pipefail
work_dir=$(mktemp -d)
trap 'rm -rf "$work_dir"' EXIT
python3 -m venv "$work_dir/env"
"$work_dir/env/bin/pip" install --quiet pyarrow==26.0.1
cat > "$work_dir/server.py" <<'END'
import time

import pyarrow.flight as flight


class Server(flight.FlightServerBase):
    def get_flight_info(self, context, descriptor):
        time.sleep(1.5)
        return flight.FlightInfo(None, descriptor, [], -1, -1)


server = Server("grpc://127.0.0.1:0")
print(server.port, flush=True)
server.serve()
END
cat > "$work_dir/client.py" <<'END'
import os
import signal
import sys
import threading

import pyarrow.flight as flight


class Listener(flight.ClientMiddleware):
    def received_headers(self, headers):
        pass


class Factory(flight.ClientMiddlewareFactory):
    def start_call(self, info):
        return Listener()


client = flight.FlightClient(f"grpc://127.0.0.1:{sys.argv[1]}", middleware=[Factory()] if sys.argv[2] == "with" else [])
threading.Timer(0.5, lambda: os.kill(os.getpid(), signal.SIGINT)).start()
try:
    client.get_flight_info(flight.FlightDescriptor.for_command(b""))
    print("lost")
except KeyboardInterrupt:
    print("raised")
END
"$work_dir/env/bin/python" "$work_dir/server.py" > "$work_dir/port" &
server=$!
trap 'kill $server; rm -rf "$work_dir"' EXIT
until [ -s "$work_dir/port" ]; do sleep 0.1; done
for mode in without with; do
    actual="${actual:-}$mode: $("$work_dir/env/bin/python" "$work_dir/client.py" "$(cat "$work_dir/port")" $mode 2>/dev/null) "
done
recorded='without: raised with: lost '
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
