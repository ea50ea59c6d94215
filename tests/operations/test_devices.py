"""Adds devices to a cluster with TLS, and sends their HTTP requests to a node that does not lead."""

import csv
import http.client
import json
import os
import random
import re
import tomllib
import unittest
from datetime import datetime, timedelta, timezone
from pathlib import Path

import pytest

from .support import Cluster
from .test_security import POLICY

import grpc
import launcher
import psycopg

pytestmark = pytest.mark.step("operations")

REQUESTS = launcher.PROJECT / "tests/devices/requests"
#: The parameter and the unit of the columns that the requests fill, as in docs/reference/mappings.md.
PARAMETERS = {
    "pm25": ("PM2.5", "UG/M3"),
    "pm10": ("PM10", "UG/M3"),
    "pm1": ("PM1", "UG/M3"),
    "humidity": ("RHUM", "PERCENT"),
    "temperature": ("TEMP", "C"),
    "pressure": ("BARPR", "MILLIBAR"),
    "co2": ("CO2", "PPM"),
}
OWN_MAPPING = 'name = "my-sensor"\ntitle = "Mine"\nvalues = [{{ column = "pm25", key = "dust", scale = {} }}]\n'


def http_messages():
    for file in sorted(REQUESTS.glob("*.toml")):
        for message in tomllib.loads(file.read_text())["messages"]:
            if "topic" not in message:
                yield file.stem, message


