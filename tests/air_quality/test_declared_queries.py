"""The suggested declaration of tables with unusual names, and range queries and lookups on declared tables."""

import io
import json
import re
import shlex
import sys
from urllib.request import Request, urlopen

import pandas as pd
import pytest
from launcher import PROJECT, Cluster

sys.path.insert(0, str(PROJECT / "python/src"))
import overlay_client

pytestmark = pytest.mark.step("air-quality")

POINTS = {"N": 0, "ENE": 67.5, "SW": 225, "NNW": 337.5}
# Three boxes report at different seconds of every sixth hour. Only their positions show that `box` has the sites.
ROWS = pd.DataFrame(
    {
        "no": 3 * step + box,
        "at time": pd.Timestamp("2024-06-01", tz="UTC") + pd.Timedelta(hours=6 * step, seconds=box),
        "box": 10 + box,
        "lat": 50.5 + box,
        "lon": 4.5,
        "pm10_env": step,
        "pm25_env": 4.0 * step + box,
        "pm100_env": 50 + step,
        "wd": list(POINTS)[step % 4],
    }
    for step in range(12)
    for box in range(3)
)


@pytest.fixture(scope="module")
def node():
    with Cluster() as cluster:
        ROWS.to_csv(cluster.dir / "air.csv", index=False)
        output = cluster.call("import", "air.csv").stderr
        [cluster.suggested] = re.findall("overlay (table declare .*)", output)
        cluster.run(*shlex.split(cluster.suggested))
        cluster.run("site", "air", "12", "--name", "Harbour", "--position", "40,-3")
        yield cluster


def frame(node, *words):
    return pd.read_csv(io.StringIO(node.run(*words)))


def test_suggestion_reads_the_names_together_and_the_sites_from_the_rows(node):
    values = "--value pm10_env=PM1:UG/M3 --value pm25_env --value pm100_env --value wd"
    assert node.suggested == f"table declare air --site box {values} --latitude lat --longitude lon"
    directions = frame(node, "sql", "SELECT value FROM air_hourly WHERE parameter = 'WD' AND site_id = '10' ORDER BY utc")
    assert list(directions.value.round(6) % 360) == list(POINTS.values()) * 3
    node.run(*shlex.split(node.run("table", "declare", "air"))[1:])


def test_declaration_does_not_merge_sites(node):
    node.run("table", "declare", "air", "--value", "pm25_env", code=2, message="--site box")
    node.run("sql", "CREATE TABLE boxes AS SELECT * FROM air")
    node.run("sql", """CREATE TABLE unnamed AS SELECT date_trunc('hour', "at time") AS time, lat, lon, pm25_env FROM air""")
    node.run("table", "declare", "unnamed", "--value", "pm25_env", code=2, message="different positions")
    key = (node.dir / ".overlay/cluster.key").read_text().strip()
    request = Request(f"http://{node.state()}/api/v1/declare/boxes?dry_run=true", b"", {"overlay-key": key})
    with urlopen(request) as response:
        assert "--site box " in json.load(response)["command"]


IN_RANGE = ROWS.pm25_env.between(5, 35)
DAY = ROWS["at time"].dt.tz_convert("Asia/Tokyo").dt.day


@pytest.mark.parametrize(
    "options, expected",
    [
        ("pm2.5 5 35", IN_RANGE),
        ("PM10 0 55", ROWS.pm100_env <= 55),
        ("WD 200 300", ROWS.wd == "SW"),
        ("PM2.5 5 inf --from 2024-06-02 --to 2024-06-02 --tz Asia/Tokyo", (DAY == 2) & (ROWS.pm25_env >= 5)),
        ("--from 2024-06-03 --hour 15 --tz Asia/Tokyo", (DAY >= 3) & (ROWS["at time"].dt.hour == 6)),
        ("PM2.5 5 35 --bbox 51,4,53,5", IN_RANGE & (ROWS.box == 11)),
        ("--near 40,-3 --within 5km --site-contains harb", ROWS.box == 12),
    ],
)
def test_range_query_of_a_wide_table(node, options, expected):
    assert sorted(frame(node, "query", *options.split()).no) == list(ROWS.no[expected])


def test_every_client_queries_and_looks_up(node):
    node.run("query", "NO2", code=2, message="declares no NO2")
    with urlopen(f"http://{node.state()}/api/v1/query.csv?parameter=PM2.5&min=5&max=35&columns=no") as response:
        assert sorted(pd.read_csv(response).no) == list(ROWS.no[IN_RANGE])
    by_key = [*ROWS.no[ROWS.box == 12], *ROWS.no[ROWS.box == 10]]
    assert list(frame(node, "get", "--key", "12,10").no) == by_key
    assert len(frame(node, "get", "--prefix", "11")) == 12
    with overlay_client.connect(node.state()) as overlay:
        assert sorted(overlay.query("PM2.5", 5, 35).to_pandas().no) == list(ROWS.no[IN_RANGE])
        assert list(overlay.get_by_key("12", "10").to_pandas().no) == by_key
        assert len(overlay.get_by_prefix("11").to_pandas()) == 12


def test_long_table_of_one_site_with_dates(node):
    lines = [f"2024-06-0{day},{name},{day * factor}\n" for day in (1, 2, 3) for name, factor in [("pm25", 10), ("o3", 11)]]
    (node.dir / "days.csv").write_text("day,pollutant,value\n" + "".join(lines))
    node.run("import", "days.csv")
    node.run(*"table declare days --value value=:UG/M3 --parameter pollutant".split())
    assert list(frame(node, *"query PM2.5 5 25 --from 2024-06-02 --tz America/Denver --table days".split()).value) == [20]
    assert list(frame(node, *"get --key days --table days".split()).value) == [11, 10, 22, 20, 33, 30]
    with overlay_client.connect(node.state()) as overlay:
        assert list(overlay.get_by_key("days", table="days").to_pandas().value) == [11, 10, 22, 20, 33, 30]
    node.run("query", "PM2.5", code=2, message="no default table")
    node.run("table", "declare", "days", "--remove")
