"""Tests alerts and public pages in a cluster with TLS, with a real receiver of webhooks."""

import http.server
import json
import math
import threading
import time
import unittest

import launcher
import pytest
from launcher import wait_until

from .support import NODES, Cluster
from .test_security import POLICY

pytestmark = pytest.mark.step("operations")

#: The position of each sensor. Two are neighbours.
HOMES = {"elm_street_12": (48.781234, 9.181234), "elm_street_14": (48.781301, 9.181302), "hill": (48.812345, 9.212345)}
HOUR_S = 3600


class Receiver(http.server.ThreadingHTTPServer):
    """Records every notification, and responds with `status`."""

    def __init__(self, add_cleanup):
        super().__init__(("127.0.0.1", 0), Handler)
        self.status = 200
        self.body_bytes_max = math.inf
        self.requested = []
        self.refused = []
        self.accepted = []
        self.url = f"http://127.0.0.1:{self.server_port}/secret-path"
        threading.Thread(target=self.serve_forever, daemon=True).start()
        add_cleanup(self.server_close)
        add_cleanup(self.shutdown)

    def instances(self):
        return [instance for body in self.accepted for instance in body["instances"]]


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        length = int(self.headers["content-length"])
        status = 413 if length > self.server.body_bytes_max else self.server.status
        body = json.loads(self.rfile.read(length))
        (self.server.accepted if status == 200 else self.server.refused).append(body)
        self.send_response(status)
        self.send_header("location", "/elsewhere")
        self.end_headers()

    def do_GET(self):
        self.server.requested.append(self.path)
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        pass


def start(add_cleanup):
    """Starts a cluster with eight hours of `air`, in which `hill` has a constant 80 µg/m³ and fell silent an hour ago."""
    cluster = Cluster(add_cleanup, tls=True)
    cluster.admin = cluster.token("admin", "admin")
    now = int(time.time())
    lines = [
        f"air,sensor={sensor} pm25={80 if sensor == 'hill' else 5 + age / HOUR_S},temperature={21.5 + age / HOUR_S},lat={lat},lon={lon} {now - age}"
        for sensor, (lat, lon) in HOMES.items()
        for age in range(HOUR_S if sensor == "hill" else 0, 8 * HOUR_S, 600)
    ]
    assert cluster.http(cluster.state("A"), "/write?precision=s", cluster.admin, "\n".join(lines))[0] == 204
    cluster.run(*"table declare air --site sensor --value pm25 --value temperature=TEMP:C --latitude lat --longitude lon".split())
    return cluster


def alerts(cluster):
    return {alert["name"]: alert for alert in json.loads(cluster.run("alert", "list", "--json"))}


