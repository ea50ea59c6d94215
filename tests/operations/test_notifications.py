"""Tests how one node reports its problems, with a real mail server and a real receiver of webhooks."""

import asyncio
import email.policy
import json
import os
import select
import socket
import ssl
import subprocess
import threading
import time
from contextlib import closing
from http.client import HTTPConnection

import launcher
import pytest
from aiosmtpd.smtp import SMTP, AuthResult
from launcher import wait_until

from .test_objects import Receiver, alerts

pytestmark = pytest.mark.step("operations")

USER = "air@example.org"
PASSWORD = "correct horse #1"
UNSHARE = ["unshare", "--map-root-user", "--mount"]


class MailServer:
    """Requires STARTTLS and a login. If `tls` is set to None, it accepts the login in plain text."""

    def __init__(self, directory, add_cleanup):
        command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem -subj /CN=mail"
        extensions = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=critical,CA:FALSE"]
        subprocess.run([*command.split(), *extensions], cwd=directory, check=True, capture_output=True)
        self.certificate = str(directory / "cert.pem")
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.tls.load_cert_chain(self.certificate, directory / "key.pem")
        self.messages = []
        self.unknown = set()
        loop = asyncio.new_event_loop()
        self.port = loop.run_until_complete(loop.create_server(self.session, "127.0.0.1", 0)).sockets[0].getsockname()[1]
        threading.Thread(target=loop.run_forever, daemon=True).start()
        add_cleanup(lambda: loop.call_soon_threadsafe(loop.stop))

    def session(self):
        has_tls = self.tls is not None
        options = {"require_starttls": has_tls, "auth_required": has_tls, "auth_require_tls": has_tls}
        return SMTP(self, hostname="mail", tls_context=self.tls, authenticator=self.authenticate, **options)

    def authenticate(self, _server, _session, _envelope, _mechanism, login):
        return AuthResult(success=(login.login.decode(), login.password.decode()) == (USER, PASSWORD), handled=False)

    async def handle_RCPT(self, _server, _session, envelope, address, _options):
        if address in self.unknown:
            return "550 no such user"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, _server, _session, envelope):
        self.messages.append((envelope.rcpt_tos, email.message_from_bytes(envelope.content, policy=email.policy.default)))
        return "250 OK"


@pytest.fixture
def receiver(request):
    return Receiver(request.addfinalizer)


def new_node(**variables):
    return launcher.Cluster(launcher.linked_config("A"), **variables)


def call(node, path, body=None):
    key = (node.dir / ".overlay/cluster.key").read_text().strip()
    with closing(HTTPConnection(node.state(), timeout=60)) as connection:
        connection.request("POST" if body else "GET", path, body, {"Authorization": f"Token {key}"} if body else {})
        response = connection.getresponse()
        return response.status, json.loads(response.read() or "null")


def health(node):
    code, body = call(node, "/api/v1/health")
    return code, body["status"], body["problems"]


def reports(receiver):
    return [(problem["kind"], problem["status"]) for body in receiver.accepted for problem in body.get("problems", [])]


def replace_file(node, name, create):
    """Atomically replaces a state file with the one that `create` makes, and returns its path."""
    create(node.dir / "replacement")
    return (node.dir / "replacement").replace(node.dir / ".overlay/nodes/A" / name)


def fill_disk(node):
    return replace_file(node, "reserve", lambda path: path.symlink_to("/dev/full"))


