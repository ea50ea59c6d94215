"""Gives devices and the node wrong clocks, and lets one device exceed all its budgets."""

import contextlib
import glob
import http.client
import json
import os
import signal
import time
import urllib.error
import urllib.request

import pytest
from influx import post
from launcher import Cluster, linked_config, wait_until
from mqtt.harness import add_device, refusals, select

pytestmark = pytest.mark.step("operations")

DAY_S = 86_400


@pytest.fixture(scope="module")
def node():
    with Cluster(linked_config("A", replicas=1)) as node:
        yield node


@pytest.fixture
def own_node():
    """A node whose problems no other test sees."""
    with Cluster(linked_config("A", replicas=1)) as node:
        yield node


def get(node, path):
    with urllib.request.urlopen(f"http://{node.state()}/api/v1/{path}", timeout=60) as response:
        return json.load(response)


def problems(node, kind):
    return {it["subject"]: it["message"] for it in get(node, "problems") if it["kind"] == kind and it["remedy"]}


def send(node, token, time_s, value):
    stamp = time.strftime("%Y-%m-%d+%H:%M:%S", time.gmtime(time_s))
    assert post(f"http://{node.state()}/device/{token}", f"PASSKEY=A&dateutc={stamp}&pm25_ch1={value}".encode(), {})[0] == 200


def write(node, token, lines):
    return post(f"http://{node.state()}/write?precision=s&db=home&p={token}", "\n".join(lines).encode(), {})[0]


def hours_ahead(node, sensor):
    """Returns the time, the arrival and the device's time of each row, in hours from now."""
    rows = select(node, f"SELECT * FROM air WHERE sensor = '{sensor}' ORDER BY time")
    times = [[row.get(name) for name in ("time", "_arrival", "_device_time")] for row in rows]
    return [[at and round((at.timestamp() - time.time()) / 3600) for at in row] for row in times]


def test_fast_sensor_does_not_hide_smoke(node):
    now = int(time.time())
    mast = add_device(node, "ecowitt", "mast", "--position", "45.1,7.2")
    for age in range(360, -1, -5):
        send(node, mast, now + 7200 - 60 * age, (200 if age < 90 else 4) + age % 3)
    assert hours_ahead(node, "mast")[0] == [-4, 0, None] and [0, 0, 2] in hours_ahead(node, "mast")
    node.run("publish", "air")
    assert get(node, "public/air")["sites"][0]["category"] > 2

    logger = add_device(node, "line-protocol", "logger")
    for _ in range(2):
        assert write(node, logger, [f"air pm25=1 {now - 7200}"]) == 204
    assert write(node, logger, [f"air pm25=2 {now + 3600 * hours}" for hours in (99, 100)]) == 204
    assert hours_ahead(node, "logger") == [[-2, 0, None], [-1, 0, 99], [0, 0, 100]]
    assert write(node, logger, ["air _arrival=1"]) == 400
    wait_until(lambda: problems(node, "clock").keys() == {"mast", "logger"})


def test_device_that_exceeds_every_budget_harms_no_other(node):
    now = int(time.time())
    shed, barn = [add_device(node, "line-protocol", name, "--table", "yard") for name in ("shed", "barn")]
    assert write(node, shed, [f"yard,sensor=shed pm25={2**62 + 1}i {now - 31 * DAY_S * n}" for n in range(2, 500)]) == 400
    assert write(node, shed, [f"yard sample_{n}=1 {now - n}" for n in range(1022)]) == 400
    assert select(node, "SELECT count(pm25) AS months, count(*) - count(pm25) AS own FROM yard") == [{"months": 36, "own": 64}]
    # The table rejects text in this column, so the test need not store it. It counts nonetheless.
    for _ in range(17):
        assert write(node, shed, [f'yard sample_0="{"x" * 1_000_000}"'] * 4) == 400

    assert write(node, barn, ["yard pm25=1.5,radon=3", f"yard pm25=2 {now - 4000 * DAY_S}"]) == 204
    limits = ["64 columns", "36 partitions", "32 MiB"]
    wait_until(lambda: all(limit in problems(node, "device_budget").get("shed", "") for limit in limits))
    assert "64 columns" in str(refusals(node, "shed")) and not refusals(node, "barn")


def write_together(node, requests):
    """Sends pairs of a token and lines before it reads any response, so that they share rounds. Returns their statuses."""
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(contextlib.closing(http.client.HTTPConnection(node.state(), timeout=60))) for _ in requests]
        for connection, (token, lines) in zip(connections, requests):
            connection.request("POST", f"/write?precision=s&p={token}", lines.encode())
        return [connection.getresponse().status for connection in connections]


