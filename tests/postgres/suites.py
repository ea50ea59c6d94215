"""Runs the test suites of other systems through the PostgreSQL port.

    cd tests; BIN_DIR=../target/release python3 -m postgres.suites DIRECTORY [SUITE[/FILE]...] [--details FILE]

The suites are `select`, `sqllogictest`, `postgresql` and `timescaledb`; `postgresql/join` selects one file. CONTRIBUTING.md
describes the directory. Prints the table of docs/reference/sql_dialect.md.

A PostgreSQL server is the oracle, except for TimescaleDB's queries, which have expected files. PostgreSQL runs every write.
Before Overlay runs a statement, each table that it names is copied from PostgreSQL if the two differ. If
Overlay rejects a type or a row, such as `char(8)` or an infinite date, it is first removed from PostgreSQL's table.

Only PostgreSQL runs the statements that are neither queries nor writes to tables and views, such as `CREATE INDEX` and `BEGIN`.
Queries of the catalog, `EXPLAIN` and settings other than the time zone are left out.
"""

import argparse
import collections
import functools
import math
import re
import sys
import tempfile
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path

import launcher
import psycopg
from ask_oracle import temporary_postgresql
from psycopg.pq import DiagnosticField, ExecStatus, TransactionStatus

from . import suite_files
from .suite_differences import DOUBLE, NUMBERS, NUMERIC, REAL, check_entry, documented_difference
from .support import Cluster

SQLLOGICTEST_STATEMENTS = 20_000
REGRESSION_TESTS = """boolean char varchar text int2 int4 int8 float4 float8 numeric numerology strings date time timetz timestamp
    timestamptz interval horology expressions insert insert_conflict select select_into select_distinct select_distinct_on
    select_implicit select_having subselect union case join aggregates arrays update delete groupingsets window limit with""".split()
# Further inserts of a regression test that differ only in their numbers are copied from PostgreSQL, which is much faster.
SIMILAR_INSERTS_MAX = 10
# A larger table is left out if Overlay rejects one of its rows.
FILTERED_ROWS_MAX = 200
REJECTED_PERCENT_MAX = {"select": 3, "timescaledb": 15}
# The time zone of the expected files.
TIME_ZONE = "America/Los_Angeles"

OUTCOMES = ["equal", "error in both", "rejected", "documented difference", "undocumented difference", "internal error", "internals shown"]
EQUAL, BOTH_FAIL, REJECTED, DOCUMENTED, UNDOCUMENTED, INTERNAL, INTERNALS_SHOWN = OUTCOMES
INTERNALS = re.compile(
    r"\b(?:(?:Large)?Utf8\w*|U?Int\d+|Float\d+|Decimal\d+|Date\d+|Time\d+|Boolean|(?:Large)?Binary(?:View)?\b(?! [a-z])|LogicalPlan|DataFusion|Arrow)\b"
    r"|\b(?:Timestamp|Interval|Duration|Decimal|Dictionary|List|Struct|Some)\(|\bStruct\b|\[return_type\]|\w \{ \w+:|\b[A-Z]\w+Exec\b|\b__[a-z]"
    r"|(?:Execution|External|Internal|Schema|Cast|Compute|Parser|argument) error|Error during planning|feature is not implemented|Optimizer rule"
)

ORDER_BY = re.compile(r"(?i)\border\s+by\b")
QUERY = re.compile(r"(?i)[(\s]*(select|values|with|table)\b")
WRITE = re.compile(
    r"(?i)(?:insert\s+into|update|delete\s+from|truncate(?:\s+table)?|(?:create(?:\s+or\s+replace)?|drop|alter)\s+(?:table|view))"
    r"\s+(?:only\s+|if\s+(?:not\s+)?exists\s+)?(\w+)"
)
# These describe the server, or would change how PostgreSQL prints or resolves what follows.
IGNORED = re.compile(r"(?is)(explain|vacuum|analyze|do|(re)?set(?!\s+(local\s+)?time\s*zone))\b|copy\b.*\bto\b|(select|with)\b.*\b(pg_(?!typeof)|information_schema)")
# The columns of a relation, and whether a write depends on more than a copy of its rows and columns has.
DESCRIPTION = """
    SELECT (SELECT string_agg(format('"%%s" %%s', attname, replace(replace(format_type(atttypid, atttypmod), 'name', 'text'), 'character varying', 'varchar'))
                || CASE WHEN attnotnull THEN ' NOT NULL' ELSE '' END, ', ' ORDER BY attnum)
            FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped),
        relkind <> 'r' OR relhastriggers OR relhasrules OR relhassubclass OR relispartition OR relchecks > 0,
        (SELECT count(*) FROM pg_index WHERE indrelid = c.oid AND indisunique) + (SELECT count(*) FROM pg_attrdef WHERE adrelid = c.oid)
            + (SELECT count(*) FROM pg_attribute WHERE attrelid = c.oid AND attidentity <> '')
    FROM pg_class c WHERE oid = to_regclass('"%s"')"""
