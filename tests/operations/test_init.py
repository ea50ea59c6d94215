"""Tests the service that `overlay init` sets up."""

import json
import re
import shutil
import socket
import ssl
import subprocess
from urllib.request import Request, urlopen

import pytest
from influx import post
from launcher import Cluster, wait_until

from . import support  # It puts the package on the path.

import overlay_client

pytestmark = pytest.mark.step("operations")

FREE_PORTS = ["--port", "0", "--device-port", "0"]


@pytest.fixture
def service(tmp_path):
    # The space and the percent sign need escaping in a systemd unit.
    service = Cluster(directory=tmp_path / "my 100% air")
    yield service
    service.call("down")


def contents(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir() if path.is_file()}


def test_tokens_work_with_their_roles_and_after_a_restart(service):
    # The name belongs to no address of this machine, as behind a router.
    output = service.run("init", "--host", "air.invalid", *FREE_PORTS)
    port, device_port = (re.search(rf"{scheme}://air\.invalid:(\d+)/", output)[1] for scheme in ["https", "http"])
    tokens = {name: (service.dir / f"{name}.token").read_text().strip() for name in ["admin", "device"]}
    for name, token in tokens.items():
        assert (service.dir / f"{name}.token").stat().st_mode & 0o777 == 0o600
        assert token not in output
    service.run("down")
    service.run("up", "--detach")

    code = re.search(rf"https://air\.invalid:{port}/#invitation=(\w+)", output)[1]
    context = ssl.create_default_context(cafile=service.dir / ".overlay/tls/ca.crt")

    def call(route, body="", token="", method="POST"):
        request = Request(f"https://127.0.0.1:{port}/api/v1/{route}", body.encode(), {"authorization": f"Bearer {token}"}, method=method)
        with urlopen(request, context=context) as response:
            return json.load(response)["secret"]

    owner = call("accept-invitation", code)
    # An expired link does not count.
    service.run("invite", "Owner", "--role", "admin", "--expires", "1s")
    wait_until(lambda: re.search(r"Owner +admin +1 *$", service.run("invite"), re.MULTILINE))
    links = [call("own-invitation", token=owner) for _ in range(99)]
    service.run("invite", "Owner", "--role", "admin", code=2, message="100 sign-ins and links")
    call("accept-invitation", links[0])
    # Removing oneself keeps only the present sign-in.
    call("people", "Owner", owner, "DELETE")
    call("own-invitation", token=owner)
    assert re.search(r"Owner +admin +1", service.run("invite"))

    def write(name, line):
        return post(f"http://127.0.0.1:{device_port}/write", line, {"Authorization": f"Token {tokens[name]}"})[0]

    def remotely(name, statement, **expected):
        variables = {"OVERLAY_TOKEN": tokens[name], "OVERLAY_CA": str(service.dir / ".overlay/tls/ca.crt")}
        return service.run("--leader", f"tls://127.0.0.1:{port}", "sql", statement, cwd="/", **variables, **expected)

    assert write("device", b"air,sensor=a pm25=7") == 204
    assert write("device", b"other,sensor=a pm25=7") == 403
    assert write("admin", b"air,sensor=b pm25=7") == 403
    remotely("device", "DELETE FROM air WHERE sensor = 'a'", code=2, message="may not read")
    assert service.run("sql", "SELECT sensor FROM air") == "sensor\na"
    remotely("admin", "DELETE FROM air WHERE sensor = 'a'")
    assert service.run("sql", "SELECT count(*) AS n FROM air") == "n\n0"
    service.run("cluster", "token", "create", "--role", "read", message="for team all")

    before = contents(service.dir)
    service.run("init", *FREE_PORTS, code=2, message="overlay.json already exists")
    assert contents(service.dir) == before
    if shutil.which("systemd-analyze"):
        verified = subprocess.run(["systemd-analyze", "verify", "./overlay.service"], cwd=service.dir, capture_output=True, text=True)
        assert verified.returncode == 0 and "overlay.service" not in verified.stderr, verified.stderr


def test_failed_attempts_can_be_repeated(service):
    local = ["--host", "localhost", "--port", "0"]
    with socket.create_server(("127.0.0.1", 0)) as taken:
        service.run("init", *local, "--device-port", str(taken.getsockname()[1]), code=1, message="--device-port")
    # This step fails after the configuration and the certificate have been written.
    (service.dir / "logs").write_text("not a directory")
    service.run("init", *local, "--device-port", "0", code=1, message="cannot create the log directory")
    assert [path.name for path in service.dir.iterdir()] == ["logs"]
    (service.dir / "logs").unlink()
    service.run("init", *local, "--device-port", "0")
    assert service.state(name="device_address").startswith("127.0.0.1:")


def test_python_connects_as_the_command_does(service, monkeypatch, tmp_path):
    def answer(*address):
        with overlay_client.connect(*address) as overlay:
            return overlay.sql("SELECT 6 * 7").to_arrow()[0][0].as_py()

    service.run("init", "--host", "127.0.0.1", *FREE_PORTS)
    (service.dir / "notes").mkdir()
    monkeypatch.chdir(service.dir / "notes")
    assert answer() == answer(service.state()) == 42
    monkeypatch.setenv("OVERLAY_TOKEN", "ovl_" + "0" * 64)
    with pytest.raises(overlay_client.OverlayError, match="token"):
        answer()
    monkeypatch.delenv("OVERLAY_TOKEN")

    monkeypatch.chdir(tmp_path)
    state = f'/* Moved. */ "state_dir": "{service.dir.name}/.overlay", "tls": true'
    config = (service.dir / "overlay.json").read_text().replace('"tls": true', state)
    (tmp_path / "named.json").write_text(config.rstrip().removesuffix("}") + ",}")
    monkeypatch.setenv("OVERLAY_CONFIG", "named.json")
    assert answer() == 42
    monkeypatch.delenv("OVERLAY_CONFIG")
    monkeypatch.setenv("OVERLAY_TOKEN", (service.dir / "admin.token").read_text())
    monkeypatch.setenv("OVERLAY_CA", str(service.dir / ".overlay/tls/ca.crt"))
    assert answer(service.state()) == 42
