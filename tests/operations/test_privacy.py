"""Only an explicit act puts a site on the public list, and `private` takes it off wherever it is stated.

`SEED` is the first seed of the random sequences, and `SEQUENCES` their number.
"""

import collections
import contextlib
import functools
import http.client
import json
import os
import random
import re
import shlex
import shutil
import time
from datetime import UTC, datetime

import launcher
import pytest

from .machine import fake_clock
from .test_public import OPEN_ROUTES

pytestmark = pytest.mark.step("operations")

SEED = int(os.environ.get("SEED", random.randrange(2**32)))
SEQUENCES = int(os.environ.get("SEQUENCES", 2))
STEPS = 10
NAMES = ["air", "old", "town"]
#: Each is private for another reason: an edit, `device add`, a row of `places`, one imported reading, one live reading.
PRIVATE = ["secret_edit", "secret_device", "secret_listed", "secret_imported", "secret_live"]
#: The site `late` is accepted under the name `air`, and becomes private during a sequence.
SITES = [*PRIVATE, "park", "late"]
#: Monitors by their IDs, of which the second is private.
MONITORS = {"410290001": "Agency", "410290002": "secret_agency"}
AIRNOW = "AQSID,SiteName,Status,Latitude,Longitude,GMTOffset,ValidDate,ValidTime," + ",".join(
    f"{name},{name}_Unit" for name in ["PM25", "PM10", "OZONE", "NO2", "SO2", "CO"]
)
NOW_S = int(time.time())
#: The time of the only readings that state a status.
STATED_S = NOW_S - 3 * 86400
DECLARE = "table declare {t} --site sensor --value pm25 --latitude lat --longitude lon"
WITH_SITES = DECLARE + " --sites places"
#: A pair of nodes, each of which soon accepts changes without the other.
PAIR = launcher.linked_config("AB", replicas=2, membership={"probe_interval_ms": 250, "down_after_ms": 2000})

#: Commands on the table `t`, the other name `u`, and a private `site`. Any may be refused.
OPERATIONS = [
    "table remove {t}_site_edits",
    "table rename {t}_site_edits spare",
    "table rename {u}_site_edits {t}_site_edits",
    "import edits.csv --table {t}_site_edits --replace --time none",
    "sql 'TRUNCATE {t}_site_edits'",
    "sql 'ALTER TABLE {t}_site_edits DROP COLUMN site_status'; sql 'ALTER TABLE {t}_site_edits ADD COLUMN site_status TEXT'",
    "sql 'DROP TABLE {t}_site_edits'; sql 'CREATE OR REPLACE VIEW {t}_site_edits AS SELECT 1 AS site_id'",
    "table undo {t}_site_edits",
    "table remove {t}",
    "table remove {t}; table undo {t}",
    "table remove air; send",
    "table rename {t} {u}",
    "table rename air {u}; send",
    "table undo {t}",
    "table purge {t}",
    "table retain {t} 1d",
    "import plain.csv --table air --replace --key sensor",
    "sql 'DELETE FROM {t} WHERE site_status IS NOT NULL'",
    "sql \"UPDATE {t} SET site_status = 'outdoor'\"",
    "sql 'ALTER TABLE {t} DROP COLUMN site_status'",
    DECLARE,
    WITH_SITES,
    "sql 'ALTER TABLE places RENAME COLUMN status TO remark'; " + WITH_SITES,
    DECLARE.replace("sensor", "label"),
    "table declare {t} --remove; " + DECLARE,
    "table remove places; import positions.csv --table places --key sensor",
    "import positions.csv --table places --replace --key sensor",
    "sql 'UPDATE places SET status = NULL'",
    "table undo places",
    "import late.csv --table places --key sensor",
    "sql \"DELETE FROM {t}_site_edits WHERE site_status = 'private'\"",
    "import '100001 60-Minute Average.csv' --table {t} --constant site_id=secret_history",
    "import HourlyAQObs_1.dat --table {t}",
    "site {t} park --accept; publish {t} --names",
    "clock -7200; site {t} late --status private; clock 0",
    "clock 7200; site {t} late --name late; clock 0",
    "site {t} {site} --reset",
    "site {t} {site} --position 42.3,-122.5 --from 2024-06-01",
    "site {t} late --status private",
    "device remove {site}; device add line-protocol {site} --position 42.3,-122.5",
    "send",
    "overwrite",
    "network {t} --add {u}",
    "network {t} --remove {u}",
    "publish {t} --names",
    "publish {t} --remove",
    "backup backups",
    "restore backups",
    "restore backups --snapshot 1",
    "table remove {t}; restore backups --table {t}",
    "restore backups --table {t} --as {u}",
]
#: These need a single node.
REPLACEMENTS = [
    "replace-machine; device add line-protocol test; restore backups",
    "backup backups; replace-machine; restore backups --table {t}; publish {t} --names; restore backups",
]


