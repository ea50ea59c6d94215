"""Imports InfluxDB's exports, and compares the result with InfluxDB and with live writes of the same lines.

Debian's InfluxDB has no `influx_inspect`, so the exports are written here in its format.
"""

import gzip
import json
import random
import re
import time
import urllib.parse
import urllib.request

import pyarrow
import pyarrow.ipc
import pytest
from influx import DATABASE, InfluxDB, post
from launcher import PROJECT, Cluster

pytestmark = pytest.mark.step("collectors")

QUERIES = re.findall(r"^\| `(.+)` \| `(.+)` \|$", (PROJECT / "docs/analyse/from_influxdb.md").read_text(), re.M)
TIME_NS = 1_700_000_000_000_000_000


def export(sections):
    """Returns the text of an export with the lines of each database and policy."""
    text = "# INFLUXDB EXPORT: 1677-09-21T00:12:43Z - 2262-04-11T23:47:16Z\n# DDL\n"
    text += "".join(f"CREATE DATABASE {database} WITH NAME {policy}\n" for database, policy in sections) + "# DML\n"
    for (database, policy), lines in sections.items():
        text += f"# CONTEXT-DATABASE:{database}\n# CONTEXT-RETENTION-POLICY:{policy}\n# writing tsm data\n{lines}"
    return text


def table(cluster, sql):
    parameters = urllib.parse.urlencode({"sql": sql, "format": "arrow"}, quote_via=urllib.parse.quote)
    with urllib.request.urlopen(f"http://{cluster.state()}/api/v1/query?{parameters}") as response:
        return pyarrow.ipc.open_stream(response.read()).read_all()


def rows(cluster, sql):
    """Returns the rows as dictionaries, with times in nanoseconds."""
    result = table(cluster, sql)
    if "time" in result.column_names:
        times = result["time"].cast(pyarrow.timestamp("ns", "UTC")).cast(pyarrow.int64())
        result = result.drop_columns("time").append_column("time", times)
    return result.to_pylist()


def write_live(cluster, lines, database="", policy=""):
    [key] = cluster.dir.glob(".overlay/**/*key")
    parameters = urllib.parse.urlencode({"db": database, "rp": policy, "p": key.read_text().strip()})
    assert post(f"http://{cluster.state()}/write?{parameters}", lines.encode())[0] == 204


@pytest.fixture(scope="module")
def cluster():
    with Cluster() as cluster:
        yield cluster


@pytest.fixture(scope="module")
def influx(cluster):
    """Gives both systems two days of readings. None is near the start of the last hour."""
    seed = random.randrange(10**6)
    print(f"seed {seed}")
    generator = random.Random(seed)
    now_s = int(time.time())
    fields = {"pm25": lambda: generator.randrange(10**9) / 2**20, "particles": lambda: f"{generator.randrange(99)}i", "status": lambda: f'"s{generator.randrange(4)}"'}
    lines = "".join(
        f"air,site={site} {name}={value()} {now_s - age_s}000000000\n"
        for site in "abc"
        for name, value in fields.items()
        for age_s in range(60, 2 * 86400, 1900)
        if age_s == 60 or generator.random() < 0.8
    )
    (cluster.dir / "history").write_bytes(gzip.compress(export({(DATABASE, "autogen"): lines}).encode()))
    cluster.run("import", "history")
    with InfluxDB() as influx:
        assert post(f"http://{influx.address}/write?db={DATABASE}", lines.encode())[0] == 204
        yield influx


def test_page_has_fifteen_queries():
    assert len(QUERIES) == 15


@pytest.mark.parametrize("influxql, sql", QUERIES)
def test_sql_returns_the_rows_of_influxql(cluster, influx, influxql, sql):
    found = rows(cluster, sql)
    expected = [series.get("tags", {}) | dict(zip(series["columns"], values)) for series in influx.query(influxql) for values in series["values"]]
    assert found and len(found) == len(expected)
    if "time" not in found[0]:
        expected = [{name: value for name, value in row.items() if name != "time"} for row in expected]

    def order(row):
        return row.get("time", 0), row.get("site", ""), row.get("value", ""), row.get("pm25") or 0

    for row, expected_row in zip(sorted(found, key=order), sorted(expected, key=order)):
        assert row == {name: pytest.approx(value, rel=1e-9) if isinstance(value, float) else value for name, value in expected_row.items()}


