#!/usr/bin/env python3
"""Measures the transfer of rows into Python over loopback for each protocol, against the best other server for it.

    python3 -m pip install -r benches/requirements.txt adbc-driver-flightsql grpcio pandas ./python
    cargo build --profile dist
    python3 benches/protocols.py datasets/2020-fire --overlay target/dist/overlay --rounds 7

Every server runs the same query (PM2.5 from 5 to 35, all columns) on the same files and must return as many rows as DuckDB.
The peers are a C++ Arrow Flight server backed by DuckDB and, for the HTTP formats, ClickHouse behind Python's HTTP server in a
separate process. Servers are compared through the same clients: pyarrow, which the Overlay package uses, and ADBC, which uses
Go's gRPC.

Overlay runs first as the six nodes of configs/one_host.json, then as the single node of configs/embedded.json. Each round
queries every server once; round 0 is a warm-up.

Point queries read one row into pyarrow through Python's gRPC, 1,000 times per protocol, alternating. The native protocol needs
one call and Flight SQL needs two. `overlay bench` runs the same queries without the overhead of Python.

Prints the median in milliseconds, the spread, and the ratio of the peer's median to Overlay's.
"""

import argparse
import contextlib
import io
import json
import statistics
import subprocess
import sys
import tempfile
import urllib.parse

import peers
from nodes import Cluster, body, dataset_config

QUERY = ("PM2.5", 5, 35)
POINTS = 1000

CLICKHOUSE_SERVER = """
import http.server, sys, urllib.parse
from chdb import session
database = session.Session()
database.query("CREATE DATABASE d")
database.query(f"CREATE TABLE d.o ENGINE = Memory AS SELECT * FROM file('{sys.argv[1]}', Parquet)")
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_GET(self):
        parameters = urllib.parse.parse_qs(urllib.parse.urlsplit(self.path).query)
        body = database.query(f"{parameters['sql'][0]} SETTINGS max_threads = {sys.argv[2]}", parameters["format"][0]).bytes()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
    def log_message(self, *_):
        pass
server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
print(server.server_port, flush=True)
server.serve_forever()
"""


@contextlib.contextmanager
def clickhouse(parquet):
    """Starts the ClickHouse server and yields its URL."""
    command = [sys.executable, "-c", CLICKHOUSE_SERVER, parquet, str(peers.THREADS)]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    try:
        yield f"http://127.0.0.1:{process.stdout.readline().strip()}"
    finally:
        process.terminate()
        process.wait()


def clients(cluster, databases, flight, clickhouse_url):
    """Returns (protocol, server, call) for each combination to measure. Each call returns its row count."""
    import overlay_client
    import pandas
    import pyarrow as pa
    import pyarrow.parquet

    address = cluster.address
    name, low, high = QUERY
    sql = f"SELECT * FROM {{}} WHERE {peers.condition(QUERY)}"
    ours = f"http://{address}/api/v1/query?parameter={name}&min={low}&max={high}&format="
    theirs = f"{clickhouse_url}/?sql={urllib.parse.quote(sql.format('d.o'))}&format="

    def by_driver(database):
        with database.cursor() as cursor:
            cursor.execute(sql.format("observations"))
            return cursor.fetch_arrow_table().num_rows

    def by_program():
        words = ["--leader", address, "query", name, str(low), str(high), "--format", "arrow", "--quiet"]
        with cluster.start(*words, text=False) as process:
            rows = pa.ipc.open_stream(process.stdout).read_all().num_rows
            process.wait()
            return rows

    arrow = lambda url: pa.ipc.open_stream(body(url)).read_all().num_rows
    parquet = lambda url: pyarrow.parquet.read_table(io.BytesIO(body(url))).num_rows
    csv = lambda url: len(pandas.read_csv(url, dtype={"aqs_id": str, "full_aqs_id": str}))
    client = overlay_client.connect(address)
    return [
        ("Flight", "C++ Flight with DuckDB", lambda: flight.get("run", sql.format("observations"))),
        ("Flight", "ours, the package", lambda: client.query(*QUERY).to_arrow().num_rows),
        ("Flight, ADBC", "C++ Flight with DuckDB", lambda: by_driver(databases[1])),
        ("Flight, ADBC", "ours", lambda: by_driver(databases[0])),
        ("HTTP Arrow", "ClickHouse", lambda: arrow(theirs + "ArrowStream")),
        ("HTTP Arrow", "ours", lambda: arrow(ours + "arrow")),
        ("HTTP Parquet", "ClickHouse", lambda: parquet(theirs + "Parquet")),
        ("HTTP Parquet", "ours", lambda: parquet(ours + "parquet")),
        ("HTTP CSV, pandas", "ClickHouse", lambda: csv(theirs + "CSVWithNames")),
        ("HTTP CSV, pandas", "ours", lambda: csv(ours + "csv")),
        ("native protocol", "ours, `overlay query`", by_program),
    ]