# The changes that give a table's columns the nearest types that Overlay has.
CONVERSIONS = r"""
    SELECT format('ALTER TABLE %%s ALTER %%I TYPE %%s', attrelid::regclass, attname, replace(atttypid::regtype::text, 'character', 'text'))
    FROM pg_attribute WHERE attrelid = to_regclass('"%s"') AND format_type(atttypid, atttypmod) ~ '^(time|timestamp|character)\('"""
RELATIONS = "SELECT relname FROM pg_class WHERE relkind IN ('r', 'p', 'v', 'm') AND oid >= 16384 AND pg_table_is_visible(oid)"

TIMES = {1082: "date", 1114: "timestamp", 1184: "timestamptz", 1186: "interval"}


@dataclass
class Result:
    """The rows of a statement as text with the OIDs of their types, or its SQLSTATE and message."""

    rows: list = field(default_factory=list)
    types: list = field(default_factory=list)
    state: str = ""
    message: str = ""

    def __str__(self):
        return f"{self.state} {self.message}" if self.state else f"{len(self.rows)} rows {self.rows[:12]}"


def execute(connection, sql, data=None):
    if data is not None:
        try:
            with connection.cursor().copy(sql) as copy:
                copy.write(data)
            return Result()
        except psycopg.Error as error:
            return Result(state=error.sqlstate or "XX000", message=str(error))
    result = connection.pgconn.exec_(sql.encode())
    if result.status == ExecStatus.FATAL_ERROR:
        state = result.error_field(DiagnosticField.SQLSTATE) or b"XX000"
        message = result.error_field(DiagnosticField.MESSAGE_PRIMARY) or result.error_message
        return Result(state=state.decode(), message=message.decode(errors="replace"))
    columns = range(result.nfields)
    rows = [[result.get_value(row, column) for column in columns] for row in range(result.ntuples)]
    rows = [[None if value is None else value.decode(errors="replace") for value in row] for row in rows]
    return Result(rows, [result.ftype(column) for column in columns])


def differing_values(ours, theirs, is_ordered):
    """Returns the unequal values as (ours, theirs, our type, their type), or None if the results differ in size."""
    if len(ours.rows) != len(theirs.rows) or ours.rows and len(ours.types) != len(theirs.types):
        return None
    types = list(zip(ours.types, theirs.types))

    def sort_key(row):
        return [(value is not None, f"{float(value) + 0:.5e}" if value and set(pair) <= NUMBERS else "") for value, pair in zip(row, types)], str(row)

    def is_equal(a, b, *pair):
        if a == b or a is None or b is None or not set(pair) <= NUMBERS:
            return a == b
        # The last digits of a float depend on the order of the operations.
        tolerance = 1e-6 if REAL in pair else 1e-13 if DOUBLE in pair and NUMERIC not in pair else 0
        return Decimal(a) == Decimal(b) or tolerance > 0 and math.isclose(float(a), float(b), rel_tol=tolerance)

    rows = [result.rows if is_ordered else sorted(result.rows, key=sort_key) for result in (ours, theirs)]
    values = ((a, b, *pair) for left, right in zip(*rows) if left != right for a, b, pair in zip(left, right, types))
    return [value for value in values if not is_equal(*value)]


