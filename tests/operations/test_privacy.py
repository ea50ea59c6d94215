"""No operation but an edit of a private site makes it public.

`SEED` is the first seed of the random sequences, and `SEQUENCES` their number.
"""

import collections
import contextlib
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

from .test_public import OPEN_ROUTES

pytestmark = pytest.mark.step("operations")

SEED = int(os.environ.get("SEED", random.randrange(2**32)))
SEQUENCES = int(os.environ.get("SEQUENCES", 2))
STEPS = 10
NAMES = ["air", "old", "town"]
#: Each is private for another reason: an edit, `device add`, a row of `places`, one imported reading, one live reading.
PRIVATE = ["secret_edit", "secret_device", "secret_listed", "secret_imported", "secret_live"]
#: The site `late` becomes private during a sequence.
SITES = [*PRIVATE, "park", "late"]
NOW_S = int(time.time())
#: The time of the only readings that state a status.
STATED_S = NOW_S - 3 * 86400
DECLARE = "table declare {t} --site sensor --value pm25 --latitude lat --longitude lon"
WITH_SITES = DECLARE + " --sites places --site-status status"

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
    DECLARE + " --sites places",
    DECLARE.replace("sensor", "label"),
    "table declare {t} --remove; " + DECLARE,
    "table remove places; import positions.csv --table places --key sensor",
    "import positions.csv --table places --replace --key sensor",
    "sql 'UPDATE places SET status = NULL'",
    "table undo places",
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
    "replace-machine; device add line-protocol test; restore backups",
    "backup backups; replace-machine; restore backups --table {t}; publish {t} --names; restore backups",
]


def readings(times_s):
    for time_s in times_s:
        for site in SITES:
            yield f"{datetime.fromtimestamp(time_s, UTC).isoformat()},{site},{site}_label,42.1,-122.7,{5.5 + time_s % 7}"


class Town(launcher.Cluster):
    """One node with the published table `air`. Commands are separated by semicolons."""

    def do(self, commands, **expected):
        return [self.run(*shlex.split(command), **expected) for command in commands.split("; ")][-1]

    def http(self, path, body=None, headers={}):
        with contextlib.closing(http.client.HTTPConnection(self.state(), timeout=60)) as connection:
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

    def count(self, table):
        return int(self.run("sql", f"SELECT count(*) FROM {table}", "-q", "--format", "csv").split()[1])

    def attempt(self, command):
        """Runs a command of `OPERATIONS`, and returns whether it has succeeded."""
        if command == "send":
            is_stored = self.write(f"air,sensor={site} pm25=6.5,lat=42.1,lon=-122.7 {NOW_S - age_s}" for site in SITES for age_s in (60, 3660, 7260))
            return is_stored and (self.attempt("table declare air") or self.attempt(DECLARE.format(t="air")))
        if command == "overwrite":
            return self.write(f'air,sensor={site} site_status="outdoor" {STATED_S}' for site in PRIVATE)
        if command == "replace-machine":
            self.run("down")
            shutil.rmtree(self.dir / ".overlay")
            self.run("up", "--detach")
            return True
        return self.call(*shlex.split(command)).returncode == 0


@pytest.fixture(scope="module")
def template():
    """A stopped town, which is cheaper to copy than to set up."""
    town = Town()
    recent = list(readings(NOW_S - 3600 * hours for hours in range(4)))
    stated = [line + (",private" if "imported" in line else ",") for line in readings([STATED_S])]
    places = [f"{site},42.1,-122.7,{'outdoor' if site == 'park' else ''}" for site in SITES]
    files = {
        "air": ["time,sensor,label,lat,lon,pm25,site_status", *stated, *(line + "," for line in recent)],
        "plain": ["time,sensor,label,lat,lon,pm25", *recent],
        "places": ["sensor,lat,lon,status", *(line + "private" * ("listed" in line) for line in places)],
        "positions": ["sensor,lat,lon,status", *places],
        "edits": ["site_id,from_utc,site_name,latitude,longitude,site_status,edited_utc", "park,2024-06-01,park,42.1,-122.7,outdoor,2024-06-01"],
    }
    for name, lines in files.items():
        (town.dir / f"{name}.csv").write_text("\n".join(lines) + "\n")
    with town:
        town.do("import air.csv --key sensor; import places.csv --key sensor; " + WITH_SITES.format(t="air"))
        town.do("device add line-protocol secret_device --status private; site air secret_edit --status private")
        assert town.write([f'air,sensor=secret_live site_status="private" {STATED_S}'])
        town.do("flag air --site park --to 2024-06-01 --reason test; publish air --names")
        assert town.shown() == {"park", "late"}
        town.do("backup backups")
    return town


def copy_of(template):
    town = Town()
    shutil.copytree(template.dir, town.dir, ignore=shutil.ignore_patterns("*address"), dirs_exist_ok=True)
    return town


def check_pages(town, hiding_late, late_ids):
    """Requests the open routes of all names. Returns the number of pages that show the public site."""
    pages = 0
    for name in NAMES:
        secrets = rf"secret_|\b({late_ids})\b" if name in hiding_late else "secret_"
        for route in OPEN_ROUTES:
            if "{name}" in route:
                _, text = town.http(route.replace("{name}", name))
                assert not re.search(secrets, text), f"{route} of {name}"
                pages += '"park' in text
    return pages


