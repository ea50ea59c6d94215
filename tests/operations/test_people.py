"""Tests invitations and the role `caretaker`, on three nodes."""

import contextlib
import json
import re
from concurrent.futures import ThreadPoolExecutor

import pytest
from launcher import wait_until

from .support import NODES, TOTAL, Cluster
from .test_objects import Receiver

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
        ("alerts/smoke", {"table": "air", "aqi": 151, "webhook": "http://198.51.100.7/"}),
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
    assert call(cluster, "query", token, "DELETE FROM air_site_edits")[0] == 200
    assert "withdrawn" in run("site", "air", "park")
    assert call(cluster, "accept-sites/air", token, ["park"])[0] == 200
    assert "listed" in run("site", "air", "park")
    for credential in token, device:
        assert call(cluster, "/write?precision=s", credential, "air,sensor=park pm25=0 1700000000")[0] >= 400
        call(cluster, "/query?q=DROP+MEASUREMENT+air", credential)
    assert call(cluster, "tables/air", token, "time,sensor,pm25\n2023-11-14T22:13:20Z,park,0\n")[0] == 403
    run("device", "remove", "park")
    assert cluster.run("sql", "SELECT * FROM air") == before


class Caretaker:
    def __init__(self, cluster, name):
        self.cluster = cluster
        self.token = secret(accept(cluster, invite(cluster, name)))

    def run(self, *words, **expected):
        remote = {"OVERLAY_TOKEN": self.token, "OVERLAY_CA": self.cluster.ca_file}
        return self.cluster.run("--leader", f"tls://{self.cluster.state('A')}", *words, **remote, **expected)


def add_device(person, *words, **expected):
    return re.search(r"ovl_\w+", person.run("device", "add", *words, **expected))[0]


def rows(cluster, sql):
    return cluster.run("sql", "-q", "--format=csv", sql).split()[1:]


def test_a_caretakers_mapping_applies_only_to_her_device(cluster):
    ana = Caretaker(cluster, "Ana")

    def kit(scale, name="kit", more=""):
        (cluster.dir / "kit.toml").write_text(f'name = "{name}"\nvalues = [{{ column = "pm25", key = "pm", scale = {scale} }}]\n{more}')
        return "kit.toml", "--table=kits"

    def readings():
        for token in tokens:
            assert call(cluster, "/device", token, {"pm": 10})[0] == 200
        return rows(cluster, "SELECT DISTINCT ON (sensor) pm25::int FROM kits ORDER BY sensor, time DESC")

    tokens = [add_device(cluster, *kit(1), "k1"), add_device(ana, *kit(1), "k2"), add_device(ana, *kit(3, "purpleair"), "k3")]
    ana.run("device", "add", *kit(2), "k2", message="keeps its token")
    ana.run("device", "add", *kit(9), "k1", code=2, message="exists")
    ana.run("device", "remove", "k1", code=2, message="someone else")
    Caretaker(cluster, "Bo").run("device", "remove", "k2", code=2, message="someone else")
    assert readings() == ["10", "20", "30"]

    tokens.append(add_device(cluster, *kit(4), "k4", message="also replaced the mapping kit of k1;"))
    cluster.run("device", "add", *kit(5), "k2", message="keeps its token")
    tokens.append(add_device(cluster, *kit(6, "kit-of-k6"), "k5"))
    ana.run("device", "add", *kit(9), "k6", code=2, message="replace the mapping kit_of_k6 of k5")
    ana.run("device", "remove", "k2")
    tokens[1] = add_device(ana, *kit(7), "k2")
    assert readings() == ["40", "70", "30", "40", "60"]

    assert call(cluster, "/write", cluster.token("collector", "append"), "kits,sensor=k0 dust=500")[0] == 204
    meaning = 'columns.dust = { parameter = "PM2.5", unit = "UG/M3" }'
    ana.run("device", "add", *kit(1, more=meaning), "k7", code=2, message="stored column dust")
    add_device(ana, *kit(1, more="columns.dust = {}"), "k7")
    assert call(cluster, "/write", cluster.token("collector2", "append"), "kits,sensor=k0 pm10=500\nshed,place=k0 v=1")[0] == 204
    ana.run("device", "add", "line-protocol", "k8", "--table=kits", code=2, message="stored column pm10")
    ana.run("device", "add", "line-protocol", "k8", "--table=shed", code=2, message="key lacks sensor")


