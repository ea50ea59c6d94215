"""Sends messages with Mosquitto's clients and paho, straight to Overlay and through a broker."""

import json
import os
import signal
import subprocess
import time
import tomllib
from collections import Counter
from datetime import UTC, datetime

import pytest
from launcher import PROJECT, Cluster, linked_config, wait_until

from .harness import Mosquitto, add_device, count, mosquitto_pub, paho_client, publish_all, refusals, running, select, size

pytestmark = pytest.mark.step("mqtt")

FILES = {path.stem: tomllib.loads(path.read_text())["messages"] for path in (PROJECT / "tests/devices/requests").glob("*.toml")}
KINDS = ["airgradient", "chirpstack", "esphome", "tasmota", "things-stack", "zigbee2mqtt"]
TOPIC = "tele/shed/SENSOR"
FIRST_TIME_S = 1_717_200_000


@pytest.fixture(scope="module")
def cluster():
    with running() as cluster:
        yield cluster


def reading(number):
    """Returns a message of Tasmota whose time and value both give its number."""
    return json.dumps({"Time": datetime.fromtimestamp(FIRST_TIME_S + number, UTC).isoformat(), "SDS0X1": {"PM2.5": number}})


def numbers(cluster, table, node="A"):
    rows = select(cluster, f"SELECT pm25, extract(epoch FROM time)::bigint AS seconds FROM {table} ORDER BY 1", node)
    assert all(row["seconds"] == FIRST_TIME_S + row["pm25"] for row in rows)
    return [row["pm25"] for row in rows]


@pytest.mark.parametrize("route", ["direct", "broker"])
@pytest.mark.parametrize("kind", KINDS)
def test_documented_messages_are_stored(cluster, tmp_path, kind, route):
    messages = [message for message in FILES[kind] if "topic" in message]
    readings = [message for message in messages if "values" in message]
    errors = [message["refused"] for message in messages if "refused" in message]
    name = f"{route}_{kind.replace('-', '_')}"
    started_s = int(time.time())
    if route == "direct":
        token = add_device(cluster, kind, name, "--table", name, "--gateway")
        for message in messages:
            assert mosquitto_pub(cluster.state("A", "device_address"), message["topic"], message["body"], password=token) == 0
    else:
        with Mosquitto(tmp_path) as broker, paho_client(broker.address) as client:
            add_device(cluster, kind, name, "--table", name, "--broker", broker.url(), "--topic", "#")
            broker.wait_for_subscriber()
            publish_all(client, [(message["topic"], message["body"]) for message in messages])
            wait_until(lambda: count(cluster, name) >= len(readings) and len(refusals(cluster, name)) >= len(errors))
            cluster.run("device", "remove", name)
            wait_until(lambda: "(p2, c1, k45" in broker.log())

    stored = Counter()
    for row in select(cluster, f"SELECT floor(extract(epoch FROM time))::bigint AS seconds, * FROM {name}"):
        values = frozenset((column, value) for column, value in row.items() if isinstance(value, float))
        stored[row["sensor"], None if row["seconds"] >= started_s else row["seconds"], values] += 1
    expected = Counter()
    for message in readings:
        seconds = int(datetime.fromisoformat(message["time"]).timestamp()) if "time" in message else None
        expected[message["site"], seconds, frozenset(message["values"].items())] += 1
    assert stored == expected != Counter()
    recorded = [refusal["message"] for refusal in refusals(cluster, name)]
    assert len(recorded) == len(errors) and all(any(error in message for message in recorded) for error in errors), recorded


