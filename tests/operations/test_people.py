"""Tests invitations and the role `caretaker`, on three nodes."""

import contextlib
import json
import re
from concurrent.futures import ThreadPoolExecutor

import pytest
from launcher import wait_until

from .support import NODES, TOTAL, Cluster

pytestmark = pytest.mark.step("operations")


@pytest.fixture(scope="module")
def cluster():
    with contextlib.ExitStack() as stack:
        yield Cluster(stack.callback, tls=True)


def call(cluster, path, token=None, body="", method=None, node="B"):
    text = body if isinstance(body, str) else json.dumps(body)
    return cluster.http(cluster.state(node), path if path[0] == "/" else f"/api/v1/{path}", token, text.encode(), method)


def secret(response):
    assert response[0] == 200, response
    return json.loads(response[1])["secret"]


def invite(cluster, name, *options):
    return cluster.run("invite", name, *options).split("/#invitation=")[1]


def accept(cluster, code, node="B"):
    return call(cluster, "accept-invitation", body=code, node=node)


def test_invitation_works_once_until_the_person_is_removed(cluster):
    code = invite(cluster, "María López")
    for credential in code, f"ovl_{code}":
        assert cluster.total(cluster.state("C"), credential)[0] == 401
    with ThreadPoolExecutor(9) as pool:
        responses = sorted(pool.map(lambda node: accept(cluster, code, node), NODES * 3))
    assert [status for status, _ in responses] == [200] + [409] * 8
    laptop = secret(responses[0])
    phone = secret(accept(cluster, secret(call(cluster, "own-invitation", laptop, {"role": "admin"}))))
    assert re.search(r"María López +caretaker +2", cluster.run("invite"))
    cluster.run("invite", "María López", "--role", "admin", code=2, message="another role")

    cluster.run("down")
    cluster.run("up", "--detach")
    assert "already used" in accept(cluster, code)[1]
    assert cluster.total(cluster.state("C"), phone) == TOTAL
    spare = secret(call(cluster, "own-invitation", phone))
    cluster.run("invite", "María López", "--remove")
    assert [cluster.total(cluster.state("C"), token)[0] for token in (laptop, phone)] == [401, 401]
    assert accept(cluster, spare)[0] == 409
    assert not any(text in cluster.log(node) for node in NODES for text in (code, laptop))


def test_expired_unknown_and_excessive_invitations_are_refused(cluster):
    code = invite(cluster, "Late", "--expires", "1s")
    wait_until(lambda: "Late" not in cluster.run("invite"))
    assert "expired" in accept(cluster, code)[1]
    # Otherwise a token that expires could be exchanged for one that does not.
    script = cluster.token("script", "write", "green", "--expires", "1h")
    assert "unknown" in accept(cluster, script)[1]
    assert call(cluster, "own-invitation", script)[0] == 403
    cluster.run("invite", "Slow", "--expires", "31d", code=2, message="30 days")
    cluster.run("invite", "x" * 65, code=2, message="64 characters")


def test_caretaker_tends_sensors_and_cannot_change_readings(cluster):
    token = secret(accept(cluster, invite(cluster, "Sam")))
    remote = {"OVERLAY_TOKEN": token, "OVERLAY_CA": cluster.ca_file}

    def run(*words, **expected):
        return cluster.run("--leader", f"tls://{cluster.state('A')}", *words, **remote, **expected)

    device = re.search(r"ovl_\w+", run("device", "add", "line-protocol", "park", "--position", "48.7,9.1"))[0]
    assert call(cluster, "/write?precision=s", device, "air pm25=7 1700000000")[0] == 204
    wait_until(lambda: call(cluster, "query", token, "SELECT * FROM air_sites")[0] == 200)
    for path, body in [
        ("add-flag/air", {"site_id": "park"}),
        ("remove-flag/air", {"site_id": "park"}),
        ("edit-site/air", {"site_id": "park", "status": "private"}),
        ("alerts/smoke", {"table": "air", "aqi": 151, "webhook": "http://127.0.0.1:1/"}),
    ]:
        status, text = call(cluster, path, token, body)
        assert status == 200, (path, text)
    run("publish", "air")

    before = cluster.run("sql", "SELECT * FROM air")
    for statement in [
        "DELETE FROM air WHERE pm25 = 7",
        "UPDATE air SET pm25 = 0 WHERE pm25 = 7",
        "INSERT INTO air SELECT * FROM air",
        "DROP TABLE air",
        "DROP TABLE air_site_edits",
        "ALTER TABLE air DROP COLUMN pm25",
        "ALTER TABLE air RENAME TO other_flags",
        "ALTER TABLE air_flags RENAME TO air_hourly",
        "CREATE OR REPLACE VIEW air AS SELECT 1 AS n",
    ]:
        assert call(cluster, "query", token, statement)[0] == 403, statement
    for command in [
        "table remove air",
        "table undo air",
        "table retain air 1d",
        "import readings.csv --replace",
        "job add wipe http://127.0.0.1:1/a.csv --preset none --table air",
        "cluster token create --role write --team green",
        "invite Accomplice",
        "invite Sam --role admin",
    ]:
        assert "caretaker" in run(*command.split(), code=2), command
    assert call(cluster, "devices/park", token, {"key": "pm25", "meaning": "OZONE:PPM", "sites": []}, "PATCH")[0] == 403
    assert call(cluster, "alerts/wipe", token, {"sql": "DELETE FROM air WHERE pm25 = 7"})[0] == 400
    assert call(cluster, "query", token, "DELETE FROM air_site_edits")[0] >= 400
    for credential in token, device:
        assert call(cluster, "/write?precision=s", credential, "air,sensor=park pm25=0 1700000000")[0] >= 400
        call(cluster, "/query?q=DROP+MEASUREMENT+air", credential)
    assert call(cluster, "tables/air", token, "time,sensor,pm25\n2023-11-14T22:13:20Z,park,0\n")[0] == 403
    run("device", "remove", "park")
    assert cluster.run("sql", "SELECT * FROM air") == before