class Objects(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = start(cls.addClassCleanup)
        cls.address = cls.cluster.state("B")

    def add(self, name, *options):
        self.cluster.run("alert", "add", name, "--every", "1s", *options)
        self.addCleanup(self.cluster.call, "alert", "remove", name)

    def wait_for(self, name, state):
        wait_until(lambda: alerts(self.cluster)[name]["state"] == state)
        return alerts(self.cluster)[name]

    def publish(self, *options):
        self.cluster.run("publish", "air", *options)
        self.addCleanup(self.cluster.call, "publish", "air", "--remove")

    def public(self, query=""):
        status, text = self.cluster.http(self.address, f"/api/v1/public/air{query}")
        self.assertEqual(status, 200, text)
        return json.loads(text)

    def test_templates_find_the_broken_sensor(self):
        self.add("silent", "--table", "air", "--silent", "30m")
        self.add("smoke", "--table", "air", "--aqi", "151")
        self.add("stuck", "--table", "air", "--stuck", "4h")
        self.add("calm", "--table", "air", "--aqi", "300")
        for name in "silent", "smoke", "stuck":
            [instance] = self.wait_for(name, "firing")["instances"]
            self.assertEqual(instance["labels"]["site_id"], "hill", name)
        # 80 µg/m³ lies between the breakpoints 55.5 (151) and 125.4 (200) of 2024.
        self.assertEqual(alerts(self.cluster)["smoke"]["instances"][0]["values"], {"value": 80, "aqi": 168, "warning_aqi": None, "last_seen": None})
        self.wait_for("calm", "ok")
        self.cluster.run("flag", "air", "--site", "hill", "--reason", "stuck")
        self.addCleanup(self.cluster.run, "flag", "air", "--site", "hill", "--remove")
        self.wait_for("stuck", "ok")

    def test_stale_data_is_reported_even_through_a_view(self):
        receiver = Receiver(self.addCleanup)
        self.cluster.run("sql", "CREATE VIEW negative AS SELECT pm25 AS value FROM air WHERE pm25 < 0")
        self.add("old", "--sql", "SELECT * FROM negative", "--webhook", receiver.url)
        self.add("unchecked", "--sql", "SELECT * FROM negative", "--stale-after", "0s")
        self.wait_for("old", "ok")
        self.cluster.run("sql", "CREATE OR REPLACE VIEW negative AS SELECT value FROM readings WHERE value < 0")
        self.assertIn("table readings has no row", self.wait_for("old", "no_data")["message"])
        wait_until(lambda: any(instance["kind"] == "no_data" for instance in receiver.instances()))
        self.wait_for("unchecked", "ok")
        self.cluster.run("sql", "DROP VIEW negative")
        self.wait_for("unchecked", "error")

    def test_templates_cope_with_gaps_wrong_clocks_units_and_a_table_named_like_a_view(self):
        cluster = self.cluster
        now = int(time.time())
        lines = [f"odd,sensor=gap{gap},unit=% no2=2000,lat=1,lon=1 {now - hour * HOUR_S}" for gap in range(1, 7) for hour in range(12) if hour != gap]
        lines += [f"odd,sensor=varying,unit=% no2={hour % 3},lat=1,lon=1 {now - hour * HOUR_S}" for hour in range(12)]
        lines += [f"odd,sensor=ahead o3=1 {now + 400 * 24 * HOUR_S}"]
        lines += [f"odd,sensor=indoor temp=20,o3=0.3,lat=1,lon=1 {now - hour * HOUR_S}" for hour in range(2)]
        lines += ["odd_sites,site_id=x last_seen=1"]
        self.assertEqual(cluster.http(self.address, "/write?precision=s", cluster.admin, "\n".join(lines))[0], 204)
        declare = "table declare odd --site sensor --latitude lat --longitude lon --value no2 --unit unit --value temp=TEMP:C".split()
        cluster.run(*declare)
        self.add("gas", "--table", "odd", "--aqi", "300")
        self.add("gaps", "--table", "odd", "--stuck", "5h")
        cluster.run("publish", "odd", "--names")
        self.addCleanup(cluster.run, "publish", "odd", "--remove")
        sites = json.loads(cluster.http(self.address, "/api/v1/public/odd")[1])["sites"]
        gaps = [f"gap{gap}" for gap in range(1, 7)]
        self.assertEqual(sorted(site["name"] for site in sites), gaps + ["varying"])

        def firing(name):
            return sorted(instance["labels"]["site_id"] for instance in self.wait_for(name, "firing")["instances"])

        self.assertEqual(firing("gaps"), gaps)
        self.assertIn("no site has a recent US AQI", self.wait_for("gas", "no_data")["message"])
        cluster.run(*declare, "--value", "o3=OZONE:PPM")
        self.add("clock", "--table", "odd", "--silent", "30m")
        self.assertEqual((firing("gas"), firing("clock")), (["indoor"], ["ahead"]))

    def test_invalid_alerts_are_refused(self):
        for options, message in [
            (["--sql", "SELECT nothing FROM air"], "nothing"),
            (["--sql", "DELETE FROM air"], "SELECT"),
            (["--sql", "SELECT pm25 FROM air"], "must identify a row"),
            (["--sql", "SELECT percentile_cont(ARRAY[0.1, 0.9]) WITHIN GROUP (ORDER BY pm25) AS range FROM air"], "convert it to text"),
            (["--sql", f"SELECT '{'x' * 8192}'"], "the limit is 8192"),
            (["--table", "readings", "--aqi", "1"], "overlay table declare"),
            (["--table", "air", "--aqi", "151", "--index", "eu"], "at most 6"),
            (["--table", "air", "--stuck", "90m"], "whole hours"),
            (["--table", "air", "--aqi", "1", "--every", "0s"], "interval"),
            (["--table", "air", "--aqi", "1", "--webhook", "ftp://example.org"], "http://"),
            (["--table", "air", "--aqi", "1", "--webhook", "mailto:a@example.org"], "needs a mail server"),
        ]:
            self.cluster.run("alert", "add", "bad", *options, code=2, message=message)
        self.assertNotIn("bad", alerts(self.cluster))

    def test_only_administrators_change_jobs_or_see_their_servers(self):
        cluster = self.cluster
        writer = cluster.token("importer", "write")
        add = ["job", "add", "agency", Receiver(self.addCleanup).url, "--preset", "eea"]
        cluster.run(*add)
        self.addCleanup(cluster.run, "job", "remove", "agency")
        for words in add, ["job", "remove", "agency"], ["table", "remove", "overlay_job_agency"]:
            cluster.run(*words, code=2, message="may not", OVERLAY_TOKEN=writer)
        self.assertNotIn("127.0.0.1", cluster.run("job", "list", "--json", OVERLAY_TOKEN=writer))

    def test_only_administrators_set_or_see_webhooks(self):
        cluster = self.cluster
        receiver = Receiver(self.addCleanup)
        self.add("hooked", "--sql", "SELECT 1", "--webhook", receiver.url)
        reader = cluster.token("reader")
        writer = cluster.token("writer", "write")
        plain = json.dumps({"sql": "SELECT 1"})
        hooked = json.dumps({"sql": "SELECT 1", "webhook": receiver.url})
        for token, name, body, status in [(reader, "own", plain, 403), (writer, "own", hooked, 403), (writer, "hooked", plain, 403), (writer, "own", plain, 200)]:
            self.assertEqual(cluster.http(self.address, f"/api/v1/alerts/{name}", token, body)[0], status, (name, body))
        for name, status in ("hooked", 403), ("own", 200):
            self.assertEqual(cluster.http(self.address, f"/api/v1/alerts/{name}", writer, method="DELETE")[0], status)
        cluster.run("alert", "add", "own", "--sql", "SELECT 1", code=2, message="may not", OVERLAY_TOKEN=reader)
        cluster.run("alert", "test", "hooked", code=2, message="may not", OVERLAY_TOKEN=writer)
        cluster.run("publish", "air", code=2, message="may not", OVERLAY_TOKEN=writer)
        cluster.run("table", "remove", "overlay_alert_hooked", code=2, message="may not", OVERLAY_TOKEN=writer)
        cluster.run("sql", "CREATE VIEW overlay_public_air AS SELECT 1", code=2, OVERLAY_TOKEN=writer)
        cluster.run("backup", "by_writer", message="the snapshot has no access tokens", OVERLAY_TOKEN=writer)
        seen = [cluster.http(self.address, f"/api/v1/{path}", writer)[1] for path in ["alerts", "tables", "snapshot", "status"]]
        seen += [file.read_text(errors="replace") for file in (cluster.dir / "by_writer").rglob("*") if file.is_file()]
        self.assertNotIn(f"127.0.0.1:{receiver.server_port}", "".join(seen))
        self.assertEqual(alerts(cluster)["hooked"]["webhook"], f"http://127.0.0.1:{receiver.server_port}")
        self.assertNotIn("secret-path", "".join(cluster.log(node) for node in NODES))
        self.assertNotIn("overlay_", cluster.run("table", "list") + cluster.run("sql", "SHOW TABLES"))

    def test_visitors_see_only_coarse_published_data(self):
        cluster = self.cluster
        self.assertEqual(cluster.http(self.address, "/api/v1/public/air")[0], 404)
        self.publish("--title", "Our air")
        page = self.public()
        self.assertEqual((page["title"], page["grid_m"], page["is_complete"]), ("Our air", 500, True))
        positions = {(site["latitude"], site["longitude"]) for site in page["sites"]}
        self.assertEqual((len(page["sites"]), len(positions)), (3, 2))
        for lat, lon in HOMES.values():
            metres = min(math.hypot(lat - north, (lon - east) * math.cos(math.radians(lat))) for north, east in positions) * 111_195
            self.assertTrue(1 < metres < 355, metres)
        worst = max(page["sites"], key=lambda site: site["aqi"])
        self.assertEqual((worst["aqi"], worst["parameter"], worst["value"], worst["name"]), (168, "PM2.5", 80, None))
        [series] = self.public(f"?site={worst['id']}")["series"]
        self.assertEqual({tuple(point[1:]) for point in series["points"]}, {(80, 168)})

        open_paths = set()
        for path in [path for path, _ in POLICY if ".v1" not in path and "Service/" not in path]:
            for name in ["air", "readings", "air_sites", "air@1"] if "{" in path else [""]:
                for query in "", "?sql=SELECT+*+FROM+air", "?site=hill":
                    status, text = cluster.http(self.address, path.replace("{name}", name) + query)
                    if status < 400:
                        open_paths.add(path.replace("{name}", name))
                    if "openapi" not in path:
                        self.assertNotRegex(text, r"elm_street|hill|48\.7812|9\.1812|TEMP|SELECT|(?<!/assets/)readings\b(?! are)", path)
        static = {"/", "/preview", "/api/v1/strategies", "/api/v1/air-rules", "/api/v1/openapi.json", "/api/v1/map", "/healthz", "/readyz", "/api/v1/health", "/ping", "/health"}
        self.assertEqual(open_paths - static, {"/public/air", "/api/v1/public", "/api/v1/public/air", "/api/v1/public/air/hourly.csv"})
        pages = json.loads(cluster.http(self.address, "/api/v1/public")[1])
        self.assertEqual({key for page in pages for key in page}, {"table", "title"})

        self.publish("--grid", "0", "--names")
        exact = {site["name"]: (site["latitude"], site["longitude"]) for site in self.public()["sites"]}
        self.assertEqual(exact, HOMES)
        self.assertIn(worst["id"], [site["id"] for site in self.public()["sites"]])
        cluster.run("publish", "air", "--remove")
        for path in "/public/air", "/api/v1/public/air", f"/api/v1/public/air?site={worst['id']}":
            self.assertEqual(cluster.http(self.address, path)[0], 404)

    def test_visitors_share_statements_that_their_own_team_pays_for(self):
        def billed():
            snapshot = json.loads(self.cluster.http(self.address, "/api/v1/snapshot", self.cluster.admin)[1])
            return [query for query in snapshot["queries"] if query["team"] == "public"]

        self.publish()
        started = time.monotonic()
        versions = {self.public()["generated_at"] for _ in range(30)}
        self.assertLessEqual(len(versions), 1 + (time.monotonic() - started) / 2)
        wait_until(billed)

    def test_only_the_listed_sites_may_embed_the_page(self):
        def ancestors(path):
            connection = self.cluster.connect_http(self.address)
            self.addCleanup(connection.close)
            connection.request("GET", path, headers={"sec-fetch-site": "cross-site", "sec-fetch-mode": "navigate", "sec-fetch-dest": "iframe"})
            response = connection.getresponse()
            return response.getheader("content-security-policy").split("frame-ancestors ")[1] if response.status == 200 else response.status

        self.publish()
        self.assertEqual(ancestors("/public/air"), "'none'")
        self.publish("--embed", "https://example.org/")
        self.assertEqual((ancestors("/public/air"), ancestors("/")), ("https://example.org", 403))
        self.cluster.run("publish", "air", "--embed", "example.org", code=2, message="invalid origin")


class Failures(unittest.TestCase):
    def test_the_number_of_alerts_is_limited(self):
        with launcher.Cluster() as node:
            for number in range(50):
                node.run("alert", "add", f"n{number}", "--sql", "SELECT 1 WHERE false")
            node.run("alert", "add", "n50", "--sql", "SELECT 1", code=2, message="which is the limit")
            node.run("alert", "add", "n49", "--sql", "SELECT 1")

    def test_notifications_outlast_a_failing_receiver_the_leader_and_the_cluster(self):
        cluster = start(self.addCleanup)
        receiver = Receiver(self.addCleanup)
        receiver.status = 302
        cluster.run("alert", "add", "silent", "--table", "air", "--silent", "30m", "--every", "1s", "--webhook", receiver.url)
        cluster.run("publish", "air")
        wait_until(lambda: len(receiver.refused) >= 2)
        self.assertIn("302", alerts(cluster)["silent"]["delivery_error"])
        cluster.run("backup", "backups")

        cluster.kill("A")
        receiver.status = 200
        wait_until(lambda: receiver.accepted)
        self.assertEqual(receiver.accepted[0], receiver.refused[0])
        wait_until(lambda: cluster.http(cluster.state("C"), "/write", cluster.admin, "air,sensor=hill pm25=7")[0] == 204)
        wait_until(lambda: any(it["status"] == "resolved" and it["kind"] == "row" for it in receiver.instances()))
        rows = [(it["id"], it["status"]) for it in receiver.instances() if it["kind"] == "row"]
        self.assertEqual(rows, [(receiver.refused[0]["instances"][0]["id"], status) for status in ["firing", "resolved"]])

        wait_until(lambda: alerts(cluster)["silent"]["state"] == "ok")
        cluster.kill("C")
        wait_until(lambda: '"ok"' not in cluster.call("alert", "list", "--json").stdout)

        receiver.accepted.clear()
        restored = Cluster(self.addCleanup, tls=True)
        restored.run("table", "remove", "readings")
        restored.run("restore", str(cluster.dir / "backups"), "--take-over")
        wait_until(lambda: receiver.refused[0] in receiver.accepted)
        wait_until(lambda: restored.http(restored.state("A"), "/api/v1/public/air")[0] == 200)
        wait_until(lambda: alerts(restored)["silent"]["undelivered"] == 0)
        restored.run("restore", str(cluster.dir / "backups"))
        restored.run("restore", str(cluster.dir / "backups"), "--table", "overlay_alert_silent", "--as", "other", code=2)