def readings(times_s):
    for time_s in times_s:
        for site in SITES:
            yield f"{datetime.fromtimestamp(time_s, UTC).isoformat()},{site},{site}_label,42.1,-122.7,{5.5 + time_s % 7}"


class Town(launcher.Cluster):
    """Has the published table `air`. Commands are separated by semicolons."""

    #: The node that receives HTTP requests.
    node = ""

    def do(self, commands, **expected):
        return [self.run(*shlex.split(command), **expected) for command in commands.split("; ")][-1]

    def http(self, path, body=None, headers={}):
        with contextlib.closing(http.client.HTTPConnection(self.state(self.node), timeout=60)) as connection:
            connection.request("GET" if body is None else "POST", path, body, headers)
            response = connection.getresponse()
            return response.status, response.read().decode(errors="replace")

    def write(self, lines):
        key = {"overlay-key": (self.dir / ".overlay/cluster.key").read_text().strip()}
        return self.http("/write?precision=s", "\n".join(lines), key)[0] == 204

    def shown(self, table="air"):
        status, text = self.http(f"/api/v1/public/{table}")
        return {site["name"] for site in json.loads(text)["sites"]} if status == 200 else status

    def tables(self):
        return [table["name"] for table in json.loads(self.http("/api/v1/tables")[1]) if table["type"] == "table"]

    def listings(self, table="air"):
        rows = self.run("sql", f"SELECT site_id, listing FROM {table}_site_states", "-q", "--format", "csv").split()[1:]
        return dict(row.split(",") for row in rows)

    def count(self, table):
        return int(self.run("sql", f"SELECT count(*) FROM {table}", "-q", "--format", "csv").split()[1])

    def attempt(self, command):
        """Runs a command of `OPERATIONS`, and returns whether it has succeeded."""
        if command == "send":
            is_stored = self.write(f"air,sensor={site} pm25=6.5,lat=42.1,lon=-122.7 {NOW_S - age_s}" for site in [*SITES, "secret_new"] for age_s in (60, 3660, 7260))
            return is_stored and (self.attempt("table declare air") or self.attempt(DECLARE.format(t="air")))
        if command == "overwrite":
            return self.write(f'air,sensor={site} site_status="outdoor" {STATED_S}' for site in PRIVATE)
        if command == "replace-machine":
            self.run("down")
            shutil.rmtree(self.dir / ".overlay")
            self.run("up", "--detach")
            return True
        if command.startswith("clock "):
            self.run("down")
            self.run("up", "--detach", **fake_clock(int(command.split()[1])))
            return True
        return self.call(*shlex.split(command)).returncode == 0

    def run_only(self, node):
        """Lets one node of a pair go on alone, and waits until it accepts changes."""
        self.run("down")
        self.run("up", "--only", node, "--detach")
        self.node = node
        launcher.wait_until(lambda: self.attempt(f"sql 'CREATE TABLE IF NOT EXISTS alone_{node} (v INT)'"), seconds=90)

    def heal(self):
        self.do("up --only A --detach; status --wait 60")
        for self.node in "BA":
            launcher.wait_until(lambda: {"alone_a", "alone_b"} <= set(self.tables()))


def stamp(form, age_h):
    return time.strftime(form, time.gmtime(NOW_S - 3600 * age_h))


