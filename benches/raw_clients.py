"""Clients that `overlay bench` does not imitate: other protocols, cancellation and misbehaviour. None decodes its results."""

import contextlib
import os
import resource
import socket
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import grpc
from overlay_client.protobuf import command, field, fields, first, flag, integer

PARAMETER = "OZONE"
# HTTP and Flight SQL send strings without dictionary encoding, so four days take as many bytes as the whole dataset does in
# the native protocol. Scans of the whole dataset would take a second each, which is too coarse for one-second windows.
HTTP_SCAN = f"parameter={PARAMETER}&from=2020-08-10&to=2020-08-13&format=arrow"
SQL_SCAN = f"SELECT * FROM observations WHERE parameter = '{PARAMETER}' AND utc >= '2020-08-10' AND utc < '2020-08-14'"
IDLE_CONNECTIONS = 1000
UNREAD_RESPONSES = 50
# Malformed requests per second to each front end.
MALFORMED_RATE = 530
HTTP2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"


class Client(contextlib.AbstractContextManager):
    """A team's own connection. The field numbers are from proto/overlay.proto and Flight.proto."""

    def __init__(self, address, team):
        self.address = address
        self.team = team
        self.channel = grpc.insecure_channel(address, [("grpc.use_local_subchannel_pool", 1)])
        self.flight_info = self.channel.unary_unary("/arrow.flight.protocol.FlightService/GetFlightInfo")

    def __exit__(self, *_):
        self.channel.close()

    def ask(self, parameter=PARAMETER):
        """Starts a scan that a disconnection cancels. Returns its id and its stream of packed rows."""
        condition = field(1, parameter.encode()) if parameter else b""
        request = field(1, condition) + field(3, self.team.encode()) + integer(4, 2) + flag(8)
        stream = self.channel.unary_stream("/overlay.v1.Overlay/Ask")(request)
        return first(next(stream), 7), stream

    def cancel(self, query_id):
        self.channel.unary_unary("/overlay.v1.Overlay/Cancel")(field(1, query_id))

    def is_ready(self, query_id):
        """Returns whether the query has succeeded and the Leader still has its result."""
        with contextlib.suppress(grpc.RpcError):
            return first(first(self.channel.unary_unary("/overlay.v1.Overlay/GetStatus")(field(1, query_id)), 1), 2) == b"ready"

    def scan_native(self):
        query_id, stream = self.ask()
        drain(stream)
        self.cancel(query_id)

    def scan_http(self):
        with urllib.request.urlopen(f"http://{self.address}/api/v1/query?{HTTP_SCAN}&as={self.team}") as response:
            drain(iter(lambda: response.read(256 << 10), b""))

    def scan_flight_sql(self):
        descriptor = integer(1, 2) + field(2, command("CommandStatementQuery", field(1, SQL_SCAN.encode())))
        info = self.flight_info(descriptor, metadata=[("overlay-team", self.team), ("overlay-max-endpoints", "8")])
        for endpoint in (value for number, value in fields(info) if number == 3):
            drain(self.channel.unary_stream("/arrow.flight.protocol.FlightService/DoGet")(first(endpoint, 1)))


def drain(stream):
    for _ in stream:
        pass


@contextlib.contextmanager
def repeating(step, interval):
    """Calls `step` on another thread every `interval` seconds until the block ends. Raises its exception then."""
    stop = threading.Event()

    def repeat():
        due = time.monotonic()
        while not stop.wait(due - time.monotonic()):
            step()
            due += interval

    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(repeat)
        try:
            yield
        finally:
            stop.set()
        future.result()


def connect(client, request=b""):
    host, port = client.address.rsplit(":", 1)
    connection = socket.create_connection((host, int(port)), timeout=60)
    connection.sendall(request)
    return connection


def get(client, parameters):
    return connect(client, f"GET /api/v1/query?{parameters} HTTP/1.1\r\nHost: {client.address}\r\nConnection: close\r\n\r\n".encode())


@contextlib.contextmanager
def idle(client):
    """Keeps connections open that send nothing, or only the HTTP/2 preface."""
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with contextlib.ExitStack() as stack:
        for index in range(IDLE_CONNECTIONS):
            stack.enter_context(connect(client, HTTP2_PREFACE * (index % 2)))
        yield


@contextlib.contextmanager
def unread(client):
    """Requests all rows on several connections, and reads only the start of each response."""
    with contextlib.ExitStack() as stack:
        for connection in [stack.enter_context(get(client, f"as={client.team}")) for _ in range(UNREAD_RESPONSES)]:
            connection.recv(64)
        yield


def malformed(client):
    """Sends malformed requests to HTTP and Flight SQL, and checks that they are rejected."""

    def send():
        # This thread has the lowest priority, because real hostile clients use their own machines.
        os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), 19)
        with get(client, "parametre=%27%20OR%201=1") as connection, connection.makefile("rb") as reader:
            response = reader.read()
        assert response.startswith(b"HTTP/1.1 400"), response
        code = client.flight_info.future(b"").code()
        assert code in (grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.UNIMPLEMENTED), code

    return repeating(send, 1 / MALFORMED_RATE)


@contextlib.contextmanager
def slow(client):
    """Requests all rows, and reads one message per second."""
    query_id, stream = client.ask(parameter=None)
    with repeating(lambda: next(stream, None), 1):
        yield
    client.cancel(query_id)
