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
    assert [site["is_public"] for site in call(cluster, "sites/air", cluster.writer)] == [False, True]
    # Both the creation of the table and the edit are the caller's.
    assert cluster.run("table", "history", "air_site_edits").count("writer") == 2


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
    [parameter] = call(cluster, "parameters/air", reader)
    assert [scan["table"] for scan in parameter["scans"]] == ['"air_hourly"']
