"""Checks the result of docs/network.md. `.ci/docs.py` runs it after the page's commands, in their directory."""

import json
import re
import shutil
import ssl
import subprocess
import tempfile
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
assert all((site["latitude"], site["longitude"]) not in exact for site in page["sites"]), page
# Three simulated sensors are offline for a third of every hour.
assert [site["status"] for site in page["sites"] if site["aqi"] is None] == 3 * ["too few hours"], page
rated = next(site for site in page["sites"] if site["aqi"] is not None)
[series] = json.loads(get_anonymously(f"/api/v1/public/air?site={rated['id']}"))["series"]
# Six hours of readings cover five whole hours of the clock.
assert len(series["points"]) >= 5, series

# No simulated sensor is silent for more than 20 minutes.
wait_until(lambda: re.search(r"silent\b.*\bok\b", run("alert", "list")), interval=0.2)
rows = int(run("sql", "SELECT count(*) FROM air").split()[-1])
assert f"intact: 1 table, {rows:,} rows" in run("restore", "backups", "--dry-run")


def write(url, token, line, **options):
    request = urllib.request.Request(f"{url}/write", line.encode(), {"Authorization": f"Token {token}"})
    with urllib.request.urlopen(request, timeout=30, **options) as response:
        assert response.status == 204


# The disk fails. A device keeps its token, its ports and the authority that it trusts.
old_token, pinned = Path("device.token").read_text().strip(), ssl.create_default_context(cafile=CA_FILE)
recovery = (PROJECT / "docs/network.md").read_text().partition("## If the disk fails")[2]
with tempfile.TemporaryDirectory() as elsewhere:
    for kept, copy in ("backups", "backups"), (".overlay/ca", "keys/ca"), (".overlay/tls", "keys/tls"):
        shutil.copytree(kept, Path(elsewhere, copy))
    run("down")
    for path in list(Path().iterdir()):
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    init, restore, *certificates = (line.replace("/mnt", elsewhere).split() for line in re.findall(r"^\$ (.*)", recovery, re.M))
    subprocess.run(init, check=True)
    write("http://127.0.0.1:8086", Path("device.token").read_text().strip(), "air,sensor=early pm25=12.5")
    report = subprocess.run(restore, stderr=subprocess.PIPE, text=True)
    assert report.returncode == 0 and "restored the append token devices as devices-" in report.stderr, report.stderr
    write("http://127.0.0.1:8086", old_token, "air,sensor=plain pm25=13.5")
    for command in certificates:
        subprocess.run(command, check=True)
write(f"https://{ADDRESS}", old_token, "air,sensor=pinned pm25=14.5", context=pinned)
assert int(run("sql", "SELECT count(*) FROM air").split()[-1]) == rows + 3
assert re.search(r"^silent\b", run("alert", "list"), re.M)
assert json.loads(get_anonymously("/api/v1/public/air"))["title"] == "Air in our town"