def judge(sql, ours, theirs):
    """Returns the outcome of a statement and, for a documented difference, its entry."""
    if ours.state.startswith("XX"):
        return INTERNAL, ""
    if ours.state:
        # A message may quote the statement.
        is_shown = any(found not in sql for found in INTERNALS.findall(ours.message))
        return INTERNALS_SHOWN if is_shown else BOTH_FAIL if theirs.state else REJECTED, ""
    values = None if theirs.state else differing_values(ours, theirs, bool(ORDER_BY.search(suite_files.outline(sql))))
    if values == []:
        return EQUAL, ""
    entry = documented_difference(sql, ours, theirs, values)
    return (DOCUMENTED, entry) if entry else (UNDOCUMENTED, "")


def with_total_order(sql, columns):
    """Adds all output columns to the sort keys of a query."""
    outline = suite_files.outline(sql)
    limit = re.search(r"\b(limit|offset|fetch)\b", outline)
    end = limit.start() if limit else len(sql)
    separator = "," if ORDER_BY.search(outline) else " ORDER BY"
    return f"{sql[:end]}{separator} {', '.join(str(column + 1) for column in range(columns))} {sql[end:]}"


def csv_line(row):
    return ",".join("" if value is None else '"' + value.replace('"', '""') + '"' for value in row) + "\n"


def names_in(sql):
    return set(re.findall(r"\w+", sql.lower()))


