"""Compares COPY, cursors, patterns, names, error codes and psql's listings with those of PostgreSQL."""

import contextlib
import os
import random

import launcher
import psycopg
import pytest

from . import tools
from .support import FAILS_LATE, Cluster, run

pytestmark = pytest.mark.step("postgresql-port")

FORMATS = ["", "WITH BINARY", "(FORMAT csv, HEADER)", "CSV NULL 'none' DELIMITER ';'", "(DELIMITER '|', NULL '')"]


@pytest.fixture(scope="module")
def urls():
    with tools.servers() as urls:
        yield urls


@pytest.fixture
def both(urls):
    """Connections to Overlay and PostgreSQL."""
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(psycopg.connect(url, autocommit=True)) for url in urls]
        for connection in connections:
            connection.execute("SET TIME ZONE 'Asia/Kolkata'")
        yield connections


@pytest.fixture
def empty(both):
    """Like `both`, with the empty table `copied`, which has the columns of `air`."""
    for connection in both:
        connection.execute(tools.SETUP.split(";")[0].replace("air", "copied"))
    yield both
    for connection in both:
        connection.execute("DROP TABLE copied")


def copy_out(connection, sql):
    with connection.cursor().copy(sql) as copy:
        return [bytes(message) for message in copy]


def copy_in(connection, sql, *pieces):
    cursor = connection.cursor()
    with cursor.copy(sql) as copy:
        for piece in pieces:
            copy.write(piece)
    return cursor.rowcount


def outcome(connection, sql, *values):
    """Returns the names and rows of a result, or the SQLSTATE."""
    try:
        cursor = connection.execute(sql, *values)
        return [column.name for column in cursor.description or []], cursor.description and cursor.fetchall()
    except psycopg.Error as error:
        return error.sqlstate


@pytest.mark.parametrize("options", FORMATS)
def test_copy_sends_the_same_messages(both, options):
    awkward = "SELECT 'x' || chr(9) || chr(10) || chr(13) || chr(8) AS \"a,b\", 'none' AS c, '\\N' AS d"
    for source in [f"({tools.ROWS})", f"({awkward})", "(SELECT site FROM air WHERE false)", "(SELECT 1::int AS n)"]:
        overlay, postgresql = (copy_out(connection, f"COPY {source} TO STDOUT {options}") for connection in both)
        assert overlay == postgresql
    overlay, postgresql = (copy_out(connection, "COPY public.air (n, ok) TO STDOUT") for connection in both)
    assert sorted(overlay) == sorted(postgresql)


@pytest.mark.parametrize("options", FORMATS[:-1])
def test_copy_reads_data_that_is_split_anywhere(empty, options):
    seed = int(os.environ.get("OVERLAY_SEED", random.randrange(2**32)))
    print("OVERLAY_SEED", seed)
    source = tools.ROWS.replace("*", "time, site || chr(10) || chr(9) || '\\.', pm25, level, n, ok, day, price, \"Local Time\", ratio")
    data = b"".join(copy_out(empty[1], f"COPY ({source}) TO STDOUT {options}"))
    cuts = sorted(random.Random(seed).sample(range(len(data)), 40))
    pieces = [data[start:end] for start, end in zip([0, *cuts], [*cuts, None])]
    assert [copy_in(connection, f"COPY copied FROM STDIN {options}", *pieces) for connection in empty] == [3, 3]
    overlay, postgresql = (outcome(connection, "SELECT * FROM copied ORDER BY time") for connection in empty)
    assert overlay == postgresql


def test_copy_reads_escapes_local_times_and_the_end_marker(empty):
    for connection in empty:
        assert copy_in(connection, "COPY copied (site, time) FROM STDIN", b"\\101\\x42\\q\t2020-01-01 12:00:00\r\n\\.\r\n") == 1
        assert copy_in(connection, "COPY copied (site, time) FROM STDIN CSV", b'a"b,""c"d,2020-01-02T00:00:00Z') == 1
        assert copy_in(connection, "COPY copied FROM STDIN") == 0
    overlay, postgresql = (outcome(connection, "SELECT * FROM copied ORDER BY time") for connection in empty)
    assert overlay == postgresql


