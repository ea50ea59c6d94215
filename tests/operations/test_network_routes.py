"""Tests the routes for flags and sites with tokens, on a node that is not the Leader."""

import contextlib
import json

import pytest
from launcher import wait_until

from .support import Cluster

pytestmark = pytest.mark.step("operations")


@pytest.fixture(scope="module")
def cluster():
    """Starts a network in which the site `park` has two hours in `air` and two in `old`. Only `air` has `home`."""
    with contextlib.ExitStack() as stack:
        cluster = Cluster(stack.callback, tls=True)
        cluster.writer = cluster.token("writer", "write")
        lines = [f"{'old' if hour < 2 else 'air'},sensor=park pm25={hour + 1} {1717200000 + hour * 3600}" for hour in range(4)]
        lines.append("air,sensor=home pm25=9 1717200000")
        assert cluster.http(cluster.state("A"), "/write?precision=s", cluster.writer, "\n".join(lines))[0] == 204
        for table in "air", "old":
            cluster.run("table", "declare", table, "--site", "sensor", "--value", "pm25")
        cluster.run("network", "air", "--add", "old")
        wait_until(lambda: sites(cluster, "old", cluster.writer) == ["home", "park"])
        yield cluster


def call(cluster, path, token, body=None):
    status, text = cluster.http(cluster.state("C"), f"/api/v1/{path}", token, body and json.dumps(body))
    return json.loads(text) if status == 200 else status


def sites(cluster, table, token):
    found = call(cluster, f"sites/{table}", token)
    return [site["site_id"] for site in found] if isinstance(found, list) else found


def test_a_flag_covers_all_tables_and_is_removed_only_by_all_its_values(cluster):
    token = cluster.writer
    assert call(cluster, "add-flag/old", token, {"site_id": "park"})["message"] == "flagged 4 readings of site park; the rule is stored in air_flags"
    wait_until(lambda: call(cluster, "flags/air", token))
    call(cluster, "add-flag/air", token, {"site_id": "park", "parameter": "pm25", "to_utc": "2024-06-01"})
    assert len(call(cluster, "remove-flag/air", token, {"site_id": "park"})) == 1
    [rule] = call(cluster, "flags/old?parameter=PM2.5", token)
    assert rule["to_utc"] == "2024-06-02T00:00:00Z"
    assert call(cluster, "remove-flag/air", token, rule) == [rule]
    assert call(cluster, "add-flag/air", token, {"site_id": "nowhere"}) == 400
    assert call(cluster, "add-flag/air", token, {"site_id": "park", "action": "confrim"}) == 400


def test_an_edit_is_validated_and_names_its_author(cluster):
    for edit in {"position": [0, 0]}, {"position": [91, 0]}, {"status": "secret"}, {"from": "soon"}, {"staus": "private"}:
        assert call(cluster, "edit-site/old", cluster.writer, {"site_id": "home", **edit}) == 400, edit
    assert call(cluster, "edit-site/old", cluster.writer, {"site_id": "home", "status": "private"}) is None
    assert [site["listing"] for site in call(cluster, "sites/air", cluster.writer)] == ["withdrawn", "waiting"]
    assert call(cluster, "accept-sites/air", cluster.writer, ["park"]) == 403
    # Both the creation of the table and the edit are the caller's.
    assert cluster.run("table", "history", "air_site_edits").count("writer") == 2
    # A writer may end the status, but not publish the site.
    assert call(cluster, "edit-site/old", cluster.writer, {"site_id": "home", "status": "outdoor"}) is None
    assert call(cluster, "sites/air", cluster.writer)[0]["listing"] == "withdrawn"


