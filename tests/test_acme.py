"""Tests `overlay init --acme` against Pebble, the test authority of Let's Encrypt, which validates its challenges."""

import contextlib
import http.client
import json
import re
import socket
import ssl
import subprocess
import time

import pytest
from influx import post, serving
from launcher import Cluster, wait_until

pytestmark = pytest.mark.step("acme")

# Only Pebble can resolve this name, as if it led to a router.
NAME = "air.test"


def free_ports(count):
    """Pebble must know the node's port in advance, and does not report the ports that it binds."""
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


def request(port, path, ca_file, name=NAME, body=None):
    """Returns the server's certificate and the body of a response. Trusts only `ca_file`. A `body` is posted."""
    context = ssl.create_default_context(cafile=ca_file)
    with socket.create_connection(("127.0.0.1", port), timeout=60) as plain, context.wrap_socket(plain, server_hostname=name) as tls:
        certificate = tls.getpeercert()
        connection = http.client.HTTPConnection(name)
        connection.sock = tls
        connection.request("POST" if body else "GET", path, body)
        response = connection.getresponse()
        assert response.status in (200, 204), response.read()
        return certificate, response.read().decode()


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Pebble(contextlib.ExitStack):
    """An authority that runs until it is closed. It validates at `https_port`, where a real one would use port 443."""

    def __init__(self, directory, validity_s):
        super().__init__()
        self.dir = directory / "pebble"
        self.validity_s = validity_s
        self.root = self.dir / "root.crt"

    def __enter__(self):
        (self.dir / "dns").mkdir(parents=True)
        self.https_port, port, management_port, dns_port = free_ports(4)
        command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout api.key -out api.crt -subj /CN=pebble"
        extensions = " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE"
        subprocess.run((command + extensions).split(), cwd=self.dir, check=True, capture_output=True)
        config = {
            "listenAddress": f"127.0.0.1:{port}",
            "managementListenAddress": f"127.0.0.1:{management_port}",
            "certificate": "api.crt",
            "privateKey": "api.key",
            "tlsPort": self.https_port,
            "certificateValidityPeriod": self.validity_s,
        }
        (self.dir / "config.json").write_text(json.dumps({"pebble": config}))
        dns = f"127.0.0.1:{dns_port}"
        only_dns = ["-defaultIPv6=", "-http01=", "-https01=", "-tlsalpn01=", "-management=127.0.0.1:0"]
        # By default, it sleeps before validating, and at random rejects nonces and skips the validation of a renewal.
        variables = {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0", "PEBBLE_AUTHZREUSE": "0"}
        with contextlib.ExitStack() as stack:
            stack.enter_context(serving(["pebble-challtestsrv", "-dns01", dns, *only_dns], self.dir / "dns", "Starting"))
            stack.enter_context(serving(["pebble", "-config", "config.json", "-dnsserver", dns], self.dir, "Listening", **variables))
            wait_until(lambda: all(map(is_listening, [port, management_port, dns_port])))
            self.root.write_text(request(management_port, "/roots/0", self.dir / "api.crt", "127.0.0.1")[1])
            self.push(stack.pop_all())
        self.options = ["--acme-directory", f"https://127.0.0.1:{port}/dir", "--acme-ca", str(self.dir / "api.crt")]
        return self

    def serial(self):
        """Returns the serial number of the node's certificate, or `None` unless this authority vouches for it."""
        with contextlib.suppress(ssl.SSLCertVerificationError):
            return request(self.https_port, "/healthz", self.root)[0]["serialNumber"]


@pytest.fixture
def service(tmp_path):
    service = Cluster(directory=tmp_path / "air", NO_PROXY="127.0.0.1")
    yield service
    service.call("down")


def init(service, pebble, https_port, *email):
    ports = ["--port", "0", "--device-port", "0", "--https-port", str(https_port)]
    return service.call("init", "--host", NAME, "--acme", *email, *pebble.options, *ports)


def write_reading(service):
    port = service.state(name="device_address").rpartition(":")[2]
    token = (service.dir / "device.token").read_text().strip()
    line = f"air,sensor=a pm25=7,lat=45.5,lon=-122.6 {time.time_ns()}".encode()
    assert post(f"http://127.0.0.1:{port}/write", line, {"Authorization": f"Token {token}"})[0] == 204


def test_browsers_trust_the_public_page_and_other_clients_keep_their_authority(service, tmp_path):
    with Pebble(tmp_path, validity_s=90 * 86400) as pebble:
        result = init(service, pebble, pebble.https_port, "ana@example.org")
        assert result.returncode == 0, result.stderr
        assert f"console  https://{NAME}/\n" in result.stdout and "accepts the terms" in result.stderr
    serial = pebble.serial()
    assert serial
    files = service.dir.glob(".overlay/acme/*/*")
    assert {file.name: file.stat().st_mode & 0o777 for file in files} == {"account.json": 0o600, "certificate.pem": 0o600}

    # The authority is gone, so the certificate can only come from the disk.
    service.run("down")
    service.run("up", "--detach")
    assert pebble.serial() == serial
    service.run("doctor", message=f"the public certificate of {NAME} expires in 89 days; the node renews it")

    write_reading(service)
    service.run("table", "declare", "air", "--site", "sensor", "--latitude", "lat", "--longitude", "lon", "--value", "pm25=PM2.5:UG/M3")
    assert service.run("publish", "air") == f"https://{NAME}/public/air"
    assert "<html" in request(pebble.https_port, "/public/air", pebble.root)[1]

    own_ca = service.dir / ".overlay/tls/ca.crt"
    port = int(service.state().rpartition(":")[2])
    request(port, "/healthz", own_ca)
    request(pebble.https_port, "/healthz", own_ca, "127.0.0.1")
    assert service.run("--leader", f"tls://127.0.0.1:{port}", "sql", "SELECT count(*) AS n FROM air") == "n\n1"

    added = service.call("device", "add", "purpleair", "neighbour", "--table", "homes")
    local_url, path = re.search(r"(http://\S+)(/device/\S+)", added.stdout).groups()
    reading = {"SensorId": "1:2:3", "DateTime": time.strftime("%Y/%m/%dT%H:%M:%Sz", time.gmtime()), "pm2_5_atm": 8, "pm2_5_atm_b": 9}
    request(pebble.https_port, path, pebble.root, body=json.dumps(reading))
    assert service.run("sql", "SELECT count(*) AS n FROM homes") == "n\n1"
    assert f"replace {local_url} with https://{NAME}\n" in added.stderr


def test_failed_challenge_is_explained_and_certificates_are_renewed(service, tmp_path):
    with Pebble(tmp_path, validity_s=6) as pebble:
        # Port 443 is not forwarded to the node.
        result = init(service, pebble, 0)
        assert result.returncode == 1, result.stderr
        config = service.dir / "overlay.json"
        [setting] = re.findall(r'"http_port": \d+', config.read_text())
        assert f"cannot obtain a certificate for {NAME}: the authority reports: Failed to connect" in result.stderr
        assert f"port 443 of that address leads to port {setting.split()[1]} " in result.stderr
        write_reading(service)
        service.run("down")
        assert f"{NAME} has no valid public certificate; cannot obtain" in service.call("doctor").stdout

        config.write_text(config.read_text().replace(setting, f'"http_port": {pebble.https_port}'))
        service.run("up", "--detach")
        serials = set()

        def is_renewed():
            serials.add(pebble.serial())
            return len(serials - {None}) >= 2

        wait_until(is_renewed, seconds=60, interval=0.2)
        assert not list(service.dir.glob(".overlay/acme/*/failure.json"))
    wait_until(lambda: "no usable response from the authority" in service.log("N1"), seconds=60)
    write_reading(service)
    assert service.run("sql", "SELECT count(*) AS n FROM air") == "n\n2"
