"""Tests TLS and access tokens with the CLI, HTTP, gRPC, Flight SQL and PostgreSQL clients."""

import contextlib
import http.client
import json
import os
import pathlib
import random
import re
import shutil
import signal
import socket
import ssl
import subprocess
import tempfile
import unittest

import pytest
from launcher import PROJECT, wait_until

from .support import LARGE_SQL, NODES, ROWS, TOTAL, TOTAL_SQL, Cluster

os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"

import adbc_driver_flightsql.dbapi as adbc
import grpc
import overlay_client
import psycopg
import pyarrow as pa
from overlay_client.protobuf import command, field, first
from pyarrow import flight

pytestmark = pytest.mark.step("operations")

POLICY = re.findall(r'\("(/[^"]*)", (\w+)\)', (PROJECT / "crates/overlay/transport/src/access_policy.rs").read_text())
ROLES = ["read", "append", "caretaker", "write", "admin"]
READERS = ["read", "caretaker", "write", "admin"]
#: The methods of readers that an upload needs too.
UPLOAD_METHODS = ("/GetStatus", "/ListTables", "/Handshake", "/DoPut")
#: The credentials that each permission admits, as in docs/operate/access.md.
ADMITTED = {"Status": READERS, "Read": READERS, "Append": ROLES[1:], "Write": ROLES[3:], "Admin": ROLES[4:], "Peer": []}
ADMITTED |= {"Annotate": ROLES[2:], "Tend": ["caretaker", "admin"]}
PORTS = ["address", "http_address", "postgres_address"]


def bearer(token):
    return [(b"authorization", f"Bearer {token}".encode())] if token else []


def host_and_port(address):
    host, port = address.split(":")
    return host, int(port)


