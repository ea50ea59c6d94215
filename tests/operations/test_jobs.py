"""Runs scheduled imports against a local server, whose responses have the documented form of each service."""

import json
import threading
import time
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

import pytest
from launcher import Cluster, linked_config, wait_until

pytestmark = pytest.mark.step("operations")

KEY = "k3y-0123456789abcdef"
AREA = "48,9,49,10"
HOUR = datetime.now(UTC).replace(minute=0, second=0, microsecond=0) - timedelta(hours=2)
BROKEN = range(800, 804)
ARCHIVE = "sensor_id;sensor_type;location;lat;lon;timestamp;P2\n1;SDS011;5;48.5;9.5;2024-01-01T00:00:00;7\n"


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        url = urlsplit(self.path)
        request = {"path": url.path, "key": self.headers["X-API-Key"], "at": time.monotonic(), **dict(parse_qsl(url.query))}
        self.server.requests.append(request)
        responses = self.server.responses.get(url.path, [(404, {}, "")])
        status, headers, body = responses.pop(0) if len(responses) > 1 else responses[0]
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write((body if isinstance(body, str) else json.dumps(body)).encode())

    def log_message(self, *_):
        pass


@pytest.fixture
def server():
    """Sends the responses of each path in their order, and then repeats the last."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.responses = {}
        server.requests = []
        server.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def node():
    with Cluster(linked_config("A")) as node:
        (node.dir / "key").write_text(KEY + "\n")
        yield node


def ok(body):
    return 200, {}, body


def jobs(cluster):
    return {job["name"]: job for job in json.loads(cluster.run("job", "list", "--json"))}


def add(cluster, name, *words, state="ok"):
    """Adds a job, and returns it after its first run."""
    cluster.run("job", "add", name, *words)
    wait_until(lambda: jobs(cluster)[name]["state"] != "pending")
    job = jobs(cluster)[name]
    assert job["state"] == state, job
    return job


def rows(cluster, sql):
    return [tuple(row.values()) for row in json.loads(cluster.run("sql", sql, "--format", "json"))]


def openaq_location(id, **fields):
    sensor = {"id": id, "name": "pm25 µg/m³", "parameter": {"id": 2, "name": "pm25", "units": "µg/m³", "displayName": "PM2.5"}}
    place = {"name": 'Park, "north"', "coordinates": {"latitude": 48.5, "longitude": 9.5}}
    return {"id": id, "isMonitor": True, "isMobile": False, "sensors": [sensor], "datetimeLast": openaq_time(HOUR), **place, **fields}


def openaq_time(moment):
    return {"utc": moment.strftime("%Y-%m-%dT%H:%M:%SZ"), "local": moment.isoformat()}


def openaq_hour(start, value, has_flags=False, readings=4):
    period = {"label": "1hour", "datetimeFrom": openaq_time(start), "datetimeTo": openaq_time(start + timedelta(hours=1))}
    coverage = {"expectedCount": 4, "observedCount": readings, "percentComplete": 25.0 * readings}
    return {"value": value, "flagInfo": {"hasFlags": has_flags}, "period": period, "coverage": coverage, "coordinates": None}


def serve_openaq(server, sites):
    """Serves three days of `(parameter, unit, value by age)` for each site, with the faults of the real service.

    A block of adjacent series always fails, one location has never reported, and another lists a series that is silent.
    """
    locations = [openaq_location(id) for id in BROKEN] + [openaq_location(900, datetimeLast=None), openaq_location(901)]
    server.responses = {f"/v3/sensors/{id}/hours": [(500, {}, "Internal Server Error")] for id in BROKEN}
    server.responses["/v3/sensors/901/hours"] = [ok({"results": []})]
    for id, (name, series) in enumerate(sites.items(), 1):
        sensors = []
        for sensor, (parameter, unit, value) in enumerate(series, 10 * id):
            sensors.append({"id": sensor, "parameter": {"name": parameter, "units": unit}})
            hours = [openaq_hour(HOUR - timedelta(hours=age), value(age), readings={30: 2, 31: 3}.get(age, 4)) for age in range(72)]
            server.responses[f"/v3/sensors/{sensor}/hours"] = [ok({"results": hours[::-1]})]
        locations.append(openaq_location(id, name=name, sensors=sensors, provider={"id": 1, "name": "agency"}))
    server.responses["/v3/locations"] = [ok({"results": locations})]


def test_openaq_joins_a_network_and_only_its_monitors_are_references(node, server):
    (node.dir / "own.csv").write_text("time,sensor,pm25\n2024-04-10T18:00:00Z,roof,5\n")
    node.run("import", "own.csv", "--table", "air")
    node.run("table", "declare", "air", "--site", "sensor", "--value", "pm25")
    ended = openaq_time(HOUR - timedelta(days=30))
    locations = [openaq_location(1), openaq_location(2, isMonitor=False), openaq_location(3, isMobile=True), openaq_location(4, datetimeLast=ended)]
    server.responses = {
        "/v3/locations": [(429, {"Retry-After": "1"}, ""), ok({"results": locations})],
        "/v3/sensors/1/hours": [ok({"results": [openaq_hour(HOUR - timedelta(hours=1), 900, True), openaq_hour(HOUR, 12)]})],
        "/v3/sensors/2/hours": [ok({"results": [openaq_hour(HOUR, 20)]})],
    }
    words = ["openaq", "--area", AREA, "--key-file", "key", "--base-url", server.url, "--table", "air"]
    add(node, "monitors", *words)
    refused, repeated, _ = server.requests
    assert repeated["at"] - refused["at"] >= 0.95
    assert (repeated["bbox"], repeated["key"]) == ("9.0000,48.0000,10.0000,49.0000", KEY)

    assert "1 inserted, 0 updated, 2 unchanged" in add(node, "monitors", *words, "--sensors")["message"]
    stored = rows(node, "SELECT source, value, to_unixtime(utc) FROM air_history WHERE valid ORDER BY 1")
    assert stored == [("openaq-archive", 12, HOUR.timestamp()), ("openaq-sensor", 20, HOUR.timestamp())]
    assert rows(node, "SELECT DISTINCT site_id FROM air_sites ORDER BY 1") == [("1",), ("2",), ("roof",)]

    server.responses["/v3/sensors/1/hours"] = [ok("<html>")]
    server.responses["/v3/sensors/2/hours"] = [ok({"results": [openaq_hour(HOUR, 21)]})]
    assert "left out 1 sensor that failed (1)" in add(node, "monitors", *words, "--sensors")["message"]
    assert rows(node, "SELECT value FROM air_history WHERE site_id = '2'") == [(21,)]
    add(node, "monitors", *words, state="failing")


def test_the_faults_of_openaq_spoil_no_other_series_and_are_not_believed(node, server):
    def usual(age):
        return 20 + 3 * (age % 7)

    particles = {
        "healthy": usual,
        "negative": lambda age: -2 - age % 3,
        "smoke": lambda age: 1500 + age,
        "stuck": lambda age: 985,
        "absurd": lambda age: {0: 10_000, 40: 2e16, 41: -2e30}.get(age, usual(age)),
        "codes": lambda age: -99 if age < 6 else usual(age),
    }
    sites = {name: [("pm25", "µg/m³", value)] for name, value in particles.items()}
    sites["india"] = [("o3", "µg/m³", usual), ("no2", "ppb", usual), ("co", "ppb", lambda age: usual(age) / 20)]
    serve_openaq(server, sites)
    message = add(node, "faulty", "openaq", "--area", AREA, "--key-file", "key", "--base-url", server.url)["message"]
    assert "2 sensors with an impossible unit (71, 72)" in message and "4 sensors that failed (800, 801, 802, 803)" in message
    paths = [request["path"] for request in server.requests]
    assert (paths.count("/v3/sensors/800/hours"), paths.count("/v3/sensors/900/hours")) == (2, 0)

    # One hour of each has half of its readings.
    hours = dict(rows(node, "SELECT site_name, count(value) FROM faulty_checked GROUP BY 1"))
    assert hours == {"healthy": 71, "negative": 71, "smoke": 71, "stuck": 5, "absurd": 68, "codes": 65, "india": 71}
    failed = rows(node, "SELECT site_name, status FROM faulty_current WHERE aqi IS NULL ORDER BY 1")
    assert [row for row in failed if row[0] != "negative"] == [("absurd", "out of range"), ("codes", "out of range"), ("stuck", "stuck")]
    assert rows(node, "SELECT site_name, problem FROM faulty_health ORDER BY 1") == [("codes", "out of range"), ("stuck", "stuck")]

    # If the list fails too, it is an outage, and the later series are not requested.
    server.responses["/v3/locations"].append((403, {}, ""))
    server.requests.clear()
    add(node, "faulty", "openaq", "--area", AREA, "--key-file", "key", "--base-url", server.url, state="failing")
    assert "/v3/sensors/803/hours" not in [request["path"] for request in server.requests]
    node.run("job", "remove", "faulty")


def community_report(id, values, **place):
    return {
        "timestamp": "2024-01-01 12:00:00",
        "location": {"id": id, "latitude": "48.5", "longitude": "9.5", "indoor": 0, **place},
        "sensor": {"id": id, "sensor_type": {"name": "SDS011"}},
        "sensordatavalues": [{"value_type": name, "value": value} for name, value in values.items()],
    }


def test_sensor_community_omits_indoor_and_remote_sensors(node, server):
    reports = [community_report(1, {"P2": "6.5", "P1": "nan"}), community_report(2, {"humidity": 80, "samples": "9"})]
    for place in {"indoor": 1}, {"indoor": None}, {"latitude": "50"}, {"latitude": ""}:
        reports.append(community_report(3, {"P2": "1"}, **place))
    server.responses[f"/airrohr/v1/filter/box={AREA}"] = [ok(reports)]
    add(node, "citizens", "sensor-community", "--area", AREA, "--base-url", server.url)
    assert rows(node, "SELECT site_id, parameter, value FROM citizens ORDER BY 1") == [("1", "PM2.5", 6.5), ("2", "RHUM", 80)]


def test_late_hours_arrive_and_equal_numbers_of_two_services_are_two_sites(node, server):
    late = HOUR - timedelta(days=6)
    server.responses = {
        "/v3/locations": [ok({"results": [openaq_location(1, datetimeLast=openaq_time(late))]})],
        "/v3/sensors/1/hours": [ok({"results": [openaq_hour(late, 12)]})],
        f"/airrohr/v1/filter/box={AREA}": [ok([community_report(id, {"P2": "6"}) for id in (1, 2)])],
    }
    for source in "openaq", "sensor-community", "openaq":
        add(node, "mixed", source, "--area", AREA, "--key-file", "key", "--base-url", server.url)
    assert rows(node, "SELECT site_id, value FROM mixed ORDER BY 1") == [("1", 12), ("2", 6), ("sensor-community-1", 6)]


def test_limits_the_size_of_a_response(node, server):
    for size, message in (16 << 20, "no recent"), ((16 << 20) + 1, "exceeds"):
        server.responses[f"/airrohr/v1/filter/box={AREA}"] = [ok("[]".ljust(size))]
        assert message in add(node, "large", "sensor-community", "--area", AREA, "--base-url", server.url, state="failing")["message"]
    node.run("job", "remove", "large")


def test_limits_the_number_of_jobs(server):
    words = [server.url, "--preset", "eea"]
    with Cluster(linked_config("A")) as node:
        for number in [*range(50), 0]:
            node.run("job", "add", f"job_{number}", *words)
        node.run("job", "add", "excess", *words, code=2, message="50 jobs")


def test_the_removed_options_of_import_name_their_replacement(node):
    for words in ["--follow"], ["--poll", "60"]:
        node.run("import", "--preset", "airnow", "--from", "2024-04-10", *words, code=2, message="overlay job add")


def test_polls_a_device_through_its_mapping(node, server):
    server.responses["/current"] = [ok({"serialno": "a1", "pm02": 7})]
    node.run("device", "add", "airgradient", "porch", "--table", "home")
    early = add(node, "early", server.url, "--preset", "eea", "--table", "home", state="failing")
    assert "first reading" in early["message"]
    add(node, "porch", f"{server.url}/current", "--device", "porch")
    assert rows(node, "SELECT DISTINCT pm25_atm FROM home") == [(7,)]


def test_reports_failures_without_the_key_and_follows_no_redirect(node, server):
    server.responses = {"/moved": [(302, {"Location": "/other"}, "")], "/v3/locations": [ok({"results": KEY})]}
    add(node, "moved", f"{server.url}/moved?token={KEY}", "--preset", "eea", state="failing")
    add(node, "echo", "openaq", "--area", AREA, "--key-file", "key", "--base-url", server.url, state="failing")
    assert {request["path"] for request in server.requests} == set(server.responses)
    for text in node.run("job", "list"), node.run("status"), node.call("doctor").stdout, node.log("A"):
        assert "302" in text and "***" in text and KEY[:6] not in text
    node.run("sql", "SELECT * FROM overlay_job_echo", code=2, message="does not exist")


def test_rejects_invalid_jobs(node, server):
    for words, message in [
        (["airnow"], "--area"),
        (["file:///etc/hosts", "--preset", "eea"], "http://"),
        ([server.url, "--preset", "none"], "have a key"),
        ([server.url, "--device", "absent"], "no device"),
        ([server.url, "--preset", "eea", "--every", "604801s"], "7 days"),
        ([f"{server.url}/{'x' * 8192}", "--preset", "eea"], "8192"),
    ]:
        node.run("job", "add", "invalid", *words, code=2, message=message)


def test_a_new_leader_and_a_restart_continue_the_schedule(server):
    server.responses = {"/file": [ok(ARCHIVE)], "/busy": [(429, {"Retry-After": "3600"}, "")]}
    words = ["--preset", "sensor-community", "--every", "1s"]
    cluster = Cluster(linked_config("ABC"))

    def append_and_wait(hour):
        server.responses["/file"] = [ok(ARCHIVE + f"1;SDS011;5;48.5;9.5;2024-01-01T0{hour}:00:00;7\n")]
        wait_until(lambda: cluster.call("sql", "SELECT count(*) AS n FROM copied", "--format", "csv").stdout.split() == ["n", str(hour + 1)], 60)

    with cluster:
        add(cluster, "copied", f"{server.url}/file", *words)
        add(cluster, "busy", f"{server.url}/busy", *words, state="failing")
    with cluster:
        append_and_wait(1)
        cluster.run("down", "--only", "A")
        append_and_wait(2)
        cluster.run("job", "remove", "copied")
        assert list(jobs(cluster)) == ["busy"]
    assert [request["path"] for request in server.requests].count("/busy") == 1
