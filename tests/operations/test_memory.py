"""Checks the limits that a node derives from its memory, and the views of a table that does not fit in them."""

import csv
import gzip
import io
import urllib.request

import duckdb
import pytest
from launcher import Cluster, linked_config

pytestmark = pytest.mark.step("operations")

ALONE = {"processes": {"A": {"host": "127.0.0.1", "port": 0}}}
READINGS = """
    SELECT TIMESTAMPTZ '2024-06-01 00:00Z' + to_seconds(step * 120 + s) AS time, printf('s%03d', s) AS sensor,
        CASE WHEN (step + s) % 97 > 0 THEN 5 + hash(step, s) % 1000003 / 10000 END AS pm25,
        42 + s / 100 + step / 1e9 AS latitude, -122 + step / 1e9 AS longitude
    FROM range(100) AS sensors(s), range(3600) AS steps(step)"""

DECLARATION = "table declare air --site sensor --value pm25 --latitude latitude --longitude longitude"


def select(cluster, sql):
    return list(csv.reader(io.StringIO(cluster.run("sql", "--format", "csv", sql))))[1:]


def test_limits_follow_the_stated_memory():
    cluster = Cluster(ALONE | {"limits": {"data_bytes_max": "1GiB"}}, OVERLAY_MEMORY="512MiB")
    line = (
        "memory: 512.0 MiB (OVERLAY_MEMORY); data_bytes_max 1.0 GiB (configured), "
        "memory_bytes_max 128.0 MiB (derived), result_bytes_max 16.0 MiB (derived)"
    )
    small = cluster.run("config", "check").splitlines()
    large = cluster.run("config", "check", OVERLAY_MEMORY="1TiB").splitlines()
    assert set(small) - set(large) == {line}, "the fingerprint is the same"
    cluster.run("config", "check", OVERLAY_MEMORY="512", code=2, message="OVERLAY_MEMORY")
    with cluster:
        assert line in cluster.log("A")
        assert line in " ".join(cluster.call("doctor").stdout.split())
        with urllib.request.urlopen(f"http://{cluster.state()}/metrics") as response:
            [metric] = [text for text in response.read().decode().splitlines() if text.startswith("overlay_result_bytes_max")]
        assert float(metric.split()[-1]) == 16 << 20
        # A compressed write reserves the memory of the largest request, whatever its own size.
        token = cluster.run(*"token create --name writer --role append".split())
        headers = {"content-encoding": "gzip", "authorization": f"Bearer {token}"}
        write = urllib.request.Request(f"http://{cluster.state()}/write", gzip.compress(b"air pm25=5"), headers)
        with urllib.request.urlopen(write, timeout=60) as response:
            assert response.status == 204


def test_nodes_of_one_host_share_its_memory():
    cluster = Cluster(linked_config("AB"), OVERLAY_MEMORY="8GiB")
    assert "for 2 nodes; data_bytes_max 1.8 GiB (derived), memory_bytes_max 1.0 GiB" in cluster.run("config", "check")


def test_view_keeps_its_input_on_disk():
    limits = {"data_bytes_max": 1, "memory_bytes_max": "10MiB", "threads": 1}
    cluster = Cluster(ALONE | {"limits": limits})
    file = cluster.dir / "air.parquet"
    duckdb.sql(f"COPY ({READINGS}) TO '{file}'")
    hours = duckdb.sql(f"SELECT sensor, epoch(time)::bigint // 3600 * 3600, avg(pm25) FROM '{file}' GROUP BY ALL").fetchall()
    expected = {(sensor, hour): mean for sensor, hour, mean in hours}
    sql = "SELECT site_id, to_unixtime(utc), value, latitude, longitude FROM air_hourly"
    checked = "SELECT site_id, utc, raw, value, status, readings, latitude, longitude FROM air_checked"
    with cluster:
        cluster.run("import", file)
        # The summaries would fit, but an expression needs the rows.
        cluster.run(*["pm25 + 0 AS computed=PM2.5" if word == "pm25" else word for word in DECLARATION.split()])
        rows = select(cluster, sql)
        spilled = select(cluster, checked)
    assert len(rows) == len(expected)
    for sensor, hour, mean, *_ in rows:
        assert abs(float(mean) - expected[sensor, int(hour)]) < 1e-3, (sensor, hour)

    # Without a disk the statement fails, so it did not fit above.
    with Cluster(ALONE | {"limits": limits | {"spill_bytes_max": 0}}, directory=cluster.dir) as without_disk:
        for statement in (sql, checked):
            assert "SeriesExec needs" in without_disk.call("sql", statement).stderr
    with Cluster(ALONE | {"limits": {"spill_bytes_max": 0}}, directory=cluster.dir) as large:
        assert sorted(select(large, checked)) == sorted(spilled)


def test_sites_read_only_summaries_and_flagged_rows():
    cluster = Cluster(ALONE | {"limits": {"data_bytes_max": 1}})
    file = cluster.dir / "air.parquet"
    database = duckdb.connect()
    # The sensor s007 dies early, and s008 moves.
    database.sql(f"""CREATE TABLE air AS
        SELECT time, sensor, pm25, round(latitude, 2) + (sensor = 's008' AND day(time AT TIME ZONE 'UTC') = 2)::int AS latitude,
            -122.5::double AS longitude
        FROM ({READINGS}) WHERE time < '2024-06-03 00:00Z' AND (sensor <> 's007' OR time < '2024-06-01 06:00Z')""")
    database.sql(f"COPY air TO '{file}'")

    def check_sites(name):
        """Compares the view with DuckDB, and returns the number of rows that it has scanned."""
        sites = select(cluster, f"SELECT site_id AS {name}, readings + flagged, to_unixtime(last_seen), latitude FROM air_sites ORDER BY 1")
        expected = database.sql("""SELECT sensor, count(pm25), epoch(max(time) FILTER (pm25 IS NOT NULL)), arg_max(latitude, time)
            FROM air GROUP BY 1 ORDER BY 1""")
        assert [(site, *map(float, numbers)) for site, *numbers in sites] == expected.fetchall()
        [[scanned]] = select(cluster, f"SELECT rows_scanned FROM system.queries WHERE statement LIKE 'SELECT site_id AS {name}%'")
        return int(scanned)

    with cluster:
        # An import would make tags of the coordinates, but devices send them as fields.
        columns = "time timestamptz, sensor text, pm25 double, latitude double, longitude double"
        cluster.run("sql", f"CREATE TABLE air ({columns}, PRIMARY KEY (sensor, time))")
        cluster.run("import", file)
        cluster.run(*DECLARATION.split())
        check_sites("cold")
        assert check_sites("warm") == 0
        # A condition on the values needs the rows.
        for limit in (20, 50):
            sql = f"SELECT sensor, count(*) FROM air WHERE pm25 > {limit} GROUP BY 1 ORDER BY 1"
            assert [(sensor, int(count)) for sensor, count in select(cluster, sql)] == database.sql(sql).fetchall()
        change = "DELETE FROM air WHERE sensor = 's007' AND time > '2024-06-01 03:00:00+00'"
        cluster.run("sql", change)
        database.sql(change)
        check_sites("changed")
        for site, day in [("s003", "2024-06-01"), ("s050", "2023-06-01"), ("s090", "2025-06-01")]:
            cluster.run("flag", "air", "--site", site, "--from", f"{day}T01:00Z", "--to", f"{day}T02:00Z", "--reason", "test")
        # Only one zone has flagged rows.
        assert check_sites("with_flags") < 2 * 8192
        assert select(cluster, "SELECT site_id, flagged FROM air_sites WHERE flagged > 0") == [["s003", "30"]]