class Security(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cluster = Cluster(
            cls.addClassCleanup,
            node_settings={"postgres_port": 0, "device_address": "127.0.0.1:0"},
            tls=True,
            http_origins=["https://example.org"],
        )
        cls.tokens = {"expired": cluster.token("expired", "admin", "green", "--expires", "1s")}
        cls.tokens |= {role: cluster.token(role, role) for role in ROLES}
        cls.tokens |= {"revoked": cluster.token("revoked", "admin"), "unknown": "ovl_" + "0" * 64, "none": None}
        cls.pink = cluster.token("pink", "write", "pink")
        cluster.run("token", "revoke", "revoked")
        wait_until(lambda: "expired,green,admin,expired" in cluster.run("token", "list", "--format", "csv"))
        cls.ca = (cluster.dir / cluster.ca_file).read_bytes()

    def enter(self, resource):
        self.addCleanup(resource.close)
        return resource

    def grpc_caller(self, node):
        """Returns a function that makes a call and returns its first message, or its error."""
        channel = self.enter(grpc.secure_channel(self.cluster.state(node), grpc.ssl_channel_credentials(self.ca)))

        def call(path, token, message):
            responses = channel.unary_stream(path)(message, metadata=bearer(token), timeout=30)
            try:
                return next(responses, b"")
            except grpc.RpcError as error:
                return error
            finally:
                responses.cancel()

        return call

    def postgres(self, token, **options):
        host, port = host_and_port(self.cluster.state("B", "postgres_address"))
        options = {"sslmode": "verify-full", "sslrootcert": self.cluster.ca_file, "dbname": "overlay"} | options
        return self.enter(psycopg.connect(host=host, port=port, user="anyone", password=token, autocommit=True, **options))

    def test_every_method_and_route_follows_the_policy(self):
        call = self.grpc_caller("A")
        self.assertGreater(len(POLICY), 80)
        for path, permission in POLICY:
            for name, token in self.tokens.items():
                expected = None
                is_upload = name == "append" and path.endswith(UPLOAD_METHODS)
                if name not in ADMITTED.get(permission, self.tokens) and not is_upload:
                    expected = "CLUSTER_KEY" if permission == "Peer" else "FORBIDDEN" if name in ROLES else "ACCESS_TOKEN"
                # An invalid message and a GET pass the policy, but change nothing.
                if re.match(r"/\w+\.", path):
                    response = call(path, token, b"\xff")
                    errors = [str(response.trailing_metadata()) if isinstance(response, grpc.RpcError) else ""]
                else:
                    addresses = [self.cluster.state("A", port) for port in PORTS[:2]]
                    responses = [self.cluster.http(address, path.replace("{name}", "x"), token) for address in addresses]
                    errors = [text if status in (401, 403) else "" for status, text in responses]
                for error in errors:
                    denial = re.search("CLUSTER_KEY|FORBIDDEN|ACCESS_TOKEN", error)
                    self.assertEqual(denial and denial[0], expected, f"{path} with the token {name}: {error}")
        # Neither loopback nor an access token replaces a join token.
        with tempfile.TemporaryDirectory() as host:
            shutil.copytree(self.cluster.dir / ".overlay/tls", f"{host}/.overlay/tls")
            join = ["node", "--join", self.cluster.state("A")]
            self.assertIn("join token is missing", self.cluster.run(*join, code=2, cwd=host, OVERLAY_TOKEN=self.pink))
        preflight = {"method": "OPTIONS", "origin": "https://example.org"}
        self.assertEqual(self.cluster.http(self.cluster.state("A"), "/api/v1/query", **preflight), (204, ""))

    def test_listener_for_devices_accepts_only_append_tokens(self):
        key = (self.cluster.dir / ".overlay/cluster.key").read_text().strip()
        for name, secret in (self.tokens | {"key": key}).items():
            connection = self.enter(http.client.HTTPConnection(self.cluster.state("B", "device_address")))
            connection.request("POST", f"/write?p={secret}", "")
            expected = 204 if name == "append" else 403 if name in ROLES else 401
            self.assertEqual(connection.getresponse().status, expected, name)

    def test_results_belong_to_their_team(self):
        green, admin = self.tokens["write"], self.tokens["admin"]
        for node in "AC":
            call = self.grpc_caller(node)
            for method in ["GetChunk", "StreamChunks", "GetStatus", "Cancel"]:
                for allowed in [self.pink, admin]:
                    query = field(2, TOTAL_SQL.encode()) + field(3, b"green")
                    uid = field(1, first(call("/overlay.v1.Overlay/Query", self.pink, query), 1))
                    path = f"/overlay.v1.Overlay/{method}"
                    self.assertEqual(call(path, green, uid).code(), grpc.StatusCode.PERMISSION_DENIED)
                    self.assertIsInstance(call(path, allowed, uid), bytes)

            client = self.enter(flight.FlightClient(f"grpc+tls://{self.cluster.state(node)}", tls_root_certs=self.ca))
            own, other = (flight.FlightCallOptions(headers=bearer(token)) for token in [self.pink, green])
            direct = flight.FlightCallOptions(headers=[*bearer(self.pink), (b"overlay-direct-rows", b"100000")])
            query = flight.FlightDescriptor.for_command(command("CommandStatementQuery", field(1, b"SELECT * FROM readings")))
            for options in [direct, own]:
                info = client.get_flight_info(query, options)
                ticket = info.endpoints[0].ticket
                self.assertRaises(flight.FlightUnauthorizedError, lambda: client.do_get(ticket, other).read_all())
                self.assertGreater(client.do_get(ticket, own).read_all().num_rows, 0)
            cancel = flight.Action("CancelFlightInfo", field(1, info.serialize()))
            self.assertRaises(flight.FlightUnauthorizedError, lambda: list(client.do_action(cancel, other)))
            poll = call("/arrow.flight.protocol.FlightService/PollFlightInfo", green, field(2, ticket.ticket))
            self.assertEqual(poll.code(), grpc.StatusCode.PERMISSION_DENIED)

    def test_every_client_is_billed_to_the_team_of_its_token(self):
        cluster, address = self.cluster, self.cluster.state("A")
        with tempfile.TemporaryDirectory() as laptop:
            sql = ["--leader", f"tls://{address}", "sql", "SELECT 1 AS by_cli", "--as", "green"]
            cluster.run(*sql, cwd=laptop, OVERLAY_TOKEN=self.pink, OVERLAY_CA=cluster.ca_file)
            self.assertIn("OVERLAY_TOKEN", cluster.run(*sql, code=2, cwd=laptop, OVERLAY_CA=cluster.ca_file))
            self.assertIn("OVERLAY_CA", cluster.run(*sql, code=4, cwd=laptop, OVERLAY_TOKEN=self.pink))
            admin = {"cwd": laptop, "OVERLAY_TOKEN": self.tokens["admin"], "OVERLAY_CA": cluster.ca_file}
            self.assertIn("id=C", cluster.run(*sql[:2], "logs", "C", "-n", "1000", **admin))
            self.assertIn('"C"', cluster.run(*sql[:2], "metrics", "C", "--format", "json", **admin))
            self.assertIn("tls://", cluster.run("--leader", address, "sql", "SELECT 1", code=4, cwd=laptop))
        self.assertEqual(cluster.http(cluster.state("C"), "/api/v1/query?as=green", self.pink, "SELECT 1 AS by_http")[0], 200)
        with overlay_client.connect(f"tls://{address}", token=self.pink, ca_file=cluster.ca_file, team="green") as python:
            python.sql("SELECT 1 AS by_python").to_arrow()
            self.assertEqual(sum(part.to_arrow().num_rows for part in python.parts("readings")), ROWS)
        options = {"username": "me", "password": self.pink, "adbc.flight.sql.client_option.tls_root_certs": self.ca.decode()}
        with adbc.connect(f"grpc+tls://{address}", db_kwargs=options, autocommit=True) as db, db.cursor() as cursor:
            cursor.execute("SELECT 1 AS by_adbc")
            self.assertEqual(cursor.fetchall(), [(1,)])
        self.postgres(self.pink, dbname="green").execute("SELECT 1 AS by_postgres FROM readings LIMIT 1")

        def billed():
            queries = json.loads(cluster.http(address, "/api/v1/snapshot", self.pink)[1])["queries"]
            return {(name, query["team"]) for query in queries for name in re.findall(r"AS by_(\w+)", str(query))}

        wait_until(lambda: len(billed()) >= 5)
        self.assertEqual(billed(), {(name, "pink") for name in ["cli", "http", "python", "adbc", "postgres"]})

    def test_team_that_only_writes_is_billed(self):
        cluster = Cluster(self.addCleanup, tls=True)
        token = cluster.token("logger", "write", "pink")
        cluster.run("import", "readings.csv", "--table", "logged", "--team", "green", OVERLAY_TOKEN=token)
        metrics = cluster.http(cluster.state("A"), "/metrics", token)[1]
        charged = dict(re.findall(r'charged_seconds_total\{node="A",team="(\w+)"\} (\S+)', metrics))
        self.assertGreater(float(charged.get("pink", 0)), 0)
        self.assertNotIn("green", charged)

    def test_postgres_requires_tls_and_a_valid_token(self):
        for name in ["expired", "revoked", "unknown", "none"]:
            self.assertRaisesRegex(psycopg.OperationalError, "token|password", self.postgres, self.tokens[name])
        self.assertRaisesRegex(psycopg.OperationalError, "TLS", self.postgres, self.pink, sslmode="disable")

    def test_writes_need_the_role_and_are_logged_without_secrets(self):
        cluster, address = self.cluster, self.cluster.state("A")

        def upload(token):
            with overlay_client.connect(f"tls://{address}", token=token, ca_file=cluster.ca_file) as python:
                return python.upload("by_flight", pa.table({"value": [1]}))

        self.assertRaisesRegex(overlay_client.OverlayError, "needs the role append", upload, self.tokens["read"])
        self.assertEqual(upload(self.pink), 1)
        self.assertEqual(cluster.http(address, "/api/v1/tables/by_http", self.pink, "value\n1\n")[0], 200)
        cluster.run("import", "readings.csv", "--table", "by_cli", OVERLAY_TOKEN=self.pink)
        cluster.run("table", "remove", "by_cli", OVERLAY_TOKEN=self.pink)
        cluster.run("join-token", "--revoke", OVERLAY_TOKEN=self.tokens["admin"])
        cluster.run("token", "revoke", self.pink, code=2)
        for action in ["upload to by_flight", "upload to by_http", "write to by_cli", "edit by_cli: remove"]:
            self.assertIn(f'audit token="pink" action="{action}', cluster.log("A"))
        self.assertIn('audit token="read" action="denied: upload to by_flight"', cluster.log("A"))
        self.assertRegex(cluster.log("A"), 'audit token="admin" action=".*RevokeJoinTokens')
        secrets = [self.pink, *(self.tokens[role] for role in ROLES)]
        found = subprocess.run(["grep", "-rlsF", "\n".join(secret[4:] for secret in secrets), cluster.dir], capture_output=True)
        self.assertEqual(found.stdout, b"")

    def test_revocation_ends_sessions_and_survives_failover_and_restart(self):
        cluster, token = self.cluster, self.cluster.token("temporary")
        cached_query = ["sql", TOTAL_SQL, "--max-age-ms", "60000"]
        for variables in [{}, {}, {"OVERLAY_TOKEN": token}]:
            cluster.run(*cached_query, **variables)
        session, events = self.postgres(token), self.enter(cluster.connect_http(cluster.state("B")))
        self.assertEqual(session.execute(TOTAL_SQL).fetchall(), [(TOTAL,)])
        events.request("GET", "/api/v1/events", headers=dict(bearer(token)))
        stream = events.getresponse()
        rows = self.postgres(token).cursor().stream(LARGE_SQL)
        next(rows)
        python = self.enter(overlay_client.connect(f"tls://{cluster.state('A')}", token=token, ca_file=cluster.ca_file))
        batches = iter(python.sql(LARGE_SQL))
        next(batches)
        cluster.run("down", "--only", "C")

        def is_rejected(node):
            return "is revoked" in str(cluster.total(cluster.state(node), token))

        cluster.run("token", "revoke", "temporary")
        self.assertTrue(is_rejected("A") and is_rejected("B"))
        self.assertRaises((http.client.IncompleteRead, OSError), lambda: [stream.read(1 << 12) for _ in range(100)])
        self.assertRaisesRegex(psycopg.Error, "revoked", session.execute, TOTAL_SQL)
        self.assertRaises(psycopg.Error, list, rows)
        self.assertRaisesRegex(overlay_client.OverlayError, "is revoked", list, batches)
        self.assertIn("is revoked", cluster.run(*cached_query, code=2, OVERLAY_TOKEN=token))
        # C has missed the revocation, and learns it from the next Leader.
        os.kill(int(cluster.state("A", "pid")), signal.SIGKILL)
        cluster.run("up", "--only", "C", "--detach")
        wait_until(lambda: is_rejected("C"), seconds=5)
        cluster.run("down")
        cluster.run("up", "--detach")
        cluster.run("status", "--wait", "60")
        self.assertTrue(all(map(is_rejected, NODES)))
        self.assertEqual(cluster.total(cluster.state("C"), self.pink), TOTAL)

    def test_revocation_ends_uploads(self):
        cluster, token = self.cluster, self.cluster.token("uploader", "write")
        request = self.enter(cluster.connect_http(cluster.state("A")))
        headers = dict(bearer(token)) | {"transfer-encoding": "chunked"}
        request.request("POST", "/api/v1/tables/late_http", b"8\r\nvalue\n1\n\r\n", headers)
        batch = pa.record_batch({"value": [1]})

        def batches():
            yield batch
            wait_until(lambda: all(f"upload to late_{protocol}" in cluster.log("A") for protocol in ["http", "flight"]))
            cluster.run("token", "revoke", "uploader")

        with overlay_client.connect(f"tls://{cluster.state('A')}", token=token, ca_file=cluster.ca_file) as python:
            rows = pa.RecordBatchReader.from_batches(batch.schema, batches())
            self.assertRaisesRegex(overlay_client.OverlayError, "is revoked", python.upload, "late_flight", rows)
        request.send(b"0\r\n\r\n")
        self.assertEqual(request.getresponse().status, 401)
        self.assertNotIn("late_", cluster.run("table", "list"))

    def test_rejection_reaches_a_client_that_is_still_sending(self):
        for path, status in [("/api/v1/query", 413), ("/api/v1/tables/large", 403)] * 5:
            self.assertEqual(self.cluster.http(self.cluster.state("A"), path, self.tokens["read"], bytes(2 << 20))[0], status)

    def test_only_authenticated_http_connections_stay_open(self):
        connection = self.enter(self.cluster.connect_http(self.cluster.state("A")))
        for token, expected in [(self.pink, (200, False)), (self.pink, (200, False)), (None, (401, True))]:
            connection.request("POST", "/api/v1/query", TOTAL_SQL, dict(bearer(token)))
            response = connection.getresponse()
            response.read()
            self.assertEqual((response.status, response.will_close), expected)

    def test_certificates_use_p256(self):
        for certificate in self.ca, ssl.get_server_certificate(host_and_port(self.cluster.state("A"))).encode():
            self.assertIn(b"NIST CURVE: P-256", subprocess.check_output(["openssl", "x509", "-text"], input=certificate))

    def test_certificates_reload(self):
        cluster, address = self.cluster, host_and_port(self.cluster.state("B"))
        before = ssl.get_server_certificate(address)
        (cluster.dir / ".overlay/tls/node.key").write_text("damaged")
        wait_until(lambda: "keeping the previous certificates" in cluster.log("B"))
        self.assertEqual(cluster.total(cluster.state("B"), self.pink), TOTAL)
        cluster.run("tls", "init", "127.0.0.1,air.example")
        cluster.run("tls", "init")
        wait_until(lambda: ssl.get_server_certificate(address) != before)
        cluster.tls_context().wrap_socket(socket.create_connection(address), server_hostname="air.example").close()
        self.assertEqual(cluster.total(cluster.state("B"), self.pink), TOTAL)

    def test_renewal_keeps_added_authorities(self):
        ca_file = self.cluster.dir / self.cluster.ca_file
        with tempfile.TemporaryDirectory() as other:
            self.cluster.run("tls", "init", cwd=other)
            bundle = pathlib.Path(other, ".overlay/ca/ca.crt").read_bytes() + self.ca
        ca_file.write_bytes(bundle)
        self.cluster.run("tls", "init")
        self.assertEqual(ca_file.read_bytes(), bundle)
        self.assertEqual(self.cluster.total(self.cluster.state("B"), self.pink), TOTAL)

    def test_node_joins_with_a_certificate_and_a_join_token(self):
        cluster, host = self.cluster, self.cluster.dir / "joining"
        host.mkdir()
        invitation = {"OVERLAY_JOIN": cluster.run("join-token")}
        self.assertIn("no certificate", cluster.run("node", code=2, cwd=host, **invitation))
        shutil.copytree(cluster.dir / ".overlay/tls", host / ".overlay/tls")
        wrong_name = cluster.run("node", "--advertise", "other.example:1", code=2, cwd=host, **invitation)
        self.assertIn("other nodes would reject it", wrong_name)
        arguments = ["node", "--id", "J", "--while-stdin-open"]
        with cluster.start(*arguments, cwd=host, variables=invitation, stdin=subprocess.PIPE) as node:
            address = next(line for line in node.stderr if "serves at" in line).split()[-1]
            wait_until(lambda: cluster.total(address, self.pink) == TOTAL)
            cluster.run("leave", "J")
            node.communicate()
        for action in "admit", "remove":
            self.assertIn(f'action="{action} the node J"', "".join(map(cluster.log, NODES)))

    def test_own_certificate_is_accepted_and_its_expiry_announced(self):
        host = self.cluster.dir / "own"
        (tls_dir := host / ".overlay/tls").mkdir(parents=True)
        (tls_dir / "ca.crt").symlink_to("node.crt")
        node = self.cluster.config["processes"]["A"] | {"neighbors": []}
        (host / "overlay.json").write_text(json.dumps(self.cluster.config | {"replicas": 1, "processes": {"A": node}}))
        self.addCleanup(self.cluster.run, "down", cwd=host)
        for days, warns in [(31, False), (29, True)]:
            request = f"openssl req -x509 -newkey rsa:2048 -nodes -days {days} -keyout node.key -out node.crt -subj /CN=node"
            extensions = " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
            subprocess.run((request + extensions).split(), cwd=tls_dir, check=True, capture_output=True)
            for arguments in ["up", "--detach"], ["sql", "SELECT 1"], ["down"]:
                self.cluster.run(*arguments, cwd=host)
            self.assertEqual("will not be valid in 30 days" in (host / "logs/A.log").read_text(), warns)

    def test_team_with_tokens_cannot_be_removed(self):
        cluster = self.cluster
        cluster.run("config", "check", "--rolling")
        teams = {"green": cluster.config["teams"]["green"]}
        (cluster.dir / "next.json").write_text(json.dumps(cluster.config | {"teams": teams}))
        self.assertIn("removes team pink", cluster.run("config", "check", "next.json", "--rolling", code=2))

    def test_loopback_cluster_admits_no_other_host(self):
        cluster = Cluster(self.addCleanup)
        join = ["node", "--id", "J", "--join", cluster.state("A"), "--advertise", "192.0.2.1:1"]
        with tempfile.TemporaryDirectory() as host:
            self.assertIn("needs a cluster with TLS", cluster.run(*join, code=2, cwd=host))
        self.assertEqual(len(json.loads(cluster.run("status", "--format", "json"))["members"]), len(NODES))

    def test_several_hosts_need_certificates(self):
        hosts = self.cluster.config["processes"]
        config = self.cluster.config | {"tls": False, "state_dir": "other"}
        config["processes"] = hosts | {"C": hosts["C"] | {"host": "192.0.2.1", "port": 1}}
        (self.cluster.dir / "other.json").write_text(json.dumps(config))
        for start in [["up", "--detach"], ["node", "--id", "A"]]:
            self.assertRegex(self.cluster.run("--config", "other.json", *start, code=2), "overlay cluster tls init.*plaintext")

    def test_malformed_requests_and_slow_handshakes(self):
        """Set REQUESTS=10000 for the full run."""
        seed, count = int(os.environ.get("SEED", random.getrandbits(32))), int(os.environ.get("REQUESTS", 200))
        print(f"SEED={seed}")
        cluster, generator, context = self.cluster, random.Random(seed), self.cluster.tls_context()
        starts = [b"", b"\x16\x03\x01", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", b"GET / HTTP/1.1\r\nauthorization: Basic "]
        stalled = []

        def connect(port):
            connection = socket.create_connection(host_and_port(cluster.state("B", port)), timeout=30)
            if port == "postgres_address":
                # SSLRequest
                connection.sendall(bytes.fromhex("0000000804d2162f"))
                self.assertEqual(connection.recv(1), b"S")
            return connection

        for number in range(count):
            for port in PORTS:
                stalled.append(connect(port))
                stalled[-1].sendall(b"\x16\x03\x01\x01\x00"[: number % 6])
                if len(stalled) > 600:
                    stalled.pop(0).close()
                connection = connect(port)
                with context.wrap_socket(connection, server_hostname="localhost") if number % 2 else connection as sender:
                    sender.sendall(generator.choice(starts) + generator.randbytes(generator.randrange(200)) + b"\r\n\r\n")
            if number % 50 == 49:
                self.assertEqual([cluster.total(cluster.state("B", port), self.pink) for port in PORTS[:2]], [TOTAL] * 2)
                with self.postgres(self.pink) as session:
                    self.assertEqual(session.execute(TOTAL_SQL).fetchall(), [(TOTAL,)])
        for connection in stalled:
            with connection, contextlib.suppress(ConnectionResetError):
                self.assertEqual(connection.recv(1), b"", "the node closes a stalled connection")
        self.assertNotIn("panic", "".join(file.read_text() for file in cluster.dir.glob("logs/B.*")))
