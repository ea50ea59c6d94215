#!/usr/bin/env python3
"""Rows over loopback into Python, by every protocol that we answer, beside the best server of that protocol.

    python3 -m pip install -r benches/requirements.txt adbc-driver-flightsql grpcio pandas ./python
    cargo build --profile dist
    python3 benches/protocols.py datasets/2020-fire --overlay target/dist/overlay --rounds 7

Everybody answers the same question, PM2.5 from 5 to 35 with every column, from the same files, and must have as many rows as DuckDB
finds. The peers: Arrow Flight in C++ before DuckDB, and ClickHouse in a process of its own behind Python's HTTP server, for the formats.
Servers are compared through the same client: pyarrow's, on which our package stands, and ADBC, whose gRPC is that of Go.
Ours are the six processes of configs/one_host.json, then the one of configs/embedded.json. A round goes through all of them in turn;
round 0 warms up. Points are single rows into pyarrow, 1,000 of them by each protocol in turn, both through Python's gRPC: ours is one call,
Flight SQL two. `overlay bench`, which has no Python to go through, asks for them as well.

Printed: medians in milliseconds, the spread, and the peer's median by ours.
"""

import argparse
import contextlib
import io
import json
import os
import pathlib
import statistics
import subprocess
import sys
import tempfile
import urllib.request

import peers

QUESTION = ("PM2.5", 5, 35)
POINTS = 1000

CLICKHOUSE_SERVER = """
import http.server, sys, urllib.parse
from chdb import session
held = session.Session()
held.query("CREATE DATABASE d")
held.query(f"CREATE TABLE d.o ENGINE = Memory AS SELECT * FROM file('{sys.argv[1]}', Parquet)")
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_GET(self):
        asked = urllib.parse.parse_qs(urllib.parse.urlsplit(self.path).query)
        body = held.query(f"{asked['sql'][0]} SETTINGS max_threads = {sys.argv[2]}", asked["format"][0]).bytes()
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
    """Where it answers."""
    command = [sys.executable, "-c", CLICKHOUSE_SERVER, parquet, str(peers.THREADS)]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    try:
        yield f"http://127.0.0.1:{process.stdout.readline().strip()}"
    finally:
        process.terminate()
        process.wait()


@contextlib.contextmanager
def overlay(binary, dataset, shipped, folder, changes=None):
    """Starts the nodes of a shipped configuration; gives the Leader's address."""
    project = pathlib.Path(__file__).resolve().parent.parent
    config = json.loads((project / "configs" / shipped).read_text()) | (changes or {})
    root = os.path.abspath(dataset)
    config["dataset"] |= {"root": root, "cache": f"{folder}/cache"}
    config["state_dir"] = f"{folder}/state"
    for process in config["processes"].values():
        process["port"] = 0
    path = pathlib.Path(folder, "overlay.json")
    path.write_text(json.dumps(config))
    environment = {**os.environ, "OVERLAY_CONFIG": str(path)}
    run = lambda *arguments: subprocess.run([binary, *arguments], env=environment, cwd=folder, check=True, capture_output=True)
    run("up", "--detach")
    try:
        run("status", "--wait", "60")
        [address] = pathlib.Path(folder, "state", "nodes").glob("A*/address")
        yield address.read_text().strip(), environment
    finally:
        run("down")


def body(url):
    with urllib.request.urlopen(url) as answer:
        return answer.read()


def doors(address, binary, environment, databases, flight, house):
    """For each way to ask what it is called, who else answers so, and the call; each gives the number of rows."""
    import overlay_client
    import pandas
    import pyarrow as pa
    import pyarrow.parquet

    name, low, high = QUESTION
    sql = f"SELECT * FROM {{}} WHERE {peers.condition(QUESTION)}"
    ours = f"http://{address}/api/v1/query?parameter={name}&min={low}&max={high}&format="
    theirs = f"{house}/?sql={urllib.parse.quote(sql.format('d.o'))}&format="

    def by_driver(database):
        with database.cursor() as cursor:
            cursor.execute(sql.format("observations"))
            return cursor.fetch_arrow_table().num_rows

    def by_program():
        command = [binary, "--leader", address, "query", name, str(low), str(high), "--format", "arrow", "--quiet"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, env=environment) as process:
            return pa.ipc.open_stream(process.stdout).read_all().num_rows

    arrow = lambda url: pa.ipc.open_stream(body(url)).read_all().num_rows
    parquet = lambda url: pyarrow.parquet.read_table(io.BytesIO(body(url))).num_rows
    csv = lambda url: len(pandas.read_csv(url, dtype={"aqs_id": str, "full_aqs_id": str}))
    client = overlay_client.connect(address)
    return [
        ("Flight", "C++ Flight before DuckDB", lambda: flight.get("ask", sql.format("observations"))),
        ("Flight", "ours, the package", lambda: client.query(*QUESTION).to_arrow().num_rows),
        ("Flight, ADBC", "C++ Flight before DuckDB", lambda: by_driver(databases[1])),
        ("Flight, ADBC", "ours", lambda: by_driver(databases[0])),
        ("HTTP Arrow", "ClickHouse", lambda: arrow(theirs + "ArrowStream")),
        ("HTTP Arrow", "ours", lambda: arrow(ours + "arrow")),
        ("HTTP Parquet", "ClickHouse", lambda: parquet(theirs + "Parquet")),
        ("HTTP Parquet", "ours", lambda: parquet(ours + "parquet")),
        ("HTTP CSV, pandas", "ClickHouse", lambda: csv(theirs + "CSVWithNames")),
        ("HTTP CSV, pandas", "ours", lambda: csv(ours + "csv")),
        ("our own protocol", "ours, `overlay query`", by_program),
    ]