def test_copy_reads_offsets_and_changes_of_the_clock(empty):
    rows = [f"{time},a,2020-01-01 23:00:00-07,2020-01-01 10:00:00+02,1e2,-Infinity\n" for time in ["2020-11-01 01:30:00", "2020-03-08 02:30:00"]]
    for connection in empty:
        connection.execute("SET TIME ZONE 'America/Los_Angeles'")
        copy_in(connection, 'COPY copied (time, site, day, "Local Time", price, ratio) FROM STDIN CSV', *rows)
    overlay, postgresql = (outcome(connection, "SELECT time::text, * FROM copied ORDER BY 1") for connection in empty)
    assert overlay == postgresql


def test_copy_ignores_the_options_of_the_first_import():
    with Cluster(launcher.linked_config("A", node_settings={"postgres_port": 0})) as cluster:
        (cluster.dir / "t.csv").write_text("time,id,v,s\n2020-01-01 00:00,a,1,x\n")
        cluster.run("import", "t.csv", "--key", "id", "--null=-999", "--null", "NA")
        with cluster.connect(user="operator", password=(cluster.dir / ".overlay/cluster.key").read_text().strip()) as overlay:
            copy_in(overlay, "COPY t FROM STDIN CSV", "2020-01-01 00:00:00,a,-999,NA\n")
            assert overlay.execute("SELECT v, s FROM t").fetchall() == [(-999, "NA")]


def test_table_hides_the_catalog_relation_of_its_name(both):
    both[0].execute("CREATE TABLE pg_index AS SELECT 1 AS a")
    assert outcome(both[0], "SELECT * FROM pg_index") == (["a"], [(1,)])
    assert outcome(both[0], "SELECT * FROM pg_index POSITIONAL JOIN air") == "0A000"
    both[0].execute("DROP TABLE pg_index")


def test_failed_copy_writes_nothing(empty):
    overlay = empty[0]
    # Enough rows for several batches.
    valid = "".join(f"2020-01-01T00:00:00Z,s{number},1\n" for number in range(30_000))
    for last, message in [
        ("2020-01-01T00:00:00Z,a,x\n", 'row 30001, column n: cannot read "x" as int8'),
        ("2020-01-01T00:00:00Z,a\n", "row 30001: expected 3 values, found 2"),
        ('2020-01-01T00:00:00Z,"a', "row 30001: the data ends within a value"),
        (",a,1\n", "time"),
        ("2020-01-01T00:00:00Z,a,1\r2020", "carriage return"),
        ("x" * (2**20 + 1), "exceeds 1048576 bytes"),
    ]:
        with pytest.raises(psycopg.Error, match=message):
            copy_in(overlay, "COPY copied (time, site, n) FROM STDIN CSV", valid, last)
    with pytest.raises(KeyError), overlay.cursor().copy("COPY copied (time, site, n) FROM STDIN CSV") as copy:
        copy.write(valid)
        raise KeyError
    assert overlay.execute("SELECT count(*) FROM copied").fetchall() == [(0,)]
    assert copy_in(overlay, "COPY copied (time, site, n) FROM STDIN CSV", valid) == 30_000
    assert overlay.execute("SELECT count(DISTINCT site) FROM copied").fetchall() == [(30_000,)]


def test_copy_of_a_failing_query_fails(both):
    with pytest.raises(psycopg.DataError):
        copy_out(both[0], f"COPY ({FAILS_LATE}) TO STDOUT")
    assert outcome(both[0], "COPY (DELETE FROM air) TO STDOUT") != ([], None)
    assert both[0].execute("SELECT count(*) FROM air").fetchall() == [(3,)]


@pytest.mark.parametrize("binary", [False, True])
def test_cursor_returns_rows_in_steps(both, binary):
    def steps(connection):
        with connection.transaction(), connection.cursor("c", binary=binary) as cursor:
            cursor.execute("SELECT i::int FROM generate_series(1, 20000) t(i) WHERE i > %s ORDER BY 1", [5])
            return [cursor.description[0].name, cursor.fetchone(), cursor.fetchmany(9000), cursor.fetchall(), cursor.fetchall()]

    assert steps(both[0]) == steps(both[1])