def test_import_equals_live_writes_and_can_be_repeated(cluster):
    sections = {
        ("home", "autogen"): (
            f"NAME,a=1,b=x\\ y count=7i {TIME_NS + 123}\nNAME,a=1,b=x\\ y count=8i {TIME_NS + 10**9}\n"
            f'NAME,a=1,b=x\\ y note="one\n# CONTEXT-DATABASE:no\nNAME v=1 1\n\\"" {TIME_NS + 123}\n'
            f"NAME,a=2 ok=true {TIME_NS}\n# writing wal data\nNAME,b=x\\ y,a=1 count=9i {TIME_NS + 123}\n"
            f"NAME,a=1,b=x\\ y count=10i {TIME_NS + 10**9}\n"
        ),
        ("home", "daily"): f"NAME,a=2 count=1.5 {TIME_NS}\n",
        ("my school", "autogen"): f"NAME,a=2 count=2i {TIME_NS}\nNAME,a=2 count=2.5 {TIME_NS}\r\n",
    }
    for (database, policy), lines in sections.items():
        write_live(cluster, lines.replace("NAME", "live"), database, policy)
    (cluster.dir / "export.csv").write_text(export(sections).replace("NAME,", "moved,").replace("NAME v", "live v"))
    for _ in range(2):
        assert cluster.run("import", "export.csv") == "moved: 9 lines written"
        live, moved = (table(cluster, f"SELECT * FROM {name} ORDER BY time, a, count") for name in ["live", "moved"])
        assert live.num_rows == 5
        assert (moved.schema.types, moved.to_pylist()) == (live.schema.types, live.to_pylist())


def test_annotated_csv_with_a_database_equals_live_writes(cluster):
    def result(value_type, *records):
        head = f"#datatype,string,long,dateTime:RFC3339,dateTime:RFC3339,{value_type},string,string,string\r\n#default,_result,,,,,,,\r\n"
        lines = [f",,0,2020-01-01T00:00:00Z,2023-11-14T22:13:{record}\r\n" for record in records]
        return head + ",result,table,_start,_time,_value,_field,_measurement,site\r\n" + "".join(lines) + "\r\n"

    text = (
        result("double", '20Z,7,pm 25,flux,"a, b=c"', "21.5Z,1e-7,pm 25,flux,", "22Z,,pm 25,flux,", "23Z,NaN,pm 25,flux,")
        + result("long", '20Z,7,count,flux,"a, b=c"', "99Z,8,count,flux,", '24Z,9,count,flux,"x\nflux count=1i 1"', "25Z")
        + result("string", '20Z,"say ""7""\n\\",note,flux,"a, b=c"')
        + result("boolean", "21.5Z,true,ok,flux,")
    )
    (cluster.dir / "query.csv").write_bytes(text.encode())
    errors = cluster.run("import", "query.csv", "--database", "home", code=3, message="flux: 5 lines written")
    assert re.findall(r"^query.csv:(\d+):", errors, re.M) == ["7", "13", "14", "16"]
    lines = f'sent,site=a\\,\\ b\\=c pm\\ 25=7,count=7i,note="say \\"7\\"\n\\\\" {TIME_NS}\nsent pm\\ 25=1e-7,ok=t {TIME_NS + 1_500_000_000}'
    write_live(cluster, lines, "home")
    live, moved = (table(cluster, f"SELECT * FROM {name} ORDER BY time") for name in ["sent", "flux"])
    assert (moved.schema.types, moved.to_pylist()) == (live.schema.types, live.to_pylist())
    cluster.run("import", "query.csv", "--dry-run", code=3, message="--database BUCKET")


def test_points_within_a_microsecond_stay_apart_in_any_file(cluster):
    (cluster.dir / "1.lp").write_text(f"close v=1 {TIME_NS}\nclose v=2 {TIME_NS + 5001}\n")
    (cluster.dir / "2.lp").write_text(f"close v=3 {TIME_NS + 1}\n")
    for _ in range(2):
        cluster.run("import", "1.lp", "2.lp", message="nanoseconds")
        assert [(row["time"] - TIME_NS, row["v"]) for row in rows(cluster, "SELECT * FROM close ORDER BY time")] == [(0, 1), (1, 3), (5001, 2)]


