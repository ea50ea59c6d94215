"""Tests ON CONFLICT, defaults and dbt's temporary tables together with drivers, sensors, imports and backups."""

import urllib.request
from concurrent.futures import ThreadPoolExecutor

import launcher
import psycopg
import pytest

from .support import Cluster

pytestmark = pytest.mark.step("postgresql-port")


@pytest.fixture(scope="module")
def cluster():
    with Cluster(launcher.linked_config("A", node_settings={"postgres_port": 0})) as cluster:
        yield cluster


@pytest.fixture
def connection(cluster):
    with connect(cluster) as connection:
        yield connection


def key(cluster):
    return (cluster.dir / ".overlay/cluster.key").read_text().strip()


def connect(cluster):
    return cluster.connect(user="operator", password=key(cluster))


def write_lines(cluster, lines):
    request = urllib.request.Request(f"http://{cluster.state('A')}/write", lines.encode(), {"Authorization": f"Token {key(cluster)}"})
    urllib.request.urlopen(request).close()


def test_conflict_clause_takes_parameters(connection):
    connection.execute("CREATE TABLE totals (id int PRIMARY KEY, n int, note text)")
    sql = "INSERT INTO totals VALUES (%s, %s) ON CONFLICT (id) DO UPDATE SET n = totals.n + excluded.n, note = %s WHERE totals.n < %s"
    cursor = connection.cursor()
    cursor.executemany(sql, [(1, 1, "a", 9), (2, None, "b", 9), (1, 10, "c", 9), (1, 100, "d", 9)])
    assert cursor.rowcount == 3
    assert connection.execute("SELECT * FROM totals ORDER BY id").fetchall() == [(1, 11, "c"), (2, None, None)]


def test_concurrent_increments_all_count(cluster, connection):
    def increment(_):
        with connect(cluster) as other:
            other.execute("INSERT INTO counter VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET n = counter.n + 1")

    connection.execute("CREATE TABLE counter (id int PRIMARY KEY, n int)")
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(increment, range(6)))
    assert connection.execute("SELECT n FROM counter").fetchall() == [(6,)]


def test_conflict_clause_finds_unflushed_rows_by_their_printed_time(cluster, connection):
    insert = "INSERT INTO live (site, time, pm) VALUES (%s, %s, 10) ON CONFLICT (site, room, time) "
    write_lines(cluster, "live,site=a pm=1 1730000000123456789\nlive,site=a,room=r pm=2 1730000000123456789")
    [time] = connection.execute("SELECT max(time) FROM live").fetchone()
    assert connection.execute(insert + "DO NOTHING", ["a", time]).rowcount == 0
    write_lines(cluster, "live,site=b pm=3 1730000000123456789")
    connection.execute(insert + "DO UPDATE SET pm = live.pm + excluded.pm", ["b", time])
    assert connection.execute("SELECT pm FROM live ORDER BY pm").fetchall() == [(1,), (2,), (13,)]


def test_default_survives_import_undo_and_restore(cluster, connection):
    connection.execute("CREATE TABLE filled (id int PRIMARY KEY, n int DEFAULT 5)")
    with pytest.raises(psycopg.Error, match="has a default"), connection.cursor().copy("COPY filled (id) FROM STDIN") as copy:
        copy.write("1\n")
    (cluster.dir / "filled.csv").write_text("id,n\n1,5000000000\n")
    cluster.run("import", "filled.csv")
    connection.execute("ALTER TABLE filled DROP COLUMN n")
    cluster.run("table", "undo", "filled")
    cluster.run("backup", "saved")
    connection.execute("DROP TABLE filled")
    cluster.run("restore", "saved", "--table", "filled")
    connection.execute("INSERT INTO filled VALUES (2)")
    assert connection.execute("SELECT n FROM filled ORDER BY id").fetchall() == [(5_000_000_000,), (5,)]


def test_temporary_tables_are_bounded_and_dropped(cluster, connection):
    count = "SELECT count(*) FROM pg_tables WHERE tablename LIKE '%dbt%'"
    with connect(cluster) as session:
        for number in range(16):
            session.execute(f"CREATE TEMPORARY TABLE m__dbt_tmp{number} AS SELECT 1 AS n WHERE false")
        with pytest.raises(psycopg.errors.ProgramLimitExceeded):
            session.execute("CREATE TEMPORARY TABLE m__dbt_tmp16 AS SELECT 1 AS n")
        assert connection.execute(count).fetchone() == (16,)
    launcher.wait_until(lambda: connection.execute(count).fetchone() == (0,), interval=0.2)
