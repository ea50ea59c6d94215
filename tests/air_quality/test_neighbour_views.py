"""The verdicts of neighbours in the views: conditions do not change them, and their cache survives a restart but is never stale."""

from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pyarrow.parquet
import pytest
from launcher import Cluster, linked_config, wait_until

pytestmark = pytest.mark.step("declared")

START = datetime(2023, 12, 29, tzinfo=UTC)
HOURS = 120
#: The first six hours span midnight, and two yearly partitions.
FAILURE = range(69, 100)
WITHHELD = list(FAILURE[5:])
HOUR = f"(to_unixtime(utc) - {int(START.timestamp())}) / 3600"


def instant(hour, minute=0):
    return (START + timedelta(hours=hour, minutes=minute)).isoformat()


def import_sites(cluster, excess_by_site, hours=range(HOURS), table="air", options=()):
    """Imports a reading for every 15 minutes. During FAILURE, the two channels of each site are too high by its excess."""
    lines = ["time,sensor,lat,lon,pm25_a,pm25_b"]
    for site, excess in excess_by_site.items():
        for hour in hours:
            for minute in range(5, 60, 15):
                a, b = (10 + minute / 50 + more * (hour in FAILURE) for more in excess)
                lines.append(f"{instant(hour, minute)},{site},51.5,-0.1,{a},{b}")
    (cluster.dir / "air.csv").write_text("\n".join(lines) + "\n")
    cluster.run("import", "air.csv", "--key", "sensor,time", "--table", table, *options)


def declare(cluster, table):
    cluster.run(*f"table declare {table} --site sensor --latitude lat --longitude lon --value pm25_a --value pm25_b".split())


def rows(cluster, sql):
    return cluster.run("sql", sql, "--format", "csv").splitlines()[1:]


def withheld(cluster, view="air_checked", condition="true"):
    sql = f"SELECT {HOUR} FROM {view} WHERE site_id = 'failed' AND status = 'unconfirmed' AND value IS NULL AND {condition}"
    return sorted(map(int, rows(cluster, sql)))


@pytest.fixture(scope="module")
def cluster():
    with Cluster(linked_config("ABC")) as cluster:
        import_sites(cluster, {"a": (0, 0), "b": (0, 0), "c": (0, 0), "failed": (900, 900), "half": (300, 0)})
        declare(cluster, "air")
        yield cluster


def test_conditions_do_not_change_a_verdict(cluster):
    assert withheld(cluster, condition=f"utc = '{instant(WITHHELD[0])}'") == WITHHELD[:1]
    assert withheld(cluster) == WITHHELD
    assert withheld(cluster, "air_checked(neighbours => false)") == []
    assert rows(cluster, "SELECT hours FROM air_daily WHERE site_id = 'failed' AND day = '2024-01-01'") == ["2"]


def test_neighbours_choose_a_channel(cluster):
    sql = f"SELECT status, round(value, 2) FROM air_checked WHERE site_id = 'half' AND utc = '{instant(80)}'"
    assert rows(cluster, sql) == ["one channel,10.55"]


def test_rolling_hours_are_withheld_until_an_hour_after_the_recovery(cluster):
    recovery = FAILURE.stop
    for hour, minute, status in (95, 45, "unconfirmed"), (96, 0, "unconfirmed"), (recovery, 30, "unconfirmed"), (recovery, 60, "ok"):
        view = f"air_recent(hours => 1, at => '{instant(hour, minute)}')"
        assert rows(cluster, f"SELECT status FROM {view} WHERE site_id = 'failed' AND hours_ago = 0") == [status], view


def test_verdicts_follow_late_rows_undo_and_flags(cluster):
    assert withheld(cluster) == WITHHELD
    # Two more sites confirm the last hours of 2023, which changes verdicts in the partition of 2024.
    import_sites(cluster, {"d": (900, 900), "e": (900, 900)}, hours=[70, 71])
    assert withheld(cluster) == WITHHELD[3:]
    assert withheld(cluster, '"air@2_checked"') == WITHHELD
    cluster.run("table", "undo", "air")
    assert withheld(cluster) == WITHHELD
    cluster.run("sql", "CREATE TABLE air_flags (site_id TEXT, parameter TEXT, from_utc TIMESTAMPTZ, to_utc TIMESTAMPTZ)")
    cluster.run("sql", "INSERT INTO air_flags (site_id) VALUES ('a'), ('b')")
    assert withheld(cluster) == []
    cluster.run("sql", "DELETE FROM air_flags WHERE site_id IN ('a', 'b')")
    assert withheld(cluster) == WITHHELD