class Databases:
    """Overlay and PostgreSQL with the same tables, and the outcomes so far."""

    def __init__(self, connect_overlay, connect_postgresql, details):
        self.connect_overlay = connect_overlay
        self.connect_postgresql = connect_postgresql
        self.details = details
        self.counts = collections.defaultdict(collections.Counter)
        # What PostgreSQL had in each relation when Overlay's was last made equal to it.
        self.contents = {}
        # The relations for which Overlay has run the definition itself: the names in it, and the number of keys and defaults.
        self.defined = {}
        # The columns and lines of CSV that Overlay has accepted.
        self.storable = set()
        self.overlay = self.postgresql = None

    def start_file(self, suite, name, is_fresh):
        self.suite = suite
        self.file = name
        if self.postgresql:
            execute(self.postgresql, "ROLLBACK")
            execute(self.postgresql, "DISCARD TEMP")
            self.postgresql.close()
            self.overlay.close()
        self.postgresql = self.connect_postgresql()
        self.overlay = self.connect_overlay()
        if is_fresh:
            execute(self.postgresql, "DROP SCHEMA public CASCADE; CREATE SCHEMA public")
        self.change("SELECT")
        for name in set(self.contents) - self.relations:
            self.drop(name)

    def change(self, sql, data=None):
        """Runs a statement in PostgreSQL, after which any relation may differ."""
        result = execute(self.postgresql, sql, data)
        self.relations = {name for [name] in execute(self.postgresql, RELATIONS).rows}
        self.checked = set()
        return result

    def ask(self, sql):
        """Runs a statement in Overlay, in the time zone of PostgreSQL's session if it has that."""
        zone = self.postgresql.info.parameter_status("TimeZone")
        if zone != self.overlay.info.parameter_status("TimeZone") and execute(self.overlay, f"SET TIME ZONE '{zone}'").state:
            return Result(state="0A000", message=f"the session's time zone {zone} was rejected")
        result = execute(self.overlay, sql)
        if self.overlay.closed:
            self.overlay = self.connect_overlay()
        return result

    def describe(self, name):
        [[columns, is_special, rules]] = execute(self.postgresql, DESCRIPTION % name).rows or [[None, "f", "0"]]
        return columns, is_special == "t", int(rules)

    def read(self, name):
        # An error would abort the transaction of the test.
        if name not in self.relations:
            return None, Result()
        return self.describe(name)[0], execute(self.postgresql, f'SELECT * FROM "{name}"')

    def drop(self, name):
        if execute(self.overlay, f'DROP TABLE IF EXISTS "{name}"').state or name in self.defined:
            execute(self.overlay, f'DROP VIEW IF EXISTS "{name}"')
        self.contents.pop(name, None)
        self.defined.pop(name, None)

    def synchronize(self, names):
        """Makes Overlay's relations equal to PostgreSQL's. One that Overlay cannot store is left out."""
        for name in names & (self.relations | set(self.contents)) - self.checked:
            self.checked.add(name)
            self.synchronize(self.defined.get(name, (set(), 0))[0])
            content = self.read(name)
            if content == self.contents.get(name):
                continue
            # An error would abort the transaction of the test.
            if not self.copy(name, *content) and self.postgresql.info.transaction_status == TransactionStatus.IDLE:
                self.simplify(name)
                content = self.read(name)
                self.copy(name, *content)
            self.contents[name] = content

    def copy(self, name, columns, table):
        """Replaces a relation of Overlay, and returns whether it could be stored."""
        self.drop(name)
        if not columns or table.state or execute(self.overlay, f'CREATE TABLE "{name}" ({columns})').state:
            return False
        lines = [csv_line(row) for row in table.rows]
        if lines and execute(self.overlay, f'COPY "{name}" FROM STDIN CSV', "".join(lines)).state:
            self.drop(name)
            return False
        self.storable.update((columns, line) for line in lines[:FILTERED_ROWS_MAX])
        return True

    def simplify(self, name):
        """Removes the types and rows that Overlay rejects from PostgreSQL's table, so that queries of the rest are compared."""
        for [conversion] in execute(self.postgresql, CONVERSIONS % name).rows:
            execute(self.postgresql, conversion)
        columns = self.describe(name)[0]
        rows = execute(self.postgresql, f'SELECT ctid, * FROM ONLY "{name}"').rows
        if len(rows) > FILTERED_ROWS_MAX or not rows or not self.copy(name, columns, Result()):
            return
        for place, *row in rows:
            line = csv_line(row)
            if (columns, line) not in self.storable and execute(self.overlay, f'COPY "{name}" FROM STDIN CSV', line).state:
                execute(self.postgresql, f"""DELETE FROM ONLY "{name}" WHERE ctid = '{place}'""")

    def record(self, sql, ours, theirs, outcome, entry=""):
        # A query that exceeds PostgreSQL's timeout has no oracle, nor has one in a failed transaction.
        if theirs.state in ("57014", "25P02") and not ours.state:
            return
        if entry:
            check_entry(entry)
        self.counts[self.suite][outcome] += 1
        if outcome != EQUAL:
            print(f"## {outcome}: {self.suite}/{self.file} {entry}\n{sql}\n   Overlay: {ours}\n   Oracle:  {theirs}\n", file=self.details)

    def run(self, sql, data=None):
        plain = re.sub(r"(?i)^(create\s+(?:or\s+replace\s+)?)(?:temp|temporary|unlogged)\s+", r"\1", sql)
        if IGNORED.match(sql):
            return
        if self.postgresql.info.transaction_status == TransactionStatus.INERROR:
            self.change(sql, data)
        elif QUERY.match(sql) and not re.search(r"(?i)\b(into|update|delete)\b", sql):
            self.query(sql)
        elif write := WRITE.match(plain):
            self.write(sql, plain, write[1].lower())
        elif QUERY.match(sql):
            self.check_error(sql, sql)
        else:
            self.change(sql, data)

    def query(self, sql):
        self.synchronize(names_in(sql))
        ours = self.ask(sql)
        theirs = execute(self.postgresql, sql)
        outcome = judge(sql, ours, theirs)
        if outcome[0] == UNDOCUMENTED and not theirs.state:
            outcome = self.judge_unspecified(sql, ours, theirs) or outcome
        self.record(sql, ours, theirs, *outcome)

    def judge_unspecified(self, sql, ours, theirs):
        """Returns the outcome of a query whose result SQL does not determine, or None if it does."""
        outline = suite_files.outline(sql)
        # Without its own ORDER BY, a query has the order of a sorted subquery.
        inherits_order = ORDER_BY.search(sql) and not ORDER_BY.search(outline)
        if re.search(r"\b(order\s+by|limit|offset|fetch)\b", outline) and not inherits_order:
            ordered = with_total_order(sql, len(theirs.types))
            if judge(ordered, self.ask(ordered), execute(self.postgresql, ordered))[0] in (EQUAL, DOCUMENTED):
                return DOCUMENTED, "Unspecified results"
        # PostgreSQL's own result may depend on the time, on chance, or on the order in which the rows are stored.
        tables = [f'"{name}" AS (SELECT * FROM "{name}" ORDER BY row_number() OVER () DESC)' for name in names_in(sql) & self.relations]
        again = execute(self.postgresql, f"WITH {', '.join(tables)} SELECT * FROM ({sql}) q" if tables else sql)
        if not again.state and len(ours.rows) == len(theirs.rows) and differing_values(again, theirs, False) != []:
            return DOCUMENTED, "Unspecified results"
        return None

    def check_error(self, sql, plain):
        """Runs a statement whose effects cannot be compared. It is counted only if Overlay fails."""
        names = names_in(sql)
        self.synchronize(names)
        ours = self.ask(plain)
        theirs = self.change(sql)
        if ours.state:
            self.record(sql, ours, theirs, *judge(sql, ours, theirs))
        else:
            self.contents.update(dict.fromkeys(names & (self.relations | set(self.contents))))

    def write(self, sql, plain, name):
        self.synchronize(names_in(sql))
        _, is_special, rules = self.describe(name)
        if is_special or rules != self.defined.get(name, (set(), 0))[1] or "random()" in sql:
            # The result depends on chance, or on a trigger, partition, key or default that Overlay's copy lacks.
            self.check_error(sql, plain)
            return
        ours = self.ask(plain)
        theirs = self.change(sql)
        if ours.state and theirs.state:
            self.record(sql, ours, theirs, *judge(sql, ours, theirs))
            return
        if ours.state or theirs.state or self.describe(name)[0] is None:
            self.record(sql, ours, theirs, *judge(sql, ours, theirs))
            # This differs from every content, so the table is copied when it is next named.
            self.contents[name] = None
            return
        if plain.lower().startswith("create"):
            self.defined[name] = (names_in(sql) - {name} if re.match(r"(?i)[a-z\s]*\bview\b", plain) else set()), self.describe(name)[2]
        content = self.read(name)
        ours = self.ask(f'SELECT * FROM "{name}"')
        outcome = judge(f"({sql})", ours, content[1])
        self.record(sql, ours, content[1], *outcome)
        self.contents[name] = content if outcome[0] == EQUAL else None
        if outcome[0] == EQUAL:
            self.checked.add(name)

    def check_expected(self, sql, expected):
        """Compares a query with the rows or the error of an expected file, where NULL is empty and times are not in ISO style."""
        self.synchronize(names_in(sql))
        ours = self.ask(sql)
        if isinstance(expected, str):
            theirs = Result(state="ERROR", message=expected)
        else:
            theirs = Result([[value or None for value in row] for row in expected], ours.types)
            if expected and len(expected[0]) != len(ours.types):
                theirs.types = [0] * len(expected[0])
            for row in theirs.rows:
                for column, oid in enumerate(theirs.types):
                    if row[column] and oid in TIMES:
                        row[column] = (execute(self.postgresql, f"SELECT '{row[column]}'::{TIMES[oid]}").rows or [[row[column]]])[0][0]
        self.record(sql, ours, theirs, *judge(sql, ours, theirs))