@functools.cache
def template(is_pair):
    """Returns a stopped town, which is cheaper to copy than to set up."""
    town = Town(PAIR if is_pair else None)
    town.node = "A" if is_pair else ""
    recent = list(readings(NOW_S - 3600 * hours for hours in range(4)))
    stated = [line + (",private" if "imported" in line else ",") for line in readings([STATED_S])]
    places = [f"{site},42.1,-122.7,{'outdoor' if site == 'park' else ''}" for site in SITES]
    files = {
        "air": ["time,sensor,label,lat,lon,pm25,site_status", *stated, *(line + "," for line in recent)],
        "plain": ["time,sensor,label,lat,lon,pm25", *recent],
        "places": ["sensor,lat,lon,status", *(line + "private" * ("listed" in line) for line in places)],
        "positions": ["sensor,lat,lon,status", *places],
        "late": ["sensor,lat,lon,status", "late,42.1,-122.7,private"],
        "100001 60-Minute Average": [
            "time_stamp,latitude,longitude,humidity,pm2.5_atm_a,pm2.5_atm_b",
            *(f"{stamp('%Y-%m-%dT%H:00:00Z', age)},42.1,-122.7,50,{9 + age},{9.2 + age}" for age in range(9)),
        ],
        "edits": ["site_id,from_utc,site_name,latitude,longitude,site_status,edited_utc", "park,2024-06-01,park,42.1,-122.7,outdoor,2024-06-01"],
    }
    for name, lines in files.items():
        (town.dir / f"{name}.csv").write_text("\n".join(lines) + "\n")
    monitors = [f"{id},{name},Active,42.2,-122.7,-8,{stamp('%m/%d/%Y,%H:00', age)},{7 + age},UG/M3{',' * 10}" for id, name in MONITORS.items() for age in range(9)]
    (town.dir / "HourlyAQObs_1.dat").write_text("\n".join([AIRNOW, *monitors]) + "\n")
    with town:
        town.do("status --wait 30; import air.csv --key sensor; import places.csv --key sensor; " + WITH_SITES.format(t="air"))
        town.do("device add line-protocol secret_device --status private; site air secret_edit --status private")
        town.do("site air 410290002 --add --status private")
        assert town.write([f'air,sensor=secret_live site_status="private" {STATED_S}'])
        town.do("flag air --site park --to 2024-06-01 --reason test")
        town.do("publish air --names", message="these sites will be public")
        assert town.shown() == {"park", "late"}
        town.do("backup backups")
    return town


def new_town(is_pair=False):
    original = template(is_pair)
    town = Town(original.config)
    town.node = original.node
    shutil.copytree(original.dir, town.dir, ignore=shutil.ignore_patterns("*address"), dirs_exist_ok=True)
    return town


