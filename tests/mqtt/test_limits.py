"""Loads the listener with many, malformed and slow publishers. The packets are written by hand, from the standard."""

import contextlib
import os
import random
import re
import resource
import socket
import time
from pathlib import Path

import pytest
from influx import post
from launcher import wait_until

from .harness import add_device, count, mosquitto_pub, refusals, running, select, size

pytestmark = pytest.mark.step("mqtt")

ACCEPTED = b"\x20\x02\x00\x00"
ACKNOWLEDGED = b"\x40\x02\x00\x01"
TOPIC = "airgradient/readings/one"
BODY = '{"pm01":4,"pm02":7.5,"pm10":9,"pm003Count":812,"atmp":21.5,"rhum":50,"rco2":612,"wifi":-61,"model":"O-1PST"}'
GROWTH_MB_MAX = 150


@pytest.fixture
def cluster():
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with running() as cluster:
        yield cluster


def packet(first_byte, body):
    length = len(body)
    assert length < 1 << 14
    return bytes([first_byte, length] if length < 128 else [first_byte, length & 127 | 128, length >> 7]) + body


def string(text):
    return len(text).to_bytes(2) + text.encode()


def connect(token):
    return packet(0x10, string("MQTT") + b"\x04\xc2\x00\x00" + string("") + string("device") + string(token))


def publish(topic, body):
    return packet(0x32, string(topic) + b"\x00\x01" + body)


def send(address, data):
    host, port = address.rsplit(":", 1)
    connection = socket.create_connection((host, int(port)), timeout=60)
    connection.sendall(data)
    return connection


def receive(connection, bytes_max=1 << 20):
    """Reads up to the limit or the end of the connection."""
    data = b""
    with contextlib.suppress(ConnectionResetError):
        while len(data) < bytes_max and (part := connection.recv(bytes_max - len(data))):
            data += part
    return data


def memory_mb(cluster):
    status = Path(f"/proc/{cluster.state('A', 'pid')}/status").read_text()
    return int(re.search(r"VmRSS:\s*(\d+)", status)[1]) * 1024 / 1e6


def test_many_publishers_are_served_in_bounded_memory(cluster):
    publishers = size("MQTT_PUBLISHERS", 50)
    seconds = size("MQTT_SECONDS", 2)
    address = cluster.state("A", "device_address")
    tokens = [add_device(cluster, "airgradient", f"d{number}", "--gateway") for number in range(size("MQTT_TOKENS", 2))]
    assert mosquitto_pub(address, TOPIC, BODY, password=tokens[0]) == 0
    before_mb = peak_mb = memory_mb(cluster)
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(send(address, connect(tokens[number % len(tokens)]))) for number in range(publishers)]
        started = time.monotonic()
        for second in range(seconds):
            for number, connection in enumerate(connections):
                # This sets the rate.
                time.sleep(max(0, started + second + number / publishers - time.monotonic()))
                assert receive(connection, 4) == (ACKNOWLEDGED if second else ACCEPTED)
                connection.sendall(publish(f"airgradient/readings/s{number}", BODY.encode()))
            peak_mb = max(peak_mb, memory_mb(cluster))
        assert all(receive(connection, 4) == ACKNOWLEDGED for connection in connections)
        late_s = time.monotonic() - started - seconds
    print(f"{publishers} publishers with {len(tokens)} tokens for {seconds} s: {peak_mb - before_mb:.0f} MB more, {late_s:.2f} s late")
    rows = select(cluster, "SELECT sensor, count(*) AS n FROM air WHERE sensor <> 'one' GROUP BY 1")
    assert {row["sensor"]: row["n"] for row in rows} == {f"s{number}": seconds for number in range(publishers)}
    assert "No write was refused" in cluster.run("inspect", "writes")
    assert peak_mb - before_mb <= GROWTH_MB_MAX
    assert late_s <= size("MQTT_LATE_S_MAX", 60)


def test_malformed_packets_are_refused(cluster):
    seed = int(os.environ.get("OVERLAY_SEED", random.randrange(2**32)))
    print(f"OVERLAY_SEED={seed}")
    choices = random.Random(seed)
    address = cluster.state("A", "device_address")
    hello = connect(add_device(cluster, "airgradient", "broken", "--table", "junk"))
    good_token = add_device(cluster, "airgradient", "good")
    assert mosquitto_pub(address, TOPIC, BODY, password=good_token) == 0
    before_mb = memory_mb(cluster)
    valid = publish(TOPIC, BODY.encode())
    # Each returns the bytes to send, and the response if that is certain.
    cases = [
        lambda: (hello[: choices.randrange(1, len(hello))], b""),
        lambda: (packet(0x10, string("MQTT") + b"\x04" + choices.randbytes(choices.randrange(40))), None),
        lambda: (hello + valid[: choices.randrange(1, len(valid))], ACCEPTED),
        lambda: (hello + choices.choice([b"\x30\xff\xff\xff\xff\x01", b"\x82\xff\xff\xff\x7f", b"\x30\x04\x00\x02\xff\xfe", hello]), ACCEPTED),
        lambda: (hello + packet(choices.randrange(256), choices.randbytes(choices.randrange(12))), None),
        lambda: (hello + publish(TOPIC, BODY.encode()[: choices.randrange(1, len(BODY))]), ACCEPTED + ACKNOWLEDGED),
        lambda: (hello + publish(TOPIC, b'{"a":' * choices.randrange(1, 3000)), ACCEPTED + ACKNOWLEDGED),
    ]
    total = size("MQTT_MALFORMED", 200)
    with send(address, connect(good_token)) as good:
        assert receive(good, 4) == ACCEPTED
        for number in range(total):
            data, expected = cases[number % len(cases)]()
            with send(address, data) as connection:
                with contextlib.suppress(OSError):
                    connection.shutdown(socket.SHUT_WR)
                response = receive(connection)
                assert expected in (None, response), data
            if number % 20 == 0:
                good.sendall(valid)
                assert receive(good, 4) == ACKNOWLEDGED
    growth_mb = memory_mb(cluster) - before_mb
    print(f"{total} malformed packets: {growth_mb:.0f} MB more")
    assert growth_mb <= GROWTH_MB_MAX
    assert count(cluster, "air") == 1 + len(range(0, total, 20))
    assert count(cluster, "junk") == 0
    assert refusals(cluster, "broken") and refusals(cluster, None) and not refusals(cluster, "good")
    assert "panicked" not in cluster.log("A")


def test_slow_and_idle_connections_do_not_affect_other_writers(cluster):
    address = cluster.state("A", "device_address")
    token = add_device(cluster, "airgradient", "good")
    valid = publish(TOPIC, BODY.encode())
    with contextlib.ExitStack() as stack:
        slow = stack.enter_context(send(address, connect(token) + valid[:10]))
        assert receive(slow, 4) == ACCEPTED
        starts = [b"", b"\x10", b"\x10\xff\x1f" + bytes(4000)]
        strangers = [stack.enter_context(send(address, starts[number % 3])) for number in range(size("MQTT_STRANGERS", 60))]
        assert mosquitto_pub(address, TOPIC, BODY, password=token) == 0
        assert post(f"http://{address}/write", b"air pm25=1", {"Authorization": f"Token {token}"})[0] == 204
        assert all(receive(stranger) == b"" for stranger in strangers)
        slow.sendall(valid[10:])
        assert receive(slow, 4) == ACKNOWLEDGED
    # This one hangs up without reading anything.
    send(address, connect(token) + 3 * valid).close()
    wait_until(lambda: count(cluster, "air") == 6)
    assert "REQUEST_TIME" in [refusal["reason"] for refusal in refusals(cluster, None)]