def test_only_the_bad_lines_are_rejected_with_their_numbers(cluster):
    lines = ['bad v=1,s="a\nb" 1', "", "bad w=2 2", 'bad v="text" 2', "bad v=nan 3", "bad v=4", "bad v=5 5"]
    (cluster.dir / "bad.txt").write_text("\n".join(lines))
    errors = cluster.run("import", "bad.txt", "--precision", "s", code=3, message="1970")
    assert re.findall(r"^bad.txt:(\d+):", errors, re.M) == ["5", "6", "7"]
    assert rows(cluster, "SELECT count(*) AS n, sum(v) AS v, sum(w) AS w FROM bad") == [{"n": 3, "v": 6, "w": 2}]


def test_long_input_from_stdin_keeps_strings_whole_and_lists_100_rejects(cluster):
    # The text is read in chunks of 65,536 lines at most, so a chunk ends within a string.
    note = "x" * 500 + "\n" * 9
    text = "".join(f'notes s="{note}" {TIME_NS + 1000 * n}\n' for n in range(10_000)) + "notes s=\n" * 101
    (cluster.dir / "notes").write_text(text)
    with (cluster.dir / "notes").open() as file:
        result = cluster.call("import", "-", stdin=file)
    assert result.returncode == 3 and "rejected 101 lines" in result.stderr
    assert re.findall(r"^stdin:(\d+):", result.stderr, re.M) == [str(line) for line in range(100_001, 100_101)]
    assert rows(cluster, "SELECT count(*) AS n, min(length(s)) AS bytes FROM notes") == [{"n": 10_000, "bytes": 509}]


def test_time_without_a_clock_in_a_later_file_adds_no_row_twice(cluster):
    (cluster.dir / "late.lp").write_text(f"clock v=1 {TIME_NS + 123}\n")
    (cluster.dir / "early.lp").write_text(f"clock v=2 5000000000\nclock w=3 {TIME_NS + 123}\n")
    for _ in range(2):
        cluster.run("import", "late.lp", "early.lp", message="some times are in January 1970")
        assert rows(cluster, "SELECT * FROM clock ORDER BY time") == [{"time": 5 * 10**9, "v": 2, "w": None}, {"time": TIME_NS + 123, "v": 1, "w": 3}]


def test_wrong_units_and_overwriting_policies_are_refused_before_writing(cluster):
    (cluster.dir / "seconds.txt").write_text("# DDL\n\nCREATE DATABASE a\n\n# DML\n\n# CONTEXT-DATABASE: a\n\nrefused v=1 1700000000\n")
    cluster.run("import", "seconds.txt", code=2, message="--precision s")
    cluster.run("import", "seconds.txt", "--precision", "s", "--dry-run", message="times from 2023-11-14 22:13:20 to")
    (cluster.dir / "policies").write_text(export({("a", policy): f"refused v=1 {TIME_NS}\n" for policy in ["raw", "daily"]}))
    cluster.run("import", "policies", "--database", "a", code=2, message="several databases or policies")
    cluster.run("sql", "SELECT * FROM refused", code=2)


def test_failure_after_some_batches_is_reported(cluster):
    # The node refuses the name of the second database.
    (cluster.dir / "halves").write_text(export({(database, "autogen"): f"half v=1 {TIME_NS}\n" for database in ["a", "p=b"]}))
    result = cluster.call("import", "halves")
    assert result.returncode in (1, 2) and "some lines may have been written" in result.stderr and not result.stdout
    assert rows(cluster, "SELECT count(*) AS n FROM half") == [{"n": 1}]


def test_nothing_is_written_by_a_dry_run_or_from_mixed_formats(cluster):
    (cluster.dir / "one.lp").write_text(f"one v=1 {TIME_NS}\n")
    (cluster.dir / "rows.json").write_text(json.dumps([{"v": 1}]))
    assert cluster.run("import", "one.lp", "--dry-run") == "one: 1 line read"
    cluster.run("import", "one.lp", "rows.json", code=2, message="rows.json is not line protocol")
    cluster.run("import", "one.lp", "--table", "renamed", message="renamed: 1 line written")
    cluster.run("sql", "SELECT * FROM one", code=2)
