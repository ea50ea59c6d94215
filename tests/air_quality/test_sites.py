"""The names, positions and statuses of sites over time, compared with a replay of their rows in Python."""

import csv
import json
import os
import random
import shlex
import unittest
import urllib.error
import urllib.request
from datetime import UTC, datetime, timedelta

import pytest

from .support import Node

pytestmark = pytest.mark.step("air-quality")

SEED = int(os.environ.get("SEED", random.randrange(2**32)))
START = datetime(2024, 6, 1, tzinfo=UTC)
PLACES = {(42.1, -122.7): "America/Los_Angeles", (42.3, -122.7): "America/Los_Angeles", (48.1, 11.6): "Europe/Berlin"}
STATUSES = {"outdoor": "outdoor", " Indoor": "indoor", "RETIRED": "retired", "private": "private", "outdor": "private"}
SITE = "site_name::text, latitude, longitude, time_zone::text, site_status::text"


def replay(rows, hour):
    """Returns the SITE columns after applying the rows that have started, which are in the order of their entry."""
    name, position, status = None, None, "outdoor"
    for start, *stated in sorted(rows, key=lambda row: row[0]):
        if start <= hour:
            name, position, status = (new or old for new, old in zip(stated, (name, position, status)))
    return name, *(position or (None, None)), PLACES.get(position, "UTC"), STATUSES[status]


def at(hour):
    return (START + timedelta(hours=hour)).isoformat()


