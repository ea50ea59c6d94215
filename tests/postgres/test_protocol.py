"""Tests message flow, limits and malformed input on plain sockets."""

import contextlib
import os
import random
import re
import socket
import struct
import time
import unittest

import pytest

from .support import FAILS_LATE, SLOW, cluster

pytestmark = pytest.mark.step("postgresql-port")

TIMEOUT_S = 30


def message(kind, body=b""):
    return kind + struct.pack("!I", len(body) + 4) + body


def query(sql):
    return message(b"Q", f"{sql}\0".encode())


def parse(sql, name="", types=()):
    return message(b"P", f"{name}\0{sql}\0".encode() + struct.pack(f"!H{len(types)}I", len(types), *types))


def bind(portal="", values=()):
    encoded = b"".join(struct.pack("!I", len(value)) + value for value in values)
    return message(b"B", f"{portal}\0\0".encode() + struct.pack("!3H", 1, 1, len(values)) + encoded + b"\0\0")


def execute(rows=0):
    return message(b"E", struct.pack("!xI", rows))


STARTUP = message(b"", b"\0\3\0\0user\0analyst\0\0")
SSL_REQUEST, GSS_REQUEST = (struct.pack("!II", 8, code) for code in (80877103, 80877104))
SYNC = message(b"S")


def connect(node="A"):
    return socket.create_connection(cluster().address(node), TIMEOUT_S)


def exchange(connection, request):
    """Returns the type of each message up to ReadyForQuery, with the SQLSTATE in place of an error."""
    connection.sendall(request)
    kinds = []
    with connection.makefile("rb") as stream:
        while kinds[-1:] != [b"Z"] and (header := stream.read(5)):
            body = stream.read(int.from_bytes(header[1:]) - 4)
            kinds.append(b"(%s)" % re.search(rb"\0C(\w+)", body)[1] if header[:1] == b"E" else header[:1])
    return b"".join(kinds).decode()


def wait_until_closed(connection):
    with contextlib.suppress(ConnectionError):
        while connection.recv(1 << 16):
            pass


def malformed(rng):
    """Returns all bytes that a faulty client sends."""
    def damage(data):
        start = rng.randrange(len(data))
        return data[:start] + rng.choice([b"", b"\xff" * 4, b"\0", rng.randbytes(2)]) + data[start + rng.randint(1, 4):]

    valid = rng.choice([query("SET TIME ZONE 'UTC'; /*! é */ BEGIN"), parse("SELECT $1", "s", [23]), bind("p", [b"1"]), execute(), message(b"D", b"S\0")])
    oid = rng.choice([16, 17, 20, 21, 23, 25, 700, 701, 1007, 1082, 1083, 1114, 1184, 1186, 1700])
    value = bytes(rng.choices([0, 0, 0, 1, 23, 127, 128, 255], k=rng.choice([0, 1, 2, 4, 8, 10, 16, 28])))
    return rng.choice([
        rng.randbytes(rng.randrange(64)),
        damage(rng.choice([STARTUP, SSL_REQUEST + STARTUP, struct.pack("!4I", 16, 80877102, 1, 2)])),
        STARTUP + damage(valid) + SYNC,
        STARTUP + message(valid[:1], damage(valid[5:])) + SYNC,
        STARTUP + message(bytes([rng.choice(b"BCDEFHPQSXcdfps")]), value) + SYNC,
        STARTUP + parse("SELECT $1", types=[oid]) + bind(values=[value]) + SYNC,
    ])


class Protocol(unittest.TestCase):
    def setUp(self):
        self.connection = self.enterContext(connect())
        self.check(STARTUP, "RKS+Z")

    def check(self, request, pattern):
        kinds = exchange(self.connection, request)
        self.assertTrue(re.fullmatch(pattern, kinds), kinds[-80:])

    def test_declines_encryption_and_newer_protocol(self):
        with connect() as connection:
            for request in [GSS_REQUEST, SSL_REQUEST]:
                connection.sendall(request)
                self.assertEqual(connection.recv(1), b"N")
            self.assertRegex(exchange(connection, STARTUP.replace(b"\3\0\0", b"\3\0\2")), "^vRKS+Z")

    def test_failure_after_rows_has_no_completion(self):
        self.check(query(FAILS_LATE), r"TD+\(22012\)Z")

    def test_suspends_portal_and_skips_to_sync(self):
        self.check(parse("SELECT * FROM generate_series(1, 3)") + bind() + execute(2) * 3 + SYNC, "12DDsDCCZ")
        self.check(execute() + bind() + execute() + SYNC, r"\(34000\)Z")

    def test_limits_statements_portals_and_messages(self):
        self.check(b"".join(parse("", name) for name in range(1025)) + SYNC, r"1{1024}\(54000\)Z")
        self.check(query("DEALLOCATE ALL"), "CZ")
        self.check(b"".join(parse("--" * 30000, name) for name in range(36)) + SYNC, r"1{34}\(54000\)Z")
        self.check(parse("SELECT 1") + b"".join(map(bind, range(17))) + SYNC, r"12{16}\(54000\)Z")
        self.check(b"Q" + struct.pack("!I", 1 << 20), r"\(54000\)")

    def test_disconnect_cancels_query(self):
        def wait_for(count):
            deadline = time.monotonic() + TIMEOUT_S / 2
            running = "SELECT count(*) FROM system.queries WHERE lower(state) = 'running' AND statement LIKE 'SELECT sum(sin%'"
            while observer.execute(running).fetchone() != (count,):
                self.assertLess(time.monotonic(), deadline)

        with cluster().connect() as observer:
            with connect("B") as connection:
                exchange(connection, STARTUP)
                connection.sendall(query(SLOW))
                wait_for(1)
            wait_for(0)

    def test_serves_others_during_malformed_messages_and_slow_handshakes(self):
        seed = int(os.environ.get("OVERLAY_SEED", random.getrandbits(32)))
        print(f"OVERLAY_SEED={seed}", flush=True)
        rng = random.Random(seed)
        slow = [self.enterContext(connect()) for _ in range(200)]
        for connection in slow:
            connection.sendall((SSL_REQUEST + STARTUP)[: rng.randrange(len(STARTUP))])
        for index in range(10_000):
            with connect() as connection:
                with contextlib.suppress(OSError):
                    connection.sendall(malformed(rng))
                    connection.shutdown(socket.SHUT_WR)
                wait_until_closed(connection)
            if index % 500 == 0:
                self.check(query("SELECT 1"), "TDCZ")
        for connection in slow:
            wait_until_closed(connection)
        self.check(query("SELECT 1"), "TDCZ")
        logs = list(cluster().dir.glob("logs/*"))
        self.assertTrue(logs)
        for log in logs:
            self.assertNotIn("panicked", log.read_text())