def test_publishers_need_a_valid_token_of_a_device(cluster):
    address = cluster.state("A", "device_address")
    token = add_device(cluster, "tasmota", "shed", "--table", "published")
    assert mosquitto_pub(address, TOPIC, reading(1), "-V", "mqttv31", password=token) == 0
    assert mosquitto_pub(address, TOPIC, reading(2), "-r", "--will-topic", TOPIC, user=token, password=None) == 0
    # The exit code is that of CONNACK.
    assert mosquitto_pub(address, TOPIC, reading(90), password="ovl_" + "0" * 32) == 4
    assert mosquitto_pub(address, TOPIC, reading(91), password=(cluster.dir / ".overlay/cluster.key").read_text().strip()) == 4
    plain = cluster.run("cluster", "token", "create", "--role", "append", "--name", "plain")
    for name, other in [("plain", plain), ("lines", add_device(cluster, "line-protocol", "lines"))]:
        assert mosquitto_pub(address, TOPIC, reading(92), password=other) == 5
        assert ["overlay device add" in refusal["message"] for refusal in refusals(cluster, name)] == [True]
    assert mosquitto_pub(address, TOPIC, reading(93), "-V", "mqttv5", password=token) != 0
    assert {refusal["reason"] for refusal in refusals(cluster, None)} == {"ACCESS_TOKEN", "MALFORMED"}
    assert mosquitto_pub(address, TOPIC, reading(93), "--tls-use-os-certs", password=token) != 0
    assert any("no TLS" in refusal["message"] for refusal in refusals(cluster, None))

    with paho_client(address, password=token) as client:
        acknowledged = []
        client.on_subscribe = client.on_unsubscribe = lambda *arguments: acknowledged.append(arguments[2])
        requests = [client.subscribe([("cmnd/#", 1), ("tele/#", 0)])[1], client.unsubscribe("cmnd/#")[1]]
        for qos in [0, 1, 2]:
            publish_all(client, [(TOPIC, reading(3 + qos))], qos)
        assert acknowledged == requests
        assert numbers(cluster, "published") == [1, 2, 3, 4, 5]
        cluster.run("device", "remove", "shed")
        receipt = client.publish(TOPIC, reading(94), 1)
        wait_until(lambda: any("revoked" in refusal["message"] for refusal in refusals(cluster, "shed")))
        assert not receipt.is_published()
    assert numbers(cluster, "published") == [1, 2, 3, 4, 5]


def test_backlog_and_retained_message_without_a_time_are_kept_but_not_measured(tmp_path):
    topic = "airgradient/readings/a"
    node = Cluster(linked_config("A", replicas=1))
    with Mosquitto(tmp_path) as broker, paho_client(broker.address) as client:
        assert mosquitto_pub(broker.address, topic, '{"pm02": 99}', "-r") == 0
        with node:
            add_device(node, "airgradient", "park", "--broker", broker.url(), "--topic", topic)
            wait_until(lambda: count(node, "air") == 1)
        publish_all(client, [(topic, json.dumps({"pm02": value})) for value in range(100, 200)])

        def is_measured():
            publish_all(client, [(topic, '{"pm02": 5}')])
            return select(node, "SELECT 1 AS one FROM air_hourly")

        with node:
            # A pause of three seconds ends the backlog.
            wait_until(is_measured, 60, interval=3.5)
            assert select(node, "SELECT max(value) AS peak FROM air_hourly") == [{"peak": 5}]
            kept = select(node, "SELECT _undated FROM air WHERE _undated IS NOT NULL")
            assert {json.loads(row["_undated"])["pm25_atm"] for row in kept} - {5} == set(range(99, 200))


def test_subscription_dates_retained_messages_and_skips_oversized_ones(cluster, tmp_path):
    # A message that is not acknowledged blocks all later ones.
    with Mosquitto(tmp_path, "max_inflight_messages 1") as broker:
        assert mosquitto_pub(broker.address, TOPIC, reading(0), "-r") == 0
        add_device(cluster, "tasmota", "house", "--table", "subscribed", "--broker", broker.url(), "--topic", "#")
        client_id = broker.wait_for_subscriber()
        assert mosquitto_pub(broker.address, "tele/shed/STATE", " " * 100_000) == 0
        for body in [reading(1), reading(90) + " " * 3_000_000, "{", reading(1), reading(2)]:
            assert mosquitto_pub(broker.address, TOPIC, body, "-r") == 0
        wait_until(lambda: 2 in numbers(cluster, "subscribed"))
        assert numbers(cluster, "subscribed") == [0, 1, 2]
        [malformed, oversized] = refusals(cluster, "house")
        assert "not a JSON object" in malformed["message"]
        assert "more than 65536 bytes" in oversized["message"] and oversized["count"] == 1
        cluster.run("device", "remove", "house")
        # A connection with a clean session discards the stored one.
        wait_until(lambda: f"as {client_id} (p2, c1" in broker.log())