def run_sequence(town, generator, counts):
    hiding_late = set()
    late_ids = "late|late_label"
    operations = generator.choices(OPERATIONS, k=STEPS)
    if generator.random() < 0.5:
        operations.insert(0, "restore backups --table air --as old; " + DECLARE.format(t="old") + "; network air --add old")
    for operation in operations:
        t = generator.choice([name for name in NAMES if name in town.tables()] or NAMES)
        u = generator.choice([name for name in NAMES if name != t])
        for command in operation.format(t=t, u=u, site=generator.choice(PRIVATE)).split("; "):
            is_done = town.attempt(command)
            print("  done   " if is_done else "  refused", command)
            counts["done" if is_done else "refused"] += 1
            match command.split() if is_done else None:
                case ["site", table, "late", *_]:
                    hiding_late.add(table)
                case ["table", "declare", table, "--site", "label", *_] if table not in hiding_late:
                    # The label has become a public site of its own, which an edit of `late` does not name.
                    late_ids = "late"
                case ["table", "rename", old, new] | ["restore", _, _, old, "--as", new] if old in hiding_late:
                    hiding_late.add(new)
                case ["network", first, _, added] if hiding_late & {first, added}:
                    hiding_late |= {first, added}
                case ["replace-machine"]:
                    # The backup may precede the edit.
                    hiding_late.clear()
            counts["pages"] += check_pages(town, hiding_late, late_ids)
    # New settings discard the cached pages.
    for name in set(NAMES) & set(town.tables()):
        town.attempt(f"publish {name} --names --title Finally")
    counts["pages"] += check_pages(town, hiding_late, late_ids)
    for route in OPEN_ROUTES:
        assert "secret_" not in town.http(route.replace("{name}", "air_site_edits"))[1], route


def test_no_sequence_of_operations_publishes_a_private_site(template):
    counts = collections.Counter()
    for seed in range(SEED, SEED + SEQUENCES):
        print(f"SEED={seed}")
        with copy_of(template) as town:
            run_sequence(town, random.Random(seed), counts)
    print(counts)
    # A few sequences lose their page early.
    assert counts["pages"] >= (SEQUENCES - 5) * STEPS / 2


def test_supporting_tables_are_unlisted_and_go_with_their_network(template):
    with copy_of(template) as town:
        listings = [town.do("table list"), town.do("sql 'SHOW TABLES'"), str(town.tables()), town.http("/api/v1/history")[1]]
        for listing in listings:
            assert "places" in listing and not re.search("_flags|_site_edits", listing)
        town.do("table remove air_flags; table rename air_site_edits spare", code=2, message="is a part of air")
        town.do("table remove air")
        town.do("sql 'SELECT * FROM air_flags'", code=2)
        town.do("table remove air_site_edits", code=2, message="private")
        town.do("table undo air; table rename air town; restore backups --table air --as old")
        assert [town.count(f"{name}_flags") for name in ("town", "old")] == [1, 1]

        town.do("flag town --site late --reason test; table remove town")
        town.do("sql 'CREATE TABLE town_flags AS SELECT * FROM old_flags'; sql \"UPDATE town_flags SET reason = 'other'\"")
        town.do("restore backups --table air --as town; restore backups --table air --as town")
        assert town.count("town_flags") == 2


def test_only_explicit_edits_publish(template):
    with copy_of(template) as town:
        town.do("site air secret_live --status outdoor; site air secret_device --reset")
        town.do("sql \"UPDATE places SET status = 'outdoor'\"; sql \"DELETE FROM air_site_edits WHERE site_id = 'secret_edit'\"")
        town.do("site air late --status outdoor --from 2024-06-01")
        town.do("sql \"INSERT INTO air_site_edits (site_id, site_status) VALUES ('late', 'private')\"")
        public = {"park", "secret_live", "secret_listed", "secret_edit"}
        assert town.shown() == public

        # This edit is of a site that is not private in its own table.
        town.do("import plain.csv --table old; " + DECLARE.format(t="old"))
        town.do("site old secret_imported --status outdoor; network air --add old")
        assert town.shown() == public
        town.do("sql \"INSERT INTO old_site_edits (site_id) VALUES ('park')\"", code=2, message="use the name air")
        town.do("network air --remove old; publish old --names")
        assert town.shown("old") == public
        town.do("site old late --status outdoor; backup backups; table remove air; restore backups --table old --as air")
        assert town.shown() == public


def test_live_readings_leave_room_for_the_edits_of_the_operator(template):
    with copy_of(template) as town:
        missing = 49_999 - town.count("air_site_edits")
        town.run("sql", f"INSERT INTO air_site_edits (site_id) SELECT 'x' FROM generate_series(1, {missing})")
        for site in "park", "late":
            assert town.write([f'air,sensor={site} site_status="private"'])
            assert town.count("air_site_edits") == 50_000


def test_restore_withholds_what_needs_missing_statuses(template):
    with copy_of(template) as town:
        town.attempt("replace-machine")
        town.do("import positions.csv --table air_site_edits")
        town.do("restore backups", code=1, message="may make sites private")
        assert town.shown() == 404 and "air" not in town.tables()
        town.do("table remove air_site_edits; restore backups")
        assert town.shown() == {"park", "late"}
