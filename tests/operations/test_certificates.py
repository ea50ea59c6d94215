"""Tests that no state of its certificate stops the node of `overlay init`."""

import shutil
import ssl
import time

import pytest
from influx import post
from launcher import Cluster

from .machine import DAY_S, fake_clock, run

pytestmark = pytest.mark.step("operations")


@pytest.fixture
def service():
    service = Cluster()
    service.run("init", "--host", "127.0.0.1", "--port", "0", "--device-port", "0")
    yield service
    service.call("down")


def restart_and_write(service, day):
    service.run("down")
    service.run("up", "--detach", **fake_clock(day * DAY_S))
    token = (service.dir / "device.token").read_text().strip()
    assert post(f"http://{service.state(name='device_address')}/write?p={token}", b"air,sensor=a pm25=5", {})[0] == 204


def test_renewal_suits_both_the_clock_of_the_node_and_that_of_its_clients(service):
    pinned = shutil.copy(service.dir / ".overlay/tls/ca.crt", service.dir)
    for day in -2, 731:
        restart_and_write(service, day)
        pem = ssl.get_server_certificate(tuple(service.state().split(":")), ca_certs=pinned)
        run("openssl", "verify", "-x509_strict", "-CAfile", pinned, "-attime", int(time.time()) + day * DAY_S, input=pem.encode())
    service.run("backup", "backups", **fake_clock(731 * DAY_S))


def test_stores_readings_without_any_usable_key(service):
    service.run("down")
    for name in "ca/ca.key", "ca/copy.key", "tls/ca.crt", "tls/node.key", "cluster.key":
        (service.dir / ".overlay" / name).write_bytes(b"damaged\xff")
    restart_and_write(service, 0)
    assert service.run("sql", "SELECT count(*) AS n FROM air") == "n\n1"
    assert "cannot renew or store the TLS certificate" in service.log("N1")
    with pytest.raises(OSError):
        ssl.get_server_certificate(tuple(service.state().split(":")))