def test_wrong_password_is_reported_without_quoting_it(cluster, tmp_path):
    with Mosquitto(tmp_path) as broker:
        add_device(cluster, "tasmota", "locked", "--broker", broker.url("hushhush"))
        wait_until(lambda: "refused the user name or the password" in cluster.run("device", "list", "--format", "json"))
    wait_until(lambda: any("cannot connect" in refusal["message"] for refusal in refusals(cluster, "locked")), 60)
    assert "hush" not in cluster.run("device", "list", "--format", "json") + cluster.run("inspect", "writes") + cluster.log("A")
    cluster.run("device", "remove", "locked")


def test_subscription_verifies_the_certificate_of_the_broker(tmp_path):
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem -subj /CN=broker"
    extensions = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=critical,CA:FALSE"]
    subprocess.run([*command.split(), *extensions], cwd=tmp_path, check=True, capture_output=True)
    certificate = str(tmp_path / "cert.pem")
    with Mosquitto(tmp_path, "certfile cert.pem", "keyfile key.pem") as broker, running(SSL_CERT_FILE=certificate) as cluster:
        url = broker.url(scheme="mqtts")
        add_device(cluster, "tasmota", "misnamed", "--broker", url.replace("127.0.0.1", "localhost"))
        wait_until(lambda: any("TLS handshake" in refusal["message"] for refusal in refusals(cluster, "misnamed")))
        add_device(cluster, "tasmota", "secure", "--broker", url)
        broker.wait_for_subscriber()
        assert mosquitto_pub(broker.address, TOPIC, reading(1), "--cafile", certificate) == 0
        wait_until(lambda: numbers(cluster, "air") == [1])


def test_no_message_is_lost_or_duplicated_when_the_broker_and_the_leader_are_killed(tmp_path):
    total = size("MQTT_MESSAGES", 1500)
    messages = [(TOPIC, reading(number)) for number in range(total)]
    third = total // 3
    with Mosquitto(tmp_path) as broker, running("ABC") as cluster:
        add_device(cluster, "tasmota", "town", "--broker", broker.url())
        client_id = broker.wait_for_subscriber()
        started = time.monotonic()
        with paho_client(broker.address) as client:
            publish_all(client, messages[:third])
        broker.save_and_crash()
        print(f"the broker was killed after {third} messages, of which {count(cluster, 'air')} were stored")
        assert broker.wait_for_subscriber() == client_id
        with paho_client(broker.address) as client:
            publish_all(client, messages[third : 2 * third])
            wait_until(lambda: count(cluster, "air") > third, 600)
            publish_all(client, messages[2 * third : -100])
            os.kill(int(cluster.state("A", "pid")), signal.SIGKILL)
            publish_all(client, messages[-100:])
        wait_until(lambda: select(cluster, f"SELECT 1 AS one FROM air WHERE pm25 = {total - 1}", "B"), 120 + total // 200)
        print(f"{total} messages were stored in {time.monotonic() - started:.1f} s, including both kills")
        wait_until(lambda: count(cluster, "air", "B") >= total)
        assert numbers(cluster, "air", "B") == list(range(total))
        # The repeated messages were accepted.
        assert [refusal for refusal in refusals(cluster, "town") if refusal["line"]] == []
        # A Leader without a majority leaves the session to the other side of a split.
        os.kill(int(cluster.state("C", "pid")), signal.SIGKILL)
        wait_until(lambda: f"Client {client_id} " in broker.log().rpartition(f" as {client_id} ")[2], 60)
