#!/usr/bin/env python3
"""Compares how fast two builds deliver a large result, with each other and with a bare transfer of the same bytes.

    python3 -m pip install duckdb pyarrow ./python
    python3 benches/transfer.py datasets/2020-fire PREVIOUS/target/release/overlay target/release/overlay

Each build runs the six nodes of configs/one_host.json, whose host cache is off. The query is PM2.5 from 5 to 35, with bounds that
differ slightly in each round. The method and the table are those of `builds.py`. Requires Linux.

In the bare transfer, one process sends as many bytes as the row blocks have, through a second to a third. That one then
sends a recorded response to the same client: in HTTP chunks under "Previous", and with its length under "New".
"""

import argparse
import contextlib
import multiprocessing
import socket
import sys
import time
import urllib.request
from pathlib import Path

import overlay_client
import pyarrow.ipc

from builds import compare
from nodes import Cluster, body, dataset_config, timed

# See "Row blocks" in docs/design/data_flow.md.
BLOCK_BYTES_PER_ROW = 13.7
HTTP_CHUNK_BYTES = 256 << 10
SQL = "SELECT {} FROM observations WHERE parameter = 'PM2.5' AND concentration BETWEEN 5 AND {}"


def url(build, high):
    return f"http://{build.address}/api/v1/query?parameter=PM2.5&min=5&max={high}&format=arrow"


def read_whole(address):
    return pyarrow.ipc.open_stream(body(address)).read_all()


def read_by_batch(address):
    with urllib.request.urlopen(address) as response:
        return pyarrow.ipc.open_stream(response).read_all()


def serve(listener, response, upstream):
    """Answers each request with `response`, after it has received all bytes of the server at `upstream`, if there is one."""
    buffer = bytearray(HTTP_CHUNK_BYTES)
    while True:
        with listener.accept()[0] as connection:
            connection.recv_into(buffer)
            if upstream:
                with socket.create_connection(upstream) as source:
                    source.sendall(b"?")
                    while source.recv_into(buffer):
                        pass
            connection.sendall(response)


def start_bare_servers(stream, rows):
    """Returns the URLs that serve `stream` in HTTP chunks and with its length. The processes end with this one."""

    def start(response, upstream=None):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            multiprocessing.get_context("fork").Process(target=serve, args=(listener, response, upstream), daemon=True).start()
            return listener.getsockname()

    blocks = b"x" * int(rows * BLOCK_BYTES_PER_ROW)
    relay = start(blocks, start(blocks))
    chunks = [stream[at : at + HTTP_CHUNK_BYTES] for at in range(0, len(stream), HTTP_CHUNK_BYTES)] + [b""]
    chunked = b"Transfer-Encoding: chunked\r\n\r\n" + b"".join(b"%x\r\n%s\r\n" % (len(chunk), chunk) for chunk in chunks)
    whole = b"Content-Length: %d\r\n\r\n%s" % (len(stream), stream)
    return ["http://%s:%d/" % start(b"HTTP/1.1 200 OK\r\n" + response, relay) for response in (chunked, whole)]


def measure(name, builds, rounds, read):
    """Prints the times of `read(build, high)` and its mean CPU times. Returns whether the results were equal."""
    nodes_s = dict.fromkeys(builds, 0)
    client_s = dict.fromkeys(builds, 0)

    def run(build, round_index):
        nodes_start = build.cpu_s()
        client_start = time.process_time()
        outcome = timed(lambda: read(build, 35 + round_index / 1e6))
        if round_index > 0:
            client_s[build] += time.process_time() - client_start
            nodes_s[build] += build.cpu_s() - nodes_start
        return outcome

    _, is_equal = compare(name, builds, rounds, run)
    cells = " | ".join(f"{nodes_s[build] / rounds * 1e3:.1f} + {client_s[build] / rounds * 1e3:.1f}" for build in builds)
    print(f"|   CPU time of the nodes + the client | {cells} | |")
    return is_equal


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("dataset", type=Path)
    parser.add_argument("programs", nargs=2, metavar="OVERLAY", help="the previous and the new program")
    parser.add_argument("--rounds", type=int, default=11, help="at least 2 (default: %(default)s)")
    arguments = parser.parse_args()
    config = dataset_config("one_host.json", arguments.dataset)
    config["dataset"]["cache"] = str(arguments.dataset.resolve() / ".overlay")
    with contextlib.ExitStack() as stack:
        builds = [stack.enter_context(Cluster(config, program)) for program in arguments.programs]
        stream = body(url(builds[1], 35))
        rows = pyarrow.ipc.open_stream(stream).read_all().num_rows
        print(f"{rows:,} rows, {len(stream):,} bytes\n\n| Workload | Previous (ms) | New (ms) | Speedup |\n|---|---|---|---|", flush=True)
        bare_urls = start_bare_servers(stream, rows)
        compare("bare transfer", bare_urls, arguments.rounds, lambda address, _: timed(lambda: read_whole(address)))
        flight = {build: stack.enter_context(overlay_client.connect(build.address)) for build in builds}
        workloads = {
            "HTTP": lambda build, high: read_whole(url(build, high)),
            "HTTP, read batch by batch": lambda build, high: read_by_batch(url(build, high)),
            "HTTP, computed columns": lambda build, high: build.table(SQL.format("utc, upper(site_name), concentration / 3", high)),
            "Flight SQL": lambda build, high: flight[build].sql(SQL.format("*", high)).to_arrow(),
        }
        are_equal = [measure(name, builds, arguments.rounds, read) for name, read in workloads.items()]
    if not all(are_equal):
        sys.exit("the builds returned different results")


if __name__ == "__main__":
    main()