def test_sends_mail_only_over_verified_tls_and_shows_no_secret(request, tmp_path, receiver):
    server = MailServer(tmp_path, request.addfinalizer)
    with new_node(SSL_CERT_FILE=server.certificate) as node:

        def log_in(host, password):
            (node.dir / "password").write_text(password + "\n")
            node.run("notify", "set", f"--smtp={host}:{server.port}", "--user", USER, "--password-file=password", "--email=ann@example.org")

        add_alert = ["alert", "add", "smoke", "--sql", "SELECT 'Müller' AS site", "--email", "bob@example.org, eva@example.org"]
        node.run(*add_alert, code=2, message="needs a mail server")
        log_in("127.0.0.1", "wrong")
        node.run("notify", "test", code=1, message="refused the login")
        log_in("localhost", PASSWORD)
        node.run("notify", "test", code=1, message="certificate")
        log_in("127.0.0.1", PASSWORD)
        node.run("notify", "test")
        node.run(*add_alert)
        wait_until(lambda: len(server.messages) == 3)
        node.run("notify", "set", "--smtp=elsewhere.example.org", code=2, message="needs its password")
        node.run("notify", "set", "--smtp=", "--email=", code=2, message="the alert smoke")
        node.run("notify", "set", "--webhook", receiver.url + "x" * 8192, code=2, message="limit")

        shown = node.run("notify", "set", "--webhook", receiver.url, "--heartbeat", receiver.url)
        wait_until(lambda: receiver.requested == ["/secret-path"])
        shown += node.run("notify", "show", "--json") + node.run("alert", "list", "--json") + node.log("A")
        assert [secret for secret in [PASSWORD, "secret-path", "bob@"] if secret in shown] == []

        fill_disk(node)
        wait_until(lambda: len(server.messages) == 4)
        recipients, (test, alert, _, problem) = zip(*server.messages)
        assert sorted(recipients) == [[f"{name}@example.org"] for name in ["ann", "ann", "bob", "eva"]]
        assert test["subject"].startswith("TEST") and "Müller" in alert.get_content()
        assert "its disk is full" in problem.get_content() and "Free some space" in problem.get_content()
        server.tls = None
        node.run("notify", "test", code=1, message="STARTTLS")


def test_shows_a_refused_recipient_and_repeats_nothing_to_the_others(request, tmp_path):
    server = MailServer(tmp_path, request.addfinalizer)
    server.tls = None
    server.unknown = {"bob@example.org"}
    mail_to = lambda name: [message for recipients, message in server.messages if recipients == [f"{name}@example.org"]]
    with new_node() as node:
        node.run("notify", "set", f"--smtp=127.0.0.1:{server.port}", "--from", USER)
        assert call(node, "/write", "air,site=park pm25=300")[0] == 204
        node.run("alert", "add", "smoke", "--sql", "SELECT site FROM air", "--every=1s", "--email", "ann@example.org,bob@example.org")
        wait_until(lambda: mail_to("ann"))
        assert call(node, "/write", "air,site=school pm25=300")[0] == 204
        wait_until(lambda: len(mail_to("ann")) == 2 and health(node) == (200, "degraded", ["delivery"]))
        for command in ["alert", "list"], ["notify", "show"]:
            node.run(*command, message="b***@example.org: the mail server refused the message (code 550)")
        node.run("doctor", message="code 550")
    server.unknown = set()
    with node:
        wait_until(lambda: alerts(node)["smoke"]["undelivered"] == 0)
        assert [len(mail_to(name)) for name in ["ann", "bob"]] == [2, 2]

        server.unknown = {"bob@example.org"}
        node.run("notify", "set", "--email", "bob@example.org,eva@example.org")
        fill_disk(node)
        wait_until(lambda: mail_to("eva") and "delivery" in health(node)[2])
        server.unknown = set()
        wait_until(lambda: len(mail_to("bob")) == 3)
        assert len(mail_to("eva")) == 1


def test_restored_copy_is_silent_until_it_takes_over(request, tmp_path, receiver):
    broker = socket.create_server(("127.0.0.1", 0))
    request.addfinalizer(broker.close)
    has_subscribed = lambda: bool(select.select([broker], [], [], 0)[0])
    backup = str(tmp_path / "backup")
    receiver.status = 500
    with new_node() as original:
        assert call(original, "/write", "air,site=park pm25=300")[0] == 204
        original.run("notify", "set", "--heartbeat", receiver.url)
        original.run("alert", "add", "smoke", "--sql", "SELECT site FROM air", "--webhook", receiver.url)
        original.run("device", "add", "zigbee2mqtt", "home", "--table", "home", "--broker", f"mqtt://127.0.0.1:{broker.getsockname()[1]}")
        wait_until(lambda: receiver.refused and has_subscribed())
        original.run("backup", backup)
        original.run("alert", "remove", "smoke")
        assert "--take-over" not in original.call("restore", backup).stderr
    while has_subscribed():
        broker.accept()[0].close()
    receiver.requested.clear()
    receiver.status = 200

    with new_node() as copy:
        copy.run("alert", "add", "smoke", "--sql", "SELECT 1 WHERE false")
        copy.run("alert", "remove", "smoke")
        copy.run("restore", backup, message="overlay restore --take-over")
        wait_until(lambda: health(copy) == (200, "degraded", ["restored"]))
        for command, code in (["alert", "list"], 0), (["doctor"], 0), (["notify", "test"], 1):
            copy.run(*command, code=code, message="overlay restore --take-over")
        copy.run("alert", "add", "own", "--sql", "SELECT 1", "--webhook", receiver.url)
        wait_until(lambda: receiver.accepted)
        assert [body["alert"] for body in receiver.accepted] == ["own"]
        assert not receiver.requested and not has_subscribed()

        copy.run("restore", "--take-over")
        wait_until(lambda: len(receiver.accepted) == 2 and receiver.requested and has_subscribed())
        assert "--take-over" not in copy.call("restore", backup).stderr
        copy.run("backup", backup)