class Sites(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        print(f"SEED={SEED}")
        cls.node = cls.enterClassContext(Node())

    def overlay(self, command, code=0):
        return self.node.run(*shlex.split(command), code=code)

    def rows_of(self, sql):
        return self.node.query(sql).fetchall()

    def load(self, name, lines, options="", code=0):
        (self.node.dir / f"{name}.csv").write_text("\n".join(lines) + "\n")
        return self.overlay(f"import '{name}.csv' {options}", code=code)

    def refusal(self, path, headers, body):
        """Returns the response to a request that must be rejected."""
        request = urllib.request.Request(f"http://{self.node.state()}{path}", body.encode(), headers)
        with self.assertRaises(urllib.error.HTTPError) as caught:
            urllib.request.urlopen(request)
        with caught.exception as response:
            return response.read().decode()

    def test_readings_have_the_row_in_force_at_their_time(self):
        generator = random.Random(SEED)

        def properties():
            choices = ["Park", "Mill", "Dock"], list(PLACES), list(STATUSES)
            return [generator.choice([None, generator.choice(values)]) for values in choices]

        def cells(name, position, status):
            return [name, *(position or (None, None)), status]

        # Row 0 gives every column a type. Hour 600_000 is in the future.
        hours = [*range(0, 12, 2), 600_000]
        histories = {site: [] for site in range(1, 31)}
        lines = ["sensor,time,name,lat,lon,state", f"0,{at(0)},Depot,1.5,1.5,indoor"]
        edits = []
        last_edited_status = {}
        last_edited_privacy = {}
        for site, history in histories.items():
            for index, hour in enumerate(sorted(generator.sample(hours, generator.randrange(4)))):
                stated = properties()
                history.append((hour if index else -1, *stated))
                lines.append(",".join(str(cell or "") for cell in [site, at(hour), *cells(*stated)]))
            for hour in generator.choices([-1, *hours], k=generator.randrange(4)):
                stated = properties()
                history.append((hour, *stated))
                if stated[2] and hour <= 12:
                    last_edited_status[site] = STATUSES[stated[2]]
                    if STATUSES[stated[2]] in ("outdoor", "private"):
                        last_edited_privacy[site] = STATUSES[stated[2]]
                row = [site, at(hour) if hour >= 0 else None, *cells(*stated), at(len(edits))]
                edits.append("(" + ", ".join("NULL" if cell is None else f"'{cell}'" for cell in row) + ")")
        self.load("places", lines, "--time time")
        self.load("town", ["time,sensor,pm25", *(f"{at(hour)},{site},{hour}" for site in histories for hour in range(12))], "--time time")
        self.overlay("table declare town --site sensor --value pm25 --sites places --site-status state")
        self.overlay("site town 0 --name Store")
        generator.shuffle(edits)
        self.node.run("sql", f"INSERT INTO town_site_edits VALUES {', '.join(edits)}")

        expected = [(site, *replay(history, hour)) for site, history in histories.items() for hour in range(12)]
        for view in "town_hourly", "town_checked":
            self.assertEqual(self.rows_of(f"SELECT site_id::text::int, {SITE} FROM {view} ORDER BY 1, utc"), expected, view)
        expected = [(site, *replay(history, 12)) for site, history in histories.items()]
        # A site is also private now if its last edit says so, whatever the start of that edit.
        expected = [(*row[:-1], "private") if last_edited_status.get(row[0]) == "private" else row for row in expected]
        # An edit to indoor or retired does not let another row publish it.
        expected = [(*row[:-1], last_edited_privacy.get(row[0], "outdoor")) if row[-1] == "outdoor" else row for row in expected]
        self.assertEqual(self.rows_of(f"SELECT site_id::text::int, {SITE} FROM town_sites ORDER BY 1"), expected)

    def test_dated_row_starts_with_the_local_day(self):
        self.load("daily", ["day,sensor,pm25", "2024-04-01,a,1", "2024-06-14,a,2", "2024-06-15,a,3", "2024-06-14,b,4", "2024-06-15,b,5"])
        rows = ["a,2024-05-01,Park,35.7,139.7", "a,2024-06-15,Mill,35.6,139.7", "b,2024-05-01,Dock,42.1,-122.7", "b,2024-06-15,Yard,,"]
        self.load("moves", ["sensor,day,name,lat,lon", *rows])
        self.overlay("table declare daily --site sensor --value pm25 --sites moves")
        self.overlay("site daily mill --name Museum")
        expected = [("04-01", "Park", 35.7), ("06-14", "Park", 35.7), ("06-15", "Museum", 35.6), ("06-14", "Dock", 42.1), ("06-15", "Yard", 42.1)]
        self.assertEqual(self.rows_of("SELECT right(day::text, 5), site_name, latitude FROM daily_daily ORDER BY value"), expected)

    def test_edited_file_never_doubles_the_sites(self):
        def sites(name, latitude):
            return ["sensor,name,lat,lon,status", f"a,{name},{latitude},-122.7,active"]

        self.load("air", ["time,sensor,pm25", f"{at(0)},a,5"])
        self.load("listed", sites("Old", 42.2))
        self.load("listed", sites("Twice", 42.3))
        self.overlay("table declare air --site sensor --value pm25 --sites listed")
        report = self.node.call("doctor").stdout
        self.assertIn("listed has contradictory rows for these sites of air: a", report)
        self.assertIn("these statuses in listed are unknown, and count as private: active", report)
        self.assertIn("already up to date", self.load("listed", sites("Twice", 42.3)))
        self.assertIn("--replace --key sensor", self.load("listed", sites("New", 42.1), code=2))
        key = {"overlay-key": (self.node.dir / ".overlay/cluster.key").read_text().strip()}
        self.assertIn("--replace --key sensor", self.refusal("/api/v1/tables/listed", key, "\n".join(sites("New", 42.1)) + "\n"))
        self.load("listed", sites("New", 42.1), "--replace --key sensor")
        self.load("listed", sites("Newer", 42.05))
        self.assertEqual(self.rows_of("SELECT site_name, latitude FROM air_sites"), [("Newer", 42.05)])
        self.assertNotIn("contradictory", self.overlay("site air"))

    def test_command_edits_a_table_without_preparation(self):
        times = [int(START.timestamp()) + 3600 * hour for hour in (0, 2)]
        self.load("7 2024-06-01 2024-06-02 60-Minute Average", ["time_stamp,pm2.5_atm", *(f"{time},5" for time in times)], "--table preset")
        self.load("fixed", ["time,sensor,pm25,lat,lon", *(f"{at(hour)},7,5,42.3,-122.7" for hour in (0, 2))])
        self.overlay("table declare fixed --site sensor --value pm25 --latitude lat --longitude lon")
        for table, own in ("preset", None), ("fixed", 42.3):
            self.overlay(f"site {table} 7 --name \"Jo's\"")
            self.overlay(f"site {table} \"JO'S\" --position -33.9,151.2 --status indoor --from '2024-06-01 03:00' --tz Europe/Berlin")
            self.assertRegex(self.overlay(f"site {table} 7 --name Lab"), r"7 +Lab +-33.9 +151.2 +indoor +2024-06-01.01:00")
            hours = f"SELECT site_name, latitude, site_status FROM {table}_hourly ORDER BY utc"
            self.assertEqual(self.rows_of(hours), [("Jo's", own, "outdoor"), ("Lab", -33.9, "indoor")], table)
            self.assertEqual(self.rows_of(f"SELECT {SITE} FROM {table}_sites"), [("Lab", -33.9, 151.2, "Australia/Sydney", "indoor")])

        self.overlay("site fixed 8 --add --name lab")
        for command, message in [
            ("site fixed LAB --status private", "use one of the IDs 7, 8"),
            ("site fixed Lob --status private", 'no site "Lob"'),
            ("site fixed 7 --status hidden", "retired"),
            ("site fixed 7 --position -122.7,42.1", "latitude comes first"),
            ("site fixed 7 --name x --from soon", "soon"),
            ("site fixed 7 --from 2024-06-01", "--name"),
            ("site fixed 8 --reset --from 2024-06-01", "no such edit"),
            ("site fixed_site_edits", "overlay table declare"),
        ]:
            self.assertIn(message, self.overlay(command, code=2), command)
        self.overlay("site fixed 8 --name 7")
        device = {"Authorization": "Bearer " + self.overlay("token create --team all --role append").split()[0]}
        self.assertIn("reserved for the views", self.refusal("/write", device, 'fixed_site_edits,site_id=7 site_status="outdoor"'))
        self.overlay("table rename fixed renamed")
        self.assertIn("removed 2 edits of site 7", self.overlay("site renamed 7 --reset --from 2024-06-01T01:00"))
        self.assertEqual(self.rows_of(f"SELECT {SITE} FROM renamed_sites"), [("Jo's", 42.3, -122.7, "America/Los_Angeles", "outdoor")])

        self.overlay("sql \"INSERT INTO renamed_site_edits (site_id) SELECT 'x' FROM generate_series(4, 100000)\"")
        self.assertIn("which is the limit", self.overlay("site renamed 7 --name More", code=2))
        self.overlay("sql \"INSERT INTO renamed_site_edits (site_id) VALUES ('x')\"")
        self.assertIn("limit is 100000", self.overlay("sql 'SELECT * FROM renamed_hourly'", code=2))

    def test_only_sites_that_are_outdoor_now_are_published(self):
        now = datetime.now(UTC).replace(microsecond=0)
        statuses = {"open": "", "shy": "outdoor", "typo": "privte", "room": "indoor"}
        lines = [
            f"{(now - timedelta(hours=age, minutes=5)).isoformat()},{site},{5 + age},42.{index},-122.7,{status}"
            for index, (site, status) in enumerate(statuses.items())
            for age in range(3)
        ]
        self.load("homes", ["time,sensor,pm25,lat,lon,status", *lines])
        self.overlay("table declare homes --site sensor --value pm25 --latitude lat --longitude lon --site-status status")
        self.overlay(f"site homes shy --status private --from {(now - timedelta(minutes=1)).isoformat()}")
        self.overlay("publish homes --names")

        def public(query=""):
            with urllib.request.urlopen(f"http://{self.node.state()}/api/v1/public/homes{query}") as response:
                return json.load(response)

        [site] = public()["sites"]
        self.assertEqual(site["name"], "open")
        expected = [("open", "outdoor"), ("room", "indoor"), ("shy", "outdoor"), ("typo", "private")]
        self.assertEqual(self.rows_of("SELECT DISTINCT site_id, site_status FROM homes_hourly ORDER BY 1"), expected)

        # Both responses are cached, and neither outlives the edit.
        history = f"?site={site['id']}"
        self.assertIn("series", public(history))
        self.overlay("site homes open --status private")
        with self.assertRaises(urllib.error.HTTPError) as caught:
            public(history)
        self.assertEqual((caught.exception.code, public()["sites"]), (404, []))

    def test_a_reading_from_the_future_publishes_no_site(self):
        now = datetime.now(UTC).replace(microsecond=0)
        # The statuses by their age in hours.
        statuses = {
            "open": {3: "indoor", 2: "outdoor", 0: "outdoor"},
            "edited": {0: "outdoor"},
            "moved": {2: "outdoor", 0: "indoor"},
            "once": {2: "private", 0: ""},
            "long_ago": {300: "private", 0: ""},
        }
        lines = [
            f"{(now - timedelta(hours=age)).isoformat()},{site},10,42.1,-122.7,{status}"
            for site, stated in statuses.items()
            for age, status in (stated | {-9000: "outdoor"}).items()
        ]
        self.load("ahead", ["time,sensor,pm25,lat,lon,site_status", *lines])
        self.overlay("table declare ahead --site sensor --value pm25 --latitude lat --longitude lon")
        self.overlay("site ahead edited --status private")
        self.overlay("publish ahead --names")
        with urllib.request.urlopen(f"http://{self.node.state()}/api/v1/public/ahead") as response:
            self.assertEqual([site["name"] for site in json.load(response)["sites"]], ["open"])

    def test_an_hour_with_any_indoor_reading_is_not_published(self):
        now = datetime.now(UTC).replace(microsecond=0)
        hour = now.replace(minute=0, second=0) - timedelta(hours=5)
        indoors = {
            "brief": (hour + timedelta(minutes=20), hour + timedelta(minutes=40)),
            "edited": (hour + timedelta(minutes=20), hour + timedelta(minutes=100)),
            "fresh": (hour - timedelta(days=1), now - timedelta(minutes=12)),
        }
        lines = ["time,sensor,pm25,lat,lon,site_status"]
        for site, (start, end) in indoors.items():
            for time in (now - timedelta(minutes=age) for age in range(0, 360, 5)):
                is_indoor = start <= time < end
                status = "indoor" if is_indoor and site != "edited" else "outdoor"
                lines.append(f"{time.isoformat()},{site},{300 if is_indoor else 10},42.1,-122.7,{status}")
        self.load("carried", lines)
        self.overlay("table declare carried --site sensor --value pm25 --latitude lat --longitude lon")
        for status, start in zip(["indoor", "outdoor"], indoors["edited"]):
            self.overlay(f"site carried edited --status {status} --from {start.isoformat()}")

        def public(path=""):
            with urllib.request.urlopen(f"http://{self.node.state()}/api/v1/public/carried{path}") as response:
                return response.read().decode()

        # The NowCast includes the earlier hours, and the European index only the newest.
        for index in "us", "eu":
            self.overlay(f"publish carried --names --index {index}")
            sites = {site["name"]: (site["status"], site["value"]) for site in json.loads(public())["sites"]}
            self.assertEqual(sites, {"brief": ("ok", 10), "edited": ("ok", 10), "fresh": ("too few hours", None)}, index)
        rows = csv.DictReader(public("/hourly.csv").splitlines())
        self.assertEqual({(row["name"], row["value"]) for row in rows}, {("brief", "10"), ("edited", "10")})

    def test_nothing_is_published_while_a_status_is_unavailable(self):
        node = Node()
        (node.dir / "air.csv").write_text(f"time,sensor,pm25\n{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ},home,5\n")
        (node.dir / "places.csv").write_text(f"sensor,time,lat,lon,status\nhome,{at(0)},42.1,-122.7,\nhome,{at(48)},,,private\n")
        with node:
            node.run("import", "air.csv")
            node.run(*"import places.csv --granularity day".split())
            node.run(*"table declare air --site sensor --value pm25 --sites places --site-status status".split())
            node.run("publish", "air")
        # The node may still have the upload, from which it would repair the replica.
        for copy in node.dir.glob(".overlay/nodes/*/*/20240603-*/**/*.parquet"):
            copy.write_bytes(b"lost")
        with node, self.assertRaises(urllib.error.HTTPError) as caught:
            urllib.request.urlopen(f"http://{node.state()}/api/v1/public/air")
        self.assertEqual(caught.exception.code, 503)