def test_fetching_no_rows_describes_the_columns(both):
    def steps(connection):
        with connection.transaction(force_rollback=True):
            connection.execute("DECLARE c NO SCROLL CURSOR FOR SELECT site FROM air ORDER BY time")
            return [outcome(connection, f"FETCH {count} IN c") for count in [0, 0, 5, 0]]

    assert steps(both[0]) == steps(both[1])
    both[0].execute("BEGIN; DECLARE c CURSOR FOR SELECT site FROM air; FETCH 1 IN c")
    assert outcome(both[0], "FETCH 0 IN c") == "0A000"


def test_ctid_identifies_a_row(both):
    overlay = both[0]
    rows = overlay.execute("SELECT ctid, site FROM public.air").fetchall()
    assert len(rows) == 3
    for ctid, site in rows:
        assert overlay.execute(f"SELECT site FROM air WHERE ctid = '({ctid >> 16},{ctid & 0xFFFF})'").fetchall() == [(site,)]
    assert outcome(overlay, "SELECT min(ctid) FROM air") == "42703"
    system_columns = "SELECT relname FROM pg_class c JOIN pg_attribute ON attrelid = c.oid WHERE attname = 'ctid' AND relname IN ('air', 'high')"
    assert outcome(overlay, system_columns) == outcome(both[1], system_columns)


def test_session_without_a_key_has_only_the_privilege_to_read(urls):
    with psycopg.connect(urls[0], user="analyst", password="") as reader:
        calls = ["has_table_privilege('air', 'select')", "has_table_privilege('air', 'insert')", "has_table_privilege('absent', 'select')"]
        calls += ["has_schema_privilege('public', 'usage')", "has_schema_privilege('public', 'create')", "pg_has_role('overlay', 'member')"]
        assert reader.execute(f"SELECT {', '.join(calls)}").fetchone() == (True, False, False, True, False, False)


def test_computed_names_are_bounded(both):
    sql = f"SELECT substr('{'a' * 1025}', 1, i)::regclass::oid IS NULL FROM generate_series(1024, 1025) s(i) ORDER BY i"
    assert both[0].execute(sql).fetchall() == [(False,), (True,)]


def test_columns_of_empty_relations_are_bounded(both):
    sql = "SELECT * FROM pg_enum"
    for _ in range(20):
        sql = f"SELECT *, * FROM ({sql}) s"
    assert len(both[0].execute(sql).description) < 600


def test_cursors_are_bounded(both):
    declare = lambda number: outcome(both[0], f"DECLARE c{number} CURSOR FOR SELECT 1")
    both[0].execute("BEGIN")
    assert [declare(number) for number in range(17)] == [([], None)] * 16 + ["54000"]


