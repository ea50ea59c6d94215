"""Networks of several tables: the guide's example, changes of membership, tokens and the routing of imports."""

import json
import math
import re
import shlex
import time
import urllib.request

import pytest
from launcher import PROJECT, Cluster, generate_dataset, linked_config, wait_until

pytestmark = pytest.mark.step("air-quality")

HOUR = int(time.time()) // 3600 * 3600
AIRNOW = "AQSID,SiteName,Status,Latitude,Longitude,GMTOffset,ValidDate,ValidTime," + ",".join(
    f"{name},{name}_Unit" for name in ["PM25", "PM10", "OZONE", "NO2", "SO2", "CO"]
)


@pytest.fixture
def secure_cluster():
    cluster = Cluster(linked_config("A", tls=True))
    cluster.run("tls", "init")
    with cluster:
        yield cluster


def stamp(age, form="%Y-%m-%dT%H:%M:%SZ"):
    return time.strftime(form, time.gmtime(HOUR - 3600 * age))


def air(age):
    return round(15 + 8 * math.sin(age / 5), 1)


def download(ages):
    header = "time_stamp,sensor_index,humidity,pm2.5_atm_a,pm2.5_atm_b\n"
    return header + "".join(f"{stamp(age)},1234,{40 + age % 7},{air(age)},{air(age)}\n" for age in ages)


def rows(cluster, sql, **variables):
    return cluster.run("sql", sql, "-q", "--format", "csv", **variables).splitlines()[1:]


def sites(cluster, table, **variables):
    return rows(cluster, f"SELECT DISTINCT site_id, status = 'flagged' AS is_flagged FROM {table}_checked ORDER BY 1", **variables)


def token(cluster, name, *options):
    return re.search("ovl_[0-9a-f]+", cluster.run("token", "create", "--name", name, "--team", "green", *options))[0]


def request(cluster, path, body=None, key=None):
    headers = {"overlay-key": key} if key else {}
    with urllib.request.urlopen(urllib.request.Request(f"http://{cluster.state()}{path}", body and body.encode(), headers), timeout=60) as response:
        return json.load(response) if path.startswith("/api") else None


def declare(cluster, table, site, age=0):
    (cluster.dir / "rows.csv").write_text("time,sensor,pm25\n" + "".join(f"{stamp(age + hour)},{site},{air(hour)}\n" for hour in range(3)))
    cluster.run("import", "rows.csv", "--table", table)
    cluster.run("table", "declare", table, "--site", "sensor", "--value", "pm25")


