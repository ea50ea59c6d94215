"""Sends the same points to Overlay and to InfluxDB, and compares the rows that they store."""

import contextlib
import gzip
import http.client
import itertools
import json
import os
import random
import signal
import socket
import subprocess
import threading
import time
import urllib.request
from base64 import b64encode
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlencode, urlsplit

import influxdb
import influxdb_client
import influxdb_client_3
import pyarrow.ipc
import pytest
from influx import DATABASE, InfluxDB, post
from influxdb_client.client.write_api import SYNCHRONOUS
from launcher import Cluster, linked_config, wait_until

pytestmark = pytest.mark.step("collectors")

TIME_NS = 1_700_000_000_123_456_789
UNITS_NS = {"s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1}
V1_PRECISIONS = {"s": "s", "ms": "ms", "us": "u", "ns": "n", "nanosecond": "n", "microsecond": "u", "millisecond": "ms", "second": "s"}
# Each is a measurement, tags and fields. All have the same time.
POINTS = [
    ("air", {"site": "floats"}, {"pm25": 20.0, "large": 1e21, "small": 1e-7, "negative": -0.1, "precise": 0.1 + 0.2}),
    ("air", {"site": "others"}, {"count": 2**53 - 1, "offset": -3, "ok": True, "failed": False, "SDS_P1": 1.5}),
    ("air", {"site": "strings"}, {"note": 'a "quote", a=b and c:\\dir', "lines": "one\ntwo", "empty": "", "digits": "12"}),
    ("air", {"site": "a b,c=d", "tag key,=": "x"}, {"field key,=": 1.0}),
    ("air", {"site": "Zürich 東京 🌫", "größe": 'a"b'}, {"note": "µg/m³ 🌫", "温度": 21.5}),
    ("air", {"site": "back\\slash"}, {"pm25": 1.0}),
    ("air", {"site": "merged"}, {"pm25": 1.0, "count": 1}),
    ("air", {"site": "merged"}, {"pm25": 2.0, "ok": True}),
    ("air", {"site": "merged", "floor": "2"}, {"pm25": 3.0}),
    ("air", {}, {"pm25": 4.0}),
    ("μg/m³", {"entity_id": "garden"}, {"value": 12.0}),
    ("pm2.5", {"entity_id": "garden"}, {"value": 13.0}),
    ("Room air,1", {"entity_id": "garden"}, {"value": 14.0}),
]
# These follow in another request, to change a stored row and to add a tag and a field to a table with rows.
LATER_POINTS = [
    ("air", {"site": "merged"}, {"count": 2, "note": "later"}),
    ("air", {"site": "merged", "wing": "east"}, {"pm1": 0.5}),
]
# Each precision gets a microsecond of its own.
BATCHES = [
    (precision, [{"measurement": name, "tags": tags, "fields": fields, "time": (TIME_NS + 1000 * (unit == 1)) // unit} for name, tags, fields in points])
    for points in [POINTS, LATER_POINTS]
    for precision, unit in UNITS_NS.items()
]
ROWS = len(UNITS_NS) * len({(name, *tags.items()) for name, tags, _ in POINTS + LATER_POINTS})


@pytest.fixture
def cluster():
    """Runs one node on a free port."""
    with Cluster(linked_config("A")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def influx_server():
    with InfluxDB() as server:
        yield server


@pytest.fixture
def influx(influx_server):
    yield influx_server
    influx_server.query(f"DROP DATABASE {DATABASE}")
    influx_server.query(f"CREATE DATABASE {DATABASE}")


@pytest.fixture
def proxy(influx):
    """Returns the address of a server that passes writes of any API version to /write, the only one in InfluxDB 1.6."""

    def forward(path, headers, body):
        precision = V1_PRECISIONS[dict(parse_qsl(urlsplit(path).query)).get("precision", "ns")]
        encoding = {"Content-Encoding": headers.get("Content-Encoding", "identity")}
        return post(f"http://{influx.address}/write?db={DATABASE}&precision={precision}", body, encoding)

    with serve(forward) as address:
        yield address


@contextlib.contextmanager
def serve(respond):
    """Returns the address of a server that answers pings, and asks `respond` for the status and the body of any POST."""

    class Handler(BaseHTTPRequestHandler):
        def read_chunks(self):
            while size := int(self.rfile.readline(), 16):
                yield self.rfile.read(size)
                self.rfile.readline()
            self.rfile.readline()

        def do_GET(self):
            self.send_response(204)
            self.send_header("X-Influxdb-Version", "1.6")
            self.end_headers()

        def do_POST(self):
            length = self.headers["Content-Length"]
            body = self.rfile.read(int(length)) if length else b"".join(self.read_chunks())
            status, response = respond(self.path, self.headers, body)
            self.send_response(status)
            self.end_headers()
            self.wfile.write(response)

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield "%s:%d" % server.server_address
        server.shutdown()


def cluster_key(cluster):
    return (cluster.dir / ".overlay/cluster.key").read_text().strip()


def get(address, path, **parameters):
    with urllib.request.urlopen(f"http://{address}{path}?{urlencode(parameters)}", timeout=60) as response:
        return response.read()


def select(address, sql):
    return pyarrow.ipc.open_stream(get(address, "/api/v1/query", sql=sql, format="arrow")).read_all()


def row(measurement, time_ns, tags, fields):
    """Returns a form that both systems share, in whole microseconds. Fields are compared by `repr`, because 1 == 1.0 == True."""
    tags = sorted((name, value) for name, value in tags.items() if value is not None)
    fields = sorted((name, repr(value)) for name, value in fields.items() if value is not None)
    return measurement, tags, fields, time_ns - time_ns % 1000


def overlay_rows(cluster):
    rows = []
    for table in json.loads(get(cluster.state(), "/api/v1/tables")):
        # Every configuration has this table.
        if table["name"] == "observations" or table["type"] == "view":
            continue
        result = select(cluster.state(), f'SELECT * FROM "{table["name"]}"')
        times = result["time"].cast(pyarrow.timestamp("ns", "UTC"))
        for time_ns, fields in zip(times.cast("int64").to_pylist(), result.drop_columns("time").to_pylist()):
            tags = {name: fields.pop(name) for name in table["key"] if name != "time"}
            rows.append(row(tags.pop("_measurement", None) or table["name"], time_ns, tags, fields))
    return sorted(rows)


def wait_for_rows(read_rows, expected):
    """Waits for writes whose responses were not read."""

    def is_stored():
        # A table may gain columns between the list of tables and the query.
        with contextlib.suppress(KeyError):
            return read_rows() == expected

    wait_until(is_stored, 60)


def influx_rows(influx):
    # JSON does not tell the float 20 from the integer.
    floats = {(series["name"], name) for series in influx.query("SHOW FIELD KEYS") for name, type in series["values"] if type == "float"}
    rows = []
    for series in influx.query("SELECT * FROM /.*/ GROUP BY *"):
        tags = {name: value or None for name, value in series.get("tags", {}).items()}
        for time_ns, *values in series["values"]:
            fields = zip(series["columns"][1:], values)
            fields = {name: float(value) if value is not None and (series["name"], name) in floats else value for name, value in fields}
            rows.append(row(series["name"], time_ns, tags, fields))
    return sorted(rows)


def write_influxdb(address, token):
    host, port = address.split(":")
    for precision, points in BATCHES:
        with contextlib.closing(influxdb.InfluxDBClient(host, port, "user", token, DATABASE, gzip=precision == "ms")) as client:
            assert client.ping()
            client.write_points(points, V1_PRECISIONS[precision])


def write_influxdb_client(address, token):
    for precision, points in BATCHES:
        with influxdb_client.InfluxDBClient(f"http://{address}", token, org="home", enable_gzip=precision == "ms") as client:
            client.write_api(SYNCHRONOUS).write(DATABASE, record=points, write_precision=precision)


def influxdb3_python(**options):
    def write(address, token):
        for precision, points in BATCHES:
            settings = {"database": DATABASE, "token": token, "enable_gzip": precision == "ms", **options}
            with influxdb_client_3.InfluxDBClient3(f"http://{address}", **settings) as client:
                client.write(points, write_precision=precision)

    return write


def javascript(client):
    def convert(point):
        fields = {name: f"{value}i" if type(value) is int else value for name, value in point["fields"].items()}
        return point | {"fields": fields, "time": str(point["time"])}

    def write(address, token):
        batches = json.dumps([(precision, [convert(point) for point in points]) for precision, points in BATCHES])
        command = ["node", Path(__file__).with_name("write.cjs"), client, f"http://{address}", DATABASE, token]
        subprocess.run(command, input=batches, text=True, check=True, timeout=120)

    return write


# Each has a function that writes `BATCHES`, and whether it uses the API of InfluxDB 1.x.
CLIENTS = {
    "influxdb": (write_influxdb, True),
    "influxdb-client": (write_influxdb_client, False),
    "influxdb3-python": (influxdb3_python(), False),
    "influxdb3-python-v3": (influxdb3_python(write_use_v2_api=False), False),
    "npm-influx": (javascript("influx"), True),
    "npm-influxdb-client": (javascript("@influxdata/influxdb-client"), False),
    "node-red-1.x": (javascript("node-red:1.x"), True),
    "node-red-1.8-flux": (javascript("node-red:1.8-flux"), False),
    "node-red-2.0": (javascript("node-red:2.0"), False),
}


@pytest.mark.parametrize("client", CLIENTS)
def test_client_stores_the_same_rows_as_in_influxdb(client, cluster, influx, proxy, tmp_path, monkeypatch):
    # Node-RED writes its files to the working directory.
    monkeypatch.chdir(tmp_path)
    write, is_v1 = CLIENTS[client]
    write(influx.address if is_v1 else proxy, "unused")
    expected = influx_rows(influx)
    assert len(expected) == ROWS
    write(cluster.state(), cluster_key(cluster))
    assert overlay_rows(cluster) == expected


@pytest.mark.parametrize("client", CLIENTS)
def test_requests_of_client_are_stored_although_it_hangs_up(client, cluster, influx, proxy, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write, is_v1 = CLIENTS[client]
    requests = []

    def record(path, headers, body):
        requests.append((path, headers, body))
        return 204, b""

    with serve(record) as recorder:
        write(recorder, cluster_key(cluster))
    for index, (path, headers, body) in enumerate(requests):
        encoding = {"Content-Encoding": headers.get("Content-Encoding", "identity")}
        assert post(f"http://{influx.address if is_v1 else proxy}{path}", body, encoding)[0] == 204
        with contextlib.closing(http.client.HTTPConnection(cluster.state(), timeout=60)) as connection:
            connection.request("POST", path, body, dict(headers), encode_chunked="Transfer-Encoding" in headers)
        # Nothing else orders the requests. Some clients send each point in its own, and later points change this row.
        if b"merged" in body or index + 1 in (len(requests) // 2, len(requests)):
            wait_for_rows(lambda: overlay_rows(cluster), influx_rows(influx))
    assert len(overlay_rows(cluster)) == ROWS


TELEGRAF = f"""\
cpu,cpu=cpu-total,host=pi usage_idle=97.5,usage_user=2 {TIME_NS}
system,host=pi load1=0.25,n_cpus=4i {TIME_NS}
system,host=pi uptime_format="1 day,  2:03" {TIME_NS}
mqtt_consumer,host=pi,topic=tele/garden/SENSOR SDS0X1_PM2.5=7.1 {TIME_NS}
"""
AIRROHR = "feinstaub,node=esp8266-1234567 SDS_P1=10.30,SDS_P2=5.70,BME280_pressure=100812.25,samples=5031237,signal=-71\n"
TASMOTA = "".join(f"{name},device=tasmota1,sensor=sds0x1 value={value}\n" for name, value in [("pm2.5", 7.1), ("pm10", 12)])
HOME_ASSISTANT = f"""\
μg/m³,domain=sensor,entity_id=garden value=12,device_class=25,friendly_name=2.5,friendly_name_str="Garden PM2.5" {TIME_NS}
°C,domain=sensor,entity_id=garden value=21.5 {TIME_NS}
%,domain=sensor,entity_id=garden value=40 {TIME_NS}
sensor.aqi,domain=sensor,entity_id=aqi state="good" {TIME_NS}
"""
BASIC = {"Authorization": "Basic {basic}"}
TOKEN = {"Authorization": "Token {token}"}
GZIP = {"Content-Encoding": "gzip", "Content-Type": "text/plain; charset=utf-8"}
FORM = {"Content-Type": "application/x-www-form-urlencoded"}
V1 = f"/write?db={DATABASE}"
V2 = "/api/v2/write?org=&bucket=Home+Assistant"
# These programs are not run. Each has the number of rows, and its requests as a path, headers, a body and the required status.
REPLAYS = {
    "telegraf-influxdb": (3, [
        ("/query", BASIC | FORM, "q=CREATE+DATABASE+%22telegraf%22", 200),
        (V1, BASIC | GZIP | {"Transfer-Encoding": "chunked"}, TELEGRAF, 204),
    ]),
    "telegraf-influxdb_v2": (3, [(V2, TOKEN | GZIP, TELEGRAF, 204)]),
    "telegraf-influxdb_v3": (3, [("/api/v3/write_lp?db=telegraf", {"Authorization": "Bearer {token}"} | GZIP, TELEGRAF, 204)]),
    "airrohr": (1, [(V1, BASIC | FORM, AIRROHR, 204)]),
    "tasmota-1": (2, [("/ping?verbose=true", {}, None, 200), (V1 + "&u=user&p={token}", TOKEN, TASMOTA, 204)]),
    "tasmota-2": (2, [("/health", {}, None, 200), (V2, TOKEN, TASMOTA, 204)]),
    "home-assistant-1": (4, [(V1, BASIC | {"Content-Type": "application/octet-stream"}, body, 204) for body in ["\n", HOME_ASSISTANT]]),
    "home-assistant-2": (4, [(V2 + "&precision=ns", TOKEN, body, 204) for body in ["", HOME_ASSISTANT]]),
    "invalid-line": (2, [(V1, TOKEN, f"air pm25=1 {TIME_NS}\nair,site=a pm25=nan {TIME_NS}\nair,site=b pm25=2 {TIME_NS}\n", 400)]),
}


def send(address, path, headers, text, token, hangs_up=False):
    """Sends a POST, or a GET if `text` is None. Returns the status, and whether it reports a partial write.

    With `hangs_up`, closes the connection without reading the response.
    """
    secrets = {"token": token, "basic": b64encode(f"user:{token}".encode()).decode()}
    headers = {name: value.format(**secrets) for name, value in headers.items()}
    body = None if text is None else gzip.compress(text.encode()) if "Content-Encoding" in headers else text.encode()
    with contextlib.closing(http.client.HTTPConnection(address, timeout=60)) as connection:
        method = "GET" if text is None else "POST"
        connection.request(method, path.format(**secrets), body, headers, encode_chunked="Transfer-Encoding" in headers)
        if hangs_up:
            return None
        response = connection.getresponse()
        return response.status, b"partial write" in response.read()


@pytest.mark.parametrize("hangs_up", [False, True], ids=["waits", "hangs-up"])
@pytest.mark.parametrize("collector", REPLAYS)
def test_documented_requests_store_the_same_rows_as_in_influxdb(collector, hangs_up, cluster, influx, proxy):
    count, requests = REPLAYS[collector]
    start_ns = time.time_ns()
    for path, headers, text, status in requests:
        expected = (status, status == 400)
        if "write" in path:
            assert send(influx.address if path.startswith(V1) else proxy, path, headers, text, "unused") == expected
        assert send(cluster.state(), path, headers, text, cluster_key(cluster), hangs_up) == (None if hangs_up else expected), path

    def without_arrival_times(rows):
        arrivals = range(start_ns, time.time_ns())
        return [(*rest, "arrival" if time_ns in arrivals else time_ns) for *rest, time_ns in rows]

    expected = without_arrival_times(influx_rows(influx))
    assert len(expected) == count
    if hangs_up:
        wait_for_rows(lambda: without_arrival_times(overlay_rows(cluster)), expected)
    assert without_arrival_times(overlay_rows(cluster)) == expected


def test_generator_reports_the_rows_that_are_stored(cluster):
    command = [cluster.program.with_name("overlay-ingest"), "generate", "--live", f"http://{cluster.state()}", "--history", "1000", "--duration", "0"]
    summary = subprocess.check_output(command, env=cluster.environment | {"OVERLAY_KEY": cluster_key(cluster)}, text=True)
    assert select(cluster.state(), "SELECT sensor FROM air").num_rows == int(summary.split()[0]) > 5000


@pytest.mark.parametrize("nodes, kills", [("A", ["A", "A"]), ("ABC", ["A", "B", "ABC"])], ids=["one-node", "three-nodes"])
def test_acknowledged_rows_survive_kills_exactly_once(nodes, kills):
    seed = int(os.environ.get("OVERLAY_SEED", random.randrange(2**32)))
    print(f"OVERLAY_SEED={seed}")
    choices = random.Random(seed)
    ids = itertools.count()
    acknowledged = []
    stop = threading.Event()
    with Cluster(linked_config(nodes, replicas=min(2, len(nodes)))) as cluster, ThreadPoolExecutor(6) as pool:
        cluster.run("status", "--wait", "60")
        key = cluster_key(cluster)

        def write(node):
            """Sends each row once, as a device does, so that no retry can replace a lost row."""
            while not stop.is_set():
                id = next(ids)
                try:
                    status, _ = send(cluster.state(node), V1, TOKEN, f"air,sensor=s{id % 7} id={id}i {TIME_NS + 1000 * id}", key)
                # The file with the address may be missing while the node starts.
                except (OSError, ValueError, http.client.HTTPException):
                    status = 503
                assert status in (204, 503)
                if status == 204:
                    acknowledged.append(id)
                else:
                    stop.wait(0.02)

        def wait_for_writes():
            count = len(acknowledged) + choices.randrange(50, 200)
            wait_until(lambda: len(acknowledged) >= count or any(writer.done() for writer in writers), 60, 0.001)

        writers = [pool.submit(write, nodes[index % len(nodes)]) for index in range(6)]
        try:
            for victims in kills:
                wait_for_writes()
                for node in victims:
                    os.kill(int(cluster.state(node, "pid")), signal.SIGKILL)
                # A node cannot start until the killed process has released its state directory.
                wait_until(lambda: not any(is_listening(cluster.state(node)) for node in victims))
                if len(victims) < len(nodes):
                    wait_for_writes()
                cluster.run("up", "--detach", "--only", ",".join(victims))
                cluster.run("status", "--wait", "60")
            wait_for_writes()
        finally:
            stop.set()
        for writer in writers:
            writer.result()
        for node in nodes:
            stored = Counter(select(cluster.state(node), "SELECT id FROM air")["id"].to_pylist())
            assert [id for id in acknowledged if id not in stored] == [], "lost"
            assert [id for id, copies in stored.items() if copies > 1] == [], "duplicated"


def is_listening(address):
    host, port = address.split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0
