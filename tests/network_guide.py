"""Checks the result of docs/network.md. `.ci/docs.py` runs it after the page's commands, in their directory."""

import json
import re
import shlex
import shutil
import ssl
import subprocess
import tempfile
import time
import urllib.request
from collections import Counter
from datetime import timedelta
from pathlib import Path

import overlay_client
from launcher import PROJECT, wait_until

ADDRESS = "127.0.0.1:60051"
CA_FILE = ".overlay/tls/ca.crt"
WORKING = {"library", "park", "clinic", "station", "market"}


def get_anonymously(path):
    with urllib.request.urlopen(f"https://{ADDRESS}{path}", context=ssl.create_default_context(cafile=CA_FILE), timeout=30) as response:
        return response.read().decode()


def run(*words):
    return subprocess.run(["overlay", *words], check=True, stdout=subprocess.PIPE, text=True).stdout


def select(statement):
    """Runs a statement through the client of the installed wheel."""
    with overlay_client.connect(f"tls://{ADDRESS}", token=Path("admin.token").read_text().strip(), ca_file=CA_FILE) as overlay:
        return overlay.sql(statement).to_arrow().to_pylist()


guide = (PROJECT / "docs/network.md").read_text()
commands = "".join(re.findall(r"^ *```sh\n(.*?)^ *```", guide, re.S | re.M)).splitlines()
assert len(commands) <= 8 and not any(re.search("[;&|<(`]", command) for command in commands), commands

# Each sensor has written its own site, with its own token. The farm lacks the last 13 of the 97 readings.
urls = dict(re.findall(r"^== (\w+)$.*?(http://\S+)", Path("devices.txt").read_text(), re.S | re.M))
assert urls.keys() == WORKING | {"school", "farm", "gym"} and len(set(urls.values())) == len(urls), urls.keys()
readings = select("SELECT sensor, time, pm25_atm_a, pm25_atm_b, latitude, longitude FROM air ORDER BY time")
assert Counter(row["sensor"] for row in readings) == dict.fromkeys(urls, 97) | {"farm": 84}
last = {row["sensor"]: row for row in readings}
assert time.time() - last["school"]["time"].timestamp() < 3600 and last["school"]["pm25_atm_b"] >= 3000, last

# The console's map shows this view. The school has the value of its working channel, and the list of problems names it.
assert "/assets/" in get_anonymously("/")
mapped = {row["site_id"]: row for row in select("SELECT * FROM air_current WHERE parameter = 'PM2.5'")}
assert {name for name, row in mapped.items() if row["value"] is not None} == WORKING | {"gym", "school"}, mapped
assert mapped["school"]["status"] == "one channel" and mapped["school"]["value"] < 2 * mapped["library"]["value"], mapped
for name in WORKING:
    assert (mapped[name]["latitude"], mapped[name]["calibration"]) == (last[name]["latitude"], "epa"), mapped
problems = {row["site_id"]: row["problem"] for row in select("SELECT site_id, problem FROM air_health")}
assert problems == {"school": "channels disagree", "farm": "silent"}, problems

# The smoke has been steady for a day. The cleanest sensor may still have been leaving the reassuring categories at its start.
for hours_ago in range(24):
    present = select(f"SELECT * FROM air_current(at => '{last['library']['time'] - timedelta(hours=hours_ago, seconds=-1)}')")
    working = [row for row in present if row["site_id"] != "farm"]
    reassuring = {row["site_id"] for row in working if row["parameter"] == "PM2.5" and row["aqi"] <= 100} - {"gym"}
    assert len(working) == 14 and (hours_ago >= 20 or not reassuring), (hours_ago, working)
    assert [row for row in working if row["warning"] and row["site_id"] not in reassuring] == [], hours_ago

# The alert omits the indoor sensor. It keeps the farm, which fell silent in the smoke.
wait_until(lambda: re.search(r"^smoke +firing\b", run("alert", "list"), re.M), interval=0.2)
[alert] = json.loads(run("alert", "list", "--json"))
assert {instance["labels"]["site_id"] for instance in alert["instances"]} == WORKING | {"school", "farm"}, alert