def points(address, binary, environment, folder, duck):
    """Medians of single rows: by our own program, and from Python by our own protocol and by Flight SQL."""
    import grpc
    import pyarrow as pa
    from overlay_client.protobuf import command, field, first, flag

    sample = "SELECT full_aqs_id, parameter, strftime(utc, '%Y-%m-%dT%H:%M:%S') FROM observations USING SAMPLE 50 ROWS (reservoir, 7)"
    rows = duck.held.execute(sample).fetchall()
    text = "SELECT * FROM observations WHERE full_aqs_id = '{}' AND parameter = '{}' AND utc = '{}'"
    asked = [text.format(*row) for row in rows]
    load = [binary, "--leader", address, "bench", "--requests", str(POINTS), "--concurrency", "1", "--output-dir", "load"]
    load += [f"--sql={statement}" for statement in asked]
    subprocess.run(load, env=environment, cwd=folder, check=True, capture_output=True)
    [report] = pathlib.Path(folder, "load").glob("*.json")
    own = json.loads(report.read_text())["figures"]["all"]["p50_ms"]
    channel, flight = grpc.insecure_channel(address), "/arrow.flight.protocol.FlightService"
    ask, info_of, rows_of = (
        channel.unary_stream("/overlay.v1.Overlay/Ask"),
        channel.unary_unary(f"{flight}/GetFlightInfo"),
        channel.unary_stream(f"{flight}/DoGet"),
    )

    # The numbers are those of the fields in proto/overlay.proto and Flight.proto.
    def by_ours(statement):
        streams = (first(message, 2) for message in ask(field(2, statement) + flag(8)))
        return sum(pa.ipc.open_stream(stream).read_all().num_rows for stream in streams if stream)

    def by_flight(statement):
        info = info_of(b"\x08\x02" + field(2, command("CommandStatementQuery", field(1, statement))))
        parts = [(first(message, 2), first(message, 1000)) for message in rows_of(first(first(info, 3), 1))]
        stream = b"".join(b"\xff" * 4 + len(head).to_bytes(4, "little") + head + body for head, body in parts)
        return pa.ipc.open_stream(stream).read_all().num_rows

    times = peers.Times()
    for turn in range(POINTS):
        for way in (by_ours, by_flight):
            times.take("a point", way, 1, lambda: way(asked[turn % len(asked)].encode()), True)
    return own, *map(statistics.median, times.of["a point"].values())


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("dataset")
    parser.add_argument("--overlay", default="target/dist/overlay", help="our program (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=7)
    arguments = parser.parse_args()
    binary = os.path.abspath(arguments.overlay)
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="overlay-protocols-"))
        parquet = f"{folder}/all.parquet"
        duck = peers.DuckDb(f"{arguments.dataset.rstrip('/')}/data/*/*.csv", parquet)
        duck.write(parquet)
        duck.load()
        rows, _ = duck.truth(peers.condition(QUESTION))
        house = stack.enter_context(clickhouse(parquet))
        flight = peers.Flight(parquet)
        stack.callback(flight.end)
        for shipped in ("one_host.json", "embedded.json"):
            place = f"{folder}/{shipped}"
            os.mkdir(place)
            with overlay(binary, arguments.dataset, shipped, place) as (address, environment):
                measure(arguments.rounds, rows, shipped, (address, binary, environment), flight, house)
                program, own, flight_sql = points(address, binary, environment, place, duck)
                print(f"  one row: {own:.2f} ms by our own protocol, {flight_sql:.2f} ms by Flight SQL, {flight_sql / own:.2f} times; "
                      f"{program:.2f} ms by `overlay bench`, {flight_sql / program:.2f} times")


def measure(rounds, rows, shipped, nodes, flight, house):
    import adbc_driver_flightsql.dbapi

    times = peers.Times()
    connect = lambda address: adbc_driver_flightsql.dbapi.connect(address, autocommit=True)
    with connect(f"grpc://{nodes[0]}") as ours, connect(flight.address) as theirs:
        asked = doors(*nodes, (ours, theirs), flight, house)
        for turn in range(rounds + 1):
            for protocol, who, call in asked:
                times.take(protocol, who, rows, call, turn > 0)
    print(f"\n{shipped}, {rows:,} rows")
    for protocol, of in times.of.items():
        peer = next((statistics.median(ms) for who, ms in of.items() if not who.startswith("ours")), None)
        for who, ms in of.items():
            middle = statistics.median(ms)
            ratio = f"   {peer / middle:.2f}x the peer" if peer and who.startswith("ours") else ""
            print(f"  {protocol:18s} {who:26s} {middle:8.1f} ms   ({min(ms):.1f} to {max(ms):.1f}){ratio}")


if __name__ == "__main__":
    main()