def points(cluster, duck):
    """Returns median point-query latencies: `overlay bench`, then Python with the native protocol and with Flight SQL."""
    import grpc
    import pyarrow as pa
    from overlay_client.protobuf import command, field, first, flag

    sample = "SELECT full_aqs_id, parameter, strftime(utc, '%Y-%m-%dT%H:%M:%S') FROM observations USING SAMPLE 50 ROWS (reservoir, 7)"
    rows = duck.database.execute(sample).fetchall()
    text = "SELECT * FROM observations WHERE full_aqs_id = '{}' AND parameter = '{}' AND utc = '{}'"
    requests = [text.format(*row) for row in rows]
    load = ["--leader", cluster.address, "bench", "--json", "--requests", str(POINTS), "--concurrency", "1"]
    own = json.loads(cluster.run(*load, *(f"--sql={statement}" for statement in requests)))["figures"]["all"]["p50_ms"]
    channel, flight = grpc.insecure_channel(cluster.address), "/arrow.flight.protocol.FlightService"
    native_call, info_of, rows_of = (
        channel.unary_stream("/overlay.v1.Overlay/Ask"),
        channel.unary_unary(f"{flight}/GetFlightInfo"),
        channel.unary_stream(f"{flight}/DoGet"),
    )

    # The field numbers are from proto/overlay.proto and Flight.proto.
    def by_ours(statement):
        streams = (first(message, 2) for message in native_call(field(2, statement) + flag(8)))
        return sum(pa.ipc.open_stream(stream).read_all().num_rows for stream in streams if stream)

    def by_flight(statement):
        info = info_of(b"\x08\x02" + field(2, command("CommandStatementQuery", field(1, statement))))
        parts = [(first(message, 2), first(message, 1000)) for message in rows_of(first(first(info, 3), 1))]
        stream = b"".join(b"\xff" * 4 + len(head).to_bytes(4, "little") + head + body for head, body in parts)
        return pa.ipc.open_stream(stream).read_all().num_rows

    times = peers.Times()
    for round_index in range(POINTS):
        for protocol in (by_ours, by_flight):
            times.measure("a point", protocol, 1, lambda: protocol(requests[round_index % len(requests)].encode()), True)
    return own, *map(statistics.median, times.samples["a point"].values())


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("dataset")
    parser.add_argument("--overlay", default="target/dist/overlay", help="the overlay program (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=7)
    arguments = parser.parse_args()
    with contextlib.ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="overlay-protocols-"))
        parquet = f"{directory}/all.parquet"
        duck = peers.DuckDb(f"{arguments.dataset.rstrip('/')}/data/*/*.csv", parquet)
        duck.write(parquet)
        duck.load()
        rows, _ = duck.truth(peers.condition(QUERY))
        clickhouse_url = stack.enter_context(clickhouse(parquet))
        flight = peers.Flight(parquet)
        stack.callback(flight.end)
        for shipped in ("one_host.json", "embedded.json"):
            with Cluster(dataset_config(shipped, arguments.dataset), arguments.overlay) as cluster:
                measure(arguments.rounds, rows, shipped, cluster, flight, clickhouse_url)
                program, own, flight_sql = points(cluster, duck)
                print(f"  one row: {own:.2f} ms by the native protocol, {flight_sql:.2f} ms by Flight SQL, {flight_sql / own:.2f} times; "
                      f"{program:.2f} ms by `overlay bench`, {flight_sql / program:.2f} times")


def measure(rounds, rows, shipped, cluster, flight, clickhouse_url):
    import adbc_driver_flightsql.dbapi

    times = peers.Times()
    connect = lambda address: adbc_driver_flightsql.dbapi.connect(address, autocommit=True)
    with connect(f"grpc://{cluster.address}") as ours, connect(flight.address) as theirs:
        requests = clients(cluster, (ours, theirs), flight, clickhouse_url)
        for round_index in range(rounds + 1):
            for protocol, server, call in requests:
                times.measure(protocol, server, rows, call, round_index > 0)
    print(f"\n{shipped}, {rows:,} rows")
    for protocol, by_system in times.samples.items():
        peer = next((statistics.median(ms) for server, ms in by_system.items() if not server.startswith("ours")), None)
        for server, ms in by_system.items():
            middle = statistics.median(ms)
            ratio = f"   {peer / middle:.2f}x the peer" if peer and server.startswith("ours") else ""
            print(f"  {protocol:18s} {server:26s} {middle:8.1f} ms   ({min(ms):.1f} to {max(ms):.1f}){ratio}")


if __name__ == "__main__":
    main()
