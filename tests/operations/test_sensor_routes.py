"""Tests the routes behind the console's page of a sensor, with tokens and on a node that is not the Leader."""

import contextlib
import json
import statistics

import pytest
from launcher import wait_until

from .support import Cluster

pytestmark = pytest.mark.step("operations")

START_S = 1717200000
HOURS = 9 * 24
# The site, its latitude, and the amount by which it reads more than the school. The last is 100 km away.
SITES = [("school", 38.55, 0), ("park", 38.56, 1), ("mill", 38.57, 4), ("home", 38.54, 20), ("hill", 39.45, 30)]


def level(hour):
    return 10 + hour % 7


@pytest.fixture(scope="module")
def cluster():
    """Starts a network whose school has a dead channel A. The home is private."""
    with contextlib.ExitStack() as stack:
        cluster = Cluster(stack.callback, tls=True)
        cluster.admin = cluster.token("owner", "admin")
        lines = []
        for site, north, more in SITES:
            for hour in range(HOURS):
                b = level(hour) + more
                fields = f"lat={north},lon=-121.7,pm25_a={b if more else 0},pm25_b={b}"
                lines.append(f"air,sensor={site} {fields} {START_S + hour * 3600}")
        lines.append(f"gas,sensor=roof no2=5 {START_S}")
        assert cluster.http(cluster.state("A"), "/write?precision=s", cluster.admin, "\n".join(lines))[0] == 204
        columns = "--site=sensor --latitude=lat --longitude=lon --interval=1h --value=pm25_a --value=pm25_b"
        cluster.run("table", "declare", "air", *columns.split(), "--channels=pm25_a,pm25_b")
        cluster.run("site", "air", "home", "--status=private")
        wait_until(lambda: "private" in json.dumps(call(cluster, "sites/air", cluster.admin)))
        yield cluster


def call(cluster, path, token, body=None):
    status, text = cluster.http(cluster.state("C"), f"/api/v1/{path}", token, body and json.dumps(body))
    return json.loads(text) if status == 200 else status


def test_a_week_is_compared_with_the_outdoor_sites_nearby(cluster):
    week = call(cluster, "week/air?site_id=school&parameter=pm25", cluster.admin)
    expected = [(START_S + hour * 3600, level(hour) + 2.5) for hour in range(HOURS - 7 * 24, HOURS)]
    assert [(hour["utc_s"], hour["neighbours"]) for hour in week["hours"]] == expected
    mean = statistics.mean(map(level, range(HOURS - 24, HOURS)))
    assert week["channels"] == pytest.approx({"a": 0, "b": mean, "neighbours": mean + 2.5, "recommended": "B"})
    assert week["days_max"] is None
    assert call(cluster, "week/air?site_id=nowhere&parameter=pm25", cluster.admin) == 400


def test_a_reader_of_the_table_learns_its_time_zone_and_that_it_is_an_archive(cluster):
    reader = cluster.token("reader", "read")
    assert call(cluster, "time-zone/air", reader) == "America/Los_Angeles"
    assert call(cluster, "sensor-health/air", reader) == {"problems": [], "is_archive": True}
    stranger = cluster.token("stranger", "read", "green", "--table", "gas")
    for route in "time-zone", "sensor-health", "week":
        assert [call(cluster, f"{route}/air", token) for token in (None, stranger)] == [401, 403]


def test_only_an_administrator_changes_the_jobs_and_no_key_is_shown(cluster):
    monitors = {"add_monitors": {"openaq_key": "hidden", "base_url": "http://127.0.0.1:1"}}
    for body in None, monitors:
        assert call(cluster, "jobs/air", cluster.token(f"tender_{bool(body)}".lower(), "caretaker"), body) == 403
    call(cluster, "jobs/air", cluster.admin, monitors)
    jobs = call(cluster, "jobs/air", cluster.admin, {"calibrate": {"parameter": "pm25"}})
    assert [(job["name"], job["task"]) for job in jobs] == [
        ("calibrate_air_pm25", "calibrate air"),
        ("monitors_air_openaq", "import OpenAQ into air"),
    ]
    assert "hidden" not in json.dumps(jobs)
    for job in jobs:
        call(cluster, "jobs/air", cluster.admin, {"remove": {"name": job["name"]}})
    assert call(cluster, "jobs/air", cluster.admin) == []


def test_a_gas_is_declared_only_with_a_unit_that_it_can_have(cluster):
    assert cluster.http(cluster.state("C"), "/api/v1/declare/gas", cluster.admin, "{}")[0] == 400
    for units in {"no2": "F"}, {"no2": "PPB", "o3": "PPB"}:
        assert call(cluster, "declare/gas", cluster.admin, units) == 400
    assert "no2=NO2:PPB" in call(cluster, "declare/gas", cluster.admin, {"no2": "ppb"})["command"]