def run_sqllogictest(databases, directory, is_selected):
    files = sorted((directory / "slt/test").rglob("*.test"), key=lambda path: (not path.name.startswith("select"), path.stat().st_size, path))
    remaining = SQLLOGICTEST_STATEMENTS
    for index, path in enumerate(files):
        name = str(path.relative_to(directory / "slt/test").with_suffix(""))
        suite = "select" if name.startswith("select") else "sqllogictest"
        statements = suite_files.sqllogictest(path)
        if suite != "select":
            # The files were generated at random, so their beginnings are a fair sample.
            statements = statements[: remaining // (len(files) - index)]
        remaining -= len(statements)
        if is_selected(suite, name):
            databases.start_file(suite, name, is_fresh=True)
            for sql in statements:
                databases.run(sql)


def run_postgresql(databases, directory, is_selected):
    databases.start_file("postgresql", "test_setup", is_fresh=True)
    for sql, data in suite_files.regression_test(directory / "regress/sql/test_setup.sql"):
        databases.change(sql, data)
    for name in REGRESSION_TESTS:
        if is_selected("postgresql", name):
            databases.start_file("postgresql", name, is_fresh=False)
            inserts = collections.Counter()
            for sql, data in suite_files.regression_test(directory / f"regress/sql/{name}.sql"):
                form = re.sub(r"[-\d.]+", "0", sql)
                inserts[form] += sql.lower().startswith("insert")
                if inserts[form] > SIMILAR_INSERTS_MAX:
                    databases.change(sql)
                else:
                    databases.run(sql, data)


def run_timescaledb(databases, directory, is_selected):
    directory /= "timescale/tsl/test/shared"
    for path in [max(directory.glob("expected/gapfill-*.out")), directory / "expected/gapfill_bug.out"]:
        name = path.stem.split("-")[0]
        if not is_selected("timescaledb", name):
            continue
        databases.start_file("timescaledb", name, is_fresh=True)
        for sql, _ in suite_files.regression_test(directory / "sql/include/shared_setup.sql"):
            if WRITE.match(sql):
                databases.change(sql)
        previous = None
        for sql, expected in suite_files.expected_output(path):
            if QUERY.match(sql) and expected is not None and re.search(r"(time_bucket_gapfill|locf|interpolate) *\(", sql):
                # A prepared statement is run many times in a row.
                if sql != previous:
                    databases.check_expected(sql, expected)
                previous = sql
            elif not IGNORED.match(sql):
                databases.change(sql)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("directory", type=Path)
    parser.add_argument("selected", nargs="*", metavar="SUITE[/FILE]")
    parser.add_argument("--details", type=Path, default=Path(tempfile.gettempdir(), "overlay-suites.txt"))
    arguments = parser.parse_intermixed_args()
    selected = set(arguments.selected or ["select", "sqllogictest", "postgresql", "timescaledb"])
    suites = {name.split("/")[0] for name in selected}

    def is_selected(suite, file):
        return suite in selected or f"{suite}/{file}" in selected

    def connect(setup, *address, **options):
        connection = psycopg.connect(*address, autocommit=True, **options)
        connection.execute(setup)
        return connection

    cluster = Cluster(launcher.linked_config("A", node_settings={"postgres_port": 0}))
    with cluster, temporary_postgresql(f"-c timezone={TIME_ZONE}") as server, arguments.details.open("w", buffering=1) as details:
        key = (cluster.dir / ".overlay/cluster.key").read_text().strip()
        databases = Databases(
            functools.partial(connect, "SET statement_timeout = '10s'", cluster.url(), user="operator", password=key),
            functools.partial(connect, "SET max_parallel_workers_per_gather = 0", server.info.dsn),
            details,
        )
        for names, run in [({"select", "sqllogictest"}, run_sqllogictest), ({"postgresql"}, run_postgresql), ({"timescaledb"}, run_timescaledb)]:
            if names & suites:
                run(databases, arguments.directory, is_selected)

    failures = [f"{suite}: no statement ran" for suite in suites - set(databases.counts)]
    print(f"| Suite | {' | '.join(outcome.capitalize() for outcome in OUTCOMES)} |\n|---|{'---:|' * len(OUTCOMES)}")
    for suite, counts in databases.counts.items():
        print(f"| `{suite}` | {' | '.join(f'{counts[outcome]:,}' for outcome in OUTCOMES)} |")
        failures += [f"{suite}: {outcome}: {counts[outcome]}" for outcome in (UNDOCUMENTED, INTERNAL, INTERNALS_SHOWN) if counts[outcome]]
        percent = 100 * counts[REJECTED] / max(counts.total() - counts[BOTH_FAIL], 1)
        if percent > REJECTED_PERCENT_MAX.get(suite, 100):
            failures.append(f"{suite}: {percent:.1f} % are rejected; the limit is {REJECTED_PERCENT_MAX[suite]} %")
    print("", *failures, f"The details are in {arguments.details}.", sep="\n")
    return bool(failures)


if __name__ == "__main__":
    sys.exit(main())