def test_devices_in_one_round_keep_their_sites_clocks_and_budgets(own_node):
    node = own_node
    now = int(time.time())
    leads = {"east": 0, "fast": 5, "west": 0}
    tokens = {name: add_device(node, "line-protocol", name, "--table", "field") for name in leads}

    def reading(name, second):
        return tokens[name], f"field pm25={second} {now + 3600 * leads[name] + second}"

    assert write_together(node, [reading(name, 0) for name in leads]) == [204] * 3
    assert write(node, tokens["west"], [f"field pm10=1 {now - 31 * DAY_S * n}" for n in range(2, 38)]) == 204
    # A changed value, another site, and one partition too many.
    faults = [f"field pm25=99 {now}", "field,sensor=east pm25=99", f"field pm25=99 {now - 4000 * DAY_S}"]
    for index, fault in enumerate(faults):
        requests = [reading(name, 3 * index + second) for second in (1, 2, 3) for name in leads]
        assert write_together(node, [*requests, (tokens["west"], fault)]) == [204] * 9 + [400]
    totals = "sensor, count(*) AS n, sum(pm25) AS total, count(_device_time) AS corrected"
    rows = select(node, f"SELECT {totals} FROM field WHERE pm25 IS NOT NULL GROUP BY 1 ORDER BY 1")
    assert [list(row.values()) for row in rows] == [["east", 10, 45, 0], ["fast", 10, 45, 10], ["west", 10, 45, 0]]


def test_token_of_init_has_clocks_and_a_budget(request):
    node = Cluster()
    request.addfinalizer(lambda: node.call("down"))
    node.run("init", "--host", "127.0.0.1", "--port", "0", "--device-port", "0")
    url = f"http://{node.state(name='device_address')}/write?precision=s&p={(node.dir / 'device.token').read_text().strip()}"
    now = int(time.time())
    # Each value is the age of its reading in hours. One request is repeated.
    for host, lead, ages in ("a", 2, [0, 1, 2]), ("b", 0, [1]), ("a", 2, [3]), ("a", 2, [0, 1, 2]):
        lines = [f"air,host={host} pm25={age} {now + 3600 * (lead - age)}" for age in ages]
        assert post(url, "\n".join(lines).encode(), {})[0] == 204
    for fields in "_arrival=1", 'humidity="high"', ",".join(f"sample_{n}=1" for n in range(65)):
        assert post(url, f"air,host=a {fields}".encode(), {})[0] == 400
    errors = node.run("sql", f"SELECT round(({now} - extract(epoch FROM time)) / 3600 - pm25)::int AS hours FROM air")
    assert errors.split()[1:] == ["0"] * 5


@pytest.mark.parametrize("name, options, status", [("loader", [], 204), ("shared", ["--sensors"], 400), ("devices", [], 400)])
def test_only_tokens_of_sensors_have_a_budget(node, name, options, status):
    token = node.run("cluster", "token", "create", "--role", "append", "--table", f"of_{name}", "--name", name, *options)
    assert write(node, token, [f"of_{name} " + ",".join(f"sample_{n}=1" for n in range(65))]) == status


@contextlib.contextmanager
def booted(node, offset):
    """Runs a node with a clock that is off by `offset`, and then cuts its power."""
    [library] = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
    node.run("up", "--detach", LD_PRELOAD=library, FAKETIME=offset, FAKETIME_DONT_FAKE_MONOTONIC="1")
    try:
        yield
    finally:
        os.kill(int(node.state(name="pid")), signal.SIGKILL)
        node.call("down")


def test_wrong_boot_clock_neither_moves_nor_deletes_readings():
    node = Cluster(linked_config("A", replicas=1))
    with booted(node, "-3d"):
        park = add_device(node, "ecowitt", "park", "--position", "45.1,7.2")
        send(node, park, time.time() - 3 * DAY_S, 5)
        node.run("publish", "air")
    with booted(node, "-3d"):
        send(node, park, time.time(), 200)
        with pytest.raises(urllib.error.HTTPError, match="503"):
            get(node, "public/air")
        node.run("alert", "add", "smoke", "--table", "air", "--aqi", "101")
        wait_until(lambda: "slow, compared with one sensor" in str(get(node, "alerts")))
        wait_until(lambda: "slow" in problems(node, "clock").get("", ""))
    with booted(node, "+0"):
        assert get(node, "public/air")["sites"] and not problems(node, "clock")
        node.run("table", "retain", "air", "4d")
    # Retention takes a jump of this size for an outage.
    with booted(node, "+40h"):
        send(node, add_device(node, "ecowitt", "fast"), time.time() + 9 * DAY_S, 1)
        # The task that reports this has also examined the retention.
        wait_until(lambda: "fast" in problems(node, "clock"))
        assert hours_ahead(node, "park") == [[-72, None, None], [0, -72, None]]


def test_paused_retention_resumes_only_if_the_clock_of_the_browser_agrees():
    node = Cluster(linked_config("A", replicas=1))

    def resume(time_s):
        key = {"overlay-key": (node.dir / ".overlay/cluster.key").read_text().strip()}
        return post(f"http://{node.state()}/api/v1/resume-retention/air?now_ms={int(time_s * 1000)}", b"", key)

    with booted(node, "-30d"):
        (node.dir / "air.csv").write_text(time.strftime("time,pm25\n%FT%TZ,1\n", time.gmtime(time.time() - 30 * DAY_S)))
        node.run("import", node.dir / "air.csv")
        node.run("table", "retain", "air", "7d")
    with booted(node, "+0"):
        wait_until(lambda: b"wrong clock" in resume(time.time() - 660)[1])
        assert select(node, "SELECT count(*) AS n FROM air") == [{"n": 1}]
        assert resume(time.time())[0] == 204
        assert select(node, "SELECT count(*) AS n FROM air") == [{"n": 0}]
        assert b"not paused" in resume(time.time())[1]