def test_repeatable_read_fails_if_the_data_changes(empty, urls):
    count = "SELECT count(*) FROM copied"
    with psycopg.connect(urls[0], autocommit=True) as writer:
        insert = lambda hour: writer.execute(f"INSERT INTO copied (time, site) VALUES ('2020-01-01 0{hour}:00:00Z', 'a')")
        insert(1)
        empty[0].execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        assert outcome(empty[0], count) == (["count"], [(1,)])
        insert(2)
        assert outcome(empty[0], count) == "40001"
        empty[0].execute("ROLLBACK")


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT count(*), max(n), max(level), sum(pm25)::text, 1 + 1, 'a', -max(n), (SELECT min(n) FROM air) FROM air",
        "SELECT coalesce(n, 0), CASE WHEN ok THEN 1 END, CASE WHEN ok THEN 1 ELSE n END, n::text, '1'::int, date '2020-01-01', "
        "trim(site), substring(site, 2), floor(pm25), extract(year FROM day), time AT TIME ZONE 'UTC', n FROM air ORDER BY time",
        'SELECT count, "max(n)" FROM (SELECT count(*), max(n) AS "max(n)" FROM air) s',
        "SELECT ok, count(*) FROM air GROUP BY ok ORDER BY count, ok",
        "SELECT site, max(n) OVER () FROM (SELECT site, n, pm25 AS max FROM air) s ORDER BY -max",
        "SELECT site, count(*), max(max) FROM (SELECT site, n AS count, n AS max FROM air) s GROUP BY site ORDER BY sum(count), max(max)",
        "SELECT max(n) FROM air UNION SELECT min(n) FROM air ORDER BY max",
        "SELECT 0.1::float::float8 AS a, 0.1::float(53)::float8 AS b, 0.1::float(24)::float8 AS c",
        "WITH w AS (SELECT count(*) FROM air) SELECT count FROM w",
        "SELECT to_regclass('absent') IS NULL, to_regclass('other.air') IS NULL, to_regclass('public.air') IS NULL",
        "SELECT EXISTS (SELECT 1 FROM pg_tables WHERE tablename = 'air'), EXISTS (SELECT 1 FROM pg_views WHERE viewname = 'air')",
        "SELECT * FROM absent",
        "SELECT absent FROM air",
        "SELECT absent(1)",
        "SELECT * FROM absent(1)",
        "SELECT (1 +",
        "SELEC 1",
        "INSERT INTO absent VALUES (1)",
        "COPY absent FROM STDIN",
        "FETCH 1 FROM absent",
        "DECLARE c CURSOR FOR SELECT 1",
        "CLOSE ALL; UNLISTEN *; DISCARD TEMP; SET lock_timeout = 5; ANALYZE air; RESET ALL",
        "SELECT to_char(time, 'YYYY-MM-DD\"T\"HH24:MI:SS.MS OF'), to_char(\"Local Time\", 'US FMHH12 am Q IYYY-IW-ID DDD') FROM air ORDER BY time",
        "SELECT to_char(day, 'Day, FMDD Month YY'), to_char(time, 'FMDay FMMONTH mon DY HH TZH:TZM') FROM air ORDER BY time",
        "SELECT to_timestamp('2020-08-16 01:02:03.5', 'YYYY-MM-DD HH24:MI:SS.US'), to_timestamp('2020-08-16 13', 'YYYY-MM-DD HH24'), "
        "to_timestamp('16 August 2020 01:30 PM -07', 'DD Month YYYY HH12:MI AM TZH'), to_date('2020/08', 'YYYY/MM'), "
        "to_date('20200229', 'YYYYMMDD'), to_date('2020 060', 'YYYY DDD'), to_date(NULL, 'YYYY')",
        "SELECT attname, format_type(atttypid, atttypmod), attnotnull, attrelid::regclass FROM pg_attribute "
        "WHERE attrelid = 'public.air'::regclass AND attnum > 0 ORDER BY attnum",
        "SELECT to_regclass('air'), to_regclass('absent'), to_regtype('int'), 701::regtype, quote_ident('a B')",
        "SELECT count(*), max(conname) FROM pg_constraint WHERE conrelid = 'air'::regclass",
        "SELECT relname, i.indisunique FROM pg_class c LEFT JOIN pg_index i ON indrelid = c.oid WHERE relname = 'air'",
        "WITH pg_index AS (SELECT 1 AS n), pg_class AS (SELECT 2 AS m) SELECT * FROM pg_index, pg_class",
        "SELECT column_name, data_type, udt_name FROM information_schema.columns WHERE table_name = 'air' ORDER BY ordinal_position",
        "SELECT udt_schema, is_identity, is_generated, domain_name FROM information_schema.columns WHERE table_name = 'high'",
        "SELECT table_name, check_option FROM information_schema.views WHERE table_schema = 'public'",
        "SELECT character_set_name IS NULL FROM information_schema.character_sets",
        "SELECT * FROM pg_inherits",
        "SELECT e.enumlabel, e.* FROM pg_enum e JOIN pg_type t ON t.oid = e.enumtypid",
        "SELECT typname, typcategory, rngsubtype FROM pg_type t LEFT JOIN pg_range ON rngtypid = t.oid "
        "WHERE typname IN ('bool', 'date', 'float8', 'interval', 'text', '_text') ORDER BY t.oid",
        "SELECT attname, indisunique FROM pg_attribute LEFT JOIN (SELECT indrelid, indisunique FROM pg_index) i ON indrelid = attrelid "
        "WHERE attrelid = regclass('high') ORDER BY attnum",
        "SELECT typname, proname FROM pg_type t JOIN pg_proc ON pg_proc.oid = t.typreceive WHERE t.oid IN (23, 1007) ORDER BY t.oid",
        "SELECT typname FROM pg_type WHERE typinput = 'pg_catalog.array_in'::regproc AND typelem = 23",
        "SELECT schemaname, relname FROM pg_stat_user_tables WHERE relname IN ('air', 'high')",
        "SELECT word FROM pg_get_keywords() WHERE word IN ('limit', 'pm25')",
        "SELECT pg_get_partkeydef(oid), boolout(relkind = 'r')::text FROM pg_class WHERE relname IN ('air', 'high') ORDER BY relname",
        "SELECT ('public.\"' || tablename || '\"')::regclass::oid = 'air'::regclass::oid FROM pg_tables WHERE tablename = 'air'",
        "SELECT has_table_privilege('air', 'INSERT, TRIGGER'), has_column_privilege('air', 'n', 'select'), "
        "has_schema_privilege('public', 'create'), has_database_privilege(current_user, 'overlay', 'connect')",
        "SELECT relname, pg_has_role(relowner, 'member') FROM pg_class WHERE relnamespace = 2200 AND relname = 'air' "
        "AND pg_catalog.has_any_column_privilege(current_user, oid, 'update')",
        "SELECT * FROM unnest(current_schemas(true)) WITH ORDINALITY AS path(name, place) ORDER BY place",
        "SELECT (current_schemas(true))[i] AS name FROM generate_series(1, array_upper(current_schemas(true), 1)) s(i) ORDER BY i",
        "SET search_path = '', public; SET SESSION AUTHORIZATION DEFAULT",
    ],
)
def test_same_names_and_rows_or_error_code(both, sql):
    overlay, postgresql = (outcome(connection, sql) for connection in both)
    assert overlay == postgresql