def test_reports_its_disk_and_smoke_while_nothing_can_be_committed(receiver):
    with new_node() as node:
        assert call(node, "/write", "air,site=park pm25=8")[0] == 204
        node.run("alert", "add", "smoke", "--sql", "SELECT site FROM air WHERE pm25 > 100", "--every=1s", "--webhook", receiver.url)
        catalog = node.dir / ".overlay/nodes/A/datasets.json"
        catalog.unlink()
        catalog.mkdir()
        assert call(node, "/write", "air,site=park pm25=300")[0] == 204
        reserve = fill_disk(node)
        wait_until(lambda: reports(receiver) and receiver.instances())
        assert health(node) == (503, "failing", ["storage"])
        assert "Free some space" in call(node, "/api/v1/problems")[1][0]["remedy"]

        catalog.rmdir()
        reserve.unlink()
        wait_until(lambda: reports(receiver) == [("storage", "firing"), ("storage", "resolved")])
        assert health(node) == (200, "ok", [])
        assert alerts(node)["smoke"]["state"] == "firing"
        assert [instance["labels"] for instance in receiver.instances()] == [{"site": "park"}]


def test_reports_a_disk_that_is_read_only_at_boot_and_starts_later(receiver):
    if subprocess.run([*UNSHARE, "true"]).returncode:
        pytest.skip("this user cannot create a mount namespace")
    with new_node() as node:
        node.run("notify", "set", "--webhook", receiver.url)
    script = """mount -o bind,ro "$PWD" "$PWD"; cd "$PWD"; "$0" node --id A & trap "kill $!" EXIT
        read line; mount -o remount,bind,rw "$PWD"; read line"""
    with subprocess.Popen([*UNSHARE, "sh", "-ec", script, node.program], cwd=node.dir, env=node.environment, stdin=subprocess.PIPE, bufsize=0) as shell:
        wait_until(lambda: receiver.accepted)
        assert "read-only" in receiver.accepted[0]["text"]
        shell.stdin.write(b"\n")
        wait_until(lambda: reports(receiver) == [("storage", "firing"), ("storage", "resolved")])
        assert health(node) == (200, "ok", [])
        node.run("down")


def test_single_node_that_has_lost_rows_is_degraded():
    with new_node() as node:
        (node.dir / "old.csv").write_text("time,pm25\n2020-08-01T00:00:00Z,5\n")
        node.run("import", "old.csv")
    for file in (node.dir / ".overlay").rglob("*.parquet"):
        file.unlink()
    with node:
        assert call(node, "/write", "air pm25=8")[0] == 204
        wait_until(lambda: health(node)[:2] == (200, "degraded"))
        assert call(node, "/api/v1/health")[1]["partitions_missing"] == 1


@pytest.mark.skipif("HUNG_DISK" not in os.environ, reason="takes over a minute")
def test_reports_a_hung_disk_and_stops_the_heartbeat(receiver):
    with new_node(OVERLAY_THREADS="1") as node:
        node.run("notify", "set", "--webhook", receiver.url, "--heartbeat", receiver.url)
        wait_until(lambda: receiver.requested)
        overdue = time.monotonic() + 65
        # Opening a pipe without a reader blocks.
        pipe = replace_file(node, "reserve", os.mkfifo)
        try:
            wait_until(lambda: time.monotonic() > overdue, seconds=70)
            assert "does not respond" in receiver.accepted[0]["text"]
            assert len(receiver.requested) == 1
        finally:
            pipe.replace(node.dir / "pipe").read_bytes()
        wait_until(lambda: reports(receiver) == [("storage", "firing"), ("storage", "resolved")] and len(receiver.requested) == 2)