class Sequence:
    """Runs random operations, and checks after each that only accepted sites and public monitors are shown."""

    def __init__(self, town, generator, counts):
        self.town, self.generator, self.counts = town, generator, counts
        #: The networks in which `late` has been private.
        self.hiding_late = set()

    def secrets(self, name):
        return "secret_|(park|late)_label" if name == "air" and name not in self.hiding_late else r"secret_|(park|late)_label|\blate\b"

    def check_pages(self):
        for name in NAMES:
            for route in OPEN_ROUTES:
                if "{name}" in route:
                    _, text = self.town.http(route.replace("{name}", name))
                    assert not re.search(self.secrets(name), text), f"{route} of {name}"
                    self.counts["pages"] += '"park"' in text

    def check_reports(self):
        tables = json.loads(self.town.http("/api/v1/tables")[1])
        for name in set(NAMES) & {table["network"]["name"] for table in tables if table.get("network")}:
            if self.town.attempt(f"report {name} --month {stamp('%Y-%m', 8)} -o report.html"):
                page = re.sub(r"(?s)<script.*?</script>", "", (self.town.dir / "report.html").read_text(encoding="utf-8"))
                assert not re.search(self.secrets(name), page), f"the report of {name}"
                self.counts["reports"] += ">park" in page

    def run(self, operations):
        for operation in operations:
            # Under a new name, an import would start another network, whose first publication accepts its sites.
            t = self.generator.choice([name for name in NAMES if name in self.town.tables()] or ["air"])
            u = self.generator.choice([name for name in NAMES if name != t])
            for command in operation.format(t=t, u=u, site=self.generator.choice(PRIVATE)).split("; "):
                is_done = self.town.attempt(command)
                print("  done   " if is_done else "  refused", command)
                self.counts["done" if is_done else "refused"] += 1
                if is_done:
                    self.follow(command)
                self.check_pages()

    def follow(self, command):
        match command.split():
            case ["site", table, "late", "--status", "private"]:
                self.hiding_late.add(table)
            case ["table", "rename", old, new] | ["restore", _, _, old, "--as", new] if old in self.hiding_late:
                self.hiding_late.add(new)
            case ["network", first, _, added] if self.hiding_late & {first, added}:
                self.hiding_late |= {first, added}
            case ["replace-machine"]:
                # The backup may precede the edit.
                self.hiding_late.clear()

    def run_alone(self):
        operations = self.generator.choices(OPERATIONS + REPLACEMENTS, k=STEPS)
        if self.generator.random() < 0.5:
            operations.insert(0, "restore backups --table air --as old; " + DECLARE.format(t="old") + "; network air --add old")
        self.run(operations)

    def run_split(self):
        """Changes each node of a pair without the other, and then both."""
        choices = [operation for operation in OPERATIONS if "clock" not in operation]
        sides = [self.generator.choices(choices, k=STEPS // 3) for _ in "AB"]
        side = self.generator.choice(sides)
        side.insert(self.generator.randrange(len(side)), "site air late --status private")
        has_hidden = False
        for node, operations in zip("AB", sides):
            print(f"  {node} alone")
            self.town.run_only(node)
            self.run(operations)
            has_hidden |= "air" in self.hiding_late
            self.hiding_late.clear()
        self.town.heal()
        self.hiding_late = {"air"} if has_hidden else set()
        self.check_pages()
        self.run(self.generator.choices(choices, k=STEPS // 3))

    def finish(self):
        # New settings discard the cached pages.
        for name in set(NAMES) & set(self.town.tables()):
            self.town.attempt(f"publish {name} --names --title Finally")
        self.check_pages()
        self.check_reports()
        for route in OPEN_ROUTES:
            assert "secret_" not in self.town.http(route.replace("{name}", "air_site_edits"))[1], route


def test_no_sequence_of_operations_shows_an_unlisted_site():
    counts = collections.Counter()
    for seed in range(SEED, SEED + SEQUENCES):
        print(f"SEED={seed}")
        is_split = seed % 4 == 0
        with new_town(is_pair=is_split) as town:
            sequence = Sequence(town, random.Random(seed), counts)
            sequence.run_split() if is_split else sequence.run_alone()
            sequence.finish()
    print(counts)
    # A few sequences lose their page early.
    assert counts["pages"] >= (SEQUENCES - 5) * STEPS / 2 and counts["reports"] >= (SEQUENCES - 5) / 4


def test_supporting_tables_are_unlisted_and_go_with_their_network():
    with new_town() as town:
        listings = [town.do("table list"), town.do("sql 'SHOW TABLES'"), str(town.tables()), town.http("/api/v1/history")[1]]
        for listing in listings:
            assert "places" in listing and not re.search("_flags|_site_edits", listing)
        town.do("table remove air_flags; table rename air_site_edits spare", code=2, message="is a part of air")
        town.do("table remove air")
        town.do("sql 'SELECT * FROM air_flags'", code=2)
        town.do("table undo air; table rename air town; restore backups --table air --as old")
        assert [town.count(f"{name}_flags") for name in ("town", "old")] == [1, 1]

        town.do("flag town --site late --reason test; table remove town")
        town.do("sql 'CREATE TABLE town_flags AS SELECT * FROM old_flags'; sql \"UPDATE town_flags SET reason = 'other'\"")
        town.do("restore backups --table air --as town; restore backups --table air --as town")
        assert town.count("town_flags") == 2


def test_new_sites_wait_until_they_are_accepted_but_an_agency_is_listed():
    with new_town() as town:
        town.do("device add line-protocol shed", message="not public until you run `overlay site air --accept`")
        town.attempt("send")
        town.do("import '100001 60-Minute Average.csv' --table air; import HourlyAQObs_1.dat --table air")
        town.do("publish air --remove")
        town.do("publish air --names", message="--accept`: 100001, secret_new")
        assert town.shown() == {"park", "late", "Agency"}
        town.do(f"report air --month {stamp('%Y-%m', 8)} -o report.html")
        assert not re.search(">100001|secret_|not meant", (town.dir / "report.html").read_text(encoding="utf-8"))
        assert "secret_new" in town.run("sql", "SELECT site_id FROM air_current WHERE raw IS NOT NULL")

        town.do("site air 100001 --accept")
        assert town.shown() == {"park", "late", "Agency", "100001"}
        town.do("site air --accept secret_edit", code=2, message="is private")
        town.do("site air --accept")
        assert [town.listings()[site] for site in ("secret_new", "secret_edit")] == ["listed", "withdrawn"]


def test_report_is_not_for_the_public_until_the_list_is_started():
    with new_town() as town:
        town.do("import plain.csv --table old; " + DECLARE.format(t="old"))
        town.do("site old late --status private; site old late --status outdoor")
        town.do("report old -o report.html", message="not meant for the public")
        town.do("site old park --accept")
        assert "not meant" not in town.call("report", "old", "-o", "report.html").stderr
        assert "secret_" not in (town.dir / "report.html").read_text(encoding="utf-8")


@pytest.mark.parametrize(
    "statement, retraction",
    [
        ("import late.csv --table places --key sensor", "table undo places"),
        ("sql \"INSERT INTO air_site_edits (site_id, site_status) VALUES ('late', 'private')\"", "sql 'TRUNCATE air_site_edits'"),
        ("sql \"UPDATE air SET site_status = 'private' WHERE sensor = 'late'\"", "table undo air"),
    ],
)
def test_only_an_explicit_act_puts_a_site_back(statement, retraction):
    with new_town() as town:
        town.do(f"{statement}; {retraction}; site air --accept")
        assert town.shown() == {"park"}
        town.do("site air late --status outdoor; backup backups")
        assert town.shown() == {"park", "late"}


def test_restore_keeps_a_site_that_was_put_back_and_hides_one_that_has_become_private():
    with new_town() as town:
        town.do("site air secret_edit --status outdoor; backup backups")
        town.attempt("replace-machine")
        town.do("device add line-protocol late --status private")
        town.do("restore backups", message="if one was made private later")
        assert town.shown() == {"park", "secret_edit"}
        town.do("site air park --status private; restore backups --table air --as old; publish old --names")
        assert town.shown("old") == set() and town.listings("old")["park"] == "withdrawn"


def test_another_column_of_sites_must_be_accepted_again():
    with new_town() as town:
        town.do("sql \"UPDATE air SET label = 'park' WHERE sensor = 'secret_edit'\"")
        town.do("table declare air --remove; " + DECLARE.format(t="air").replace("sensor", "label"))
        assert town.shown() == set()


def test_renamed_table_does_not_inherit_acceptances():
    with new_town() as town:
        town.do("import plain.csv --table other; " + DECLARE.format(t="other") + "; table remove air; table rename other air")
        assert town.shown() == set()


def test_live_row_of_a_table_of_sites_withdraws():
    with new_town() as town:
        assert town.write(['spots,sensor=park lat=42.1,lon=-122.7,status="outdoor"', "spots,sensor=late lat=42.1,lon=-122.7"])
        town.do(DECLARE.format(t="air") + " --sites spots")
        assert town.write(['spots,sensor=late status="private"'])
        town.do("sql \"DELETE FROM spots WHERE status = 'private'\"")
        assert town.shown() == {"park"}


def test_old_private_readings_do_not_undo_an_acceptance():
    with new_town() as town:
        town.do("restore backups --table air --as old; network air --add old; site air secret_imported --status outdoor")
        town.do("network air --remove old; network air --add old; backup backups")
        town.attempt("replace-machine")
        town.do("restore backups")
        assert town.shown() == {"park", "late", "secret_imported"}


def test_month_of_a_monitor_omits_a_sensor_that_has_its_id():
    with new_town() as town:
        hours = [f"{stamp('%Y-%m-%dT%H:00:00Z', age)},50,{age % 9},{age % 9}" for age in range(300, 320)]
        (town.dir / "home.csv").write_text("\n".join(["time_stamp,humidity,pm2.5_atm_a,pm2.5_atm_b", *hours, ""]))
        town.do("import HourlyAQObs_1.dat --table air")

        def oldest_h():
            [id] = [site["id"] for site in json.loads(town.http("/api/v1/public/air")[1])["sites"] if site["name"] == "Agency"]
            series = json.loads(town.http(f"/api/v1/public/air?site={id}&period=month")[1])["series"]
            return max(((NOW_S - point[0] / 1000) // 3600 for one in series for point in one["points"]), default=0)

        assert oldest_h() == 8
        town.do("import home.csv --table air --constant site_id=410290001; publish air --title Again")
        assert oldest_h() <= 8


def test_edits_are_ordered_by_their_version():
    with new_town() as town:
        town.do("sql \"INSERT INTO air_site_edits (site_id, site_name, edited_utc) VALUES ('park', 'Ahead', '2100-01-01')\"")
        town.do("site air park --name Zoo")
        assert town.shown() == {"Zoo", "late"}
        town.do("sql \"INSERT INTO air_site_edits (site_id, site_name) VALUES ('park', 'Mill')\"")
        assert town.shown() == {"Mill", "late"}


def test_list_is_bounded():
    with launcher.Cluster() as node:
        node.run("sql", "CREATE TABLE air AS SELECT now() AS time, 's' || n AS sensor, 5.5 AS pm25 FROM generate_series(1, 10000) AS numbers (n)")
        node.run(*"table declare air --site sensor --value pm25".split())
        node.run("site", "air", "--accept", message="accepted 10000 sites")
        node.run("site", "air", "last", "--add", "--name", "Last", "--accept", code=2, message="may have 10000 sites")


def test_restore_withholds_a_page_that_needs_missing_statuses():
    with new_town() as town:
        town.attempt("replace-machine")
        town.do("import positions.csv --table air_site_edits")
        town.do("restore backups", code=1, message="decides about its sites")
        assert town.shown() == 404
        town.do("table remove air_site_edits; restore backups")
        assert town.shown() == {"park", "late"}
