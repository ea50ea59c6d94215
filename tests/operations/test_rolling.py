"""Restarts the nodes one at a time under load, with a changed configuration.

Set PREVIOUS_PROGRAM to the `overlay` of an earlier release to test an upgrade from it.
"""

import concurrent.futures
import contextlib
import json
import os
import signal
import threading
import unittest

import pytest
from launcher import PROGRAM, wait_until

from .support import LARGE_SQL, NODES, ROWS, TOTAL, TOTAL_SQL, Cluster

import overlay_client

pytestmark = pytest.mark.step("operations")


class Rolling(unittest.TestCase):
    def test_no_query_fails(self):
        cluster = Cluster(self.addCleanup, os.environ.get("PREVIOUS_PROGRAM", PROGRAM))
        cluster.program = PROGRAM
        moved = cluster.config["processes"] | {"C": cluster.config["processes"]["C"] | {"port": 1}}
        for change, reason in [({"replicas": 3}, "replicas"), ({"tls": True}, "tls"), ({"processes": moved}, "the address of C")]:
            (cluster.dir / "next.json").write_text(json.dumps(cluster.config | change))
            self.assertIn(f"must agree on {reason}", cluster.run("config", "check", "next.json", "--rolling", code=2))
        (cluster.dir / "overlay.json").write_text(json.dumps(cluster.config | {"limits": {"deadline_s": 45}}))
        cluster.run("config", "check", "--rolling")

        def by_cli(_):
            self.assertEqual(cluster.run("sql", TOTAL_SQL, "--as", "pink", "--format", "csv").split(), ["total", str(TOTAL)])

        def by_http(address):
            self.assertEqual(cluster.total(address), TOTAL)

        def by_flight(address):
            with overlay_client.connect(address) as connection:
                self.assertEqual(connection.sql("SELECT * FROM readings WHERE random() < 2").to_arrow().num_rows, ROWS)

        def repeat(query, address, stop, completed):
            while not stop.is_set():
                query(address)
                completed.append(query)

        for node in reversed(NODES):
            # Like a load balancer, send requests to the nodes that stay up. The CLI finds the Leader itself.
            addresses = [cluster.state(other) for other in NODES if other != node]
            clients = [(by_cli, None), *((query, address) for query in [by_http, by_flight] for address in addresses)]
            stop, completed = threading.Event(), []
            with concurrent.futures.ThreadPoolExecutor(len(clients)) as pool:
                loads = [pool.submit(repeat, query, address, stop, completed) for query, address in clients]
                try:
                    wait_until(lambda: len(set(completed)) == 3)
                    cluster.run("down", "--only", node)
                    cluster.run("up", "--only", node, "--detach")
                    cluster.run("status", "--wait", "60")
                finally:
                    stop.set()
                    for load in loads:
                        load.result()
            print(f"{len(completed)} queries while {node} restarted")

    def test_stopping_node_finishes_the_results_that_it_relays(self):
        # Two nodes stop, so the third needs all partitions.
        cluster = Cluster(self.addCleanup, replicas="all")
        with contextlib.closing(cluster.connect_http(cluster.state("C"))) as connection:
            # A debug build on a busy machine can take longer to encode CSV than a stopping node waits.
            connection.request("POST", "/api/v1/query.arrow", LARGE_SQL)
            response = connection.getresponse()
            self.assertEqual(response.status, 200)
            os.kill(int(cluster.state("C", "pid")), signal.SIGTERM)
            # An idle node starts and finishes stopping meanwhile.
            cluster.run("down", "--only", "B")
            self.assertEqual(response.read().count(b"x" * 1000), ROWS * 40)