def test_guide_combines_live_readings_history_and_monitors(cluster):
    secret = re.search("ovl_[0-9a-f]+", cluster.run("device", "add", "purpleair", "library"))[0]
    for age in range(11, -1, -1):
        values = {"lat": 42.19, "lon": -122.71, "current_humidity": 40 + age % 7, "pm2_5_atm": air(age), "pm2_5_atm_b": air(age)}
        request(cluster, f"/device/{secret}", json.dumps({"DateTime": stamp(age, "%Y/%m/%dT%H:%M:%Sz"), **values}))
    # Four hours are in both tables.
    (cluster.dir / "library.csv").write_text(download(range(8, 72)))
    monitors = [
        f"{site},Active,{north},-122.71,-8,{stamp(age, '%m/%d/%Y,%H:%M')},{air(age) / 2},UG/M3{',' * 10}\n"
        for site, north in [("410290001,Agency", 42.2), ("530330001,Far", 47.6)]
        for age in range(72)
    ]
    (cluster.dir / "HourlyAQObs_1.dat").write_text(AIRNOW + "\n" + "".join(monitors))
    cluster.run("publish", "air", "--names")
    assert [site["name"] for site in request(cluster, "/api/v1/public/air")["sites"]] == ["library"]

    section = (PROJECT / "docs/network.md").read_text().split("## Add history and monitors")[1].split("\n## ")[0]
    *_, calibration = [cluster.run(*shlex.split(command)) for command in re.findall(r"^\$ overlay (.*)", section, re.M)]
    assert "410290001" in calibration

    page = request(cluster, "/api/v1/public/air")["sites"]
    assert sorted((site["name"], site["status"]) for site in page) == [("Agency", "ok"), ("library", "ok")]
    [library] = [site["id"] for site in page if site["name"] == "library"]
    [series] = request(cluster, f"/api/v1/public/air?site={library}")["series"]
    assert [point[0] // 1000 for point in series["points"]][:71] == [HOUR - 3600 * age for age in range(71, 0, -1)]
    assert rows(cluster, "SELECT DISTINCT time_zone FROM air_daily") == ["America/Los_Angeles"]
    days = rows(cluster, "SELECT complete FROM air_daily WHERE site_id = 'library' AND parameter = 'PM2.5' ORDER BY day")
    assert set(days[1:-1]) == {"true"}

    cluster.run("report", "air", "--parameter", "pm25", "-o", "report.html")
    report = (cluster.dir / "report.html").read_text(encoding="utf-8")
    assert report.count("<td>library") == report.count("<td>Agency") > 0


def test_rules_and_statuses_follow_a_table(cluster):
    declare(cluster, "air", "park", age=48)
    declare(cluster, "homes", "home")
    cluster.run("flag", "homes", "--site", "home", "--reason", "dust")
    cluster.run("site", "homes", "home", "--status", "private")
    assert sites(cluster, "air") == ["park,false"]
    cluster.run("network", "air", "--add", "homes", message="air, homes")
    assert sites(cluster, "air") == ["home,true", "park,false"]
    assert rows(cluster, "SELECT site_id FROM air_site_states WHERE listing = 'withdrawn'") == ["home"]
    assert [table["network"]["added"] for table in json.loads(cluster.run("table", "list", "--format", "json"))] == [["homes"]] * 2
    for refused in "publish homes", "table remove air", "table declare homes --remove":
        cluster.run(*refused.split(), code=2, message="is in the network air")

    cluster.run("table", "rename", "air", "town")
    cluster.run("backup", "backups")
    cluster.run("network", "town", "--remove", "homes")
    assert (sites(cluster, "town"), sites(cluster, "homes")) == (["park,false"], ["home,true"])
    assert rows(cluster, "SELECT site_status FROM homes_site_states") == ["private"]
    with Cluster() as other:
        other.run("restore", cluster.dir / "backups")
        assert sites(other, "town") == ["home,true", "park,false"]
        other.run("table", "remove", "homes")
        assert sites(other, "town") == ["park,false"]


def test_joining_keeps_the_limit_and_the_reach_of_rules(cluster):
    declare(cluster, "air", "park")
    declare(cluster, "homes", "home")
    cluster.run("flag", "air", "--site", "park", "--reason", "dust")
    cluster.run("flag", "homes", "--site", "home", "--reason", "dust")
    # Release 0.2.0 created the table without this column.
    cluster.run("sql", "ALTER TABLE air_flags DROP COLUMN action")
    cluster.run("sql", "INSERT INTO air_flags (site_id) SELECT n::text FROM generate_series(2, 10000) AS numbers (n)")
    cluster.run("network", "air", "--add", "homes", code=2, message="10001 rows")
    cluster.run("sql", "DELETE FROM air_flags WHERE site_id = '2'")
    columns = "site_id text, parameter text, from_utc timestamptz, to_utc timestamptz, model text, intercept float8, slope float8"
    cluster.run("sql", f"CREATE TABLE homes_calibrations ({columns})")
    cluster.run("sql", "INSERT INTO homes_calibrations VALUES (NULL, 'PM2.5', '2020-01-01', '2100-01-01', 'linear', 0, 2)")
    cluster.run("network", "air", "--add", "homes", code=2, message="rows for all sites")
    cluster.run("sql", "UPDATE homes_calibrations SET site_id = 'home'")
    cluster.run("network", "air", "--add", "homes")
    assert rows(cluster, "SELECT site_id FROM air_calibrations") == ["home"]


def test_tokens_gain_no_table(secure_cluster):
    cluster = secure_cluster
    declare(cluster, "air", "park")
    declare(cluster, "homes", "home")
    of_air, of_homes = (token(cluster, table, "--role", "write", "--table", table) for table in ["air", "homes"])
    cluster.run("network", "air", "--add", "homes", code=2, message="may not", OVERLAY_TOKEN=of_air)
    cluster.run("publish", "air")
    cluster.run("network", "air", "--add", "homes", code=2, message="is published", OVERLAY_TOKEN=token(cluster, "writer", "--role", "write"))
    cluster.run("network", "air", "--add", "homes")
    cluster.run("flag", "homes", "--site", "home", "--reason", "dust")
    cluster.run("site", "air", "park", "--name", "Secret")
    assert sites(cluster, "air", OVERLAY_TOKEN=of_air) == ["home,true", "park,false"]
    assert sites(cluster, "homes", OVERLAY_TOKEN=of_homes) == ["home,true"]
    for view in "site_states", "site_details":
        assert "park" not in rows(cluster, f"SELECT site_id FROM homes_{view}", OVERLAY_TOKEN=of_homes)
    assert "park" not in cluster.call("sql", "EXPLAIN SELECT * FROM homes_site_states", variables={"OVERLAY_TOKEN": of_homes}).stdout
    for secret, table in (of_air, "homes"), (of_homes, "air"), (of_homes, "air_checked"), (of_homes, "air_flags"):
        cluster.run("sql", f"SELECT * FROM {table}", code=2, OVERLAY_TOKEN=secret)


def test_imports_find_their_table(cluster):
    declare(cluster, "air", "park", age=48)
    key = (cluster.dir / ".overlay/cluster.key").read_text().strip()
    assert request(cluster, "/api/v1/tables/air", download(range(3)), key)["table"] == "air_history"
    assert sites(cluster, "air") == ["1234,false", "park,false"]
    # One fresh table keeps the network fresh.
    cluster.run("alert", "add", "any", "--sql", "SELECT DISTINCT site_id FROM air_hourly", "--stale-after", "3h")
    wait_until(lambda: re.search(r"^any +firing\b", cluster.run("alert", "list"), re.M))
    generate_dataset(cluster.dir / "agency", 1, 2)
    cluster.run("import", "agency", "--table", "air", message="air_airnow")

    (cluster.dir / "download.csv").write_text(download(range(3)))
    cluster.run("network", "air", "--remove", "air_history", message="air, air_airnow")
    cluster.run("import", "download.csv", "--table", "air", code=2, message="exists outside the network")

    # A table that has the columns of such files keeps them.
    cluster.run("import", "download.csv", "--table", "own", "--key", "sensor_index")
    cluster.run("table", "declare", "own", "--site", "sensor_index", "--value", "humidity")
    cluster.run("import", "download.csv", "--table", "own", message="own is already up to date")


def test_only_monitors_of_openaq_are_references(cluster):
    lines = [f"{site},Park,pm25,9,µg/m³,{stamp(1)},5.6,-0.2,{word}\n" for site, word in enumerate(["true", "false", ""])]
    header = "location_id,location_name,parameter,value,unit,datetimeUtc,latitude,longitude,isMonitor\n"
    (cluster.dir / "air.csv").write_text(header + "".join(lines), encoding="utf-8")
    cluster.run("import", "air.csv")
    assert rows(cluster, "SELECT is_agency FROM air_checked ORDER BY site_id") == ["true", "false", "false"]
    cluster.run("sql", "UPDATE air SET source = 'openaq-explorer'")
    cluster.run("import", "air.csv", message="3 unchanged")