assert "/assets/" in get_anonymously("/public/air")
page = json.loads(get_anonymously("/api/v1/public/air"))
assert (page["title"], page["text"], page["is_complete"]) == ("Air in our town", "Volunteers run these sensors.", True), page
published = {site["name"]: site for site in page["sites"]}
assert {name: site["status"] for name, site in published.items()} == dict.fromkeys(WORKING, "ok") | {"school": "one channel", "farm": "silent"}, page
assert {name for name, site in published.items() if site["aqi"] is not None} == WORKING | {"school"}, page
assert page["summary"]["sensors"] == len(WORKING) + 1 and page["summary"]["aqi"] > 100, page
assert [name for name, it in (published | {"town": page["summary"]}).items() if it["warning"]] in ([], ["farm"]), page
for name, site in published.items():
    assert (site["latitude"], site["longitude"]) != (last[name]["latitude"], last[name]["longitude"]), site
# The history continues after the channel failed.
history = json.loads(get_anonymously(f"/api/v1/public/air?site={published['school']['id']}"))["series"]
newest_s = max(point[0] for series in history for point in series["points"]) / 1000
assert (last["school"]["time"].timestamp() - newest_s) / 3600 < 2, history

# The report is that of the first month with a complete day. The town's standard time is 8 hours behind UTC.
hours = Counter(f"{row['time'] - timedelta(hours=8):%Y-%m-%d}" for row in readings if row["sensor"] == "library")
html = Path("report.html").read_text(encoding="utf-8")
calendar = dict(re.findall(r'<time datetime="([-\d]+)">\d+</time><strong>(.*?)</strong>', html))
days = {day for day in hours if day[:7] == min(calendar)[:7]}
assert min(calendar) <= min(day for day in hours if hours[day] == 24)
rated = {day: float(value) for day, value in calendar.items() if value != "–"}
assert rated and days <= calendar.keys() and {day for day in days if hours[day] == 24} <= rated.keys() <= days, (hours, calendar)
assert {name for name in urls if f">{name}<" in html} == WORKING | {"school", "farm"}

# Each device also has a row in the table of sites.
assert f"intact: 2 tables, {len(readings) + len(urls):,} rows" in run("restore", "backups", "--dry-run")

# The optional commands in the text flag the school's failed channel, rename the park and hide the clinic.
for command in re.findall(r"`overlay ((?:flag|site) [^`]+)`", guide):
    run(*shlex.split(command))
statuses = {site["name"]: site["status"] for site in json.loads(get_anonymously("/api/v1/public/air"))["sites"]}
assert statuses == dict.fromkeys(["library", "Central Park", "station", "market", "school"], "ok") | {"farm": "silent"}, statuses


def write(url, token, line, **options):
    request = urllib.request.Request(f"{url}/write", line.encode(), {"Authorization": f"Token {token}"})
    with urllib.request.urlopen(request, timeout=30, **options) as response:
        assert response.status == 204


# The disk fails. A device keeps its token, its ports and the authority that it trusts.
old_token, pinned = Path("device.token").read_text().strip(), ssl.create_default_context(cafile=CA_FILE)
recovery = guide.partition("## If the disk fails")[2]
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
    urllib.request.urlopen(urls["park"], b'{"pm2_5_atm": 7, "pm2_5_atm_b": 8}', timeout=30).close()
    for command in certificates:
        subprocess.run(command, check=True)
write(f"https://{ADDRESS}", old_token, "air,sensor=pinned pm25=14.5", context=pinned)
assert int(run("sql", "SELECT count(*) FROM air").split()[-1]) == len(readings) + 4
assert re.search(r"^smoke\b", run("alert", "list"), re.M)
assert json.loads(get_anonymously("/api/v1/public/air"))["title"] == "Air in our town"