def test_rejects_patterns_and_settings_that_would_be_ignored(both):
    for sql in ["SELECT to_char(now(), 'DDth')", "SELECT to_char(1.5, '9.9')", "SELECT set_config('timezone', 'Asia/Tokyo', false)"]:
        assert outcome(both[0], sql) == "0A000", sql


def test_expansions_are_bounded(both):
    for call in ["format_type(1, {})", "quote_ident({})", "to_char({}, 'Day Day Day')"]:
        nested = "NULL::text"
        for _ in range(25):
            nested = call.format(nested)
        with pytest.raises(psycopg.Error, match="duplicated"):
            both[0].execute(f"SELECT {nested}")


@pytest.mark.parametrize("command", [r"\dt", r"\dv h*", r"\d", r"\d air", r"\d high", r"\dn", r"\copy air (n) TO STDOUT"])
def test_psql_prints_the_same(urls, command):
    results = [run("psql", "-X", "--csv", url, "-c", command) for url in urls]
    overlay, postgresql = (sorted(result.stdout.replace("pg_database_owner", "operator").splitlines()) for result in results)
    assert (results[0].stderr, [line.replace("overlay", "operator") for line in overlay]) == ("", postgresql)


@pytest.mark.parametrize("command", [r"\d+ air", r"\d+ high", r"\dt+", r"\l", r"\di"])
def test_psql_lists_details(urls, command):
    result = run("psql", "-X", urls[0], "-c", command)
    assert result.returncode == 0, result.stderr


def test_catalog_shows_defaults(both):
    for connection in both:
        connection.execute("CREATE TABLE filled (t timestamptz DEFAULT now(), n int DEFAULT 5, x int)")
        rows = connection.execute("SELECT column_default FROM information_schema.columns WHERE table_name = 'filled' ORDER BY ordinal_position").fetchall()
        connection.execute("DROP TABLE filled")
        assert rows == [("now()",), ("5",), (None,)]


def test_cascade_warns_that_views_are_kept(both):
    warnings = []
    both[0].add_notice_handler(lambda notice: warnings.append(notice.message_primary))
    both[0].execute("DROP TABLE IF EXISTS absent")
    both[0].execute("DROP TABLE IF EXISTS absent CASCADE")
    assert len(warnings) == 1 and "views" in warnings[0]


def test_unpivot_is_bounded(both):
    sql = "SELECT count(*) FROM (SELECT 1 AS a) t UNPIVOT (v FOR n IN (a{}))"
    assert both[0].execute(sql.format(", a" * 99)).fetchone() == (100,)
    with pytest.raises(psycopg.Error, match="PIVOT expands to more than"):
        both[0].execute(sql.format(", a" * 1500))
