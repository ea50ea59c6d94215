"""Checks the result of docs/network.md. `.ci/docs.py` runs it after the page's commands, in their directory."""

import json
import re
import ssl
import subprocess
import time
import urllib.request
from pathlib import Path

import overlay_client
from launcher import PROJECT, wait_until

ADDRESS = "127.0.0.1:60051"
CA_FILE = ".overlay/tls/ca.crt"
SENSORS = 50


def get_anonymously(path):
    with urllib.request.urlopen(f"https://{ADDRESS}{path}", context=ssl.create_default_context(cafile=CA_FILE), timeout=30) as response:
        return response.read().decode()


def run(*words):
    return subprocess.run(["overlay", *words], check=True, stdout=subprocess.PIPE, text=True).stdout


commands = "".join(re.findall(r"```sh\n(.*?)```", (PROJECT / "docs/network.md").read_text(), re.S)).splitlines()
assert len(commands) <= 8 and not any(re.search("[;&|<>]", command) for command in commands), commands

# The map draws the sites and the hourly view. The client comes from the installed wheel.
with overlay_client.connect(f"tls://{ADDRESS}", token=Path("admin.token").read_text().strip(), ca_file=CA_FILE) as overlay:
    statement = """SELECT site_id, max(latitude) AS latitude, max(longitude) AS longitude, max(utc) AS latest, count(value) AS hours
                   FROM air_sites JOIN (SELECT site_id, utc, value FROM air_hourly) AS hourly USING (site_id) GROUP BY site_id"""
    mapped = overlay.sql(statement).to_arrow().to_pylist()
assert len(mapped) == SENSORS, mapped
assert all(site["latitude"] and site["hours"] >= 6 and time.time() - site["latest"].timestamp() < 7200 for site in mapped), mapped
assert "/assets/" in get_anonymously("/")

assert "/assets/" in get_anonymously("/public/air")
page = json.loads(get_anonymously("/api/v1/public/air"))
assert (page["title"], page["is_complete"], len(page["sites"])) == ("Air in our town", True, SENSORS), page
exact = {(site["latitude"], site["longitude"]) for site in mapped}
assert all(site["aqi"] is not None and (site["latitude"], site["longitude"]) not in exact for site in page["sites"]), page
[series] = json.loads(get_anonymously(f"/api/v1/public/air?site={page['sites'][0]['id']}"))["series"]
assert len(series["points"]) >= 6, series

# No simulated sensor is silent for more than 20 minutes.
wait_until(lambda: re.search(r"silent\b.*\bok\b", run("alert", "list")), interval=0.2)
rows = int(run("sql", "SELECT count(*) FROM air").split()[-1])
assert f"intact: 1 table, {rows:,} rows" in run("restore", "backups", "--dry-run")