class Devices(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        settings = {"device_address": "127.0.0.1:0", "postgres_port": 0}
        cls.cluster = Cluster(cls.addClassCleanup, node_settings=settings, tls=True)

    def add(self, *words):
        return re.search(r"ovl_[0-9a-f]{32}\b", self.cluster.run("device", "add", *words))[0]

    def post(self, path, body, headers={}, method="POST"):
        connection = http.client.HTTPConnection(self.cluster.state("C", "device_address"), timeout=60)
        try:
            connection.request(method, path, body.encode() if isinstance(body, str) else body, headers)
            response = connection.getresponse()
            return response.status, response.read().decode()
        finally:
            connection.close()

    def rows(self, sql):
        return list(csv.DictReader(self.cluster.run("sql", sql, "-q", "--format", "csv").splitlines()))

    def device(self, name):
        devices = json.loads(self.cluster.run("device", "list", "--format", "json"))
        return next((device for device in devices if device["name"] == name), None)

    def test_documented_requests_reach_the_views_and_the_map(self):
        cluster = self.cluster
        messages = list(http_messages())
        tokens = {kind: self.add(kind, kind, "--gateway") for kind in sorted({kind for kind, _ in messages})}
        self.assertEqual(len(tokens), 5)
        start = datetime.now(timezone.utc)
        for kind, message in messages:
            status, text = self.post(f"/device/{tokens[kind]}{message['path']}", message["body"], message.get("headers", {}))
            self.assertEqual(status, 400 if "refused" in message else 200, f"{message['name']}: {text}")
            self.assertIn(message.get("refused", ""), text)
        readings = [message for _, message in messages if "values" in message]
        # A device for one site replaces the site of its message.
        airrohr = next(message for kind, message in messages if kind == "sensor-community")
        token = self.add("sensor-community", "library", "--position", "-33.5,151.25")
        self.assertEqual(self.post(f"/device/{token}", airrohr["body"])[0], 200)
        readings.append(airrohr | {"site": "library"})
        end = datetime.now(timezone.utc)

        stored = {row["sensor"]: row for row in self.rows("SELECT * FROM air")}
        self.assertEqual(len(stored), len(readings))
        columns = {name for reading in readings for name in reading["values"]}
        launcher.wait_until(lambda: all(name in cluster.call("table", "declare", "air").stdout for name in columns))
        hours = self.rows("SELECT site_id, parameter, unit, value FROM air_hourly WHERE value IS NOT NULL")
        for reading in readings:
            row = stored[reading["site"]]
            time = datetime.fromisoformat(row["time"])
            if "time" in reading:
                self.assertEqual(time, datetime.fromisoformat(reading["time"]), reading["name"])
            else:
                self.assertTrue(start - timedelta(seconds=1) <= time <= end + timedelta(seconds=1), reading["name"])
            own = [hour for hour in hours if hour["site_id"] == reading["site"]]
            for name, value in reading["values"].items():
                self.assertAlmostEqual(float(row[name]), value, 3, f"{reading['name']}: {name}")
                if expected := PARAMETERS.get(name.split("_")[0]):
                    values = [float(hour["value"]) for hour in own if (hour["parameter"], hour["unit"]) == expected]
                    self.assertTrue(any(abs(other - value) < 1e-3 for other in values), f"{reading['name']}: {name} {own}")

        cluster.run("publish", "air", "--grid", "0", "--names")
        sites = json.loads(cluster.http(cluster.state("A"), "/api/v1/public/air")[1])["sites"]
        expected = {"library": (-33.5, 151.25)}
        for reading in readings:
            if "latitude" in reading["values"] and reading.get("status") != "indoor":
                expected[reading["site"]] = (reading["values"]["latitude"], reading["values"]["longitude"])
        outdoor = self.rows("SELECT * FROM air_sites WHERE site_status = 'outdoor' AND latitude IS NOT NULL AND parameters LIKE '%PM%'")
        self.assertEqual({site["site_name"] or site["site_id"]: (float(site["latitude"]), float(site["longitude"])) for site in outdoor}, expected)
        # The messages that state a time are older than the week that the page shows.
        for reading in readings:
            if "time" in reading:
                expected.pop(reading["site"], None)
        self.assertEqual({site["name"]: (site["latitude"], site["longitude"]) for site in sites}, expected)

    def test_token_may_be_anywhere_and_is_never_recorded(self):
        cluster = self.cluster
        (cluster.dir / "mine.toml").write_text(OWN_MAPPING.format(1.0))
        token = self.add("mine.toml", "roof", "--table", "own")
        self.assertIsNone(self.device("roof")["last_write"])
        places = [(f"/device/{token}/data/report/", {}), (f"/device?x=%&p={token}", {}), (f"/device/?token={token}?event=up", {})]
        places += [("/device", {"X-API-Key": token}), ("/device", {"Authorization": f"Token {token}"})]
        for path, headers in places:
            self.assertEqual(self.post(path, '{"dust": 2}', headers)[0], 200, path)
        self.assertEqual(cluster.http(cluster.state("B"), "/device", token, '{"dust": 2}')[0], 200)
        cluster.run("device", "add", "mine.toml", "roof", "--table", "own", code=2, message="exists")
        (cluster.dir / "mine.toml").write_text(OWN_MAPPING.format(50.0))
        cluster.run("device", "add", "mine.toml", "roof", "--table", "own", message="keeps its token")
        self.assertEqual(self.post(f"/device/{token}", '{"dust": 2}')[0], 200)

        self.assertEqual(self.post(f"/device/{token}", f"token={token}")[0], 400)
        self.assertIn("JSON", self.device("roof")["last_refusal"]["message"])
        self.assertEqual(self.post(f"/device/{token}?dust=2", None, method="PUT")[0], 404)
        self.assertIn("not POST", self.device("roof")["last_refusal"]["message"])
        reader = cluster.token("reader")
        self.assertEqual(self.post(f"/device/{reader}", "{}")[0], 403)
        self.assertEqual(self.post(f"/data/{token}", "{}")[0], 404)
        cluster.run("device", "remove", "roof")
        self.assertEqual(self.post(f"/device/{token}", '{"dust": 2}')[0], 401)
        self.assertIsNone(self.device("roof"))
        self.assertEqual(self.rows("SELECT sensor, sum(pm25) AS total FROM own GROUP BY 1"), [{"sensor": "roof", "total": "112.0"}])
        cluster.run("device", "remove", "reader", code=2, message="no device is named")
        report = cluster.run("inspect", "writes", message="the path is unknown")
        for secret in token, reader:
            self.assertNotIn(secret[4:], report + "".join(map(cluster.log, "ABC")))

    def test_requests_of_weather_stations_are_stored_or_recorded(self):
        token = self.add("ecowitt", "pole", "--table", "stations")
        connection = http.client.HTTPConnection(self.cluster.state("C", "device_address"), timeout=60)
        self.addCleanup(connection.close)
        for method, path, body in [
            ("POST", f"device/{token}", "PASSKEY=A&pm25_ch1=1"),
            ("POST", f"device/{token}", "PASSKEY=A&pm25_ch1=2"),
            ("GET", f"/device?token={token}&PASSKEY=A&pm25_ch1=4", None),
            ("GET", f"/device/{token}&PASSKEY=A&pm25_ch1=8", None),
        ]:
            connection.request(method, path, body, {"Connection": "keep-alive"})
            self.assertEqual(connection.getresponse().read(), b"ok\n", path)
        self.assertEqual(self.rows("SELECT sum(pm25) AS total FROM stations"), [{"total": "15.0"}])

        for path, status, message in [(f"data/{token}", 404, "path is unknown"), (f"/device/{token}", 400, "no readings"), (f"/write?p={token}", 404, "not POST")]:
            self.assertEqual(self.post(path, None, method="GET")[0], status, path)
            self.assertIn(message, self.device("pole")["last_refusal"]["message"])
        self.assertEqual(self.post(f"/device/{token}", None, {"Content-Length": "some"})[0], 400)
        launcher.wait_until(lambda: "no valid HTTP request" in self.cluster.run("inspect", "writes"))
        recorded = self.cluster.run("inspect", "writes") + self.cluster.log("C") + str(self.rows("SELECT * FROM stations"))
        self.assertNotIn(token[4:], recorded)

    def test_token_writes_only_its_site_and_table_on_every_route(self):
        cluster = self.cluster
        token = self.add("line-protocol", "porch", "--table", "yard")
        for path in "/write", "/api/v2/write", "/api/v3/write_lp":
            lines = ["yard pm25=1", "yard,sensor=porch pm25=1", "yard,sensor=shed pm25=1", "yard,sensor=porch,sensor=shed pm25=1", "other pm25=1"]
            self.assertEqual([self.post(f"{path}?p={token}", line)[0] for line in lines], [204, 204, 400, 400, 403])
        self.assertEqual(self.post(f"/write?p={token}", 'yard,sensor=porch sensor="shed",pm25=1')[0], 400)
        # A large request is parsed on another thread.
        self.assertEqual(self.post(f"/write?p={token}", "yard,sensor=shed pm25=1\n" * 1000)[0], 400)
        self.assertEqual(self.post(f"/device/{token}", "{}")[0], 403)
        upload = "time,sensor,pm25\n2024-06-01T00:00:00Z,shed,1\n"
        self.assertEqual(cluster.http(cluster.state("C"), "/api/v1/tables/yard", token, upload)[0], 403)
        credentials = grpc.ssl_channel_credentials(Path(cluster.ca_file).read_bytes())
        with grpc.secure_channel(cluster.state("A"), credentials) as channel:
            for path, permission in POLICY:
                if permission in ("Public", "Peer", "Join") or re.search("write(_lp)?$|^/query|^/device", path):
                    continue
                if re.match(r"/\w+\.", path):
                    with self.assertRaises(grpc.RpcError) as caught:
                        list(channel.unary_stream(path)(b"", metadata=[("authorization", f"Bearer {token}")], timeout=60))
                    self.assertEqual(caught.exception.code(), grpc.StatusCode.PERMISSION_DENIED, path)
                else:
                    self.assertEqual(cluster.http(cluster.state("A"), path.replace("{name}", "yard"), token)[0], 403, path)
        with self.assertRaisesRegex(psycopg.OperationalError, "may not read or upload"):
            psycopg.connect(f"postgresql://me:{token}@{cluster.state('C', 'postgres_address')}")
        self.assertEqual(self.rows("SELECT sensor, count(*) AS n FROM yard GROUP BY 1"), [{"sensor": "porch", "n": "6"}])

    def test_indoor_device_stays_indoors_in_any_declaration(self):
        cluster = self.cluster
        token = self.add("purpleair", "hall", "--table", "rooms")
        self.assertEqual(self.post(f"/device/{token}", '{"place": "inside", "pm2_5_atm": 4}')[0], 200)
        (cluster.dir / "places.csv").write_text("sensor,latitude,longitude\nhall,42.1,-122.7\n")
        cluster.run("import", "places.csv")
        for options in [], ["--sites", "places"]:
            cluster.run("table", "declare", "rooms", "--site", "sensor", "--value", "pm25_atm=PM2.5:UG/M3", *options)
            for view in "rooms_sites", "rooms_checked":
                self.assertEqual(self.rows(f"SELECT site_status FROM {view}"), [{"site_status": "indoor"}], (view, options))

    def test_one_device_cannot_displace_the_columns_of_others(self):
        path = "/write?p=" + self.add("line-protocol", "first", "--table", "shared")
        for fields in 'pm10="n/a"', "pm10=true", "pm1=1,site_status=1":
            self.assertEqual(self.post(path, f"shared {fields}")[0], 400, fields)
        self.assertEqual(self.post(path, 'shared,latitude=1.5,site_status=outdoor pm10="3"')[0], 204)
        token = self.add("purpleair", "second", "--table", "shared")
        self.assertEqual(self.post(f"/device/{token}", '{"place": "inside", "lat": 2.5, "pm10_0_atm": 4}')[0], 200)
        rows = self.rows("SELECT latitude, site_status, pm10 FROM shared ORDER BY sensor")
        self.assertEqual([list(row.values()) for row in rows], [["1.5", "outdoor", "3.0"], ["2.5", "indoor", "4.0"]])

    def test_pm10_is_pm1_only_for_the_device_that_sends_pm100(self):
        for site, fields in ("plain", 'pm10=40,pm2_5=20,wind_dir="SW"'), ("kit", "pm10=30,pm25=50,pm100=90"):
            self.assertEqual(self.post("/write?p=" + self.add("line-protocol", site, "--table", "drivers"), f"drivers {fields}")[0], 204)
        launcher.wait_until(lambda: "pm100" in self.cluster.call("table", "declare", "drivers").stdout)
        rows = self.rows("SELECT site_id, parameter, raw FROM drivers_checked WHERE raw IS NOT NULL ORDER BY 1, 3")
        expected = [("kit", "PM1", 30), ("kit", "PM2.5", 50), ("kit", "PM10", 90), ("plain", "PM2.5", 20), ("plain", "PM10", 40), ("plain", "WD", 225)]
        self.assertEqual([(row["site_id"], row["parameter"], round(float(row["raw"]), 6)) for row in rows], expected)
        found = self.cluster.run("query", "PM10", "0", "50", "--table", "drivers", "--columns", "sensor")
        self.assertEqual(found.split(), ["sensor", "plain"])

    def test_merging_an_application_is_warned_about(self):
        self.cluster.run("device", "add", "chirpstack", "single", "--table", "merged", message="become the one site single")

    def test_only_necessary_notes_are_printed(self):
        for kind, position_notes in ("purpleair", 0), ("sensor-community", 2):
            notes = self.cluster.call("device", "add", kind, f"{kind}-1", f"{kind}-2", "--table", "noted").stderr
            counts = [notes.count(text) for text in ("added ", "--position", "only this host")]
            self.assertEqual(counts, [2, position_notes, 1], notes)

    def test_with_50_subscriptions_another_is_refused(self):
        cluster = self.cluster
        admin = cluster.token("chief", "admin")

        def subscribe(number):
            device = json.dumps({"kind": "tasmota", "broker": "mqtt://127.0.0.1:1"})
            return cluster.http(cluster.state("A"), f"/api/v1/devices/broker{number}", admin, device)

        self.assertEqual([subscribe(number)[0] for number in range(50)], [200] * 50)
        self.assertIn("50 subscriptions are the limit", subscribe(50)[1])
        cluster.run("device", "remove", "broker0")
        self.assertEqual(subscribe(50)[0], 200)

    def test_removed_value_stays_removed(self):
        cluster = self.cluster
        path = "/write?p=" + self.add("line-protocol", "barn", "--table", "farm")
        self.assertEqual(self.post(path, "farm pm25=1,temperature=20")[0], 204)
        launcher.wait_until(lambda: "temperature" in cluster.call("table", "declare", "farm").stdout)
        for _ in range(2):
            cluster.run("table", "declare", "farm", "--site", "sensor", "--value", "pm25")
        self.assertEqual(self.post(path, "farm pm25=1,temperature=20,co2=500")[0], 204)
        launcher.wait_until(lambda: "co2" in cluster.call("table", "declare", "farm").stdout)
        self.assertNotIn("temperature", cluster.run("table", "declare", "farm"))

    def test_keys_are_listed_and_assigned_also_in_stored_readings(self):
        cluster = self.cluster
        path = "/device/" + self.add("chirpstack", "lora", "--gateway", "--table", "keyed")

        def send(site, hour, **values):
            message = {"deviceInfo": {"devEui": site}, "time": f"2024-06-01T0{hour}:00:00Z", "object": values}
            return self.post(path, json.dumps(message))[0]

        def hours(parameter):
            return [float(row["raw"]) for row in self.rows(f"SELECT raw FROM keyed_checked WHERE parameter = '{parameter}' ORDER BY site_id, utc")]

        self.assertEqual([send("a", 1, pm25=1, temperature=50), send("a", 2, pm25=2, dust=20, o3=0.11), send("b's", 2, pm25=3, o3=0.05)], [200] * 3)
        # This message would change a stored value, so its key is not bound.
        self.assertEqual(send("b's", 2, pm25=4, temperature=9), 400)
        expected = {"sites": ["b's"], "used": {"object/pm25": "PM2.5:UG/M3 in pm25"}, "unused": ["object/o3"]}
        launcher.wait_until(lambda: expected in self.device("lora")["instruments"])
        self.assertIn("unused: object/dust, object/o3", cluster.run("device", "list"))
        cluster.run("device", "assign", "lora", "o3=OZONE", code=2, message="needs one of the units")
        for assignment in "o3=OZONE:PPM", "dust=PM2.5:UG/M3", "temperature=TEMP:F", "temperature=TEMP:F":
            cluster.run("device", "assign", "lora", assignment)
        self.assertEqual(send("a", 3, pm25=5, dust=50, o3=0.02, temperature=68), 200)
        self.assertEqual([hours("OZONE"), hours("PM2.5"), hours("TEMP")], [[110, 20, 50], [1, 20, 50, 3], [10, 20]])
        cluster.run("device", "assign", "lora", "pm25=PM2.5:UG/M3", "--site", "a")
        self.assertEqual(hours("PM2.5"), [1, 2, 5, 3])

        self.assertEqual(self.post("/write?p=" + self.add("line-protocol", "cellar", "--table", "keyed"), "keyed radon=40")[0], 204)
        launcher.wait_until(lambda: [it["unused"] for it in self.device("cellar")["instruments"]] == [["radon"]])
        self.assertIn("(unknown unit)", cluster.run("device", "assign", "cellar", "radon=RADON:Bq/m3"))
        self.assertEqual(hours("RADON"), [40])

    def test_mappings_cannot_disagree_about_a_column(self):
        for unit, code in ("ppb", 0), ("ppm", 2):
            (self.cluster.dir / "gas.toml").write_text(f'name = "in-{unit}"\nusual = ".*"\ncolumns.gas = {{ parameter = "NO2", unit = "{unit}" }}')
            self.cluster.run("device", "add", "gas.toml", unit, "--table", "gases", code=code, message="another meaning" if code else "added")

    def test_device_joins_the_network_of_a_presets_table(self):
        cluster = self.cluster
        header = "time_stamp,sensor_index,latitude,longitude,humidity,pm2.5_atm_a,pm2.5_atm_b"
        (cluster.dir / "download.csv").write_text(f"{header}\n2024-06-01T00:00:00Z,1234,45.1,7.2,50,20,21\n")
        cluster.run("import", "download.csv", "--table", "past")
        token = self.add("purpleair", "home", "--table", "past", "--status", "private")
        self.assertEqual(self.device("home")["table"], "past_devices")
        self.assertEqual(self.post(f"/device/{token}", '{"pm2_5_atm": 4}')[0], 200)
        sql = "SELECT site_id, site_status FROM past_checked WHERE parameter = 'PM2.5' ORDER BY 1"
        launcher.wait_until(lambda: [list(row.values()) for row in self.rows(sql)] == [["1234", "outdoor"], ["home", "private"]])

    def test_home_assistant_has_one_table(self):
        token = self.add("home-assistant", "house")
        attributes = ",".join(f"a{number}=1" for number in range(1000))
        lines = [
            'µg/m³,domain=sensor,entity_id=pm value=7,friendly_name_str="PM",level=2 1717200000000000000',
            '%,domain=sensor,entity_id=pm value=40,state=3,level="high" 1717200000000000000',
            f'switch.fan,domain=switch,entity_id=fan state="on",value=1,{attributes} 1717200000000000000',
            f"W,domain=sensor,entity_id=fan value=9,{attributes.replace('a', 'b')} 1717200000000000000",
        ]
        self.assertEqual(self.post(f"/api/v2/write?org=home&bucket=home&p={token}", "\n".join(lines))[0], 204)
        rows = self.rows("SELECT sensor, _measurement, value, state, attributes FROM home_assistant ORDER BY value")
        expected = [["house", "switch.fan", "1.0", "on"], ["house", "µg/m³", "7.0", ""], ["house", "W", "9.0", ""], ["house", "%", "40.0", ""]]
        self.assertEqual([list(row.values())[:4] for row in rows], expected)
        self.assertEqual(json.loads(rows[3]["attributes"]), {"state": 3, "level": "high"})

    def test_invalid_device_leaves_nothing(self):
        for words, message in [
            (["toaster", "x"], "purpleair"),
            (["purpleair", "a b"], "invalid name"),
            (["purpleair", "x", "y", "--position", "1,2"], "describe one device"),
            (["purpleair", "x", "--table", "never", "--position", "122,42"], "latitude comes first"),
            (["purpleair", "x", "--table", "readings"], "choose another table"),
            (["tasmota", "x", "--broker", "http://broker"], "mqtt[s]://"),
            (["tasmota", "x", "--broker", "mqtt://broker", "--topic", "a/#/b"], "invalid topic"),
            (["tasmota", "x", "--broker", "mqtt://broker", "--position", "1,2"], "many sites"),
        ]:
            self.cluster.run("device", "add", *words, code=2, message=message)
        self.assertIsNone(self.device("x"))
        self.assertNotIn("never", self.cluster.run("table", "list"))

    def test_malformed_bodies_get_clear_refusals(self):
        seed = int(os.environ.get("SEED", random.randrange(1 << 32)))
        print("seed", seed)
        generator = random.Random(seed)
        messages = list(http_messages())
        tokens = {kind: self.add(kind, f"fuzz-{kind}", "--table", "fuzz") for kind in sorted({kind for kind, _ in messages})}
        pieces = [b"\n", b"\\", b'"', b"\xff", b"\0", b"1e999", b"[" * 5000, b'{"a":' * 5000, b"%", b",sensor=x "]
        for _ in range(int(os.environ.get("REQUESTS", 200))):
            kind, message = generator.choice(messages)
            body = message["body"].encode()
            at = generator.randrange(len(body))
            body = body[:at] + generator.choice(pieces) + generator.choice([b"", body[at:], body[at + 9 :]])
            status, text = self.post(f"/device/{tokens[kind]}", body)
            self.assertIn(status, (200, 400), (body[:2000], text))
            self.assertTrue(status == 200 or json.loads(text)["reason"] == "INVALID_ROWS", text)
        token = self.add("sensor-community", "fuzz-intact", "--table", "fuzz")
        self.assertEqual(self.post(f"/device/{token}", " " * (256 * 1024 + 1))[0], 413)
        body = next(message["body"] for kind, message in messages if kind == "sensor-community")
        self.assertEqual(self.post(f"/device/{token}", body)[0], 200)
        self.assertEqual(self.rows("SELECT sensor FROM fuzz WHERE sensor NOT LIKE 'fuzz-%'"), [])

    def test_grant_survives_a_backup(self):
        token = self.add("line-protocol", "saved", "--table", "kept")
        self.assertEqual(self.post(f"/write?p={token}", "kept methane=1")[0], 204)
        launcher.wait_until(lambda: self.device("saved")["instruments"])
        backup = str(self.cluster.dir / "backup")
        self.cluster.run("backup", backup)
        with launcher.Cluster() as fresh:
            fresh.run("device", "add", "ecowitt", "newer", "--table", "kept", "--status", "outdoor")
            fresh.run("restore", backup)
            self.assertIn("unused: methane", fresh.run("device", "list"))
            connection = http.client.HTTPConnection(fresh.state(), timeout=60)
            self.addCleanup(connection.close)
            connection.request("POST", f"/write?p={token}", "kept,sensor=other pm25=1")
            self.assertIn("only the site saved", connection.getresponse().read().decode())
