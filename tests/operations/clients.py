"""Connects the clients of every protocol to a cluster with TLS."""

import os
import pathlib
import unittest

from .support import Cluster

os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"

import grpc
import overlay_client
import psycopg
from overlay_client.protobuf import command, field
from pyarrow import flight


def call_options(token, *headers):
    return flight.FlightCallOptions(headers=[(b"authorization", f"Bearer {token}".encode()), *headers])


def statement(sql):
    return flight.FlightDescriptor.for_command(command("CommandStatementQuery", field(1, sql.encode())))


class ClientTest(unittest.TestCase):
    """Connects to C, which is the last node to lead."""

    @classmethod
    def setUpClass(cls):
        cls.cluster = Cluster(cls.addClassCleanup, node_settings={"postgres_port": 0}, tls=True, replicas="all")
        cls.ca = pathlib.Path(cls.cluster.ca_file).read_bytes()

    def enter(self, resource):
        self.addCleanup(resource.close)
        return resource

    def http(self, path, token, body=None, **headers):
        return self.cluster.http(self.cluster.state("C"), f"/api/v1/{path}", token, body, **headers)

    def python(self, token, **options):
        address = f"tls://{self.cluster.state('C')}"
        return self.enter(overlay_client.connect(address, token=token, ca_file=self.cluster.ca_file, **options))

    def flight(self):
        return self.enter(flight.FlightClient(f"grpc+tls://{self.cluster.state('C')}", tls_root_certs=self.ca))

    def postgres(self, token):
        return self.enter(psycopg.connect(f"postgresql://me:{token}@{self.cluster.state('C', 'postgres_address')}", autocommit=True))

    def grpc(self, method, token, message=b"", node="A"):
        """Returns all messages of the response."""
        with grpc.secure_channel(self.cluster.state(node), grpc.ssl_channel_credentials(self.ca)) as channel:
            call = channel.unary_stream(f"/overlay.v1.{method}")
            return list(call(message, metadata=[("authorization", f"Bearer {token}")], timeout=60))
