#!/usr/bin/env bash
# Polars 2.2.0: read_csv(url) rejects an HTTP/1.1 response without Content-Length, which is what a server sends when it
# streams rows (Transfer-Encoding: chunked). pandas reads the same URL. Workaround: download the body and call
# pl.read_csv(io.BytesIO(...)).
#
# Exits with 0 if the behaviour reproduces and with 1 if it has changed.
set -euo pipefail
work_dir=$(mktemp -d)
trap 'rm -rf "$work_dir"' EXIT
python3 -m venv "$work_dir/env"
"$work_dir/env/bin/pip" install --quiet polars==2.2.0 pandas==3.1.2
actual=$("$work_dir/env/bin/python" - <<'END'
import io
import threading
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pandas
import polars


class Rows(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_HEAD(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/csv")
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()

    def do_GET(self):
        self.do_HEAD()
        for part in (b"a,b\n", b"1,2\n3,4\n"):
            self.wfile.write(b"%x\r\n%s\r\n" % (len(part), part))
        self.wfile.write(b"0\r\n\r\n")

    def log_message(self, *_):
        pass


server = ThreadingHTTPServer(("127.0.0.1", 0), Rows)
server.handle_error = lambda *_: None  # ignore clients that disconnect early
threading.Thread(target=server.serve_forever, daemon=True).start()
address = f"http://127.0.0.1:{server.server_port}/rows.csv"


def rows(read):
    try:
        return len(read())
    except Exception as error:
        return "no length" if "Content-Length" in str(error) else type(error).__name__


print(
    rows(lambda: pandas.read_csv(address)),
    rows(lambda: polars.read_csv(io.BytesIO(urllib.request.urlopen(address).read()))),
    rows(lambda: polars.read_csv(address)),
)
END
)
recorded='2 2 no length'
printf 'actual:   %s\nrecorded: %s\n' "$actual" "$recorded"
[ "$actual" = "$recorded" ]