def test_operations_have_the_permissions_of_their_caller(cluster):
    reader = cluster.token("reader", "read", "green", "--table", "air")
    partner = cluster.token("partner", "write", "green", "--table", "old")
    assert [sites(cluster, "air", token) for token in (None, partner, reader)] == [401, 403, ["home", "park"]]
    assert sites(cluster, "old", partner) == ["park"]
    assert call(cluster, "comparison/old?site_id=park&parameter=pm25&reference_table=air", partner) == 400
    for route in "add-flag", "edit-site":
        assert call(cluster, f"{route}/air", reader, {"site_id": "park"}) == 403
        assert call(cluster, f"{route}/old", partner, {"site_id": "park"}) == 403
    # The reader sees the added table only through the views.
    [own] = call(cluster, "series/air", reader, {"part": "parameters"})
    assert [part["table"] for part in own["parts"]] == ["air"]
    readings = call(cluster, "series/air", reader, {"part": "readings", "parameter": own, "site": "park"})
    assert len(readings["hours"]["time_ms"]) == 4
    [whole] = call(cluster, "series/air", cluster.writer, {"part": "parameters"})
    overview = {"part": "overview", "parameter": whole}
    assert len(call(cluster, "series/air", cluster.writer, overview)["sites"]) == 2
    callers = [("air", None), ("air", partner), ("old", partner), ("air", reader)]
    assert [call(cluster, f"series/{table}", token, overview) for table, token in callers] == [401, 403, 400, 400]
    plain = {"part": "overview", "columns": {"name": "sensor", "value": "pm25"}, "parameter": {"name": "pm25"}}
    assert [site["key"] for site in call(cluster, "series/old", partner, plain)["sites"]] == ["park"]
    assert call(cluster, "series/old", reader, plain) == 403


def test_a_token_that_names_a_view_has_the_series_of_only_that(cluster):
    cluster.run("sql", "CREATE VIEW garden AS SELECT * FROM air WHERE sensor = 'park'")
    guest = cluster.token("guest", "read", "green", "--table", "garden")
    request = {"part": "overview", "columns": {"name": "sensor", "value": "pm25"}, "parameter": {"name": "pm25"}}
    wait_until(lambda: isinstance(call(cluster, "series/garden", guest, request), dict))
    assert [site["key"] for site in call(cluster, "series/garden", guest, request)["sites"]] == ["park"]
    assert call(cluster, "series/air", guest, request) == 403
    injected = {**request, "columns": {"name": 'sensor"::text FROM air --', "value": "pm25"}}
    assert call(cluster, "series/garden", guest, injected) == 400


def test_series_rejects_a_parameter_that_the_node_did_not_describe(cluster):
    def status(name="PM2.5", count=1, values=(0,), unit="", site=""):
        parts = [{"table": "air", "unit": "", "values": values, "variants": []}] * count
        request = {"part": "current", "site": site, "parameter": {"name": name, "unit": unit, "parts": parts}}
        result = call(cluster, "series/air", cluster.writer, request)
        return result if isinstance(result, int) else 200

    assert [status(values=values) for values in ([0], [1], [])] == [200, 400, 400]
    assert [status(count=count) for count in (256, 257)] == [200, 400]
    assert [status(name="x" * length) for length in (1024, 1025)] == [200, 400]
    assert [status(site="x" * length) for length in (1024, 1025)] == [200, 400]
    assert [status(name="x", unit="x" * length) for length in (1023, 1024)] == [200, 400]
    assert status(name="unknown", count=0) == 400