def test_a_caretaker_writes_no_site_of_others(cluster):
    cleo = Caretaker(cluster, "Cleo")
    gateway = add_device(cluster, "line-protocol", "hub", "--gateway", "--table=town")
    assert call(cluster, "/write?precision=s", gateway, "town,sensor=hill pm25=7 1700000000")[0] == 204
    assert call(cluster, "/write?precision=s", cluster.token("mast", "append"), "rain,sensor=hill mm=1 1700000000\nrain,sensor=dale mm=1,ph=6 1700000000")[0] == 204
    wait_until(lambda: call(cluster, "query", cleo.token, "SELECT * FROM town_sites")[0] == 200)
    cluster.run("device", "remove", "hub")
    (cluster.dir / "agency.csv").write_text("time,site,pm25\n2023-11-14T22:00:00Z,hall,5\n")
    cluster.run("import", "agency.csv", "--key=time,site")
    cluster.run("table", "declare", "agency", "--site=site", "--value=pm25", "--interval=1h")
    before = [rows(cluster, f"SELECT * FROM {table} ORDER BY sensor") for table in ("town", "rain")]

    for options in "line-protocol all --gateway", "zigbee2mqtt all --broker=mqtt://198.51.100.7":
        cleo.run("device", "add", *options.split(), code=2, message="gateway")
    add_device(cleo, "line-protocol", "garden", "--table=agency")
    for site, table in ("hill", "town"), ("hill", "rain"), ("hall", "agency"), ("hall", "agency_devices"):
        cleo.run("device", "add", "line-protocol", site, "--table", table, code=2, message="readings of someone else")
    for line in "town,sensor=hill humidity=99 1700000000", "town,sensor=hill pm25=0 1700000060", "rain,sensor=hill ph=1,new=1 1700000000":
        assert call(cluster, "/write?precision=s", cleo.token, line)[0] == 400, line
    assert call(cluster, "tables/town", cleo.token, "time,sensor,pm25\n2023-11-15T00:00:00Z,hill,0\n")[0] == 403
    assert call(cluster, "tables/rain", cleo.token, "time,sensor,mm,ph\n2023-11-14T22:13:20Z,hill,1,1\n")[0] == 403
    assert [rows(cluster, f"SELECT * FROM {table} ORDER BY sensor") for table in ("town", "rain")] == before

    assert call(cluster, "/write?precision=s", cleo.token, "rain,sensor=yard mm=2 1700000000")[0] == 204
    own = add_device(cleo, "line-protocol", "yard", "--table=town")
    for fields in "pm25=3", "humidity=40":
        assert call(cluster, "/write?precision=s", own, f"town {fields} 1700000000")[0] == 204
    # An administrator's device takes the site over.
    cleo.run("device", "remove", "yard")
    add_device(cluster, "line-protocol", "yard", "--table=town")
    cleo.run("device", "remove", "yard", code=2, message="someone else")


def test_only_an_administrator_gives_an_address_on_the_own_network(cluster, request):
    dee = Caretaker(cluster, "Dee")
    receiver = Receiver(request.addfinalizer)
    quiet = {"sql": "SELECT 1 AS n WHERE false"}
    cluster.run("alert", "add", "local", "--sql", quiet["sql"], "--webhook", receiver.url)
    for host in "127.0.0.1", "localhost", "0x7f.1", "[::ffff:127.0.0.1]", "192.168.0.1":
        for name in "local", "other":
            assert call(cluster, f"alerts/{name}", dee.token, quiet | {"webhook": f"http://{host}:{receiver.server_port}/"})[0] == 403
    dee.run("device", "add", "tasmota", "plug", "--broker=mqtt://localhost", "--topic=plug", code=2, message="own host")

    def is_public_only(name, **options):
        status, text = call(cluster, f"alerts/{name}", dee.token, quiet | options)
        assert status == 200, text
        return next(alert for alert in json.loads(text) if alert["name"] == name).get("is_public_only", False)

    assert not is_public_only("local", keeps_webhook=True, webhook="http://198.51.100.7/")
    dee.run("alert", "test", "local")
    assert len(receiver.accepted) == 1
    assert is_public_only("local", webhook="http://198.51.100.7/")
    assert is_public_only("local", keeps_webhook=True)
