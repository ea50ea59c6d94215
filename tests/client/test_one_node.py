"""Tests the package, the shell and reports on a single node whose tables are not AirNow observations."""

import subprocess

import pytest
from launcher import Cluster, linked_config

import overlay_client

pytestmark = pytest.mark.step("python")

OPENAQ = "location_id,sensors_id,location,datetime,lat,lon,parameter,units,value\n" + "".join(
    f"{site},{site}0,Park,2024-01-10T0{hour}:00:00+00:00,51.5,-0.1,pm25,µg/m³,{site * hour}\n" for site in (7, 8) for hour in (1, 2)
)


@pytest.fixture(scope="module", autouse=True)
def six_nodes():
    """Replaces the cluster of `conftest.py`."""


@pytest.fixture(scope="module")
def node():
    with Cluster(linked_config("A")) as cluster:
        (cluster.dir / "air.csv").write_text(OPENAQ)
        cluster.run("import", "air.csv")
        cluster.run("sql", "CREATE TABLE notes (note TEXT)")
        yield cluster


def shell(node, script):
    with node.start("shell", stdin=subprocess.PIPE) as process:
        output, errors = process.communicate(script, timeout=60)
    return process.returncode, output, errors


def test_range_queries_and_lookups_find_the_table_of_readings(node):
    def values(result):
        return result.to_arrow()["value"].to_pylist()

    with overlay_client.connect(node.state()) as overlay:
        assert sorted(values(overlay.query("pm2.5", 8, 14))) == [8, 14]
        assert values(overlay.get_by_key("8", "7")) == [8, 16, 7, 14]
        node.run("import", "air.csv", "--table", "copy")
        with pytest.raises(ValueError, match="no default table among air, copy, notes"):
            overlay.query("PM2.5")
        assert values(overlay.query("PM2.5", 15, table="copy")) == [16]


def test_shell_sets_the_time_zone_and_writes_the_next_result_to_a_file(node):
    first = "SELECT min(utc) AS first FROM air;"
    script = f"SET TIME ZONE 'Asia/Tokyo';\n\\o first.json\n{first}\n{first}\nset timezone to default;\n{first}"
    code, output, errors = shell(node, script)
    assert (code, output) == (0, "first\n2024-01-10T09:00:00+09:00\nfirst\n2024-01-10T00:00:00Z\n"), errors
    assert (node.dir / "first.json").read_text() == '[{"first":"2024-01-10T09:00:00+09:00"}]\n'
    for script, message in ("SET TIME ZONE 'Tokyo';", "did you mean Asia/Tokyo"), ("\\o rows.ods", "unknown file extension"):
        code, _, errors = shell(node, script)
        assert code == 2 and message in errors, errors


def test_markdown_escapes_text_and_aligns_numbers(node):
    node.run("sql", "SELECT 'a|b' || chr(10) || '*c* _d_' AS site_name, 1.5 AS mean, NULL AS note", "-o", "report.md")
    lines = ["| site_name | mean | note |", "| --- | ---: | --- |", r"| a\|b<br>\*c\* \_d_ | 1.5 |  |"]
    assert (node.dir / "report.md").read_text().splitlines() == lines


def test_empty_result_of_complete_days_names_hours_min(node):
    node.run("sql", "SELECT * FROM air_daily WHERE complete", message="air_daily(hours_min => 9)")
    assert "note:" not in node.call("sql", "SELECT * FROM air_daily WHERE value < 0").stderr