def has_verdicts(cluster):
    """Returns whether a statement on one site would reduce only that site, and compare nothing first."""
    return cluster.run("sql", "EXPLAIN SELECT value FROM air_checked WHERE site_id = 'failed'", "--format", "csv").count("SeriesExec") == 1


def import_distant_site(cluster):
    """Imports 524,288 earlier readings, from which a network is compared in advance."""
    count = 1 << 19
    first = int(START.timestamp()) - 90 * 86400
    constants = {"sensor": "distant", "lat": 55.9, "lon": -3.2, "pm25_a": 5.0, "pm25_b": 5.0}
    columns = {name: pa.repeat(value, count) for name, value in constants.items()}
    times = pa.array(range(first, first + count), pa.timestamp("s", "UTC"))
    pyarrow.parquet.write_table(pa.table({"time": times} | columns), cluster.dir / "distant.parquet")
    cluster.run("import", "distant.parquet", "--table", "air")


def test_large_network_has_its_verdicts_in_advance_and_after_a_restart():
    node = Cluster(linked_config("A", replicas=1))
    views = ["air_checked", "air_daily", "air_annual", f"air_recent(hours => 48, at => '{instant(110)}')"]

    def select(view, condition="true"):
        return sorted(rows(node, f"SELECT site_id AS id, * FROM {view} WHERE {condition}"))

    with node:
        import_sites(node, {"a": (0, 0), "b": (0, 0), "failed": (900, 900), "half": (300, 0), "moved": (900, 0)})
        import_sites(node, {"gaps": (0, 0)}, hours=[*range(85), *range(100, HOURS)])
        declare(node, "air")
        node.run("site", "air", "moved", "--position", "52.5,-0.1", "--from", instant(80))
        assert not has_verdicts(node)
        import_distant_site(node)
        wait_until(lambda: has_verdicts(node), 60)
        node.run("sql", "ALTER TABLE air ADD COLUMN note TEXT")
    [file] = node.dir.glob(".overlay/nodes/*/compared")
    with node:
        assert has_verdicts(node)
        # The third neighbour falls silent, and a verdict outlasts it by three hours.
        assert withheld(node) == list(range(WITHHELD[0], 88))
        assert rows(node, f"SELECT max({HOUR}) FROM air_checked WHERE site_id = 'moved' AND status = 'one channel'") == ["79"]
        selections = [("failed",), ("moved",), ("half", "gaps", "failed")]
        kept = {(view, sites): select(view, f"site_id IN ({', '.join(map(repr, sites))})") for view in views for sites in selections}

    file.write_bytes(file.read_bytes()[:-1])
    with node:
        whole = {view: select(view) for view in views}
        for (view, sites), found in kept.items():
            assert found and found == [row for row in whole[view] if row.split(",")[0] in sites], (view, sites)
        wait_until(file.exists, 60)
        node.run("site", "air", "a", "--status", "indoor")
        assert withheld(node) == []

        # Only the checksum remains of a removed table.
        node.run("sql", "DROP TABLE air")
        wait_until(lambda: file.stat().st_size == 8, 60)


def test_verdicts_follow_the_tables_of_a_network_and_their_availability():
    config = linked_config("ABC", replicas=1, faults=True)
    config["teams"]["pink"] = {"from": "19900101", "to": "19901231"}
    config["processes"]["C"] |= {"team": "pink", "role": "team_leader"}
    with Cluster(config) as cluster:
        import_sites(cluster, {"failed": (900, 900)})
        import_sites(cluster, dict.fromkeys("abc", (0, 0)), table="more", options=["--team", "pink"])
        declare(cluster, "air")
        declare(cluster, "more")
        assert withheld(cluster) == []
        cluster.run("network", "air", "--add", "more")

        cluster.run("kill", "C")
        sql = "SELECT count(value) FROM air_checked"
        cluster.run("sql", sql, "--allow-partial", code=3)
        cluster.run("up", "--detach", "--only", "C")
        wait_until(lambda: cluster.call("sql", "SELECT sum(pm25_a) FROM more").returncode == 0)
        assert withheld(cluster) == WITHHELD

        cluster.run("site", "air", "a", "--status", "private")
        assert withheld(cluster) == []