def test_a_repair_ends_the_flags_of_a_failed_channel_and_stays_out_of_reports(cluster):
    token = cluster.token("tender", "caretaker")
    lines = [f"twin,sensor=roof pm25_a={5 + hour},pm25_b={300 + hour},pm10_a={9 + hour},pm10_b={400 + hour} {1717200000 + hour * 3600}" for hour in range(4)]
    assert cluster.http(cluster.state("A"), "/write?precision=s", cluster.writer, "\n".join(lines))[0] == 204
    values = [f"--value={size}_{channel}={size}:UG/M3" for size in ("pm25", "pm10") for channel in "ab"]
    cluster.run("table", "declare", "twin", "--site=sensor", "--interval=1h", *values, "--channels=pm25_a,pm25_b", "--channels=pm10_a,pm10_b")
    wait_until(lambda: sites(cluster, "twin", token) == ["roof"])

    choice = {"site_id": "roof", "parameter": "PM2.5", "channel": "A", "from_utc": "2024-06-01T01:00Z"}
    assert {rule["channel"] for rule in call(cluster, "use-channel/twin", token, choice)} == {"pm25_b", "pm10_b"}
    wait_until(lambda: call(cluster, "flags/twin", token))
    assert call(cluster, "use-channel/twin", token, choice) == []
    assert call(cluster, "use-channel/air", token, choice | {"site_id": "park"}) == 400
    assert call(cluster, "use-channel/twin", token, choice | {"channel": "B"}) == 400
    assert call(cluster, "note-repair/twin", token, {"site_id": "roof", "note": "x" * 2001}) == 400
    for repair in {"at": "2024-06-01T00:30Z"}, {"keeps_flags": True, "note": "x" * 2000}:
        assert call(cluster, "note-repair/twin", token, {"site_id": "roof", "note": "spider", **repair}) == {"ended_flags": 0}
    assert "ended 2 flags" in cluster.run("flag", "twin", "--site=roof", "--repaired", "--reason=spider", "--from=2024-06-01T03:00Z")
    used = cluster.run("sql", "-q", "--format=csv", "SELECT value::int AS v FROM twin_checked WHERE parameter = 'PM2.5' AND value IS NOT NULL ORDER BY utc")
    assert used.split() == ["v", "6", "7"]

    report = call(cluster, "report/twin?parameter=pm25&month=2024-06", token)["html"]
    assert "channel B failed" in report and "spider" not in report
    status, text = cluster.http(cluster.state("C"), "/api/v1/report/twin?parameter=pm25&month=2020-01", token)
    assert status == 400 and "2024-06" in text and "--month" not in text


def test_a_preview_publishes_nothing_and_a_title_is_limited(cluster):
    token = cluster.token("editor", "caretaker")
    reader = cluster.token("onlooker", "read")
    for route in "preview", "calibrate", "use-channel", "note-repair":
        assert [call(cluster, f"{route}/air", other, {"title": "Draft"}) for other in (None, reader)] == [401, 403]
    assert call(cluster, "preview/air", token, {"title": "Draft"})["title"] == "Draft"
    assert call(cluster, "public/air", None) == 404
    assert not call(cluster, "publish/air", token)["is_published"]
    assert call(cluster, "alerts/long", token, {"sql": "SELECT 1", "title": "x" * 200})[0]["title"] == "x" * 200
    assert call(cluster, "alerts/long", token, {"sql": "SELECT 1", "title": "x" * 201}) == 400


def test_retiring_a_private_site_keeps_its_past_out_of_reports(cluster):
    token = cluster.writer
    statuses = {"stays_hidden": ["private", "retired"], "shown_again": ["private", "outdoor", "retired"], "listed_home": ["retired"]}
    lines = [f"past,sensor={site} pm25={5 + hour % 7} {1717200000 + hour * 3600}" for site in statuses for hour in range(24)]
    assert cluster.http(cluster.state("A"), "/write?precision=s", token, "\n".join(lines))[0] == 204
    (cluster.dir / "places.csv").write_text("sensor,day,status,lat,lon\nlisted_home,2024-05-01,outdoor,42.1,-122.7\nlisted_home,2024-07-15,private,,\n")
    cluster.run("import", "places.csv")
    cluster.run(*"table declare past --site=sensor --interval=1h --value=pm25=pm25:UG/M3 --sites=places --site-status=status".split())
    for site, changes in statuses.items():
        for day, status in enumerate(changes, 1):
            cluster.run("site", "past", site, f"--status={status}", f"--from=2024-08-0{day}")
    wait_until(lambda: {site["site_status"] for site in call(cluster, "sites/past", token)} == {"retired"})
    cluster.run("site", "past", "stays_hidden", "--reset")
    reader = cluster.token("of_past", "read", "green", "--table=past")
    for caller in token, reader:
        report = call(cluster, "report/past?parameter=pm25&month=2024-06", caller)["html"]
        assert [site for site in statuses if site in report] == ["shown_again"]
